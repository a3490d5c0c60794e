//! How CLI commands call a node: single requests, and the download of a backup.

pub(crate) mod download;
pub(crate) mod request;
