//! `Drafts`: the records that a transaction has written to, as it sees them.
//!
//! A draft is a snapshot of the record in the store, into which the writes of the transaction are merged. That is only done when a
//! read needs them, and most do not: nobody reads the key again, or they read other members. A draft that has got writes replaces
//! the record in the end, unless somebody else has changed that meanwhile.

use std::collections::HashMap;
use std::hash::BuildHasher;

use hashbrown::HashTable;
use rapidhash::fast::RandomState;

use crate::app::replica::keyspace::{Keyspace, Replacement};
use crate::domain::{DATABASES, InternalKey, Key, KeyedEntry, Record, Timestamp, split_database};

#[derive(Default)]
pub(super) struct Drafts {
    by_key: HashTable<Draft>,
    /// How many of the writes the drafts know of.
    known: usize,
    /// How many of them are counted: in by how much each key has changed the number of keys, and in the sums for each database.
    counted: usize,
    growth: (HashMap<Key, i64, RandomState>, [i64; DATABASES as usize]),
    /// The last write of each member, by a hash of it.
    last_writes: HashMap<u64, usize, RandomState>,
    hasher: RandomState,
    /// The databases that were flushed, one bit each.
    flushed: u32,
    /// The key without a draft that was read last, and its record. A command reads its key several times.
    last_read: Option<(Key, Option<Record>)>,
}

struct Draft {
    /// The key, or a part of it.
    key: Key,
    /// `None` until somebody reads it.
    record: Option<Box<Replacement>>,
    /// How many members live in it, if somebody has asked.
    members: Option<usize>,
    /// The writes that are not merged in yet, by their numbers.
    pending: Vec<usize>,
    /// Whether any of them is not about a member.
    is_key_pending: bool,
}

/// Which writes of a key a reader has to see.
#[derive(Clone, Copy)]
pub(super) enum Needs<'a> {
    All,
    /// Those of this member, and those of the key as a whole.
    Member(&'a Key),
    /// Only enough to tell whether it lives, and what its type is. The function says how many members live in a record.
    Type(&'a dyn Fn(&Record) -> usize),
}

impl Drafts {
    /// The record of the key that this belongs to, with the writes that the reader needs.
    pub(super) fn record(
        &mut self,
        store: &Keyspace,
        written: &[KeyedEntry],
        key: &Key,
        needs: Needs<'_>,
    ) -> Option<Record> {
        self.catch_up(written);
        let is_same = |other: &Key| other.as_bytes() == key.as_bytes();
        if let Some((_, record)) = self.last_read.as_ref().filter(|(last, _)| is_same(last)) {
            return record.clone();
        }
        let is_flushed = self.is_flushed(split_database(key.as_bytes()).0);
        let hash = (!self.by_key.is_empty()).then(|| self.hasher.hash_one(key.as_bytes()));
        let Some(draft) =
            hash.and_then(|hash| self.by_key.find_mut(hash, |draft| is_same(&draft.key)))
        else {
            let record = if is_flushed { None } else { store.record(key) };
            return self.last_read.insert((key.clone(), record)).1.clone();
        };
        let next = draft.record.get_or_insert_with(|| {
            Box::new(if is_flushed {
                Keyspace::begin_empty(key)
            } else {
                store.begin_replacement(key)
            })
        });
        let is_needed = draft.pending.first().is_some_and(|first| match needs {
            _ if draft.is_key_pending => true,
            Needs::All => true,
            Needs::Member(member) => {
                self.last_writes.get(&member_hash(self.hasher, member)) >= Some(first)
            }
            // Otherwise, at least one member is as it was.
            Needs::Type(count) => {
                *draft.members.get_or_insert_with(|| count(next.record())) <= draft.pending.len()
            }
        });
        if is_needed {
            next.merge(written, draft.pending.drain(..));
            (draft.is_key_pending, draft.members) = (false, None);
        }
        Some(next.record().clone())
    }

    /// The drafts that have got writes, each with all of its writes.
    pub(super) fn finish(mut self, written: &[KeyedEntry]) -> Vec<Replacement> {
        if self.by_key.is_empty() {
            return Vec::new();
        }
        self.catch_up(written);
        if self.flushed != 0 {
            return Vec::new();
        }
        let finished = self.by_key.into_iter().filter_map(|Draft { record, pending, .. }| {
            let mut next = record.filter(|next| next.is_changed())?;
            next.merge(written, pending.into_iter());
            Some(*next)
        });
        finished.collect()
    }

    /// Whether the writes that the drafts know of have flushed a database.
    const fn is_flushed(&self, database: u32) -> bool {
        self.flushed & 1 << database != 0
    }

    fn catch_up(&mut self, written: &[KeyedEntry]) {
        for (number, write @ KeyedEntry { key, .. }) in written.iter().enumerate().skip(self.known)
        {
            self.last_read = None;
            if let Some(database) = InternalKey::flushed_by(write) {
                self.flushed |= 1 << database;
                self.by_key.retain(|draft| split_database(draft.key.as_bytes()).0 != database);
                (self.counted, self.growth) = Default::default();
                continue;
            }
            let hash_of = |draft: &Draft| self.hasher.hash_one(draft.key.as_bytes());
            let is_same = |draft: &Draft| draft.key.as_bytes() == key.as_bytes();
            let new = || Draft {
                key: key.clone(),
                record: None,
                members: None,
                pending: Vec::new(),
                is_key_pending: false,
            };
            let entry = self.by_key.entry(self.hasher.hash_one(key.as_bytes()), is_same, hash_of);
            let draft = entry.or_insert_with(new).into_mut();
            draft.pending.push(number);
            if key.member().is_some() {
                self.last_writes.insert(member_hash(self.hasher, key), number);
            } else {
                draft.is_key_pending = true;
            }
        }
        self.known = written.len();
    }

    /// The writes from this number on have changed.
    pub(super) fn forget_from(&mut self, number: usize) {
        (self.known, self.counted) = (self.known.min(number), self.counted.min(number));
    }

    /// The number of keys in a database, with these writes.
    pub(super) fn count_keys(
        &mut self,
        store: &Keyspace,
        written: &[KeyedEntry],
        database: u32,
        stored: u64,
        now: Timestamp,
    ) -> u64 {
        self.catch_up(written);
        let new = written.get(self.counted..).unwrap_or_default();
        self.counted = written.len();
        for writes in new.chunk_by(|a, b| a.key.as_bytes() == b.key.as_bytes()) {
            let [KeyedEntry { key, .. }, ..] = writes else { continue };
            let draft = self.record(store, written, key, Needs::Type(&|it| it.count(now)));
            let lives = draft.is_some_and(|it| it.key_type(now).is_some());
            let was_counted = !self.is_flushed(split_database(key.as_bytes()).0)
                && store.record(key).is_some_and(|it| it.stats().keys > 0);
            let growth = i64::from(lives) - i64::from(was_counted);
            let before = self.growth.0.insert(key.whole(), growth).unwrap_or_default();
            if let Some(sum) = self.growth.1.get_mut(split_database(key.as_bytes()).0 as usize) {
                *sum += growth - before;
            }
        }
        let before = if self.is_flushed(database) { 0 } else { stored };
        before.saturating_add_signed(
            self.growth.1.get(database as usize).copied().unwrap_or_default(),
        )
    }

    /// The keys that were written to.
    pub(super) fn keys(&mut self, written: &[KeyedEntry]) -> Vec<Key> {
        self.catch_up(written);
        self.by_key.iter().map(|draft| draft.key.whole()).collect()
    }
}

/// The same for a member and its shares.
fn member_hash(hasher: RandomState, member: &Key) -> u64 {
    hasher.hash_one((member.as_bytes(), member.member()))
}
