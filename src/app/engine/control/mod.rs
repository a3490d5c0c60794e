//! Background work that keeps a cluster in shape: joining, moving partitions, dropping tombstones and evicting keys.

pub(crate) mod evictor;
pub(crate) mod joining;
pub(crate) mod layout;
pub(crate) mod memory_guard;
pub(crate) mod shard_memory;
pub(crate) mod tombstone_gc;
