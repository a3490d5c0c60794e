//! The data of this node: the store, the log and the clock.
//!
//! Every entry enters through `replica`, which appends it to the log and then merges it into the `keyspace`.

pub(crate) mod certification;
pub(crate) mod clock;
pub(crate) mod database_tombstone;
pub(crate) mod expiry;
pub(crate) mod fence;
pub(crate) mod in_flight;
pub(crate) mod keyspace;
pub(crate) mod log;
pub(crate) mod log_health;
pub(crate) mod missed_entries;
pub(crate) mod replay;
pub(crate) mod replica;
pub(crate) mod slow_calls;
pub(crate) mod visibility;
