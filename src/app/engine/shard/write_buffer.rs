//! `WriteBuffer`: the write buffer of a transaction. It lets the transaction read its own writes.
//!
//! A buffered record is a snapshot of a stored record, into which the transaction's writes are merged. The merge only
//! happens when a read needs the writes. Usually the key is not read again, or only other members are. A buffered
//! record with merged writes replaces the record at the end, unless the record has changed meanwhile.

use std::collections::HashMap;
use std::hash::BuildHasher;

use hashbrown::HashTable;
use lally_domain::{DATABASES, InternalKey, Key, KeyedEntry, Record, Timestamp, split_database};
use rapidhash::fast::RandomState;

use crate::storage::keyspace::{Keyspace, Replacement};

#[derive(Default)]
pub(crate) struct WriteBuffer {
    by_key: HashTable<BufferedRecord>,
    /// How many of the transaction's writes have been added to the write buffer.
    known: usize,
    /// How many writes are included in `growth`, which is the change of the key count per key and per database.
    counted: usize,
    growth: (HashMap<Key, i64, RandomState>, [i64; DATABASES as usize]),
    /// The last write of each member, by a hash of it.
    last_writes: HashMap<u64, usize, RandomState>,
    hasher: RandomState,
    /// The databases that were flushed, one bit each.
    flushed: u32,
    /// The key without buffered writes that was read last, and its record. A command reads its key several times.
    last_read: Option<(Key, Option<Record>)>,
}

struct BufferedRecord {
    /// The key of the record, or a part of that key.
    key: Key,
    /// The snapshot of the record. `None` until the key is first read.
    record: Option<Box<Replacement>>,
    /// The number of live members in the record, once it has been computed.
    members: Option<usize>,
    /// The writes that are not merged in yet, by their numbers.
    pending: Vec<usize>,
    /// Whether any pending write applies to the whole key rather than to a member.
    is_key_pending: bool,
}

/// Which writes of a key a reader has to see.
#[derive(Clone, Copy)]
pub(crate) enum Needs<'a> {
    All,
    /// The writes to this member, and those to the key as a whole.
    Member(&'a Key),
    /// Only the writes that decide whether the key exists, and its type. The function counts a record's live members.
    Type(&'a dyn Fn(&Record) -> usize),
}

impl WriteBuffer {
    /// Returns the record of a key, with the buffered writes that the reader needs merged in.
    pub(crate) fn record(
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
        let Some(buffered) =
            hash.and_then(|hash| self.by_key.find_mut(hash, |buffered| is_same(&buffered.key)))
        else {
            let record = if is_flushed { None } else { store.record(key) };
            return self.last_read.insert((key.clone(), record)).1.clone();
        };
        let next = buffered.record.get_or_insert_with(|| {
            Box::new(if is_flushed {
                Keyspace::begin_empty(key)
            } else {
                store.begin_replacement(key)
            })
        });
        let is_needed = buffered.pending.first().is_some_and(|first| match needs {
            _ if buffered.is_key_pending => true,
            Needs::All => true,
            Needs::Member(member) => {
                self.last_writes.get(&member_hash(self.hasher, member)) >= Some(first)
            }
            // Otherwise, at least one member is as it was.
            Needs::Type(count) => {
                *buffered.members.get_or_insert_with(|| count(next.record()))
                    <= buffered.pending.len()
            }
        });
        if is_needed {
            next.merge(written, buffered.pending.drain(..));
            (buffered.is_key_pending, buffered.members) = (false, None);
        }
        Some(next.record().clone())
    }

    /// Returns the records that already have merged writes, after merging their remaining writes.
    pub(crate) fn finish(mut self, written: &[KeyedEntry]) -> Vec<Replacement> {
        if self.by_key.is_empty() {
            return Vec::new();
        }
        self.catch_up(written);
        if self.flushed != 0 {
            return Vec::new();
        }
        let finished =
            self.by_key.into_iter().filter_map(|BufferedRecord { record, pending, .. }| {
                let mut next = record.filter(|next| next.is_changed())?;
                next.merge(written, pending.into_iter());
                Some(*next)
            });
        finished.collect()
    }

    /// Whether a buffered write has flushed this database.
    const fn is_flushed(&self, database: u32) -> bool {
        self.flushed & 1 << database != 0
    }

    fn catch_up(&mut self, written: &[KeyedEntry]) {
        for (number, write @ KeyedEntry { key, .. }) in written.iter().enumerate().skip(self.known)
        {
            self.last_read = None;
            if let Some(database) = InternalKey::flushed_by(write) {
                self.flushed |= 1 << database;
                self.by_key
                    .retain(|buffered| split_database(buffered.key.as_bytes()).0 != database);
                (self.counted, self.growth) = Default::default();
                continue;
            }
            let hash_of = |buffered: &BufferedRecord| self.hasher.hash_one(buffered.key.as_bytes());
            let is_same = |buffered: &BufferedRecord| buffered.key.as_bytes() == key.as_bytes();
            let new = || BufferedRecord {
                key: key.clone(),
                record: None,
                members: None,
                pending: Vec::new(),
                is_key_pending: false,
            };
            let entry = self.by_key.entry(self.hasher.hash_one(key.as_bytes()), is_same, hash_of);
            let buffered = entry.or_insert_with(new).into_mut();
            buffered.pending.push(number);
            if key.member().is_some() {
                self.last_writes.insert(member_hash(self.hasher, key), number);
            } else {
                buffered.is_key_pending = true;
            }
        }
        self.known = written.len();
    }

    /// Marks the writes from index `number` on as changed, so that they are processed again.
    pub(crate) fn forget_from(&mut self, number: usize) {
        (self.known, self.counted) = (self.known.min(number), self.counted.min(number));
    }

    /// The number of keys in a database, with these writes.
    pub(crate) fn count_keys(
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
            let buffered = self.record(store, written, key, Needs::Type(&|it| it.count(now)));
            let is_live = buffered.is_some_and(|it| it.key_type(now).is_some());
            let was_counted = !self.is_flushed(split_database(key.as_bytes()).0)
                && store.record(key).is_some_and(|it| it.stats().keys > 0);
            let growth = i64::from(is_live) - i64::from(was_counted);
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
    pub(crate) fn keys(&mut self, written: &[KeyedEntry]) -> Vec<Key> {
        self.catch_up(written);
        self.by_key.iter().map(|buffered| buffered.key.whole()).collect()
    }
}

/// Hashes a member of a key. A member and its shares get the same hash.
fn member_hash(hasher: RandomState, member: &Key) -> u64 {
    hasher.hash_one((member.as_bytes(), member.member()))
}
