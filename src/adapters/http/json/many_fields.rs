//! Parses the bodies of calls for many keys.

use std::borrow::Cow;
use std::time::Duration;

use serde::Deserialize;

use crate::adapters::clients::errors::ApiError;
use crate::adapters::entry_json::JsonBytes;
use crate::adapters::http::request::limits::SizeLimits;
use crate::adapters::transfer::export::Format;
use crate::domain::QuorumSpec;
use crate::ports::{Listing, RequestOptions};

use super::fields::{DataRequest, ExpireFields, GetFields, KeyFields, KeyValueFields, parse};
use super::member_fields::IncrementFields;
use super::option_fields::{limit, not_null, quorum, timeout_ms};

/// The maximum number of operations in a batch.
pub(crate) const MAX_OPERATIONS: usize = 1_000;

/// The number of keys in a page if the request does not say.
const PAGE_KEYS: usize = 1_000;

const BATCH_FORM: &str = r#"{"operations": [{"get": {...}}, {"add": {...}}, {"remove": {...}}, {"expire": {...}}, {"increment": {...}}]}, each with the body of that call"#;
const LIST_FORM: &str = r#"an object, optionally with "prefix": string, "limit": a whole number from 1 to 10000, and "cursor": the "next" of the previous page"#;
const COUNT_FORM: &str = r#"an object, optionally with "prefix": string"#;

/// Parses the operations of a batch. If one is invalid, all are refused.
pub(crate) fn parse_batch(body: &[u8], limits: SizeLimits) -> Result<Vec<DataRequest>, ApiError> {
    let fields: BatchFields<'_> = parse(body, BATCH_FORM, "")?;
    let count = fields.operations.len();
    if !(1..=MAX_OPERATIONS).contains(&count) {
        let message = format!("the batch has {count} operations; expected 1 to {MAX_OPERATIONS}");
        return Err(ApiError::bad_request(message));
    }
    let requests = (1..).zip(&fields.operations).map(|(number, operation)| {
        let wrong = |error: ApiError| {
            ApiError::bad_request(format!("operation {number}: {}", error.message))
        };
        let mut request = operation.request().and_then(|it| it.within(limits)).map_err(wrong)?;
        let options = match &mut request {
            DataRequest::Get(_, options)
            | DataRequest::Remove(_, options)
            | DataRequest::Increment(_, _, options) => options,
            DataRequest::Add(write) => &mut write.options,
            DataRequest::Expire(expire) => &mut expire.options,
        };
        let RequestOptions { quorum, timeout, .. } = options;
        (*quorum, *timeout) = (quorum.or(fields.quorum), timeout.or(fields.timeout_ms));
        Ok(request)
    });
    requests.collect()
}

/// Parses a listing.
pub(crate) fn parse_listing(body: &[u8]) -> Result<Listing, ApiError> {
    let fields: ListFields<'_> = parse(or_empty(body), LIST_FORM, "")?;
    let wrong = |what: &str| ApiError::bad_request(format!("{what}; expected {LIST_FORM}"));
    let from = fields.cursor.map(|cursor| cursor.parse().map_err(|_| wrong("invalid cursor")));
    let limit = fields.limit.and_then(|limit| usize::try_from(limit).ok());
    Ok(Listing {
        prefix: prefix(fields.prefix),
        from: from.transpose()?.unwrap_or_default(),
        limit: limit.unwrap_or(PAGE_KEYS),
    })
}

/// Parses a count. Returns the prefix.
pub(crate) fn parse_count(body: &[u8]) -> Result<Vec<u8>, ApiError> {
    let fields: CountFields<'_> = parse(or_empty(body), COUNT_FORM, "")?;
    Ok(prefix(fields.prefix))
}

/// Parses an export. Returns the prefix and the format.
pub(crate) fn parse_export(body: &[u8]) -> Result<(Vec<u8>, Format), ApiError> {
    #[derive(Deserialize, Default)]
    #[serde(default, deny_unknown_fields)]
    struct Fields<'a> {
        #[serde(borrow)]
        prefix: Option<JsonBytes<'a>>,
        format: Format,
    }
    let fields: Fields<'_> =
        parse(or_empty(body), r#"{"prefix": string, "format": "json" or "rdb"}"#, "")?;
    Ok((prefix(fields.prefix), fields.format))
}

/// Every field is optional, so the body is, too.
fn or_empty(body: &[u8]) -> &[u8] {
    if body.is_empty() { b"{}" } else { body }
}

fn prefix(given: Option<JsonBytes<'_>>) -> Vec<u8> {
    given.map(|prefix| prefix.as_bytes().to_vec()).unwrap_or_default()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchFields<'a> {
    #[serde(borrow)]
    operations: Vec<Operation<'a>>,
    #[serde(default, deserialize_with = "quorum")]
    quorum: Option<QuorumSpec>,
    #[serde(default, deserialize_with = "timeout_ms")]
    timeout_ms: Option<Duration>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Operation<'a> {
    #[serde(borrow)]
    Get(GetFields<'a>),
    #[serde(borrow)]
    Add(KeyValueFields<'a>),
    #[serde(borrow)]
    Remove(KeyFields<'a>),
    #[serde(borrow)]
    Expire(ExpireFields<'a>),
    #[serde(borrow)]
    Increment(IncrementFields<'a>),
}

impl Operation<'_> {
    fn request(&self) -> Result<DataRequest, ApiError> {
        match self {
            Self::Get(fields) => {
                fields.request().map(|(key, options)| DataRequest::Get(key, options))
            }
            Self::Add(fields) => fields.request().map(DataRequest::Add),
            Self::Remove(fields) => {
                fields.request().map(|(key, options)| DataRequest::Remove(key, options))
            }
            Self::Expire(fields) => fields.request().map(DataRequest::Expire),
            Self::Increment(fields) => fields.request(),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ListFields<'a> {
    #[serde(borrow, default, deserialize_with = "not_null")]
    prefix: Option<JsonBytes<'a>>,
    #[serde(default, deserialize_with = "limit")]
    limit: Option<u64>,
    #[serde(borrow, default, deserialize_with = "not_null")]
    cursor: Option<Cow<'a, str>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CountFields<'a> {
    #[serde(borrow, default, deserialize_with = "not_null")]
    prefix: Option<JsonBytes<'a>>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::Cursor;

    #[test]
    fn the_options_of_a_batch_apply_to_operations_without_their_own() {
        let body = br#"{"operations":[{"get":{"key":"a"}},{"add":{"key":"b","value":"v","quorum":1,
            "ttl_ms":5}},{"remove":{"key":"c"}},{"expire":{"key":"d","ttl_ms":null}}],"quorum":"all"}"#;
        let all = Some(QuorumSpec::All);
        let requests = parse_batch(body, SizeLimits::Http).unwrap();
        let [
            DataRequest::Get(_, get),
            DataRequest::Add(add),
            DataRequest::Remove(_, remove),
            DataRequest::Expire(expire),
        ] = &requests[..]
        else {
            panic!("{requests:?}")
        };
        assert_eq!([get.quorum, remove.quorum, expire.options.quorum], [all; 3]);
        assert_eq!(add.options.quorum, Some(QuorumSpec::ONE));
        assert_eq!(add.options.ttl, Some(Duration::from_millis(5)));
    }

    #[test]
    fn a_batch_is_refused_as_a_whole_with_the_operation_that_is_wrong() {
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
    fn a_listing_needs_no_field() {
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
