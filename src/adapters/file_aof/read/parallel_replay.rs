//! `ParallelReplay`: a replay on all cores.
//!
//! One thread reads, verifies and decodes records. Others apply them, each for its share of the keys, so that records
//! of one key keep their order. Records are handed over in batches, and only a few batches wait. So reading faster
//! than applying does not take more memory. A flush and a GC watermark that is cancelled concern all keys, so everything
//! before them is applied first.

use std::hash::BuildHasher;
use std::num::NonZero;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use lally_domain::{InternalKey, Key, Timestamp};
use lally_ports::{LogError, LogRecord, ReplayVisitor};
use rapidhash::fast::SeedableState;

use crate::files::format::max_encoded_bytes;

/// Maximum number of threads that apply records. More would only wait for the reader.
const MAX_THREADS: usize = 4;

/// A batch is handed over when it reaches one of these limits.
const BATCH_RECORDS: usize = 512;
const BATCH_BYTES: usize = 1 << 20;

/// How many batches can wait for a thread.
const WAITING_BATCHES: usize = 4;

pub(crate) struct ParallelReplay {
    /// The visitor for records without a key. It gets all records if there are no worker threads.
    visitor: Box<dyn ReplayVisitor>,
    workers: Vec<Worker>,
    hasher: SeedableState<'static>,
    /// Set while the worker threads are stopped.
    paused: Option<Pause>,
    /// The first error of a worker thread that has finished, if any.
    outcome: Result<(), LogError>,
}

#[derive(Clone, Copy)]
struct Pause {
    /// How many worker threads there were.
    threads: usize,
    /// After how many records they start again.
    records_left: usize,
}

/// A worker thread, and the batch that is being collected for it.
struct Worker {
    batch: Vec<LogRecord>,
    bytes: usize,
    batches: SyncSender<Vec<LogRecord>>,
    thread: JoinHandle<()>,
}

impl ParallelReplay {
    /// Starts threads, if the visitor supports that.
    pub(crate) fn start(visitor: Box<dyn ReplayVisitor>) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self::with_threads(visitor, cores.min(MAX_THREADS))
    }

    fn with_threads(visitor: Box<dyn ReplayVisitor>, threads: usize) -> Self {
        let mut replay = Self {
            visitor,
            workers: Vec::new(),
            hasher: SeedableState::random(),
            paused: None,
            outcome: Ok(()),
        };
        replay.start_threads(threads);
        replay
    }

    fn start_threads(&mut self, count: usize) {
        // With one core, or if no threads can be started, the reader applies the records itself.
        let count = if count > 1 { count } else { 0 };
        self.workers = (0..count).map_while(|_| Worker::start(self.visitor.another()?)).collect();
    }

    /// Adds the next record.
    pub(crate) fn visit(&mut self, record: LogRecord) {
        let is_flush =
            |key: &Key| matches!(InternalKey::of(key.as_bytes()), Some(InternalKey::Flush(_)));
        if matches!(record, LogRecord::GcWatermark(Timestamp::ZERO))
            || key_of(&record).is_some_and(is_flush)
        {
            // Such records often come in a row, and starting threads takes time.
            let threads = self.paused.map_or(self.workers.len(), |pause| pause.threads);
            self.wait_for_threads();
            self.paused = Some(Pause { threads, records_left: BATCH_RECORDS });
        } else if let Some(Pause { threads, records_left }) = self.paused.take() {
            match records_left.checked_sub(1) {
                Some(records_left) => self.paused = Some(Pause { threads, records_left }),
                None => self.start_threads(threads),
            }
        }
        if matches!(record, LogRecord::GcWatermark(_)) {
            self.workers.iter_mut().for_each(|share| share.add(record.clone()));
        }
        let share = match key_of(&record) {
            Some(key) => {
                // The result is less than the number of threads, so it fits.
                // Parts go to the same thread as their key, whose entries may supersede them.
                let share =
                    self.hasher.hash_one(key.as_bytes()).checked_rem(self.workers.len() as u64);
                share.and_then(|share| self.workers.get_mut(usize::try_from(share).ok()?))
            }
            None => None,
        };
        match share {
            Some(share) => share.add(record),
            None => self.visitor.visit(record),
        }
    }

    /// Waits until all records are applied.
    ///
    /// # Errors
    /// If a visitor has panicked.
    pub(crate) fn finish(mut self) -> Result<(), LogError> {
        self.wait_for_threads();
        self.outcome
    }

    fn wait_for_threads(&mut self) {
        for share in std::mem::take(&mut self.workers) {
            let outcome = share.finish();
            self.outcome = std::mem::replace(&mut self.outcome, Ok(())).and(outcome);
        }
    }
}

impl Worker {
    /// Starts a worker thread. `None` if no thread can be started.
    fn start(visitor: Box<dyn ReplayVisitor>) -> Option<Self> {
        let (batches, incoming) = sync_channel(WAITING_BATCHES);
        let work = move || apply_batches(visitor, &incoming);
        let thread = std::thread::Builder::new().name("lally-replay".into()).spawn(work).ok()?;
        Some(Self { batch: Vec::new(), bytes: 0, batches, thread })
    }

    fn add(&mut self, record: LogRecord) {
        self.bytes += max_encoded_bytes(&record);
        self.batch.push(record);
        if self.batch.len() >= BATCH_RECORDS || self.bytes >= BATCH_BYTES {
            self.send_batch();
        }
    }

    fn send_batch(&mut self) {
        let next = Vec::with_capacity(BATCH_RECORDS);
        self.bytes = 0;
        // This fails if the thread has panicked. `finish` reports that.
        self.batches.send(std::mem::replace(&mut self.batch, next)).ok();
    }

    fn finish(mut self) -> Result<(), LogError> {
        self.send_batch();
        drop(self.batches);
        let panicked = |_| LogError::Failed("a replay thread panicked".into());
        self.thread.join().map_err(panicked)
    }
}

fn apply_batches(mut visitor: Box<dyn ReplayVisitor>, incoming: &Receiver<Vec<LogRecord>>) {
    for batch in incoming {
        for record in batch {
            visitor.visit(record);
        }
    }
}

const fn key_of(record: &LogRecord) -> Option<&Key> {
    match record {
        LogRecord::Write(write) => Some(&write.key),
        LogRecord::Expunged { key, .. } | LogRecord::Restamped { key, .. } => Some(key),
        LogRecord::ClockBound(_) | LogRecord::GcWatermark(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::{Entry, KeyedEntry, NodeId, Timestamp, Version};
    use parking_lot::Mutex;
    use std::collections::HashMap;
    use std::sync::Arc;
    use std::thread::ThreadId;

    /// A visitor that notes which thread got which record.
    #[derive(Clone, Default)]
    struct Seen {
        records: Arc<Mutex<Vec<(ThreadId, LogRecord)>>>,
        panics: bool,
    }

    impl ReplayVisitor for Seen {
        fn visit(&mut self, record: LogRecord) {
            assert!(!self.panics, "as told");
            self.records.lock().push((std::thread::current().id(), record));
        }

        fn another(&self) -> Option<Box<dyn ReplayVisitor>> {
            Some(Box::new(self.clone()))
        }
    }

    fn version(time: u64) -> Version {
        Version::new(Timestamp::from_nanos(time), NodeId::new(1))
    }

    fn write(key: u64, time: u64) -> LogRecord {
        let key = Key::new(key.to_string()).unwrap();
        let key =
            if time.is_multiple_of(2) { key } else { key.with_member(time.to_string()).unwrap() };
        match time % 3 {
            0 => LogRecord::Expunged { key, version: version(time) },
            _ => LogRecord::Write(KeyedEntry::new(key, Entry::tombstone(version(time)))),
        }
    }

    fn replay(threads: usize, records: &[LogRecord]) -> Vec<(ThreadId, LogRecord)> {
        let seen = Seen::default();
        let mut fanout = ParallelReplay::with_threads(Box::new(seen.clone()), threads);
        for record in records {
            fanout.visit(record.clone());
        }
        fanout.finish().unwrap();
        Arc::into_inner(seen.records).unwrap().into_inner()
    }

    #[test]
    fn records_of_one_key_are_applied_once_in_order_by_one_thread() {
        let mut records: Vec<_> = (0..5_000).map(|n| write(n % 97, n)).collect();
        records.insert(2_500, LogRecord::GcWatermark(Timestamp::from_nanos(5)));
        for threads in [1, 2, 4] {
            let seen = replay(threads, &records);
            // Each thread gets the GC watermark, at its place.
            for (place, (thread, _)) in
                seen.iter().enumerate().filter(|(_, it)| it.1 == records[2_500])
            {
                let of_thread = seen.iter().enumerate().filter(|(_, it)| it.0 == *thread);
                for (other, (_, record)) in of_thread {
                    assert_eq!(other < place, records[..2_500].contains(record));
                }
            }
            assert_eq!(seen.len(), records.len() + if threads == 1 { 0 } else { threads });
            // Members are with their key.
            let of = |record| key_of(record).map(Key::whole);
            let mut by_key: HashMap<_, Vec<_>> = HashMap::new();
            for (thread, record) in &seen {
                by_key.entry(of(record)).or_default().push((thread, record));
            }
            for (key, seen) in by_key.into_iter().filter(|(key, _)| key.is_some()) {
                assert!(seen.iter().all(|(thread, _)| *thread == seen[0].0), "{key:?}");
                let expected = records.iter().filter(|record| of(record) == key);
                assert!(seen.iter().map(|(_, record)| *record).eq(expected), "{key:?}");
            }
            let mut used: Vec<_> = seen.iter().map(|(thread, _)| *thread).collect();
            used.sort_unstable_by_key(|thread| format!("{thread:?}"));
            used.dedup();
            // One more visitor gets the records without a key.
            assert_eq!(used.len(), if threads == 1 { 1 } else { threads + 1 });
        }
    }

    #[test]
    fn cancelled_gc_watermark_acts_as_barrier() {
        let mut records: Vec<_> = (0..5_000).map(|n| write(n % 97, n)).collect();
        let cancelled = LogRecord::GcWatermark(Timestamp::ZERO);
        records.insert(2_500, cancelled.clone());
        for threads in [1, 2, 4] {
            let seen: Vec<_> = replay(threads, &records).into_iter().map(|(_, r)| r).collect();
            assert_eq!((seen.len(), &seen[2_500]), (records.len(), &cancelled));
            assert!(seen[..2_500].iter().all(|record| records[..2_500].contains(record)));
        }
    }

    #[test]
    fn visitor_panic_fails_replay_without_hanging() {
        let seen = Seen { panics: true, ..Seen::default() };
        let mut fanout = ParallelReplay::with_threads(Box::new(seen), 2);
        for n in 0..100_000 {
            fanout.visit(write(n, n));
        }
        assert!(matches!(fanout.finish(), Err(LogError::Failed(_))));
    }
}
