//! The bodies of `/layout`. `lally layout` reads the same types.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::adapters::clients::errors::ApiError;
use crate::domain::NodeId;
use crate::domain::layout::{NodeUse, PartitionSet};
use crate::ports::{CrossSlot, LayoutChange};

use super::fields::parse;
use super::option_fields::{Copies, Optional};
use super::render::Id;

const FORM: &str = r#"{"action": "apply", "pause" or "recover"}, {"action": "copies", "copies": a whole number from 1 to 9} or {"action": "remove" or "add", "node": a node id}, optionally with "dry_run": true"#;

/// The response. `docs/api.md` explains the fields.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Layout")]
pub(crate) struct LayoutAnswer {
    #[schemars(extend("const" = "success"))]
    pub(crate) status: String,
    pub(crate) version: u64,
    /// A number, or `"all"`.
    #[schemars(extend("oneOf" = [{ "type": "integer", "minimum": 1 }, { "const": "all" }]))]
    pub(crate) copies: Json,
    pub(crate) paused: bool,
    #[schemars(with = "Option<Id>")]
    pub(crate) leader: Option<NodeId>,
    pub(crate) settled: bool,
    pub(crate) to_move: usize,
    pub(crate) waits_for: Option<String>,
    pub(crate) partitions_short: u64,
    pub(crate) partitions_down: u64,
    pub(crate) nodes: Vec<NodeAnswer>,
    pub(crate) shards: Vec<ShardAnswer>,
    pub(crate) moves: Vec<MoveAnswer>,
    /// It has names of keys, so it is only for admins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<Json>", extend("items" = {
        "type": "object", "required": ["command", "count", "keys"],
        "properties": {
            "command": { "type": "string" }, "count": { "type": "integer" },
            "keys": { "type": "array", "items": { "type": "string" } },
        },
    }))]
    pub(crate) cross_slot: Option<Vec<CrossSlot>>,
}

/// A node. The addresses are missing if it is no member, and the last fields if it does not answer.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct NodeAnswer {
    #[schemars(with = "Id")]
    pub(crate) id: NodeId,
    pub(crate) http_addr: Option<String>,
    pub(crate) grpc_addr: Option<String>,
    pub(crate) zone: String,
    #[schemars(with = "String", extend("enum" = [NodeUse::Active, NodeUse::Removed, NodeUse::Replaced, NodeUse::Lost]))]
    pub(crate) state: NodeUse,
    pub(crate) up: bool,
    pub(crate) voter: bool,
    pub(crate) partitions: usize,
    pub(crate) planned: usize,
    pub(crate) strays: Option<usize>,
    pub(crate) keys: Option<u64>,
    pub(crate) live_bytes: Option<u64>,
    pub(crate) max_memory: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ShardAnswer {
    #[schemars(with = "Vec<Id>")]
    pub(crate) owners: Vec<NodeId>,
    #[schemars(with = "Option<Id>")]
    pub(crate) home: Option<NodeId>,
    pub(crate) partitions: usize,
    #[schemars(with = "Vec<[u16; 2]>")]
    pub(crate) ranges: PartitionSet,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct MoveAnswer {
    #[schemars(with = "Vec<Id>")]
    pub(crate) from: Vec<NodeId>,
    #[schemars(with = "Vec<Id>")]
    pub(crate) to: Vec<NodeId>,
    pub(crate) partitions: usize,
    #[schemars(with = "Vec<[u16; 2]>")]
    pub(crate) ranges: PartitionSet,
    pub(crate) switched: bool,
    pub(crate) waits_for: String,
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
    /// Only check the change.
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
