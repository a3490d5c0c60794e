//! The `OpLog` port: the log from which a node restores its data after a restart.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use lally_domain::{Key, KeyedEntry, LogSizes, StoreStats, Timestamp, Version};

/// The node's log.
///
/// Contract (suite: `tests/it/contracts/log.rs`):
/// * `replay` is called once, before the first `append`. Without it, `append` MUST fail. `replay` MUST visit
///   every record of every `append` that returned `Ok` in an earlier process, in order. If there are visitors
///   for [other](ReplayVisitor::another) threads, the order only holds for each key. `replay` MAY visit
///   records of appends that did not return. Replaying merges, so nothing else depends on the order.
/// * `append` MUST return `Ok` only when the records are as durable as the fsync policy says. At least, they
///   have been handed to the operating system and survive the end of this process. If the policy limits how
///   far the disk may be behind, and it is further behind, `append` MUST fail with
///   [`LogError::DurabilityLag`].
/// * The records of one `append` stay together and in order.
/// * `append` MUST be atomic across a crash: a replay visits all of its records, or none.
/// * While values are refused with [`LogError::DiskFull`], an `append` without values (only removals and
///   clock bounds) MUST still be accepted as long as a reserve lasts, if the disk can hold one. An `append`
///   is refused as a whole, and does not make another one fail.
/// * `compact` replaces the records of earlier appends by their result. A later replay MUST visit every entry
///   of the source, the highest clock bound and the highest GC watermark, each since the last one that is zero. It
///   MUST also visit every record of every append that began after [`SnapshotSource::settle`] was called. It
///   MAY leave out records of earlier appends. `compact` MUST NOT hold up appends for longer than a few
///   syncs. A crash at any moment MUST leave either the old log or the new one.
/// * A `backup` can be put in the place of a log. A replay then MUST visit what the log's own replay would
///   have visited at some moment after `backup` was called: every record of an append that returned before
///   the call, or their result, and a later record only together with all before it. `backup` MUST NOT hold
///   up appends or compactions, however slow the reader is. A backup that was truncated or changed on its way
///   MUST be recognized as damaged. A log whose records cannot be copied elsewhere refuses backups.
/// * After an `append` has failed with [`LogError::Failed`], every later `append` MUST fail: a log that could
///   not be written once is not trusted again.
#[cfg_attr(feature = "testing", mockall::automock)]
#[async_trait]
pub trait OpLog: Send + Sync + 'static {
    /// Visits every record, oldest first. Logs the progress of long replays.
    async fn replay(&self, visitor: Box<dyn ReplayVisitor>) -> Result<Replayed, LogError>;

    /// Appends these records.
    ///
    /// Cancel safety: dropping the future does not take the records back. They may or may not be in the log.
    async fn append(&self, records: &[LogRecord]) -> Result<(), LogError>;

    /// Compacts the log of this node. Only one compaction can run at a time.
    ///
    /// Cancel safety: dropping the future may leave the compaction unfinished. Nothing is lost.
    ///
    /// # Errors
    /// [`LogError::Overloaded`] when a compaction is already running, [`LogError::DiskFull`] when there
    /// is no space for the copy, [`LogError::Closed`] when the log is closed meanwhile,
    /// [`LogError::Failed`], and the errors of the source. The log is unchanged then, and appends
    /// continue unless they report otherwise.
    async fn compact(&self, source: Box<dyn SnapshotSource>) -> Result<Compacted, LogError>;

    /// Starts a backup: the log as it is now, as one file, piece by piece. Dropping the stream ends the
    /// backup. The adapter defines the format.
    ///
    /// # Errors
    /// [`LogError::NoBackups`], [`LogError::Closed`], [`LogError::Overloaded`] when the files of the log
    /// change too often to open them all, and [`LogError::Failed`].
    async fn backup(&self) -> Result<Box<dyn BackupStream>, LogError> {
        Err(LogError::NoBackups)
    }

    /// Makes every append that has returned survive a power cut, whatever the fsync policy. Cancel safe.
    ///
    /// # Errors
    /// [`LogError::Failed`].
    async fn sync(&self) -> Result<(), LogError>;

    /// Resolves when the log can never be written again. The node then shuts down. Cancel safe.
    async fn wait_failed(&self) -> LogError {
        std::future::pending().await
    }

    /// Sizes and counts.
    fn stats(&self) -> LogStats;

    /// Writes and syncs everything that is queued, whatever the fsync policy, and refuses further appends. A
    /// second call does nothing.
    async fn close(&self) -> Result<(), LogError>;
}

/// The data that a compaction writes.
#[async_trait]
pub trait SnapshotSource: Send + 'static {
    /// Called once, after the log has started a new segment. Waits until the source contains every record
    /// that was appended before.
    ///
    /// # Errors
    /// When that takes too long. The compaction then ends with this error.
    async fn settle(&mut self) -> Result<Box<dyn SnapshotEntries>, LogError>;
}

/// The entries of a snapshot.
pub trait SnapshotEntries: Send + 'static {
    /// The next entries, each as it is now or was since `settle`; `None` when there are no more. May block.
    fn next(&mut self) -> Option<Vec<KeyedEntry>>;
}

/// A backup in progress.
#[cfg_attr(feature = "testing", mockall::automock)]
#[async_trait]
pub trait BackupStream: Send + 'static {
    /// The approximate length in bytes, to show progress.
    fn expected_bytes(&self) -> u64;

    /// The next piece; `None` when the backup is complete. A stream that ends in any other way is not a
    /// backup. Cancel safe.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] when a record of the log is damaged, [`LogError::Failed`] when a file cannot be
    /// read, [`LogError::Closed`] when the node stops. The log itself is unchanged.
    async fn next(&mut self) -> Result<Option<Bytes>, LogError>;
}

/// What a compaction did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Compacted {
    /// Records in the compacted log.
    pub records: u64,
    /// Length of the log before, in bytes.
    pub bytes_before: u64,
    /// Length of the log after, in bytes.
    pub bytes_after: u64,
}

/// Receives the records of a replay. Closures are visitors.
pub trait ReplayVisitor: Send + 'static {
    /// The next record.
    fn visit(&mut self, record: LogRecord);

    /// Creates an equivalent visitor for another thread, if possible. Records of different keys then arrive
    /// concurrently and in any order. Records of one key and its parts arrive in order at one visitor. Records
    /// without a key arrive in order at the first visitor, and GC watermarks also at all others. A GC watermark of
    /// zero arrives only at the first visitor, after all earlier records and before all later ones. All visitors
    /// are dropped when the replay returns.
    fn another(&self) -> Option<Box<dyn ReplayVisitor>> {
        None
    }
}

impl<F: FnMut(LogRecord) + Send + 'static> ReplayVisitor for F {
    fn visit(&mut self, record: LogRecord) {
        self(record);
    }
}

/// A record of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogRecord {
    /// An entry that entered this node.
    Write(KeyedEntry),
    /// The node's clock may have issued timestamps up to here, and never goes back below this one. Zero
    /// cancels all earlier bounds: the clock was ahead and was set back.
    ClockBound(Timestamp),
    /// The GC watermark. This node had every existing entry up to this timestamp, and dropped its tombstones up to
    /// it. After that, it accepted no unknown entry this old. Zero cancels all earlier GC watermarks: the node
    /// joined nodes that had not been in its cluster.
    GcWatermark(Timestamp),
    /// This version of a key, which was held until here, was removed from the store.
    Expunged {
        /// The key.
        key: Key,
        /// The version that was held. Any other version stays.
        version: Version,
    },
    /// This version of a key has another timestamp from here on, because the clock that stamped it was ahead.
    /// Its content stays.
    Restamped {
        /// The key.
        key: Key,
        /// The version that was held. Any other version stays.
        version: Version,
        /// The corrected timestamp.
        timestamp: Timestamp,
    },
}

impl LogRecord {
    /// The entry, if it is a write.
    pub const fn as_write(&self) -> Option<&KeyedEntry> {
        if let Self::Write(write) = self { Some(write) } else { None }
    }

    /// Whether it holds a value. Only writes of values do.
    pub const fn holds_value(&self) -> bool {
        match self {
            Self::Write(write) => !write.entry.is_tombstone(),
            Self::ClockBound(_)
            | Self::GcWatermark(_)
            | Self::Expunged { .. }
            | Self::Restamped { .. } => false,
        }
    }
}

/// What a replay found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Replayed {
    /// Records visited.
    pub records: u64,
    /// Bytes read.
    pub bytes: u64,
    /// Bytes cut from a torn tail: a write that a crash interrupted.
    pub cut_bytes: u64,
}

/// The state of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogStats {
    /// Bytes on disk.
    pub bytes: u64,
    /// Records appended since the start.
    pub appended: u64,
    /// How long each sync (fsync) took since the start.
    pub syncs: SyncTimes,
    /// How long each batch took to be written to the file since the start.
    pub writes: SyncTimes,
    /// Bytes of records that are waiting to be written.
    pub queued_bytes: u64,
    /// How long the oldest unsynced data has been waiting for its sync; `None` if none is waiting.
    pub unsynced_for: Option<Duration>,
    /// Whether the disk was full at the last check. Values are then refused.
    pub is_full: bool,
}

impl LogStats {
    /// The sizes that decide whether a compaction is worthwhile, for a log of what this store holds.
    pub const fn log_sizes(&self, held: &StoreStats) -> LogSizes {
        LogSizes {
            log_bytes: self.bytes,
            // At least as many as the log needs: a key has two if its expiry was changed.
            entries: held.keys + held.parts + held.tombstones + held.expiring,
            payload_bytes: held.payload_bytes,
        }
    }
}

/// A histogram of how long the disk took.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SyncTimes {
    /// One count for each bound, of operations that took longer than the previous bound and no longer than
    /// this one. The last count is for those that took longer than all bounds.
    pub counts: [u64; Self::BOUNDS.len() + 1],
    /// The sum of all durations.
    pub total: Duration,
}

impl SyncTimes {
    /// The upper bounds of the histogram buckets. They range from a disk with a write cache to a hung disk.
    pub const BOUNDS: [Duration; 10] = [
        Duration::from_micros(100),
        Duration::from_micros(500),
        Duration::from_millis(1),
        Duration::from_millis(5),
        Duration::from_millis(20),
        Duration::from_millis(100),
        Duration::from_millis(500),
        Duration::from_secs(1),
        Duration::from_secs(2),
        Duration::from_secs(10),
    ];

    /// The index in `counts` for this duration.
    pub fn place(took: Duration) -> usize {
        Self::BOUNDS.partition_point(|bound| *bound < took)
    }

    /// Adds one operation.
    pub fn record(&mut self, took: Duration) {
        if let Some(count) = self.counts.get_mut(Self::place(took)) {
            *count += 1;
        }
        self.total = self.total.saturating_add(took);
    }

    /// The number of operations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

/// Why a call to the log failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// The queue of the writer stayed full. Nothing was written. A retry may help.
    #[error("the log cannot keep up: its queue stayed full")]
    Overloaded,
    /// The disk takes longer to sync than the fsync policy lets acknowledged data wait. Nothing was written.
    /// Retry once the disk has caught up.
    #[error("the disk is too slow: acknowledged data is not synced yet")]
    DurabilityLag,
    /// The disk is full. Nothing was written. Retry once there is space. For an append with a value, it means
    /// that there is no space beyond the reserve. An append without values may still be accepted.
    #[error("the disk of the log is full")]
    DiskFull,
    /// A write or sync failed, now or earlier. The records may or may not be in the log. Retrying does not
    /// help, and the node must end.
    #[error("the log failed: {0}")]
    Failed(String),
    /// The records of this log cannot be copied elsewhere. Nothing was done. Retrying does not help.
    #[error("this log does not support backups")]
    NoBackups,
    /// The log was closed. Nothing was written.
    #[error("the log is closed")]
    Closed,
    /// A record in the middle of the log is damaged. Nothing was changed. Retrying does not help.
    #[error("the log is corrupt: {file} at byte offset {offset}: {reason}")]
    Corrupt {
        /// The file.
        file: String,
        /// Where the damaged record begins, in bytes from the start of the file.
        offset: u64,
        /// What is wrong there.
        reason: String,
    },
}
