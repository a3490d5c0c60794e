//! The adapters: implementations of the ports.
//!
//! Each module uses `ports` and `domain`, and no other adapter. Exceptions are the building blocks that several
//! adapters share: `clients`, `entry_json` and `transfer`. Only `app::daemon` and `app::cli` name adapters.

pub(crate) mod clients;
pub mod clock;
pub mod config;
pub mod dash_store;
pub mod data_dir;
pub(crate) mod entry_json;
pub mod file_aof;
pub mod grpc;
pub mod hooks;
pub mod http;
pub mod json_metadata;
pub mod json_quarantine;
pub mod memory;
#[cfg(feature = "otel")]
pub mod otel;
pub mod raft;
pub mod record_lines;
pub mod resp;
pub mod swim;
pub mod systemd;
pub mod tls;
pub mod tokens;
pub mod transfer;
