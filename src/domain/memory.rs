//! How much memory the data takes, and how much it may take.
//!
//! This counts keys, values, tombstones, and the overhead of holding them. It is an upper estimate of the
//! memory that the process needs for the entries alone. Buffers, connections, hints and the program
//! itself come on top.
//!
//! The limit is checked when a client writes, and only refuses writes that make the data grow. Entries from
//! other nodes are never refused. If replicas dropped entries that others keep, they would differ for ever.
//! Replicas of Redis ignore `maxmemory` for the same reason.

use super::{Content, Entry, Key, ValueKind};

/// What an entry takes in the tables of a store, beside its key and value. It is 44 on average. The rest is for what removals
/// leave empty.
const SLOT_BYTES: usize = (size_of::<Key>() + size_of::<Entry>()) * 3 / 2;

/// A reference count and the length come before shared bytes.
const HEAD_BYTES: usize = 2 * size_of::<usize>();

/// Allocators hand out multiples of this size.
const GRAIN_BYTES: usize = 16;

/// The cost of a part in the index of its key: two pointers, as trees are about two thirds full.
const INDEXED_BYTES: usize = 2 * size_of::<Key>();

/// The cost of a key that waits for its expiry. It is in a list, which doubles when it is full.
const QUEUED_BYTES: usize = 2 * size_of::<Key>();

impl Content {
    /// The memory that an entry with this content takes under this key, in bytes, including overhead.
    pub fn memory_bytes(&self, key: &Key) -> usize {
        let value = self.value().map_or(0, |value| {
            let queued = value.until().filter(|_| !value.is_freed());
            // All elements of sets share one value.
            let is_shared = value.kind() == ValueKind::Nothing;
            let held = if is_shared { 0 } else { shared_bytes(value.held_bytes()) };
            held + queued.map_or(0, |_| QUEUED_BYTES)
        });
        let indexed = if key.is_part() { INDEXED_BYTES } else { 0 };
        SLOT_BYTES + shared_bytes(key.stored().len()) + value + indexed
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

    /// Checks whether a client may write this content. `used` is the memory that the node's data takes, and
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
        if *content == Content::Tombstone {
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

/// The memory of this many shared bytes.
const fn shared_bytes(length: usize) -> usize {
    (HEAD_BYTES + length).next_multiple_of(GRAIN_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{NodeId, Timestamp, Value, Version};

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
    fn an_entry_takes_48_bytes_and_its_key_and_value_with_their_heads_rounded_up() {
        assert_eq!((size_of::<Key>(), size_of::<Value>(), size_of::<Entry>()), (8, 8, 24));
        assert_eq!((SLOT_BYTES, HEAD_BYTES), (48, 16));
        // A slot has this size inside a table too, where a pair might need padding.
        assert_eq!(size_of::<(Key, Entry)>(), size_of::<Key>() + size_of::<Entry>());
        for (key_bytes, value_bytes, total) in
            [(1, 0, 48 + 32 + 32), (16, 15, 48 + 32 + 32), (17, 1_000, 48 + 48 + 1_024)]
        {
            assert_eq!(live(value_bytes).memory_bytes(&key(key_bytes)), total);
        }
        assert_eq!(Content::Tombstone.memory_bytes(&key(1)), 48 + 32);
    }

    /// Every limit around every amount of memory, for every pair of held and written content.
    #[test]
    fn only_what_makes_the_data_grow_beyond_the_limit_is_refused() {
        let key = key(8);
        let contents = || {
            let lives = [0, 1, 16, 17, 100, 1_000].map(live);
            [Content::Tombstone].into_iter().chain(lives)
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
    fn a_refusal_names_the_limit() {
        let refused = MemoryLimit::bytes(100).check_growth(0, &key(1), None, &live(1));
        assert_eq!(refused, Err(MemoryFull { limit_bytes: 100 }));
        assert_eq!(MemoryLimit::bytes(100).as_bytes(), Some(100));
        assert_eq!(MemoryLimit::default(), MemoryLimit::NONE);
    }
}
