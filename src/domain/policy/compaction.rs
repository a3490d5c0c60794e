//! When a log is worth compacting.
//!
//! The rule is the same as in Redis (`auto-aof-rewrite-percentage 100`, `auto-aof-rewrite-min-size 64mb`):
//! when the log is more than twice as long as it would be after a compaction, and not too short to matter.

/// Shorter logs are not compacted. 64 MiB replay in a fraction of a second.
const MIN_LOG_BYTES: u64 = 64 << 20;

/// The approximate overhead of an entry in the log: lengths, checksums, the version.
const FRAME_BYTES: u64 = 48;

/// The sizes that decide whether a compaction is worthwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSizes {
    /// Length of the log, in bytes.
    pub log_bytes: u64,
    /// Entries held, including tombstones.
    pub entries: u64,
    /// Bytes of their keys and values.
    pub payload_bytes: u64,
}

impl LogSizes {
    /// The approximate length of the log after a compaction.
    pub const fn live_bytes(self) -> u64 {
        self.payload_bytes.saturating_add(self.entries.saturating_mul(FRAME_BYTES))
    }

    /// Whether this much free space is too little for the copy that a compaction writes.
    pub const fn needs_space_to_compact(self, free_bytes: u64) -> bool {
        self.live_bytes() > free_bytes
    }

    /// Whether a compaction is worthwhile.
    pub const fn is_compaction_due(self) -> bool {
        self.log_bytes > MIN_LOG_BYTES && self.log_bytes > self.live_bytes().saturating_mul(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_needed_depends_on_live_data_not_log_size() {
        let weight = LogSizes { log_bytes: 1 << 40, entries: 10, payload_bytes: 1_000 };
        assert_eq!(weight.live_bytes(), 1_480);
        assert!(weight.needs_space_to_compact(1_479) && !weight.needs_space_to_compact(1_480));
    }

    fn is_due(log_bytes: u64, entries: u64, payload_bytes: u64) -> bool {
        LogSizes { log_bytes, entries, payload_bytes }.is_compaction_due()
    }

    #[test]
    fn compaction_is_due_above_minimum_and_twice_live_size() {
        const MIB: u64 = 1 << 20;
        assert!(!is_due(0, 0, 0));
        assert!(!is_due(64 * MIB, 0, 0));
        assert!(is_due(64 * MIB + 1, 0, 0));
        assert!(!is_due(200 * MIB, 0, 100 * MIB));
        assert!(is_due(200 * MIB + 1, 0, 100 * MIB));
        // Many small entries take more space than their payload.
        let entries = 100 * MIB / FRAME_BYTES;
        assert!(!is_due(200 * MIB, entries + 1, 0));
        assert!(is_due(200 * MIB, entries, 0));
        assert!(!is_due(u64::MAX, u64::MAX, u64::MAX));
    }
}
