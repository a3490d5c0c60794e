//! `FileAof`: the log as append-only files.
//!
//! * `files`: names, headers, the format of records, and disk space.
//! * `append`: writing, group commit, the fsync policy, and log rotation.
//! * `read`: replay, torn tails and damage.
//! * `snapshot`: compactions, backups, and copies of other logs.
//! * `tools`: what the `lally log` commands do.
//!
//! `docs/log-format.md` describes the format for other programs.

mod aof;
mod append;
mod files;
mod options;
mod read;
mod snapshot;
mod tools;

pub use aof::FileAof;
pub use append::fsync_policy::FsyncPolicy;
pub use files::disk::free_bytes;
pub use options::{AofOptions, DEFAULT_QUEUE_BYTES, DEFAULT_QUEUE_WAIT, Owner};
pub use read::owner::{refuse_foreign_log, refuse_other_version, verify_log};
pub use read::walk::{DamagedRange, DamagedRanges};
pub use snapshot::backup_dir::{BackupDir, BackupError, BackupWritten};
pub use snapshot::install::{install_log, log_bytes};
pub use tools::check::{FileReport, check_log};
pub use tools::dump::dump_log;
pub use tools::import::{Import, Imported};
pub use tools::salvage::{Salvage, Salvaged, owner_of, salvage_log};
