//! `DatabaseTombstone`: how far a database is flushed.
//!
//! A flush writes one [entry](lally_domain::InternalKey::Flush), which covers all older entries of the database. From then on
//! readers do not see them. A *sweep* drops them in the background. The database tombstone is dropped like any other, and then the fence
//! keeps them out.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use lally_domain::{NodeId, Timestamp, Version};

#[derive(Default)]
pub(crate) struct DatabaseTombstone {
    /// The timestamp of the database tombstone, or 0 if there is none.
    through: AtomicU64,
    /// How often the database tombstone has changed. `swept` is how many of these changes were swept.
    changes: AtomicU64,
    swept: AtomicU64,
    /// The number of keys added since the flush, used until the sweep. If the database tombstone arrived late, newer
    /// keys that arrived before it are not counted.
    new_keys: AtomicI64,
}

impl DatabaseTombstone {
    pub(crate) fn set(&self, mark: Option<Timestamp>) {
        let through = mark.unwrap_or_default().as_nanos();
        if self.through.swap(through, Ordering::SeqCst) != through && mark.is_some() {
            self.new_keys.store(0, Ordering::Relaxed);
            self.changes.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// A version for the database tombstone that is larger than that of any entry that it covers.
    #[inline]
    pub(crate) fn version(&self) -> Option<Version> {
        let through = Timestamp::from_nanos(self.through.load(Ordering::SeqCst));
        (through > Timestamp::ZERO).then_some(Version::new(through, NodeId::new(u64::MAX)))
    }

    /// The version of the database tombstone, while the store may still have entries that it covers.
    #[inline]
    pub(crate) fn unswept(&self) -> Option<Version> {
        self.version().filter(|_| self.changes() != self.swept.load(Ordering::SeqCst))
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// Records the end of a sweep that began when the change count was `changes`.
    pub(crate) fn note_swept(&self, changes: u64) {
        self.swept.fetch_max(changes, Ordering::SeqCst);
    }

    pub(crate) fn add_keys(&self, count: i64) {
        self.new_keys.fetch_add(count, Ordering::Relaxed);
    }

    /// The number of keys in the database, while it is not swept.
    pub(crate) fn keys(&self) -> Option<u64> {
        self.unswept().map(|_| self.new_keys.load(Ordering::Relaxed).try_into().unwrap_or(0))
    }
}
