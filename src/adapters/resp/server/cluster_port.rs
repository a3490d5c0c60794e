//! The cluster port: `CLUSTER` and `MOVED`, so that clients of Redis Cluster go straight to the home nodes.
//!
//! Any node can forward any command, so a redirect only saves time. A node redirects only to one that has said, after the command
//! arrived, that it is the home node. So no client goes round in a circle, or to a node that is down.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::adapters::resp::commands::batch::Batch;
use crate::adapters::resp::commands::command::Flags;
use crate::adapters::resp::commands::context::Done;
use crate::adapters::resp::commands::report::Refusals;
use crate::adapters::resp::commands::scope::Scope;
use crate::adapters::resp::commands::subcommands::unknown_subcommand;
use crate::adapters::resp::protocol::reply::CommandError;
use crate::adapters::resp::protocol::texts::encode_texts;
use crate::domain::layout::{Layout, PartitionSet};
use crate::domain::{NodeId, Partition, slot};

use super::session::{ReplyMode, Services, Session};
use super::slot_map::{MapNode, SLOTS, SlotMap, long_id};

/// For so long, a map is good enough for all but redirects and `CLUSTER`.
const KEPT_FOR: Duration = Duration::from_millis(250);

const NOT_READY: CommandError =
    CommandError::new("CLUSTERDOWN this node is starting or stopping, and has no slots");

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
