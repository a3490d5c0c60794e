//! `Keyspace`: the records of a node in its [`Store`], with their digests, their counts, and the keys that will expire.
//!
//! Every change of a record goes through this type, which keeps these in step. Readers get snapshots, and hold no lock.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lally_domain::layout::PartitionSet;
use lally_domain::{
    Bucket, BucketSet, Cursor, DATABASES, Digest, DigestLevel, Editor, Effect, Entry, Events,
    Eviction, ExpiryQueue, GROUPS, InternalKey, Key, KeyChange, KeyHash, KeyList, KeyPage,
    KeyState, KeyedEntry, MemoryLimit, MemoryUse, Merged, PARTITION_BUCKETS, PARTITIONS, Partition,
    RangeTombstone, ReadTarget, Record, SLICES, StoreStats, Timestamp, Version, split_database,
};
use lally_ports::{DatabaseStats, Store};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};

use super::database_tombstone::DatabaseTombstone;

/// How many records a scan takes from the store at a time.
pub(crate) const SCANNED_AT_ONCE: usize = 1_024;

/// The most memory that is freed inline, which takes about half a millisecond. More is freed on another thread,
/// if there is one.
const FREED_AT_ONCE_BYTES: u64 = 1 << 20;

/// The most entries that are merged under a lock, which takes about half a millisecond.
const MERGED_UNDER_LOCK: usize = 256;

/// The pause between two steps on one record. A store's locks need not be fair, and a waiter needs time to wake
/// up.
const PAUSE: Duration = Duration::from_micros(200);

/// The number of entries above which a partition is compared in slices. Beyond it, the summaries of one bucket
/// are longer than the digests of all slices.
const LARGE_PARTITION: u64 = 16_384;

const GROUP_PARTITIONS: usize = PARTITIONS / GROUPS;

type Digests = [u64; PARTITION_BUCKETS];

/// The data of a node.
pub struct Keyspace {
    store: Arc<dyn Store>,
    /// The state of each partition. Its lock is held while a record of the partition changes.
    partitions: Box<[Mutex<PartitionState>]>,
    /// Whether each partition contains client data. Moves check this often, and need no lock for it.
    are_used: Box<[AtomicBool]>,
    /// The digest of each group of buckets. Every comparison in a partitioned cluster needs them.
    groups: [AtomicU64; GROUPS],
    /// See [`StoreStats::to_array`].
    stats: [AtomicU64; 7],
    keys: [KeyCounts; DATABASES as usize],
    /// Cached values of the [internal keys](InternalKey). `eviction` is the policy's number plus one, or 0 if unset.
    marks: [DatabaseTombstone; DATABASES as usize],
    eviction: AtomicU8,
    events: AtomicU16,
    /// Notified when there is something to [sweep](Self::sweep).
    pub(crate) flushed: Notify,
    /// Each key is queued for the time when its record is [due](Record::due), or for an earlier one.
    pub(crate) due: Mutex<ExpiryQueue>,
    /// Held by a [`Frozen`], so that there is only one at a time.
    pub(crate) freezing: Arc<tokio::sync::Mutex<()>>,
    /// Held during a recount of the digests, so that only one runs at a time.
    recounting: Mutex<()>,
}

/// The number of keys in a database.
#[derive(Default)]
struct KeyCounts {
    all: AtomicU64,
    expiring: AtomicU64,
    /// The number of keys in each partition. Allocated when the database gets its first key.
    by_partition: OnceLock<Box<[AtomicU32]>>,
}

#[derive(Default)]
struct PartitionState {
    digests: Digests,
    /// The approximate number of entries in the partition.
    entries: u64,
    /// The number of records that each database has in the partition.
    records: [u32; DATABASES as usize],
    /// The original versions of the records that changed since a recount or a [`Frozen`] began, while it needs them.
    before_recount: Earlier,
    before_freeze: Earlier,
}

type Earlier = Option<BTreeMap<Key, Record>>;

/// A point-in-time view of all records. Until a partition is read, the originals of its changed records are kept.
pub(crate) struct Frozen {
    store: Arc<Keyspace>,
    /// The database tombstones that were not swept yet.
    marks: [Option<Version>; DATABASES as usize],
    _turn: OwnedMutexGuard<()>,
}

impl Frozen {
    pub(crate) fn records(self, partitions: PartitionSet) -> impl Iterator<Item = Record> {
        let marks = self.marks;
        let records = Partition::all()
            .filter(move |it| partitions.contains(*it))
            .flat_map(move |it| self.store.earlier_records(it, |state| state.before_freeze.take()));
        records.map(move |it| {
            marks
                .get(split_database(it.key()).0 as usize)
                .and_then(|mark| it.flushed((*mark)?))
                .unwrap_or(it)
        })
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        self.store.partitions.iter().for_each(|it| it.lock().before_freeze = None);
    }
}

/// A snapshot of a record, into which writes are merged before they are logged.
pub(crate) struct Replacement {
    hash: KeyHash,
    old: Record,
    /// The database tombstone of its database when it was taken.
    mark: Option<Version>,
    new: Record,
    effect: Option<Effect>,
    /// The result of each write, with its number.
    results: Vec<(usize, Merged)>,
}

impl Replacement {
    fn new(old: Record, mark: Option<Version>) -> Self {
        let hash = KeyHash::of_bytes(old.key());
        Self { hash, new: old.clone(), old, mark, effect: None, results: Vec::new() }
    }

    pub(crate) const fn record(&self) -> &Record {
        &self.new
    }

    pub(crate) const fn is_changed(&self) -> bool {
        self.effect.is_some()
    }

    /// Merges the writes with these numbers in.
    pub(crate) fn merge(
        &mut self,
        writes: &[impl Borrow<KeyedEntry>],
        numbers: impl Iterator<Item = usize>,
    ) {
        let ((), effect) =
            self.new.edit(self.hash, |editor| {
                self.results.extend(numbers.filter_map(|number| {
                    Some((number, editor.merge(writes.get(number)?.borrow())))
                }));
            });
        match &mut self.effect {
            Some(all) => all.extend(effect),
            None => self.effect = Some(effect),
        }
    }
}

impl Keyspace {
    /// Creates a keyspace on top of a store, which must be empty.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            partitions: (0..PARTITIONS).map(|_| Mutex::default()).collect(),
            are_used: (0..PARTITIONS).map(|_| AtomicBool::new(false)).collect(),
            groups: [const { AtomicU64::new(0) }; _],
            stats: Default::default(),
            keys: Default::default(),
            marks: Default::default(),
            eviction: AtomicU8::new(0),
            events: AtomicU16::new(0),
            flushed: Notify::new(),
            due: Mutex::default(),
            freezing: Arc::default(),
            recounting: Mutex::default(),
        }
    }

    #[expect(clippy::indexing_slicing, reason = "there is one for every partition")]
    fn partition(&self, partition: Partition) -> &Mutex<PartitionState> {
        &self.partitions[partition.index()]
    }

    /// The whole record of a key, or of the key that a part belongs to.
    pub fn record(&self, key: &Key) -> Option<Record> {
        // In this order, because the sweep may end in between.
        let mark = self.mark_of(key.as_bytes()).and_then(DatabaseTombstone::unswept);
        let record = self.store.read(KeyHash::of_bytes(key.as_bytes()), key.as_bytes())?;
        Some(mark.and_then(|mark| record.flushed(mark)).unwrap_or(record))
    }

    fn mark_of(&self, key: &[u8]) -> Option<&DatabaseTombstone> {
        self.marks.get(split_database(key).0 as usize)
    }

    /// The version of the last flush of the database of a key.
    #[inline]
    fn flush_of(&self, key: &[u8]) -> Option<Version> {
        self.mark_of(key)?.version()
    }

    /// The record without the entries that an unswept flush covers. `None` if nothing is covered.
    #[inline]
    fn without_flushed(&self, record: &Record) -> Option<Record> {
        record.flushed(self.mark_of(record.key())?.unswept()?)
    }

    /// The version of the database tombstone that covers an entry, if one does.
    #[inline]
    pub(crate) fn flush_over(&self, write: &KeyedEntry) -> Option<Version> {
        let mark = self.flush_of(write.key.as_bytes());
        mark.filter(|mark| write.effective_time() <= mark.timestamp)
    }

    /// Whether a range tombstone, a database tombstone or the tombstone of a key removes an entry of this key or part with this timestamp.
    pub(crate) fn covers(&self, key: &Key, timestamp: Timestamp) -> bool {
        let mark = self.flush_of(key.as_bytes());
        let removal = self.record(key).and_then(|record| record.removal_of(key));
        mark.max(removal).is_some_and(|removal| timestamp < removal.timestamp)
    }

    /// A range tombstone or a database tombstone as hooks see it: a tombstone for each live element or key that it would remove now. For a database tombstone,
    /// this costs a scan of all keys.
    pub(crate) fn covered_by(
        &self,
        write: &KeyedEntry,
    ) -> impl Iterator<Item = KeyedEntry> + use<> {
        let version = write.entry.version;
        self.keys_covered_by(write).map(move |key| KeyedEntry::new(key, Entry::tombstone(version)))
    }

    fn keys_covered_by(&self, write: &KeyedEntry) -> KeyList {
        let written = write.entry.version.timestamp;
        if let Some(range_tombstone) = RangeTombstone::of(write) {
            let record = self.record(&write.key);
            return record
                .iter()
                .flat_map(|it| it.elements_below(range_tombstone, written))
                .collect();
        }
        let Some(database) =
            InternalKey::flushed_by(write).filter(|it| !self.keys_by_partition(*it).is_empty())
        else {
            return KeyList::default();
        };
        let records =
            self.records(KeyHash::ALL).map(|(_, it)| self.without_flushed(&it).unwrap_or(it));
        let is_covered = |it: &Record| {
            split_database(it.key()).0 == database
                && it.predates(written)
                && it.key_type(written).is_some()
        };
        records.filter(is_covered).map(|record| Key::of_record(&record)).collect()
    }

    /// The eviction policy that was set at run time.
    pub(crate) fn eviction(&self) -> Option<Eviction> {
        let number = self.eviction.load(Ordering::Relaxed).checked_sub(1)?;
        Eviction::ALL.get(usize::from(number)).map(|(policy, _)| *policy)
    }

    /// The keyspace events that are turned on.
    pub(crate) fn events(&self) -> Events {
        Events(self.events.load(Ordering::Relaxed))
    }

    /// See [`Record::read`].
    pub fn read(&self, key: &Key) -> KeyState {
        self.record(key).map(|record| record.read(key)).unwrap_or_default()
    }

    /// The own entry of this key, or the entry of this part.
    pub fn get(&self, key: &Key) -> Option<Entry> {
        self.read(key).own
    }

    /// See [`Record::view`]. A database tombstone shows as a tombstone of the key, so that it wins over the copy of a replica that missed it.
    pub fn view(&self, target: &ReadTarget) -> KeyState {
        let mark = self.flush_of(target.key().as_bytes());
        let mut state =
            self.record(target.key()).map(|record| record.view(target)).unwrap_or_default();
        state.own = state.own.or_else(|| mark.map(Entry::tombstone));
        state
    }

    /// Atomically changes the record of a key, or of the key that a part belongs to.
    pub(crate) fn edit(&self, key: &Key, mut change: impl FnMut(&mut Editor<'_>)) {
        let hash = KeyHash::of_bytes(key.as_bytes());
        self.update(hash, key, |record| Some(record.edit(hash, &mut change).1));
    }

    /// Begins to change a snapshot of the record of a key.
    pub(crate) fn begin_replacement(&self, key: &Key) -> Replacement {
        let mark = self.flush_of(key.as_bytes());
        let old = self.record(key).unwrap_or_else(|| Record::new(key.as_bytes()));
        Replacement::new(old, mark)
    }

    /// Begins to change an empty snapshot of a key, because a flush is about to be committed. It cannot replace the
    /// record.
    pub(crate) fn begin_empty(key: &Key) -> Replacement {
        Replacement::new(Record::new(key.as_bytes()), None)
    }

    /// Puts a changed snapshot in the place of its record, and returns the result of each write. If the record has changed
    /// meanwhile, this does nothing and returns none.
    pub(crate) fn replace(&self, replacement: Replacement) -> Vec<(usize, Merged)> {
        let Replacement { hash, old, mark, new, mut effect, results } = replacement;
        self.update(hash, &Key::of_record(&old), |record| {
            let is_same = record.is_same(&old) || (record.is_empty() && old.is_empty());
            let is_flushed = self.flush_of(old.key()) > mark;
            let effect = effect.take_if(|_| is_same && !is_flushed)?;
            *record = new.clone();
            Some(effect)
        });
        if effect.is_none() { results } else { Vec::new() }
    }

    fn update(
        &self,
        hash: KeyHash,
        key: &Key,
        mut change: impl FnMut(&mut Record) -> Option<Effect>,
    ) {
        let (mut partition, mut effect) = (self.partition(hash.partition()).lock(), None);
        let mark = self.mark_of(key.as_bytes());
        self.store.update(hash, key.as_bytes(), &mut |record| {
            let PartitionState { before_recount, before_freeze, .. } = &mut *partition;
            for changed in [before_recount, before_freeze].into_iter().flatten() {
                changed.entry(key.whole()).or_insert_with(|| record.clone());
            }
            match mark.and_then(|mark| Some((mark, mark.unswept()?))) {
                None => effect = change(record),
                Some(unswept) => effect = sweep_and_change(hash, record, unswept, &mut change),
            }
            if mark.is_none() {
                self.note_internal(record);
            }
        });
        let Some(effect) = effect else { return };
        self.flip(hash.partition(), &mut partition, effect.digests());
        let entries = |stats: StoreStats| stats.keys + stats.parts + stats.tombstones;
        partition.entries = partition.entries + entries(effect.after) - entries(effect.before);
        let [existed, exists] = [effect.before, effect.after].map(|it| it.memory_bytes > 0);
        if existed != exists
            && let Some(records) =
                partition.records.get_mut(split_database(key.as_bytes()).0 as usize)
        {
            *records = if exists { *records + 1 } else { *records - 1 };
            if *records <= 1
                && let Some(is_used) = self.are_used.get(hash.partition().index())
            {
                is_used.store(partition.records != [0; DATABASES as usize], Ordering::Release);
            }
        }
        self.count(hash.partition(), key, &effect);
        drop(partition);
        if let Some(due) = effect.due {
            self.due.lock().push(key.whole(), due);
        }
        if effect.garbage_bytes() > FREED_AT_ONCE_BYTES
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn_blocking(move || drop(effect));
        }
    }

    fn note_internal(&self, record: &Record) {
        let own = || record.read(&Key::of_record(record)).own;
        match InternalKey::of(record.key()) {
            Some(InternalKey::Flush(database)) => {
                let mark = own().filter(Entry::is_tombstone).map(|it| it.version.timestamp);
                self.marks.get(database as usize).into_iter().for_each(|it| it.set(mark));
                self.flushed.notify_one();
            }
            Some(InternalKey::Events) => {
                let events = own().and_then(|own| own.value()?.as_text()?.parse::<Events>().ok());
                self.events.store(events.unwrap_or_default().0, Ordering::Relaxed);
            }
            Some(InternalKey::Eviction) => {
                let policy = own().and_then(|own| own.value()?.as_text()?.parse::<Eviction>().ok());
                self.eviction.store(policy.map_or(0, |it| it as u8 + 1), Ordering::Relaxed);
            }
            Some(InternalKey::Evicted | InternalKey::Functions) | None => {}
        }
    }

    fn flip(&self, partition: Partition, state: &mut PartitionState, by: &Digests) {
        state.digests.iter_mut().zip(by).for_each(|(digest, by)| *digest ^= by);
        if let Some(group) = self.groups.get(partition.index() / GROUP_PARTITIONS) {
            group.fetch_xor(by.iter().fold(0, |all, one| all ^ one), Ordering::Relaxed);
        }
    }

    fn count(&self, partition: Partition, key: &Key, effect: &Effect) {
        let Effect { before, after, expiring_keys, .. } = effect;
        if *expiring_keys != 0
            && let Some(keys) = self.keys.get(split_database(key.as_bytes()).0 as usize)
        {
            keys.expiring.fetch_add(expiring_keys.cast_unsigned(), Ordering::Relaxed);
        }
        let counts = before.to_array().into_iter().zip(after.to_array());
        for (count, (before, after)) in self.stats.iter().zip(counts) {
            // Most writes do not change the counts, and writing to memory that all cores share is expensive.
            if before != after {
                count.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
            }
        }
        let zeros = || (0..PARTITIONS).map(|_| AtomicU32::new(0)).collect();
        if before.keys != after.keys
            && let Some(keys) = self.keys.get(split_database(key.as_bytes()).0 as usize)
            && let Some(count) = keys.by_partition.get_or_init(zeros).get(partition.index())
        {
            count.fetch_add(if after.keys > 0 { 1 } else { u32::MAX }, Ordering::Relaxed);
            keys.all.fetch_add(after.keys.wrapping_sub(before.keys), Ordering::Relaxed);
        }
    }

    /// Merges an entry in. A node must have logged it.
    pub fn merge(&self, write: &KeyedEntry) -> Merged {
        let mut merged = Merged::Unchanged;
        self.edit(&write.key, |editor| merged = self.unless_flushed(write, || editor.merge(write)));
        merged
    }

    /// Calls `merge` unless a database tombstone covers the entry. Only valid during an [edit](Self::edit).
    #[inline]
    pub(crate) fn unless_flushed(
        &self,
        write: &KeyedEntry,
        merge: impl FnOnce() -> Merged,
    ) -> Merged {
        self.flush_over(write).map_or_else(merge, |by| Merged::Superseded { by })
    }

    /// Merges entries of one key in, so that readers see all of them or none. Appends their results.
    pub fn merge_together(&self, writes: &[&KeyedEntry], results: &mut Vec<Merged>) {
        let Some(KeyedEntry { key, .. }) = writes.first() else { return };
        if writes.len() > MERGED_UNDER_LOCK {
            let mut next = self.begin_replacement(key);
            if writes.iter().all(|write| self.flush_over(write).is_none()) {
                next.merge(writes, 0..writes.len());
            }
            let merged = self.replace(next);
            if !merged.is_empty() {
                return results.extend(merged.into_iter().map(|(_, merged)| merged));
            }
        }
        self.edit(key, |editor| {
            results.extend(writes.iter().map(|it| self.unless_flushed(it, || editor.merge(it))));
        });
    }

    /// See [`Editor::change`].
    pub fn change(&self, key: &Key, change: &KeyChange) -> bool {
        let mut is_changed = false;
        self.edit(key, |editor| is_changed = editor.change(key, change));
        is_changed
    }

    /// The digest of all entries.
    pub fn digest(&self) -> Digest {
        Digest::from_u64(self.groups.iter().fold(0, |all, it| all ^ it.load(Ordering::Relaxed)))
    }

    /// The digests of all [`BUCKETS`](lally_domain::BUCKETS), by bucket number.
    pub fn bucket_digests(&self) -> Vec<u64> {
        let digests: Vec<Digests> = self.partitions.iter().map(|it| it.lock().digests).collect();
        digests.into_flattened()
    }

    /// The digests of a level. Slice digests are slow to compute.
    pub fn level_digests(&self, level: &DigestLevel) -> Vec<u64> {
        let groups = || self.partitions.chunks(GROUP_PARTITIONS);
        let partition = match level {
            DigestLevel::Groups => {
                return self.groups.iter().map(|it| it.load(Ordering::Relaxed)).collect();
            }
            DigestLevel::BucketsOf(wanted) => {
                let partitions =
                    wanted.iter().filter_map(|it| groups().nth(it.number().into())).flatten();
                return partitions.map(|it| it.lock().digests).collect::<Vec<_>>().into_flattened();
            }
            DigestLevel::SlicesOf(partition) => partition,
        };
        let mut digests = vec![0; SLICES];
        for (hash, record) in self.records(KeyHash::all_of(*partition)) {
            record.visit_fingerprints(hash, |hash, print| {
                digests.get_mut(hash.slice()).into_iter().for_each(|digest| *digest ^= print);
            });
        }
        digests
    }

    /// Whether a partition has so many entries that it is compared in slices.
    pub(crate) fn is_large(&self, partition: Partition) -> bool {
        self.partition(partition).lock().entries > LARGE_PARTITION
    }

    /// The current counts and sizes. What was flushed and is not swept yet counts as garbage, by its share of the keys.
    pub fn stats(&self) -> StoreStats {
        let mut stats =
            StoreStats::from_array(self.stats.each_ref().map(|it| it.load(Ordering::Relaxed)));
        let unswept = self.unswept_keys();
        stats.keys = (0..DATABASES).map(|database| self.keys_of(database)).sum();
        let live = u128::from(stats.memory_bytes.saturating_sub(stats.garbage_bytes));
        let flushed = (live * u128::from(unswept)).checked_div(u128::from(stats.keys + unswept));
        stats.garbage_bytes += flushed.and_then(|it| u64::try_from(it).ok()).unwrap_or(0);
        stats
    }

    /// The part of [`stats`](Self::stats) that writes need.
    pub(crate) fn memory(&self, limit: MemoryLimit) -> MemoryUse {
        let [.., used, garbage] = &self.stats;
        let (used, mut garbage) = (used.load(Ordering::Relaxed), garbage.load(Ordering::Relaxed));
        if self.marks.iter().any(|mark| mark.unswept().is_some()) {
            garbage = self.stats().garbage_bytes;
        }
        MemoryUse {
            limit: limit.as_bytes().unwrap_or(u64::MAX),
            live: used.saturating_sub(garbage),
            garbage,
        }
    }

    /// About how many keys were flushed and are still in the store.
    pub(crate) fn unswept_keys(&self) -> u64 {
        let of_one = |(keys, mark): (&KeyCounts, &DatabaseTombstone)| {
            Some(keys.all.load(Ordering::Relaxed).saturating_sub(mark.keys()?))
        };
        self.keys.iter().zip(&self.marks).filter_map(of_one).sum()
    }

    /// [`StoreStats::keys`] for one database.
    pub fn keys_of(&self, database: u32) -> u64 {
        let found = self.keys.get(database as usize).zip(self.marks.get(database as usize));
        found.map_or(0, |(keys, mark)| {
            mark.keys().unwrap_or_else(|| keys.all.load(Ordering::Relaxed))
        })
    }

    /// The key counts of each database.
    pub(crate) fn databases(&self) -> Vec<DatabaseStats> {
        let keys = (0..DATABASES).map(|database| self.keys_of(database)).zip(&self.keys);
        keys.map(|(keys, it)| DatabaseStats {
            keys,
            expiring: keys.min(it.expiring.load(Ordering::Relaxed)),
        })
        .collect()
    }

    /// [`StoreStats::keys`] for each partition of a database, with those that are not swept yet. Empty if there are none.
    fn keys_by_partition(&self, database: u32) -> &[AtomicU32] {
        let keys = self.keys.get(database as usize).filter(|it| it.all.load(Ordering::Relaxed) > 0);
        keys.and_then(|keys| keys.by_partition.get()).map_or(&[], |counts| counts)
    }

    /// The number of keys that a database has in these partitions. Until a flush is swept, this costs a scan of them.
    pub(crate) fn keys_within(&self, database: u32, partitions: &PartitionSet) -> u64 {
        if partitions.len() == PARTITIONS || self.keys_of(database) == 0 {
            return self.keys_of(database);
        }
        if self.marks.get(database as usize).is_some_and(|mark| mark.unswept().is_some()) {
            let records = partitions.hashes().flat_map(|it| self.records(it)).map(|(_, it)| it);
            let records = records.filter(|it| split_database(it.key()).0 == database);
            return records.map(|it| self.without_flushed(&it).unwrap_or(it).stats().keys).sum();
        }
        let counts = self.keys_by_partition(database);
        partitions
            .iter()
            .filter_map(|it| counts.get(it.index()))
            .map(|it| u64::from(it.load(Ordering::Relaxed)))
            .sum()
    }

    /// The subset of `partitions` in which this node has any client data.
    pub(crate) fn used(&self, partitions: &PartitionSet) -> PartitionSet {
        partitions
            .iter()
            .filter(|it| self.are_used.get(it.index()).is_some_and(|it| it.load(Ordering::Acquire)))
            .collect()
    }

    /// Maps a random number to a listing cursor. Each partition is weighted by its number of keys in the database.
    pub(crate) fn random_place(
        &self,
        partitions: &PartitionSet,
        database: u32,
        random: u64,
    ) -> Cursor {
        let mut before =
            random.checked_rem(self.keys_within(database, partitions)).unwrap_or_default();
        let found =
            Partition::all().zip(self.keys_by_partition(database)).find(|(partition, count)| {
                let count =
                    count.load(Ordering::Relaxed) * u32::from(partitions.contains(*partition));
                let left = before.checked_sub(count.into());
                before = left.unwrap_or_default();
                left.is_none()
            });
        found.map_or_else(Cursor::default, |(it, _)| Cursor::of(KeyHash::within(it, random)))
    }

    /// The records with hashes in a range, in order. No lock is held while the caller works on one.
    pub(crate) fn records(
        &self,
        range: RangeInclusive<KeyHash>,
    ) -> impl Iterator<Item = (KeyHash, Record)> {
        let (mut from, last) = (Some(*range.start()), *range.end());
        let next_few = move || {
            let mut found: Vec<(KeyHash, Record)> = Vec::new();
            self.store.scan(from.take()?..=last, &mut |hash, record| {
                if found.len() >= SCANNED_AT_ONCE
                    && found.last().is_some_and(|(last, _)| *last != hash)
                {
                    from = Some(hash);
                    return false;
                }
                found.push((hash, record.clone()));
                true
            });
            Some(found)
        };
        std::iter::from_fn(next_few).flatten()
    }

    /// The keys and parts in these buckets, including those of tombstones, ordered by bucket. Those that are merged in while this
    /// runs may be missing. Costs a scan of the partitions of these buckets.
    pub fn keys_in(&self, buckets: &BucketSet) -> KeyList {
        let (mut all, mut by_bucket) =
            (KeyList::default(), <[KeyList; PARTITION_BUCKETS]>::default());
        for range in buckets.partitions() {
            let mut records = self.records(range).peekable();
            while let Some((hash, record)) = records.next() {
                record.visit_keys(hash, |hash, key| {
                    let list = by_bucket.get_mut(hash.bucket().index() % PARTITION_BUCKETS);
                    list.filter(|_| buckets.includes(hash))
                        .into_iter()
                        .for_each(|list| list.push(key()));
                });
                if records.peek().is_none_or(|(next, _)| next.partition() != hash.partition()) {
                    all.extend(by_bucket.iter_mut().flatten());
                }
            }
        }
        all
    }

    /// At most `limit` live keys with this prefix, in the order of a listing. A page may be shorter, and may even be empty,
    /// although more keys follow: each call looks at a small part of the keys only. Keys that share a [`Cursor`] are returned
    /// together, even beyond the limit.
    ///
    /// Partitions without keys of the database cost nothing. `None` stands for all databases.
    pub fn list(
        &self,
        database: Option<u32>,
        from: Cursor,
        prefix: &[u8],
        limit: usize,
        now: Timestamp,
    ) -> KeyPage {
        self.list_in(&PartitionSet::all(), database, from, prefix, limit, now)
    }

    /// Like `list`, but only returns keys in these partitions.
    pub(crate) fn list_in(
        &self,
        partitions: &PartitionSet,
        database: Option<u32>,
        from: Cursor,
        prefix: &[u8],
        limit: usize,
        now: Timestamp,
    ) -> KeyPage {
        let (mut page, mut last) = (KeyPage::default(), from);
        let first = KeyHash::from_u64(from.first_hash());
        let databases = database.map_or(0..DATABASES, |only| only..only + 1);
        let counts: Vec<_> = databases
            .clone()
            .map(|it| self.keys_by_partition(it))
            .filter(|it| !it.is_empty())
            .collect();
        let next_used = |from: usize| {
            let has_keys = |count: &AtomicU32| count.load(Ordering::Relaxed) > 0;
            let skipped = counts.iter().filter_map(|it| it.get(from..)?.iter().position(has_keys));
            Partition::new(u32::try_from(from + skipped.min()?).ok()?)
        };
        let mut next = first.partition().index();
        while page.next.is_none()
            && let Some(partition) = next_used(next)
        {
            next = partition.index() + 1;
            if !partitions.contains(partition) {
                continue;
            }
            let (start, end) = KeyHash::all_of(partition).into_inner();
            self.store.scan(start.max(first)..=end, &mut |hash, record| {
                let place = Cursor::of(hash);
                let is_full = page.keys.len() >= limit || page.examined >= 4 * SCANNED_AT_ONCE;
                if is_full && place != last {
                    page.next = Some(place);
                    return false;
                }
                let name = record.key();
                if name.starts_with(prefix)
                    && databases.contains(&split_database(name).0)
                    && self
                        .without_flushed(record)
                        .as_ref()
                        .unwrap_or(record)
                        .key_type(now)
                        .is_some()
                {
                    page.keys.push(Key::of_record(record));
                }
                (page.examined, last) = (page.examined + 1, place);
                true
            });
        }
        page
    }

    /// Drops the entries that database tombstones cover. Scans the partitions in which flushed databases have
    /// records, unless they were already swept.
    pub fn sweep(&self) {
        let changes = self.marks.each_ref().map(DatabaseTombstone::changes);
        let unswept = self.marks.each_ref().map(|mark| mark.unswept().is_some());
        // The lock also waits for an edit that began before the flush.
        let has_any = |partition: &Partition| {
            let records = self.partition(*partition).lock().records;
            records.into_iter().zip(unswept).any(|(records, is_unswept)| is_unswept && records > 0)
        };
        let partitions = Partition::all().take_while(|_| unswept.contains(&true)).filter(has_any);
        for (hash, record) in partitions.flat_map(|it| self.records(KeyHash::all_of(it))) {
            let mark = self.mark_of(record.key()).and_then(DatabaseTombstone::unswept);
            if mark.is_some_and(|mark| record.predates(mark.timestamp)) {
                let key = Key::of_record(&record);
                drop(record);
                self.update(hash, &key, |_| None);
            }
        }
        self.marks.iter().zip(changes).for_each(|(mark, changes)| mark.note_swept(changes));
    }

    /// Drops what [`Editor::forget`] does not keep, in small steps. Returns how many entries were dropped. Costs a scan of all keys.
    pub fn forget(&self, gc_watermark: Timestamp) -> u64 {
        // The database tombstones may be dropped.
        self.sweep();
        let mut dropped = 0;
        for (_, record) in self.records(KeyHash::ALL).filter(|(_, it)| it.may_forget(gc_watermark))
        {
            let (key, mut is_done) = (Key::of_record(&record), false);
            // A snapshot would keep what is dropped.
            drop(record);
            while !is_done {
                self.edit(&key, |editor| {
                    let step = editor.forget(gc_watermark);
                    dropped += step.dropped;
                    is_done = step.is_done;
                });
                if !is_done {
                    std::thread::sleep(PAUSE);
                }
            }
        }
        dropped
    }

    /// Recomputes the digests of these partitions from the entries, and repairs wrong ones. Returns how many were
    /// wrong. Writes continue meanwhile. Costs a hash of each entry.
    pub fn recount(&self, partitions: impl Iterator<Item = Partition>) -> u64 {
        let _alone = self.recounting.lock();
        let mut wrong = 0;
        for partition in partitions {
            let state = self.partition(partition);
            let mut drift = {
                let mut state = state.lock();
                state.before_recount = Some(BTreeMap::new());
                state.digests
            };
            for record in self.earlier_records(partition, |state| state.before_recount.take()) {
                record.visit_fingerprints(KeyHash::of_bytes(record.key()), |hash, print| {
                    drift
                        .get_mut(hash.bucket().index() % PARTITION_BUCKETS)
                        .into_iter()
                        .for_each(|it| *it ^= print);
                });
            }
            self.flip(partition, &mut state.lock(), &drift);
            wrong += drift.iter().filter(|drift| **drift != 0).count() as u64;
        }
        wrong
    }

    /// Starts a point-in-time view of all records. No commit may be merged during the call.
    pub(crate) fn freeze(self: &Arc<Self>, turn: OwnedMutexGuard<()>) -> Frozen {
        // In this order, because the sweep may end in between.
        let marks = self.marks.each_ref().map(DatabaseTombstone::unswept);
        self.partitions.iter().for_each(|it| it.lock().before_freeze = Some(BTreeMap::new()));
        Frozen { store: Arc::clone(self), marks, _turn: turn }
    }

    /// The records of a partition as they were when a recount or freeze began. `take` returns the saved originals.
    fn earlier_records(
        &self,
        partition: Partition,
        take: fn(&mut PartitionState) -> Earlier,
    ) -> Vec<Record> {
        let mut records: Vec<_> =
            self.records(KeyHash::all_of(partition)).map(|(_, it)| it).collect();
        let changed = take(&mut self.partition(partition).lock()).unwrap_or_default();
        records.retain(|it| changed.is_empty() || !changed.contains_key(&Key::of_record(it)));
        records.extend(changed.into_values());
        records
    }

    /// Makes the digest of a bucket wrong, for tests of the repair.
    #[doc(hidden)]
    pub fn damage(&self, bucket: Bucket, by: u64) {
        let index = bucket.index() % PARTITION_BUCKETS;
        let by = std::array::from_fn(|place| if place == index { by } else { 0 });
        let partition = bucket.hashes().start().partition();
        self.flip(partition, &mut self.partition(partition).lock(), &by);
    }
}

/// Changes a record in a database that is not swept yet. First drops the entries that the flush covers.
#[cold]
fn sweep_and_change(
    hash: KeyHash,
    record: &mut Record,
    (mark, version): (&DatabaseTombstone, Version),
    change: &mut dyn FnMut(&mut Record) -> Option<Effect>,
) -> Option<Effect> {
    let is_old = record.predates(version.timestamp);
    let mut all = is_old.then(|| record.edit(hash, |editor| editor.flush(version)).1);
    match (&mut all, change(record)) {
        (Some(all), Some(next)) => all.extend(next),
        (None, next) => all = next,
        (Some(_), None) => {}
    }
    let Effect { before, after, .. } = all.as_ref()?;
    mark.add_keys(after.keys.cast_signed() - if is_old { 0 } else { before.keys.cast_signed() });
    all
}
