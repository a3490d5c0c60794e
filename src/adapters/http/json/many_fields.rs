//! Parses the bodies of calls for many keys or members.

use lally_clients::errors::ApiError;
use lally_formats::entry_json::JsonBytes;
use lally_formats::export::Format;
use lally_ports::{Listing, MemberListing, RequestOptions};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::request::limits::SizeLimits;

use super::fields::{
    AddRequest, DataRequest, ExpireRequest, GetRequest, IncrementRequest, KEY_FORM, KeyField,
    MemberField, RemoveRequest, parse,
};
use super::option_fields::{Limit, Optional, Quorum, Timeout, options};

/// The maximum number of operations in a batch.
const MAX_OPERATIONS: usize = 1_000;

/// The regular expression for a cursor: a whole number below 2^48.
pub(crate) const CURSOR_PATTERN: &str = "^([0-9]{1,14}|[0-1][0-9]{14}|2[0-7][0-9]{13}|280[0-9]{12}|281[0-3][0-9]{11}\
    |2814[0-6][0-9]{10}|28147[0-3][0-9]{9}|281474[0-8][0-9]{8}|2814749[0-6][0-9]{7}\
    |28147497[0-5][0-9]{6}|281474976[0-6][0-9]{5}|28147497670[0-9]{4}\
    |281474976710[0-5][0-9]{2}|2814749767106[0-4][0-9]|28147497671065[0-4]|281474976710655)$";

const OPTIONAL_MEMBERS_FIELDS: &str = r#", optionally "cursor": the "next" of the previous page, "limit": a whole number from 1 to 10000, "quorum": a whole number >= 1, "majority" or "all", and "timeout_ms": a whole number from 1 to 10000"#;
const BATCH_FORM: &str = r#"{"operations": [{"get": {...}}, {"add": {...}}, {"remove": {...}}, {"expire": {...}}, {"increment": {...}}]}, each with the body of that call"#;
const LIST_FORM: &str = r#"an object, optionally with "prefix": string, "limit": a whole number from 1 to 10000, and "cursor": the "next" of the previous page"#;
const COUNT_FORM: &str = r#"an object, optionally with "prefix": string"#;

/// Parses the operations of a batch. If one is invalid, all are refused.
pub(crate) fn parse_batch(body: &[u8], limits: SizeLimits) -> Result<Vec<DataRequest>, ApiError> {
    let fields: BatchRequest<'_> = parse(body, BATCH_FORM, "")?;
    let count = fields.operations.len();
    if !(1..=MAX_OPERATIONS).contains(&count) {
        let message = format!("the batch has {count} operations; expected 1 to {MAX_OPERATIONS}");
        return Err(ApiError::bad_request(message));
    }
    let shared = options(fields.quorum, fields.timeout_ms);
    let requests = (1..).zip(&fields.operations).map(|(number, operation)| {
        let wrong = |error: ApiError| {
            ApiError::bad_request(format!("operation {number}: {}", error.message))
        };
        let mut request = operation.request().and_then(|it| it.within(limits)).map_err(wrong)?;
        request.options.quorum = request.options.quorum.or(shared.quorum);
        request.options.timeout = request.options.timeout.or(shared.timeout);
        Ok(request)
    });
    requests.collect()
}

/// Parses the body of `POST /keys`.
pub(crate) fn parse_listing(body: &[u8]) -> Result<Listing, ApiError> {
    let fields: KeysRequest<'_> = parse(or_empty(body), LIST_FORM, "")?;
    let wrong = |what: &str| ApiError::bad_request(format!("{what}; expected {LIST_FORM}"));
    let from = fields.cursor.0.map(|cursor| cursor.parse().map_err(|_| wrong("invalid cursor")));
    let from = from.transpose()?.unwrap_or_default();
    Ok(Listing { prefix: prefix(fields.prefix.0), from, limit: fields.limit.or_default() })
}

/// Parses the body of `POST /members`.
pub(crate) fn parse_members(body: &[u8]) -> Result<(MemberListing, RequestOptions), ApiError> {
    let fields: MembersRequest<'_> = parse(body, KEY_FORM, OPTIONAL_MEMBERS_FIELDS)?;
    let start = fields.key.with(&fields.cursor)?;
    let (key, after) = (start.whole(), fields.cursor.0.map(|_| start));
    let listing = MemberListing { key, after, limit: fields.limit.or_default() };
    Ok((listing, options(fields.quorum, fields.timeout_ms)))
}

/// Parses the body of `POST /count`. Returns the prefix.
pub(crate) fn parse_count(body: &[u8]) -> Result<Vec<u8>, ApiError> {
    let fields: CountRequest<'_> = parse(or_empty(body), COUNT_FORM, "")?;
    Ok(prefix(fields.prefix.0))
}

/// Parses the body of `POST /export`. Returns the prefix and the format.
pub(crate) fn parse_export(body: &[u8]) -> Result<(Vec<u8>, Format), ApiError> {
    let fields: ExportRequest<'_> =
        parse(or_empty(body), r#"{"prefix": string, "format": "json" or "rdb"}"#, "")?;
    Ok((prefix(fields.prefix), fields.format))
}

/// Treats an empty body as `{}`, for requests whose fields are all optional.
pub(crate) fn or_empty(body: &[u8]) -> &[u8] {
    if body.is_empty() { b"{}" } else { body }
}

fn prefix(given: Option<JsonBytes<'_>>) -> Vec<u8> {
    given.map(|prefix| prefix.as_bytes().to_vec()).unwrap_or_default()
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BatchRequest<'a> {
    #[serde(borrow)]
    #[schemars(length(min = 1, max = MAX_OPERATIONS))]
    operations: Vec<Operation<'a>>,
    #[serde(default)]
    quorum: Optional<Quorum>,
    #[serde(default)]
    timeout_ms: Optional<Timeout>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Operation<'a> {
    #[serde(borrow)]
    Get(GetRequest<'a>),
    Add(AddRequest<'a>),
    Remove(RemoveRequest<'a>),
    Expire(ExpireRequest<'a>),
    Increment(IncrementRequest<'a>),
}

impl Operation<'_> {
    fn request(&self) -> Result<DataRequest, ApiError> {
        match self {
            Self::Get(fields) => fields.request(),
            Self::Add(fields) => fields.request(),
            Self::Remove(fields) => fields.request(),
            Self::Expire(fields) => fields.request(),
            Self::Increment(fields) => fields.request(),
        }
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeysRequest<'a> {
    #[serde(borrow, default)]
    prefix: Optional<JsonBytes<'a>>,
    #[serde(default)]
    limit: Optional<Limit>,
    /// The `next` of the previous page.
    #[serde(default)]
    #[schemars(pattern(CURSOR_PATTERN))]
    cursor: Optional<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CountRequest<'a> {
    #[serde(borrow, default)]
    prefix: Optional<JsonBytes<'a>>,
}

#[derive(Deserialize, Default, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ExportRequest<'a> {
    #[serde(borrow)]
    prefix: Option<JsonBytes<'a>>,
    format: Format,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MembersRequest<'a> {
    #[serde(borrow)]
    key: KeyField<'a>,
    /// The `next` of the previous page.
    #[serde(borrow, default, alias = "after")]
    cursor: Optional<MemberField<'a>>,
    #[serde(default)]
    limit: Optional<Limit>,
    #[serde(default)]
    quorum: Optional<Quorum>,
    #[serde(default)]
    timeout_ms: Optional<Timeout>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::fields::Action;
    use crate::json::option_fields::PAGE_KEYS;
    use lally_domain::{Cursor, QuorumSpec};
    use std::time::Duration;

    #[test]
    fn members_request_accepts_cursor_or_after_alias() {
        let after = |body: &str| parse_members(body.as_bytes()).unwrap().0.after;
        assert_eq!(after(r#"{"key":"k"}"#), None);
        for body in [r#"{"key":"k","cursor":"m"}"#, r#"{"key":"k","after":"m"}"#] {
            assert_eq!(after(body).unwrap().member(), Some(&b"m"[..]));
        }
    }

    #[test]
    fn batch_options_are_defaults_for_its_operations() {
        let body = br#"{"operations":[{"get":{"key":"a"}},{"add":{"key":"b","value":"v","quorum":1,
            "ttl_ms":5}},{"remove":{"key":"c"}},{"expire":{"key":"d","ttl_ms":null}}],"quorum":"all"}"#;
        let all = Some(QuorumSpec::All);
        let requests = parse_batch(body, SizeLimits::Http).unwrap();
        let [get, add, remove, expire] = &requests[..] else { panic!("{requests:?}") };
        assert_eq!([&get.action, &remove.action], [&Action::Get, &Action::Remove]);
        assert!(matches!(
            (&add.action, &expire.action),
            (Action::Add { .. }, Action::Expire(None, _))
        ));
        assert_eq!([get.options.quorum, remove.options.quorum, expire.options.quorum], [all; 3]);
        assert_eq!(add.options.quorum, Some(QuorumSpec::ONE));
        assert_eq!(add.options.ttl, Some(Duration::from_millis(5)));
    }

    #[test]
    fn invalid_operation_rejects_whole_batch_and_is_named() {
        let many =
            format!(r#"{{"operations":[{}]}}"#, vec![r#"{"get":{"key":"a"}}"#; 1_001].join(","));
        for (body, said) in [
            (r#"{"operations":[]}"#, "0 operations; expected 1 to 1000"),
            (many.as_str(), "1001 operations"),
            (
                r#"{"operations":[{"get":{"key":"a"}},{"get":{"key":""}}]}"#,
                "operation 2: the key is empty",
            ),
            (r#"{"operations":[{"take":{"key":"a"}}]}"#, "unknown variant `take`"),
            (r#"{"operations":[{"get":{"key":"a"}}],"more":1}"#, "unknown field `more`"),
        ] {
            let refused = parse_batch(body.as_bytes(), SizeLimits::Http).unwrap_err();
            assert!(refused.message.contains(said), "{}", refused.message);
        }
    }

    #[test]
    fn all_listing_fields_are_optional() {
        let all = Listing { prefix: Vec::new(), from: Cursor::default(), limit: PAGE_KEYS };
        assert_eq!(parse_listing(b"").unwrap(), all);
        assert_eq!(parse_listing(b"{}").unwrap(), all);
        let page = parse_listing(br#"{"prefix":"a","limit":7,"cursor":"9"}"#).unwrap();
        assert_eq!(
            (page.prefix, page.from.to_string(), page.limit),
            (b"a".to_vec(), "9".into(), 7)
        );
        for wrong in
            [r#"{"limit":0}"#, r#"{"limit":10001}"#, r#"{"cursor":"x"}"#, r#"{"cursor":1}"#]
        {
            assert!(parse_listing(wrong.as_bytes()).is_err(), "{wrong}");
        }
        assert!(parse_count(br#"{"prefix":{"base64":"/w=="}}"#).unwrap() == [0xff]);
    }
}
