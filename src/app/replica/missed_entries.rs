//! `MissedEntries`: what this node lacks because its disk had no space for it.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::ports::LogError;

/// Counts the entries of other nodes that had no space on the disk.
#[derive(Debug, Default)]
pub(crate) struct MissedEntries {
    missed: AtomicU64,
    /// The count up to which this node has got them since.
    recovered: AtomicU64,
}

impl MissedEntries {
    /// The log has refused an entry that other nodes may have.
    pub(crate) fn note(&self, error: &LogError) {
        if *error == LogError::DiskFull {
            self.missed.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.missed.load(Ordering::Relaxed)
    }

    /// This node has got everything since it had missed this many.
    pub(crate) fn note_recovered(&self, count: u64) {
        self.recovered.store(count, Ordering::Relaxed);
    }

    /// Whether this node still lacks some.
    pub(crate) fn any(&self) -> bool {
        self.count() != self.recovered.load(Ordering::Relaxed)
    }
}
