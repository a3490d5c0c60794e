//! `EntryMap`: a hash table of entries that leaves little memory empty.
//!
//! The entries are in a vector, which grows by a fifth at a time. The hash table, which doubles, holds only their
//! indexes. So most unused capacity costs 5 bytes per slot, not 32.

use std::hash::BuildHasher;
use std::ops::Range;

use hashbrown::{HashTable, hash_table};
use rapidhash::quality::SeedableState;

use crate::domain::{Entry, Key, KeyHash};

use super::table_number::section_of;

/// Entries by their keys.
pub(super) struct EntryMap {
    entries: Vec<(Key, Entry)>,
    /// The [section](section_of) of each entry, so that a listing need not read all keys.
    sections: Vec<u8>,
    /// The place of each entry.
    places: HashTable<u32>,
    hasher: SeedableState<'static>,
}

impl EntryMap {
    pub(super) const fn new(hasher: SeedableState<'static>) -> Self {
        Self { entries: Vec::new(), sections: Vec::new(), places: HashTable::new(), hasher }
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Entry> {
        if self.entries.is_empty() {
            return None;
        }
        let place = self.places.find(self.hasher.hash_one(key), |place| self.is_at(key, *place))?;
        self.entries.get(*place as usize).map(|(_, entry)| entry)
    }

    pub(super) fn get_mut(&mut self, key: &Key) -> Option<&mut Entry> {
        let hash = self.hasher.hash_one(key);
        let place = *self.places.find(hash, |place| self.is_at(key, *place))?;
        self.entries.get_mut(place as usize).map(|(_, entry)| entry)
    }

    pub(super) fn contains_key(&self, key: &Key) -> bool {
        self.get(key).is_some()
    }

    /// Puts an entry in the place of the one that the key has. Returns that one.
    pub(super) fn insert(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        let Self { entries, sections, places, hasher } = self;
        let is_same =
            |place: &u32| entries.get(*place as usize).is_some_and(|(held, _)| *held == key);
        let hash_of =
            |place: &u32| entries.get(*place as usize).map_or(0, |(held, _)| hasher.hash_one(held));
        match places.entry(hasher.hash_one(&key), is_same, hash_of) {
            hash_table::Entry::Occupied(place) => {
                let (_, held) = entries.get_mut(*place.get() as usize)?;
                Some(std::mem::replace(held, entry))
            }
            hash_table::Entry::Vacant(place) => {
                // There are 4,096 tables. Four billion entries in one would take more memory than any machine has.
                place.insert(u32::try_from(entries.len()).unwrap_or(u32::MAX));
                if entries.len() == entries.capacity() {
                    entries.reserve_exact(growth(entries.capacity()));
                    sections.reserve_exact(entries.capacity() - entries.len());
                }
                sections.push(section_of(KeyHash::of_whole(&key)));
                entries.push((key, entry));
                None
            }
        }
    }

    pub(super) fn remove(&mut self, key: &Key) -> Option<Entry> {
        let hash = self.hasher.hash_one(key);
        let found = self.places.find_entry(hash, |place| {
            self.entries.get(*place as usize).is_some_and(|(held, _)| held == key)
        });
        let (place, _) = found.ok()?.remove();
        let (_, removed) = self.entries.swap_remove(place as usize);
        self.sections.swap_remove(place as usize);
        // The last entry has taken its place.
        if let Some((moved, _)) = self.entries.get(place as usize) {
            let (hash, last) = (self.hasher.hash_one(moved), self.entries.len());
            if let Some(its) = self.places.find_mut(hash, |its| *its as usize == last) {
                *its = place;
            }
        }
        Some(removed)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Key, &Entry)> {
        self.entries.iter().map(|(key, entry)| (key, entry))
    }

    pub(super) const fn len(&self) -> usize {
        self.entries.len()
    }

    /// The entries in these sections. No other entry is read.
    pub(super) fn in_sections(&self, wanted: Range<usize>) -> impl Iterator<Item = (&Key, &Entry)> {
        let all = self.sections.iter().zip(&self.entries);
        all.filter(move |(section, _)| wanted.contains(&usize::from(**section)))
            .map(|(_, (key, entry))| (key, entry))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.entries.iter().map(|(key, _)| key)
    }

    fn is_at(&self, key: &Key, place: u32) -> bool {
        self.entries.get(place as usize).is_some_and(|(held, _)| held == key)
    }

    /// The memory of the table, without that of keys and values, in bytes.
    #[cfg(test)]
    pub(super) fn table_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<(Key, Entry)>()
            + self.sections.capacity()
            + self.places.allocation_size()
    }
}

/// By how many entries a full vector grows: a quarter to a seventh. Allocators have blocks of these sizes.
const fn growth(capacity: usize) -> usize {
    if capacity < 4 { 4 - capacity } else { (1 << capacity.ilog2()) / 4 }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::{ProptestConfig, any, prop_assert, prop_assert_eq, proptest};

    use super::*;
    use crate::domain::{NodeId, Timestamp, Value, Version};

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn it_does_what_any_map_does(steps in vec((any::<u8>(), any::<u16>(), any::<bool>()), 0..700)) {
            let (mut map, mut model) = (EntryMap::new(SeedableState::new(1)), BTreeMap::new());
            for (key, at, removes) in steps {
                let key = Key::new([b'a' + key % 50]).unwrap();
                let version = Version::new(Timestamp::from_nanos(at.into()), NodeId::new(1));
                if removes {
                    prop_assert_eq!(map.remove(&key), model.remove(&key));
                } else {
                    let entry = Entry::live(version, Value::new("v"));
                    prop_assert_eq!(map.insert(key.clone(), entry.clone()), model.insert(key.clone(), entry));
                }
                prop_assert_eq!(map.get(&key), model.get(&key));
                prop_assert_eq!(map.get_mut(&key).cloned(), model.get(&key).cloned());
            }
            prop_assert!(map.iter().collect::<BTreeMap<_, _>>() == model.iter().collect());
            let first_half = model.iter().filter(|(key, _)| section_of(KeyHash::of(key)) < 128);
            prop_assert!(map.in_sections(0..128).collect::<BTreeMap<_, _>>() == first_half.collect());
            prop_assert!(model.keys().all(|key| map.contains_key(key)) && map.keys().count() == model.len());
        }
    }
}
