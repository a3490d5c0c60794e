//! `LogReplay`: restores the data of a node from its log.
//!
//! It runs on several threads, each with its own keys. Merging only needs the records of one key in order,
//! and for the clock only the end result matters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::app::hooks::chain::Resumption;
use crate::domain::{KeyChange, KeyedEntry, NodeId, Timestamp};
use crate::ports::{LogRecord, Merged, ReplayVisitor, Store};

use super::expiry::Expiries;
use super::fence::Horizon;

#[derive(Clone)]
pub(crate) struct LogReplay {
    store: Arc<dyn Store>,
    horizon: Arc<Horizon>,
    expiries: Arc<Expiries>,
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
    pub(crate) fn new(
        store: Arc<dyn Store>,
        horizon: Arc<Horizon>,
        expiries: Arc<Expiries>,
    ) -> Self {
        Self { store, horizon, expiries, found: Arc::default(), resumption: None }
    }

    /// Also tells hooks what this node has stamped.
    pub(crate) fn with_hook_resumption(self, me: NodeId, resumption: Option<Resumption>) -> Self {
        Self { resumption: resumption.map(|resumption| (me, resumption)), ..self }
    }

    fn merge(&self, write: KeyedEntry) {
        let version = write.entry.version;
        let told = self.resumption.as_ref().filter(|(me, resumption)| {
            let is_mine = version.node == *me && !write.entry.is_freed();
            is_mine && resumption.includes(version.timestamp)
        });
        let copy = told.is_some().then(|| write.clone());
        let (key, expires) = (write.key.clone(), write.entry.until().is_some());
        let Merged::Applied { previous } = self.store.merge(write) else { return };
        if expires || previous.lifetime.is_some() {
            // Nothing has expired as far as is known. The clock is only right later.
            self.expiries.note(&key, &previous, &self.store, Timestamp::ZERO);
        }
        if let (Some((_, resumption)), Some(write)) = (told, copy) {
            resumption.tell(&write);
        }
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
                self.merge(write);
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
            }
            LogRecord::Horizon(reached) => self.horizon.raise(reached),
            // In order: what follows for this key may be older, and counts.
            LogRecord::Expunged { key, version } => {
                self.store.change(&key, &KeyChange::Expunge(version));
            }
            LogRecord::Restamped { key, version, timestamp } => {
                let previous = self.store.read(&key);
                self.store.change(&key, &KeyChange::Restamp(version, timestamp));
                self.expiries.note(&key, &previous, &self.store, Timestamp::ZERO);
            }
        }
    }

    fn another(&self) -> Option<Box<dyn ReplayVisitor>> {
        Some(Box::new(self.clone()))
    }
}
