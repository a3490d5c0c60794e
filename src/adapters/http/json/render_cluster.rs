//! `Cluster`: the response to `/cluster`.

use std::collections::BTreeMap;

use lally_domain::{NodeId, NodeInfo, NodeState};
use lally_ports::{ClientApi, ClusterStatus, Holdings};
use schemars::JsonSchema;
use serde::Serialize;

use super::render::{Id, Time};

pub(crate) const STATES: [NodeState; 5] =
    [NodeState::Joining, NodeState::Alive, NodeState::Suspect, NodeState::Down, NodeState::Left];

#[derive(Serialize, JsonSchema)]
pub(crate) struct Cluster<'a> {
    #[serde(rename = "cluster")]
    name: &'a str,
    node: ThisNode<'a>,
    #[serde(rename = "members")]
    nodes: Vec<OtherNode<'a>>,
    keys: u64,
    tombstones: u64,
    /// A hash of this node's data. Two nodes with the same digest hold the same data.
    digest: String,
    gc_watermark: Option<Time>,
    term: u64,
    /// How many nodes hold each key. Only present if the cluster is partitioned.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "usize")]
    copies: Option<usize>,
}

#[derive(Serialize, JsonSchema)]
struct Node<'a> {
    id: Id,
    grpc_addr: &'a str,
    http_addr: &'a str,
    #[schemars(extend("enum" = STATES.map(state_name)))]
    state: &'static str,
    primary: bool,
    /// The number of partitions, out of 4,096, for which the node is the primary.
    primary_partitions: usize,
    /// The address for Redis clients, if the node has a Redis port and has reported it to this node.
    redis_addr: Option<&'a str>,
}

#[derive(Serialize, JsonSchema)]
struct ThisNode<'a> {
    #[serde(flatten)]
    node: Node<'a>,
    version: &'a str,
    keys: u64,
    memory_bytes: u64,
}

#[derive(Serialize, JsonSchema)]
struct OtherNode<'a> {
    #[serde(flatten)]
    node: Node<'a>,
    hints: u64,
    in_sync: bool,
    clock_offset_ms: Option<i64>,
    last_heard_ms: Option<u128>,
    lag_ms: Option<u128>,
    version: Option<&'a str>,
    keys: Option<u64>,
    memory_bytes: Option<u64>,
}

impl<'a> Cluster<'a> {
    pub(crate) fn of(
        status: &'a ClusterStatus,
        api: &dyn ClientApi,
        redis_addrs: &'a BTreeMap<NodeId, String>,
    ) -> Self {
        let (layout, mut primaries) = (api.layout(), BTreeMap::<_, usize>::new());
        for (id, shard) in layout.shards() {
            let primary = if layout.is_partitioned() {
                api.primary_of(*id)
            } else {
                status.primary.map(|it| it.node)
            };
            *primaries.entry(primary).or_default() += shard.partitions.len();
        }
        let node = |peer: &'a NodeInfo, state| Node {
            id: Id(peer.id),
            grpc_addr: &peer.grpc_addr,
            http_addr: &peer.http_addr,
            state: state_name(state),
            primary: status.primary.is_some_and(|primary| primary.node == peer.id),
            primary_partitions: primaries.get(&Some(peer.id)).copied().unwrap_or(0),
            redis_addr: redis_addrs.get(&peer.id).map(String::as_str),
        };
        let nodes = status.nodes.iter().map(|other| OtherNode {
            node: node(&other.node, other.state),
            hints: other.hints,
            in_sync: other.in_sync,
            clock_offset_ms: other.clock_offset_ms,
            last_heard_ms: other.last_heard.map(|time| time.as_millis()),
            lag_ms: other.lag.map(|time| time.as_millis()),
            version: other.version.as_deref(),
            keys: other.calls.holdings.map(|held| held.keys),
            memory_bytes: other.calls.holdings.map(|held| held.memory_bytes),
        });
        let held = Holdings::from(status.store);
        Self {
            name: &status.cluster,
            node: ThisNode {
                node: node(&status.node.node, status.node.state),
                version: &status.node.version,
                keys: held.keys,
                memory_bytes: held.memory_bytes,
            },
            nodes: nodes.collect(),
            keys: status.store.keys,
            tombstones: status.store.tombstones,
            digest: status.digest.to_string(),
            gc_watermark: status.gc_watermark.map(Time),
            term: status.term,
            copies: layout.is_partitioned().then_some(layout.copies),
        }
    }
}

/// The name of a state in `/cluster` and in the metrics.
pub(crate) const fn state_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Joining => "joining",
        NodeState::Alive => "alive",
        NodeState::Suspect => "suspect",
        NodeState::Down => "down",
        NodeState::Left => "left",
    }
}
