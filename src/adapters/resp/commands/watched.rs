//! `Watched`: the state of a key at `WATCH`, which `EXEC` compares with the state at the home node.
//!
//! The newest timestamp alone is not enough. The client reads at its own node, and that may have got a later write of
//! one member before an earlier write of another one.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::domain::{Found, Key, MemberOrder, MemberSlice, Timestamp};
use crate::ports::Transaction;

/// The keys that must not have changed since the client has read them.
pub(crate) type WatchedKeys = BTreeMap<Key, Watched>;

/// What a key was when a client began to watch it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Watched {
    /// The newest timestamp in the key, also of removals.
    pub(super) newest: Timestamp,
    /// The sum of the hashes of its value and members that live, each with its timestamp.
    pub(super) checksum: u64,
}

impl Watched {
    /// What the key is now.
    pub(crate) fn of(data: &mut dyn Transaction, key: &Key) -> Self {
        let members = data.members(&MemberSlice::all(key.clone(), MemberOrder::Name));
        let live = members.into_iter().map(|(_, found)| found).chain(data.get(key));
        // The timestamp of a counter is only that of its newest share.
        let hash =
            |found: Found| xxh3_64_with_seed(found.value.as_bytes(), found.timestamp.as_nanos());
        let checksum = live.map(hash).fold(0, u64::wrapping_add);
        Self { newest: data.changed(key), checksum }
    }

    /// Whether the key has changed since. A tombstone that was dropped is no change.
    pub(crate) fn has_changed(self, data: &mut dyn Transaction, key: &Key) -> bool {
        let now = Self::of(data, key);
        now.newest > self.newest || now.checksum != self.checksum
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.put_u64(self.newest.as_nanos());
        out.put_u64(self.checksum);
    }

    pub(crate) fn decode(bytes: &mut impl Buf) -> Option<Self> {
        let newest = Timestamp::from_nanos(bytes.try_get_u64().ok()?);
        Some(Self { newest, checksum: bytes.try_get_u64().ok()? })
    }
}
