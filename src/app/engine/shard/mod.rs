//! The path of every write, from HTTP or from Redis. `shard.rs` shows its steps in order.

pub(crate) mod commit;
pub(crate) mod execute;
pub(crate) mod fetch;
pub(crate) mod key_locks;
pub(crate) mod long_runs;
pub(crate) mod primary;
pub(crate) mod queue;
pub(crate) mod replicate;
pub(crate) mod reply;
pub(crate) mod route;
pub(crate) mod savepoint;
pub(crate) mod shard;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod transaction;
pub(crate) mod write_buffer;
