//! Fewer copies than nodes: the shards of this node, and how partitions move between shards.

pub(crate) mod controller;
pub(crate) mod gc_watermark;
pub(crate) mod moves;
pub(crate) mod services;
pub(crate) mod voting;
