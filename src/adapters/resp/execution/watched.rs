//! `Watched`: the state of a key at `WATCH`, which `EXEC` compares with the state at the primary.
//!
//! The newest timestamp alone is not enough. A client may read from its own node, which may have received a later
//! write to one member of the key before an earlier write to another member.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use lally_domain::{Key, OpKind, Partition, Timestamp};
use lally_ports::{CommandBatch, KeyScope, Transaction};

use crate::protocol::reply::CommandError;
use crate::protocol::texts::{decode_texts, encode_texts};

/// The keys that must not have changed since the client has read them.
pub(crate) type WatchedKeys = BTreeMap<Key, Watched>;

/// The state of a key when a client started to watch it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Watched {
    /// An upper bound on the timestamps of all changes to the key that the node knew of.
    pub(crate) newest: Timestamp,
    /// See [`Record::checksum`](lally_domain::Record::checksum).
    pub(crate) checksum: u64,
}

impl Watched {
    /// The state of a key that could not be read. It counts as changed.
    pub(crate) const UNKNOWN: Self = Self { newest: Timestamp::ZERO, checksum: u64::MAX };

    /// Returns the current state of a key.
    pub(crate) fn of(data: &mut dyn Transaction, key: &Key) -> Self {
        let held = Self::held(data, key);
        // Another node may still hold older tombstones.
        Self { newest: held.newest.max(data.gc_watermark()), ..held }
    }

    fn held(data: &mut dyn Transaction, key: &Key) -> Self {
        let held = data.record(key).map(|record| (record.newest(), record.checksum(data.now())));
        let (newest, checksum) = held.unwrap_or_default();
        Self { newest, checksum }
    }

    /// Whether the key has changed since this state was read. Dropping a tombstone does not count as a change.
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

/// Reads the current state of keys for `WATCH`.
/// The reply is a zero byte and the states, or [`REFUSED`] and an error.
pub(crate) struct ReadWatchedKeys(pub(crate) Vec<Key>);

pub(crate) const REFUSED: u8 = 1;

impl ReadWatchedKeys {
    /// The first byte of the encoded request. It distinguishes the request from a `Batch`.
    const FORMAT_TAG: u8 = 2;

    pub(crate) fn decode(batch: &Bytes) -> Option<Self> {
        let keys = decode_texts(&batch.slice_ref(batch.strip_prefix(&[Self::FORMAT_TAG])?));
        keys.iter().map(|key| Key::from_stored(key).ok()).collect::<Option<_>>().map(Self)
    }
}

impl CommandBatch for ReadWatchedKeys {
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

    fn key_scope(&self) -> KeyScope {
        if self.0.is_empty() {
            return KeyScope::NoKeys;
        }
        KeyScope::Keys(self.0.iter().map(|key| Partition::of(key.as_bytes())).collect())
    }

    fn encode(&self) -> Bytes {
        let keys: Vec<_> = self.0.iter().map(Key::stored).collect();
        [&[Self::FORMAT_TAG], &encode_texts(&keys)[..]].concat().into()
    }
}
