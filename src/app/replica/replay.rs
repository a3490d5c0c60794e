//! `LogReplay`: restores the data of a node from its log.
//!
//! It runs on several threads, each with its own keys. Merging only needs the records of one key in order,
//! and for the clock only the end result matters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::app::hooks::chain::Resumption;
use crate::domain::{InternalKey, Key, KeyChange, KeyedEntry, Merged, NodeId, Timestamp};
use crate::ports::{LogRecord, ReplayVisitor};

use super::fence::Horizon;
use super::keyspace::Keyspace;

#[derive(Clone)]
pub(crate) struct LogReplay {
    store: Arc<Keyspace>,
    horizon: Arc<Horizon>,
    /// The horizon at this place in the log. Other threads may be further.
    logged_horizon: Timestamp,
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
    pub(crate) fn new(store: Arc<Keyspace>, horizon: Arc<Horizon>) -> Self {
        Self {
            store,
            horizon,
            logged_horizon: Timestamp::ZERO,
            found: Arc::default(),
            resumption: None,
        }
    }

    /// Also tells hooks what this node has stamped.
    pub(crate) fn with_hook_resumption(self, me: NodeId, resumption: Option<Resumption>) -> Self {
        Self { resumption: resumption.map(|resumption| (me, resumption)), ..self }
    }

    fn merge(&self, write: &KeyedEntry) {
        let version = write.entry.version;
        let told = self.resumption.as_ref().filter(|(me, resumption)| {
            let is_mine = version.node == *me && !write.entry.is_freed();
            is_mine && resumption.includes(version.timestamp)
        });
        let covered =
            (told.is_some() && write.covers_others()).then(|| self.store.covered_by(write));
        let mut merged = Merged::Unchanged;
        self.store.edit(&write.key, |editor| {
            merged = self.store.unless_flushed(write, || editor.replay(write, self.logged_horizon));
        });
        if let (Merged::Applied { .. }, Some((_, resumption))) = (merged, told) {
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
            LogRecord::Horizon(Timestamp::ZERO) => {
                // What was dropped must not come back: others may have the key by now.
                self.store.forget(self.horizon.get());
                self.horizon.reset();
                self.logged_horizon = Timestamp::ZERO;
            }
            LogRecord::Horizon(reached) => {
                self.horizon.raise(reached);
                self.logged_horizon = self.logged_horizon.max(reached);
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
