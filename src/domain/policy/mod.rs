//! Limits that the operator sets: access rights, policies, memory, eviction and the size of the log.

pub(crate) mod access;
pub(crate) mod compaction;
pub(crate) mod eviction;
pub(crate) mod memory;
pub(crate) mod memory_pressure;
pub(crate) mod policy;
