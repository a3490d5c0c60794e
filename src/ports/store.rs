//! The `Store` port: the entries of this node, in memory.

use crate::domain::{
    BucketSet, Cursor, Digest, Entry, Found, Key, KeyChange, KeyHash, KeyPage, KeyState,
    KeyedEntry, MemberSlice, Part, ReadTarget, Timestamp, Value, Version,
};

use super::Holdings;

/// The entries of this node, tombstones included.
///
/// Contract (suite: `tests/it/contracts/store.rs`):
/// * After a `merge`, the store MUST hold what [`KeyState::after`] makes of the held state and the given entry. This
///   is atomic per key, from any number of threads.
/// * A `read` that begins after a `merge` returned MUST see that entry or a larger one.
/// * The digests and counts MUST be exact whenever nothing is changing the store. Updating them MUST cost
///   O(1) per changed entry.
/// * `recount` MUST repair a wrong digest and MUST NOT change a correct one, even while the store is changing.
/// * All other methods that change anything MUST check and change each key atomically.
/// * An entry of a key that covers parts of it MUST remove them, and covered parts MUST NOT enter.
/// * `list` MUST return every key that exists throughout a listing exactly once, whatever happens to other keys.
/// * No method may block on anything but its own locks, and none may hold a lock when it returns.
#[cfg_attr(test, mockall::automock)]
pub trait Store: Send + Sync + 'static {
    /// The own entry and the lifetime of this key, or the entry of this part, tombstones included.
    fn read(&self, key: &Key) -> KeyState;

    /// What a client needs who reads this: the own entry, the lifetime, and some parts.
    fn view(&self, target: &ReadTarget) -> KeyState;

    /// The value of any member of this key that lives at this time.
    fn live_member(&self, key: &Key, now: Timestamp) -> Option<Value> {
        let mut after = None;
        loop {
            let page = self.view(&ReadTarget::Members { key: key.clone(), after, limit: 1 });
            if let Some((_, found)) = page.members(now).into_iter().next() {
                return Some(found.value);
            }
            // Members of an earlier life may come first, until they are freed.
            after = Some(page.through?);
        }
    }

    /// The members in this slice that live at this time. This default is correct, but looks at all members.
    fn slice(&self, slice: &MemberSlice, now: Timestamp) -> Vec<(Key, Found)> {
        slice.of(self.live_members(&slice.key, now))
    }

    /// All members of this key that live at this time.
    fn live_members(&self, key: &Key, now: Timestamp) -> Vec<(Key, Found)> {
        let (mut members, mut after) = (Vec::new(), None);
        loop {
            let page =
                self.view(&ReadTarget::Members { key: key.clone(), after, limit: usize::MAX });
            members.extend(page.members(now));
            after = page.through;
            if after.is_none() {
                return members;
            }
        }
    }

    /// The number of members in this slice.
    fn slice_len(&self, slice: &MemberSlice, now: Timestamp) -> usize {
        self.slice(slice, now).len()
    }

    /// How many members and shares of this key have a value.
    fn live_parts(&self, key: &Key) -> usize {
        let all = ReadTarget::Members { key: key.clone(), after: None, limit: usize::MAX };
        let values = self.view(&all).parts.into_values().filter_map(|part| part.value().cloned());
        values.filter(|value| !value.is_freed()).count()
    }

    /// The own entry of this key.
    fn get(&self, key: &Key) -> Option<Entry> {
        self.read(key).own
    }

    /// Merges an entry in and returns the result.
    fn merge(&self, write: KeyedEntry) -> Merged;

    /// The digest of all entries. Costs at most a pass over the digests of the buckets.
    fn digest(&self) -> Digest;

    /// The digests of all [`BUCKETS`](crate::domain::BUCKETS), by bucket number.
    fn bucket_digests(&self) -> Vec<u64>;

    /// The keys in these buckets, including those of tombstones. They are ordered by bucket, in any order
    /// within a bucket. Keys merged in while this runs may be missing. Costs a scan of the keys near these buckets.
    fn keys_in(&self, buckets: &BucketSet) -> Vec<Key>;

    /// At most `limit` live keys with this prefix, in the order of a listing. A page may be shorter, and may even be
    /// empty, although more keys follow: each call looks at a small part of the keys only. Keys that share a
    /// [`Cursor`] are returned together, even beyond the limit. [`KeyPage::examined`] should say how much work the call
    /// was. This default is correct, but scans all keys.
    fn list(&self, from: Cursor, prefix: &[u8], limit: usize, now: Timestamp) -> KeyPage {
        let is_live = |key: &Key| {
            let all = ReadTarget::Members { key: key.clone(), after: None, limit: usize::MAX };
            let value = self.view(&key.clone().into());
            value.found(key, || now).is_some() || !self.view(&all).members(now).is_empty()
        };
        let keys = self.keys_in(&BucketSet::all()).into_iter();
        let keys = keys.filter(|key| key.as_bytes().starts_with(prefix)).map(|key| key.whole());
        let found = keys.map(|key| (Cursor::of(KeyHash::of(&key)), key));
        let mut found: Vec<_> = found.filter(|(place, _)| *place >= from).collect();
        found.sort_unstable();
        found.dedup();
        KeyPage::of(found.into_iter().filter(|(_, key)| is_live(key)), limit, None)
    }

    /// Computes the digests of these buckets again from the entries, and repairs those that are wrong.
    /// Returns how many were wrong. Costs a scan of the keys near these buckets, a hash of the values in them, and
    /// memory for their keys. Only one recount runs at a time. Others wait.
    fn recount(&self, buckets: &BucketSet) -> u64;

    /// Drops what [`KeyState::after_horizon`] does not keep. Returns how many entries were dropped. Costs a scan of
    /// all keys.
    fn forget(&self, horizon: Timestamp) -> u64;

    /// Changes what is held of this key. Returns whether there was anything to change.
    fn change(&self, key: &Key, change: &KeyChange) -> bool;

    /// The current counts and sizes.
    fn stats(&self) -> StoreStats;
}

/// The result of a merge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Merged {
    /// The entry is held now.
    Applied {
        /// The entry that was held there before, and the lifetime of the key.
        previous: KeyState,
    },
    /// The same entry was already held.
    Unchanged,
    /// A larger entry is held and stays.
    Superseded {
        /// The version of the held entry.
        by: Version,
    },
}

/// What a store holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoreStats {
    /// Keys with a value or members. Expired keys count until their values are freed.
    pub keys: u64,
    /// Removed keys, and expired keys whose value was freed. Members and shares count, too.
    pub tombstones: u64,
    /// Members of maps and sets, and shares of counters.
    pub parts: u64,
    /// Entries that say when a key expires, without those of freed values.
    pub expiring: u64,
    /// Bytes of all keys and values, without overhead.
    pub payload_bytes: u64,
    /// Bytes that the entries take in memory: the sum of [`memory_bytes`](crate::domain::Content::memory_bytes).
    pub memory_bytes: u64,
}

impl StoreStats {
    /// What other nodes and their operators are told.
    pub const fn holdings(&self) -> Holdings {
        Holdings { keys: self.keys, memory_bytes: self.memory_bytes }
    }

    /// What one entry adds. A key without a value counts as soon as one of its parts has one. The store has to add that.
    pub fn of(key: &Key, entry: &Entry) -> Self {
        let value = entry.value();
        let (is_own, is_part) = (entry.part() == Part::Own, key.is_part());
        let has_value = value.is_some_and(|value| !value.is_freed());
        let expires = has_value && entry.until().is_some();
        Self {
            keys: u64::from(is_own && has_value && !is_part),
            parts: u64::from(has_value && is_part),
            tombstones: u64::from(is_own && !has_value),
            expiring: u64::from(expires),
            payload_bytes: entry.payload_bytes(key) as u64,
            memory_bytes: entry.content.memory_bytes(key) as u64,
        }
    }
}

impl std::iter::Sum for StoreStats {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            keys: sum.keys + one.keys,
            tombstones: sum.tombstones + one.tombstones,
            parts: sum.parts + one.parts,
            expiring: sum.expiring + one.expiring,
            payload_bytes: sum.payload_bytes + one.payload_bytes,
            memory_bytes: sum.memory_bytes + one.memory_bytes,
        })
    }
}
