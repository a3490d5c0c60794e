//! Notifies clients of changes as they happen.

pub(crate) mod feed;
pub(crate) mod feed_cursor;
pub(crate) mod notifier;
pub(crate) mod stale_keys;
pub(crate) mod watcher;
