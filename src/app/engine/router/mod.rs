//! Receives the requests of clients. Sends writes to the shard of their keys, and runs reads, scans and watches.

pub(crate) mod coordinator;
pub(crate) mod read;
pub(crate) mod scans;
pub(crate) mod shards;
pub(crate) mod watching;
