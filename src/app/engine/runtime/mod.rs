//! What every use case needs: settings, tasks, and the lifecycle of the node.

pub(crate) mod lifecycle;
pub(crate) mod live_settings;
pub(crate) mod settings;
pub(crate) mod store_scans;
pub(crate) mod tasks;
