//! Parses request bodies without copying them.
//!
//! Error messages say what is wrong and what is expected. They quote little of the body: at most [`MAX_QUOTED_BYTES`]
//! of what the JSON parser says about it.

use std::borrow::Cow;
use std::time::Duration;

use serde::Deserialize;

use crate::domain::data::stream;
use crate::domain::{InvalidNodeId, Key, NodeId, QuorumSpec, Timestamp, Value};
use crate::ports::{
    Consistency, ExpiryCondition, InvalidLogLevel, LogLevel, RequestOptions, WriteCondition,
};

use super::option_fields::{consistency, not_null, quorum, timeout_ms, ttl_ms, ttl_ms_or_null};
use super::split_body::SplitBody;
use crate::adapters::clients::errors::ApiError;
use crate::adapters::entry_json::{JsonBytes, JsonValue};

const MAX_QUOTED_BYTES: usize = 200;

pub(super) const KEY_FORM: &str = r#"{"key": string}"#;
const KEY_VALUE_FORM: &str = r#"{"key": string, "value": string}"#;
const ID_FORM: &str = r#"{"id": a node id of 16 hexadecimal digits}"#;
const LEVEL_FORM: &str = r#"{"level": "off", "error", "warn", "info", "debug" or "trace"}"#;
const OPTIONAL_FIELDS: &str = r#", optionally "member": string, "if_timestamp": the timestamp of the value to remove, "quorum": a whole number >= 1, "majority" or "all", and "timeout_ms": a whole number from 1 to 10000"#;

const OPTIONAL_ADD_FIELDS: &str = r#", optionally "member": string, without "value" for the element of a set, "ttl_ms": milliseconds until the key expires, "if_absent": true, "if_timestamp": the timestamp of the value to replace, "quorum": a whole number >= 1, "majority" or "all", and "timeout_ms": a whole number from 1 to 10000"#;

const EXPIRE_FORM: &str =
    r#"{"key": string, "ttl_ms": milliseconds until the key expires, or null for never}"#;

const OPTIONAL_EXPIRE_FIELDS: &str = r#", optionally "member": string, "if": "no_expiry", "has_expiry", "later" or "sooner", "quorum": a whole number >= 1, "majority" or "all", and "timeout_ms": a whole number from 1 to 10000"#;

const OPTIONAL_COPIES_FIELDS: &str =
    r#", optionally "member": string, and "timeout_ms": a whole number from 1 to 10000"#;

const OPTIONAL_GET_FIELDS: &str = r#", optionally "member": string, "quorum": a whole number >= 1, "majority" or "all", "timeout_ms": a whole number from 1 to 10000, and "consistency": "default" or "confirmed""#;

/// Parses `{"key"}` and the optional fields, including those of a read.
pub(crate) fn parse_get(body: &[u8]) -> Result<(Key, RequestOptions), ApiError> {
    parse::<GetFields<'_>>(body, KEY_FORM, OPTIONAL_GET_FIELDS)?.request()
}

/// Parses `{"key"}` and the optional fields.
pub(crate) fn parse_key(body: &[u8]) -> Result<(Key, RequestOptions), ApiError> {
    parse::<KeyFields<'_>>(body, KEY_FORM, OPTIONAL_FIELDS)?.request()
}

/// A call on data after parsing, whatever form it came in.
#[derive(Debug, PartialEq)]
pub(crate) enum DataRequest {
    Get(Key, RequestOptions),
    Add(Write),
    Remove(Key, RequestOptions),
    Expire(Expire),
    Increment(Key, i64, RequestOptions),
}

/// The parsed body of `/add`.
#[derive(Debug, PartialEq)]
pub(crate) struct Write {
    pub(crate) key: Key,
    pub(crate) value: Value,
    pub(crate) options: RequestOptions,
    /// Whether the value is known to need no escaping in JSON.
    pub(crate) is_plain: bool,
}

/// Parses `{"key","value"}` and the optional fields.
pub(crate) fn parse_write(body: &[u8]) -> Result<Write, ApiError> {
    parse_around_value(body).map_or_else(|| parse_whole(body), Ok)
}

fn parse_whole(body: &[u8]) -> Result<Write, ApiError> {
    parse::<KeyValueFields<'_>>(body, KEY_VALUE_FORM, OPTIONAL_ADD_FIELDS)?.request()
}

/// The same for a body with a long value. `None` if it has none or is invalid. In the latter case, only parsing the
/// whole body gives the right error.
fn parse_around_value(body: &[u8]) -> Option<Write> {
    let cut = SplitBody::of(body)?;
    let fields: KeyValueFields<'_> =
        parse(cut.around(), KEY_VALUE_FORM, OPTIONAL_ADD_FIELDS).ok()?;
    let Some(JsonValue::Bytes(JsonBytes::Text(empty))) = &fields.value else { return None };
    if !cut.was_at(empty) {
        return None;
    }
    let options = fields.options().ok()?;
    let key = cell(&fields.key, fields.member.as_ref()).ok()?;
    Some(Write { key, value: Value::after_quote(cut.quoted), options, is_plain: true })
}

/// The parsed body of `/expire`.
#[derive(Debug, PartialEq)]
pub(crate) struct Expire {
    pub(crate) key: Key,
    /// `None` if the key never expires.
    pub(crate) ttl: Option<Duration>,
    pub(crate) condition: ExpiryCondition,
    pub(crate) options: RequestOptions,
}

/// Parses `{"key","ttl_ms"}` and the optional fields.
pub(crate) fn parse_expire(body: &[u8]) -> Result<Expire, ApiError> {
    parse::<ExpireFields<'_>>(body, EXPIRE_FORM, OPTIONAL_EXPIRE_FIELDS)?.request()
}

/// Parses `{"key"}` and the optional fields of a question for copies.
pub(crate) fn parse_copies(body: &[u8]) -> Result<(Key, RequestOptions), ApiError> {
    let fields: CopiesFields<'_> = parse(body, KEY_FORM, OPTIONAL_COPIES_FIELDS)?;
    let options = RequestOptions { timeout: fields.timeout_ms, ..RequestOptions::default() };
    Ok((cell(&fields.key, fields.member.as_ref())?, options))
}

/// Parses `{"id"}`.
pub(crate) fn parse_id(body: &[u8]) -> Result<NodeId, ApiError> {
    let fields: IdFields<'_> = parse(body, ID_FORM, "")?;
    let refuse = |wrong| ApiError::bad_request(format!("{wrong}; expected {ID_FORM}"));
    fields.id.parse().map_err(|wrong: InvalidNodeId| refuse(wrong))
}

/// Parses `{"id"}` or `{}`.
pub(crate) fn parse_heir(body: &[u8]) -> Result<Option<NodeId>, ApiError> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct NoFields {}
    if parse::<NoFields>(body, ID_FORM, "").is_ok() { Ok(None) } else { parse_id(body).map(Some) }
}

/// Parses `{"level"}`.
pub(crate) fn parse_level(body: &[u8]) -> Result<LogLevel, ApiError> {
    let fields: LevelFields<'_> = parse(body, LEVEL_FORM, "")?;
    let refuse = |wrong| ApiError::bad_request(format!("{wrong}; expected {LEVEL_FORM}"));
    fields.level.parse().map_err(|wrong: InvalidLogLevel| refuse(wrong))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LevelFields<'a> {
    #[serde(borrow)]
    level: Cow<'a, str>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct IdFields<'a> {
    #[serde(borrow)]
    id: Cow<'a, str>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GetFields<'a> {
    #[serde(borrow)]
    key: JsonBytes<'a>,
    #[serde(borrow, default, deserialize_with = "not_null")]
    member: Option<JsonBytes<'a>>,
    #[serde(default, deserialize_with = "quorum")]
    quorum: Option<QuorumSpec>,
    #[serde(default, deserialize_with = "timeout_ms")]
    timeout_ms: Option<Duration>,
    #[serde(default, deserialize_with = "consistency")]
    consistency: Consistency,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CopiesFields<'a> {
    #[serde(borrow)]
    key: JsonBytes<'a>,
    #[serde(borrow, default, deserialize_with = "not_null")]
    member: Option<JsonBytes<'a>>,
    #[serde(default, deserialize_with = "timeout_ms")]
    timeout_ms: Option<Duration>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyFields<'a> {
    #[serde(borrow)]
    key: JsonBytes<'a>,
    #[serde(borrow, default, deserialize_with = "not_null")]
    member: Option<JsonBytes<'a>>,
    #[serde(borrow, default, deserialize_with = "not_null")]
    if_timestamp: Option<Cow<'a, str>>,
    #[serde(default, deserialize_with = "quorum")]
    quorum: Option<QuorumSpec>,
    #[serde(default, deserialize_with = "timeout_ms")]
    timeout_ms: Option<Duration>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyValueFields<'a> {
    #[serde(borrow)]
    key: JsonBytes<'a>,
    #[serde(borrow, default, deserialize_with = "not_null")]
    member: Option<JsonBytes<'a>>,
    /// Only elements of sets have none.
    #[serde(borrow, default, deserialize_with = "not_null")]
    value: Option<JsonValue<'a>>,
    #[serde(default, deserialize_with = "not_null")]
    if_absent: Option<bool>,
    #[serde(borrow, default, deserialize_with = "not_null")]
    if_timestamp: Option<Cow<'a, str>>,
    #[serde(default, deserialize_with = "ttl_ms")]
    ttl_ms: Option<Duration>,
    #[serde(default, deserialize_with = "quorum")]
    quorum: Option<QuorumSpec>,
    #[serde(default, deserialize_with = "timeout_ms")]
    timeout_ms: Option<Duration>,
}

impl GetFields<'_> {
    pub(super) fn request(&self) -> Result<(Key, RequestOptions), ApiError> {
        let options = options(self.quorum, self.timeout_ms);
        let key = cell(&self.key, self.member.as_ref())?;
        Ok((key, RequestOptions { consistency: self.consistency, ..options }))
    }
}

impl KeyFields<'_> {
    pub(super) fn request(&self) -> Result<(Key, RequestOptions), ApiError> {
        let options = options(self.quorum, self.timeout_ms);
        let condition = self.if_timestamp.as_deref().map(timestamp).transpose()?;
        Ok((cell(&self.key, self.member.as_ref())?, RequestOptions { condition, ..options }))
    }
}

impl KeyValueFields<'_> {
    pub(super) fn request(&self) -> Result<Write, ApiError> {
        let wrong = |what: &str| {
            let message = format!("{what}; expected {KEY_VALUE_FORM}{OPTIONAL_ADD_FIELDS}");
            Err(ApiError::bad_request(message))
        };
        let value = match (&self.value, &self.member) {
            (Some(JsonValue::Score(_) | JsonValue::Element(_)), None) => {
                return wrong("scores and elements of lists need a member");
            }
            (Some(JsonValue::Stream(value)), member)
                if member
                    .as_ref()
                    .is_none_or(|name| !stream::is_member(name.as_bytes(), value)) =>
            {
                return wrong(
                    "no stream has this member and value; use XADD, or a line of lally export",
                );
            }
            (Some(value), _) => value.to_value(),
            (None, Some(_)) => Value::nothing(),
            (None, None) => return wrong("missing field `value`"),
        };
        if self.member.is_some() && self.ttl_ms.is_some() {
            return wrong(
                "a member cannot be added with ttl_ms; to let a field or the key expire, use /expire",
            );
        }
        let key = cell(&self.key, self.member.as_ref())?;
        Ok(Write { key, value, options: self.options()?, is_plain: false })
    }

    fn options(&self) -> Result<RequestOptions, ApiError> {
        let condition = match (self.if_absent, self.if_timestamp.as_deref()) {
            (None | Some(false), None) => None,
            (Some(true), None) => Some(WriteCondition::Absent),
            (None, Some(text)) => Some(timestamp(text)?),
            (Some(_), Some(_)) => {
                let message = "if_absent and if_timestamp exclude each other";
                return Err(ApiError::bad_request(message));
            }
        };
        let options = options(self.quorum, self.timeout_ms);
        Ok(RequestOptions { ttl: self.ttl_ms, condition, ..options })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ExpireFields<'a> {
    #[serde(borrow)]
    key: JsonBytes<'a>,
    #[serde(borrow, default, deserialize_with = "not_null")]
    member: Option<JsonBytes<'a>>,
    #[serde(deserialize_with = "ttl_ms_or_null")]
    ttl_ms: Option<Duration>,
    #[serde(default, rename = "if")]
    condition: Condition,
    #[serde(default, deserialize_with = "quorum")]
    quorum: Option<QuorumSpec>,
    #[serde(default, deserialize_with = "timeout_ms")]
    timeout_ms: Option<Duration>,
}

impl ExpireFields<'_> {
    pub(super) fn request(&self) -> Result<Expire, ApiError> {
        let options = options(self.quorum, self.timeout_ms);
        let (key, condition) = (cell(&self.key, self.member.as_ref())?, self.condition.into());
        Ok(Expire { key, ttl: self.ttl_ms, condition, options })
    }
}

#[derive(Clone, Copy, Deserialize, Default)]
#[serde(rename_all = "snake_case")]
enum Condition {
    #[default]
    #[serde(skip)]
    Exists,
    NoExpiry,
    HasExpiry,
    Later,
    Sooner,
}

impl From<Condition> for ExpiryCondition {
    fn from(condition: Condition) -> Self {
        match condition {
            Condition::Exists => Self::Exists,
            Condition::NoExpiry => Self::NoExpiry,
            Condition::HasExpiry => Self::HasExpiry,
            Condition::Later => Self::Later,
            Condition::Sooner => Self::Sooner,
        }
    }
}

pub(super) fn parse<'a, T: Deserialize<'a>>(
    body: &'a [u8],
    form: &str,
    optional: &str,
) -> Result<T, ApiError> {
    let refuse = |wrong: &str| ApiError::bad_request(format!("{wrong}; expected {form}{optional}"));
    match body.iter().find(|byte| !byte.is_ascii_whitespace()) {
        None => return Err(refuse("the body is empty")),
        // Without this check, serde would also accept an array with the fields in order.
        Some(b'[') => return Err(refuse("the body is an array, not an object")),
        Some(_) => {}
    }
    serde_json::from_slice(body).map_err(|error| {
        let said = error.to_string();
        // For example "lone leading surrogate in hex escape".
        let is_half = said.contains("surrogate") || said.contains("end of hex escape");
        if error.is_syntax() && is_half {
            let (line, column) = (error.line(), error.column());
            return refuse(&format!(
                "the body has an unpaired surrogate at line {line} column {column}"
            ));
        }
        let said = quotable(&said);
        if error.is_data() {
            refuse(&said)
        } else {
            refuse(&format!("the body is not valid JSON: {said}"))
        }
    })
}

pub(super) fn key(given: &JsonBytes<'_>) -> Result<Key, ApiError> {
    given.to_key().map_err(|invalid| ApiError::bad_request(invalid.to_string()))
}

/// The key, or a member of it.
pub(super) fn cell(given: &JsonBytes<'_>, member: Option<&JsonBytes<'_>>) -> Result<Key, ApiError> {
    let key = key(given)?;
    match member {
        Some(member) => member_of(&key, member),
        None => Ok(key),
    }
}

pub(super) fn member_of(key: &Key, member: &JsonBytes<'_>) -> Result<Key, ApiError> {
    let member = key.with_member(member.as_bytes());
    member.map_err(|invalid| ApiError::bad_request(invalid.to_string()))
}

fn timestamp(text: &str) -> Result<WriteCondition, ApiError> {
    let at = text.parse::<jiff::Timestamp>().ok().map(jiff::Timestamp::as_nanosecond);
    // No value is from before 1970 or after 2554, so these times are never met.
    let at = at.map(|at| u64::try_from(at.max(0)).unwrap_or(u64::MAX)).map(Timestamp::from_nanos);
    let wrong = || {
        ApiError::bad_request(
            "if_timestamp is not a valid timestamp; use the timestamp from an earlier response",
        )
    };
    at.map(WriteCondition::Timestamp).ok_or_else(wrong)
}

pub(super) const fn options(
    quorum: Option<QuorumSpec>,
    timeout: Option<Duration>,
) -> RequestOptions {
    let (consistency, ttl, condition) = (Consistency::Default, None, None);
    RequestOptions {
        quorum,
        timeout,
        consistency,
        ttl,
        condition,
        has_redis_limits: false,
        is_local: false,
        trace: None,
    }
}

fn quotable(text: &str) -> Cow<'_, str> {
    if text.len() <= MAX_QUOTED_BYTES {
        return Cow::Borrowed(text);
    }
    let quoted = (0..=MAX_QUOTED_BYTES).rev().find_map(|end| text.get(..end)).unwrap_or_default();
    Cow::Owned(format!("{quoted}..."))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::adapters::clients::errors::Code;
    use crate::adapters::http::json::json_text::is_plain;

    fn wrong(body: &str) -> String {
        let refusal = parse_write(body.as_bytes()).unwrap_err();
        assert_eq!(refusal.code, Code::BadRequest);
        refusal.message.into_owned()
    }

    #[test]
    fn half_of_a_surrogate_pair_is_named() {
        for half in [r"\ud83d", r"\ud83d x", r"\ud83d\u0041", r"\ude00"] {
            let message = wrong(&format!(r#"{{"key": "k", "value": "{half}"}}"#));
            assert!(message.contains("unpaired surrogate"), "{half}: {message}");
        }
    }

    #[test]
    fn a_whole_number_with_a_decimal_point_is_one() {
        let body = br#"{"key":"k","quorum":2.0,"timeout_ms":5e1}"#;
        let (_, options) = parse_key(body).unwrap();
        assert_eq!(options.quorum, Some("2".parse().unwrap()));
        assert_eq!(options.timeout, Some(Duration::from_millis(50)));
        for wrong in ["0.0", "-0.0", "1.5", "-1.0", "4294967296.0", "1e300"] {
            let body = format!(r#"{{"key":"k","quorum":{wrong}}}"#);
            assert!(parse_key(body.as_bytes()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn any_text_comes_through_as_it_is() {
        for text in ["a", " ", "a b", "a\nb", "\0", "\"", "\\", "🦀", "\u{7f}", "é\u{301}"] {
            let body = serde_json::json!({"key": text, "value": text}).to_string();
            let Write { key, value, options, .. } = parse_write(body.as_bytes()).unwrap();
            assert_eq!((key.as_text(), value.as_text()), (Some(text), Some(text)));
            assert_eq!(options, RequestOptions::default());
        }
        let empty = parse_write(br#"{"key":"k","value":""}"#).unwrap();
        assert_eq!(empty.value.as_text(), Some(""));
    }

    #[test]
    fn optional_fields_are_taken() {
        let quorum = |body: &str| parse_key(body.as_bytes()).unwrap().1.quorum;
        assert_eq!(quorum(r#"{"key":"k","quorum":1}"#), Some(QuorumSpec::ONE));
        assert_eq!(quorum(r#"{"quorum":"majority","key":"k"}"#), Some(QuorumSpec::Majority));
        assert_eq!(quorum(r#"{"key":"k","quorum":"all"}"#), Some(QuorumSpec::All));
        for ms in [1, 10_000] {
            let body = format!(r#"{{"key":"k","timeout_ms":{ms}}}"#);
            let timeout = parse_key(body.as_bytes()).unwrap().1.timeout;
            assert_eq!(timeout, Some(Duration::from_millis(ms)));
        }
    }

    #[test]
    fn a_read_may_be_confirmed_and_nothing_else_may() {
        let consistency = |body: &str| parse_get(body.as_bytes()).unwrap().1.consistency;
        assert_eq!(consistency(r#"{"key":"k"}"#), Consistency::Default);
        assert_eq!(consistency(r#"{"key":"k","consistency":"default"}"#), Consistency::Default);
        let confirmed = r#"{"key":"k","consistency":"confirmed"}"#;
        assert_eq!(consistency(confirmed), Consistency::Confirmed);
        let removal = parse_key(confirmed.as_bytes()).unwrap_err();
        assert!(removal.message.contains("unknown field `consistency`"), "{}", removal.message);
        let addition = r#"{"key":"k","value":"v","consistency":"confirmed"}"#;
        assert!(wrong(addition).contains("unknown field `consistency`"));
        for consistency in [r#""linearizable""#, r#""Confirmed""#, r#""""#, "null", "true", "2"] {
            let body = format!(r#"{{"key":"k","consistency":{consistency}}}"#);
            let refusal = parse_get(body.as_bytes()).unwrap_err();
            assert_eq!(refusal.code, Code::BadRequest);
            let forms = r#""consistency": "default" or "confirmed""#;
            assert!(refusal.message.contains(forms), "{body}: {}", refusal.message);
        }
    }

    #[test]
    fn a_refusal_says_what_is_wrong_and_what_is_expected() {
        for (body, says) in [
            ("", "the body is empty"),
            ("  ", "the body is empty"),
            ("{", "not valid JSON"),
            ("{]", "not valid JSON"),
            ("hello", "not valid JSON"),
            (r#"{"key":"k","value":"v"} x"#, "not valid JSON"),
            (r#"{"key":"\ud800","value":"v"}"#, "surrogate"),
            ("{\"key\":\"a\nb\",\"value\":\"v\"}", "not valid JSON"),
            (r#"["k","v"]"#, "is an array"),
            (r#""k""#, "string \"k\""),
            ("5", "integer `5`"),
            ("null", "null"),
            (r#"{"key":"k"}"#, "missing field `value`"),
            (r#"{"value":"v"}"#, "missing field `key`"),
            (r#"{"key":"k","value":"v","ttl":1}"#, "unknown field `ttl`"),
            (r#"{"key":"k","key":"k","value":"v"}"#, "duplicate field `key`"),
            (r#"{"key":1,"value":"v"}"#, "integer `1`"),
            (r#"{"key":"k","value":null}"#, "null"),
            (r#"{"key":"k","value":{"a":"1"}}"#, "base64"),
            (r#"{"key":"k","value":"v","quorum":0}"#, "integer `0`"),
            (r#"{"key":"k","value":"v","quorum":-1}"#, "integer `-1`"),
            (r#"{"key":"k","value":"v","quorum":1.5}"#, "floating point `1.5`"),
            (r#"{"key":"k","value":"v","quorum":4294967296}"#, "integer `4294967296`"),
            (r#"{"key":"k","value":"v","quorum":"two"}"#, "string \"two\""),
            (r#"{"key":"k","value":"v","quorum":"surrogate"}"#, "string \"surrogate\""),
            (r#"{"key":"k","value":"v","quorum":"2"}"#, "string \"2\""),
            (r#"{"key":"k","value":"v","quorum":null}"#, "null"),
            (r#"{"key":"k","value":"v","quorum":[1]}"#, "sequence"),
            (r#"{"key":"k","value":"v","timeout_ms":0}"#, "integer `0`"),
            (r#"{"key":"k","value":"v","timeout_ms":10001}"#, "from 1 to 10000"),
            (r#"{"key":"k","value":"v","timeout_ms":"1s"}"#, "string \"1s\""),
        ] {
            let message = wrong(body);
            assert!(message.contains(says), "{body}: {message}");
            assert!(message.contains(r#"expected {"key": string, "value": string}"#), "{message}");
            assert!(message.contains("majority"), "{message}");
        }
    }

    #[test]
    fn an_id_is_16_hexadecimal_digits_and_nothing_else_is() {
        let id = parse_id(br#"{"id":"00000000000000ff"}"#);
        assert_eq!(id, Ok(NodeId::new(255)));
        for body in [
            "",
            "{}",
            "[]",
            r#"{"id":255}"#,
            r#"{"id":"ff"}"#,
            r#"{"id":"00000000000000fg"}"#,
            r#"{"id":"00000000000000ff","force":true}"#,
            r#"{"id":null}"#,
        ] {
            let refusal = parse_id(body.as_bytes()).unwrap_err();
            assert_eq!(refusal.code, Code::BadRequest);
            assert!(refusal.message.ends_with(&format!("expected {ID_FORM}")), "{body}");
        }
    }

    #[test]
    fn bytes_that_are_not_utf8_are_refused() {
        let refusal = parse_key(b"{\"key\":\"\xff\"}").unwrap_err();
        assert!(refusal.message.contains("not valid JSON"), "{}", refusal.message);
    }

    #[test]
    fn a_refusal_quotes_little_of_a_long_body() {
        let body = format!(r#"{{"key":"k","value":"v","quorum":"{}"}}"#, "é".repeat(100_000));
        assert!(wrong(&body).len() < 600);
        let deep = format!(r#"{{"key":{}"#, "[".repeat(100_000));
        assert!(wrong(&deep).len() < 600);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn what_a_client_sends_is_what_is_stored(key in ".{1,40}", value in ".{0,80}") {
            let body = serde_json::json!({"key": key, "value": value}).to_string();
            let Write { key: k, value: v, .. } = parse_write(body.as_bytes()).unwrap();
            prop_assert_eq!((k.as_text(), v.as_text()), (Some(key.as_str()), Some(value.as_str())));
        }

        #[test]
        fn a_long_value_is_read_as_the_whole_body_says(
            key in ".{0,3}|x{5000}", field in "value|v|key|quorum", value in ".{4100}|[a-z]{4100}|",
            quorum in r#"1|0|"all"|"none"|\[1]|"#, end in r"\}|\},|\]| \n\}|", cut in 0_usize..9_000,
        ) {
            let (key, value) = (serde_json::json!(key), serde_json::json!(value));
            let body = format!(r#"{{"quorum":{quorum}, "key" :{key},"{field}": {value}{end}"#);
            let (first, last) = body.as_bytes().split_at(cut.min(body.len()));
            for body in [body.as_bytes(), first, last] {
                let read = parse_write(body).map(|write| {
                    assert!(!write.is_plain || is_plain(write.value.as_bytes()));
                    Write { is_plain: false, ..write }
                });
                prop_assert_eq!(read, parse_whole(body));
            }
        }

        #[test]
        fn no_bytes_make_the_parser_panic(body in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(parse_key(&body).is_err());
            prop_assert!(parse_write(&body).is_err());
        }
    }
}
