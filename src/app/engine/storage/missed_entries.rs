//! `MissedEntries`: counts the entries that this node is missing because its disk was full.

use std::sync::atomic::{AtomicU64, Ordering};

use lally_ports::LogError;

/// Counts the entries of other nodes that had no space on the disk.
#[derive(Debug, Default)]
pub(crate) struct MissedEntries {
    missed: AtomicU64,
    /// The value of `missed` up to which this node has recovered the entries.
    recovered: AtomicU64,
}

impl MissedEntries {
    /// Counts an entry as missed if the log rejected it because the disk is full. Other nodes may have it.
    pub(crate) fn note(&self, error: &LogError) {
        if *error == LogError::DiskFull {
            self.missed.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.missed.load(Ordering::Relaxed)
    }

    /// Records that this node has recovered the first `count` missed entries.
    pub(crate) fn note_recovered(&self, count: u64) {
        self.recovered.store(count, Ordering::Relaxed);
    }

    /// Whether any missed entries have not been recovered yet.
    pub(crate) fn any(&self) -> bool {
        self.count() != self.recovered.load(Ordering::Relaxed)
    }
}
