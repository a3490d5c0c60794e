//! The data of this node, and the only path by which entries enter it.
//!
//! Writes from clients, peers, repairs and the log all go through [`Replica`](replica::Replica).

pub(crate) mod certification;
pub(crate) mod expiry;
pub(crate) mod fence;
mod flush_mark;
pub(crate) mod in_flight;
pub(crate) mod keyspace;
pub(crate) mod log_health;
pub(crate) mod missed_entries;
pub(crate) mod replay;
pub(crate) mod replica;
pub(crate) mod slow_calls;
pub(crate) mod visibility;
