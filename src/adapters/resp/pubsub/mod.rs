//! What a node pushes to clients: published messages, `MONITOR` lines and cache invalidations.

pub(crate) mod messages;
pub(crate) mod monitor;
pub(crate) mod subscriber_counts;
pub(crate) mod subscriptions;
pub(crate) mod trackers;
pub(crate) mod tracking;
pub(crate) mod tracking_options;
