//! Undoing a part of a transaction, such as a command that has failed halfway.

use std::collections::BTreeMap;

use crate::domain::{Key, KeyedEntry, Part, Timestamp};

use super::drafts::Drafts;
use super::transaction::StoreTransaction;

/// How everything was when a part began that can be undone.
pub(super) struct UndoPart {
    pub(super) written: usize,
    /// The last entry of then, if it was replaced.
    pub(super) replaced: Option<KeyedEntry>,
    pub(super) written_bytes: (u64, u64),
    pub(super) added: usize,
    pub(super) messages: usize,
}

impl StoreTransaction<'_> {
    /// Begins a part that can be undone.
    pub(super) fn begin_part(&mut self) {
        self.parts.push(UndoPart {
            written: self.written.len(),
            replaced: None,
            written_bytes: self.written_bytes,
            added: self.added.len(),
            messages: self.messages.len(),
        });
    }

    /// Ends the part that was begun last.
    pub(super) fn end_part(&mut self, is_kept: bool) {
        let Some(part) = self.parts.pop() else { return };
        if is_kept {
            let outer = self.parts.last_mut().filter(|outer| outer.written == part.written);
            if let (Some(outer), Some(was)) = (outer, part.replaced) {
                outer.replaced.get_or_insert(was);
            }
            return;
        }
        if self.written.len() > part.written || part.replaced.is_some() {
            self.written.truncate(part.written);
            if let (Some(last), Some(was)) = (self.written.last_mut(), part.replaced) {
                *last = was;
            }
            self.drafts = Drafts::default();
        }
        self.written_bytes = part.written_bytes;
        self.added.truncate(part.added);
        self.messages.truncate(part.messages);
    }
}

/// The increments of a call, without those that it has undone by writing or removing their counter afterwards.
pub(super) fn not_overwritten(
    added: Vec<(Key, i64, Timestamp)>,
    written: &[KeyedEntry],
) -> Vec<(Key, i64)> {
    if added.is_empty() {
        return Vec::new();
    }
    let mut last = BTreeMap::new();
    for KeyedEntry { key, entry } in written {
        if key.share().is_none() && entry.part() == Part::Own {
            last.insert(key, entry.version.timestamp);
        }
    }
    let counts = |(cell, _, at): &(Key, i64, Timestamp)| {
        last.get(cell).max(last.get(&cell.whole())).is_none_or(|written| written < at)
    };
    added.into_iter().filter(counts).map(|(cell, by, _)| (cell, by)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{Entry, NodeId, Version};

    #[test]
    fn only_increments_after_the_last_write_of_their_counter_count() {
        let at = Timestamp::from_nanos;
        let key = Key::new("k").unwrap();
        let [a, b] = ["a", "b"].map(|name| key.with_member(name).unwrap());
        let removal = |key: &Key, time| {
            KeyedEntry::new(key.clone(), Entry::tombstone(Version::new(at(time), NodeId::new(1))))
        };
        let added = vec![(a.clone(), 1, at(1)), (a.clone(), 2, at(3)), (b.clone(), 4, at(4))];
        assert_eq!(not_overwritten(added, &[removal(&key, 2), removal(&b, 5)]), [(a, 2)]);
    }
}
