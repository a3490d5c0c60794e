//! `SlotMap`: which node Redis Cluster clients should use for each slot.

use std::fmt::Write;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use lally_domain::layout::{Layout, PartitionSet};
use lally_domain::{NodeId, Partition};
use lally_ports::ClientApi;
use tokio::time::Instant;

use crate::execution::report::Refusals;
use crate::protocol::reply::Reply;
use crate::protocol::texts::{decode_partitions, encode_partitions};

use super::address::Address;

/// The name of the request for another node's cluster port and partitions.
pub(crate) const SLOTS: &[u8] = b"slots";

#[derive(Default)]
pub(crate) struct ClusterPort {
    /// The address of the cluster port. Unset if this node has none.
    pub(crate) address: OnceLock<Address>,
    /// The node's API. Weak, because the node owns this struct.
    pub(crate) api: OnceLock<Weak<dyn ClientApi>>,
    /// The cached map, and when it was requested. The lock is held during the request.
    pub(crate) map: tokio::sync::Mutex<Option<(Instant, Arc<SlotMap>)>>,
}

/// The nodes that are ready and have a cluster port, in the order of their ids.
pub(crate) struct SlotMap(pub(crate) Vec<MapNode>);

pub(crate) struct MapNode {
    pub(crate) address: Address,
    /// The partitions for which this node is the primary.
    primary_of: PartitionSet,
    /// The partitions that clients should send to this node. If there are none, it is shown as a replica of the first
    /// master.
    pub(crate) shown: PartitionSet,
}

impl ClusterPort {
    /// This node's response to [`SLOTS`].
    pub(crate) fn answer(&self) -> Option<Bytes> {
        let (address, api) = (self.address.get()?, self.api.get()?.upgrade()?);
        api.readiness().ok()?;
        let (layout, mut out) = (api.layout(), Vec::new());
        let own =
            layout.shards().iter().filter(|(id, _)| api.primary_of(**id) == Some(address.node));
        encode_partitions(
            &own.fold(PartitionSet::default(), |all, (_, it)| all.union(&it.partitions)),
            &mut out,
        );
        out.extend(address.encode());
        Some(out.into())
    }
}

impl MapNode {
    pub(crate) fn new(primary_of: PartitionSet, address: Address) -> Self {
        Self { address, primary_of, shown: PartitionSet::default() }
    }

    pub(crate) fn decode(mut answer: &[u8]) -> Option<Self> {
        Some(Self::new(decode_partitions(&mut answer)?, Address::decode(answer)?))
    }

    fn id(&self) -> String {
        long_id(self.address.node)
    }

    /// The first and the last slot of each range that is assigned to this node.
    fn slots(&self) -> Vec<[u16; 2]> {
        let each = Partition::SLOTS;
        self.shown
            .runs()
            .into_iter()
            .map(|(first, last)| [first * each, (last + 1) * each - 1])
            .collect()
    }
}

impl SlotMap {
    /// Assigns each partition to exactly one node: its primary, or else an owner, or else any node.
    pub(crate) fn new(mut nodes: Vec<MapNode>, layout: &Layout) -> Self {
        nodes.sort_by_key(|it| it.address.node);
        let mut left = PartitionSet::all();
        for node in &mut nodes {
            node.shown = node.primary_of.intersection(&left);
            left = left.difference(&node.shown);
        }
        for shard in layout.shards().values() {
            let owner = shard
                .owners
                .iter()
                .find_map(|id| nodes.iter().position(|it| it.address.node == *id));
            if let Some(node) = nodes.get_mut(owner.unwrap_or_default()) {
                node.shown = node.shown.union(&left.intersection(&shard.partitions));
            }
        }
        Self(nodes)
    }

    /// Returns the `MOVED` errors for commands, each given as its index and its slot.
    pub(crate) fn redirects(&self, commands: &[(usize, u16)], me: NodeId) -> Refusals {
        let redirect = |&(place, slot): &(usize, u16)| {
            let primary =
                self.0.iter().find(|it| it.primary_of.contains(Partition::of_slot(slot)))?;
            let Address { node, host, port } = &primary.address;
            (*node != me).then(|| (place, format!("MOVED {slot} {host}:{port}").into()))
        };
        commands.iter().filter_map(redirect).collect()
    }

    /// Each master, with itself and its replicas.
    fn masters(&self) -> Vec<(&MapNode, Vec<&MapNode>)> {
        let (mut replicas, masters): (Vec<_>, Vec<_>) =
            self.0.iter().partition(|it| it.shown.is_empty());
        masters
            .into_iter()
            .map(|it| (it, [vec![it], std::mem::take(&mut replicas)].concat()))
            .collect()
    }

    pub(crate) fn push_slots(&self, reply: &mut Reply) {
        let (masters, mut runs) = (self.masters(), Vec::new());
        for (master, nodes) in &masters {
            runs.extend(master.slots().into_iter().map(|run| (run, nodes)));
        }
        runs.sort_by_key(|(run, _)| *run);
        reply.array(runs.len());
        for ([first, last], nodes) in runs {
            reply.array(2 + nodes.len());
            reply.integer(first.into());
            reply.integer(last.into());
            for node in nodes {
                reply.array(4);
                reply.bulk(&node.address.host);
                reply.integer(node.address.port.into());
                reply.bulk(node.id());
                reply.map(0);
            }
        }
    }

    pub(crate) fn push_shards(&self, reply: &mut Reply) {
        reply.array(self.masters().len());
        for (master, nodes) in self.masters() {
            reply.map(2);
            reply.bulk("slots");
            reply.array(2 * master.slots().len());
            master.slots().into_iter().flatten().for_each(|slot| reply.integer(slot.into()));
            reply.bulk("nodes");
            reply.array(nodes.len());
            for node in nodes {
                let (host, role) =
                    (&node.address.host, if node.shown.is_empty() { "replica" } else { "master" });
                reply.map(7);
                for text in [
                    "id",
                    &node.id(),
                    "ip",
                    host,
                    "endpoint",
                    host,
                    "role",
                    role,
                    "health",
                    "online",
                    "port",
                ] {
                    reply.bulk(text);
                }
                reply.integer(node.address.port.into());
                reply.bulk("replication-offset");
                reply.integer(0);
            }
        }
    }

    /// The text of `CLUSTER NODES`.
    pub(crate) fn describe(&self, me: NodeId, epoch: u64) -> String {
        let mut text = String::new();
        for (master, nodes) in self.masters() {
            for it in nodes {
                let Address { node, host, port } = &it.address;
                let myself = if *node == me { "myself," } else { "" };
                let role = if it.shown.is_empty() {
                    format!("slave {}", master.id())
                } else {
                    "master -".to_owned()
                };
                // This cannot fail.
                write!(text, "{} {host}:{port}@0 {myself}{role} 0 0 {epoch} connected", it.id())
                    .ok();
                text.extend(it.slots().into_iter().map(|[first, last]| format!(" {first}-{last}")));
                text.push('\n');
            }
        }
        text
    }

    /// The text of `CLUSTER INFO`. The state is always `ok`, or clients would stop using all slots when some are down.
    pub(crate) fn summarize(&self, epoch: u64) -> String {
        let (known, size) = (self.0.len(), self.masters().len());
        format!(
            "cluster_state:ok\r\ncluster_slots_assigned:16384\r\ncluster_slots_ok:16384\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:0\r\ncluster_known_nodes:{known}\r\ncluster_size:{size}\r\n\
             cluster_current_epoch:{epoch}\r\ncluster_my_epoch:{epoch}\r\n"
        )
    }
}

/// Pads a node id to the 40 digits that Redis Cluster uses.
pub(crate) fn long_id(node: NodeId) -> String {
    format!("{:0<40}", node.to_string())
}
