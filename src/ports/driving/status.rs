//! What a node says about itself and its cluster.

use std::time::Duration;

use lally_domain::{
    Digest, Events, Eviction, MemoryLimit, MemoryState, NodeId, NodeInfo, NodeState, Primary,
    StoreStats, Timestamp,
};

use crate::{ConnectionStats, DeliveryStats, LogStats, Lookups, PeerStats};

/// The cluster as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterStatus {
    /// The cluster's name.
    pub cluster: String,
    /// This node.
    pub node: NodeStatus,
    /// The other nodes, by id.
    pub nodes: Vec<PeerStatus>,
    /// The primary, if it is this node or this node is in contact with it.
    pub primary: Option<Primary>,
    /// The latest term that this node knows.
    pub term: u64,
    /// Live keys, tombstones and bytes on this node.
    pub store: StoreStats,
    /// The digest of this node's data. Equal on nodes that hold the same data.
    pub digest: Digest,
    /// Tombstones up to here have been dropped, and the removed keys cannot come back. `None` if none
    /// were dropped yet.
    pub gc_watermark: Option<Timestamp>,
}

/// The key counts of one database on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DatabaseStats {
    /// The number of keys.
    pub keys: u64,
    /// How many of them have an expiry.
    pub expiring: u64,
}

/// This node, as it sees itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// Its own record.
    pub node: NodeInfo,
    /// Its state in one word.
    pub state: NodeState,
    /// The release that it runs.
    pub version: String,
}

/// Another node, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    /// Its record.
    pub node: NodeInfo,
    /// Its state in one word.
    pub state: NodeState,
    /// The number of keys that it missed and that this node keeps as hints.
    pub hints: u64,
    /// Whether its data equalled this node's when the two last compared, and it has missed nothing since.
    pub in_sync: bool,
    /// For how long it has not been known to be in sync. Zero if it is in sync; `None` if it never was since
    /// this node started.
    pub lag: Option<Duration>,
    /// How long ago this node last heard from it, accurate to a few seconds. `None` if it never did since it started.
    pub last_heard: Option<Duration>,
    /// The release that it runs, if known.
    pub version: Option<String>,
    /// Statistics of the calls to this peer.
    pub calls: PeerStats,
    /// Its wall clock minus this node's, in milliseconds, if it answered recently.
    pub clock_offset_ms: Option<i64>,
    /// Entries with its timestamps that this node refused because they were too far in the future.
    pub clock_refusals: u64,
}

impl PeerStatus {
    /// The node's id.
    pub const fn id(&self) -> NodeId {
        self.node.id
    }
}

/// Counts of this node since it started.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeStats {
    /// The store.
    pub store: StoreStats,
    /// The memory limit of the store.
    pub memory_limit: MemoryLimit,
    /// Whether memory is short.
    pub memory_state: MemoryState,
    /// The eviction policy in effect.
    pub eviction: Eviction,
    /// The keyspace events that are turned on.
    pub events: Events,
    /// The key counts of each database.
    pub databases: Vec<DatabaseStats>,
    /// Reads by clients of this node.
    pub lookups: Lookups,
    /// Keys that the cluster has ever evicted.
    pub evicted: u64,
    /// Requests that have waited for memory.
    pub delayed_writes: u64,
    /// Partitions with fewer live owners than the configured number of copies.
    pub partitions_short: u64,
    /// Partitions of which no owner is up.
    pub partitions_down: u64,
    /// Client requests that this node forwarded to another node. A pipeline counts once for each shard.
    pub forwarded: u64,
    /// Bytes of keys and values that this node has fetched in moves.
    pub moved_bytes: u64,
    /// The log.
    pub log: LogStats,
    /// Entries sent to replicas that a read found to be behind.
    pub read_repairs: u64,
    /// Hints delivered to nodes that had missed writes.
    pub hints_delivered: u64,
    /// Entries received from other nodes by comparing data.
    pub entries_synced: u64,
    /// What comparing data with other nodes has cost.
    pub comparison: ComparisonStats,
    /// Buckets whose digest did not match their entries, and was repaired.
    pub digest_drift: u64,
    /// Entries refused because their version was too far in the future.
    pub drift_refusals: u64,
    /// Entries from other nodes that were more than ten seconds old on arrival.
    pub late_arrivals: u64,
    /// Keys that have expired.
    pub expired: u64,
    /// Tombstones dropped.
    pub tombstones_dropped: u64,
    /// Entries moved to the quarantine.
    pub quarantined: u64,
    /// The age of the GC watermark.
    pub gc_watermark_age: Option<Duration>,
    /// Hook calls dropped because a hook was too slow.
    pub hook_drops: u64,
    /// Hook calls that panicked.
    pub hook_panics: u64,
    /// Commands that are queued until earlier commands are logged.
    pub queued_writes: u64,
    /// Connections opened by peers, if the adapter that accepts them counts them.
    pub peer_connections: ConnectionStats,
    /// Reloads of the configuration.
    pub reloads: ReloadStats,
    /// What hooks have delivered.
    pub deliveries: Vec<DeliveryStats>,
}

/// How often the configuration was reloaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReloadStats {
    /// The new configuration took effect.
    pub applied: u64,
    /// The new configuration was refused, and nothing has changed.
    pub refused: u64,
}

/// Counts of the comparisons that this node has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ComparisonStats {
    /// Rounds, including those that found no difference.
    pub rounds: u64,
    /// Buckets in which entries were exchanged.
    pub differing_buckets: u64,
    /// Summaries fetched to find out which entries differ.
    pub summaries: u64,
    /// Entries received.
    pub entries_pulled: u64,
    /// Entries sent.
    pub entries_pushed: u64,
    /// Bytes of keys and values sent.
    pub bytes_pushed: u64,
    /// Bytes of keys and values fetched in moves.
    pub bytes_moved: u64,
}
