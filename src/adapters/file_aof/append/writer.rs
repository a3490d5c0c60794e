//! `Writer`: decides which thread writes to the file, and when it is synced to disk.
//!
//! Callers encode their appends straight into one pending buffer. If no write is in progress, the caller writes the buffer
//! itself, because a write into the page cache takes less time than waking a thread. Appends that arrive meanwhile go
//! out with the next write (group commit), so batches grow with the load.
//!
//! A thread does what may take long. It syncs data to disk and writes large batches. With the policy `always`, it
//! does all writes: each batch is synced before it is acknowledged, and waits a moment for more (`group_commit`). If
//! a write was slow, the disk is behind. Then the thread does all writes for a while, unless it is waiting for the
//! device itself. So no thread that serves requests waits for a slow disk twice.
//!
//! With `everysec`, acknowledged data may not be on disk yet, but the amount is bounded. If a sync hangs, no more
//! appends are accepted until it has ended. Those accepted before are acknowledged only after they are synced. So a
//! power cut never loses more than what was acknowledged within two seconds.
//!
//! Values are refused before they use the reserve of the disk (see `reserve`). Other records in the same batch are
//! written. A failed write is undone by truncating the file to the last good record. If the disk was only full, the
//! log continues. Any other error, and any failed sync, ends the log. After a failed sync, the kernel may have
//! dropped the data and report no error the next time (Rebello et al., "Can applications recover from fsync
//! failures?", 2020).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lally_ports::{LogError, LogRecord, LogStats};
use tokio::sync::oneshot;

use crate::files::format::max_encoded_bytes;
use crate::files::watermarks::Watermarks;

use super::batch::ResultReceiver;
use super::fsync_policy::{FsyncPolicy, SyncSchedule};
use super::queue::{QueueLimits, WriterThread};
use super::rotation::{NextSegment, PreviousSegments, SegmentStart, Segments};
use super::shared::{MAX_INLINE_WRITE_BYTES, Shared};

pub(crate) struct Writer {
    shared: Arc<Shared>,
    limits: QueueLimits,
}

/// The end of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WrittenTo {
    /// The number of the current segment.
    pub(crate) number: u64,
    /// The length of that segment up to the end of its last complete record.
    pub(crate) bytes: u64,
}

/// What happened to an append that was accepted.
enum AppendOutcome {
    /// The append was written, with this result.
    Written(Result<(), LogError>),
    /// The append will be written or synced later.
    Queued(ResultReceiver),
}

impl Writer {
    /// Creates a writer that continues at this position. The closure is the work of its thread.
    pub(crate) fn new(
        begun: SegmentStart,
        older: PreviousSegments,
        segments: Box<dyn Segments>,
        schedule: SyncSchedule,
        limits: QueueLimits,
    ) -> (Self, impl FnOnce() + Send + 'static) {
        let shared = Arc::new(Shared::new(begun, older, segments, schedule));
        let for_thread = Arc::clone(&shared);
        (Self { shared, limits }, move || for_thread.run())
    }

    /// Appends records, and waits until they are as durable as the policy requires.
    pub(crate) async fn append(&self, records: &[LogRecord]) -> Result<(), LogError> {
        let taken = match self.try_append(records)? {
            Some(taken) => taken,
            // Boxed, because nearly all appends do not need the timer in this future.
            None => Box::pin(self.append_when_there_is_room(records)).await?,
        };
        let ended = || LogError::Failed("the log writer stopped".into());
        match taken {
            AppendOutcome::Written(outcome) => outcome,
            AppendOutcome::Queued(done) => done.await.unwrap_or_else(|_| Err(ended())),
        }
    }

    /// Ends the segment and continues in the next one. Cancel safe: the switch happens anyway.
    pub(crate) async fn rotate(&self) -> Result<NextSegment, LogError> {
        let switched = self.ask_for_rotation()?;
        switched.await.unwrap_or(Err(LogError::Closed))
    }

    fn ask_for_rotation(
        &self,
    ) -> Result<oneshot::Receiver<Result<NextSegment, LogError>>, LogError> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.shared.state();
        if let Some(ended) = &state.ended {
            return Err(ended.clone());
        }
        state.rotation.get_or_insert_default().waiting.push(sender);
        self.shared.wake_thread(state);
        Ok(receiver)
    }

    pub(crate) const fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// The highest clock bound and GC watermark so far.
    pub(crate) fn marks(&self) -> Watermarks {
        self.shared.state().marks
    }

    /// A function that returns the current end of the log.
    pub(crate) fn end(&self) -> impl Fn() -> Result<WrittenTo, LogError> + Send + use<> {
        let shared = Arc::clone(&self.shared);
        move || {
            let state = shared.state();
            match &state.ended {
                Some(ended) => Err(ended.clone()),
                None => Ok(WrittenTo { number: state.segment.number, bytes: state.valid_bytes }),
            }
        }
    }

    /// Accepts no more appends. The thread writes and syncs the rest, and ends.
    pub(crate) fn close(&self) {
        let mut state = self.shared.state();
        state.ended.get_or_insert(LogError::Closed);
        // The next segment is no longer needed.
        state.rotation = None;
        self.shared.wake_thread(state);
    }

    /// Waits until the log has failed.
    pub(crate) async fn failed(&self) -> LogError {
        let mut failed = self.shared.failed.subscribe();
        match failed.wait_for(Option::is_some).await.map(|error| error.clone()) {
            Ok(Some(error)) => error,
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// The error, if the log has failed.
    pub(crate) fn failure(&self) -> Option<LogError> {
        self.shared.failed.borrow().clone()
    }

    pub(crate) fn stats(&self) -> LogStats {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let (writes, queued, is_full) = {
            let state = self.shared.state();
            (state.writes, state.pending_bytes(), state.reserve.is_short())
        };
        LogStats {
            bytes: load(&self.shared.bytes) + load(&self.shared.older_bytes),
            appended: load(&self.shared.appended),
            syncs: self.shared.syncer.syncs.times(),
            writes,
            queued_bytes: queued as u64,
            unsynced_for: self.unsynced_for(),
            is_full,
        }
    }

    fn unsynced_for(&self) -> Option<Duration> {
        let is_to_be_synced = self.shared.schedule.policy != FsyncPolicy::Never;
        let since = self.shared.state().oldest_unsynced().filter(|_| is_to_be_synced);
        since.map(|since| since.elapsed())
    }

    async fn append_when_there_is_room(
        &self,
        records: &[LogRecord],
    ) -> Result<AppendOutcome, LogError> {
        let deadline = tokio::time::Instant::now() + self.limits.wait;
        loop {
            let room = self.shared.room.notified();
            if let Some(taken) = self.try_append(records)? {
                return Ok(taken);
            }
            if tokio::time::timeout_at(deadline, room).await.is_err() {
                return Err(LogError::Overloaded);
            }
        }
    }

    /// Queues records, and writes them if no other write is in progress. `None` if the queue is full. An append that
    /// is larger than the queue is accepted when the queue is empty.
    fn try_append(&self, records: &[LogRecord]) -> Result<Option<AppendOutcome>, LogError> {
        let needed: usize = records.iter().map(max_encoded_bytes).sum();
        let mut state = self.shared.state();
        if let Some(ended) = &state.ended {
            return Err(ended.clone());
        }
        if records.is_empty() {
            return Ok(Some(AppendOutcome::Written(Ok(()))));
        }
        let now = Instant::now();
        if self.shared.lags(&state, now) {
            drop(state);
            self.shared.warn_fsync_lag();
            return Err(LogError::DurabilityLag);
        }
        if state.queued_bytes() > 0 && state.queued_bytes() + needed > self.limits.bytes {
            state.has_space_waiters = true;
            self.shared.wake_thread(state);
            return Ok(None);
        }
        if state.is_idle()
            && needed <= MAX_INLINE_WRITE_BYTES
            && self.shared.may_write_inline(&state)
        {
            state.queue(records, None);
            let writing = state.take();
            drop(state);
            return Ok(Some(match self.shared.write_inline(writing, now) {
                Ok(Some(pending)) => AppendOutcome::Queued(pending),
                Ok(None) => AppendOutcome::Written(Ok(())),
                Err(error) => AppendOutcome::Written(Err(error)),
            }));
        }
        let (done, waiting) = oneshot::channel();
        state.queue(records, Some(done));
        let is_small = state.pending_bytes() <= MAX_INLINE_WRITE_BYTES;
        if state.thread == WriterThread::BlockedOnDisk
            && is_small
            && self.shared.may_write_inline(&state)
        {
            // Writes what was left for the thread, so that it does not wait for the device.
            let batch = state.has_work().then(|| state.take());
            drop(state);
            if let Some(batch) = batch {
                // All callers are notified, including this one.
                drop(self.shared.write_inline(batch, now));
            }
        } else {
            self.shared.wake_thread(state);
        }
        Ok(Some(AppendOutcome::Queued(waiting)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::append::queue::{SLOW_WRITE, SYNC_AFTER_BYTES};
    use crate::append::rotation::{OpenSegment, Position};
    use crate::files::disk::Disk;
    use crate::files::files::CreateError;
    use crate::files::format::encode;
    use crate::files::reserve::Reserve;
    use futures_util::FutureExt;
    use lally_domain::{Entry, Key, KeyedEntry, NodeId, Timestamp, Value, Version};
    use parking_lot::Mutex;
    use std::io;
    use std::task::{Context, Wake};

    /// A file in memory that can be made to fail.
    #[derive(Default)]
    struct Faulty {
        bytes: Vec<u8>,
        /// Appends fail with this error, after half of the bytes.
        append_error: Option<i32>,
        append_takes: Duration,
        sync_error: bool,
        /// Each sync waits for a token.
        sync_gate: Option<std::sync::mpsc::Receiver<()>>,
        syncs_begun: usize,
        /// The size of the disk in bytes. `None` means that it is unlimited and does not support allocation.
        size: Option<usize>,
        allocated: usize,
        allocations: usize,
    }

    const ENOSPC: i32 = 28;
    const EIO: i32 = 5;
    const EOPNOTSUPP: i32 = 95;

    const SEGMENT: &str = "log/7.log";

    /// The reserve on a small disk, in bytes.
    const SMALL_RESERVE: usize = 1_000;

    fn small_reserve() -> Reserve {
        Reserve::new(0, Some(16 * SMALL_RESERVE as u64))
    }

    impl Disk for Arc<Mutex<Faulty>> {
        fn append(&self, bytes: &[u8]) -> io::Result<()> {
            let mut faulty = self.lock();
            // This simulates a slow disk. The test does not wait for anything.
            std::thread::sleep(faulty.append_takes);
            if let Some(code) = faulty.append_error {
                faulty.bytes.extend_from_slice(&bytes[..bytes.len() / 2]);
                return Err(io::Error::from_raw_os_error(code));
            }
            let end = faulty.bytes.len() + bytes.len();
            if faulty.size.is_some_and(|size| end > size.max(faulty.allocated)) {
                faulty.bytes.extend_from_slice(&bytes[..bytes.len() / 2]);
                return Err(io::Error::from_raw_os_error(ENOSPC));
            }
            faulty.bytes.extend_from_slice(bytes);
            Ok(())
        }

        fn sync(&self) -> io::Result<()> {
            let gate = {
                let mut faulty = self.lock();
                faulty.syncs_begun += 1;
                faulty.sync_gate.take()
            };
            if let Some(gate) = gate {
                gate.recv().unwrap();
                self.lock().sync_gate = Some(gate);
            }
            let failing = self.lock().sync_error;
            if failing { Err(io::Error::from_raw_os_error(EIO)) } else { Ok(()) }
        }

        fn truncate(&self, length: u64) -> io::Result<()> {
            let mut faulty = self.lock();
            faulty.bytes.truncate(usize::try_from(length).unwrap());
            faulty.allocated = faulty.bytes.len();
            Ok(())
        }

        fn allocate(&self, from: u64, to: u64) -> io::Result<()> {
            let mut faulty = self.lock();
            faulty.allocations += 1;
            let (from, to) = (usize::try_from(from).unwrap(), usize::try_from(to).unwrap());
            assert!(from <= faulty.allocated.max(faulty.bytes.len()), "a hole");
            match faulty.size {
                None => Err(io::Error::from_raw_os_error(EOPNOTSUPP)),
                Some(size) if to > size => Err(io::Error::from_raw_os_error(ENOSPC)),
                Some(_) => {
                    faulty.allocated = faulty.allocated.max(to);
                    Ok(())
                }
            }
        }
    }

    /// A segment factory that fails a given number of times before it succeeds.
    #[derive(Default, Clone)]
    struct Next {
        disks: Arc<Mutex<Vec<Arc<Mutex<Faulty>>>>>,
        failures: Arc<Mutex<u32>>,
        /// New segments fail with this error after they got their name.
        unsynced: Arc<Mutex<Option<LogError>>>,
    }

    impl Segments for Next {
        fn begin(&self, number: u64, first_sequence: u64) -> Result<SegmentStart, CreateError> {
            if let Some(error) = &*self.unsynced.lock() {
                return Err(CreateError::NotSynced(error.clone()));
            }
            let mut failures = self.failures.lock();
            if *failures > 0 {
                *failures -= 1;
                return Err(CreateError::NotCreated(LogError::DiskFull));
            }
            let disk = Arc::new(Mutex::new(Faulty::default()));
            self.disks.lock().push(Arc::clone(&disk));
            Ok(SegmentStart { position: at(first_sequence), ..begun_as(number, Box::new(disk)) })
        }
    }

    fn at(next_sequence: u64) -> Position {
        Position { valid_bytes: 0, next_sequence }
    }

    fn begun_as(number: u64, disk: Box<dyn Disk>) -> SegmentStart {
        let segment = OpenSegment { number, path: SEGMENT.into(), disk, salt: 7 };
        SegmentStart { segment, position: at(1), reserve: small_reserve() }
    }

    fn writer(
        disk: Box<dyn Disk>,
        policy: FsyncPolicy,
        queue_bytes: usize,
    ) -> (Writer, impl FnOnce() + Send + 'static) {
        let limits = QueueLimits { bytes: queue_bytes, wait: Duration::from_millis(20) };
        let next = Box::new(Next::default());
        Writer::new(
            begun_as(1, disk),
            PreviousSegments::default(),
            next,
            SyncSchedule::of(policy),
            limits,
        )
    }

    struct Log {
        writer: Arc<Writer>,
        disk: Arc<Mutex<Faulty>>,
        thread: std::thread::JoinHandle<()>,
    }

    fn start(policy: FsyncPolicy, queue_bytes: usize, faulty: Faulty) -> Log {
        let disk = Arc::new(Mutex::new(faulty));
        let (writer, work) = writer(Box::new(Arc::clone(&disk)), policy, queue_bytes);
        let thread = std::thread::spawn(work);
        Log { writer: Arc::new(writer), disk, thread }
    }

    fn record(n: u64) -> LogRecord {
        LogRecord::ClockBound(Timestamp::from_nanos(n))
    }

    /// The encoded records, numbered from 1.
    fn encoded(records: &[LogRecord]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (sequence, record) in (1..).zip(records) {
            encode(record, sequence, 7, &mut bytes);
        }
        bytes
    }

    /// The first two records, as one append.
    fn encoded_pair() -> Vec<u8> {
        use crate::files::format;
        let mut bytes = encoded(&[record(1)]);
        format::set_continues(&mut bytes);
        format::number(&mut bytes, 1, 7);
        encode(&record(2), 2, 7, &mut bytes);
        bytes
    }

    #[tokio::test]
    async fn acknowledged_appends_are_in_file() {
        for policy in [FsyncPolicy::Always, FsyncPolicy::EverySec, FsyncPolicy::Never] {
            let log = start(policy, 1 << 20, Faulty::default());
            for n in 0..10 {
                log.writer.append(&[record(n)]).await.unwrap();
                let expected: Vec<_> = (0..=n).map(record).collect();
                assert_eq!(log.disk.lock().bytes, encoded(&expected));
            }
            log.writer.close();
            log.thread.join().unwrap();
            let stats = log.writer.stats();
            assert_eq!(stats.appended, 10);
            assert_eq!(stats.syncs.count(), if policy == FsyncPolicy::Always { 10 } else { 1 });
        }
    }

    #[test]
    fn everysec_syncs_early_after_much_data() {
        let version = Version::new(Timestamp::ZERO, NodeId::new(1));
        let entry = Entry::live(version, Value::binary(&vec![0; SYNC_AFTER_BYTES / 256]));
        let large = [LogRecord::Write(KeyedEntry::new(Key::new("k").unwrap(), entry))];
        for policy in [FsyncPolicy::EverySec, FsyncPolicy::Never] {
            let disk = Arc::new(Mutex::new(Faulty::default()));
            let (writer, _work) = writer(Box::new(disk), policy, 1 << 20);
            for _ in 0..256 {
                assert!(!writer.shared.state().sync_is_urgent());
                // On a busy machine, a write can be slow. Then the next one would be left to the thread.
                writer.shared.state().slow_until = None;
                writer.shared.state().unsynced_since = None;
                writer.try_append(&large).unwrap();
            }
            let mut state = writer.shared.state();
            assert_eq!(state.has_other_work(), policy == FsyncPolicy::EverySec);
            state.begin_sync();
            assert!(!state.sync_is_urgent());
        }
    }

    #[tokio::test]
    async fn append_writes_inline_unless_policy_is_always() {
        for policy in [FsyncPolicy::EverySec, FsyncPolicy::Never, FsyncPolicy::Always] {
            let disk = Arc::new(Mutex::new(Faulty::default()));
            // Without its thread.
            let (writer, _work) = writer(Box::new(Arc::clone(&disk)), policy, 1 << 20);
            let taken = writer.try_append(&[record(1)]).unwrap().unwrap();
            let written = matches!(taken, AppendOutcome::Written(Ok(())));
            assert_eq!(written, policy != FsyncPolicy::Always);
            let expected = if written { encoded(&[record(1)]) } else { Vec::new() };
            assert_eq!(disk.lock().bytes, expected);
        }
    }

    #[tokio::test]
    async fn writer_thread_takes_over_after_slow_write() {
        // A slower disk gives this test more time before appends write by themselves again.
        let slow = Faulty { append_takes: 40 * SLOW_WRITE, ..Faulty::default() };
        let disk = Arc::new(Mutex::new(slow));
        let (writer, work) = writer(Box::new(Arc::clone(&disk)), FsyncPolicy::Never, 1 << 20);
        writer.append(&[record(1)]).await.unwrap();
        let Some(AppendOutcome::Queued(second)) = writer.try_append(&[record(2)]).unwrap() else {
            panic!("written by the one who appends")
        };
        let thread = std::thread::spawn(work);
        second.await.unwrap().unwrap();
        assert_eq!(disk.lock().bytes, encoded(&[record(1), record(2)]));
        writer.close();
        thread.join().unwrap();
    }

    #[tokio::test]
    async fn appends_after_slow_write_do_not_wait_for_running_sync() {
        let (open, gate) = std::sync::mpsc::sync_channel(64);
        let schedule =
            SyncSchedule { every: Duration::ZERO, ..SyncSchedule::of(FsyncPolicy::EverySec) };
        let (append_takes, sync_gate) = (40 * SLOW_WRITE, Some(gate));
        let slow = Faulty { append_takes, sync_gate, ..Faulty::default() };
        let log = start_with(&Next::default(), schedule, slow);
        log.writer.append(&[record(1)]).await.unwrap();
        while log.disk.lock().syncs_begun == 0 {
            tokio::task::yield_now().await;
        }
        log.disk.lock().append_takes = Duration::ZERO;
        log.writer.append(&[record(2)]).await.unwrap();
        assert_eq!(log.disk.lock().bytes, encoded(&[record(1), record(2)]));
        assert_eq!(log.writer.stats().syncs.count(), 0);
        for _ in 0..2 {
            open.send(()).unwrap();
        }
    }

    #[tokio::test]
    async fn queued_appends_do_not_wait_for_running_sync() {
        let (open, gate) = std::sync::mpsc::sync_channel(64);
        let schedule =
            SyncSchedule { every: Duration::ZERO, ..SyncSchedule::of(FsyncPolicy::EverySec) };
        let (append_takes, sync_gate) = (40 * SLOW_WRITE, Some(gate));
        let disk = Arc::new(Mutex::new(Faulty { append_takes, sync_gate, ..Faulty::default() }));
        let limits = QueueLimits { bytes: 1 << 20, wait: Duration::from_millis(20) };
        let (begun, next) = (begun_as(1, Box::new(Arc::clone(&disk))), Box::new(Next::default()));
        let (writer, work) =
            Writer::new(begun, PreviousSegments::default(), next, schedule, limits);
        writer.append(&[record(1)]).await.unwrap();
        let Some(AppendOutcome::Queued(second)) = writer.try_append(&[record(2)]).unwrap() else {
            panic!("written by the one who appends")
        };
        disk.lock().append_takes = Duration::ZERO;
        let thread = std::thread::spawn(work);
        while disk.lock().syncs_begun == 0 {
            tokio::task::yield_now().await;
        }
        writer.append(&[record(3)]).await.unwrap();
        assert_eq!(second.now_or_never(), Some(Ok(Ok(()))));
        assert_eq!(disk.lock().bytes, encoded(&[record(1), record(2), record(3)]));
        open.send(()).unwrap();
        open.send(()).unwrap();
        writer.close();
        thread.join().unwrap();
    }

    #[tokio::test]
    async fn concurrent_appends_share_one_sync() {
        let (open, gate) = std::sync::mpsc::sync_channel(64);
        let faulty = Faulty { sync_gate: Some(gate), ..Faulty::default() };
        let log = start(FsyncPolicy::Always, 1 << 20, faulty);
        let appends: Vec<_> = (0..64)
            .map(|n| {
                let writer = Arc::clone(&log.writer);
                async move { writer.append(&[record(n)]).await }
            })
            .collect();
        // All must be queued before the first sync ends.
        let opening = async {
            for _ in 0..64 {
                open.send(()).unwrap();
            }
        };
        let all = futures_util::future::join_all(appends);
        let (outcomes, ()) = futures_util::future::join(all, opening).await;
        assert!(outcomes.iter().all(Result::is_ok));
        assert!(log.writer.stats().syncs.count() <= 3, "{:?}", log.writer.stats());
    }

    #[tokio::test]
    async fn write_to_full_disk_is_rolled_back_and_log_continues() {
        let log = start(FsyncPolicy::Never, 1 << 20, Faulty::default());
        log.writer.append(&[record(1)]).await.unwrap();
        log.disk.lock().append_error = Some(ENOSPC);
        for _ in 0..3 {
            assert_eq!(log.writer.append(&[record(2), record(3)]).await, Err(LogError::DiskFull));
            assert_eq!(log.disk.lock().bytes, encoded(&[record(1)]));
        }
        log.disk.lock().append_error = None;
        log.writer.append(&[record(4)]).await.unwrap();
        assert_eq!(log.disk.lock().bytes, encoded(&[record(1), record(4)]));
        assert_eq!(log.writer.failure(), None);
    }

    fn write(n: u64, text: Option<&str>) -> LogRecord {
        let version = Version::new(Timestamp::from_nanos(n), NodeId::new(1));
        let value = text.map(Value::new);
        let entry = value.map_or_else(|| Entry::tombstone(version), |v| Entry::live(version, v));
        LogRecord::Write(KeyedEntry::new(Key::new("k").unwrap(), entry))
    }

    fn value(n: u64) -> LogRecord {
        write(n, Some(&"v".repeat(100)))
    }

    fn removal(n: u64) -> LogRecord {
        write(n, None)
    }

    /// Writes values until one is refused. Returns those that were accepted.
    async fn fill(log: &Log) -> Vec<LogRecord> {
        let mut taken = Vec::new();
        loop {
            let next = value(taken.len() as u64);
            match log.writer.append(std::slice::from_ref(&next)).await {
                Ok(()) => taken.push(next),
                Err(error) => {
                    assert_eq!(error, LogError::DiskFull);
                    return taken;
                }
            }
        }
    }

    #[tokio::test]
    async fn only_deletes_and_clock_bounds_may_use_reserve() {
        for policy in [FsyncPolicy::Always, FsyncPolicy::EverySec] {
            let size = 5_000;
            let log = start(policy, 1 << 20, Faulty { size: Some(size), ..Faulty::default() });
            let mut taken = fill(&log).await;
            let end = log.disk.lock().bytes.len();
            assert!(end + SMALL_RESERVE <= size && end + SMALL_RESERVE + 200 > size, "{end}");
            for n in 100..105 {
                for record in [removal(n), record(n)] {
                    log.writer.append(std::slice::from_ref(&record)).await.unwrap();
                    taken.push(record);
                }
                // Not even a value that would fit into the reserve.
                assert_eq!(log.writer.append(&[value(n)]).await, Err(LogError::DiskFull));
                let mixed = [removal(n), value(n)];
                assert_eq!(log.writer.append(&mixed).await, Err(LogError::DiskFull));
            }
            assert_eq!(log.disk.lock().bytes, encoded(&taken));
            // The reserve must be full again before a value is accepted.
            log.disk.lock().size = Some(size + 500);
            assert_eq!(log.writer.append(&[value(200)]).await, Err(LogError::DiskFull));
            log.disk.lock().size = Some(2 * size);
            log.writer.append(&[value(200)]).await.unwrap();
            taken.push(value(200));
            let disk = log.disk.lock();
            assert_eq!(disk.bytes, encoded(&taken));
            assert!(disk.allocated >= disk.bytes.len() + SMALL_RESERVE);
        }
    }

    #[tokio::test]
    async fn exhausted_reserve_rejects_deletes_cleanly() {
        let faulty = Faulty { size: Some(3_000), ..Faulty::default() };
        let log = start(FsyncPolicy::Never, 1 << 20, faulty);
        let mut taken = fill(&log).await;
        loop {
            let next = removal(100);
            match log.writer.append(std::slice::from_ref(&next)).await {
                Ok(()) => taken.push(next),
                Err(error) => break assert_eq!(error, LogError::DiskFull),
            }
        }
        assert_eq!(log.disk.lock().bytes, encoded(&taken));
        assert_eq!(log.writer.append(&[removal(101)]).await, Err(LogError::DiskFull));
        log.disk.lock().size = Some(10_000);
        log.writer.append(&[removal(102)]).await.unwrap();
        log.writer.append(&[value(103)]).await.unwrap();
        taken.extend([removal(102), value(103)]);
        let disk = log.disk.lock();
        assert_eq!(disk.bytes, encoded(&taken));
        assert!(disk.allocated >= disk.bytes.len() + SMALL_RESERVE);
    }

    #[tokio::test]
    async fn rejected_value_does_not_fail_delete_in_same_batch() {
        // There is no space for any value. The reserve was allocated when the log was opened.
        let faulty =
            Faulty { size: Some(SMALL_RESERVE), allocated: SMALL_RESERVE, ..Faulty::default() };
        let disk = Arc::new(Mutex::new(faulty));
        let (writer, work) = writer(Box::new(Arc::clone(&disk)), FsyncPolicy::Always, 1 << 20);
        // This is one batch, because the thread does not run yet.
        let appends =
            [vec![value(1)], vec![removal(2)], vec![removal(3), value(3)], vec![record(4)]];
        let queued: Vec<_> = appends
            .iter()
            .map(|records| match writer.try_append(records).unwrap().unwrap() {
                AppendOutcome::Queued(done) => done,
                AppendOutcome::Written(_) => panic!("written before there is a thread"),
            })
            .collect();
        let thread = std::thread::spawn(work);
        let full = Err(LogError::DiskFull);
        let mut outcomes = Vec::new();
        for done in queued {
            outcomes.push(done.await.unwrap());
        }
        assert_eq!(outcomes, [full.clone(), Ok(()), full, Ok(())]);
        assert_eq!(disk.lock().bytes, encoded(&[removal(2), record(4)]));
        writer.append(&[removal(5)]).await.unwrap();
        assert_eq!(disk.lock().bytes, encoded(&[removal(2), record(4), removal(5)]));
        assert_eq!(writer.stats().appended, 3);
        writer.close();
        thread.join().unwrap();
    }

    #[tokio::test]
    async fn reserve_is_restored_after_rolled_back_write() {
        let faulty = Faulty { size: Some(1 << 20), ..Faulty::default() };
        let log = start(FsyncPolicy::Never, 1 << 20, faulty);
        log.writer.append(&[value(1)]).await.unwrap();
        log.disk.lock().append_error = Some(ENOSPC);
        assert_eq!(log.writer.append(&[value(2)]).await, Err(LogError::DiskFull));
        let disk = log.disk.lock();
        assert_eq!(disk.allocated, disk.bytes.len() + SMALL_RESERVE);
    }

    #[tokio::test]
    async fn allocation_is_infrequent_and_stops_if_unsupported() {
        for (size, most) in [(Some(1 << 20), 17), (None, 1)] {
            let log = start(FsyncPolicy::Never, 1 << 20, Faulty { size, ..Faulty::default() });
            for n in 0..100 {
                log.writer.append(&[value(n)]).await.unwrap();
            }
            let disk = log.disk.lock();
            assert!((1..=most).contains(&disk.allocations), "{size:?}: {}", disk.allocations);
        }
    }

    /// A waker that appends as soon as it is woken, and stores the error of that append.
    struct Follows(Arc<Writer>, Mutex<Option<LogError>>);

    impl Wake for Follows {
        fn wake(self: Arc<Self>) {
            *self.1.lock() = self.0.try_append(&[record(3)]).err();
        }
    }

    /// The log must fail before callers are notified. Otherwise a new append would follow an incomplete write, and be
    /// lost at the next start.
    #[tokio::test]
    async fn log_fails_before_callers_see_write_error() {
        let slow = Faulty { append_takes: 40 * SLOW_WRITE, ..Faulty::default() };
        let disk = Arc::new(Mutex::new(slow));
        let (writer, work) = writer(Box::new(Arc::clone(&disk)), FsyncPolicy::Never, 1 << 20);
        writer.append(&[record(1)]).await.unwrap();
        let Some(AppendOutcome::Queued(mut second)) = writer.try_append(&[record(2)]).unwrap()
        else {
            panic!("written by the one who appends")
        };
        disk.lock().append_error = Some(EIO);
        let follows = Arc::new(Follows(Arc::new(writer), Mutex::default()));
        let waker = Arc::clone(&follows).into();
        assert!(second.poll_unpin(&mut Context::from_waker(&waker)).is_pending());
        work();
        assert!(matches!(second.await, Ok(Err(LogError::Failed(_)))));
        assert!(matches!(*follows.1.lock(), Some(LogError::Failed(_))));
    }

    #[tokio::test]
    async fn write_or_sync_error_fails_log_permanently() {
        for (append_error, sync_error) in [(Some(EIO), false), (None, true)] {
            let faulty = Faulty { append_error, sync_error, ..Faulty::default() };
            let log = start(FsyncPolicy::Always, 1 << 20, faulty);
            let failed = log.writer.append(&[record(1)]).await.unwrap_err();
            assert!(matches!(failed, LogError::Failed(_)), "{failed}");
            assert_eq!(log.writer.failed().await, failed);
            *log.disk.lock() = Faulty::default();
            assert_eq!(log.writer.append(&[record(2)]).await, Err(failed));
            log.thread.join().unwrap();
            assert_eq!(log.writer.stats().appended, 0);
        }
    }

    struct Panicking;

    impl Disk for Panicking {
        fn append(&self, _: &[u8]) -> io::Result<()> {
            // Does not call the panic hook, which would print.
            std::panic::resume_unwind(Box::new("on purpose"))
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }

        fn truncate(&self, _: u64) -> io::Result<()> {
            Ok(())
        }

        fn allocate(&self, _: u64, _: u64) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn writer_thread_panic_fails_log_and_wakes_callers() {
        let (writer, work) = writer(Box::new(Panicking), FsyncPolicy::Always, 1 << 20);
        let thread = std::thread::spawn(work);
        assert!(writer.append(&[record(1)]).await.is_err());
        assert!(matches!(writer.failed().await, LogError::Failed(_)));
        assert!(matches!(writer.append(&[record(2)]).await, Err(LogError::Failed(_))));
        assert!(thread.join().is_err());
    }

    #[tokio::test]
    async fn fsync_lag_rejects_appends_only_with_everysec() {
        let now = |policy| SyncSchedule { every: Duration::ZERO, lag_max: Duration::ZERO, policy };
        let (open, gate) = std::sync::mpsc::sync_channel(64);
        let faulty = Faulty { sync_gate: Some(gate), ..Faulty::default() };
        let log = start_with(&Next::default(), now(FsyncPolicy::EverySec), faulty);
        log.writer.append(&[record(1)]).await.unwrap();
        for refused in [[record(2)], [value(2)], [removal(2)]] {
            assert_eq!(log.writer.append(&refused).await, Err(LogError::DurabilityLag));
            assert!(log.writer.stats().unsynced_for.is_some());
        }
        open.send(()).unwrap();
        while log.writer.stats().unsynced_for.is_some() {
            tokio::task::yield_now().await;
        }
        log.writer.append(&[record(3)]).await.unwrap();
        assert_eq!(log.disk.lock().bytes, encoded(&[record(1), record(3)]));
        open.send(()).unwrap();

        for policy in [FsyncPolicy::Always, FsyncPolicy::Never] {
            let log = start_with(&Next::default(), now(policy), Faulty::default());
            for n in 0..3 {
                log.writer.append(&[record(n)]).await.unwrap();
                assert_eq!(log.writer.stats().unsynced_for, None);
            }
        }
    }

    /// A log whose syncs each wait for a token, with a write that ended when syncs were too far behind. Also returns
    /// the pending acknowledgement.
    async fn with_a_late_write() -> (Log, std::sync::mpsc::SyncSender<()>, Acknowledged) {
        let (open, gate) = std::sync::mpsc::sync_channel(64);
        let (policy, lag_max) = (FsyncPolicy::EverySec, Duration::from_millis(500));
        let schedule = SyncSchedule { policy, every: Duration::from_secs(3_600), lag_max };
        let faulty = Faulty { sync_gate: Some(gate), ..Faulty::default() };
        let log = start_with(&Next::default(), schedule, faulty);
        log.writer.append(&[record(1)]).await.unwrap();
        assert_eq!(log.disk.lock().syncs_begun, 0);
        log.disk.lock().append_takes = Duration::from_millis(600);
        let writer = Arc::clone(&log.writer);
        let mut late: Acknowledged = Box::pin(async move { writer.append(&[record(2)]).await });
        // The caller's thread does not wait for the device.
        assert_eq!(late.as_mut().now_or_never(), None);
        while log.disk.lock().syncs_begun == 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(late.as_mut().now_or_never(), None);
        assert_eq!(log.writer.append(&[record(3)]).await, Err(LogError::DurabilityLag));
        (log, open, late)
    }

    type Acknowledged = futures_util::future::BoxFuture<'static, Result<(), LogError>>;

    #[tokio::test]
    async fn write_finishing_during_fsync_lag_is_acknowledged_after_sync() {
        let (log, open, late) = with_a_late_write().await;
        open.send(()).unwrap();
        assert_eq!(late.await, Ok(()));
        log.writer.append(&[record(3)]).await.unwrap();
        assert_eq!(log.disk.lock().bytes, encoded(&[record(1), record(2), record(3)]));
        open.send(()).unwrap();
    }

    #[tokio::test]
    async fn write_awaiting_sync_fails_if_sync_fails() {
        let (log, open, late) = with_a_late_write().await;
        log.disk.lock().sync_error = true;
        open.send(()).unwrap();
        assert!(matches!(late.await, Err(LogError::Failed(_))));
    }

    #[tokio::test]
    async fn write_awaiting_sync_is_acknowledged_on_close() {
        let (log, open, late) = with_a_late_write().await;
        log.writer.close();
        open.send(()).unwrap();
        assert_eq!(late.await, Ok(()));
        log.thread.join().unwrap();
    }

    #[tokio::test]
    async fn full_queue_times_out_appends_until_it_drains() {
        let (open, gate) = std::sync::mpsc::sync_channel(64);
        let faulty = Faulty { sync_gate: Some(gate), ..Faulty::default() };
        let log = start(FsyncPolicy::Always, 100, faulty);
        let records = [record(1)];
        let first = log.writer.append(&records);
        let rest = async {
            while log.disk.lock().syncs_begun == 0 {
                tokio::task::yield_now().await;
            }
            assert_eq!(log.writer.append(&[record(2)]).await, Err(LogError::Overloaded));
            open.send(()).unwrap();
            open.send(()).unwrap();
            log.writer.append(&[record(3)]).await.unwrap();
        };
        let (first, ()) = futures_util::future::join(first, rest).await;
        first.unwrap();
        let expected = encoded(&[record(1), record(3)]);
        assert_eq!(log.disk.lock().bytes, expected);
    }

    #[tokio::test]
    async fn empty_queue_accepts_oversized_append() {
        let log = start(FsyncPolicy::Never, 10, Faulty::default());
        log.writer.append(&[record(1), record(2)]).await.unwrap();
        assert_eq!(log.disk.lock().bytes, encoded_pair());
    }

    #[tokio::test]
    async fn close_flushes_queue_and_rejects_further_appends() {
        let log = start(FsyncPolicy::Never, 1 << 20, Faulty::default());
        log.writer.append(&[record(1)]).await.unwrap();
        log.writer.close();
        log.writer.close();
        assert_eq!(log.writer.append(&[record(2)]).await, Err(LogError::Closed));
        log.thread.join().unwrap();
        assert_eq!(log.writer.stats().syncs.count(), 1);
    }

    fn start_with(next: &Next, schedule: SyncSchedule, faulty: Faulty) -> Log {
        let disk = Arc::new(Mutex::new(faulty));
        let limits = QueueLimits { bytes: 1 << 20, wait: Duration::from_millis(20) };
        let begun = begun_as(1, Box::new(Arc::clone(&disk)));
        let next = Box::new(next.clone());
        let (writer, work) =
            Writer::new(begun, PreviousSegments::default(), next, schedule, limits);
        Log { writer: Arc::new(writer), disk, thread: std::thread::spawn(work) }
    }

    #[tokio::test]
    async fn rotation_syncs_segment_and_continues_in_next() {
        for policy in [FsyncPolicy::Always, FsyncPolicy::EverySec, FsyncPolicy::Never] {
            let next = Next::default();
            let log = start_with(&next, SyncSchedule::of(policy), Faulty::default());
            log.writer.append(&[record(1), record(2)]).await.unwrap();
            let before = log.writer.stats().syncs.count();
            let switched = log.writer.rotate().await.unwrap();
            let older_bytes = encoded(&[record(1), record(2)]).len() as u64;
            assert_eq!(switched, NextSegment { number: 2, first_sequence: 3, older_bytes });
            assert!(log.writer.stats().syncs.count() >= before + 2);
            log.writer.append(&[record(3)]).await.unwrap();
            assert_eq!(log.disk.lock().bytes, encoded_pair());
            let mut expected = Vec::new();
            encode(&record(3), 3, 7, &mut expected);
            let second = Arc::clone(&next.disks.lock()[0]);
            assert_eq!(second.lock().bytes, expected);
            let bytes = encoded(&[record(1), record(2)]).len() + expected.len();
            assert_eq!(log.writer.stats().bytes, bytes as u64);
            log.writer.close();
            log.thread.join().unwrap();
        }
    }

    #[tokio::test]
    async fn failed_segment_creation_keeps_current_segment() {
        let next = Next::default();
        *next.failures.lock() = 1;
        let log = start_with(&next, SyncSchedule::of(FsyncPolicy::EverySec), Faulty::default());
        log.writer.append(&[record(1)]).await.unwrap();
        assert_eq!(log.writer.rotate().await, Err(LogError::DiskFull));
        log.writer.append(&[record(2)]).await.unwrap();
        assert_eq!(log.disk.lock().bytes, encoded(&[record(1), record(2)]));
        log.writer.rotate().await.unwrap();
        log.writer.append(&[record(3)]).await.unwrap();
        assert_eq!(log.disk.lock().bytes, encoded(&[record(1), record(2)]));
    }

    #[tokio::test]
    async fn sync_error_during_rotation_fails_log() {
        let faulty = Faulty { sync_error: true, ..Faulty::default() };
        let log = start_with(&Next::default(), SyncSchedule::of(FsyncPolicy::Never), faulty);
        log.writer.append(&[record(1)]).await.unwrap();
        let failed = log.writer.rotate().await.unwrap_err();
        assert!(matches!(failed, LogError::Failed(_)), "{failed}");
        assert_eq!(log.writer.append(&[record(2)]).await, Err(failed));
    }

    /// After a power cut, there may be the next segment without the latest writes to the one before, or the other way
    /// round.
    #[tokio::test]
    async fn directory_sync_error_during_rotation_fails_log() {
        let next = Next::default();
        let unsynced = LogError::Failed("log: sync: the disk fails".into());
        *next.unsynced.lock() = Some(unsynced.clone());
        let log = start_with(&next, SyncSchedule::of(FsyncPolicy::EverySec), Faulty::default());
        log.writer.append(&[record(1)]).await.unwrap();
        assert_eq!(log.writer.rotate().await, Err(unsynced.clone()));
        assert_eq!(log.writer.append(&[record(2)]).await, Err(unsynced.clone()));
        assert_eq!(log.writer.failed().await, unsynced);
    }

    #[tokio::test]
    async fn log_failure_names_file() {
        let sync = Faulty { sync_error: true, ..Faulty::default() };
        let write = Faulty { append_error: Some(EIO), ..Faulty::default() };
        for faulty in [sync, write] {
            let log = start(FsyncPolicy::Always, 1 << 20, faulty);
            let failed = log.writer.append(&[record(1)]).await.unwrap_err();
            assert!(failed.to_string().contains(SEGMENT), "{failed}");
        }
    }

    #[tokio::test]
    async fn appends_during_rotation_go_to_next_segment() {
        let (open, gate) = std::sync::mpsc::sync_channel(64);
        let faulty = Faulty { sync_gate: Some(gate), ..Faulty::default() };
        let next = Next::default();
        let log = start_with(&next, SyncSchedule::of(FsyncPolicy::Never), faulty);
        log.writer.append(&[record(1)]).await.unwrap();
        let records = [record(2)];
        let rotating = async {
            let switched = log.writer.rotate().await.unwrap();
            assert_eq!(switched.first_sequence, 2);
        };
        let appending = async {
            // Waits until the rotation has begun.
            while log.disk.lock().syncs_begun == 0 {
                tokio::task::yield_now().await;
            }
            let append = log.writer.append(&records);
            let opening = async {
                open.send(()).unwrap();
                open.send(()).unwrap();
            };
            let (appended, ()) = futures_util::future::join(append, opening).await;
            appended.unwrap();
        };
        futures_util::future::join(rotating, appending).await;
        assert_eq!(log.disk.lock().bytes, encoded(&[record(1)]));
        let second = Arc::clone(&next.disks.lock()[0]);
        assert!(!second.lock().bytes.is_empty());
    }
}
