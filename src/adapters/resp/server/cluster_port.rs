//! The cluster port: `CLUSTER` and `MOVED`, so that clients of Redis Cluster go straight to the home nodes.
//!
//! Any node can forward any command, so a redirect only saves time. A node redirects only to one that has said, after the command
//! arrived, that it is the home node. So no client goes round in a circle, or to a node that is down.

use std::fmt::Write;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::adapters::resp::commands::batch::{Batch, decode_partitions, encode_partitions};
use crate::adapters::resp::commands::command::Flags;
use crate::adapters::resp::commands::context::Done;
use crate::adapters::resp::commands::scope::Scope;
use crate::adapters::resp::commands::subcommands::unknown_subcommand;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::domain::layout::{Layout, PartitionSet};
use crate::domain::{NodeId, Partition, slot};
use crate::ports::ClientApi;

use super::sentinel::Address;
use super::session::{ReplyMode, Services, Session};
use super::shared::encode_texts;
use super::split::Refusals;

/// The question for the cluster port and the partitions of another node.
pub(super) const SLOTS: &[u8] = b"slots";

/// For so long, a map is good enough for all but redirects and `CLUSTER`.
const KEPT_FOR: Duration = Duration::from_millis(250);

const NOT_READY: CommandError =
    CommandError::new("CLUSTERDOWN this node is starting or stopping, and has no slots");

#[derive(Default)]
pub(super) struct ClusterPort {
    /// Unset if this node has none.
    pub(super) address: OnceLock<Address>,
    /// Weak, because the node holds this.
    pub(super) api: OnceLock<Weak<dyn ClientApi>>,
    /// The last map, and when the nodes were asked for it. Held while they are asked.
    map: tokio::sync::Mutex<Option<(Instant, Arc<SlotMap>)>>,
}

/// The nodes that are ready and have a cluster port, in the order of their ids.
struct SlotMap(Vec<MapNode>);

struct MapNode {
    address: Address,
    /// The partitions of which it is the home node.
    home_of: PartitionSet,
    /// Those that clients shall send to it. Without any, it is shown as a replica of the first master.
    shown: PartitionSet,
}

impl ClusterPort {
    /// The answer to [`SLOTS`].
    pub(super) fn answer(&self) -> Option<Bytes> {
        let (address, api) = (self.address.get()?, self.api.get()?.upgrade()?);
        api.readiness().ok()?;
        let (layout, mut out) = (api.layout(), Vec::new());
        let own = layout.shards().iter().filter(|(id, _)| api.home_of(**id) == Some(address.node));
        encode_partitions(
            &own.fold(PartitionSet::default(), |all, (_, it)| all.union(&it.partitions)),
            &mut out,
        );
        out.extend(address.encode());
        Some(out.into())
    }
}

impl MapNode {
    fn new(home_of: PartitionSet, address: Address) -> Self {
        Self { address, home_of, shown: PartitionSet::default() }
    }

    fn decode(mut answer: &[u8]) -> Option<Self> {
        Some(Self::new(decode_partitions(&mut answer)?, Address::decode(answer)?))
    }

    fn id(&self) -> String {
        long_id(self.address.node)
    }

    /// The first and the last slot of each run.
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
    /// Shows each partition at exactly one node: its home node, or else an owner, or else any.
    fn new(mut nodes: Vec<MapNode>, layout: &Layout) -> Self {
        nodes.sort_by_key(|it| it.address.node);
        let mut left = PartitionSet::all();
        for node in &mut nodes {
            node.shown = node.home_of.intersection(&left);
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

    /// The redirects for commands, each given by its place and its slot.
    fn redirects(&self, commands: &[(usize, u16)], me: NodeId) -> Refusals {
        let redirect = |&(place, slot): &(usize, u16)| {
            let home = self.0.iter().find(|it| it.home_of.contains(Partition::of_slot(slot)))?;
            let Address { node, host, port } = &home.address;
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

    fn push_slots(&self, reply: &mut Reply) {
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

    fn push_shards(&self, reply: &mut Reply) {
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
    fn describe(&self, me: NodeId, epoch: u64) -> String {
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

    /// The text of `CLUSTER INFO`. The state is always `ok`, or clients would give up on all slots for the sake of some.
    fn summarize(&self, epoch: u64) -> String {
        let (known, size) = (self.0.len(), self.masters().len());
        format!(
            "cluster_state:ok\r\ncluster_slots_assigned:16384\r\ncluster_slots_ok:16384\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:0\r\ncluster_known_nodes:{known}\r\ncluster_size:{size}\r\n\
             cluster_current_epoch:{epoch}\r\ncluster_my_epoch:{epoch}\r\n"
        )
    }
}

impl Services {
    /// A map for which the nodes were asked at most so long before this call.
    async fn slot_map(&self, max_age: Duration) -> Arc<SlotMap> {
        let (port, called) = (&self.shared.cluster_port, Instant::now());
        let mut known = port.map.lock().await;
        if let Some((_, map)) = known.as_ref().filter(|(asked, _)| *asked + max_age >= called) {
            return Arc::clone(map);
        }
        let (asked, answers) = (Instant::now(), self.api.ask_all(encode_texts(&[SLOTS])).await);
        let mut nodes: Vec<_> =
            answers.iter().chain(&port.answer()).filter_map(|it| MapNode::decode(it)).collect();
        if nodes.is_empty() {
            nodes.extend(
                port.address.get().map(|own| MapNode::new(PartitionSet::default(), own.clone())),
            );
        }
        Arc::clone(&known.insert((asked, Arc::new(SlotMap::new(nodes, &self.api.layout())))).1)
    }
}

impl Session {
    /// The id of this node, if the client uses the cluster port.
    fn cluster_node(&self) -> Option<NodeId> {
        self.services
            .shared
            .cluster_port
            .address
            .get()
            .filter(|_| self.is_cluster_client)
            .map(|it| it.node)
    }

    /// For `HELLO` and `INFO`.
    pub(super) const fn mode(&self) -> &'static str {
        if self.is_cluster_client { "cluster" } else { "standalone" }
    }

    pub(super) async fn cluster(&mut self, a: &[&[u8]]) -> Done {
        let me = self
            .cluster_node()
            .ok_or(CommandError::new("ERR This instance has cluster support disabled"))?;
        let [_, subcommand, rest @ ..] = a else { return Err(CommandError::SYNTAX) };
        let (map, reply) = (self.services.slot_map(Duration::ZERO), &mut self.reply);
        let epoch = self.services.api.layout().id.version;
        match (subcommand.to_ascii_uppercase().as_slice(), rest) {
            (b"KEYSLOT", [key]) => reply.integer(slot(key).into()),
            (b"MYID", []) => reply.bulk(long_id(me)),
            (b"SLOTS", []) => map.await.push_slots(reply),
            (b"SHARDS", []) => map.await.push_shards(reply),
            (b"NODES", []) => reply.verbatim(&map.await.describe(me, epoch)),
            (b"INFO", []) => reply.verbatim(&map.await.summarize(epoch)),
            _ => return Err(unknown_subcommand("cluster", subcommand)),
        }
        Ok(())
    }

    /// The partitions that the listings of this client cover.
    pub(super) async fn covered(&self) -> Result<PartitionSet, CommandError> {
        let Some(me) = self.cluster_node().filter(|_| self.services.api.layout().is_partitioned())
        else {
            return Ok(PartitionSet::all());
        };
        let map = self.services.slot_map(KEPT_FOR).await;
        map.0.iter().find(|it| it.address.node == me).map(|it| it.shown.clone()).ok_or(NOT_READY)
    }

    /// The commands that the client shall send to other nodes. A client stays while it waits, or is in a transaction.
    pub(super) async fn redirects(&self, batch: &Batch, layout: &Layout) -> Refusals {
        let may_leave = batch.watched.is_none()
            && self.watched.is_empty()
            && !self.is_waiting
            && self.reply_mode == ReplyMode::On;
        let Some(me) = self.cluster_node().filter(|_| may_leave) else { return Refusals::new() };
        let mut foreign = Vec::new();
        for (place, (command, range)) in batch.commands.iter().enumerate() {
            let Scope::Slot(slot, _) = batch.scope_of(command, range) else { continue };
            let shard = layout.shard_of(Partition::of_slot(slot));
            let is_local =
                self.reads_locally && command.has(Flags::READS) && layout.is_owner(me, shard);
            if !is_local && self.services.api.home_of(shard) != Some(me) {
                foreign.push((place, slot));
            }
        }
        // Commands for a home node without a cluster port must not ask all nodes each time.
        if foreign.is_empty()
            || Box::pin(self.services.slot_map(KEPT_FOR)).await.redirects(&foreign, me).is_empty()
        {
            return Refusals::new();
        }
        Box::pin(self.services.slot_map(Duration::ZERO)).await.redirects(&foreign, me)
    }
}

/// Ids in Redis Cluster have 40 digits.
fn long_id(node: NodeId) -> String {
    format!("{:0<40}", node.to_string())
}
