//! Clients' reads and writes across the replicas, until their quorum is met.

pub(crate) mod abandoned_writes;
pub(crate) mod attempt;
mod carry_out;
pub(crate) mod confirmed_read;
pub(crate) mod copies;
mod detached;
mod drafts;
mod fetch;
pub(crate) mod hedge;
pub(crate) mod home_calls;
mod messages;
mod programs;
pub(crate) mod quorum_call;
pub(crate) mod read;
mod replication;
pub(crate) mod replies;
mod superseded;
mod transaction;
pub(crate) mod turns;
mod undo;
pub(crate) mod write;
