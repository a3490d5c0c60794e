//! `FlushMark`: how far a database is flushed.
//!
//! A flush writes one [entry](crate::domain::InternalKey::Flush), which covers all older entries of the database. From then on
//! readers do not see them. A *sweep* drops them in the background. The mark is dropped like any tombstone, and then the fence
//! keeps them out.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use crate::domain::{NodeId, Timestamp, Version};

#[derive(Default)]
pub(super) struct FlushMark {
    /// Its timestamp, or 0.
    through: AtomicU64,
    /// How often it has changed, and how many of these changes were swept.
    changes: AtomicU64,
    swept: AtomicU64,
    /// Until then: how many keys were added after it. Keys that came before a late mark, and are newer, are missing.
    new_keys: AtomicI64,
}

impl FlushMark {
    pub(super) fn set(&self, mark: Option<Timestamp>) {
        let through = mark.unwrap_or_default().as_nanos();
        if self.through.swap(through, Ordering::SeqCst) != through && mark.is_some() {
            self.new_keys.store(0, Ordering::Relaxed);
            self.changes.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// A version that covers the same, and is larger than that of any entry that it covers.
    #[inline]
    pub(super) fn version(&self) -> Option<Version> {
        let through = Timestamp::from_nanos(self.through.load(Ordering::SeqCst));
        (through > Timestamp::ZERO).then_some(Version::new(through, NodeId::new(u64::MAX)))
    }

    /// Its version, while the store may still have entries that it covers.
    #[inline]
    pub(super) fn unswept(&self) -> Option<Version> {
        self.version().filter(|_| self.changes() != self.swept.load(Ordering::SeqCst))
    }

    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// A sweep has ended that began after so many changes.
    pub(super) fn note_swept(&self, changes: u64) {
        self.swept.fetch_max(changes, Ordering::SeqCst);
    }

    pub(super) fn add_keys(&self, count: i64) {
        self.new_keys.fetch_add(count, Ordering::Relaxed);
    }

    /// The number of keys in the database, while it is not swept.
    pub(super) fn keys(&self) -> Option<u64> {
        self.unswept().map(|_| self.new_keys.load(Ordering::Relaxed).try_into().unwrap_or(0))
    }
}
