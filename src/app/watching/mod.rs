//! Tells clients of changes as they happen.

pub(crate) mod feed;
pub(crate) mod feed_cursor;
pub(crate) mod notifier;
mod stale_keys;
pub(crate) mod watcher;
