//! Logs at startup how much memory and disk space the node has.

use lally_config::{Config, available_memory};
use lally_ports::NodeStats;

/// Logs the memory limit of the data, and warns if the process may not have that much memory.
pub(crate) fn report_memory(config: &Config) {
    let (max_memory, available) = (config.max_memory, available_memory());
    if let (Some(max_memory), Some(available)) = (max_memory, available)
        && max_memory > available
    {
        tracing::warn!(
            max_memory,
            available,
            "max_memory is more than the memory limit of this process: it may be killed; lower max_memory"
        );
    } else {
        tracing::info!(max_memory, available, "memory limit of the data");
    }
}

/// Logs the free space on the disk of the log, and warns if it is not enough for a compaction.
pub(crate) fn report_space(free_bytes: Option<u64>, held: &NodeStats) {
    let log_sizes = held.log.log_sizes(&held.store);
    let Some(free_bytes) = free_bytes else { return };
    let (log_bytes, compaction_bytes) = (log_sizes.log_bytes, log_sizes.live_bytes());
    if log_sizes.needs_space_to_compact(free_bytes) {
        tracing::warn!(
            free_bytes,
            compaction_bytes,
            log_bytes,
            "not enough disk space to compact the log: free some space, or the log grows with every write"
        );
    } else {
        tracing::info!(free_bytes, compaction_bytes, log_bytes, "disk space of the log");
    }
}
