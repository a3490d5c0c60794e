//! `TableStore`: the entries of a node in many hash tables, each with a lock.
//!
//! Each table holds the keys of a range of hashes ([`table_of`]). So a listing, a comparison of some buckets or a
//! recount of them only scans the tables concerned. Shards of `DashMap` could do the same, but one of them cannot be
//! scanned alone without unsafe code.
//!
//! Digests and counts are updated under the lock of the table. They are plain atomics, since the order does not
//! matter for XOR and addition. No lock is held when a method returns.
//!
//! A recount scans tables while entries change. From before the scan, changes in the buckets that are counted are also
//! noted in the [`Recount`], under the lock of their table, as the scan notes what it finds. So whichever comes to an
//! entry last notes what the table holds. Digest and recount change in one step, under the lock of the recount, and
//! are compared at the end under that lock. This costs each change one lookup in a bitmap.
//!
//! The parts of a key are in the same table as the key. An index finds them in order.
//!
//! Inside a table, the hash has a random seed, so nobody can choose keys that collide.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use rapidhash::quality::SeedableState;

use crate::domain::{
    BUCKETS, Bucket, BucketSet, Cursor, Digest, Entry, Fingerprint, Found, Key, KeyChange, KeyHash,
    KeyPage, KeyState, KeyedEntry, MemberSlice, Part, ReadTarget, Recount, Timestamp, Value,
};
use crate::ports::{Merged, Store, StoreStats};

use super::entry_map::EntryMap;
use super::fingerprint_cache::FingerprintCache;
use super::table::Table;
use super::table_number::{TABLES, bucket_ranges, start_of, table_of};

/// A store for many threads.
pub struct TableStore {
    tables: Box<[RwLock<Table>]>,
    buckets: Box<[AtomicU64]>,
    prints: FingerprintCache,
    recount: Mutex<Option<Recount>>,
    /// The buckets of the running recount, or of one that is about to begin.
    recounted: Box<[AtomicU64]>,
    /// Held during a recount, so that there is only one at a time.
    recounting: Mutex<()>,
    pub(super) keys: AtomicU64,
    tombstones: AtomicU64,
    expiring: AtomicU64,
    payload_bytes: AtomicU64,
    memory_bytes: AtomicU64,
    parts: AtomicU64,
}

/// A key, with the hash that all nodes share.
pub(super) type Hashed<'a> = (KeyHash, &'a Key);

impl TableStore {
    /// An empty store. Its hasher has a random seed.
    pub fn new() -> Self {
        Self::with_hasher(&SeedableState::random())
    }

    /// An empty store that is always scanned in the same order. For simulations.
    pub fn with_seed(seed: u64) -> Self {
        Self::with_hasher(&SeedableState::new(seed))
    }

    fn with_hasher(hasher: &SeedableState<'static>) -> Self {
        let map = || EntryMap::new(*hasher);
        let groups = || HashMap::with_hasher(*hasher);
        let table = |_| RwLock::new(Table { own: map(), lifetimes: map(), groups: groups() });
        Self {
            tables: (0..TABLES).map(table).collect(),
            buckets: (0..BUCKETS).map(|_| AtomicU64::new(0)).collect(),
            prints: FingerprintCache::default(),
            recount: Mutex::default(),
            recounted: (0..BUCKETS / 64).map(|_| AtomicU64::new(0)).collect(),
            recounting: Mutex::default(),
            keys: AtomicU64::new(0),
            tombstones: AtomicU64::new(0),
            expiring: AtomicU64::new(0),
            payload_bytes: AtomicU64::new(0),
            memory_bytes: AtomicU64::new(0),
            parts: AtomicU64::new(0),
        }
    }

    #[expect(clippy::indexing_slicing, reason = "there is a table for every hash")]
    fn table(&self, hash: KeyHash) -> &RwLock<Table> {
        &self.tables[table_of(hash)]
    }

    /// The tables that hold the keys of these buckets, in order.
    fn tables_of(&self, buckets: &BucketSet) -> impl Iterator<Item = &RwLock<Table>> {
        let tables = self.tables.iter().zip(bucket_ranges());
        // Parts are in the table of their key.
        let wide =
            |range: &RangeInclusive<Bucket>| range.start().common().0..=range.end().common().1;
        tables.filter(move |(_, range)| buckets.has_any(&wide(range))).map(|(table, _)| table)
    }

    /// Updates digests and counts after a change of one entry, under the lock of its table. A key with live parts is
    /// counted, whatever its own entry is.
    pub(super) fn count(
        &self,
        (hash, key): Hashed<'_>,
        before: Option<&Entry>,
        after: Option<&Entry>,
        has_live_parts: bool,
    ) {
        let change = |count: &AtomicU64, before: u64, after: u64| {
            // Most writes do not change the counts, and writing to memory that all cores share is expensive.
            if before != after {
                count.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
            }
        };
        let counts = |entry: Option<&Entry>| {
            entry.map_or(StoreStats::default(), |entry| StoreStats::of(key, entry))
        };
        let (was, is) = (counts(before), counts(after));
        if !has_live_parts {
            change(&self.keys, was.keys, is.keys);
        }
        change(&self.tombstones, was.tombstones, is.tombstones);
        change(&self.expiring, was.expiring, is.expiring);
        change(&self.payload_bytes, was.payload_bytes, is.payload_bytes);
        change(&self.memory_bytes, was.memory_bytes, is.memory_bytes);
        change(&self.parts, was.parts, is.parts);
        let Some(part) = after.or(before).map(Entry::part) else { return };
        self.flip((hash, key), part, self.prints.exchange((hash, key), before, after));
    }

    fn flip(&self, (hash, key): Hashed<'_>, part: Part, [before, after]: [Option<Fingerprint>; 2]) {
        let bucket = hash.bucket();
        let Some(digest) = self.buckets.get(bucket.index()) else { return };
        let change = [before, after].iter().flatten().fold(0, |all, print| all ^ print.hash);
        if !self.is_recounted(bucket) {
            digest.fetch_xor(change, Ordering::Relaxed);
            return;
        }
        let mut recount = self.recount.lock();
        match (recount.as_mut(), after) {
            (Some(recount), Some(print)) => recount.note_held(key, part, print),
            (Some(recount), None) => recount.note_gone(key, part),
            // The recount has just ended.
            (None, _) => {}
        }
        digest.fetch_xor(change, Ordering::Relaxed);
        drop(recount);
    }

    fn is_recounted(&self, bucket: Bucket) -> bool {
        let word = self.recounted.get(bucket.index() / 64);
        word.is_some_and(|word| word.load(Ordering::Acquire) & (1 << (bucket.index() % 64)) != 0)
    }

    fn begin_recount(&self, buckets: &BucketSet) {
        *self.recount.lock() = Some(Recount::of(buckets.clone()));
        for bucket in buckets.iter() {
            if let Some(word) = self.recounted.get(bucket.index() / 64) {
                word.fetch_or(1 << (bucket.index() % 64), Ordering::Release);
            }
        }
    }

    /// Corrects wrong digests and ends the recount.
    fn end_recount(&self) -> u64 {
        let mut running = self.recount.lock();
        let mut drifted = 0;
        if let Some(recount) = running.take() {
            for (number, digest) in (0..=u16::MAX).zip(&self.buckets) {
                let drift = recount.drift(Bucket::new(number), digest.load(Ordering::Relaxed));
                if drift != 0 {
                    digest.fetch_xor(drift, Ordering::Relaxed);
                    drifted += 1;
                }
            }
        }
        drop(running);
        self.recounted.iter().for_each(|word| word.store(0, Ordering::Release));
        drifted
    }
}

impl Default for TableStore {
    fn default() -> Self {
        Self::new()
    }
}

impl Store for TableStore {
    fn read(&self, key: &Key) -> KeyState {
        self.table(KeyHash::of_whole(key)).read().read(key)
    }

    fn view(&self, target: &ReadTarget) -> KeyState {
        self.table(KeyHash::of_whole(target.key())).read().view(target)
    }

    fn live_member(&self, key: &Key, now: Timestamp) -> Option<Value> {
        self.table(KeyHash::of(key)).read().live_part(key, now, |part| part.member().is_some())
    }

    fn slice(&self, slice: &MemberSlice, now: Timestamp) -> Vec<(Key, Found)> {
        let found = self.table(KeyHash::of(&slice.key)).read().slice(slice, now);
        found.unwrap_or_else(|| slice.of(self.live_members(&slice.key, now)))
    }

    fn slice_len(&self, slice: &MemberSlice, now: Timestamp) -> usize {
        let len = self.table(KeyHash::of(&slice.key)).read().slice_len(slice, now);
        len.unwrap_or_else(|| self.slice(slice, now).len())
    }

    fn live_parts(&self, key: &Key) -> usize {
        self.table(KeyHash::of(key)).read().live_parts(key)
    }

    fn merge(&self, write: KeyedEntry) -> Merged {
        let hash = KeyHash::of_whole(&write.key);
        let mut table = self.table(hash).write();
        match write.entry.part() {
            _ if write.key.is_part() => self.merge_part(&mut table, write),
            Part::Own => self.merge_own(&mut table, hash, write),
            Part::Lifetime => self.merge_lifetime(&mut table, hash, write),
        }
    }

    fn digest(&self) -> Digest {
        let buckets = self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed));
        // The total is not stored, so it cannot be wrong while the buckets are right, and writes have less to do.
        Digest::from_u64(buckets.fold(0, |all, bucket| all ^ bucket))
    }

    fn bucket_digests(&self) -> Vec<u64> {
        self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).collect()
    }

    fn keys_in(&self, buckets: &BucketSet) -> Vec<Key> {
        let (mut keys, mut has_parts) = (Vec::new(), false);
        for table in self.tables_of(buckets) {
            let table = table.read();
            let alone = table.lifetimes.keys().filter(|key| !table.own.contains_key(key));
            let first = keys.len();
            for key in table.own.keys().chain(alone) {
                let bucket = Bucket::of(key);
                if buckets.contains(bucket) {
                    keys.push((bucket, key.clone()));
                }
            }
            has_parts |= !table.groups.is_empty();
            drop(table);
            keys.get_mut(first..).unwrap_or_default().sort_unstable_by_key(|(bucket, _)| *bucket);
        }
        if has_parts {
            // Some are in the buckets of neighbours.
            keys.sort_by_key(|(bucket, _)| *bucket);
        }
        keys.into_iter().map(|(_, key)| key).collect()
    }

    fn list(&self, from: Cursor, prefix: &[u8], limit: usize, now: Timestamp) -> KeyPage {
        let first = table_of(KeyHash::from_u64(from.first_hash()));
        let mut tables = self.tables.iter().enumerate().skip(first);
        // Most tables of a small store are empty.
        let Some((number, table)) = tables.find(|(_, table)| table.read().own.len() > 0) else {
            return KeyPage::default();
        };
        let from = if number == first { from } else { start_of(number).unwrap_or(from) };
        let table = table.read();
        let page = KeyPage::of(table.list(from, prefix, limit, now), limit, start_of(number + 1));
        KeyPage { examined: table.own.len(), ..page }
    }

    fn recount(&self, buckets: &BucketSet) -> u64 {
        let _alone = self.recounting.lock();
        self.begin_recount(buckets);
        for table in self.tables_of(buckets) {
            for (key, entry) in table.read().entries() {
                let hash = KeyHash::of(key);
                if buckets.contains(hash.bucket()) {
                    let print = Fingerprint::of_hashed(hash, entry);
                    if let Some(recount) = self.recount.lock().as_mut() {
                        recount.note_held(key, entry.part(), print);
                    }
                }
            }
        }
        self.end_recount()
    }

    fn forget(&self, horizon: Timestamp) -> u64 {
        let mut forgotten = 0;
        for table in &self.tables {
            let mut table = table.write();
            let Table { own, lifetimes, groups } = &*table;
            let may_go = |(key, own): &(&Key, &Entry)| {
                !key.is_part() && (own.is_tombstone() || own.until().is_some())
            };
            let alone = own.iter().filter(may_go).map(|(key, _)| key);
            let with_dead_parts = groups.iter().filter(|(_, group)| !group.dead.is_empty());
            let others = lifetimes.keys().chain(with_dead_parts.map(|(key, _)| key));
            let keys: Vec<Key> = alone.chain(others).cloned().collect();
            for key in keys {
                let before = table.read_all(&key);
                let after = before.clone().after_horizon(horizon);
                if after != before {
                    forgotten += (before.entries().count() - after.entries().count()) as u64;
                    self.replace(&mut table, (KeyHash::of(&key), &key), &before, after);
                }
            }
        }
        forgotten
    }

    fn change(&self, key: &Key, change: &KeyChange) -> bool {
        let hash = KeyHash::of_whole(key);
        let mut table = self.table(hash).write();
        if matches!(change, KeyChange::Free { .. } | KeyChange::Lose { .. }) {
            return self.apply_key_change(&mut table, (hash, key), change);
        }
        let before = table.read(key);
        let Some(after) = before.changed(change) else { return false };
        if key.is_part() {
            self.set_part(&mut table, &key.whole(), key, after.own.as_ref());
        } else {
            self.replace(&mut table, (hash, key), &before, after);
        }
        true
    }

    fn stats(&self) -> StoreStats {
        StoreStats {
            keys: self.keys.load(Ordering::Relaxed),
            tombstones: self.tombstones.load(Ordering::Relaxed),
            expiring: self.expiring.load(Ordering::Relaxed),
            payload_bytes: self.payload_bytes.load(Ordering::Relaxed),
            memory_bytes: self.memory_bytes.load(Ordering::Relaxed),
            parts: self.parts.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{NodeId, Timestamp, Value, Version};

    /// The slots of the tables take at most what [`memory_bytes`](crate::domain::Content::memory_bytes) assumes.
    #[test]
    fn the_tables_take_no_more_memory_than_is_counted_for_them() {
        let store = TableStore::with_seed(1);
        for n in 1..=600_000_u64 {
            let entry = Entry::live(Version::new(Timestamp::ZERO, NodeId::new(1)), Value::new(""));
            store.merge(KeyedEntry::new(Key::new(n.to_string()).unwrap(), entry));
            // With few keys per table, minimum table sizes and chance matter too much.
            if n >= 250_000 && n % 10_000 == 0 {
                let taken: usize =
                    store.tables.iter().map(|table| table.read().own.table_bytes()).sum();
                // Each entry has two short strings of 32 bytes.
                let counted = usize::try_from(store.stats().memory_bytes - n * 64).unwrap();
                assert!(taken <= counted, "{n}: {taken} of {counted}");
            }
        }
    }

    /// Damages digests, and repairs them while eight threads write, remove and drop keys in the same buckets.
    #[test]
    fn a_damaged_digest_is_repaired_once_whatever_is_written_meanwhile() {
        let entry = |time: u64, thread: u64| {
            let version = Version::new(Timestamp::from_nanos(time), NodeId::new(thread));
            if time.is_multiple_of(3) {
                Entry::tombstone(version)
            } else {
                Entry::live(version, Value::new("v"))
            }
        };
        let key = |number: u64| Key::new(format!("key-{number}")).unwrap();
        let store = TableStore::with_seed(1);
        for number in 0..3_000 {
            store.merge(KeyedEntry::new(key(number), entry(1, 1)));
        }
        let damaged = [0, 7, 65_535, Bucket::of(&key(1)).index(), Bucket::of(&key(2)).index()];
        let (writing, begun) = (AtomicU64::new(8), std::sync::Barrier::new(9));
        std::thread::scope(|scope| {
            for thread in 0..8 {
                let (store, writing, begun) = (&store, &writing, &begun);
                scope.spawn(move || {
                    begun.wait();
                    for time in 2..3_000 {
                        let number = (time * 7 + thread) % 200;
                        store.merge(KeyedEntry::new(key(number), entry(time, thread)));
                        if time.is_multiple_of(5) {
                            let version = entry(time, thread).version;
                            store.change(&key(number), &KeyChange::Expunge(version));
                        }
                        if time.is_multiple_of(500) {
                            store.forget(Timestamp::from_nanos(time));
                        }
                    }
                    writing.fetch_sub(1, Ordering::Relaxed);
                });
            }
            begun.wait();
            let mut last = false;
            while !last {
                last = writing.load(Ordering::Relaxed) == 0;
                for (by, bucket) in (1..).zip(damaged) {
                    store.buckets[bucket].fetch_xor(by, Ordering::Relaxed);
                }
                assert_eq!(store.recount(&BucketSet::all()), 5);
                assert_eq!(store.recount(&BucketSet::all()), 0);
            }
        });
        let mut expected = vec![0; BUCKETS];
        for table in &store.tables {
            for (key, entry) in table.read().entries() {
                let print = Fingerprint::of(key, entry);
                expected[print.bucket.index()] ^= print.hash;
            }
        }
        assert!(store.bucket_digests() == expected);
        assert!(store.recount.lock().is_none());
        assert!(store.recounted.iter().all(|word| word.load(Ordering::Relaxed) == 0));
    }
}
