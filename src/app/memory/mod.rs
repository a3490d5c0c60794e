//! Keeps the data within `max_memory`: slows writes down while tombstones fill it, evicts keys, and tells operators.
//!
//! `domain/memory_pressure.rs` and `domain/eviction.rs` make the decisions. `repair/tombstone_gc.rs` drops the tombstones.

pub(crate) mod evictor;
pub(crate) mod memory_guard;
pub(crate) mod shard_memory;
