//! `KeyLocks`: keeps the batches of different threads apart, from their first read of a key until their commit is sent.
//!
//! A batch locks each key when it first uses it, and never waits for a lock. If another batch holds the key,
//! the batch undoes the current command, and commits the earlier ones. The rest then waits until it can run
//! alone. So there is no deadlock, and a command's keys need not be known in advance. Scripts, and commands on
//! all keys, always run alone.

use std::hash::BuildHasher;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU8, Ordering};

use lally_domain::Key;
use rapidhash::fast::RandomState;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

/// The number of locks that keys are hashed to. They fit into the cache of a core.
const LOCKS: usize = 1 << 16;

pub(crate) struct KeyLocks {
    /// For each lock: the number of the queue whose batch holds it plus one, or 0 if it is free.
    /// Allocated lazily, because most shards never run a command on this node.
    holders: LazyLock<Box<[AtomicU8]>>,
    hasher: RandomState,
    batches: RwLock<()>,
}

impl Default for KeyLocks {
    fn default() -> Self {
        let holders: LazyLock<_> = LazyLock::new(|| (0..LOCKS).map(|_| AtomicU8::new(0)).collect());
        Self { holders, hasher: RandomState::default(), batches: RwLock::default() }
    }
}

/// The key locks that a batch holds. They are released on drop.
pub(crate) struct HeldKeys<'a> {
    locks: &'a KeyLocks,
    holder: u8,
    held: Vec<&'a AtomicU8>,
    /// Whether the batch has used a key that it could not lock.
    pub(crate) has_conflict: bool,
    _shared: Option<RwLockReadGuard<'a, ()>>,
    alone: Option<RwLockWriteGuard<'a, ()>>,
}

impl KeyLocks {
    /// Begins a batch of this queue. Cancel safe.
    pub(crate) async fn begin(&self, queue: u8, is_alone: bool) -> HeldKeys<'_> {
        let (shared, alone) = if is_alone {
            (None, Some(self.batches.write().await))
        } else {
            (Some(self.batches.read().await), None)
        };
        HeldKeys {
            locks: self,
            holder: queue + 1,
            held: Vec::new(),
            has_conflict: false,
            _shared: shared,
            alone,
        }
    }
}

impl HeldKeys<'_> {
    /// Locks a key with all its members.
    pub(crate) fn lock(&mut self, key: &Key) {
        self.has_conflict |= !self.try_lock(key);
    }

    /// Tries to lock a key that the batch can do without. Returns whether the batch holds the lock.
    pub(crate) fn try_lock(&mut self, key: &Key) -> bool {
        let place = usize::try_from(self.locks.hasher.hash_one(key.as_bytes()) % LOCKS as u64);
        let lock = place.ok().and_then(|place| self.locks.holders.get(place));
        let Some(lock) = lock.filter(|lock| lock.load(Ordering::Relaxed) != self.holder) else {
            return true;
        };
        let is_free =
            lock.compare_exchange(0, self.holder, Ordering::Acquire, Ordering::Relaxed).is_ok();
        self.held.extend(is_free.then_some(lock));
        is_free
    }

    /// Returns whether the batch runs alone, and so holds all keys. If not, records a conflict.
    pub(crate) const fn lock_all(&mut self) -> bool {
        self.has_conflict |= self.alone.is_none();
        self.alone.is_some()
    }
}

impl Drop for HeldKeys<'_> {
    fn drop(&mut self) {
        self.held.iter().for_each(|lock| lock.store(0, Ordering::Release));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::key;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn key_lock_is_exclusive_and_solo_batch_waits_for_others() {
        let locks = KeyLocks::default();
        let (mut first, mut second) = (locks.begin(0, false).await, locks.begin(1, false).await);
        first.lock(&key("k"));
        first.lock(&key("k"));
        second.lock(&key("k"));
        assert!(!first.has_conflict && second.has_conflict && !first.lock_all());
        drop(second);
        assert!(locks.begin(1, true).now_or_never().is_none());
        drop(first);
        let mut alone = locks.begin(1, true).await;
        alone.lock(&key("k"));
        assert!(alone.lock_all() && !alone.has_conflict);
    }
}
