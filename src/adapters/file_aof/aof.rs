//! `FileAof`: implements the `OpLog` port with append-only files.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use async_trait::async_trait;
use lally_ports::{
    BackupStream, Compacted, LogError, LogRecord, LogStats, OpLog, ReplayVisitor, Replayed,
    SnapshotSource,
};
use parking_lot::Mutex;

use crate::append::fsync_policy::SyncSchedule;
use crate::append::queue::QueueLimits;
use crate::append::rotation::{Position, PreviousSegments, SegmentDir, SegmentStart, Segments};
use crate::append::writer::Writer;
use crate::files::files::{CreateError, LogFiles, create_dir, failed};
use crate::options::AofOptions;
use crate::read::device::evict_cached_pages;
use crate::read::owner::read_own;
use crate::read::parallel_replay::ParallelReplay;
use crate::read::tail::truncate_after_last_record;
use crate::snapshot::background::run_in_background;
use crate::snapshot::backup::OpenLog;
use crate::snapshot::compaction::{draft_snapshot, remove_superseded};

/// How long closing the log waits for a running compaction to stop.
const CANCEL_TIMEOUT: Duration = Duration::from_millis(500);

/// An append-only log, stored as files in a directory.
pub struct FileAof {
    options: AofOptions,
    /// Appends to the log. Set once the replay has finished.
    writer: OnceLock<Writer>,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
    /// Held by the running compaction until its thread has ended.
    compacting: Arc<tokio::sync::Mutex<()>>,
    /// Tells a running compaction to stop.
    closing: Arc<AtomicBool>,
}

impl FileAof {
    /// Opens the log in the directory of the options. Before the replay, no file is read or changed.
    ///
    /// # Errors
    /// [`LogError::Failed`] if the directory cannot be created.
    pub fn open(options: AofOptions) -> Result<Self, LogError> {
        create_dir(&options.dir)?;
        let (writer, thread, compacting) = (OnceLock::new(), Arc::default(), Arc::default());
        Ok(Self { options, writer, thread, compacting, closing: Arc::default() })
    }

    fn start_writer(&self, recovered_log: RecoveredLog) -> Result<(), LogError> {
        let RecoveredLog { begun, older, .. } = recovered_log;
        let AofOptions { fsync, queue_bytes: bytes, queue_wait: wait, .. } = self.options;
        let (limits, segments) = (QueueLimits { bytes, wait }, Box::new(self.options.segments()));
        let (writer, work) = Writer::new(begun, older, segments, SyncSchedule::of(fsync), limits);
        let thread = std::thread::Builder::new()
            .name("lally-log".into())
            .spawn(work)
            .map_err(|error| failed(&self.options.dir, &error))?;
        *self.thread.lock() = Some(thread);
        self.writer.set(writer).map_err(|_| already_replayed())
    }
}

#[async_trait]
impl OpLog for FileAof {
    async fn replay(&self, visitor: Box<dyn ReplayVisitor>) -> Result<Replayed, LogError> {
        if self.writer.get().is_some() {
            return Err(already_replayed());
        }
        let options = self.options.clone();
        let reading = tokio::task::spawn_blocking(move || recover_log(&options, visitor));
        let recovered_log =
            reading.await.map_err(|error| LogError::Failed(error.to_string()))??;
        let replayed = recovered_log.replayed;
        self.start_writer(recovered_log)?;
        Ok(replayed)
    }

    async fn append(&self, records: &[LogRecord]) -> Result<(), LogError> {
        match self.writer.get() {
            Some(writer) => writer.append(records).await,
            None => Err(LogError::Failed("append before replay".into())),
        }
    }

    async fn wait_failed(&self) -> LogError {
        match self.writer.get() {
            Some(writer) => writer.failed().await,
            None => std::future::pending().await,
        }
    }

    fn stats(&self) -> LogStats {
        self.writer.get().map(Writer::stats).unwrap_or_default()
    }

    async fn compact(&self, mut source: Box<dyn SnapshotSource>) -> Result<Compacted, LogError> {
        let Some(writer) = self.writer.get() else {
            return Err(LogError::Failed("compaction before replay".into()));
        };
        let Ok(alone) = Arc::clone(&self.compacting).try_lock_owned() else {
            return Err(LogError::Overloaded);
        };
        let before = writer.stats().bytes;
        let at = writer.rotate().await?;
        let mut entries = source.settle().await?;
        let (dir, marks, stop) =
            (self.options.segments(), writer.marks(), Arc::clone(&self.closing));
        let shared = Arc::clone(writer.shared());
        // The caller may be cancelled, so everything that has to be done is in this closure.
        let writing = move || {
            let _alone = alone;
            let draft = draft_snapshot(&dir, at, marks, entries.as_mut(), &stop)?;
            if shared.state().marks.gc_watermark() < marks.gc_watermark() {
                // The GC watermark was cancelled in the meantime, and does not apply to all of these entries.
                return Err(LogError::Overloaded);
            }
            shared.force()?;
            if stop.load(Ordering::Relaxed) {
                return Err(LogError::Closed);
            }
            let snapshot = draft.publish().map_err(|unmade| match unmade {
                CreateError::NotCreated(error) => error,
                // A power cut may undo the rename of the snapshot. The next compaction would remove the files that are
                // needed in that case.
                CreateError::NotSynced(error) => {
                    shared.fail(&error);
                    error
                }
            })?;
            shared.replace_older(at.older_bytes, snapshot.bytes);
            remove_superseded(&dir.dir);
            Ok(snapshot.records)
        };
        let records = run_in_background(writing).await??;
        Ok(Compacted { records, bytes_before: before, bytes_after: writer.stats().bytes })
    }

    async fn backup(&self) -> Result<Box<dyn BackupStream>, LogError> {
        let Some(writer) = self.writer.get() else {
            return Err(LogError::Failed("backup before replay".into()));
        };
        let (segments, end) = (self.options.segments(), writer.end());
        let opening = tokio::task::spawn_blocking(move || {
            OpenLog::open(&segments, end).map(|log| log.stream(&segments))
        });
        opening.await.map_err(|error| LogError::Failed(error.to_string()))?
    }

    async fn sync(&self) -> Result<(), LogError> {
        let Some(writer) = self.writer.get() else { return Ok(()) };
        let shared = Arc::clone(writer.shared());
        let synced = tokio::task::spawn_blocking(move || shared.force()).await;
        synced.map_err(|error| LogError::Failed(error.to_string()))?
    }

    async fn close(&self) -> Result<(), LogError> {
        self.closing.store(true, Ordering::Relaxed);
        let Some(writer) = self.writer.get() else { return Ok(()) };
        writer.close();
        let thread = Arc::clone(&self.thread);
        let joined = tokio::task::spawn_blocking(move || join(&thread)).await;
        joined.map_err(|error| LogError::Failed(error.to_string()))?;
        // A running compaction stops now, but uses the files until then. The wait is limited, because the log itself
        // is already on disk.
        if tokio::time::timeout(CANCEL_TIMEOUT, self.compacting.lock()).await.is_err() {
            tracing::warn!("compaction did not stop in time; it ends with the process");
        }
        writer.failure().map_or(Ok(()), Err)
    }
}

impl Drop for FileAof {
    /// Writes what is queued, so that nothing acknowledged is lost if the log is dropped without `close`.
    fn drop(&mut self) {
        self.closing.store(true, Ordering::Relaxed);
        if let Some(writer) = self.writer.get() {
            writer.close();
            join(&self.thread);
        }
    }
}

/// A log after its replay, ready for appending.
struct RecoveredLog {
    replayed: Replayed,
    begun: SegmentStart,
    older: PreviousSegments,
}

/// Replays the files, truncates a torn tail, opens the last segment for appending, and allocates the reserve.
fn recover_log(
    options: &AofOptions,
    visitor: Box<dyn ReplayVisitor>,
) -> Result<RecoveredLog, LogError> {
    let files = LogFiles::list(&options.dir)?;
    files.to_read().last().map_or(Ok(()), |last| evict_cached_pages(last))?;
    let mut older = PreviousSegments::default();
    let mut visitors = ParallelReplay::start(visitor);
    let read = read_own(&files, options, |record| {
        older.marks.raise(&record);
        visitors.visit(record);
    });
    let taken_in = visitors.finish();
    let read = read?;
    taken_in?;
    // Files of a compaction or a first start that was interrupted. They are removed only after everything else was
    // read.
    files.remove_leftovers();
    let (replayed, begun) = match read {
        None => (Replayed::default(), options.segments().begin(1, 1)?),
        Some((replayed, end)) => {
            truncate_after_last_record(&end)?;
            let (valid_bytes, next_sequence) = (end.valid_bytes, end.next_sequence);
            let position = Position { valid_bytes, next_sequence };
            older.bytes = replayed.bytes.saturating_sub(valid_bytes);
            (replayed, SegmentDir::open(&end.path, &end.header, position)?)
        }
    };
    Ok(RecoveredLog { replayed, begun, older })
}

fn join(thread: &Mutex<Option<JoinHandle<()>>>) {
    let thread = thread.lock().take();
    if let Some(thread) = thread
        && thread.join().is_err()
    {
        tracing::error!("log writer thread panicked");
    }
}

fn already_replayed() -> LogError {
    LogError::Failed("the log was already replayed".into())
}
