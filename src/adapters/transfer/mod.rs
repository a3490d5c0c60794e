//! The formats in which data enters and leaves a cluster. The HTTP API, the Redis commands and the command line share them.
//!
//! All that enters becomes `step`s: RDB files, `RESTORE` payloads and `lines` of JSON. All that leaves is written by `export`.

pub(crate) mod backup;
pub(crate) mod export;
pub(crate) mod lines;
pub mod rdb;
pub(crate) mod redis_files;
pub(crate) mod step;
