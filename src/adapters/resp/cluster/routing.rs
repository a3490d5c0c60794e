//! `Routing`: where the batches of one client run: at the primaries or on this node. It also decides on `MOVED`.
//!
//! Any node can forward any command, so a redirect only saves time. A node redirects only to a node that confirmed
//! it is the primary after the command arrived.
//! So clients are not redirected in a loop, or to a node that is down.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lally_domain::layout::{Layout, PartitionSet};
use lally_domain::{NodeId, Partition};
use lally_ports::BatchResponse;
use tokio::time::Instant;

use crate::execution::batch::Batch;
use crate::execution::report::{Refusals, Report};
use crate::protocol::replies::Replies;
use crate::protocol::reply::{CommandError, Reply};
use crate::protocol::texts::encode_texts;
use crate::server::services::Services;
use crate::table::flags::Flags;
use crate::table::scope::Scope;

use super::slot_map::{MapNode, SLOTS, SlotMap};

/// How long a cached slot map is used. Redirects and `CLUSTER` always fetch a new one.
const KEPT_FOR: Duration = Duration::from_millis(250);

const NOT_READY: CommandError =
    CommandError::new("CLUSTERDOWN this node is starting or stopping, and has no slots");

/// Sends the batches of one client to the nodes that execute them.
pub(crate) struct Routing {
    pub(crate) services: Arc<Services>,
    /// Whether the client reads from this node instead of the primary (`READONLY`).
    pub(crate) reads_locally: bool,
    /// Whether the client connected to the cluster port.
    pub(crate) is_cluster_client: bool,
}

impl Routing {
    pub(crate) fn new(services: Arc<Services>) -> Self {
        let reads_locally = services.options.initial().local_reads;
        Self { services, reads_locally, is_cluster_client: false }
    }

    /// Runs a batch that needs no splitting, as one request.
    pub(crate) async fn run(&self, batch: Arc<Batch>) -> Result<BatchResponse, CommandError> {
        let (_slot, is_local) = (self.services.take_slot()?, self.is_local(&batch));
        Ok(self.services.run(batch, is_local).await?)
    }

    /// Whether a read-only batch may be served from this node's data.
    fn is_local(&self, batch: &Batch) -> bool {
        // The primary may wake a client before this node has the entry.
        (self.reads_locally && !batch.caller.is_waiting) || !batch.reads()
    }

    /// Runs batches in parallel, as one request. Each has at least one reply, unless it has failed.
    pub(crate) async fn run_parts(
        &self,
        parts: Vec<Batch>,
    ) -> Vec<Result<(Replies, Report), CommandError>> {
        match self.services.take_slot() {
            Ok(_slot) => join_all(parts.into_iter().map(|part| self.run_part(part))).await,
            Err(error) => parts.iter().map(|_| Err(error.clone())).collect(),
        }
    }

    async fn run_part(&self, part: Batch) -> Result<(Replies, Report), CommandError> {
        let (is_local, part) = (self.is_local(&part), Arc::new(part));
        let answer = self.services.run(Arc::<Batch>::clone(&part), is_local).await?;
        let mut out = Reply::new(&self.services.shared.reply_budget, part.caller.is_resp3);
        let (report, _) = part.take_replies(answer, &mut out)?;
        let (bytes, reservation) = out.into_parts();
        let bytes = reservation.attach(bytes.into());
        let replies = if part.watched.is_some() {
            Replies::inside(Replies::check(bytes)?)
        } else {
            Replies(bytes)
        };
        if replies.0.is_empty() {
            return Err(CommandError::new("ERR the primary has sent no reply"));
        }
        Ok((replies, report))
    }

    /// The id of this node, if the client uses the cluster port.
    pub(crate) fn cluster_node(&self) -> Option<NodeId> {
        self.services
            .shared
            .cluster_port
            .address
            .get()
            .filter(|_| self.is_cluster_client)
            .map(|it| it.node)
    }

    /// The server mode that `HELLO` and `INFO` report.
    pub(crate) const fn mode(&self) -> &'static str {
        if self.is_cluster_client { "cluster" } else { "standalone" }
    }

    /// The partitions that the listings of this client cover.
    pub(crate) async fn covered(&self) -> Result<PartitionSet, CommandError> {
        let Some(me) = self.cluster_node().filter(|_| self.services.api.layout().is_partitioned())
        else {
            return Ok(PartitionSet::all());
        };
        let map = self.slot_map(KEPT_FOR).await;
        map.0.iter().find(|it| it.address.node == me).map(|it| it.shown.clone()).ok_or(NOT_READY)
    }

    /// Returns redirects for the commands that belong to other nodes. A blocked client and a transaction are not
    /// redirected.
    pub(crate) async fn redirects(&self, batch: &Batch, layout: &Layout) -> Refusals {
        let may_leave = batch.watched.is_none() && !batch.caller.is_waiting;
        let Some(me) = self.cluster_node().filter(|_| may_leave) else { return Refusals::new() };
        let mut foreign = Vec::new();
        for (place, (command, range)) in batch.commands.iter().enumerate() {
            let Scope::Slot(slot, _) = batch.scope_of(command, range) else { continue };
            let shard = layout.shard_of(Partition::of_slot(slot));
            let is_local =
                self.reads_locally && command.has(Flags::READS) && layout.is_owner(me, shard);
            if !is_local && self.services.api.primary_of(shard) != Some(me) {
                foreign.push((place, slot));
            }
        }
        // Check the cached map first. Otherwise a primary without a cluster port would make each command ask all nodes.
        if foreign.is_empty()
            || Box::pin(self.slot_map(KEPT_FOR)).await.redirects(&foreign, me).is_empty()
        {
            return Refusals::new();
        }
        Box::pin(self.slot_map(Duration::ZERO)).await.redirects(&foreign, me)
    }

    /// Returns a slot map that was requested from the nodes at most `max_age` before this call.
    pub(crate) async fn slot_map(&self, max_age: Duration) -> Arc<SlotMap> {
        let (port, called) = (&self.services.shared.cluster_port, Instant::now());
        let mut known = port.map.lock().await;
        if let Some((_, map)) =
            known.as_ref().filter(|(requested, _)| *requested + max_age >= called)
        {
            return Arc::clone(map);
        }
        let (requested, answers) =
            (Instant::now(), self.services.api.ask_all(encode_texts(&[SLOTS])).await);
        let mut nodes: Vec<_> =
            answers.iter().chain(&port.answer()).filter_map(|it| MapNode::decode(it)).collect();
        if nodes.is_empty() {
            nodes.extend(
                port.address.get().map(|own| MapNode::new(PartitionSet::default(), own.clone())),
            );
        }
        let map = Arc::new(SlotMap::new(nodes, &self.services.api.layout()));
        *known = Some((requested, Arc::clone(&map)));
        map
    }
}
