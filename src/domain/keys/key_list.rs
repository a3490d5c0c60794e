//! `KeyList`: many keys in little memory.
//!
//! Of each key, only what differs from the one before is kept (front coding). So the members of a key do not repeat it.

use std::collections::VecDeque;

use crate::Key;
use crate::record::packed::varint;
use crate::record::packed::varint::Reader;

/// A run ends when it has this length. So a long list is never copied as a whole, and is freed while it is read.
const RUN_BYTES: usize = 256 * 1_024;

/// Keys and parts, first in, first out. Iterating takes them out.
#[derive(Debug, Clone, Default)]
pub struct KeyList {
    runs: VecDeque<Vec<u8>>,
    /// How much of the first run was read.
    read_bytes: usize,
    /// The stored forms of the keys that were taken and added last.
    taken: Vec<u8>,
    added: Option<Key>,
    len: usize,
}

impl KeyList {
    /// Adds a key at the end.
    pub fn push(&mut self, key: Key) {
        if self.runs.back().is_none_or(|run| run.len() >= RUN_BYTES) {
            self.runs.reserve_exact(usize::from(self.runs.is_empty()));
            self.runs.push_back(Vec::new());
        }
        let before = self.added.as_ref().map(Key::stored).unwrap_or_default();
        let same = before.iter().zip(key.stored()).take_while(|(a, b)| a == b).count();
        if let Some(run) = self.runs.back_mut() {
            varint::push(run, same as u64);
            varint::push_bytes(run, key.stored().get(same..).unwrap_or_default());
        }
        self.added = Some(key);
        self.len += 1;
    }
}

impl Iterator for KeyList {
    type Item = Key;

    fn next(&mut self) -> Option<Key> {
        let run = self.runs.front()?;
        let mut reader = Reader(run.get(self.read_bytes..)?);
        self.taken.truncate(reader.length());
        self.taken.extend_from_slice(reader.bytes());
        self.read_bytes = run.len() - reader.0.len();
        if reader.0.is_empty() {
            self.runs.pop_front();
            self.read_bytes = 0;
        }
        self.len -= 1;
        Some(Key::from_valid(&self.taken))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.len, Some(self.len))
    }
}

impl ExactSizeIterator for KeyList {}

impl Extend<Key> for KeyList {
    fn extend<I: IntoIterator<Item = Key>>(&mut self, keys: I) {
        keys.into_iter().for_each(|key| self.push(key));
    }
}

impl FromIterator<Key> for KeyList {
    fn from_iter<I: IntoIterator<Item = Key>>(keys: I) -> Self {
        let mut list = Self::default();
        list.extend(keys);
        list
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip_in_order_across_runs() {
        let key =
            |number: usize| Key::new(format!("{number:0width$}", width = number % 300)).unwrap();
        let mut list = KeyList::default();
        for (from, to) in [(0, 1), (1, 3), (3, 20_000), (20_000, 20_001)] {
            list.extend((from..to).map(key));
            assert_eq!(list.len(), to - from);
            assert!(list.by_ref().eq((from..to).map(key)));
        }
    }

    #[test]
    fn members_do_not_repeat_their_key() {
        let key = Key::new("k".repeat(60_000)).unwrap();
        let list: KeyList = (0..=u8::MAX).map(|name| key.with_member([name]).unwrap()).collect();
        assert!(list.runs.iter().map(Vec::len).sum::<usize>() < 62_000);
    }
}
