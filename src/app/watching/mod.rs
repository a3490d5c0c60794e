//! Tells clients of changes as they happen.

pub(crate) mod feed;
pub(crate) mod notifier;
pub(crate) mod watcher;
