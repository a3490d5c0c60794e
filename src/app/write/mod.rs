//! The path of every write, from HTTP or from Redis. `write_path.rs` shows its steps in order.

mod commit;
mod drafts;
mod execute;
mod fetch;
mod key_locks;
pub(crate) mod long_runs;
mod queue;
pub(crate) mod replicate;
mod reply;
mod route;
mod savepoint;
#[cfg(test)]
mod tests;
mod transaction;
pub(crate) mod write_path;
