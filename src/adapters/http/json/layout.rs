//! The bodies of `/layout`. `lally layout` reads the same types.

#![expect(missing_docs, reason = "`docs/api.md` explains the fields")]

use lally_clients::errors::ApiError;
use lally_domain::NodeId;
use lally_domain::layout::{NodeUse, PartitionSet};
use lally_ports::{CrossSlot, LayoutChange};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::fields::parse;
use super::option_fields::{Copies, Optional};
use super::render::Id;

const FORM: &str = r#"{"action": "apply", "pause" or "recover"}, {"action": "copies", "copies": a whole number from 1 to 9} or {"action": "remove" or "add", "node": a node id}, optionally with "dry_run": true"#;

/// The response of `/layout`. `docs/api.md` explains the fields.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Layout")]
pub struct LayoutResponse {
    #[schemars(extend("const" = "success"))]
    pub status: String,
    pub version: u64,
    /// How many nodes hold each key: a number, or `"all"`.
    #[schemars(extend("oneOf" = [{ "type": "integer", "minimum": 1 }, { "const": "all" }]))]
    pub copies: Json,
    pub paused: bool,
    #[schemars(with = "Option<Id>")]
    pub leader: Option<NodeId>,
    pub settled: bool,
    pub to_move: usize,
    pub waits_for: Option<String>,
    pub partitions_short: u64,
    pub partitions_down: u64,
    pub nodes: Vec<LayoutNode>,
    pub shards: Vec<LayoutShard>,
    pub moves: Vec<LayoutMove>,
    /// The commands that clients have used in a way that a partitioned cluster rejects. It contains key names, so it
    /// is only for admins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<Json>", extend("items" = {
        "type": "object", "required": ["command", "count", "keys"],
        "properties": {
            "command": { "type": "string" }, "count": { "type": "integer" },
            "keys": { "type": "array", "items": { "type": "string" } },
        },
    }))]
    pub cross_slot: Option<Vec<CrossSlot>>,
}

/// A node in the layout. The addresses are missing if it is not in the cluster, and the last fields if it does not
/// respond.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LayoutNode {
    #[schemars(with = "Id")]
    pub id: NodeId,
    pub http_addr: Option<String>,
    pub grpc_addr: Option<String>,
    pub zone: String,
    #[schemars(with = "String", extend("enum" = [NodeUse::Active, NodeUse::Removed, NodeUse::Replaced, NodeUse::Lost]))]
    pub state: NodeUse,
    pub up: bool,
    pub voter: bool,
    pub partitions: usize,
    pub planned: usize,
    pub unowned: Option<usize>,
    pub keys: Option<u64>,
    pub live_bytes: Option<u64>,
    pub max_memory: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LayoutShard {
    #[schemars(with = "Vec<Id>")]
    pub owners: Vec<NodeId>,
    #[schemars(with = "Option<Id>")]
    pub primary: Option<NodeId>,
    pub partitions: usize,
    #[schemars(with = "Vec<[u16; 2]>")]
    pub ranges: PartitionSet,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LayoutMove {
    #[schemars(with = "Vec<Id>")]
    pub from: Vec<NodeId>,
    #[schemars(with = "Vec<Id>")]
    pub to: Vec<NodeId>,
    pub partitions: usize,
    #[schemars(with = "Vec<[u16; 2]>")]
    pub ranges: PartitionSet,
    pub switched: bool,
    pub waits_for: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LayoutChange", extend("oneOf" = [
    { "properties": { "action": { "enum": ["apply", "pause", "recover"] }, "dry_run": {} }, "additionalProperties": false },
    { "properties": { "action": { "const": "copies" } }, "required": ["copies"], "not": { "required": ["node"] } },
    { "properties": { "action": { "enum": ["remove", "add"] } }, "required": ["node"], "not": { "required": ["copies"] } },
]))]
pub(crate) struct LayoutRequest {
    action: String,
    #[serde(default)]
    copies: Optional<Copies>,
    #[serde(default)]
    node: Optional<Id>,
    /// Validates the change without applying it.
    #[serde(default)]
    dry_run: bool,
}

/// Parses a change, and whether it is a dry run.
pub(crate) fn parse_change(body: &[u8]) -> Result<(LayoutChange, bool), ApiError> {
    let LayoutRequest { action, copies, node, dry_run } = parse(body, FORM, "")?;
    let copies = copies.0.and_then(|it| usize::try_from(it.0).ok());
    let change = match (action.as_str(), copies, node.0.map(|id| id.0)) {
        ("apply", None, None) => LayoutChange::Apply,
        ("pause", None, None) => LayoutChange::Pause,
        ("recover", None, None) => LayoutChange::Recover,
        ("copies", Some(copies), None) => LayoutChange::Copies(copies),
        ("remove", None, Some(node)) => LayoutChange::Remove(node),
        ("add", None, Some(node)) => LayoutChange::Add(node),
        _ => {
            let wrong = format!("unknown action, or wrong fields for it; expected {FORM}");
            return Err(ApiError::bad_request(wrong));
        }
    };
    Ok((change, dry_run))
}
