//! `Watched`: the state of a key at `WATCH`, which `EXEC` compares with the state at the home node.
//!
//! The newest timestamp alone is not enough. A client may read at its own node, and that may have got a later write of
//! one member before an earlier write of another one.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};

use crate::adapters::resp::protocol::reply::CommandError;
use crate::adapters::resp::protocol::texts::{decode_texts, encode_texts};
use crate::domain::{Key, OpKind, Partition, Timestamp};
use crate::ports::{Program, Reach, Transaction};

/// The keys that must not have changed since the client has read them.
pub(crate) type WatchedKeys = BTreeMap<Key, Watched>;

/// What a key was when a client began to watch it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Watched {
    /// No change of the key that the node knew of has a later timestamp.
    pub(super) newest: Timestamp,
    /// See [`Record::checksum`](crate::domain::Record::checksum).
    pub(super) checksum: u64,
}

impl Watched {
    /// A key that could not be read. It counts as changed.
    pub(crate) const UNKNOWN: Self = Self { newest: Timestamp::ZERO, checksum: u64::MAX };

    /// What the key is now.
    pub(crate) fn of(data: &mut dyn Transaction, key: &Key) -> Self {
        let held = Self::held(data, key);
        // Another node may still know of older removals.
        Self { newest: held.newest.max(data.horizon()), ..held }
    }

    fn held(data: &mut dyn Transaction, key: &Key) -> Self {
        let held = data.record(key).map(|record| (record.newest(), record.checksum(data.now())));
        let (newest, checksum) = held.unwrap_or_default();
        Self { newest, checksum }
    }

    /// Whether the key has changed since. A tombstone that was dropped is no change.
    pub(crate) fn has_changed(self, data: &mut dyn Transaction, key: &Key) -> bool {
        let now = Self::held(data, key);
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

/// Reads what keys are now, for `WATCH`. The reply is a zero byte and their states, or [`REFUSED`] and an error.
pub(crate) struct ReadWatchedKeys(pub(crate) Vec<Key>);

pub(crate) const REFUSED: u8 = 1;

impl ReadWatchedKeys {
    /// Its first byte for other nodes. Batches begin with another one.
    const FORM: u8 = 2;

    pub(crate) fn decode(program: &Bytes) -> Option<Self> {
        let keys = decode_texts(&program.slice_ref(program.strip_prefix(&[Self::FORM])?));
        keys.iter().map(|key| Key::from_stored(key).ok()).collect::<Option<_>>().map(Self)
    }
}

impl Program for ReadWatchedKeys {
    fn run(&self, data: &mut dyn Transaction) -> Vec<u8> {
        let mut states = vec![0];
        for key in &self.0 {
            if let Err(veto) = data.declare(OpKind::Get, key) {
                return [&[REFUSED], CommandError::from(veto).0.as_bytes()].concat();
            }
            Watched::of(data, key).encode(&mut states);
        }
        states
    }

    fn writes(&self) -> bool {
        false
    }

    fn reach(&self) -> Reach {
        if self.0.is_empty() {
            return Reach::NoKeys;
        }
        Reach::Keys(self.0.iter().map(|key| Partition::of(key.as_bytes())).collect())
    }

    fn encode(&self) -> Bytes {
        let keys: Vec<_> = self.0.iter().map(Key::stored).collect();
        [&[Self::FORM], &encode_texts(&keys)[..]].concat().into()
    }
}
