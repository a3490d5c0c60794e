//! Parses request bodies without copying them.
//!
//! Error messages say what is wrong and what is expected. They quote little of the body: at most [`MAX_QUOTED_BYTES`]
//! of what the JSON parser says about it.

use std::borrow::Cow;
use std::time::Duration;

use lally_clients::errors::ApiError;
use lally_domain::types::stream;
use lally_domain::{Key, NodeId, Timestamp, Value};
use lally_formats::entry_json::{JsonBytes, JsonValue};
use lally_ports::{ExpiryCondition, LogLevel, RequestOptions, WriteCondition};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::request::limits::{MAX_KEY_BYTES, MAX_MEMBER_BYTES, SizeLimits};

use super::option_fields::{Increment, Optional, Quorum, ReadConsistency, Timeout, Ttl, options};
use super::render::Id;
use super::split_body::SplitBody;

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

const OPTIONAL_INCREMENT_FIELDS: &str = r#", optionally "by": a whole number of 64 bits, "member": string, "quorum": a whole number >= 1, "majority" or "all", and "timeout_ms": a whole number from 1 to 10000"#;

/// A parsed request for one key, independent of the form in which it was sent.
#[derive(Debug, PartialEq)]
pub(crate) struct DataRequest {
    pub(crate) key: Key,
    pub(crate) action: Action,
    pub(crate) options: RequestOptions,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Action {
    Get,
    /// Writes a value. `is_plain` means that the value is known to need no escaping in JSON.
    Add {
        value: Value,
        is_plain: bool,
    },
    Remove,
    /// Sets the time to live of the key. With `None`, the key never expires.
    Expire(Option<Duration>, ExpiryCondition),
    Increment(i64),
}

impl DataRequest {
    /// Checks the request against these size limits, and returns it if it is within them.
    pub(crate) fn within(mut self, limits: SizeLimits) -> Result<Self, ApiError> {
        limits.check(&self.key)?;
        self.options.has_redis_limits =
            limits == SizeLimits::Redis && matches!(self.action, Action::Add { .. });
        Ok(self)
    }
}

pub(crate) fn parse_get(body: &[u8]) -> Result<DataRequest, ApiError> {
    parse::<GetRequest<'_>>(body, KEY_FORM, OPTIONAL_GET_FIELDS)?.request()
}

pub(crate) fn parse_remove(body: &[u8]) -> Result<DataRequest, ApiError> {
    parse::<RemoveRequest<'_>>(body, KEY_FORM, OPTIONAL_FIELDS)?.request()
}

pub(crate) fn parse_expire(body: &[u8]) -> Result<DataRequest, ApiError> {
    parse::<ExpireRequest<'_>>(body, EXPIRE_FORM, OPTIONAL_EXPIRE_FIELDS)?.request()
}

pub(crate) fn parse_increment(body: &[u8]) -> Result<DataRequest, ApiError> {
    parse::<IncrementRequest<'_>>(body, KEY_FORM, OPTIONAL_INCREMENT_FIELDS)?.request()
}

pub(crate) fn parse_write(body: &[u8]) -> Result<DataRequest, ApiError> {
    parse_around_value(body).map_or_else(|| parse_whole(body), Ok)
}

fn parse_whole(body: &[u8]) -> Result<DataRequest, ApiError> {
    parse::<AddRequest<'_>>(body, KEY_VALUE_FORM, OPTIONAL_ADD_FIELDS)?.request()
}

/// Parses a write with a long value without passing the value through the JSON parser. `None` if the body has no
/// long value or is invalid. In the latter case, only parsing the whole body gives the right error.
fn parse_around_value(body: &[u8]) -> Option<DataRequest> {
    let cut = SplitBody::of(body)?;
    let fields: AddRequest<'_> = parse(cut.around(), KEY_VALUE_FORM, OPTIONAL_ADD_FIELDS).ok()?;
    let Some(JsonValue::Bytes(JsonBytes::Text(empty))) = &fields.value.0 else { return None };
    if !cut.was_at(empty) {
        return None;
    }
    let (key, options) = (fields.key.with(&fields.member).ok()?, fields.options().ok()?);
    let action = Action::Add { value: Value::after_quote(cut.quoted), is_plain: true };
    Some(DataRequest { key, action, options })
}

pub(crate) fn parse_copies(body: &[u8]) -> Result<(Key, RequestOptions), ApiError> {
    let CopiesRequest { key, member, timeout_ms } = parse(body, KEY_FORM, OPTIONAL_COPIES_FIELDS)?;
    Ok((key.with(&member)?, options(Optional(None), timeout_ms)))
}

pub(crate) fn parse_id(body: &[u8]) -> Result<NodeId, ApiError> {
    parse::<ForgetRequest>(body, ID_FORM, "").map(|fields| fields.id.0)
}

pub(crate) fn parse_successor(body: &[u8]) -> Result<Option<NodeId>, ApiError> {
    parse::<FailoverRequest>(body, ID_FORM, "").map(|fields| fields.id.0.map(|id| id.0))
}

pub(crate) fn parse_level(body: &[u8]) -> Result<LogLevel, ApiError> {
    let LogLevelRequest { level } = parse(body, LEVEL_FORM, "")?;
    level.parse().map_err(|wrong| ApiError::bad_request(format!("{wrong}; expected {LEVEL_FORM}")))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LogLevelRequest {
    #[schemars(extend("enum" = LogLevel::ALL.map(LogLevel::as_str)))]
    level: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ForgetRequest {
    id: Id,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FailoverRequest {
    #[serde(default)]
    id: Optional<Id>,
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Key", description = format!("1 to {MAX_KEY_BYTES} bytes."))]
#[schemars(extend("minLength" = 1, "maxLength" = MAX_KEY_BYTES))]
#[schemars(extend("properties" = { "base64": { "minLength": 4, "maxLength": 4 * MAX_KEY_BYTES.div_ceil(3) } }))]
pub(super) struct KeyField<'a>(#[serde(borrow)] JsonBytes<'a>);

#[derive(Deserialize, JsonSchema)]
#[schemars(inline, description = format!("A field of a hash or an element of a set, up to {MAX_MEMBER_BYTES} bytes."))]
pub(super) struct MemberField<'a>(#[serde(borrow)] JsonBytes<'a>);

impl KeyField<'_> {
    /// Builds the key, combined with `member` if one is given.
    pub(super) fn with(&self, member: &Optional<MemberField<'_>>) -> Result<Key, ApiError> {
        let key = self.0.to_key().and_then(|key| match &member.0 {
            Some(member) => key.with_member(member.0.as_bytes()),
            None => Ok(key),
        });
        key.map_err(|invalid| ApiError::bad_request(invalid.to_string()))
    }
}

/// Applies the operation only if the value has this timestamp. Otherwise it fails with `condition_failed`.
#[derive(Deserialize, JsonSchema)]
#[schemars(inline, extend("format" = "date-time"))]
struct IfTimestamp(String);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GetRequest<'a> {
    #[serde(borrow)]
    key: KeyField<'a>,
    #[serde(borrow, default)]
    member: Optional<MemberField<'a>>,
    #[serde(default)]
    quorum: Optional<Quorum>,
    #[serde(default)]
    timeout_ms: Optional<Timeout>,
    #[serde(default)]
    consistency: Optional<ReadConsistency>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CopiesRequest<'a> {
    #[serde(borrow)]
    key: KeyField<'a>,
    #[serde(borrow, default)]
    member: Optional<MemberField<'a>>,
    #[serde(default)]
    timeout_ms: Optional<Timeout>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RemoveRequest<'a> {
    #[serde(borrow)]
    key: KeyField<'a>,
    #[serde(borrow, default)]
    member: Optional<MemberField<'a>>,
    #[serde(default)]
    if_timestamp: Optional<IfTimestamp>,
    #[serde(default)]
    quorum: Optional<Quorum>,
    #[serde(default)]
    timeout_ms: Optional<Timeout>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("anyOf" = [{ "required": ["value"] }, { "required": ["member"] }], "not" = { "anyOf": [
    { "required": ["member", "ttl_ms"] }, { "required": ["if_absent", "if_timestamp"] },
] }))]
pub(crate) struct AddRequest<'a> {
    #[serde(borrow)]
    key: KeyField<'a>,
    #[serde(borrow, default)]
    member: Optional<MemberField<'a>>,
    /// The value, up to `max_value_bytes` (1 MiB). Only elements of sets have none.
    #[schemars(with = "JsonBytes<'_>")]
    #[serde(borrow, default)]
    value: Optional<JsonValue<'a>>,
    #[serde(default)]
    if_absent: Optional<bool>,
    #[serde(default)]
    if_timestamp: Optional<IfTimestamp>,
    #[serde(default)]
    ttl_ms: Optional<Ttl>,
    #[serde(default)]
    quorum: Optional<Quorum>,
    #[serde(default)]
    timeout_ms: Optional<Timeout>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct IncrementRequest<'a> {
    #[serde(borrow)]
    key: KeyField<'a>,
    #[serde(borrow, default)]
    member: Optional<MemberField<'a>>,
    #[serde(default)]
    by: Optional<Increment>,
    #[serde(default)]
    quorum: Optional<Quorum>,
    #[serde(default)]
    timeout_ms: Optional<Timeout>,
}

impl IncrementRequest<'_> {
    pub(super) fn request(&self) -> Result<DataRequest, ApiError> {
        let options = options(self.quorum, self.timeout_ms);
        let action = Action::Increment(self.by.0.map_or(1, |by| by.0));
        Ok(DataRequest { key: self.key.with(&self.member)?, action, options })
    }
}

impl GetRequest<'_> {
    pub(super) fn request(&self) -> Result<DataRequest, ApiError> {
        let mut options = options(self.quorum, self.timeout_ms);
        options.consistency = self.consistency.0.map(|it| it.0).unwrap_or_default();
        Ok(DataRequest { key: self.key.with(&self.member)?, action: Action::Get, options })
    }
}

impl RemoveRequest<'_> {
    pub(super) fn request(&self) -> Result<DataRequest, ApiError> {
        let mut options = options(self.quorum, self.timeout_ms);
        options.condition = self.if_timestamp.0.as_ref().map(timestamp).transpose()?;
        Ok(DataRequest { key: self.key.with(&self.member)?, action: Action::Remove, options })
    }
}

impl AddRequest<'_> {
    pub(super) fn request(&self) -> Result<DataRequest, ApiError> {
        let wrong = |what: &str| {
            let message = format!("{what}; expected {KEY_VALUE_FORM}{OPTIONAL_ADD_FIELDS}");
            Err(ApiError::bad_request(message))
        };
        let value = match (&self.value.0, &self.member.0) {
            (Some(JsonValue::Score(_) | JsonValue::Element(_)), None) => {
                return wrong("scores and elements of lists need a member");
            }
            (Some(JsonValue::Stream(value)), member)
                if member
                    .as_ref()
                    .is_none_or(|name| !stream::is_member(name.0.as_bytes(), value)) =>
            {
                return wrong(
                    "no stream has this member and value; use XADD, or a line of lally export",
                );
            }
            (Some(value), _) => value.to_value(),
            (None, Some(_)) => Value::nothing(),
            (None, None) => return wrong("missing field `value`"),
        };
        if self.member.0.is_some() && self.ttl_ms.0.is_some() {
            return wrong(
                "a member cannot be added with ttl_ms; to let a field or the key expire, use /expire",
            );
        }
        let action = Action::Add { value, is_plain: false };
        Ok(DataRequest { key: self.key.with(&self.member)?, action, options: self.options()? })
    }

    fn options(&self) -> Result<RequestOptions, ApiError> {
        let condition = match (self.if_absent.0, &self.if_timestamp.0) {
            (None | Some(false), None) => None,
            (Some(true), None) => Some(WriteCondition::Absent),
            (None, Some(text)) => Some(timestamp(text)?),
            (Some(_), Some(_)) => {
                let message = "if_absent and if_timestamp exclude each other";
                return Err(ApiError::bad_request(message));
            }
        };
        let ttl = self.ttl_ms.0.map(|ms| Duration::from_millis(ms.0));
        Ok(RequestOptions { ttl, condition, ..options(self.quorum, self.timeout_ms) })
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("required" = ["key", "ttl_ms"]))]
pub(crate) struct ExpireRequest<'a> {
    #[serde(borrow)]
    key: KeyField<'a>,
    #[serde(borrow, default)]
    member: Optional<MemberField<'a>>,
    /// Milliseconds until the key expires, or null for never.
    #[serde(deserialize_with = "Option::deserialize")]
    ttl_ms: Option<Ttl>,
    #[serde(default, rename = "if", deserialize_with = "Condition::deserialize")]
    #[schemars(with = "Condition")]
    condition: ExpiryCondition,
    #[serde(default)]
    quorum: Optional<Quorum>,
    #[serde(default)]
    timeout_ms: Optional<Timeout>,
}

impl ExpireRequest<'_> {
    pub(super) fn request(&self) -> Result<DataRequest, ApiError> {
        let options = options(self.quorum, self.timeout_ms);
        let ttl = self.ttl_ms.map(|ms| Duration::from_millis(ms.0));
        let action = Action::Expire(ttl, self.condition);
        Ok(DataRequest { key: self.key.with(&self.member)?, action, options })
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(remote = "ExpiryCondition", rename_all = "snake_case")]
enum Condition {
    NoExpiry,
    HasExpiry,
    Later,
    Sooner,
}

pub(crate) fn parse<'a, T: Deserialize<'a>>(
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

fn timestamp(IfTimestamp(text): &IfTimestamp) -> Result<WriteCondition, ApiError> {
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

fn quotable(text: &str) -> Cow<'_, str> {
    if text.len() <= MAX_QUOTED_BYTES {
        return Cow::Borrowed(text);
    }
    let quoted = (0..=MAX_QUOTED_BYTES).rev().find_map(|end| text.get(..end)).unwrap_or_default();
    Cow::Owned(format!("{quoted}..."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::json_text;
    use lally_clients::errors::Code;
    use lally_domain::QuorumSpec;
    use lally_ports::Consistency;
    use proptest::prelude::*;

    fn adds(text: &str) -> Action {
        Action::Add { value: Value::new(text), is_plain: false }
    }

    fn wrong(body: &str) -> String {
        let refusal = parse_write(body.as_bytes()).unwrap_err();
        assert_eq!(refusal.code, Code::BadRequest);
        refusal.message.into_owned()
    }

    #[test]
    fn unpaired_surrogate_is_reported() {
        for half in [r"\ud83d", r"\ud83d x", r"\ud83d\u0041", r"\ude00"] {
            let message = wrong(&format!(r#"{{"key": "k", "value": "{half}"}}"#));
            assert!(message.contains("unpaired surrogate"), "{half}: {message}");
        }
    }

    #[test]
    fn integral_float_is_accepted_as_integer() {
        let body = br#"{"key":"k","quorum":2.0,"timeout_ms":5e1}"#;
        let DataRequest { options, .. } = parse_remove(body).unwrap();
        assert_eq!(options.quorum, Some("2".parse().unwrap()));
        assert_eq!(options.timeout, Some(Duration::from_millis(50)));
        for wrong in ["0.0", "-0.0", "1.5", "-1.0", "4294967296.0", "1e300"] {
            let body = format!(r#"{{"key":"k","quorum":{wrong}}}"#);
            assert!(parse_remove(body.as_bytes()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn special_characters_are_preserved() {
        for text in ["a", " ", "a b", "a\nb", "\0", "\"", "\\", "🦀", "\u{7f}", "é\u{301}"] {
            let body = serde_json::json!({"key": text, "value": text}).to_string();
            let DataRequest { key, action, options } = parse_write(body.as_bytes()).unwrap();
            assert_eq!((key.as_text(), action), (Some(text), adds(text)));
            assert_eq!(options, RequestOptions::default());
        }
        let empty = parse_write(br#"{"key":"k","value":""}"#).unwrap();
        assert_eq!(empty.action, adds(""));
    }

    #[test]
    fn optional_fields_are_parsed() {
        let quorum = |body: &str| parse_remove(body.as_bytes()).unwrap().options.quorum;
        assert_eq!(quorum(r#"{"key":"k","quorum":1}"#), Some(QuorumSpec::ONE));
        assert_eq!(quorum(r#"{"quorum":"majority","key":"k"}"#), Some(QuorumSpec::Majority));
        assert_eq!(quorum(r#"{"key":"k","quorum":"all"}"#), Some(QuorumSpec::All));
        for ms in [1, 10_000] {
            let body = format!(r#"{{"key":"k","timeout_ms":{ms}}}"#);
            let timeout = parse_remove(body.as_bytes()).unwrap().options.timeout;
            assert_eq!(timeout, Some(Duration::from_millis(ms)));
        }
    }

    #[test]
    fn consistency_field_is_accepted_only_for_reads() {
        let consistency = |body: &str| parse_get(body.as_bytes()).unwrap().options.consistency;
        assert_eq!(consistency(r#"{"key":"k"}"#), Consistency::Default);
        assert_eq!(consistency(r#"{"key":"k","consistency":"default"}"#), Consistency::Default);
        let confirmed = r#"{"key":"k","consistency":"confirmed"}"#;
        assert_eq!(consistency(confirmed), Consistency::Confirmed);
        let removal = parse_remove(confirmed.as_bytes()).unwrap_err();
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
    fn error_names_problem_and_expected_form() {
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
    fn node_id_must_be_16_hex_digits() {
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
    fn invalid_utf8_is_rejected() {
        let refusal = parse_remove(b"{\"key\":\"\xff\"}").unwrap_err();
        assert!(refusal.message.contains("not valid JSON"), "{}", refusal.message);
    }

    #[test]
    fn error_message_truncates_long_body() {
        let body = format!(r#"{{"key":"k","value":"v","quorum":"{}"}}"#, "é".repeat(100_000));
        assert!(wrong(&body).len() < 600);
        let deep = format!(r#"{{"key":{}"#, "[".repeat(100_000));
        assert!(wrong(&deep).len() < 600);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn arbitrary_key_and_value_are_parsed_unchanged(key in ".{1,40}", value in ".{0,80}") {
            let body = serde_json::json!({"key": key, "value": value}).to_string();
            let DataRequest { key: k, action, .. } = parse_write(body.as_bytes()).unwrap();
            prop_assert_eq!((k.as_text(), action), (Some(key.as_str()), adds(&value)));
        }

        #[test]
        fn long_value_fast_path_matches_full_parse(
            key in ".{0,3}|x{5000}", field in "value|v|key|quorum", value in ".{4100}|[a-z]{4100}|",
            quorum in r#"1|0|"all"|"none"|\[1]|"#, end in r"\}|\},|\]| \n\}|", cut in 0_usize..9_000,
        ) {
            let (key, value) = (serde_json::json!(key), serde_json::json!(value));
            let body = format!(r#"{{"quorum":{quorum}, "key" :{key},"{field}": {value}{end}"#);
            let (first, last) = body.as_bytes().split_at(cut.min(body.len()));
            for body in [body.as_bytes(), first, last] {
                let read = parse_write(body).map(|mut write| {
                    let Action::Add { value, is_plain } = &mut write.action else { panic!() };
                    assert!(!std::mem::take(is_plain) || json_text::is_plain(value.as_bytes()));
                    write
                });
                prop_assert_eq!(read, parse_whole(body));
            }
        }

        #[test]
        fn parsing_arbitrary_bytes_never_panics(body in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(parse_remove(&body).is_err());
            prop_assert!(parse_write(&body).is_err());
        }
    }
}
