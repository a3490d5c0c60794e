//! Parses the responses of a node. `docs/api.md` describes their format. Unknown fields are ignored, so this also
//! works with newer nodes.

use lally_daemon::RunError;
use lally_formats::entry_json::{JsonBytes, JsonValue};
use lally_http::NodeResponse;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use super::output::escape_control_chars;

/// The response to `/get`, `/add`, `/remove`, `/increment` or `/expire`.
#[derive(Debug, Deserialize)]
pub(crate) struct DataResponse {
    pub(crate) status: ResponseStatus,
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

/// Deserializes a list of keys into owned values.
pub(crate) fn owned_list<'de, D: Deserializer<'de>>(
    field: D,
) -> Result<Vec<JsonBytes<'static>>, D::Error> {
    let list = Vec::<JsonBytes<'de>>::deserialize(field)?;
    Ok(list.into_iter().map(JsonBytes::into_owned).collect())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ResponseStatus {
    Success,
    Partial,
}

#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Quorum {
    pub(crate) required: u64,
    pub(crate) achieved: u64,
}

/// The response to `/members`.
#[derive(Debug, Deserialize)]
pub(crate) struct MembersResponse {
    pub(crate) status: ResponseStatus,
    pub(crate) members: Vec<ListedMember>,
    #[serde(deserialize_with = "owned")]
    pub(crate) next: Option<JsonBytes<'static>>,
    pub(crate) message: String,
}

/// A member of a hash or set.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ListedMember {
    #[serde(deserialize_with = "owned_bytes")]
    pub(crate) member: JsonBytes<'static>,
    /// The member's value. The elements of a set have none.
    #[serde(deserialize_with = "owned_value")]
    pub(crate) value: Option<JsonValue<'static>>,
    /// When it expires, if it is a field with an expiry of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) expires: Option<String>,
}

/// The response to `/keys`.
#[derive(Debug, Deserialize)]
pub(crate) struct KeysResponse {
    #[serde(deserialize_with = "owned_list")]
    pub(crate) keys: Vec<JsonBytes<'static>>,
    pub(crate) next: Option<String>,
}

/// The response to `/count`.
#[derive(Debug, Deserialize)]
pub(crate) struct CountResponse {
    pub(crate) count: u64,
}

/// The response to `/copies`.
#[derive(Debug, Deserialize)]
pub(crate) struct CopiesResponse {
    pub(crate) copies: Vec<NodeCopy>,
}

/// One node's copy of a key.
#[derive(Debug, Deserialize)]
pub(crate) struct NodeCopy {
    pub(crate) node: String,
    pub(crate) http_addr: String,
    pub(crate) state: String,
    #[serde(default, deserialize_with = "owned_value")]
    pub(crate) value: Option<JsonValue<'static>>,
    pub(crate) timestamp: Option<String>,
    pub(crate) removed: bool,
    pub(crate) error: Option<String>,
}

/// The response to `/nodes`.
#[derive(Debug, Deserialize)]
pub(crate) struct NodesResponse {
    pub(crate) nodes: Vec<String>,
}

/// The response to `/cluster`.
#[derive(Debug, Deserialize)]
pub(crate) struct ClusterResponse {
    pub(crate) cluster: String,
    pub(crate) node: NodeInfo,
    pub(crate) members: Vec<OtherNode>,
    pub(crate) keys: u64,
    pub(crate) tombstones: u64,
    pub(crate) digest: String,
    #[serde(default)]
    pub(crate) term: u64,
    /// The number of copies of each key. Only set in a partitioned cluster.
    pub(crate) copies: Option<u64>,
}

/// The response to `/cluster/failover`.
#[derive(Debug, Deserialize)]
pub(crate) struct FailoverResponse {
    pub(crate) primary: String,
    pub(crate) term: u64,
}

#[derive(Debug, Deserialize)]
pub(crate) struct NodeInfo {
    pub(crate) id: String,
    pub(crate) grpc_addr: String,
    pub(crate) http_addr: String,
    pub(crate) state: String,
    #[serde(default)]
    pub(crate) primary: bool,
    #[serde(default)]
    pub(crate) version: Option<String>,
}

/// A peer, as seen by the node that was queried.
#[derive(Debug, Deserialize)]
pub(crate) struct OtherNode {
    #[serde(flatten)]
    pub(crate) node: NodeInfo,
    pub(crate) hints: u64,
    pub(crate) in_sync: bool,
    pub(crate) clock_offset_ms: Option<i64>,
    // Older nodes do not send the fields below.
    #[serde(default)]
    pub(crate) last_heard_ms: Option<u64>,
    #[serde(default)]
    pub(crate) lag_ms: Option<u64>,
}

/// The response to `/cluster/safe-to-stop`.
#[derive(Debug, Deserialize)]
pub(crate) struct StopResponse {
    pub(crate) safe: bool,
    pub(crate) reasons: Vec<String>,
}

/// An error response, or the response to `/readyz`.
#[derive(Debug, Deserialize)]
pub(crate) struct ErrorResponse {
    pub(crate) code: Option<String>,
    pub(crate) message: String,
}

/// Parses the body of a response. An error response becomes an `Err`.
pub(crate) fn parse_response<T: DeserializeOwned>(response: &NodeResponse) -> Result<T, RunError> {
    if response.status.is_success() {
        return serde_json::from_slice(&response.body)
            .map_err(|_| unexpected_response_error(response));
    }
    let Ok(refusal) = serde_json::from_slice::<ErrorResponse>(&response.body) else {
        return Err(unexpected_response_error(response));
    };
    let code = refusal.code.map(|code| format!("{code}: ")).unwrap_or_default();
    let said = format!("{code}{}", refusal.message);
    Err(RunError::Command(escape_control_chars(&said).into_owned()))
}

fn unexpected_response_error(response: &NodeResponse) -> RunError {
    let status = response.status;
    RunError::Command(format!(
        "unexpected response: HTTP {status}; check that this is a Lally node"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use hyper::StatusCode;

    fn node_response(status: u16, body: &'static str) -> NodeResponse {
        let status = StatusCode::from_u16(status).unwrap();
        NodeResponse { status, body: Bytes::from_static(body.as_bytes()) }
    }

    #[test]
    fn unknown_fields_are_ignored() {
        let said = r#"{"status":"partial","key":"k","value":null,"timestamp":null,
            "quorum":{"required":2,"achieved":1,"late":1},"message":"m","more":[1]}"#;
        let response: DataResponse = parse_response(&node_response(200, said)).unwrap();
        assert_eq!((response.status, response.value), (ResponseStatus::Partial, None));
        assert_eq!((response.quorum.required, response.quorum.achieved), (2, 1));
    }

    #[test]
    fn error_shows_node_message_or_http_status() {
        let refused = r#"{"status":"error","code":"memory_full","message":"no room"}"#;
        for (status, body, said) in [
            (507, refused, "memory_full: no room"),
            (200, "<html>", "unexpected response: HTTP 200 OK"),
            (404, "nobody", "unexpected response: HTTP 404 Not Found"),
        ] {
            let error = parse_response::<NodesResponse>(&node_response(status, body))
                .unwrap_err()
                .to_string();
            assert!(error.starts_with(said), "{error}");
        }
    }
}
