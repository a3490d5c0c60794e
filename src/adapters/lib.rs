//! The small adapters. Each of the large ones is a crate of its own, in a folder below this one.
//!
//! No adapter uses the engine or another adapter. Adapters share only the crates `lally_clients` and `lally_formats`.

pub mod clock;
pub mod dash_store;
pub mod data_dir;
pub mod hooks;
pub mod json_metadata;
pub mod json_quarantine;
pub mod memory;
#[cfg(feature = "otel")]
pub mod otel;
pub mod swim;
pub mod systemd;
pub mod tls;
pub mod tokens;
