//! `Side`: one key on one side of a network partition, for the tests.

use crate::domain::{
    Content, Editor, Entry, Key, KeyHash, KeyedEntry, NodeId, ShareId, Timestamp, Value, Version,
};

use super::pages::PageWrite;
use super::record::Record;

#[derive(Clone)]
pub(super) struct Side {
    pub(super) record: Record,
    pub(super) now: Timestamp,
    pub(super) log: Vec<KeyedEntry>,
    node: NodeId,
}

pub(super) fn key() -> Key {
    Key::new("k").unwrap()
}

impl Side {
    pub(super) fn new() -> Self {
        let (now, node) = (Timestamp::from_nanos(1), NodeId::new(1));
        Self { record: Record::new(b"k"), now, log: Vec::new(), node }
    }

    /// The other side. What it writes is later.
    pub(super) fn split(&self) -> Self {
        Self { now: self.now.plus_nanos(1_000), node: NodeId::new(2), ..self.clone() }
    }

    /// Both sides together. The order of the entries must not matter.
    pub(super) fn merged(&self, other: &Self) -> Self {
        let mut both = Self { now: self.now.max(other.now), ..self.clone() };
        both.log.extend(other.log.clone());
        both.record.merge_all(&other.log);
        let mut reversed = Record::new(b"k");
        reversed.merge_all(both.log.iter().rev());
        assert_eq!(reversed.to_state(), both.record.to_state());
        both
    }

    pub(super) fn edit<T>(&mut self, change: impl FnOnce(&mut Editor<'_>) -> T) -> T {
        self.record.edit(KeyHash::of(&key()), change).0
    }

    pub(super) const fn new_share(&self) -> ShareId {
        ShareId { node: self.node, begun: self.now }
    }

    /// Writes or removes a part, or the key.
    pub(super) fn write(&mut self, part: Option<Key>, value: Option<Value>) {
        let content = value.map_or(Content::Tombstone, Content::Live);
        let entry = Entry { version: Version::new(self.now, self.node), content };
        self.log.push(KeyedEntry::new(part.unwrap_or_else(key), entry));
        self.record.merge_all(self.log.last());
        self.now = self.now.plus_nanos(1);
    }

    pub(super) fn write_pages(&mut self, pages: Vec<PageWrite>) {
        for page in pages {
            let (member, replaces) = (page.member(&key()).unwrap(), page.replaces);
            let (value, share) =
                page.into_value(Some(&self.record), self.node, Timestamp::ZERO, self.now);
            let share = member.with_share(share.unwrap_or(self.new_share()));
            self.write(Some(if replaces { member } else { share }), Some(value));
        }
    }

    /// The string. A quorum read must find the same.
    pub(super) fn value(&self) -> Option<Vec<u8>> {
        let value = self.record.value(self.now).map(Vec::from);
        let found = self.record.view(&key().into()).found(&key(), || self.now);
        assert_eq!(found.map(|it| it.value.as_bytes().to_vec()), value);
        value
    }
}
