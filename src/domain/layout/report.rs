//! `NodeReport`: what a node tells the one that changes the layout.

use serde::{Deserialize, Serialize};

use super::MoveId;

/// How far a new owner has got with a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveProgress {
    /// What it does or waits for, for people.
    Waiting(String),
    /// It has saved the move, has copied the data, and hears the home node of the new shard. The move may be switched.
    Copied,
    /// It has all that was written before the switch, and serves the partitions.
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
    pub needs_horizon: bool,
    /// In how many partitions it has data that it still has to hand over and drop.
    pub strays: usize,
    /// The moves in which it is a new owner.
    pub moves: Vec<(MoveId, MoveProgress)>,
}
