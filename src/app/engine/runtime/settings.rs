//! `NodeSettings`: the settings of a node. Its adapters are in `NodeParts`.

use std::time::Duration;

use lally_domain::{Eviction, MemoryLimit, QuorumSpec};
use tokio::time::Instant;

use super::store_scans::StoreScans;

/// How long answers are still collected for an operation whose quorum cannot be met. This is long enough for
/// replicas that are up, so that the answer says how many they are. It is short enough to count as "at once".
pub(crate) const UNREACHABLE_GRACE: Duration = Duration::from_millis(100);

/// The minimum speed expected of a connection to a peer, in bytes per second: 256 kbit/s. Values may have 16
/// MiB, so a single timeout would be too short for some calls, or too long for the rest. If a connection is
/// dead, the transport's keep-alive notices sooner.
const SLOWEST_LINK: u64 = 32 * 1_024;

/// The timeout of a call that carries this many bytes. `timeout` is for the rest of the call.
pub(crate) fn transfer_timeout(bytes: usize, timeout: Duration) -> Duration {
    let millis = (bytes as u64).saturating_mul(1_000) / SLOWEST_LINK;
    timeout.saturating_add(Duration::from_millis(millis))
}

/// The timeout of a peer call for a request with this deadline: `peer_timeout`, or the time until the deadline if
/// that is longer.
pub(crate) fn peer_call_timeout(deadline: Instant, peer_timeout: Duration) -> Duration {
    peer_timeout.max(deadline.saturating_duration_since(Instant::now()))
}

/// Defaults and limits for requests. They can be changed while a node runs
/// ([`LiveSettings::limit`](crate::LiveSettings::limit)).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestLimits {
    /// See [`NodeSettings::read_quorum`].
    pub read_quorum: QuorumSpec,
    /// See [`NodeSettings::write_quorum`].
    pub write_quorum: QuorumSpec,
    /// See [`NodeSettings::request_timeout`].
    pub request_timeout: Duration,
    /// See [`NodeSettings::max_value_bytes`].
    pub max_value_bytes: usize,
    /// See [`NodeSettings::redis_max_value_bytes`].
    pub redis_max_value_bytes: usize,
    /// See [`NodeSettings::max_memory`].
    pub max_memory: MemoryLimit,
    /// See [`NodeSettings::eviction`].
    pub eviction: Eviction,
}

impl From<&NodeSettings> for RequestLimits {
    fn from(settings: &NodeSettings) -> Self {
        Self {
            read_quorum: settings.read_quorum,
            write_quorum: settings.write_quorum,
            request_timeout: settings.request_timeout,
            max_value_bytes: settings.max_value_bytes,
            redis_max_value_bytes: settings.redis_max_value_bytes,
            max_memory: settings.max_memory,
            eviction: settings.eviction,
        }
    }
}

/// The settings of a node. [`NodeSettings::new`] has the defaults of the configuration.
#[derive(Debug, Clone)]
pub struct NodeSettings {
    /// The name of the cluster. Nodes of other clusters are refused.
    pub cluster: String,
    /// `HOST:PORT` where peers reach this node.
    pub grpc_addr: String,
    /// `HOST:PORT` where clients reach this node.
    pub http_addr: String,
    /// `HOST:PORT` of nodes to join.
    pub seeds: Vec<String>,
    /// Answers needed for a read, unless the request says otherwise.
    pub read_quorum: QuorumSpec,
    /// Acknowledgements needed for a write, unless the request says otherwise.
    pub write_quorum: QuorumSpec,
    /// Timeout of a client's request, unless the request says otherwise.
    pub request_timeout: Duration,
    /// Timeout of one call to a peer. Deliveries continue for this long after the client was answered. What
    /// takes longer becomes a hint.
    pub peer_timeout: Duration,
    /// Longest value, in bytes; at most [`MAX_VALUE_BYTES`](lally_domain::MAX_VALUE_BYTES).
    pub max_value_bytes: usize,
    /// The longest value or member that command batches, such as Redis commands, may write, in bytes.
    pub redis_max_value_bytes: usize,
    /// The memory limit for the data. Writes of clients that make the data grow beyond it are refused.
    pub max_memory: MemoryLimit,
    /// Which keys are evicted when the memory is full, unless a client has set another policy.
    pub eviction: Eviction,
    /// How far ahead of this node's clock a version may be.
    pub max_clock_drift: Duration,
    /// The maximum size of the hints for one absent node. If it is exceeded, all data is compared with the node.
    pub max_hint_bytes: usize,
    /// How often this node compares its data with another one, on average.
    pub anti_entropy_interval: Duration,
    /// The minimum time that a tombstone is kept, unless memory is short.
    pub tombstone_grace: Duration,
    /// How long a node may be down before the others drop tombstones without waiting for it.
    pub max_absence: Duration,
    /// How long a node that is down is waited for while tombstones fill the memory.
    pub min_absence: Duration,
    /// Calls of peers that take longer than this are logged; `None` logs none.
    pub slow_log_threshold: Option<Duration>,
    /// How long the primary may be silent before another node takes its role.
    pub failover_timeout: Duration,
    /// The number of copies of each partition, if this node founds the cluster. 0 stands for `all`.
    pub copies: usize,
    /// The failure zone of this node. Nodes that may fail together share a zone.
    pub zone: String,
    /// How long a node may be down before its partitions move to others.
    pub replace_after: Duration,
    /// How many bytes a second this node copies in moves.
    pub transfer_rate: u64,
    /// The random seed for intervals and orders.
    pub random_seed: u64,
    /// Where scans of the store run.
    pub scans: StoreScans,
}

impl NodeSettings {
    /// The defaults, for a node of this cluster with these addresses.
    pub fn new(cluster: &str, grpc_addr: &str, http_addr: &str) -> Self {
        Self {
            cluster: cluster.to_owned(),
            grpc_addr: grpc_addr.to_owned(),
            http_addr: http_addr.to_owned(),
            seeds: Vec::new(),
            read_quorum: QuorumSpec::ONE,
            write_quorum: QuorumSpec::ONE,
            request_timeout: Duration::from_secs(2),
            peer_timeout: Duration::from_secs(2),
            max_value_bytes: 1 << 20,
            redis_max_value_bytes: lally_domain::MAX_VALUE_BYTES,
            max_memory: MemoryLimit::NONE,
            eviction: Eviction::None,
            max_clock_drift: Duration::from_millis(500),
            max_hint_bytes: 64 << 20,
            anti_entropy_interval: Duration::from_secs(30),
            tombstone_grace: Duration::from_secs(60),
            min_absence: Duration::from_secs(60),
            max_absence: Duration::from_secs(7 * 24 * 3_600),
            slow_log_threshold: Some(Duration::from_millis(250)),
            failover_timeout: Duration::from_secs(1),
            copies: 0,
            zone: String::new(),
            replace_after: Duration::from_secs(900),
            transfer_rate: 32 << 20,
            random_seed: 0,
            scans: StoreScans::Aside,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_timeout_grows_with_size() {
        let timeout = Duration::from_secs(2);
        assert_eq!(transfer_timeout(0, timeout), timeout);
        assert_eq!(transfer_timeout(100, timeout), timeout + Duration::from_millis(3));
        assert_eq!(transfer_timeout(256 << 10, timeout), timeout + Duration::from_secs(8));
        assert_eq!(transfer_timeout(1 << 20, timeout), timeout + Duration::from_secs(32));
        assert!(transfer_timeout(usize::MAX, Duration::MAX) == Duration::MAX);
    }
}
