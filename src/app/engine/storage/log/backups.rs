//! `Backups`: gives the content of the log to clients that back up this node, one at a time.
//!
//! The log does the work. This file decides which client may run a backup, and for how long. A slow reader only
//! costs the memory of the queued pieces. The backup of a stalled reader is aborted.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use lally_ports::{BackupStream, ClientError, LogError, OpLog};
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};
use tokio::time::{Instant, timeout};

use crate::runtime::tasks::Tasks;

/// How long a reader may take for one piece before its backup is aborted.
const STALLED_AFTER: Duration = Duration::from_secs(60);

pub(crate) struct Backups {
    log: Arc<dyn OpLog>,
    tasks: Tasks,
    /// Held by the backup that is running.
    turn: Arc<Mutex<()>>,
}

impl Backups {
    pub(crate) fn new(log: Arc<dyn OpLog>, tasks: Tasks) -> Self {
        Self { log, tasks, turn: Arc::default() }
    }

    /// Starts a backup.
    ///
    /// # Errors
    /// Those of [`AdminApi::backup`](lally_ports::AdminApi::backup).
    pub(crate) async fn begin(&self) -> Result<Box<dyn BackupStream>, ClientError> {
        let Ok(turn) = Arc::clone(&self.turn).try_lock_owned() else {
            return Err(ClientError::Overloaded(BUSY));
        };
        let log = self.log.backup().await.map_err(|error| refusal(&error))?;
        let expected_bytes = log.expected_bytes();
        tracing::info!(expected_bytes, "backup started");
        let (give, pieces) = mpsc::channel(1);
        self.tasks.spawn_loop(async move {
            let began = Instant::now();
            let (bytes, outcome) = forward_pieces(log, give, turn).await;
            let took_ms = began.elapsed().as_millis();
            match outcome {
                Outcome::Complete => tracing::info!(bytes, took_ms, "backup complete"),
                Outcome::Aborted(why) => tracing::warn!(bytes, took_ms, why, "backup aborted"),
                Outcome::Failed(error) => tracing::error!(%error, bytes, "backup failed"),
            }
        });
        Ok(Box::new(Pieces { pieces, expected_bytes }))
    }
}

const BUSY: &str = "a backup is already running";

/// Maps the error of a backup that cannot start to a client error. A damaged record does not affect the node
/// itself.
fn refusal(error: &LogError) -> ClientError {
    tracing::warn!(%error, "cannot start a backup");
    match error {
        LogError::Overloaded => {
            ClientError::Overloaded("the log files keep changing; try the backup again")
        }
        LogError::Corrupt { .. } => ClientError::LogFailed(error.to_string()),
        LogError::Failed(reason) => {
            ClientError::LogFailed(format!("the log cannot be read: {reason}"))
        }
        other => other.into(),
    }
}

enum Outcome {
    Complete,
    Aborted(&'static str),
    Failed(LogError),
}

type Piece = Result<Option<Bytes>, LogError>;

/// Forwards the pieces of a backup to the reader. Returns the number of bytes, and how the backup ended.
async fn forward_pieces(
    mut log: Box<dyn BackupStream>,
    give: mpsc::Sender<Piece>,
    _turn: OwnedMutexGuard<()>,
) -> (u64, Outcome) {
    let mut bytes = 0;
    loop {
        let piece = log.next().await;
        let length = match &piece {
            Ok(Some(bytes)) => Some(bytes.len() as u64),
            Ok(None) | Err(_) => None,
        };
        let failure = piece.as_ref().err().cloned();
        match timeout(STALLED_AFTER, give.send(piece)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return (bytes, Outcome::Aborted("the client disconnected")),
            Err(_) => return (bytes, Outcome::Aborted("the client read nothing for a minute")),
        }
        match (failure, length) {
            (Some(error), _) => return (bytes, Outcome::Failed(error)),
            (None, Some(length)) => bytes += length,
            (None, None) => return (bytes, Outcome::Complete),
        }
    }
}

struct Pieces {
    pieces: mpsc::Receiver<Piece>,
    expected_bytes: u64,
}

#[async_trait]
impl BackupStream for Pieces {
    fn expected_bytes(&self) -> u64 {
        self.expected_bytes
    }

    async fn next(&mut self) -> Piece {
        // The channel closes early when the node stops, or has aborted the backup.
        self.pieces.recv().await.unwrap_or(Err(LogError::Closed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_ports::{MockBackupStream, MockOpLog};

    /// A log whose backups have these pieces.
    fn backups(pieces: &'static [&'static str], tasks: &Tasks) -> Backups {
        let mut log = MockOpLog::new();
        log.expect_backup().returning(move || {
            let mut stream = MockBackupStream::new();
            let mut left = pieces.iter();
            stream.expect_expected_bytes().return_const(9_u64);
            stream.expect_next().returning(move || {
                Ok(left.next().map(|piece| Bytes::from_static(piece.as_bytes())))
            });
            Ok(Box::new(stream))
        });
        Backups::new(Arc::new(log), tasks.clone())
    }

    async fn begin(backups: &Backups) -> Result<Box<dyn BackupStream>, ClientError> {
        backups.begin().await
    }

    #[tokio::test]
    async fn backup_streams_all_pieces_in_order() {
        let backups = backups(&["a", "b", "c"], &Tasks::default());
        for _ in 0..2 {
            let mut stream = begin(&backups).await.unwrap();
            assert_eq!(stream.expected_bytes(), 9);
            for piece in [Some("a"), Some("b"), Some("c"), None] {
                assert_eq!(stream.next().await, Ok(piece.map(Bytes::from)));
            }
            // The place is free once the end was read.
            drop(backups.turn.lock().await);
        }
    }

    #[tokio::test]
    async fn second_backup_is_rejected_until_first_is_dropped() {
        let backups = backups(&["a", "b", "c", "d"], &Tasks::default());
        let mut first = begin(&backups).await.unwrap();
        first.next().await.unwrap();
        assert_eq!(begin(&backups).await.err(), Some(ClientError::Overloaded(BUSY)));
        drop(first);
        drop(backups.turn.lock().await);
        assert!(begin(&backups).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_backup_is_aborted_with_error() {
        let backups = backups(&["a", "b", "c", "d"], &Tasks::default());
        let mut stalled = begin(&backups).await.unwrap();
        let began = Instant::now();
        drop(backups.turn.lock().await);
        assert!(began.elapsed() >= STALLED_AFTER);
        assert_eq!(stalled.next().await, Ok(Some(Bytes::from("a"))));
        assert_eq!(stalled.next().await, Err(LogError::Closed));
    }

    #[tokio::test]
    async fn shutdown_aborts_backup_with_error() {
        let tasks = Tasks::default();
        let backups = backups(&["a", "b", "c", "d"], &tasks);
        let mut stream = begin(&backups).await.unwrap();
        assert!(tasks.finish(Duration::from_secs(5)).await);
        let mut last = stream.next().await;
        while let Ok(Some(_)) = last {
            last = stream.next().await;
        }
        assert_eq!(last, Err(LogError::Closed));
    }

    #[tokio::test]
    async fn log_errors_reach_backup_client() {
        let corrupt = LogError::Corrupt { file: "f".into(), offset: 7, reason: "bad".into() };
        let mut log = MockOpLog::new();
        let theirs = corrupt.clone();
        log.expect_backup().times(1).return_once(move || {
            let mut stream = MockBackupStream::new();
            stream.expect_expected_bytes().return_const(9_u64);
            stream.expect_next().return_once(move || Err(theirs));
            Ok(Box::new(stream))
        });
        log.expect_backup().return_once(|| Err(LogError::NoBackups));
        let backups = Backups::new(Arc::new(log), Tasks::default());
        let mut stream = begin(&backups).await.unwrap();
        assert_eq!(stream.next().await, Err(corrupt));
        drop(backups.turn.lock().await);
        assert_eq!(begin(&backups).await.err(), Some(ClientError::NoBackups));
    }
}
