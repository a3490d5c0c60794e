//! Fewer copies than nodes: the shards of this node, and how partitions move between shards.

pub(crate) mod controller;
mod horizon;
pub(crate) mod moves;
mod services;
pub(crate) mod shards;
mod voting;
