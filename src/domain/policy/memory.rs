//! How much memory the data takes, and how much it may take.
//!
//! This counts keys, values, tombstones, and the overhead of holding them. It is an estimate of the
//! memory that the process needs for the entries alone. Buffers, connections, hints and the executable
//! itself come on top.
//!
//! The limit is checked when a client writes, and only refuses writes that make the data grow. Entries from
//! other nodes are never refused. If replicas dropped entries that others keep, they would differ for ever.
//! Replicas of Redis ignore `maxmemory` for the same reason.

use crate::{Content, Entry, Key, Value, ValueKind};

/// What a record takes in the maps of a store: a hash, a pointer and a control byte, in maps that are about 60 % full.
const SLOT_BYTES: usize = 36;

/// The size of the header of shared bytes: a reference count and the length.
const HEAD_BYTES: usize = 2 * size_of::<usize>();

/// The smallest and largest step between allocation sizes. Allocators have four sizes for each power of two.
const MIN_GRAIN_BYTES: usize = 16;
const MAX_GRAIN_BYTES: usize = 64 * 1_024;

/// What a packed record adds to the bytes of its key and its value: lengths, flags and the timestamp.
const PACKED_BYTES: usize = 11;

/// What a member adds to the bytes of its name and its value, about.
const MEMBER_BYTES: usize = 24;

/// The memory of a key in the expiry queue, in bytes.
pub(crate) const QUEUED_BYTES: usize = 16;

impl Content {
    /// The memory that an entry with this content adds under this key, in bytes. It is exact for a short value without an expiry,
    /// and an estimate otherwise.
    pub fn memory_bytes(&self, key: &Key) -> usize {
        let value = self.value().map_or(1, Value::held_bytes);
        if key.is_part() {
            return MEMBER_BYTES + key.member().map_or(0, <[u8]>::len) + value;
        }
        let queued = self.value().and_then(Value::until).map_or(0, |_| QUEUED_BYTES);
        record_bytes(PACKED_BYTES + key.as_bytes().len() + value) + queued
    }
}

/// The memory limit for the data of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryLimit(Option<u64>);

impl MemoryLimit {
    /// No limit.
    pub const NONE: Self = Self(None);

    /// A limit of this many bytes.
    pub const fn bytes(bytes: u64) -> Self {
        Self(Some(bytes))
    }

    /// The limit in bytes, if there is one.
    pub const fn as_bytes(self) -> Option<u64> {
        self.0
    }

    /// Checks whether a client may write this content. `used` is the memory of the [live](crate::MemoryUse::live) data, and
    /// `held` is the current entry of the key. Removals are always allowed. So are writes that take no more
    /// memory than the entry they replace.
    ///
    /// # Errors
    /// [`MemoryFull`] when the data would grow beyond the limit.
    pub fn check_growth(
        self,
        used: u64,
        key: &Key,
        held: Option<&Entry>,
        content: &Content,
    ) -> Result<(), MemoryFull> {
        let Some(limit_bytes) = self.0 else { return Ok(()) };
        // Consumers must be able to empty a stream that has filled the memory.
        let is_progress = content.value().is_some_and(|it| it.kind() == ValueKind::StreamState);
        let used = used.saturating_sub(if is_progress { limit_bytes / 4 } else { 0 });
        if content.value().is_none() {
            return Ok(());
        }
        let before = held.map_or(0, |held| held.content.memory_bytes(key));
        let growth = content.memory_bytes(key).saturating_sub(before) as u64;
        if growth == 0 || used.saturating_add(growth) <= limit_bytes {
            return Ok(());
        }
        Err(MemoryFull { limit_bytes })
    }
}

/// The node's data would exceed its memory limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the data would take more than {limit_bytes} bytes of memory")]
pub struct MemoryFull {
    /// The limit, in bytes.
    pub limit_bytes: u64,
}

/// The memory of a record with this many bytes, in a store. Its head has 16 bytes more.
pub(crate) fn record_bytes(length: usize) -> usize {
    SLOT_BYTES + shared_bytes(16 + length)
}

/// The memory of this many shared bytes.
pub(crate) fn shared_bytes(length: usize) -> usize {
    let bytes = HEAD_BYTES + length;
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).clamp(MIN_GRAIN_BYTES, MAX_GRAIN_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KeyedEntry, NodeId, Record, Timestamp, Version};

    fn key(bytes: usize) -> Key {
        Key::new("k".repeat(bytes)).unwrap()
    }

    fn live(bytes: usize) -> Content {
        Content::Live(Value::new("v".repeat(bytes)))
    }

    fn entry(content: Content) -> Entry {
        Entry { version: Version::new(Timestamp::ZERO, NodeId::new(1)), content }
    }

    /// The documentation states these costs. If this fails, types have changed size.
    #[test]
    #[cfg(target_pointer_width = "64")]
    fn string_memory_matches_documented_overhead() {
        assert_eq!(size_of::<Option<Record>>(), 8);
        for (key_bytes, value_bytes, total) in
            [(1, 0, 36 + 48), (16, 100, 36 + 160), (17, 100, 36 + 192)]
        {
            let (key, content) = (key(key_bytes), live(value_bytes));
            assert_eq!(content.memory_bytes(&key), total);
            let mut record = Record::new(key.as_bytes());
            record.merge_all([&KeyedEntry::new(key, entry(content))]);
            assert_eq!(record.memory_bytes(), total as u64);
        }
    }

    /// Every limit around every amount of memory, for every pair of held and written content.
    #[test]
    fn only_writes_that_grow_data_beyond_limit_are_rejected() {
        let key = key(8);
        let contents = || {
            let values = [0, 1, 16, 17, 100, 1_000].map(live);
            [Content::Tombstone].into_iter().chain(values)
        };
        for held in [None].into_iter().chain(contents().map(entry).map(Some)) {
            let before = held.as_ref().map_or(0, |h| h.content.memory_bytes(&key)) as u64;
            for others in [0, 500, 5_000] {
                let used = others + before;
                for content in contents() {
                    let after = others + content.memory_bytes(&key) as u64;
                    for limit in [0, used, used + 1, after - 1, after, after + 1, u64::MAX] {
                        let refused = MemoryLimit::bytes(limit)
                            .check_growth(used, &key, held.as_ref(), &content)
                            .is_err();
                        let grows = after > used && content != Content::Tombstone;
                        assert_eq!(refused, grows && after > limit, "{used} {after} {limit}");
                    }
                    let limit = MemoryLimit::NONE;
                    assert_eq!(limit.check_growth(used, &key, held.as_ref(), &content), Ok(()));
                }
            }
        }
    }

    #[test]
    fn memory_full_error_contains_limit() {
        let refused = MemoryLimit::bytes(100).check_growth(99, &key(1), None, &live(1));
        assert_eq!(refused, Err(MemoryFull { limit_bytes: 100 }));
        assert_eq!(MemoryLimit::bytes(100).as_bytes(), Some(100));
        assert_eq!(MemoryLimit::default(), MemoryLimit::NONE);
    }
}
