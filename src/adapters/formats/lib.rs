//! The formats in which data enters and leaves a cluster: JSON, RDB, and the files and replies of Redis.
//!
//! All that enters becomes a `step`: RDB files, `RESTORE` payloads and `lines` of JSON. `export` writes all that leaves.

#![allow(clippy::missing_errors_doc, reason = "the error types say what can fail")]

pub mod backup;
pub mod effect;
pub mod entry_json;
pub mod export;
pub mod lines;
pub mod rdb;
pub mod record_lines;
pub mod redis_files;
pub mod resp;
pub mod step;
