//! Writes responses. Each goes into one buffer, with the fields in the documented order, and is sent together with
//! its head. Only long values stay where they are.
//!
//! This is written by hand, not derived, because there are few shapes and this is the hot path.

use std::io::Write;

use axum::http::{HeaderValue, Response, StatusCode, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jiff::fmt::temporal::DateTimePrinter;
use tokio::sync::OwnedSemaphorePermit;

use crate::adapters::clients::metrics::ClientCall;
use crate::adapters::entry_json::JsonValue;
use crate::domain::{Found, Key, KeyPage, Timestamp, Value, ValueKind};
use crate::ports::{Answer, MemberPage, Verdict};

use super::json_text::{is_plain, push_text};
use super::pieces::Pieces;
use super::status::status;
use crate::adapters::clients::errors::{ApiError, Code};

/// A complete response body.
pub(crate) type ResponseBody = Pieces;

/// RFC 3339 with nine decimal places, so that timestamps also sort as text.
const NANOSECONDS: DateTimePrinter = DateTimePrinter::new().precision(Some(9));

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Space for a response without its key and value.
pub(super) const ENVELOPE_BYTES: usize = 256;

/// Space for the fields of a member, without its name and value.
const MEMBER_BYTES: usize = 96;

/// Values of at least this length are sent without copying them, unless they need escaping. Copying shorter ones
/// costs less than a second write.
const LONG_VALUE_BYTES: usize = 16 * 1_024;

/// The response to `/get` or `/remove`.
pub(crate) fn answer(call: ClientCall, key: &Key, answer: &Answer) -> Response<ResponseBody> {
    envelope(key, answer, is_plain, |out| {
        if key.is_part() && answer.timestamp.is_none() && answer.verdict == Verdict::Success {
            out.extend_from_slice(br#""The member does not exist.""#);
        } else {
            push_message(out, call, answer);
        }
    })
}

/// The response to `/add`. `known_as_plain` means that the value needs no escaping.
pub(crate) fn written(key: &Key, answer: &Answer, known_as_plain: bool) -> Response<ResponseBody> {
    let is_plain = |value: &[u8]| known_as_plain || is_plain(value);
    envelope(key, answer, is_plain, |out| push_message(out, ClientCall::Add, answer))
}

/// The response to a confirmed read.
pub(crate) fn confirmed(key: &Key, answer: &Answer) -> Response<ResponseBody> {
    envelope(key, answer, is_plain, |out| match answer.verdict {
        Verdict::Success => push_message(out, ClientCall::Get, answer),
        Verdict::Partial => push_unconfirmed(out, answer),
    })
}

fn envelope(
    key: &Key,
    answer: &Answer,
    is_plain: impl FnOnce(&[u8]) -> bool,
    push_message: impl FnOnce(&mut Vec<u8>),
) -> Response<ResponseBody> {
    let is_text = |value: &&Value| value.kind() == ValueKind::Text;
    let long =
        answer.value.as_ref().filter(is_text).filter(|value| {
            value.as_bytes().len() >= LONG_VALUE_BYTES && is_plain(value.as_bytes())
        });
    let copied = answer.value.as_ref().filter(|_| long.is_none());
    let value_bytes = copied.map_or(0, |value| value.as_bytes().len());
    let mut out = Vec::with_capacity(ENVELOPE_BYTES + key.as_bytes().len() + value_bytes);
    push_status_and_key(&mut out, key, answer.verdict);
    out.extend_from_slice(br#","value":"#);
    if let Some(value) = long {
        out.push(b'"');
        let mut after = Vec::with_capacity(ENVELOPE_BYTES);
        after.push(b'"');
        push_after_value(&mut after, answer, push_message);
        return json(StatusCode::OK, Pieces::around(out, value.clone(), after));
    }
    push_value(&mut out, copied);
    push_after_value(&mut out, answer, push_message);
    json(StatusCode::OK, out)
}

/// The element of a set has no value.
fn push_value(out: &mut Vec<u8>, value: Option<&Value>) {
    match value.map(|value| (value, value.kind())) {
        Some((value, ValueKind::Text)) => push_text(out, value.as_bytes()),
        None | Some((_, ValueKind::Nothing)) => out.extend_from_slice(b"null"),
        Some((
            value,
            ValueKind::Score | ValueKind::Element | ValueKind::StreamEntry | ValueKind::StreamState,
        )) => {
            // This cannot fail: memory accepts every write.
            serde_json::to_writer(out, &JsonValue::of(value)).ok();
        }
        Some((value, _)) => push_binary(out, value.as_bytes()),
    }
}

/// Bytes that are not text, in the form of [`JsonBytes`](crate::adapters::entry_json::JsonBytes).
fn push_binary(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(br#"{"base64":""#);
    out.extend_from_slice(STANDARD.encode(bytes).as_bytes());
    out.extend_from_slice(br#""}"#);
}

fn push_after_value(out: &mut Vec<u8>, answer: &Answer, push_message: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(br#","timestamp":"#);
    push_optional_timestamp(out, answer.timestamp);
    if let Some(expires) = answer.expires {
        out.extend_from_slice(br#","expires":"#);
        push_timestamp(out, expires);
    }
    push_quorum(out, answer, push_message);
}

/// The last fields of an answer.
fn push_quorum(out: &mut Vec<u8>, answer: &Answer, push_message: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(br#","quorum":{"required":"#);
    push_number(out, answer.required.into());
    out.extend_from_slice(br#","achieved":"#);
    push_number(out, answer.achieved.into());
    out.extend_from_slice(br#"},"message":"#);
    push_message(out);
    out.push(b'}');
}

/// The response to `/expire`.
pub(crate) fn expiry(key: &Key, answer: &Answer) -> Response<ResponseBody> {
    let mut out = Vec::with_capacity(ENVELOPE_BYTES + key.as_bytes().len());
    push_status_and_key(&mut out, key, answer.verdict);
    let is_applied = answer.timestamp.is_some();
    out.extend_from_slice(if is_applied {
        br#","applied":true,"expires":"#
    } else {
        br#","applied":false,"expires":"#
    });
    push_optional_timestamp(&mut out, answer.expires);
    out.extend_from_slice(br#","timestamp":"#);
    push_optional_timestamp(&mut out, answer.timestamp);
    push_quorum(&mut out, answer, |out| {
        if is_applied {
            return push_message(out, ClientCall::Expire, answer);
        }
        out.extend_from_slice(match answer.verdict {
            Verdict::Success => {
                br#""Nothing was changed: the key does not exist, or the condition is not met.""#
            }
            Verdict::Partial => br#""Nothing was changed: too few nodes answered.""#,
        });
    });
    json(StatusCode::OK, out)
}

fn push_status_and_key(out: &mut Vec<u8>, key: &Key, verdict: Verdict) {
    out.extend_from_slice(match verdict {
        Verdict::Success => br#"{"status":"success","key":"#,
        Verdict::Partial => br#"{"status":"partial","key":"#,
    });
    push_key(out, key);
    if let Some(member) = key.member() {
        out.extend_from_slice(br#","member":"#);
        push_bytes(out, member);
    }
}

fn push_key(out: &mut Vec<u8>, key: &Key) {
    push_bytes(out, key.as_bytes());
}

/// A string if it is text.
fn push_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => push_text(out, text),
        Err(_) => push_binary(out, bytes),
    }
}

/// The response to `/members`.
pub(crate) fn members(key: &Key, page: &MemberPage) -> Response<ResponseBody> {
    let length = |(member, found): &(Key, Found)| {
        member.stored().len() + found.value.as_bytes().len() + MEMBER_BYTES
    };
    let length: usize = page.members.iter().map(length).sum();
    let mut out = Vec::with_capacity(ENVELOPE_BYTES + length);
    push_status_and_key(&mut out, key, page.answer.verdict);
    out.extend_from_slice(br#","members":["#);
    push_list(&mut out, &page.members, |out, (member, found)| {
        out.extend_from_slice(br#"{"member":"#);
        push_bytes(out, member.member().unwrap_or_default());
        out.extend_from_slice(br#","value":"#);
        push_value(out, Some(&found.value));
        out.extend_from_slice(br#","timestamp":"#);
        push_timestamp(out, found.timestamp);
        if let Some(expires) = found.expires {
            out.extend_from_slice(br#","expires":"#);
            push_timestamp(out, expires);
        }
        out.push(b'}');
    });
    out.extend_from_slice(br#"],"next":"#);
    match page.next.as_ref().and_then(Key::member) {
        Some(next) => push_bytes(&mut out, next),
        None => out.extend_from_slice(b"null"),
    }
    if let Some(expires) = page.answer.expires {
        out.extend_from_slice(br#","expires":"#);
        push_timestamp(&mut out, expires);
    }
    push_quorum(&mut out, &page.answer, |out| match page.answer.verdict {
        Verdict::Success => push_text(out, "Operation completed successfully."),
        Verdict::Partial => push_message(out, ClientCall::Members, &page.answer),
    });
    json(StatusCode::OK, out)
}

pub(super) fn push_optional_timestamp(out: &mut Vec<u8>, timestamp: Option<Timestamp>) {
    match timestamp {
        Some(timestamp) => push_timestamp(out, timestamp),
        None => out.extend_from_slice(b"null"),
    }
}

/// The body of a response to a batch, and the turn that it ends when it is sent.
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WorstStatus {
    Success,
    Partial,
    Error,
}

/// The response to `/batch`, with the responses to its operations. The turn ends when the body is sent.
pub(crate) fn batch(
    status: WorstStatus,
    results: &[Vec<u8>],
    turn: OwnedSemaphorePermit,
) -> Response<ResponseBody> {
    let length: usize = results.iter().map(|result| result.len() + 1).sum();
    let mut out = Vec::with_capacity(ENVELOPE_BYTES + length);
    out.extend_from_slice(match status {
        WorstStatus::Success => br#"{"status":"success","results":["#,
        WorstStatus::Partial => br#"{"status":"partial","results":["#,
        WorstStatus::Error => br#"{"status":"error","results":["#,
    });
    push_list(&mut out, results, |out, result| out.extend_from_slice(result));
    out.extend_from_slice(b"]}");
    json(StatusCode::OK, Bytes::from_owner(BodyWithPermit { out, _turn: turn }))
}

/// The response to `/keys`.
pub(crate) fn keys(page: &KeyPage) -> Response<ResponseBody> {
    let length: usize = page.keys.iter().map(|key| key.as_bytes().len() + 3).sum();
    let mut out = Vec::with_capacity(ENVELOPE_BYTES + length);
    out.extend_from_slice(br#"{"status":"success","keys":["#);
    push_list(&mut out, &page.keys, push_key);
    out.extend_from_slice(br#"],"next":"#);
    match page.next {
        Some(next) => push_text(&mut out, &next.to_string()),
        None => out.extend_from_slice(b"null"),
    }
    out.push(b'}');
    json(StatusCode::OK, out)
}

/// The response to `/count`.
pub(crate) fn count(count: u64) -> Response<ResponseBody> {
    let mut out = Vec::with_capacity(ENVELOPE_BYTES);
    out.extend_from_slice(br#"{"status":"success","count":"#);
    push_number(&mut out, count);
    out.push(b'}');
    json(StatusCode::OK, out)
}

/// A response with existing JSON text.
pub(crate) fn document(text: Bytes) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::from(text));
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    response
}

/// A success with a message.
pub(crate) fn success_with_message(message: &str) -> Response<ResponseBody> {
    let mut out = Vec::with_capacity(ENVELOPE_BYTES);
    out.extend_from_slice(br#"{"status":"success","message":"#);
    push_text(&mut out, message);
    out.push(b'}');
    json(StatusCode::OK, out)
}

/// The response to a refused request.
pub(crate) fn refusal(refusal: &ApiError) -> Response<ResponseBody> {
    let mut out = Vec::with_capacity(ENVELOPE_BYTES + refusal.message.len());
    out.extend_from_slice(br#"{"status":"error","code":"#);
    push_text(&mut out, refusal.code.as_str());
    out.extend_from_slice(br#","message":"#);
    push_text(&mut out, refusal.message.as_bytes());
    out.push(b'}');
    let mut response = json(status(refusal.code), out);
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

pub(super) fn json(status: StatusCode, body: impl Into<ResponseBody>) -> Response<ResponseBody> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    response
}

fn push_message(out: &mut Vec<u8>, call: ClientCall, answer: &Answer) {
    let existed = answer.timestamp.is_some();
    if answer.verdict == Verdict::Success {
        out.extend_from_slice(match (call, existed) {
            (ClientCall::Get | ClientCall::Remove, false) => br#""The key does not exist.""#,
            (ClientCall::Remove, true) => br#""Key successfully removed.""#,
            _ => br#""Operation completed successfully.""#,
        });
        return;
    }
    let Answer { achieved, required, .. } = *answer;
    let consequence = match (call, existed) {
        (ClientCall::Members, _) => "the list of members is based on their answers only",
        (ClientCall::Get, true) => "this is the newest value among their answers",
        (ClientCall::Get, false) => "the key does not exist on them",
        _ => "the operation may have happened, and may still spread to the other nodes",
    };
    write!(
        out,
        r#""Only {achieved} of the {required} nodes required by the quorum answered in time; {consequence}.""#
    )
    .unwrap_or_default();
}

fn push_unconfirmed(out: &mut Vec<u8>, answer: &Answer) {
    let Answer { achieved, required, .. } = *answer;
    let finding = match answer.timestamp {
        Some(_) => "confirmed this version in time",
        None => "confirmed in time that the key does not exist",
    };
    write!(
        out,
        r#""Only {achieved} of the {required} nodes required by the quorum {finding}; a later read may return an older version.""#
    )
    .unwrap_or_default();
}

pub(super) fn push_list<T>(out: &mut Vec<u8>, items: &[T], push: impl Fn(&mut Vec<u8>, &T)) {
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        push(out, item);
    }
}

// Writing to a `Vec` cannot fail, here and elsewhere in this file.
fn push_timestamp(out: &mut Vec<u8>, timestamp: Timestamp) {
    // This cannot fail, because every `u64` of nanoseconds is a valid time, up to the year 2554.
    let time = jiff::Timestamp::from_nanosecond(timestamp.as_nanos().into()).unwrap_or_default();
    out.push(b'"');
    NANOSECONDS.print_timestamp(&time, &mut *out).unwrap_or_default();
    out.push(b'"');
}

pub(super) fn push_number(out: &mut Vec<u8>, number: u64) {
    serde_json::to_writer(out, &number).unwrap_or_default();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::WaitTimes;
    use http_body_util::BodyExt;
    use proptest::prelude::*;

    fn shown(timestamp: u64) -> String {
        let mut out = Vec::new();
        push_timestamp(&mut out, Timestamp::from_nanos(timestamp));
        String::from_utf8(out).unwrap()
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
        let mut out = Vec::new();
        push_message(&mut out, call, &answer);
        serde_json::from_slice(&out).unwrap()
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
        let body = super::answer(ClientCall::Get, &Key::new("k").unwrap(), &answer).into_body();
        let declared = hyper::body::Body::size_hint(&body).exact();
        let bytes = body.collect().await.unwrap().to_bytes();
        assert_eq!(declared, Some(bytes.len() as u64));
        bytes.to_vec()
    }

    #[tokio::test]
    async fn a_value_is_the_same_in_the_answer_however_long_it_is_and_whatever_is_in_it() {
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
    fn a_missed_quorum_says_how_many_answered_and_what_that_means() {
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
    fn a_read_that_could_not_be_confirmed_says_what_may_follow() {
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
            let mut out = Vec::new();
            push_unconfirmed(&mut out, &answer);
            let said: String = serde_json::from_slice(&out).unwrap();
            assert!(said.starts_with("Only 1 of the 2 nodes") && said.contains(finding), "{said}");
            assert!(said.ends_with("a later read may return an older version."), "{said}");
        }
    }

    #[tokio::test]
    async fn a_value_that_would_break_the_frame_is_escaped() {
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
        let body = answer(ClientCall::Get, &Key::new(text).unwrap(), &found).into_body();
        let bytes = body.collect().await.unwrap().to_bytes();
        let json: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
        assert_eq!((&json["key"], &json["value"]), (&text.into(), &text.into()));
        assert_eq!(json.as_object().unwrap().len(), 6);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn later_timestamps_show_as_larger_texts(a in any::<u64>(), b in any::<u64>()) {
            prop_assert_eq!(a.cmp(&b), shown(a).cmp(&shown(b)));
        }
    }
}
