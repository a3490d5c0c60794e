//! `Cluster`: the response to `/cluster`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use crate::domain::{Member, MemberState, NodeId};
use crate::ports::{ClientApi, ClusterStatus};

use super::render::{Id, Time};

pub(crate) const STATES: [MemberState; 5] = [
    MemberState::Joining,
    MemberState::Alive,
    MemberState::Suspect,
    MemberState::Down,
    MemberState::Left,
];

#[derive(Serialize, JsonSchema)]
pub(crate) struct Cluster<'a> {
    #[serde(rename = "cluster")]
    name: &'a str,
    node: ThisNode<'a>,
    members: Vec<OtherNode<'a>>,
    keys: u64,
    tombstones: u64,
    /// Two nodes with the same digest hold the same data.
    digest: String,
    horizon: Option<Time>,
    term: u64,
    /// Only if the cluster is partitioned.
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
    home: bool,
    /// Of how many of the 4,096 partitions it is the home node.
    home_partitions: usize,
    /// Where Redis clients reach it, if it has a Redis port and has told this node.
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
#[schemars(rename = "Member")]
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
        let (layout, mut homes) = (api.layout(), BTreeMap::<_, usize>::new());
        for (id, shard) in layout.shards() {
            let home = if layout.is_partitioned() {
                api.home_of(*id)
            } else {
                status.home.map(|it| it.node)
            };
            *homes.entry(home).or_default() += shard.partitions.len();
        }
        let node = |member: &'a Member, state| Node {
            id: Id(member.id),
            grpc_addr: &member.grpc_addr,
            http_addr: &member.http_addr,
            state: state_name(state),
            home: status.home.is_some_and(|home| home.node == member.id),
            home_partitions: homes.get(&Some(member.id)).copied().unwrap_or(0),
            redis_addr: redis_addrs.get(&member.id).map(String::as_str),
        };
        let members = status.members.iter().map(|other| OtherNode {
            node: node(&other.member, other.state),
            hints: other.hints,
            in_sync: other.in_sync,
            clock_offset_ms: other.clock_offset_ms,
            last_heard_ms: other.last_heard.map(|time| time.as_millis()),
            lag_ms: other.lag.map(|time| time.as_millis()),
            version: other.version.as_deref(),
            keys: other.calls.holdings.map(|held| held.keys),
            memory_bytes: other.calls.holdings.map(|held| held.memory_bytes),
        });
        let held = status.store.holdings();
        Self {
            name: &status.cluster,
            node: ThisNode {
                node: node(&status.node.member, status.node.state),
                version: &status.node.version,
                keys: held.keys,
                memory_bytes: held.memory_bytes,
            },
            members: members.collect(),
            keys: status.store.keys,
            tombstones: status.store.tombstones,
            digest: status.digest.to_string(),
            horizon: status.horizon.map(Time),
            term: status.term,
            copies: layout.is_partitioned().then_some(layout.copies),
        }
    }
}

/// The name of a state in `/cluster` and in the metrics.
pub(crate) const fn state_name(state: MemberState) -> &'static str {
    match state {
        MemberState::Joining => "joining",
        MemberState::Alive => "alive",
        MemberState::Suspect => "suspect",
        MemberState::Down => "down",
        MemberState::Left => "left",
    }
}
