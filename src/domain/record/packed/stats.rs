//! `StoreStats`: counts and sizes of what records hold.

/// Counts and sizes for one record, or for a whole store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StoreStats {
    /// Keys with a value or members. An expired key counts until the node has noticed that, within a second.
    pub keys: u64,
    /// Removed keys, and expired keys whose value was freed. Members and shares count, too.
    pub tombstones: u64,
    /// Members and shares of counters that have a value.
    pub parts: u64,
    /// Entries that say when a key expires, without those of freed values.
    pub expiring: u64,
    /// Bytes of all keys and values, as in the log: each member repeats its key.
    pub payload_bytes: u64,
    /// Bytes that the records take in memory.
    pub memory_bytes: u64,
    /// Approximately how much of `memory_bytes` is taken by tombstones and expired keys.
    pub garbage_bytes: u64,
}

/// The memory of one record.
#[derive(Clone, Copy)]
pub(crate) struct RecordMemory {
    pub(crate) bytes: u64,
    /// How much of `bytes` the indexes take for members that are not live.
    pub(crate) garbage_bytes: u64,
}

impl StoreStats {
    /// Adds the memory of one record. A record without a live key is all garbage.
    pub(crate) fn with_memory(mut self, memory: RecordMemory) -> Self {
        self.memory_bytes += memory.bytes;
        self.garbage_bytes += memory.garbage_bytes;
        if self.keys == 0 {
            self.garbage_bytes = self.memory_bytes;
        }
        self
    }

    /// The numbers, in the order of the fields.
    pub const fn to_array(self) -> [u64; 7] {
        let Self { keys, tombstones, parts, expiring, payload_bytes, memory_bytes, garbage_bytes } =
            self;
        [keys, tombstones, parts, expiring, payload_bytes, memory_bytes, garbage_bytes]
    }

    /// The reverse of [`to_array`](Self::to_array).
    pub const fn from_array(numbers: [u64; 7]) -> Self {
        let [keys, tombstones, parts, expiring, payload_bytes, memory_bytes, garbage_bytes] =
            numbers;
        Self { keys, tombstones, parts, expiring, payload_bytes, memory_bytes, garbage_bytes }
    }
}
