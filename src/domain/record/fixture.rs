//! `Side`: one key on one side of a network partition, for the tests.

use crate::types::pages::PageWrite;
use crate::{
    Content, Editor, Entry, Key, KeyHash, KeyedEntry, NodeId, Record, ShareId, Timestamp, Value,
    Version,
};

#[derive(Clone)]
pub(crate) struct Side {
    pub(crate) record: Record,
    pub(crate) now: Timestamp,
    pub(crate) log: Vec<KeyedEntry>,
    node: NodeId,
}

pub(crate) fn key() -> Key {
    Key::new("k").unwrap()
}

impl Side {
    pub(crate) fn new() -> Self {
        let (now, node) = (Timestamp::from_nanos(1), NodeId::new(1));
        Self { record: Record::new(b"k"), now, log: Vec::new(), node }
    }

    /// Creates the other side of the network partition. Its writes get later timestamps.
    pub(crate) fn split(&self) -> Self {
        Self { now: self.now.plus_nanos(1_000), node: NodeId::new(2), ..self.clone() }
    }

    /// Merges both sides, and asserts that the order of the entries does not matter.
    pub(crate) fn merged(&self, other: &Self) -> Self {
        let mut both = Self { now: self.now.max(other.now), ..self.clone() };
        both.log.extend(other.log.clone());
        both.record.merge_all(&other.log);
        let mut reversed = Record::new(b"k");
        reversed.merge_all(both.log.iter().rev());
        assert_eq!(reversed.to_state(), both.record.to_state());
        both
    }

    pub(crate) fn edit<T>(&mut self, change: impl FnOnce(&mut Editor<'_>) -> T) -> T {
        self.record.edit(KeyHash::of(&key()), change).0
    }

    pub(crate) const fn new_share(&self) -> ShareId {
        ShareId { node: self.node, begun: self.now }
    }

    /// Writes or removes a part, or the key.
    pub(crate) fn write(&mut self, part: Option<Key>, value: Option<Value>) {
        let content = value.map_or(Content::Tombstone, Content::Live);
        let entry = Entry { version: Version::new(self.now, self.node), content };
        self.log.push(KeyedEntry::new(part.unwrap_or_else(key), entry));
        self.record.merge_all(self.log.last());
        self.now = self.now.plus_nanos(1);
    }

    pub(crate) fn write_pages(&mut self, pages: Vec<PageWrite>) {
        for page in pages {
            let (member, replaces) = (page.member(&key()).unwrap(), page.replaces);
            let (value, share) =
                page.into_value(Some(&self.record), self.node, Timestamp::ZERO, self.now);
            let share = member.with_share(share.unwrap_or(self.new_share()));
            self.write(Some(if replaces { member } else { share }), Some(value));
        }
    }

    /// The string value of the key. Asserts that a quorum read finds the same.
    pub(crate) fn value(&self) -> Option<Vec<u8>> {
        let value = self.record.value(self.now).map(Vec::from);
        let found = self.record.view(&key().into()).found(&key(), || self.now);
        assert_eq!(found.map(|it| it.value.as_bytes().to_vec()), value);
        value
    }
}
