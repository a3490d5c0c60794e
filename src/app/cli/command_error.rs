//! `CommandError`: why a command ended early.

use std::io;

use lally_adapters::data_dir::DataDirError;
use lally_config::ConfigError;
use lally_daemon::RunError;
use lally_ports::{LogError, MetadataError};

/// Why a command ended early.
#[derive(Debug)]
pub(crate) enum CommandError {
    /// The command's output could not be written.
    Output(io::Error),
    Failed(RunError),
}

impl From<io::Error> for CommandError {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

impl From<RunError> for CommandError {
    fn from(error: RunError) -> Self {
        Self::Failed(error)
    }
}

impl From<LogError> for CommandError {
    /// Converts a log error. Only the reason is shown, because there is no running node whose log has failed.
    fn from(error: LogError) -> Self {
        Self::Failed(match error {
            LogError::Corrupt { .. } => RunError::Damaged(error.to_string()),
            LogError::Failed(reason) => RunError::Command(reason),
            error => RunError::Command(error.to_string()),
        })
    }
}

impl From<ConfigError> for CommandError {
    fn from(error: ConfigError) -> Self {
        Self::Failed(error.into())
    }
}

impl From<DataDirError> for CommandError {
    fn from(error: DataDirError) -> Self {
        Self::Failed(error.into())
    }
}

impl From<MetadataError> for CommandError {
    fn from(error: MetadataError) -> Self {
        Self::Failed(RunError::Command(error.to_string()))
    }
}

/// Completes on Ctrl-C. If no handler can be installed, it never completes, and Ctrl-C ends the process.
pub(crate) async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}
