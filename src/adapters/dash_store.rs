//! `DashStore`: the production in-memory store, with one `DashMap` for each partition.
//!
//! Each map goes from the hash of a key to its record, which contains the key. So a slot takes 16 bytes, and
//! neither resizing a map nor finding the next records of a scan has to read a record.
//!
//! A map that gets large, as with many keys under one hash tag, is split by further bits of the hashes. So each
//! resize and each scan step stays short, however the keys are distributed.

use std::hash::{BuildHasher, Hasher};
use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use dashmap::{DashMap, Entry};
use lally_domain::{KeyHash, PARTITIONS, Partition, Record};
use lally_ports::{ChangeRecord, Store, VisitRecord};
use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};
use rapidhash::fast::RandomState;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A map is split when it has more records than this.
const MAX_RECORDS: usize = 1_600;

/// The number of bits by which a map is split.
const SPLIT_BITS: u32 = 3;

/// The number of `DashMap` shards in each map: the fewest that it allows.
const SHARDS: usize = 2;

/// How many records a scan sorts first, before the rest. Most scans need only a few records.
const FIRST_RECORDS: usize = 16;

/// A thread-safe in-memory store.
pub struct DashStore {
    partitions: Box<[Range]>,
    /// The number of records in each partition. It lets a scan skip the empty ones, which a small store has many of.
    lens: Box<[AtomicUsize]>,
}

/// The records whose hashes begin with certain bits.
#[derive(Default)]
struct Range {
    /// The subranges, once this range has been split. It then has no map of its own.
    parts: OnceLock<Box<[Self; 1 << SPLIT_BITS]>>,
    /// The records of this range. The write lock is only taken to create the map and to split it.
    map: RwLock<Option<Map>>,
}

struct Map {
    records: DashMap<u64, Record, Spread>,
    /// Records whose hash collides with that of an earlier key, indexed by key. A collision needs 2^26 keys in one
    /// partition, or an attacker. They only change while the entry of their hash in `records` is locked.
    others: OnceLock<Box<ByKey>>,
}

/// A map from a key to its hash and its record.
type ByKey = DashMap<Box<[u8]>, (u64, Record), RandomState>;

/// The hasher of a map. It has a random seed, so an attacker cannot choose hashes that collide in the map.
///
/// It also splits the records unevenly between the two shards, at a random ratio for each map. If all shards had
/// the same size, they would all double at about the same number of keys. Half of the slots would be empty then,
/// and the memory that they freed would not be reused.
#[derive(Clone, Copy)]
struct Spread {
    seed: u64,
    /// The fraction of records that go to the second shard, out of 256.
    share: u8,
    hash: u64,
}

impl Default for Spread {
    fn default() -> Self {
        Self { seed: rand::random(), share: rand::random_range(32..128), hash: 0 }
    }
}

impl BuildHasher for Spread {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for Spread {
    fn write(&mut self, bytes: &[u8]) {
        self.hash = xxh3_64_with_seed(bytes, self.seed);
    }

    fn finish(&self) -> u64 {
        /// `DashMap` chooses the shard by this bit. If that changes, the shards are even again.
        const SHARD: u64 = 1 << 56;
        if self.hash.to_le_bytes()[6] < self.share { self.hash | SHARD } else { self.hash & !SHARD }
    }
}

impl DashStore {
    /// An empty store.
    pub fn new() -> Self {
        Self {
            partitions: (0..PARTITIONS).map(|_| Range::default()).collect(),
            lens: (0..PARTITIONS).map(|_| AtomicUsize::new(0)).collect(),
        }
    }

    #[expect(clippy::indexing_slicing, reason = "there is one of each for every partition")]
    fn partition(&self, hash: KeyHash) -> (&Range, &AtomicUsize) {
        let index = hash.partition().index();
        (&self.partitions[index], &self.lens[index])
    }
}

impl Default for DashStore {
    fn default() -> Self {
        Self::new()
    }
}

impl Store for DashStore {
    fn read(&self, hash: KeyHash, key: &[u8]) -> Option<Record> {
        let (.., map) = self.partition(hash).0.find(hash.as_u64());
        let map = map?;
        let first = map.records.get(&hash.as_u64());
        match first.as_deref().filter(|record| record.key() == key) {
            Some(record) => Some(record.clone()),
            None => Some(map.others.get()?.get(key)?.1.clone()),
        }
    }

    fn update(&self, hash: KeyHash, key: &[u8], change: &mut ChangeRecord<'_>) {
        let (partition, len) = self.partition(hash);
        let (range, bits, map) = loop {
            match partition.find(hash.as_u64()) {
                (range, bits, Some(map)) => break (range, bits, map),
                (range, ..) => range.make_map(),
            }
        };
        let growth = map.update(hash.as_u64(), key, change);
        if growth == 0 {
            return;
        }
        // The slots of removed records are not always reused. So a map also grows when keys are only added and removed.
        if growth < 0 && map.records.len() * 5 < map.records.capacity() * 2 {
            map.records.shrink_to_fit();
        }
        let len = len.fetch_add(growth.cast_unsigned(), Ordering::AcqRel);
        if len >= MAX_RECORDS && map.records.len() > MAX_RECORDS {
            drop(map);
            range.split(bits);
        }
    }

    fn scan(&self, range: RangeInclusive<KeyHash>, visit: &mut VisitRecord<'_>) {
        let (first, last) = (range.start().partition().index(), range.end().partition().index());
        let partitions = self.lens.iter().zip(&self.partitions).take(last + 1).skip(first);
        let range = range.start().as_u64()..=range.end().as_u64();
        let mut used =
            partitions.zip(first as u64..).filter(|((len, _), _)| len.load(Ordering::Acquire) > 0);
        used.all(|((_, partition), number)| {
            partition.scan((number, Partition::BITS), &range, visit)
        });
    }
}

impl Range {
    /// Finds the leaf range that contains `hash`. Returns it, the length in bits of its hash prefix, and its map.
    fn find(&self, hash: u64) -> (&Self, u32, Option<MappedRwLockReadGuard<'_, Map>>) {
        let (mut range, mut bits) = (self, Partition::BITS);
        loop {
            while let Some(parts) = range.parts.get() {
                range = part(parts, hash, bits);
                bits += SPLIT_BITS;
            }
            let map = range.map.read();
            // Retries if the range was split in the meantime.
            if range.parts.get().is_none() {
                return (range, bits, RwLockReadGuard::try_map(map, Option::as_ref).ok());
            }
        }
    }

    fn make_map(&self) {
        let mut map = self.map.write();
        if self.parts.get().is_none() {
            map.get_or_insert_with(Map::new);
        }
    }

    /// Splits the map into subranges. Does nothing while the map is in use. The next insert retries.
    fn split(&self, bits: u32) {
        let Some(mut held) = self.map.try_write() else { return };
        let Some(Map { records, others }) = held.take() else { return };
        let parts: Box<[Self; 1 << SPLIT_BITS]> = Box::default();
        let map_of = |hash| part(&parts, hash, bits).map.write();
        for (hash, record) in records {
            map_of(hash).get_or_insert_with(Map::new).records.insert(hash, record);
        }
        for (key, (hash, record)) in others.into_inner().into_iter().flat_map(|others| *others) {
            map_of(hash).get_or_insert_with(Map::new).others().insert(key, (hash, record));
        }
        self.parts.get_or_init(|| parts);
    }

    /// Scans this range, whose hashes begin with `prefix` of length `bits`. Returns whether the scan should continue.
    fn scan(
        &self,
        (prefix, bits): (u64, u32),
        range: &RangeInclusive<u64>,
        visit: &mut VisitRecord<'_>,
    ) -> bool {
        let map = self.map.read();
        let Some(parts) = self.parts.get() else {
            return map.as_ref().is_none_or(|map| map.scan(range, visit));
        };
        drop(map);
        let bits = bits + SPLIT_BITS;
        let wanted = range.start() >> (u64::BITS - bits)..=range.end() >> (u64::BITS - bits);
        let mut parts =
            parts.iter().zip(prefix << SPLIT_BITS..).filter(|(_, prefix)| wanted.contains(prefix));
        parts.all(|(part, prefix)| part.scan((prefix, bits), range, visit))
    }
}

/// The subrange that contains `hash`. A range with more than [`MAX_RECORDS`] hashes has enough bits left to split.
#[expect(clippy::indexing_slicing, reason = "the index has as many bits as the length")]
const fn part(parts: &[Range; 1 << SPLIT_BITS], hash: u64, bits: u32) -> &Range {
    &parts[(hash << bits >> (u64::BITS - SPLIT_BITS)) as usize]
}

fn new_map<K: Eq + std::hash::Hash, V, S: BuildHasher + Clone + Default>() -> DashMap<K, V, S> {
    DashMap::with_hasher_and_shard_amount(S::default(), SHARDS)
}

impl Map {
    fn new() -> Self {
        Self { records: new_map(), others: OnceLock::new() }
    }

    fn others(&self) -> &ByKey {
        self.others.get_or_init(|| Box::new(new_map()))
    }

    /// Applies `change` to the record of a key. Returns the change in the number of records.
    fn update(&self, hash: u64, key: &[u8], change: &mut ChangeRecord<'_>) -> isize {
        let entry = match self.records.entry(hash) {
            Entry::Occupied(mut held) if held.get().key() == key => {
                change(held.get_mut());
                return if held.get().is_empty() {
                    -isize::from(held.remove().is_empty())
                } else {
                    0
                };
            }
            entry => entry,
        };
        if let Some(others) = self.others.get()
            && let Entry::Occupied(mut held) = others.entry(key.into())
        {
            change(&mut held.get_mut().1);
            return if held.get().1.is_empty() {
                -isize::from(held.remove().1.is_empty())
            } else {
                0
            };
        }
        let mut record = Record::new(key);
        change(&mut record);
        match entry {
            _ if record.is_empty() => return 0,
            Entry::Vacant(place) => drop(place.insert(record)),
            Entry::Occupied(_locked) => drop(self.others().insert(key.into(), (hash, record))),
        }
        1
    }

    /// Visits the records within `range` in hash order. Returns whether the scan should continue.
    fn scan(&self, range: &RangeInclusive<u64>, visit: &mut VisitRecord<'_>) -> bool {
        let mut hashes = Vec::with_capacity(self.records.len());
        // An iterator would update a reference count for each record, which takes several times as long.
        self.records.retain(|hash, _| {
            hashes.extend(Some(*hash).filter(|hash| range.contains(hash)));
            true
        });
        let others = self
            .others
            .get()
            .into_iter()
            .flat_map(|others| others.iter().map(|other| other.value().clone()));
        let mut others: Vec<_> = others.filter(|(hash, _)| range.contains(hash)).collect();
        others.sort_unstable_by_key(|(hash, _)| *hash);
        let mut others = others.into_iter().peekable();
        let first = FIRST_RECORDS.min(hashes.len());
        if first < hashes.len() {
            hashes.select_nth_unstable(first);
        }
        for hashes in <[_; 2]>::from(hashes.split_at_mut(first)) {
            hashes.sort_unstable();
            for &hash in &*hashes {
                while let Some((at, other)) = others.next_if(|(at, _)| *at <= hash) {
                    if !visit(KeyHash::from_u64(at), &other) {
                        return false;
                    }
                }
                let record = self.records.get(&hash);
                if record.is_some_and(|record| !visit(KeyHash::from_u64(hash), &record)) {
                    return false;
                }
            }
        }
        others.all(|(hash, other)| visit(KeyHash::from_u64(hash), &other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::{Entry, Key, KeyedEntry, NodeId, Timestamp, Version};

    fn longest_map(range: &Range) -> usize {
        match range.parts.get() {
            Some(parts) => parts.iter().map(longest_map).max().unwrap(),
            None => range.map.read().as_ref().map_or(0, |map| map.records.len()),
        }
    }

    #[test]
    fn many_keys_under_one_tag_are_split_into_small_maps() {
        let (store, version) = (DashStore::new(), Version::new(Timestamp::ZERO, NodeId::new(1)));
        for number in 0..20_000 {
            let write = KeyedEntry::new(
                Key::new(format!("{{tag}}{number}")).unwrap(),
                Entry::tombstone(version),
            );
            store.update(KeyHash::of(&write.key), write.key.as_bytes(), &mut |it| {
                it.merge_all([&write]);
            });
        }
        let (partition, len) = store.partition(KeyHash::of_bytes(b"tag"));
        assert_eq!(len.load(Ordering::Relaxed), 20_000);
        assert!((100..=MAX_RECORDS).contains(&longest_map(partition)));
    }
}
