//! `ChangeRing`: the keys that changed last, for those who watch.
//!
//! It holds no values. Whoever is told of a key reads its present value. So a slow reader sees the latest state of
//! each key, not every step, and costs no memory.

use std::collections::VecDeque;

use super::Key;

/// A key or a member that has changed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct ChangedKey {
    /// The key or the member.
    pub key: Key,
    /// Whether members of the key may have gone or come back without changes of their own.
    pub affects_members: bool,
}

impl From<Key> for ChangedKey {
    fn from(key: Key) -> Self {
        Self { key, affects_members: false }
    }
}

/// The changes of one process, with a number each.
#[derive(Debug, Default)]
pub struct ChangeRing {
    keys: VecDeque<ChangedKey>,
    /// The number of the oldest change that is left.
    first: u64,
    bytes: usize,
}

impl ChangeRing {
    /// The memory that it may take, about 16 MiB.
    const MAX_BYTES: usize = 16 << 20;

    /// Adds a change. The oldest ones may go.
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

    /// Drops all changes, and leaves a gap. So everybody has to read all keys again.
    pub fn reset(&mut self) {
        *self = Self { first: self.end() + 1, ..Self::default() };
    }

    /// The number of the next change.
    pub fn end(&self) -> u64 {
        self.first + self.keys.len() as u64
    }

    /// The keys of at most `limit` changes from this number on, each once, and the number after them. `None` if some
    /// are gone, or the number is not one of this ring.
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
    fn changes_are_told_in_parts_each_key_once_and_not_if_some_are_gone() {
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
    fn a_change_that_affects_members_is_not_hidden_by_another() {
        let changed = |affects_members| ChangedKey { key: Key::new("k").unwrap(), affects_members };
        let mut ring = ChangeRing::default();
        for affects_members in [false, true, false] {
            ring.push(changed(affects_members));
        }
        assert_eq!(ring.since(0, 3), Some((vec![changed(true)], 3)));
    }
}
