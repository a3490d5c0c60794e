//! `NodeReport`: what a node reports to the leader, which changes the layout.

use serde::{Deserialize, Serialize};

use super::MoveId;

/// How far a new owner has got with a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveProgress {
    /// The owner is not ready. The text describes for people what it does or waits for.
    Waiting(String),
    /// The owner has saved the move, has copied the data, and hears the primary of the new shard. The move may be
    /// switched.
    Copied,
    /// The owner has all that was written before the switch, and serves the partitions.
    CaughtUp,
}

/// The state of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeReport {
    /// The version of its layout.
    pub version: u64,
    /// Its setting `zone`.
    pub zone: String,
    /// Its `max_memory` in bytes, or 0 if it has none.
    pub max_memory: u64,
    /// The memory of its live data, in bytes.
    pub live_bytes: u64,
    /// Whether it makes room for more partitions by evicting keys.
    pub evicts: bool,
    /// The number of keys that it holds.
    pub keys: u64,
    /// Whether garbage fills its memory. Tombstones are only dropped while nothing moves.
    pub needs_gc_watermark: bool,
    /// In how many partitions the node has unowned entries that it still has to hand over and drop.
    pub unowned: usize,
    /// The moves in which it is a new owner.
    pub moves: Vec<(MoveId, MoveProgress)>,
}
