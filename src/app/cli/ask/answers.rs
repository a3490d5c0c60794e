//! Parses the answers of a node. `docs/api.md` describes their format. Fields that are not needed here are
//! ignored, so newer nodes are understood as well.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::adapters::entry_json::{JsonBytes, JsonValue};
use crate::adapters::http::Answered;
use crate::app::daemon::errors::RunError;

use super::output::escape_control_chars;

/// The answer to `/get`, `/add`, `/remove`, `/increment` or `/expire`.
#[derive(Debug, Deserialize)]
pub(crate) struct DataAnswer {
    pub(crate) status: AnswerStatus,
    #[serde(default, deserialize_with = "owned")]
    pub(crate) member: Option<JsonBytes<'static>>,
    #[serde(default, deserialize_with = "owned_value")]
    pub(crate) value: Option<JsonValue<'static>>,
    pub(crate) timestamp: Option<String>,
    #[serde(default)]
    pub(crate) expires: Option<String>,
    pub(crate) quorum: Quorum,
    pub(crate) message: String,
}

fn owned<'de, D: Deserializer<'de>>(field: D) -> Result<Option<JsonBytes<'static>>, D::Error> {
    Ok(Option::<JsonBytes<'de>>::deserialize(field)?.map(JsonBytes::into_owned))
}

fn owned_value<'de, D: Deserializer<'de>>(
    field: D,
) -> Result<Option<JsonValue<'static>>, D::Error> {
    Ok(Option::<JsonValue<'de>>::deserialize(field)?.map(JsonValue::into_owned))
}

fn owned_bytes<'de, D: Deserializer<'de>>(field: D) -> Result<JsonBytes<'static>, D::Error> {
    Ok(JsonBytes::<'de>::deserialize(field)?.into_owned())
}

/// For lists of keys.
pub(crate) fn owned_list<'de, D: Deserializer<'de>>(
    field: D,
) -> Result<Vec<JsonBytes<'static>>, D::Error> {
    let list = Vec::<JsonBytes<'de>>::deserialize(field)?;
    Ok(list.into_iter().map(JsonBytes::into_owned).collect())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AnswerStatus {
    Success,
    Partial,
}

#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Quorum {
    pub(crate) required: u64,
    pub(crate) achieved: u64,
}

/// The answer to `/members`.
#[derive(Debug, Deserialize)]
pub(crate) struct MembersAnswer {
    pub(crate) status: AnswerStatus,
    pub(crate) members: Vec<MemberAnswer>,
    #[serde(deserialize_with = "owned")]
    pub(crate) next: Option<JsonBytes<'static>>,
    pub(crate) message: String,
}

/// A member of a map or set.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MemberAnswer {
    #[serde(deserialize_with = "owned_bytes")]
    pub(crate) member: JsonBytes<'static>,
    /// The elements of a set have none.
    #[serde(deserialize_with = "owned_value")]
    pub(crate) value: Option<JsonValue<'static>>,
    /// When it expires, if it is a field with an expiry of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) expires: Option<String>,
}

/// The answer to `/keys`.
#[derive(Debug, Deserialize)]
pub(crate) struct KeysAnswer {
    #[serde(deserialize_with = "owned_list")]
    pub(crate) keys: Vec<JsonBytes<'static>>,
    pub(crate) next: Option<String>,
}

/// The answer to `/count`.
#[derive(Debug, Deserialize)]
pub(crate) struct CountAnswer {
    pub(crate) count: u64,
}

/// The answer to `/copies`.
#[derive(Debug, Deserialize)]
pub(crate) struct CopiesAnswer {
    pub(crate) copies: Vec<CopyAnswer>,
}

/// What a member holds of a key.
#[derive(Debug, Deserialize)]
pub(crate) struct CopyAnswer {
    pub(crate) member: String,
    pub(crate) http_addr: String,
    pub(crate) state: String,
    #[serde(default, deserialize_with = "owned_value")]
    pub(crate) value: Option<JsonValue<'static>>,
    pub(crate) timestamp: Option<String>,
    pub(crate) removed: bool,
    pub(crate) error: Option<String>,
}

/// The answer to `/nodes`.
#[derive(Debug, Deserialize)]
pub(crate) struct NodesAnswer {
    pub(crate) nodes: Vec<String>,
}

/// The answer to `/cluster`.
#[derive(Debug, Deserialize)]
pub(crate) struct ClusterAnswer {
    pub(crate) cluster: String,
    pub(crate) node: Member,
    pub(crate) members: Vec<OtherMember>,
    pub(crate) keys: u64,
    pub(crate) tombstones: u64,
    pub(crate) digest: String,
    #[serde(default)]
    pub(crate) term: u64,
    /// Only in a partitioned cluster.
    pub(crate) copies: Option<u64>,
}

/// The answer to `/cluster/failover`.
#[derive(Debug, Deserialize)]
pub(crate) struct FailoverAnswer {
    pub(crate) home: String,
    pub(crate) term: u64,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) grpc_addr: String,
    pub(crate) http_addr: String,
    pub(crate) state: String,
    #[serde(default)]
    pub(crate) home: bool,
    #[serde(default)]
    pub(crate) version: Option<String>,
}

/// A member as seen by the node that was asked.
#[derive(Debug, Deserialize)]
pub(crate) struct OtherMember {
    #[serde(flatten)]
    pub(crate) member: Member,
    pub(crate) hints: u64,
    pub(crate) in_sync: bool,
    pub(crate) clock_offset_ms: Option<i64>,
    // Older nodes do not send the fields below.
    #[serde(default)]
    pub(crate) last_heard_ms: Option<u64>,
    #[serde(default)]
    pub(crate) lag_ms: Option<u64>,
}

/// The answer to `/cluster/safe-to-stop`.
#[derive(Debug, Deserialize)]
pub(crate) struct StopAnswer {
    pub(crate) safe: bool,
    pub(crate) reasons: Vec<String>,
}

/// A refusal, or the answer to `/readyz`.
#[derive(Debug, Deserialize)]
pub(crate) struct ErrorAnswer {
    pub(crate) code: Option<String>,
    pub(crate) message: String,
}

/// The content of an answer. A refusal becomes an error.
pub(crate) fn parse_response<T: DeserializeOwned>(answered: &Answered) -> Result<T, RunError> {
    if answered.status.is_success() {
        return serde_json::from_slice(&answered.body)
            .map_err(|_| unexpected_response_error(answered));
    }
    let Ok(refusal) = serde_json::from_slice::<ErrorAnswer>(&answered.body) else {
        return Err(unexpected_response_error(answered));
    };
    let code = refusal.code.map(|code| format!("{code}: ")).unwrap_or_default();
    let said = format!("{code}{}", refusal.message);
    Err(RunError::Command(escape_control_chars(&said).into_owned()))
}

fn unexpected_response_error(answered: &Answered) -> RunError {
    let status = answered.status;
    RunError::Command(format!(
        "unexpected response: HTTP {status}; check that this is a Lally node"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use hyper::StatusCode;

    fn answered(status: u16, body: &'static str) -> Answered {
        let status = StatusCode::from_u16(status).unwrap();
        Answered { status, body: Bytes::from_static(body.as_bytes()) }
    }

    #[test]
    fn what_a_newer_node_adds_is_passed_over() {
        let said = r#"{"status":"partial","key":"k","value":null,"timestamp":null,
            "quorum":{"required":2,"achieved":1,"late":1},"message":"m","more":[1]}"#;
        let answer: DataAnswer = parse_response(&answered(200, said)).unwrap();
        assert_eq!((answer.status, answer.value), (AnswerStatus::Partial, None));
        assert_eq!((answer.quorum.required, answer.quorum.achieved), (2, 1));
    }

    #[test]
    fn a_refusal_is_told_in_the_words_of_the_node_and_what_is_none_by_its_status() {
        let refused = r#"{"status":"error","code":"memory_full","message":"no room"}"#;
        for (status, body, said) in [
            (507, refused, "memory_full: no room"),
            (200, "<html>", "unexpected response: HTTP 200 OK"),
            (404, "nobody", "unexpected response: HTTP 404 Not Found"),
        ] {
            let error =
                parse_response::<NodesAnswer>(&answered(status, body)).unwrap_err().to_string();
            assert!(error.starts_with(said), "{error}");
        }
    }
}
