//! `Shared`: the state that callers and the writer's thread share, and what both do with it: writing, syncing, ending
//! a segment, failing. `writer` explains who does what, and why.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lally_ports::LogError;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use crate::files::disk::{allocate, is_full};
use crate::files::files::CreateError;
use crate::files::reserve::AllocationRequest;

use super::batch::{AppendBatch, ResultReceiver, tell};
use super::fsync_policy::{FsyncPolicy, SyncSchedule};
use super::queue::{BatchWrite, Next, State, Task, WriterThread};
use super::rotation::{NextSegment, OpenSegment, PreviousSegments, SegmentStart, Segments};
use super::syncer::Syncer;

/// Callers write batches up to this size themselves. Copying more takes many times as long as waking the thread.
pub(crate) const MAX_INLINE_WRITE_BYTES: usize = 128 * 1_024;

/// How many batches a caller writes for others, after its own, before the thread takes over.
const MAX_EXTRA_INLINE_BATCHES: usize = 16;

pub(crate) struct Shared {
    segments: Box<dyn Segments>,
    pub(crate) schedule: SyncSchedule,
    state: Mutex<State>,
    /// Wakes the thread.
    work: Condvar,
    /// Wakes callers that wait for space in the queue.
    pub(crate) room: Notify,
    pub(crate) failed: watch::Sender<Option<LogError>>,
    pub(crate) syncer: Syncer,
    /// Length of the current file.
    pub(crate) bytes: AtomicU64,
    /// Total length of all files before the current one.
    pub(crate) older_bytes: AtomicU64,
    pub(crate) appended: AtomicU64,
    /// Whether the current fsync lag has been logged.
    lag_is_logged: AtomicBool,
}

impl Shared {
    pub(crate) fn new(
        begun: SegmentStart,
        older: PreviousSegments,
        segments: Box<dyn Segments>,
        schedule: SyncSchedule,
    ) -> Self {
        Self {
            segments,
            schedule,
            bytes: AtomicU64::new(begun.position.valid_bytes),
            older_bytes: AtomicU64::new(older.bytes),
            state: Mutex::new(State::new(begun, older.marks)),
            work: Condvar::new(),
            room: Notify::new(),
            failed: watch::Sender::new(None),
            syncer: Syncer::default(),
            appended: AtomicU64::new(0),
            lag_is_logged: AtomicBool::new(false),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Whether a caller may write instead of the thread. While the thread waits for the device, callers write even if
    /// the disk is slow, since they would have to wait for the thread otherwise.
    pub(crate) fn may_write_inline(&self, state: &State) -> bool {
        let is_slow = || state.slow_until.is_some_and(|until| Instant::now() < until);
        self.schedule.policy != FsyncPolicy::Always
            && state.rotation.is_none()
            && (state.thread == WriterThread::BlockedOnDisk || !is_slow())
    }

    /// Whether syncs are so far behind that no more writes may be acknowledged.
    pub(crate) fn lags(&self, state: &State, now: Instant) -> bool {
        let lags = |since| now.saturating_duration_since(since) > self.schedule.lag_max;
        self.schedule.policy == FsyncPolicy::EverySec && state.oldest_unsynced().is_some_and(lags)
    }

    /// Logs once that syncs are too slow.
    pub(crate) fn warn_fsync_lag(&self) {
        if !self.lag_is_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!("fsync is too slow; refusing writes until it catches up");
        }
    }

    /// Writes a batch, and then small batches that were queued meanwhile. Returns the result of the first one.
    pub(crate) fn write_inline(
        &self,
        writing: BatchWrite,
        began: Instant,
    ) -> Result<Option<ResultReceiver>, LogError> {
        let outcome = self.write(writing, began);
        for _ in 0..MAX_EXTRA_INLINE_BATCHES {
            let mut state = self.state();
            let is_small = state.pending_bytes() <= MAX_INLINE_WRITE_BYTES;
            if !state.has_work() || !is_small || !self.may_write_inline(&state) {
                self.wake_thread(state);
                return outcome;
            }
            let writing = state.take();
            drop(state);
            if self.write(writing, Instant::now()).is_err() {
                // Its callers have been notified.
                break;
            }
        }
        self.wake_thread(self.state());
        outcome
    }

    /// Wakes the thread if it is idle and has something to do.
    pub(crate) fn wake_thread(&self, mut state: MutexGuard<'_, State>) {
        let sync_begins =
            self.schedule.policy == FsyncPolicy::EverySec && state.sync_is_unplanned();
        let is_wanted = state.has_work_for_thread() || state.has_other_work();
        if state.thread == WriterThread::Idle && (is_wanted || sync_begins) {
            state.thread = WriterThread::Busy;
            drop(state);
            self.work.notify_one();
        }
    }

    pub(crate) fn run(&self) {
        while self.failed.borrow().is_none() {
            match self.next_task() {
                // The callers have been notified.
                Task::Write(writing) => drop(self.write(writing, Instant::now())),
                Task::Rotate => self.rotate(),
                Task::Sync => self.sync_and_notify(),
                Task::CheckDisk => self.check_disk(),
                Task::End => {
                    if self.state().begin_sync() && self.failed.borrow().is_none() {
                        self.sync_and_notify();
                    }
                    if self.failed.borrow().is_none() {
                        self.check_disk();
                    }
                    return;
                }
            }
        }
    }

    /// Waits for the next task, at most until a sync is due.
    fn next_task(&self) -> Task {
        let mut state = self.state();
        loop {
            let since =
                state.unsynced_since.filter(|_| self.schedule.policy == FsyncPolicy::EverySec);
            let every = if state.sync_is_urgent() { Duration::ZERO } else { self.schedule.every };
            let left = since.map(|since| (since + every).saturating_duration_since(Instant::now()));
            let wait = match state.next(left) {
                Next::Do(task) => return task,
                Next::Wait(wait) => wait,
            };
            self.work.wait_for(&mut state, wait);
            state.thread = WriterThread::Busy;
        }
    }

    /// Writes a batch and notifies its callers. If the batch must be synced first, they are notified later. The
    /// caller that wrote the batch then gets a receiver for the result.
    fn write(
        &self,
        writing: BatchWrite,
        began: Instant,
    ) -> Result<Option<ResultReceiver>, LogError> {
        let BatchWrite { mut batch, segment } = writing;
        // If this panics, callers must not wait forever.
        let _guard = FailOnPanic(self);
        if let Some(ahead) = batch.ahead
            && !self.allocate(&segment, ahead)
        {
            tell(batch.drop_values(), &Err(LogError::DiskFull));
            if batch.is_empty() {
                self.state().note_time(began.elapsed());
                self.put_back(self.state(), batch, &Err(LogError::DiskFull));
                return Err(LogError::DiskFull);
            }
        }
        batch.number(segment.salt);
        if let Err(error) = batch.records.append_to(segment.disk.as_ref()) {
            return Err(self.undo(batch, &segment, &error));
        }
        if self.schedule.policy == FsyncPolicy::Always {
            match self.sync() {
                Ok(took) => self.state().record_synced(&batch, took),
                Err(error) => return Err(self.fail_with(batch, error)),
            }
        }
        let mut state = self.state();
        let now = Instant::now();
        let lags = self.lags(&state, now);
        let outcome = self.note_written(&mut state, &batch, began, now);
        if lags && outcome.is_ok() {
            // Syncs are too far behind, so an acknowledgement now could be lost in a power cut. The batch is already
            // in the file and cannot be refused any more. It is acknowledged after the next sync.
            let pending = state.put_back_until_synced(batch);
            self.make_room(state);
            return Ok(Some(pending));
        }
        self.put_back(state, batch, &outcome);
        outcome.map(|()| None)
    }

    /// Ends the segment and begins the next one. No writes happen during that time.
    fn rotate(&self) {
        let _guard = FailOnPanic(self);
        let synced = self.sync().map_err(CreateError::NotSynced);
        let outcome = match synced.and_then(|_| self.begin_next()) {
            Ok(switched) => Ok(switched),
            Err(CreateError::NotCreated(error)) => {
                self.state().postpone_rotation();
                tracing::warn!(%error, "log rotation failed; continuing in the current segment");
                Err(error)
            }
            Err(CreateError::NotSynced(error)) => {
                self.fail(&error);
                Err(error)
            }
        };
        let rotation = self.state().end_rotation();
        if let Some(rotation) = rotation {
            rotation.tell(&outcome);
        }
        self.room.notify_waiters();
    }

    fn begin_next(&self) -> Result<NextSegment, CreateError> {
        let (before, first_sequence, valid_bytes) = {
            let state = self.state();
            (Arc::clone(&state.segment), state.next_sequence(), state.valid_bytes)
        };
        let number = before.number + 1;
        let begun = self.segments.begin(number, first_sequence)?;
        self.bytes.store(begun.position.valid_bytes, Ordering::Relaxed);
        let older_bytes = self.older_bytes.fetch_add(valid_bytes, Ordering::Relaxed) + valid_bytes;
        let synced = self.state().enter(begun);
        tell(synced, &Ok(()));
        // Frees the reserved space behind the end of the old file. If this fails, it only wastes space.
        before.disk.truncate(valid_bytes).ok();
        Ok(NextSegment { number, first_sequence, older_bytes })
    }

    /// Updates the length of the older files after a snapshot has replaced them.
    pub(crate) fn replace_older(&self, before: u64, after: u64) {
        self.older_bytes.fetch_add(after, Ordering::Relaxed);
        self.older_bytes.fetch_sub(before, Ordering::Relaxed);
    }

    fn note_written(
        &self,
        state: &mut State,
        batch: &AppendBatch,
        began: Instant,
        written: Instant,
    ) -> Result<(), LogError> {
        if let Some(error @ LogError::Failed(_)) = &state.ended {
            // A sync failed in the meantime. Nothing is acknowledged after that.
            return Err(error.clone());
        }
        state.record_written(batch);
        if self.schedule.policy != FsyncPolicy::Always {
            state.unsynced_since.get_or_insert(began);
        }
        if self.schedule.policy == FsyncPolicy::EverySec {
            state.unsynced_bytes += batch.records.bytes();
        }
        state.note_time(written.saturating_duration_since(began));
        self.bytes.store(state.valid_bytes, Ordering::Relaxed);
        if state.valid_bytes >= state.rotate_at {
            state.rotation.get_or_insert_default();
        }
        self.appended.fetch_add(batch.records.count() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Allocates disk space. Returns whether values may be written.
    pub(crate) fn allocate(&self, segment: &OpenSegment, ahead: AllocationRequest) -> bool {
        let was_short = self.state().reserve.is_short();
        let answer = allocate(segment.disk.as_ref(), ahead, was_short);
        self.state().reserve.record(answer)
    }

    /// Truncates what a failed write has left in the file.
    fn undo(&self, batch: Box<AppendBatch>, segment: &OpenSegment, error: &io::Error) -> LogError {
        let valid_bytes = self.state().valid_bytes;
        let undone = segment.disk.truncate(valid_bytes);
        if is_full(error) && undone.is_ok() {
            let cut = self.state().reserve.record_cut(valid_bytes);
            if let Some(ahead) = cut {
                self.allocate(segment, ahead);
            }
            self.put_back(self.state(), batch, &Err(LogError::DiskFull));
            let file = segment.path.display();
            tracing::warn!(%error, %file, "disk full; refusing writes and removals until there is space");
            return LogError::DiskFull;
        }
        let failed = LogError::Failed(format!("{}: write: {error}", segment.path.display()));
        self.fail_with(batch, failed)
    }

    /// Fails the log because a batch failed. The log must fail before the batch is put back, or the next write would
    /// follow the incomplete batch.
    fn fail_with(&self, batch: Box<AppendBatch>, error: LogError) -> LogError {
        self.fail(&error);
        self.put_back(self.state(), batch, &Err(error.clone()));
        error
    }

    /// Finishes the write of a batch and sends the result to its callers.
    pub(crate) fn put_back(
        &self,
        mut state: MutexGuard<'_, State>,
        batch: Box<AppendBatch>,
        outcome: &Result<(), LogError>,
    ) {
        let waiting = state.put_back(batch);
        self.make_room(state);
        tell(waiting, outcome);
    }

    /// Wakes callers that wait for space in the queue.
    fn make_room(&self, mut state: MutexGuard<'_, State>) {
        let is_wanted = std::mem::take(&mut state.has_space_waiters);
        drop(state);
        if is_wanted {
            self.room.notify_waiters();
        }
    }

    /// Ends the log, because it can no longer be trusted.
    pub(crate) fn fail(&self, error: &LogError) {
        let mut state = self.state();
        state.ended = Some(error.clone());
        let waiting = state.give_up();
        let rotation = state.rotation.take();
        drop(state);
        if let Some(rotation) = rotation {
            rotation.tell(&Err(error.clone()));
        }
        tell(waiting, &Err(error.clone()));
        self.room.notify_waiters();
        self.failed.send_replace(Some(error.clone()));
        self.work.notify_one();
        // Last, because logging may panic.
        tracing::error!(%error, "log failed");
    }

    /// Syncs, and notifies the callers that wait for it.
    fn sync_and_notify(&self) {
        if let Err(error) = self.sync() {
            return self.fail(&error);
        }
        let synced = self.state().end_sync();
        tell(synced, &Ok(()));
        if self.lag_is_logged.swap(false, Ordering::Relaxed) {
            tracing::info!("fsync has caught up; accepting writes");
        }
    }

    /// Syncs everything that was written before this call. A failure ends the log.
    pub(crate) fn force(&self) -> Result<(), LogError> {
        self.sync().map(drop).inspect_err(|error| self.fail(error))
    }

    /// Syncs the segment. Returns how long it took.
    fn sync(&self) -> Result<Duration, LogError> {
        let (segment, bytes) = {
            let state = self.state();
            (Arc::clone(&state.segment), state.valid_bytes)
        };
        self.syncer.force(&segment, bytes)
    }

    /// The checks that the writer thread runs every second, even if there are no writes.
    ///
    /// - Whether the log is still at its path. A file that was deleted, moved away or unmounted still accepts appends,
    ///   but the next start does not find them. Appends to a volume that turned read-only may never reach the disk. In
    ///   both cases the log fails, and the node ends.
    /// - Whether the disk has space for the next writes. So the node notices without a write when the disk fills up
    ///   and when it has space again.
    pub(crate) fn check_disk(&self) {
        let segment = Arc::clone(&self.state().segment);
        match segment.disk.check_still_at_path(&segment.path) {
            Ok(()) => self.allocate_if_idle(),
            Err(error) => self.fail(&LogError::Failed(format!(
                "{}: deleted, moved or made read-only while in use: {error}; check the file and its volume, then restart the node",
                segment.path.display()
            ))),
        }
    }

    /// Allocates disk space for the next writes. Does nothing if a write is queued or in progress.
    fn allocate_if_idle(&self) {
        let mut state = self.state();
        let ahead = state.reserve.idle_allocation(state.valid_bytes);
        if let (Some(ahead), true) = (ahead, state.is_idle()) {
            let writing = state.take();
            drop(state);
            self.allocate(&writing.segment, ahead);
            self.put_back(self.state(), writing.batch, &Ok(()));
        }
    }
}

/// Fails the log if the code that writes panics.
struct FailOnPanic<'a>(&'a Shared);

impl Drop for FailOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.fail(&LogError::Failed("a write panicked".into()));
        }
    }
}
