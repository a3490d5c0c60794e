//! `LogReplay`: restores the data of a node from its log.
//!
//! It runs on several threads, each with its own keys. Merging only needs the records of one key in order,
//! and for the clock only the end result matters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lally_domain::{InternalKey, Key, KeyChange, KeyedEntry, Merged, NodeId, Timestamp};
use lally_ports::{LogRecord, ReplayVisitor};

use crate::hooks::chain::Resumption;

use super::fence::GcWatermark;
use super::keyspace::Keyspace;

#[derive(Clone)]
pub(crate) struct LogReplay {
    store: Arc<Keyspace>,
    gc_watermark: Arc<GcWatermark>,
    /// The GC watermark at this place in the log. Other threads may be further.
    logged_gc_watermark: Timestamp,
    found: Arc<Found>,
    /// Hooks that want to know what this node has stamped.
    resumption: Option<(NodeId, Resumption)>,
}

/// The latest timestamps found in a log.
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// The latest timestamp of any write, even if the write was removed or got another timestamp since.
    write: AtomicU64,
    clock_bound: AtomicU64,
}

impl Found {
    pub(crate) fn write(&self) -> Timestamp {
        Timestamp::from_nanos(self.write.load(Ordering::Relaxed))
    }

    /// The clock bound that applies.
    pub(crate) fn clock_bound(&self) -> Timestamp {
        Timestamp::from_nanos(self.clock_bound.load(Ordering::Relaxed))
    }
}

impl LogReplay {
    pub(crate) fn new(store: Arc<Keyspace>, gc_watermark: Arc<GcWatermark>) -> Self {
        Self {
            store,
            gc_watermark,
            logged_gc_watermark: Timestamp::ZERO,
            found: Arc::default(),
            resumption: None,
        }
    }

    /// Makes the replay also report to hooks the entries that this node stamped.
    pub(crate) fn with_hook_resumption(self, me: NodeId, resumption: Option<Resumption>) -> Self {
        Self { resumption: resumption.map(|resumption| (me, resumption)), ..self }
    }

    fn merge(&self, write: &KeyedEntry) {
        let version = write.entry.version;
        let to_resume = self.resumption.as_ref().filter(|(me, resumption)| {
            let is_mine = version.node == *me && !write.entry.is_freed();
            is_mine && resumption.includes(version.timestamp)
        });
        let covered =
            (to_resume.is_some() && write.covers_others()).then(|| self.store.covered_by(write));
        let mut merged = Merged::Unchanged;
        self.store.edit(&write.key, |editor| {
            merged =
                self.store.unless_flushed(write, || editor.replay(write, self.logged_gc_watermark));
        });
        if let (Merged::Applied { .. }, Some((_, resumption))) = (merged, to_resume) {
            match covered {
                Some(removals) => removals.for_each(|removal| resumption.tell(&removal)),
                None if write.key.is_internal() => {}
                None => resumption.tell(write),
            }
        }
        // Otherwise the start could need much more memory than the node had before.
        if InternalKey::flushed_by(write).is_some()
            && self.store.unswept_keys() > self.store.stats().keys + 1_000
        {
            self.store.sweep();
        }
    }

    fn change(&self, key: &Key, change: &KeyChange) {
        if key.is_internal() {
            self.store.sweep();
        }
        self.store.change(key, change);
    }

    /// The timestamps from which the clock continues after the replay.
    pub(crate) const fn found(&self) -> &Arc<Found> {
        &self.found
    }
}

impl ReplayVisitor for LogReplay {
    fn visit(&mut self, record: LogRecord) {
        match record {
            LogRecord::Write(write) => {
                let stamp = write.entry.version.timestamp.as_nanos();
                self.found.write.fetch_max(stamp, Ordering::Relaxed);
                self.merge(&write);
            }
            LogRecord::ClockBound(Timestamp::ZERO) => {
                self.found.clock_bound.store(0, Ordering::Relaxed);
            }
            LogRecord::ClockBound(bound) => {
                self.found.clock_bound.fetch_max(bound.as_nanos(), Ordering::Relaxed);
            }
            LogRecord::GcWatermark(Timestamp::ZERO) => {
                // What was dropped must not come back: others may have the key by now.
                self.store.forget(self.gc_watermark.get());
                self.gc_watermark.reset();
                self.logged_gc_watermark = Timestamp::ZERO;
            }
            LogRecord::GcWatermark(reached) => {
                self.gc_watermark.raise(reached);
                self.logged_gc_watermark = self.logged_gc_watermark.max(reached);
            }
            // In order: what follows for this key may be older, and counts.
            LogRecord::Expunged { key, version } => {
                self.change(&key, &KeyChange::Expunge(version));
            }
            LogRecord::Restamped { key, version, timestamp } => {
                self.change(&key, &KeyChange::Restamp(version, timestamp));
            }
        }
    }

    fn another(&self) -> Option<Box<dyn ReplayVisitor>> {
        Some(Box::new(self.clone()))
    }
}
