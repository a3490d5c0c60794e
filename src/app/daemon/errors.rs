//! `RunError`: why the process ended, and with which exit code.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use lally_adapters::data_dir::DataDirError;
use lally_config::ConfigError;
use lally_engine::IdentityError;
use lally_formats::redis_files::is_from_redis;
use lally_ports::LogError;

/// Why a node failed to start, or stopped unexpectedly.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The configuration is wrong. Nothing was changed.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The configuration does not fit this machine. Nothing was changed.
    #[error("{0}")]
    Usage(String),
    /// A port cannot be opened. The data directory is unchanged.
    #[error("cannot listen on {addr}: {error}; choose another {flag}, or 0 for any free port")]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// The flag that sets the port.
        flag: &'static str,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The data directory cannot be used.
    #[error("{0}")]
    DataDir(String),
    /// The node cannot determine its identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The log cannot be used, or failed while the node ran.
    #[error("{error}{}", recovery_hint(.0), error = .0)]
    Log(#[from] LogError),
    /// A command found damage, and has reported it.
    #[error("{0}")]
    Damaged(String),
    /// A command failed. It has reported what it did until then.
    #[error("{0}")]
    Command(String),
    /// The key does not exist.
    #[error("{0}")]
    NoSuchKey(String),
    /// Fewer nodes than required took part in the operation of a command.
    #[error("{0}")]
    QuorumMissed(String),
    /// A command cannot reach its node.
    #[error("{0}")]
    Unreachable(String),
    /// An import skipped keys, or would skip them. It has listed them.
    #[error("{0}")]
    Incomplete(String),
    /// A server ended unexpectedly.
    #[error("the {server} failed: {error}")]
    Server {
        /// The name of the server.
        server: &'static str,
        /// The error of the operating system.
        error: io::Error,
    },
    /// A second signal arrived while the node was stopping.
    #[error("stopped immediately by a second signal; the next start replays the log")]
    Interrupted,
}

impl RunError {
    /// The exit code of the process: 2 for a user error, 3 if the key does not exist, 4 if the quorum was not
    /// met, 5 if the node cannot be reached, 6 if an import is incomplete, 65 (`EX_DATAERR`) for a corrupt log, 1 for everything else.
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::Config(_) | Self::Usage(_) => 2,
            Self::NoSuchKey(_) => 3,
            Self::QuorumMissed(_) => 4,
            Self::Unreachable(_) => 5,
            Self::Incomplete(_) => 6,
            Self::Log(LogError::Corrupt { .. }) | Self::Damaged(_) => 65,
            _ => 1,
        }
    }
}

impl From<DataDirError> for RunError {
    fn from(error: DataDirError) -> Self {
        match error {
            DataDirError::NotOne { .. } => Self::Usage(error.to_string()),
            other => Self::DataDir(other.to_string()),
        }
    }
}

/// Checks that `log` exists and is not data of Redis. `setting` says where the path was given.
///
/// # Errors
/// [`RunError::Usage`] for a wrong path, and [`RunError::Log`] for a disk failure.
pub fn refuse_missing(log: &Path, setting: &str) -> Result<(), RunError> {
    use io::ErrorKind as Kind;
    let path = log.display();
    if is_from_redis(log) {
        return Err(RunError::Usage(format!(
            "{setting}{path} is data of Redis or of a partitioned cluster, not a log; start a node without it, and run: lally import {path}"
        )));
    }
    let Err(error) = log.metadata() else { return Ok(()) };
    let is_mistaken =
        matches!(error.kind(), Kind::NotFound | Kind::NotADirectory | Kind::PermissionDenied);
    Err(if is_mistaken {
        let expected = "expected a log file, or a directory of them";
        RunError::Usage(format!("{setting}{path}: {error}; {expected}"))
    } else {
        RunError::Log(LogError::Failed(format!("{path}: {error}")))
    })
}

/// What the operator can do about a corrupt log.
fn recovery_hint(error: &LogError) -> String {
    let LogError::Corrupt { file, .. } = error else { return String::new() };
    let dir = Path::new(file).parent().unwrap_or(Path::new("."));
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir }.display();
    format!(
        "\n\nThe log was not changed. Choose one:\n  \
         lally log check {dir}\n      shows what is damaged\n  \
         --recover-from-peers\n      starts the node and gets the data from the other nodes; the log is moved aside\n  \
         lally log repair {dir}\n      keeps the intact records and lists what is lost; the log is moved aside\n  \
         --replay-log PATH\n      starts the node with an intact copy of the log; --fresh starts it with an empty one"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn missing_log_is_usage_error_and_unreadable_log_is_failure() {
        let dir = tempfile::tempdir().unwrap();
        let (file, ring) = (dir.path().join("1.log"), dir.path().join("ring"));
        fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink("ring", &ring).unwrap();
        for (log, code) in [(dir.path().join("2.log"), 2), (file.join("3.log"), 2), (ring, 1)] {
            let refused = refuse_missing(&log, "replay_log: ").unwrap_err();
            assert_eq!(refused.exit_code(), code, "{refused}");
            assert!(refused.to_string().contains(&log.display().to_string()), "{refused}");
        }
        refuse_missing(&file, "replay_log: ").unwrap();
    }
}
