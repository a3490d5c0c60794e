//! `ChangeRing`: a ring buffer of recently changed keys, for watchers.
//!
//! It holds no values. A watcher that is notified of a key reads its current value. So a slow reader sees the
//! latest state of each key, not every step, and costs no memory.

use std::collections::VecDeque;

use crate::Key;

/// A key or a member that has changed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct ChangedKey {
    /// The key or the member.
    pub key: Key,
    /// Whether this change may have removed or restored members of the key, which get no changes of their own.
    pub affects_members: bool,
}

impl From<Key> for ChangedKey {
    fn from(key: Key) -> Self {
        Self { key, affects_members: false }
    }
}

/// A ring buffer of the keys that changed in this process. Each change has a sequence number.
#[derive(Debug, Default)]
pub struct ChangeRing {
    keys: VecDeque<ChangedKey>,
    /// The number of the oldest change that is left.
    first: u64,
    bytes: usize,
}

impl ChangeRing {
    /// The memory limit of the ring, about 16 MiB.
    const MAX_BYTES: usize = 16 << 20;

    /// Adds a change, and drops the oldest ones if the ring is full.
    pub fn push(&mut self, changed: ChangedKey) {
        self.bytes += Self::cost(&changed.key);
        self.keys.push_back(changed);
        while self.bytes > Self::MAX_BYTES
            && let Some(oldest) = self.keys.pop_front()
        {
            self.bytes -= Self::cost(&oldest.key);
            self.first += 1;
        }
    }

    /// Drops all changes and leaves a gap in the numbers, so that every watcher has to read all keys again.
    pub fn reset(&mut self) {
        *self = Self { first: self.end() + 1, ..Self::default() };
    }

    /// The number of the next change.
    pub fn end(&self) -> u64 {
        self.first + self.keys.len() as u64
    }

    /// Returns the distinct keys of at most `limit` changes starting at `number`, and the number to continue from.
    /// `None` if some of these changes were dropped, or if the number is beyond the end of the ring.
    pub fn since(&self, number: u64, limit: usize) -> Option<(Vec<ChangedKey>, u64)> {
        if number < self.first || number > self.end() {
            return None;
        }
        let skipped = usize::try_from(number - self.first).unwrap_or(usize::MAX);
        let mut keys: Vec<_> = self.keys.iter().skip(skipped).take(limit).cloned().collect();
        let next = number + keys.len() as u64;
        keys.sort_unstable();
        keys.dedup_by(|next, kept| {
            let is_same = next.key == kept.key;
            kept.affects_members |= is_same && next.affects_members;
            is_same
        });
        Some((keys, next))
    }

    fn cost(key: &Key) -> usize {
        // The key itself is usually that of the store.
        key.stored().len() + 32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_returns_distinct_keys_in_pages_and_detects_gaps() {
        let key = |name: &str| ChangedKey::from(Key::new(name).unwrap());
        let mut ring = ChangeRing::default();
        assert_eq!(ring.since(0, 9), Some((Vec::new(), 0)));
        for name in ["b", "a", "b", "c"] {
            ring.push(key(name));
        }
        assert_eq!(ring.since(0, 3), Some((vec![key("a"), key("b")], 3)));
        assert_eq!(ring.since(3, 3), Some((vec![key("c")], 4)));
        assert_eq!(ring.since(5, 3), None);
        let long = "k".repeat(1_000);
        for _ in 0..20_000 {
            ring.push(key(&long));
        }
        assert_eq!(ring.end(), 20_004);
        assert!(ring.bytes <= ChangeRing::MAX_BYTES && ring.keys.len() > 10_000);
        assert_eq!(ring.since(4, 1), None);
        assert!(ring.since(20_000, 9).is_some());
        ring.reset();
        assert_eq!(ring.since(20_004, 9), None, "also a reader that had seen everything");
        assert!(ring.since(ring.end(), 9).is_some());
    }

    #[test]
    fn deduplication_keeps_affects_members_flag() {
        let changed = |affects_members| ChangedKey { key: Key::new("k").unwrap(), affects_members };
        let mut ring = ChangeRing::default();
        for affects_members in [false, true, false] {
            ring.push(changed(affects_members));
        }
        assert_eq!(ring.since(0, 3), Some((vec![changed(true)], 3)));
    }
}
