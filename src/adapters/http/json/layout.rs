//! The bodies of `/layout`. They are rare, so `serde` writes them, and `lally layout` reads the same types.

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::adapters::clients::errors::ApiError;
use crate::domain::NodeId;
use crate::domain::layout::{NodeUse, PartitionSet};
use crate::ports::{CrossSlot, LayoutChange};

use super::fields::parse;
use super::option_fields::not_null;

const FORM: &str = r#"{"action": "apply", "pause" or "recover"}, {"action": "copies", "copies": a whole number >= 1} or {"action": "remove" or "add", "node": a node id}, optionally with "dry_run": true"#;

/// The response. `docs/api.md` explains the fields.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LayoutAnswer {
    pub(crate) status: String,
    pub(crate) version: u64,
    /// A number, or `"all"`.
    pub(crate) copies: Json,
    pub(crate) paused: bool,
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
    pub(crate) cross_slot: Option<Vec<CrossSlot>>,
}

/// A node. The addresses are missing if it is no member, and the last fields if it does not answer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeAnswer {
    pub(crate) id: NodeId,
    pub(crate) http_addr: Option<String>,
    pub(crate) grpc_addr: Option<String>,
    pub(crate) zone: String,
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

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ShardAnswer {
    pub(crate) owners: Vec<NodeId>,
    pub(crate) home: Option<NodeId>,
    pub(crate) partitions: usize,
    pub(crate) ranges: PartitionSet,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MoveAnswer {
    pub(crate) from: Vec<NodeId>,
    pub(crate) to: Vec<NodeId>,
    pub(crate) partitions: usize,
    pub(crate) ranges: PartitionSet,
    pub(crate) switched: bool,
    pub(crate) waits_for: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeFields {
    action: String,
    #[serde(default, deserialize_with = "not_null")]
    copies: Option<u8>,
    #[serde(default, deserialize_with = "not_null")]
    node: Option<NodeId>,
    #[serde(default)]
    dry_run: bool,
}

/// Parses a change, and whether it is a dry run.
pub(crate) fn parse_change(body: &[u8]) -> Result<(LayoutChange, bool), ApiError> {
    let ChangeFields { action, copies, node, dry_run } = parse(body, FORM, "")?;
    let change = match (action.as_str(), copies, node) {
        ("apply", None, None) => LayoutChange::Apply,
        ("pause", None, None) => LayoutChange::Pause,
        ("recover", None, None) => LayoutChange::Recover,
        ("copies", Some(copies @ 1..), None) => LayoutChange::Copies(copies.into()),
        ("remove", None, Some(node)) => LayoutChange::Remove(node),
        ("add", None, Some(node)) => LayoutChange::Add(node),
        _ => {
            let wrong = format!("unknown action, or wrong fields for it; expected {FORM}");
            return Err(ApiError::bad_request(wrong));
        }
    };
    Ok((change, dry_run))
}
