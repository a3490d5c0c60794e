//! Commands that show or configure a node, such as `INFO`, `CONFIG`, `CLIENT` and `SLOWLOG`.

pub(crate) mod client;
pub(crate) mod config;
pub(crate) mod info;
pub(crate) mod inspection;
pub(crate) mod stats;
