//! The types of responses, and how they are written. Each goes into one buffer, with the fields in the documented
//! order, and is sent together with its head. Only long values are not copied into the buffer.

use std::borrow::Cow;

use axum::http::{HeaderValue, Response, StatusCode, header};
use bytes::Bytes;
use jiff::fmt::StdIoWrite;
use jiff::fmt::temporal::DateTimePrinter;
use lally_clients::errors::{ApiError, Code};
use lally_clients::stats::metrics::ClientCall;
use lally_domain::{Found, Key, NodeId, Timestamp, Value, ValueKind};
use lally_formats::entry_json::{JsonBytes, JsonValue};
use lally_ports::{Answer, MemberPage, Verdict};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize, Serializer};
use tokio::sync::OwnedSemaphorePermit;

use super::json_text::{BytesAsText, is_plain};
use super::pieces::Pieces;
use super::status::status;

/// A complete response body.
pub(crate) type ResponseBody = Pieces;

/// RFC 3339 with nine decimal places, so that timestamps also sort as text.
const NANOSECONDS: DateTimePrinter = DateTimePrinter::new().precision(Some(9));

pub(crate) const JSON: &str = "application/json";
pub(crate) const BINARY: &str = "application/octet-stream";

/// The buffer capacity for a response, not counting its key and value.
const ENVELOPE_BYTES: usize = 256;

/// The buffer capacity for the fields of a member, not counting its name and value.
const MEMBER_BYTES: usize = 96;

/// Values of at least this length are sent without copying them, unless they need escaping. Copying shorter ones
/// costs less than a second write.
const LONG_VALUE_BYTES: usize = 16 * 1_024;

/// The id of a node.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline, with = "String", extend("pattern" = "^[0-9a-fA-F]{16}$"))]
pub(crate) struct Id(pub(crate) NodeId);

#[derive(JsonSchema)]
#[schemars(inline, with = "String", extend("format" = "date-time"))]
pub(crate) struct Time(pub(crate) Timestamp);

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Nothing here can fail, because every `u64` of nanoseconds is a valid time, up to the year 2554.
        let time = jiff::Timestamp::from_nanosecond(self.0.as_nanos().into()).unwrap_or_default();
        let mut text = *b"1970-01-01T00:00:00.000000000Z";
        NANOSECONDS.print_timestamp(&time, StdIoWrite(text.as_mut_slice())).ok();
        serializer.serialize_str(std::str::from_utf8(&text).unwrap_or_default())
    }
}

/// A value, in the form in which it was written. The element of a set has none.
#[derive(JsonSchema)]
#[schemars(inline, with = "Option<JsonValue<'_>>")]
struct StoredValue<'a>(Option<&'a Value>);

impl Serialize for StoredValue<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.map(|value| (value, value.kind())) {
            None | Some((_, ValueKind::Nothing)) => serializer.serialize_none(),
            // For `BytesAsText`, which is much faster than `serialize_str`.
            Some((value, ValueKind::Text)) => serializer.serialize_bytes(value.as_bytes()),
            Some((value, _)) => JsonValue::of(value).serialize(serializer),
        }
    }
}

/// A response that is never partial: its status, and then the fields of `T`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}", description = "")]
pub(crate) struct Success<T> {
    #[schemars(extend("const" = "success"))]
    status: &'static str,
    #[serde(flatten)]
    fields: T,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ResultBody<'a> {
    pub(crate) message: &'a str,
}

/// Why a request was refused.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Error")]
pub(crate) struct Refusal<'a> {
    #[schemars(extend("const" = "error"))]
    status: &'static str,
    #[schemars(extend("enum" = Code::ALL.map(Code::as_str)))]
    code: &'static str,
    message: &'a str,
}

/// A response about one key.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}")]
pub(crate) struct Envelope<'a, T> {
    /// Whether the quorum was met. With partial, fewer nodes than required replied. A write may still have happened,
    /// and will be replicated.
    #[schemars(extend("enum" = ["success", "partial"]))]
    status: &'static str,
    key: JsonBytes<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "JsonBytes<'_>")]
    member: Option<JsonBytes<'a>>,
    #[serde(flatten)]
    fields: T,
    quorum: QuorumCounts,
    message: &'a str,
}

#[derive(Serialize, JsonSchema)]
struct QuorumCounts {
    required: u32,
    achieved: u32,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "DataResponse")]
pub(crate) struct Versioned<'a> {
    value: StoredValue<'a>,
    /// The version of the value; null if the key does not exist.
    timestamp: Option<Time>,
    /// When the value expires. Absent if it never does.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Time")]
    expires: Option<Time>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Expiry {
    applied: bool,
    expires: Option<Time>,
    timestamp: Option<Time>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Members<'a> {
    #[serde(rename = "members")]
    page: Vec<ListedMember<'a>>,
    /// The cursor of the next page; null at the end.
    next: Option<JsonBytes<'a>>,
    /// When the key expires. Absent if it never does.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Time")]
    expires: Option<Time>,
}

#[derive(Serialize, JsonSchema)]
struct ListedMember<'a> {
    member: JsonBytes<'a>,
    value: StoredValue<'a>,
    timestamp: Time,
    /// When the member expires. Absent if it never does.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Time")]
    expires: Option<Time>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct BatchBody {
    status: WorstStatus,
    // The results are JSON already, so `batch` inserts them.
    #[schemars(schema_with = "results_schema")]
    results: [(); 0],
}

fn results_schema(types: &mut SchemaGenerator) -> Schema {
    let answer = types.subschema_for::<Envelope<Versioned>>();
    let expiry = types.subschema_for::<Envelope<Expiry>>();
    json_schema!({ "type": "array", "items": { "oneOf": [answer, expiry, types.subschema_for::<Refusal>()] } })
}

/// The body of a response to a batch. It holds the batch's concurrency permit until it is sent.
struct BodyWithPermit {
    out: Vec<u8>,
    _turn: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for BodyWithPermit {
    fn as_ref(&self) -> &[u8] {
        &self.out
    }
}

/// The worst status of the operations in a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum WorstStatus {
    Success,
    Partial,
    Error,
}

/// The response to a call that returns a value. `known_as_plain` means that the value needs no escaping.
pub(crate) fn respond(
    key: &Key,
    answer: &Answer,
    message: &str,
    known_as_plain: bool,
) -> Response<ResponseBody> {
    let long = answer.value.as_ref().filter(|value| {
        value.kind() == ValueKind::Text
            && value.as_bytes().len() >= LONG_VALUE_BYTES
            && (known_as_plain || is_plain(value.as_bytes()))
    });
    let copied = answer.value.as_ref().filter(|_| long.is_none());
    let (timestamp, expires) = (answer.timestamp.map(Time), answer.expires.map(Time));
    let fields = Versioned { value: StoredValue(copied), timestamp, expires };
    let mut out =
        envelope(key, answer, fields, message, copied.map_or(0, |it| it.as_bytes().len()));
    let Some(value) = long else { return document(out) };
    // The value replaces the last `null` of this form. Only fields without text from clients follow it.
    let field = br#""value":null"#;
    let end = memchr::memmem::rfind(&out, field).unwrap_or_default() + field.len();
    let mut after = out.split_off(end);
    out.truncate(end - "null".len());
    out.push(b'"');
    after.insert(0, b'"');
    document(Pieces::around(out, value.clone(), after))
}

/// The response to `/expire`.
pub(crate) fn expiry(key: &Key, answer: &Answer) -> Response<ResponseBody> {
    let (timestamp, expires) = (answer.timestamp.map(Time), answer.expires.map(Time));
    let fields = Expiry { applied: timestamp.is_some(), expires, timestamp };
    document(envelope(key, answer, fields, &message(ClientCall::Expire, key, answer), 0))
}

/// The response to `/members`.
pub(crate) fn members(key: &Key, page: &MemberPage) -> Response<ResponseBody> {
    let length = |(member, found): &(Key, Found)| {
        member.stored().len() + found.value.as_bytes().len() + MEMBER_BYTES
    };
    let length: usize = page.members.iter().map(length).sum();
    let members = page.members.iter().map(|(member, found)| ListedMember {
        member: JsonBytes::of_bytes(member.member().unwrap_or_default()),
        value: StoredValue(Some(&found.value)),
        timestamp: Time(found.timestamp),
        expires: found.expires.map(Time),
    });
    let next = page.next.as_ref().and_then(Key::member).map(JsonBytes::of_bytes);
    let fields = Members { page: members.collect(), next, expires: page.answer.expires.map(Time) };
    let message = message(ClientCall::Members, key, &page.answer);
    document(envelope(key, &page.answer, fields, &message, length))
}

/// The response to `/batch`, with the responses to its operations. The permit `turn` is released when the body is
/// sent.
pub(crate) fn batch(
    status: WorstStatus,
    results: &[Vec<u8>],
    turn: OwnedSemaphorePermit,
) -> Response<ResponseBody> {
    let length: usize = results.iter().map(|result| result.len() + 1).sum();
    let mut out = to_json(&BatchBody { status, results: [] }, length);
    let end = out.split_off(out.len() - "]}".len());
    for (index, result) in results.iter().enumerate() {
        out.extend((index > 0).then_some(b','));
        out.extend_from_slice(result);
    }
    out.extend(end);
    document(Bytes::from_owner(BodyWithPermit { out, _turn: turn }))
}

/// A response with these fields after the status.
pub(crate) fn success(fields: &impl Serialize) -> Response<ResponseBody> {
    let mut out = to_json(&Success { status: "success", fields }, 0);
    // Only the length counts towards `max_reply_memory`.
    out.shrink_to_fit();
    document(out)
}

/// The response to a refused request.
pub(crate) fn refusal(refusal: &ApiError) -> Response<ResponseBody> {
    let body = Refusal { status: "error", code: refusal.code.as_str(), message: &refusal.message };
    let mut response = document(to_json(&body, body.message.len()));
    *response.status_mut() = status(refusal.code);
    let headers = response.headers_mut();
    if status(refusal.code) == StatusCode::SERVICE_UNAVAILABLE {
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }
    if refusal.code == Code::Unauthorized {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    if refusal.code == Code::RequestTimeout {
        // The rest of the body may still arrive, so the connection cannot be reused.
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// A response with existing JSON text.
pub(crate) fn document(text: impl Into<ResponseBody>) -> Response<ResponseBody> {
    with_media_type(JSON, text.into())
}

pub(crate) fn with_media_type<B>(media_type: &'static str, body: B) -> Response<B> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// The `message` in the response to this call.
pub(crate) fn message(call: ClientCall, key: &Key, answer: &Answer) -> Cow<'static, str> {
    use ClientCall::{Expire, Get, Increment, Members, Remove};
    let existed = answer.timestamp.is_some();
    if answer.verdict == Verdict::Success {
        return Cow::Borrowed(match (call, existed) {
            (Get | Remove | Increment, false) if key.is_part() => "The member does not exist.",
            (Get | Remove, false) => "The key does not exist.",
            (Remove, true) => "Key successfully removed.",
            (Expire, false) => {
                "Nothing was changed: the key does not exist, or the condition is not met."
            }
            _ => "Operation completed successfully.",
        });
    }
    let Answer { achieved, required, .. } = *answer;
    let consequence = match (call, existed) {
        (Expire, false) => return "Nothing was changed: too few nodes answered.".into(),
        (Members, _) => "the list of members is based on their answers only",
        (Get, true) => "this is the newest value among their answers",
        (Get, false) => "the key does not exist on them",
        _ => "the operation may have happened, and may still spread to the other nodes",
    };
    format!("Only {achieved} of the {required} nodes required by the quorum answered in time; {consequence}.").into()
}

/// The `message` in the response to a confirmed read that missed its quorum.
pub(crate) fn unconfirmed(answer: &Answer) -> String {
    let Answer { achieved, required, .. } = *answer;
    let finding = match answer.timestamp {
        Some(_) => "confirmed this version in time",
        None => "confirmed in time that the key does not exist",
    };
    format!(
        "Only {achieved} of the {required} nodes required by the quorum {finding}; a later read may return an older version."
    )
}

fn envelope(
    key: &Key,
    answer: &Answer,
    fields: impl Serialize,
    message: &str,
    data_bytes: usize,
) -> Vec<u8> {
    let status = if answer.verdict == Verdict::Success { "success" } else { "partial" };
    let quorum = QuorumCounts { required: answer.required, achieved: answer.achieved };
    let member = key.member().map(JsonBytes::of_bytes);
    let body = Envelope {
        status,
        key: JsonBytes::of_bytes(key.as_bytes()),
        member,
        fields,
        quorum,
        message,
    };
    to_json(&body, key.stored().len() + data_bytes)
}

/// Serializes a body. `data_bytes` estimates the length of the keys and values in it.
fn to_json(body: &impl Serialize, data_bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(ENVELOPE_BYTES + data_bytes);
    // This cannot fail: memory accepts every write.
    body.serialize(&mut serde_json::Serializer::with_formatter(&mut out, BytesAsText)).ok();
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;
    use lally_ports::WaitTimes;
    use proptest::prelude::*;

    fn shown(timestamp: u64) -> String {
        serde_json::to_string(&Time(Timestamp::from_nanos(timestamp))).unwrap()
    }

    #[test]
    fn timestamps_are_utc_with_nine_digits_over_the_whole_range() {
        assert_eq!(shown(0), r#""1970-01-01T00:00:00.000000000Z""#);
        assert_eq!(shown(1_700_000_000_120_000_000), r#""2023-11-14T22:13:20.120000000Z""#);
        assert_eq!(shown(u64::MAX), r#""2554-07-21T23:34:33.709551615Z""#);
    }

    fn partial(call: ClientCall, timestamp: Option<u64>) -> String {
        let answer = Answer {
            verdict: Verdict::Partial,
            value: None,
            timestamp: timestamp.map(Timestamp::from_nanos),
            expires: None,
            required: 3,
            achieved: 1,
            wait_times: WaitTimes::default(),
        };
        message(call, &Key::new("k").unwrap(), &answer).into_owned()
    }

    async fn body_of(value: &str) -> Vec<u8> {
        let answer = Answer {
            verdict: Verdict::Success,
            value: Some(Value::new(value)),
            timestamp: Some(Timestamp::ZERO),
            expires: None,
            required: 1,
            achieved: 1,
            wait_times: WaitTimes::default(),
        };
        let key = Key::new("k").unwrap();
        let body =
            respond(&key, &answer, &message(ClientCall::Get, &key, &answer), false).into_body();
        let declared = hyper::body::Body::size_hint(&body).exact();
        let bytes = body.collect().await.unwrap().to_bytes();
        assert_eq!(declared, Some(bytes.len() as u64));
        bytes.to_vec()
    }

    #[tokio::test]
    async fn value_renders_identically_at_any_length_and_with_escapes() {
        for length in [0, 1, LONG_VALUE_BYTES - 1, LONG_VALUE_BYTES, LONG_VALUE_BYTES + 1] {
            for end in ["", "\"", "\\", "\n", "é"] {
                let value = "v".repeat(length) + end;
                let expected = format!(
                    r#"{{"status":"success","key":"k","value":{},"timestamp":"1970-01-01T00:00:00.000000000Z","quorum":{{"required":1,"achieved":1}},"message":"Operation completed successfully."}}"#,
                    serde_json::to_string(&value).unwrap()
                );
                assert_eq!(body_of(&value).await, expected.into_bytes());
            }
        }
    }

    #[test]
    fn missed_quorum_message_gives_count_and_consequence() {
        let answered = "Only 1 of the 3 nodes required by the quorum answered in time; ";
        for (call, timestamp, consequence) in [
            (ClientCall::Get, Some(1), "this is the newest value among their answers."),
            (ClientCall::Get, None, "the key does not exist on them."),
            (
                ClientCall::Add,
                Some(1),
                "the operation may have happened, and may still spread to the other nodes.",
            ),
            (
                ClientCall::Remove,
                None,
                "the operation may have happened, and may still spread to the other nodes.",
            ),
        ] {
            assert_eq!(partial(call, timestamp), format!("{answered}{consequence}"));
        }
    }

    #[test]
    fn unconfirmed_read_message_warns_of_older_version() {
        let mut answer = Answer {
            verdict: Verdict::Partial,
            value: None,
            timestamp: Some(Timestamp::ZERO),
            expires: None,
            required: 2,
            achieved: 1,
            wait_times: WaitTimes::default(),
        };
        for (timestamp, finding) in
            [(Some(Timestamp::ZERO), "confirmed this version"), (None, "the key does not exist")]
        {
            answer.timestamp = timestamp;
            let said = unconfirmed(&answer);
            assert!(said.starts_with("Only 1 of the 2 nodes") && said.contains(finding), "{said}");
            assert!(said.ends_with("a later read may return an older version."), "{said}");
        }
    }

    #[tokio::test]
    async fn json_injection_in_key_or_value_is_escaped() {
        let text = "\",\"status\":\"x\0\n🦀";
        let found = Answer {
            verdict: Verdict::Success,
            value: Some(Value::new(text)),
            timestamp: Some(Timestamp::ZERO),
            expires: None,
            required: 1,
            achieved: 1,
            wait_times: WaitTimes::default(),
        };
        let body = respond(&Key::new(text).unwrap(), &found, "", false).into_body();
        let bytes = body.collect().await.unwrap().to_bytes();
        let json: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
        assert_eq!((&json["key"], &json["value"]), (&text.into(), &text.into()));
        assert_eq!(json.as_object().unwrap().len(), 6);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn timestamp_text_sorts_chronologically(a in any::<u64>(), b in any::<u64>()) {
            prop_assert_eq!(a.cmp(&b), shown(a).cmp(&shown(b)));
        }
    }
}
