//! `State`: the queue, the end of the file, and what the writer's thread does next. Nothing here waits.
//!
//! Callers and the thread share it. Records are encoded when they are queued, and numbered when they are written. So
//! an append that is refused does not affect the others in the queue.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lally_ports::{LogError, LogRecord, SyncTimes};
use tokio::sync::oneshot;

use crate::files::reserve::Reserve;
use crate::files::watermarks::Watermarks;

use super::batch::{AppendBatch, ResultReceiver, ResultSender};
use super::group_commit::GroupCommit;
use super::rotation::{OpenSegment, Rotation, SEGMENT_BYTES, SegmentStart};

/// How often the thread of the writer [checks the disk](super::shared::Shared::check_disk).
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// With `everysec`, this much data is synced at once, not after a second. The sync at the end of a segment holds up all
/// writes, and would otherwise have hundreds of megabytes to write.
pub(crate) const SYNC_AFTER_BYTES: usize = 24 << 20;

/// Larger buffers are not reused for the next batch.
const KEPT_BUFFER_BYTES: usize = 4 << 20;

/// A write into the page cache that takes this long had to wait for the device.
pub(crate) const SLOW_WRITE: Duration = Duration::from_millis(5);

/// After a slow write, only the thread writes: for this many times the duration of the write, up to the maximum. So
/// callers lose at most a tenth of their time to a slow disk. And a single slow write, which every sync can cause,
/// does not hand all appends of the next second over to the thread.
const THREAD_WRITES_TIMES: u32 = 10;
const THREAD_WRITES_FOR_MAX: Duration = Duration::from_secs(1);

/// A batch to write, and the file for it.
pub(crate) struct BatchWrite {
    pub(crate) batch: Box<AppendBatch>,
    pub(crate) segment: Arc<OpenSegment>,
}

pub(crate) enum Task {
    Write(BatchWrite),
    Sync,
    CheckDisk,
    Rotate,
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriterThread {
    /// The thread is idle and must be woken.
    Idle,
    /// The thread is blocked on a sync, so it cannot write.
    BlockedOnDisk,
    /// The thread is busy with other work.
    Busy,
}

pub(crate) enum Next {
    Do(Task),
    /// Wait until woken, or at most this long.
    Wait(Duration),
}

/// Limits of the queue: its size, and how long an append waits for space in it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueLimits {
    pub(crate) bytes: usize,
    pub(crate) wait: Duration,
}

/// The queue, and the end of the file.
pub(crate) struct State {
    /// The batch that collects new appends. Boxed, because batches are moved with every append.
    pending: Box<AppendBatch>,
    /// An empty batch with its buffers, for reuse.
    spare: Option<Box<AppendBatch>>,
    /// Bytes of the batch that is being written. `None` if no write is in progress.
    writing: Option<usize>,
    next_sequence: u64,
    /// The current file.
    pub(crate) segment: Arc<OpenSegment>,
    /// Set while the log switches to the next file.
    pub(crate) rotation: Option<Rotation>,
    /// The file length at which the log rotates to the next segment.
    pub(crate) rotate_at: u64,
    /// The highest clock bound and GC watermark in all files.
    pub(crate) marks: Watermarks,
    /// The disk space that is reserved past the end of the file.
    pub(crate) reserve: Reserve,
    /// The length of the file up to the end of the last complete batch.
    pub(crate) valid_bytes: u64,
    /// When the oldest unsynced data was written. Data that a running sync covers does not count.
    pub(crate) unsynced_since: Option<Instant>,
    /// With `everysec`: the number of unsynced bytes that no running sync covers.
    pub(crate) unsynced_bytes: usize,
    /// When the oldest data was written that the running sync covers.
    syncing_since: Option<Instant>,
    /// Callers that wait for the next sync, and those that wait for the running one.
    awaiting_next_sync: Vec<ResultSender>,
    awaiting_running_sync: Vec<ResultSender>,
    /// How long writing each batch took.
    pub(crate) writes: SyncTimes,
    /// Set after a slow write: until this time, only the writer thread writes.
    pub(crate) slow_until: Option<Instant>,
    /// How long the next batch waits for more appends, with the policy `always`.
    pub(crate) group_commit: GroupCommit,
    /// Whether a caller waits for space in the queue.
    pub(crate) has_space_waiters: bool,
    /// What the thread is doing.
    pub(crate) thread: WriterThread,
    /// When the thread checks the file next.
    next_disk_check: Instant,
    /// Whether the thread will wake by itself for the next sync.
    pub(crate) sync_is_planned: bool,
    /// Why the log accepts no more appends.
    pub(crate) ended: Option<LogError>,
}

impl State {
    pub(crate) fn new(begun: SegmentStart, marks: Watermarks) -> Self {
        let SegmentStart { segment, position, reserve } = begun;
        Self {
            pending: Box::default(),
            spare: None,
            writing: None,
            next_sequence: position.next_sequence,
            segment: Arc::new(segment),
            rotation: None,
            rotate_at: SEGMENT_BYTES,
            marks,
            reserve,
            valid_bytes: position.valid_bytes,
            unsynced_since: None,
            unsynced_bytes: 0,
            syncing_since: None,
            awaiting_next_sync: Vec::new(),
            awaiting_running_sync: Vec::new(),
            writes: SyncTimes::default(),
            slow_until: None,
            group_commit: GroupCommit::default(),
            has_space_waiters: false,
            thread: WriterThread::Busy,
            next_disk_check: Instant::now() + CHECK_INTERVAL,
            sync_is_planned: false,
            ended: None,
        }
    }

    /// Adds records to the next batch. `done` gets the result.
    pub(crate) fn queue(&mut self, records: &[LogRecord], done: Option<ResultSender>) {
        self.pending.add(records, done);
    }

    /// Takes the next batch for writing. No other write starts until it is [put back](Self::put_back).
    pub(crate) fn take(&mut self) -> BatchWrite {
        // Ends the group commit wait even if it was still running. Otherwise the next batch would inherit it.
        self.group_commit.end();
        let next = self.spare.take().unwrap_or_default();
        let mut batch = std::mem::replace(&mut self.pending, next);
        let bytes = batch.records.bytes();
        self.writing = Some(bytes);
        // Appends that were refused before have not used any sequences.
        batch.first_sequence = self.next_sequence;
        let holds_values = batch.holds_values();
        batch.ahead = self.reserve.ahead_of(self.valid_bytes, bytes as u64, holds_values);
        BatchWrite { batch, segment: Arc::clone(&self.segment) }
    }

    /// Notes that a batch is in the file.
    pub(crate) fn record_written(&mut self, batch: &AppendBatch) {
        self.valid_bytes += batch.records.bytes() as u64;
        self.next_sequence += batch.records.count() as u64;
        self.marks.raise_to(batch.marks);
        self.reserve.record_written();
    }

    /// Notes how long a write took. After a slow one, only the thread writes for a while.
    pub(crate) fn note_time(&mut self, took: Duration) {
        self.writes.record(took);
        if took >= SLOW_WRITE {
            let alone_for = (took * THREAD_WRITES_TIMES).min(THREAD_WRITES_FOR_MAX);
            self.slow_until = Some(Instant::now() + alone_for);
        }
    }

    /// Ends the writing of a batch, whether it succeeded or not. Returns the callers to notify.
    pub(crate) fn put_back(&mut self, mut batch: Box<AppendBatch>) -> Vec<ResultSender> {
        self.writing = None;
        let waiting = batch.empty();
        if batch.records.capacity() <= KEPT_BUFFER_BYTES {
            self.spare = Some(batch);
        }
        waiting
    }

    /// Ends the writing of a batch whose callers, including the one that wrote it, must wait for the next sync.
    pub(crate) fn put_back_until_synced(&mut self, batch: Box<AppendBatch>) -> ResultReceiver {
        let (done, pending) = oneshot::channel();
        let mut waiting = self.put_back(batch);
        self.awaiting_next_sync.append(&mut waiting);
        self.awaiting_next_sync.push(done);
        pending
    }

    /// Whether the next sync must begin now: callers wait for it, or much data is unsynced.
    pub(crate) const fn sync_is_urgent(&self) -> bool {
        !self.awaiting_next_sync.is_empty() || self.unsynced_bytes >= SYNC_AFTER_BYTES
    }

    /// Empties the queue. Returns the callers to notify.
    pub(crate) fn give_up(&mut self) -> Vec<ResultSender> {
        self.writing = None;
        let mut waiting = std::mem::take(&mut self.pending).into_waiting();
        waiting.append(&mut self.awaiting_next_sync);
        waiting.append(&mut self.awaiting_running_sync);
        waiting
    }

    /// What the thread does next. `sync_due` is the time until the next sync.
    pub(crate) fn next(&mut self, sync_due: Option<Duration>) -> Next {
        let next = self.find_next(sync_due);
        self.thread = match next {
            Next::Wait(_) => WriterThread::Idle,
            Next::Do(Task::Sync) => WriterThread::BlockedOnDisk,
            Next::Do(_) => WriterThread::Busy,
        };
        next
    }

    fn find_next(&mut self, sync_due: Option<Duration>) -> Next {
        let now = Instant::now();
        if self.next_disk_check <= now {
            self.next_disk_check = now + CHECK_INTERVAL;
            return Next::Do(Task::CheckDisk);
        }
        if sync_due == Some(Duration::ZERO) {
            self.begin_sync();
            return Next::Do(Task::Sync);
        }
        if let Some(rotation) = &mut self.rotation {
            if !rotation.is_prepared {
                // Syncs most of the file first, so that the sync at the end of the rotation is short.
                rotation.is_prepared = true;
                self.begin_sync();
                return Next::Do(Task::Sync);
            }
            if self.writing.is_none() {
                self.writing = Some(0);
                return Next::Do(Task::Rotate);
            }
        }
        let mut left = sync_due;
        if self.has_work() {
            let queued = self.pending.records.count();
            match self.group_commit.left(queued, now).filter(|_| self.takes_more()) {
                None => return Next::Do(Task::Write(self.take())),
                waits => left = waits,
            }
        } else if self.is_over() {
            return Next::Do(Task::End);
        }
        self.sync_is_planned = sync_due.is_some();
        let look_in = self.next_disk_check.saturating_duration_since(now);
        Next::Wait(left.map_or(look_in, |left| left.min(look_in)))
    }

    /// Begins a sync of everything written so far. Returns whether there is anything to sync.
    pub(crate) fn begin_sync(&mut self) -> bool {
        self.syncing_since = self.unsynced_since.take();
        self.unsynced_bytes = 0;
        self.awaiting_running_sync.append(&mut self.awaiting_next_sync);
        self.syncing_since.is_some()
    }

    /// Ends a sync. Returns the callers to notify.
    pub(crate) fn end_sync(&mut self) -> Vec<ResultSender> {
        self.syncing_since = None;
        std::mem::take(&mut self.awaiting_running_sync)
    }

    /// When the oldest data was written that may not be on disk yet.
    pub(crate) fn oldest_unsynced(&self) -> Option<Instant> {
        self.syncing_since.or(self.unsynced_since)
    }

    pub(crate) const fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    /// Switches to the next file. All of the old one must be synced. Returns the callers to notify.
    pub(crate) fn enter(&mut self, begun: SegmentStart) -> Vec<ResultSender> {
        self.segment = Arc::new(begun.segment);
        self.valid_bytes = begun.position.valid_bytes;
        self.reserve = begun.reserve;
        self.rotate_at = SEGMENT_BYTES;
        (self.unsynced_since, self.unsynced_bytes) = (None, 0);
        std::mem::take(&mut self.awaiting_next_sync)
    }

    /// Delays the next rotation after a failed one, so that it is not tried again with every write.
    pub(crate) fn postpone_rotation(&mut self) {
        self.rotate_at = self.valid_bytes + SEGMENT_BYTES / 4;
    }

    /// Ends a rotation and returns it, with the callers to notify. Writing can continue.
    pub(crate) fn end_rotation(&mut self) -> Option<Rotation> {
        self.writing = None;
        self.rotation.take()
    }

    /// Whether the writer thread has work other than writing a batch.
    pub(crate) fn has_other_work(&self) -> bool {
        self.sync_is_urgent() || self.rotation_needs_thread() || self.is_over()
    }

    /// Whether a rotation needs the thread now.
    fn rotation_needs_thread(&self) -> bool {
        self.rotation.as_ref().is_some_and(|r| !r.is_prepared || self.writing.is_none())
    }

    /// Bytes that are queued or being written.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.pending.records.bytes() + self.writing.unwrap_or(0)
    }

    pub(crate) const fn pending_bytes(&self) -> usize {
        self.pending.records.bytes()
    }

    /// Whether the queue is empty and no write is in progress.
    pub(crate) const fn is_idle(&self) -> bool {
        self.writing.is_none() && self.pending.is_empty()
    }

    /// Whether appends are queued and no write is in progress.
    pub(crate) const fn has_work(&self) -> bool {
        self.writing.is_none() && !self.pending.is_empty()
    }

    /// Whether something is queued that the thread should write now.
    pub(crate) fn has_work_for_thread(&self) -> bool {
        let waits =
            self.takes_more() && self.group_commit.waits_for_more(self.pending.records.count());
        self.has_work() && !waits
    }

    /// Whether more appends may arrive.
    const fn takes_more(&self) -> bool {
        self.ended.is_none() && !self.has_space_waiters
    }

    /// Records that a batch was synced and is about to be acknowledged.
    pub(crate) fn record_synced(&mut self, batch: &AppendBatch, took: Duration) {
        self.group_commit.record(batch.records.count(), took, self.pending.records.count());
    }

    /// Whether the log is closed and everything is written.
    pub(crate) const fn is_over(&self) -> bool {
        self.ended.is_some() && self.is_idle()
    }

    /// Whether unsynced data needs a sync that the thread has not planned yet.
    pub(crate) const fn sync_is_unplanned(&self) -> bool {
        self.unsynced_since.is_some() && !self.sync_is_planned
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::append::batch::tell;
    use crate::append::rotation::Position;
    use crate::files::disk::Disk;
    use futures_util::FutureExt;
    use lally_domain::Timestamp;

    struct NoDisk;

    impl Disk for NoDisk {
        fn append(&self, _: &[u8]) -> std::io::Result<()> {
            Ok(())
        }

        fn sync(&self) -> std::io::Result<()> {
            Ok(())
        }

        fn truncate(&self, _: u64) -> std::io::Result<()> {
            Ok(())
        }

        fn allocate(&self, _: u64, _: u64) -> std::io::Result<()> {
            Ok(())
        }
    }

    fn begun(number: u64) -> SegmentStart {
        let disk = Box::new(NoDisk);
        let segment = OpenSegment { number, path: "log/1.log".into(), disk, salt: 7 };
        let position = Position { valid_bytes: 0, next_sequence: 1 };
        SegmentStart { segment, position, reserve: Reserve::new(0, None) }
    }

    fn is_answered(pending: &mut ResultReceiver) -> bool {
        pending.now_or_never().is_some()
    }

    /// The wait can end with a later sync, with the next file, or with the end of the log.
    #[test]
    fn sync_waiters_are_woken_by_later_sync_rotation_or_close() {
        let mut state = State::new(begun(1), Watermarks::default());
        let mut first = state.put_back_until_synced(Box::default());
        state.begin_sync();
        let mut second = state.put_back_until_synced(Box::default());
        tell(state.end_sync(), &Ok(()));
        assert!(is_answered(&mut first) && !is_answered(&mut second) && state.sync_is_urgent());
        tell(state.enter(begun(2)), &Ok(()));
        assert!(is_answered(&mut second) && !state.sync_is_urgent());
        let mut third = state.put_back_until_synced(Box::default());
        state.begin_sync();
        let mut fourth = state.put_back_until_synced(Box::default());
        tell(state.give_up(), &Err(LogError::Closed));
        assert!(is_answered(&mut third) && is_answered(&mut fourth));
    }

    /// A state with one queued append, after two appends were acknowledged together.
    fn after_two_were_answered() -> State {
        let mut state = State::new(begun(1), Watermarks::default());
        let record = [LogRecord::ClockBound(Timestamp::from_nanos(1))];
        state.queue(&record, None);
        state.queue(&record, None);
        let BatchWrite { batch, .. } = state.take();
        state.record_synced(&batch, Duration::from_secs(1));
        state.put_back(batch);
        state.queue(&record, None);
        state
    }

    fn is_written_now(state: &mut State) -> bool {
        let wanted = state.has_work_for_thread();
        let written = matches!(state.next(None), Next::Do(Task::Write(_)));
        assert!(written || !state.has_work_for_thread());
        assert!(wanted || !written);
        written
    }

    #[test]
    fn batch_waits_for_more_unless_log_is_closed_or_queue_is_full() {
        let mut state = after_two_were_answered();
        assert!(matches!(state.next(None), Next::Wait(_)));
        assert!(!state.has_work_for_thread());
        state.queue(&[LogRecord::ClockBound(Timestamp::from_nanos(2))], None);
        assert!(is_written_now(&mut state));

        let mut state = after_two_were_answered();
        assert!(matches!(state.next(None), Next::Wait(_)));
        state.ended = Some(LogError::Closed);
        assert!(is_written_now(&mut state));

        let mut state = after_two_were_answered();
        assert!(matches!(state.next(None), Next::Wait(_)));
        state.has_space_waiters = true;
        assert!(is_written_now(&mut state));
    }

    #[test]
    fn batch_written_early_does_not_delay_next_batch() {
        let mut state = after_two_were_answered();
        assert!(matches!(state.next(None), Next::Wait(_)));
        state.has_space_waiters = true;
        let Next::Do(Task::Write(writing)) = state.next(None) else { panic!("it waits") };
        // It was not synced, for example because the disk is full.
        state.put_back(writing.batch);
        state.has_space_waiters = false;
        state.queue(&[LogRecord::ClockBound(Timestamp::from_nanos(2))], None);
        assert!(state.has_work_for_thread());
    }
}
