//! Appending: records are queued, written in batches, and synced to disk.

pub(crate) mod batch;
pub(crate) mod fsync_policy;
pub(crate) mod group_commit;
pub(crate) mod queue;
pub(crate) mod records;
pub(crate) mod rotation;
pub(crate) mod shared;
pub(crate) mod sync_meter;
pub(crate) mod syncer;
pub(crate) mod writer;
