//! `Node`: a complete node, with any adapters.
//!
//! [`Node::new`] connects the use cases and does nothing else. After that, the order is:
//! [`replay`](Node::replay) the log, let peers in, [`start`](Node::start). At the end it is:
//! [`refuse_clients`](Node::refuse_clients), [`leave`](Node::leave), let no more peers in,
//! [`close`](Node::close). Every step of a stop has its own time limit.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use lally_domain::layout::ShardId;
use lally_domain::{NodeId, NodeInfo, Pressure, Start, Timestamp};
use lally_ports::{
    BatchExecutor, ClientApi, LogError, NodeMetadata, Replayed, ReplicaApi, Service,
};
use parking_lot::Mutex;

use crate::control::joining::announcer::Announcer;
use crate::control::joining::join::Joining;
use crate::control::layout::controller::Controller;
use crate::control::memory_guard::MemoryGuard;
use crate::control::tombstone_gc::TombstoneGc;
use crate::hooks::chain::HookChain;
use crate::parts::NodeParts;
use crate::peers::membership::Membership;
use crate::peers::peer_rpc::PeerRpc;
use crate::peers::peer_service::PeerService;
use crate::peers::reachability::Reachability;
use crate::repair::anti_entropy::AntiEntropy;
use crate::repair::digest_check::DigestChecker;
use crate::repair::exchange::ExchangeContext;
use crate::repair::hinted_handoff::{HandoffLimits, HintedHandoff};
use crate::repair::read_repair::ReadRepair;
use crate::repair::replication_lag::ReplicationLags;
use crate::repair::resurrected::ResurrectedEntries;
use crate::router::coordinator::Coordinator;
use crate::router::read::hedge::Hedge;
use crate::router::read::read::Reader;
use crate::router::scans::exports::Exports;
use crate::router::scans::{listing, usage};
use crate::router::shards::Shards;
use crate::router::watching::feed_cursor::FeedCursor;
use crate::router::watching::notifier::Notifier;
use crate::runtime::lifecycle::{Lifecycle, LifecycleStage};
use crate::runtime::live_settings::LiveSettings;
use crate::runtime::settings::NodeSettings;
use crate::runtime::tasks::Tasks;
use crate::shard::primary::role::Role;
use crate::shard::shard::{Shard, WriteState};
use crate::storage::clock::clock_corrector::ClockCorrector;
use crate::storage::clock::clock_skew::ClockSkew;
use crate::storage::clock::hybrid_clock::DurableHybridClock;
use crate::storage::clock::node_clock::NodeClock;
use crate::storage::keyspace::Keyspace;
use crate::storage::log::compactor::Compactor;
use crate::storage::replica::Replica;
use crate::storage::slow_calls::SlowCalls;

/// How long a stopping node waits for work in flight. This is mostly the delivery of the last writes, each
/// usually limited by the timeout of a call to a peer.
const FINISH_TIMEOUT: Duration = Duration::from_millis(2_500);

/// How long a stopping node waits for another node to take over as primary.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a stopping node may take to deliver its hints.
const DELIVER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a stopping node may take to announce that it leaves.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long connections to peers may take to close.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the disk may take for the last writes to the log.
const CLOSE_LOG_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long hooks may take to finish their work. They finish while the peer connections and the log close, so
/// this must not exceed `CLOSE_TIMEOUT` plus `CLOSE_LOG_TIMEOUT`.
const CLOSE_HOOKS_TIMEOUT: Duration = Duration::from_secs(2);

/// A complete database node: all use cases, wired to a set of adapters.
pub struct Node {
    lifecycle: Arc<Lifecycle>,
    membership: Arc<Membership>,
    replica: Arc<Replica>,
    announcer: Arc<Announcer>,
    anti_entropy: Arc<AntiEntropy>,
    handoff: Arc<HintedHandoff>,
    clock: Arc<NodeClock>,
    clocks: Arc<ClockSkew>,
    compactor: Arc<Compactor>,
    coordinator: Arc<Coordinator>,
    peer_service: Arc<PeerService>,
    shards: Arc<Shards>,
    parts: NodeParts,
    settings: NodeSettings,
    start: Start,
    /// The nodes that this node knew before its start.
    remembered: BTreeSet<NodeId>,
    tasks: Tasks,
}

impl Node {
    /// The record with which this node first announces itself. The failure detector needs it before the node exists.
    pub fn first_record(
        metadata: &NodeMetadata,
        start: Start,
        settings: &NodeSettings,
    ) -> NodeInfo {
        NodeInfo {
            id: metadata.id,
            generation: metadata.generation,
            phase: start.first_phase(),
            grpc_addr: settings.grpc_addr.clone(),
            http_addr: settings.http_addr.clone(),
        }
    }

    #[expect(clippy::too_many_lines, reason = "wiring: one statement per use case, no branch")]
    /// A node with the identity in `metadata` (see [`claim_identity`](crate::claim_identity)).
    pub fn new(
        parts: NodeParts,
        settings: NodeSettings,
        metadata: &NodeMetadata,
        start: Start,
    ) -> Self {
        let tasks = Tasks::default();
        let lifecycle = Arc::new(Lifecycle::new());
        let me = Self::first_record(metadata, start, &settings);
        let hooks = Arc::new(HookChain::start(parts.hooks.clone()));
        let clock = Arc::new(NodeClock::new(Arc::clone(&parts.clock)));
        let hlc = Arc::new(DurableHybridClock::new(
            me.id,
            settings.max_clock_drift,
            Arc::clone(&clock),
            Arc::clone(&parts.log),
        ));
        let keyspace = Arc::new(Keyspace::new(Arc::clone(&parts.store)));
        let replica = Replica::new(
            Arc::clone(&keyspace),
            Arc::clone(&parts.log),
            Arc::clone(&hlc),
            Arc::clone(&hooks),
            Arc::clone(&lifecycle),
        );
        let replica = Arc::new(replica.with_scans(settings.scans));
        let membership = Arc::new(Membership::new(
            &settings.cluster,
            me.clone(),
            metadata,
            start,
            Arc::clone(replica.fence().gc_watermark()),
        ));
        let exchange_context = ExchangeContext {
            replica: Arc::clone(&replica),
            transport: Arc::clone(&parts.transport),
            resurrected: ResurrectedEntries::new(
                Arc::clone(&replica),
                Arc::clone(&parts.quarantine),
                Arc::clone(&clock) as _,
            ),
            peer_timeout: settings.peer_timeout,
            scans: settings.scans,
            counts: Mutex::default(),
        };
        let anti_entropy = Arc::new(AntiEntropy::new(
            Arc::clone(&membership),
            exchange_context,
            Arc::clone(&clock) as _,
        ));
        let handoff = Arc::new(HintedHandoff::new(
            Arc::clone(&membership),
            Arc::clone(&parts.transport),
            Arc::clone(&keyspace),
            Arc::clone(&anti_entropy),
            HandoffLimits {
                peer_timeout: settings.peer_timeout,
                max_hint_bytes: settings.max_hint_bytes,
            },
        ));
        let repair = Arc::new(ReadRepair::new(
            Arc::clone(&membership),
            Arc::clone(&parts.transport),
            Arc::clone(&replica),
            Arc::clone(&handoff),
            settings.peer_timeout,
        ));
        let announcer = Arc::new(Announcer {
            membership: Arc::clone(&membership),
            transport: Arc::clone(&parts.transport),
            detector: Arc::clone(&parts.detector),
            metadata: Arc::clone(&parts.metadata),
            anti_entropy: Arc::clone(&anti_entropy),
            handoff: Arc::clone(&handoff),
            clock: Arc::clone(&clock),
            reachability: Reachability::default(),
        });
        let reader = Arc::new(Reader {
            membership: Arc::clone(&membership),
            replica: Arc::clone(&replica),
            hlc: Arc::clone(&hlc),
            transport: Arc::clone(&parts.transport),
            hedge: Hedge(Arc::clone(&parts.transport)),
            repair: Arc::clone(&repair),
            tasks: tasks.clone(),
            peer_timeout: settings.peer_timeout,
        });
        let corrector = ClockCorrector {
            membership: Arc::clone(&membership),
            replica: Arc::clone(&replica),
            anti_entropy: Arc::clone(&anti_entropy),
            log: Arc::clone(&parts.log),
            clock: Arc::clone(&clock),
            hlc: Arc::clone(&hlc),
            scans: settings.scans,
            max_drift_ns: u64::try_from(settings.max_clock_drift.as_nanos()).unwrap_or(u64::MAX),
            unfinished: Mutex::default(),
            was_ahead: AtomicBool::new(false),
            last_jump: Mutex::default(),
        };
        let clocks = Arc::new(ClockSkew::new(
            Arc::clone(&membership),
            Arc::clone(&parts.transport),
            Arc::clone(&clock),
            hlc,
            corrector,
            settings.max_clock_drift,
        ));
        let compactor =
            Arc::new(Compactor { replica: Arc::clone(&replica), log: Arc::clone(&parts.log) });
        let live = Arc::new(LiveSettings::new((&settings).into()));
        let memory = Arc::new(MemoryGuard::new(
            Arc::clone(&keyspace),
            Arc::clone(&live),
            Arc::clone(&membership),
        ));
        let process = settings.random_seed ^ me.id.as_u64() ^ me.generation.rotate_right(24);
        let shards = Shards::new(settings.clone(), &metadata.layout, |shards| Shard {
            shard: ShardId::EVERYONE,
            owners: None,
            shards,
            lifecycle: Arc::clone(&lifecycle),
            membership: Arc::clone(&membership),
            replica: Arc::clone(&replica),
            reader: Arc::clone(&reader),
            handoff: Arc::clone(&handoff),
            anti_entropy: Arc::clone(&anti_entropy),
            metadata: Arc::clone(&parts.metadata),
            hooks: Arc::clone(&hooks),
            live: Arc::clone(&live),
            memory,
            tasks: tasks.clone(),
            peer_timeout: settings.peer_timeout,
            rpc: PeerRpc::new(process, Arc::clone(&membership), Arc::clone(&parts.transport)),
            role: Role::new(settings.failover_timeout, metadata.term),
            state: WriteState::default(),
        });
        let writes = Arc::clone(&shards.root);
        // Weak, because the write path holds the replica.
        let (of_repairs, of_changes) = (Arc::downgrade(&shards), Arc::downgrade(&writes));
        replica.on_repair.get_or_init(|| {
            Box::new(move |entries| of_repairs.upgrade().iter().for_each(|it| it.pass_on(entries)))
        });
        replica.feed.on_change.get_or_init(|| {
            Box::new(move |key| of_changes.upgrade().iter().for_each(|it| it.note_changed(key)))
        });
        shards.serve_own(Service::Keys, listing::answer);
        shards.serve_own(Service::Usage, usage::answer);
        shards.serve_own(Service::Watch, FeedCursor::answer);
        let coordinator = Arc::new(Coordinator {
            controller: Controller::new(&shards, &announcer, &parts.consensus),
            exports: Exports::new(&shards),
            live,
            lifecycle: Arc::clone(&lifecycle),
            membership: Arc::clone(&membership),
            hooks,
            reader,
            writes,
            shards: Arc::clone(&shards),
            replica: Arc::clone(&replica),
            log: Arc::clone(&parts.log),
            repair,
            handoff: Arc::clone(&handoff),
            anti_entropy: Arc::clone(&anti_entropy),
            announcer: Arc::clone(&announcer),
            clocks: Arc::clone(&clocks),
            lags: Arc::new(ReplicationLags::new(&membership, &handoff, &anti_entropy, &shards)),
            transport: Arc::clone(&parts.transport),
            digest_checker: Arc::new(DigestChecker::new(keyspace, settings.scans)),
            compactor: Arc::clone(&compactor),
            backups: crate::storage::log::backups::Backups::new(
                Arc::clone(&parts.log),
                tasks.clone(),
            ),
            tasks: tasks.clone(),
        });
        let peer_service = Arc::new(PeerService {
            replica: Arc::clone(&replica),
            announcer: Arc::clone(&announcer),
            detector: Arc::clone(&parts.detector),
            clock: Arc::clone(&clock),
            shards: Arc::clone(&shards),
            scans: settings.scans,
            slow_calls: SlowCalls::with_threshold(settings.slow_log_threshold),
        });
        Self {
            lifecycle,
            membership,
            replica,
            announcer,
            anti_entropy,
            handoff,
            clock,
            clocks,
            compactor,
            coordinator,
            peer_service,
            shards,
            parts,
            settings,
            start,
            remembered: metadata.nodes.iter().map(|node| node.id).collect(),
            tasks,
        }
    }

    /// The API for clients. Before the node serves, every call returns that it is not ready.
    pub fn client_api(&self) -> Arc<dyn ClientApi> {
        Arc::clone(&self.coordinator) as Arc<dyn ClientApi>
    }

    /// This node's data, for inspection. Changes that bypass the node are neither logged nor replicated.
    pub fn keyspace(&self) -> &Arc<Keyspace> {
        self.replica.store()
    }

    /// The time on the node clock.
    pub fn now(&self) -> Timestamp {
        self.replica.hlc.now()
    }

    /// The settings that can be changed while the node runs.
    pub fn live(&self) -> Arc<LiveSettings> {
        Arc::clone(&self.coordinator.live)
    }

    /// Sets the adapter whose command batches this node executes, also for clients of other nodes. Only the first
    /// call has an effect.
    pub fn set_executor(&self, executor: Arc<dyn BatchExecutor>) {
        let notifier = Notifier::new(Arc::clone(&executor), &self.coordinator.shards);
        self.replica.feed.notifier.get_or_init(|| notifier);
        self.coordinator.writes.state.executor.get_or_init(|| executor);
    }

    /// Routes the commits of peers through this wrapper of [`replica_api`](Self::replica_api). The caller must keep
    /// the wrapper alive. Only has an effect before [`start`](Self::start).
    pub fn apply_commits_through(&self, api: &Arc<dyn ReplicaApi>) {
        self.coordinator.writes.state.inbox.api.get_or_init(|| Arc::downgrade(api));
    }

    /// The API for peers.
    pub fn replica_api(&self) -> Arc<dyn ReplicaApi> {
        Arc::clone(&self.peer_service) as Arc<dyn ReplicaApi>
    }

    /// Restores the data from the log.
    ///
    /// # Errors
    /// Those of [`OpLog::replay`](lally_ports::OpLog::replay). The node must not be started then.
    pub async fn replay(&self) -> Result<Replayed, LogError> {
        let replayed = self.replica.replay().await?;
        // A crash may have left database tombstones. They would remove the keys of a cluster that this node joins.
        if self.membership.view().others().next().is_none() {
            self.replica.drop_database_tombstones().await;
        }
        Ok(replayed)
    }

    /// Joins or founds the cluster, and serves. Returns at once. [`ClusterApi::readiness`] reports the progress.
    pub fn start(&self) {
        let state = self.membership.view().my_state();
        tracing::info!(?state, known = self.membership.view().others().count(), "cluster state");
        for node in self.membership.view().peers() {
            self.parts.detector.watch(node);
        }
        self.apply_commits_through(&self.replica_api());
        self.shards.start();
        self.coordinator.controller.start();

        let (announcer, stopped) = (Arc::clone(&self.announcer), self.tasks.stopped());
        self.tasks.spawn(async move { announcer.run_spreading(stopped).await });
        let announcer = Arc::clone(&self.announcer);
        self.tasks.spawn_loop(async move { announcer.run_detection().await });
        let (announcer, seeds) = (Arc::clone(&self.announcer), self.settings.seeds.clone());
        self.tasks.spawn_loop(async move { announcer.run_searching(&seeds).await });
        let handoff = Arc::clone(&self.handoff);
        self.tasks.spawn_loop(async move { handoff.run().await });
        let (clocks, until_compared) = (Arc::clone(&self.clocks), self.clocks.pause());
        self.tasks.spawn_loop(async move { clocks.run(until_compared).await });
        let lags = Arc::clone(&self.coordinator.lags);
        self.tasks.spawn_loop(async move { lags.run().await });
        let compactor = Arc::clone(&self.compactor);
        self.tasks.spawn_loop(async move { compactor.run().await });
        let (anti_entropy, interval) =
            (Arc::clone(&self.anti_entropy), self.settings.anti_entropy_interval);
        let random_seed = self.settings.random_seed;
        self.tasks.spawn_loop(async move { anti_entropy.run(interval, random_seed).await });
        let (replica, guard) =
            (Arc::clone(&self.replica), Arc::clone(&self.coordinator.writes.memory));
        let is_short = move || guard.shared().pressure() >= Pressure::Short;
        self.tasks.spawn_loop(async move { replica.run_expiry(is_short).await });
        let (replica, membership) = (Arc::clone(&self.replica), Arc::clone(&self.membership));
        let is_alone = move || membership.view().others().next().is_none();
        self.tasks.spawn_loop(async move { replica.run_sweeps(is_alone).await });
        self.tasks.spawn_loop(Arc::clone(&self.coordinator.writes).run_memory_guard());
        let digest_checker = Arc::clone(&self.coordinator.digest_checker);
        self.tasks.spawn_loop(async move { digest_checker.run().await });
        let collector = TombstoneGc {
            membership: Arc::clone(&self.membership),
            anti_entropy: Arc::clone(&self.anti_entropy),
            replica: Arc::clone(&self.replica),
            transport: Arc::clone(&self.parts.transport),
            clock: Arc::clone(&self.clock) as _,
            grace: self.settings.tombstone_grace,
            min_absence: self.settings.min_absence,
            max_absence: self.settings.max_absence,
            shards: Arc::clone(&self.shards),
            guard: Arc::clone(&self.coordinator.writes.memory),
        };
        self.tasks.spawn_loop(collector.run(random_seed));
        let joining = Joining {
            start: self.start,
            seeds: self.settings.seeds.clone(),
            membership: Arc::clone(&self.membership),
            announcer: Arc::clone(&self.announcer),
            anti_entropy: Arc::clone(&self.anti_entropy),
            lifecycle: Arc::clone(&self.lifecycle),
            replica: Arc::clone(&self.replica),
            remembered: self.remembered.clone(),
            shards: Arc::clone(&self.shards),
        };
        self.tasks.spawn_loop(joining.run());
    }

    /// Makes `/readyz` fail, so that load balancers send clients elsewhere. Clients are still served.
    pub fn announce_stop(&self) {
        self.lifecycle.announce_stop();
    }

    /// Accepts no more operations of clients. Those in progress continue.
    pub fn refuse_clients(&self) {
        self.lifecycle.advance(LifecycleStage::Stopping);
    }

    /// Hands over the primary role, finishes work in flight, delivers hints to peers that are up, and announces that
    /// this node has left. Takes at most seven and a half seconds.
    pub async fn leave(&self) {
        self.refuse_clients();
        if tokio::time::timeout(HANDOVER_TIMEOUT, self.shards.step_down()).await.is_err() {
            tracing::warn!("stopping before another node has taken over as primary");
        }
        self.finish_up().await;
        // Deliver the data that only this node has, because the node may never return.
        let delivering = self.handoff.deliver_once();
        if tokio::time::timeout(DELIVER_TIMEOUT, delivering).await != Ok(true) {
            tracing::warn!("leaving the cluster with undelivered hints for live nodes");
        }
        if self.shards.own_paths().len() > 1 {
            // It stays an owner, so it stays in the cluster.
            tokio::time::timeout(LEAVE_TIMEOUT, self.parts.detector.leave()).await.ok();
            return;
        }
        if self.membership.view().has_joined() && self.replica.is_full() {
            // If it left, it would need everything written meanwhile before it counts again, and it
            // has no space for that.
            tracing::warn!("disk full; stopping without leaving the cluster");
            tokio::time::timeout(LEAVE_TIMEOUT, self.parts.detector.leave()).await.ok();
            return;
        }
        self.membership.leave();
        let farewell = async {
            self.announcer.save().await;
            self.announcer.announce_to_all().await;
            self.parts.detector.leave().await;
        };
        if tokio::time::timeout(LEAVE_TIMEOUT, farewell).await.is_err() {
            tracing::warn!("timed out announcing that this node leaves");
        }
    }

    /// Finishes work in flight and announces nothing. This is for a node that cannot continue, and stays a
    /// node until it is back. Takes at most two and a half seconds.
    pub async fn finish_up(&self) {
        self.refuse_clients();
        if !self.tasks.finish(FINISH_TIMEOUT).await {
            tracing::warn!(
                "stopping with writes to peers in flight; anti-entropy will repair them"
            );
        }
    }

    /// Ends without announcing or flushing anything, like a crash. For tests of what happens afterwards.
    pub fn abandon(&self) {
        self.lifecycle.advance(LifecycleStage::Stopping);
        self.tasks.abandon();
        self.parts.consensus.stop();
    }

    /// Closes the connections to the peers and the log, while the hooks finish their work. This is the
    /// last step of a stop.
    ///
    /// # Errors
    /// [`LogError`] when the log could not be closed properly.
    pub async fn close(&self) -> Result<(), LogError> {
        let (parts, hooks) = (&self.parts, &self.coordinator.hooks);
        let peers_and_log = async {
            if tokio::time::timeout(CLOSE_TIMEOUT, parts.transport.close()).await.is_err() {
                tracing::warn!("peer connections did not close in time");
            }
            let closed = tokio::time::timeout(CLOSE_LOG_TIMEOUT, parts.log.close()).await;
            closed.unwrap_or_else(|_| {
                Err(LogError::Failed("the disk did not respond in time".into()))
            })
        };
        tokio::join!(peers_and_log, hooks.close(CLOSE_HOOKS_TIMEOUT)).0
    }
}

#[cfg(test)]
impl Node {
    /// The membership, for tests that introduce nodes by hand.
    pub(crate) fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The data, for tests that exchange it by hand.
    pub(crate) const fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    /// The hints, for tests that deliver them by hand.
    pub(crate) fn handoff(&self) -> &HintedHandoff {
        &self.handoff
    }

    /// The anti-entropy service, for tests that set the result of a comparison.
    pub(crate) fn anti_entropy(&self) -> &AntiEntropy {
        &self.anti_entropy
    }

    /// Serves without joining a cluster.
    pub(crate) fn serve_at_once(&self) {
        self.lifecycle.advance(LifecycleStage::Serving);
        self.membership.set_from_other_cluster(false);
        if self.membership.view().peers().next().is_none() {
            self.coordinator.writes.start_role();
        }
    }

    /// Waits for the background work that continues after clients were answered.
    pub(crate) async fn finish(&self) {
        assert!(self.tasks.finish(Duration::from_secs(60)).await);
    }
}
