//! What a node reports: changed keys, keyspace events, traces, memory usage and log messages.

pub(crate) mod change_ring;
pub(crate) mod events;
pub(crate) mod log_rate_limiter;
pub(crate) mod trace;
pub(crate) mod usage_page;
