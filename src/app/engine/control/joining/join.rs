//! `Joining`: brings this node into its cluster, or back into it.
//!
//! Joining takes one or more rounds. The node announces itself at every address it knows, and from then on it
//! receives every write. It compares its data with the nodes that answer, and waits until they have called
//! back. Then [`Start`] decides whether that is enough. Rounds are repeated for ever, with backoff. Each
//! round resolves the seeds again and calls all their addresses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lally_domain::layout::ShardSpec;
use lally_domain::{Contact, InternalKey, NodeId, NodeInfo, Phase, RoundSummary, Start};
use lally_ports::{Clock, LogError, Peer};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::peers::membership::Membership;
use crate::repair::anti_entropy::{AntiEntropy, Compared, DifferenceCheck};
use crate::router::shards::Shards;
use crate::runtime::lifecycle::{Lifecycle, LifecycleStage};
use crate::storage::replica::Replica;

use super::announcer::Announcer;
use super::round::Round;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// How long a returning node waits for the peers that had joined when it left, before it continues alone. New
/// nodes that share a seed name wait equally long for missing nodes.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node that has joined waits until it can give versions to writes.
const FIRST_VERSIONS_TIMEOUT: Duration = Duration::from_secs(2);

const JOINING: &str = "joining the cluster";
const COMPARING: &str = "comparing data with the other nodes";

pub(crate) struct Joining {
    pub(crate) start: Start,
    pub(crate) seeds: Vec<String>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) announcer: Arc<Announcer>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) shards: Arc<Shards>,
    /// The nodes that this node knew before its start.
    pub(crate) remembered: BTreeSet<NodeId>,
}

impl Joining {
    /// Runs until this node has joined and has compared its data with all peers that responded. Runs
    /// again whenever the node has to join again. The first stage begins with the call, before the
    /// future is polled.
    pub(crate) fn run(mut self) -> impl Future<Output = ()> + Send {
        self.lifecycle.advance(match self.start {
            Start::Bootstrap | Start::Resume => LifecycleStage::CatchingUp(COMPARING.into()),
            Start::Join | Start::Rejoin | Start::Return => LifecycleStage::Joining(JOINING.into()),
        });
        let mut rejoins = self.membership.rejoins();
        async move {
            loop {
                self.join(&mut rejoins).await;
                if rejoins.changed().await.is_err() {
                    return;
                }
                rejoins.mark_changed();
            }
        }
    }

    async fn join(&mut self, rejoins: &mut watch::Receiver<u64>) {
        let (mut backoff, began) = (BACKOFF_MIN, Instant::now());
        let mut is_newcomer = false;
        loop {
            if rejoins.has_changed().is_ok_and(|changed| changed) {
                rejoins.mark_unchanged();
                (self.start, is_newcomer) = (Start::Join, false);
                self.lifecycle.advance(LifecycleStage::Joining(JOINING.into()));
            }
            // It was certified in another cluster, or before others continued without it.
            if !is_newcomer && matches!(self.start, Start::Join | Start::Rejoin) {
                if let Err(error) = self.start_anew().await {
                    tracing::warn!(%error, "not ready yet, trying again");
                    self.lifecycle.advance(LifecycleStage::Joining(format!("{JOINING}: {error}")));
                    tokio::time::sleep(BACKOFF_MAX).await;
                    continue;
                }
                is_newcomer = true;
            }
            let generation = self.membership.view().me().generation;
            let wait_timed_out = began.elapsed() >= TIMEOUT;
            let mut round = self.announce_everywhere(wait_timed_out).await;
            if let Some(why) = &round.duplicate {
                tracing::error!(%why, "cannot join the cluster");
                self.lifecycle.advance(LifecycleStage::Joining(why.to_string()));
                tokio::time::sleep(BACKOFF_MAX).await;
                continue;
            }
            if self.start == Start::Return && self.must_join_other_cluster(&round) {
                self.start = Start::Join;
                continue;
            }
            if self.membership.is_from_other_cluster()
                && rejoins.has_changed().is_ok_and(|changed| changed)
            {
                continue;
            }
            if self.has_unacquainted_nodes(&round) {
                tokio::time::sleep(backoff).await;
                backoff = BACKOFF_MAX.min(backoff * 2);
                continue;
            }
            self.drop_foreign_layout(&round).await;
            self.membership.start_announcing_gc_watermark(generation);
            let compared_since = self.replica.hlc.time().uptime();
            let contacts = self.compare(&mut round).await;
            let mut round_summary = self.summarize_round(&round, contacts, wait_timed_out);
            self.wait_for_calls(&mut round_summary).await;
            if self.start.is_complete(self.membership.me(), &round_summary)
                && self.has_shards(&mut round, &round_summary, compared_since).await
                && self.complete(generation).await
            {
                let is_first = self.start == Start::Join && round.joined().next().is_none();
                self.membership.set_founder(self.start == Start::Bootstrap || is_first);
                let nodes = self.membership.view().replicas().count();
                tracing::info!(nodes, compared = round_summary.answered.len(), "ready");
                return;
            }
            self.report(&round, &round_summary, generation);
            if round_summary.answered.iter().any(|contact| contact.no_space) {
                self.wait_for_space().await;
            }
            tokio::time::sleep(backoff).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }

    /// Discards this joining node's layout if no node of its new cluster has that layout.
    async fn drop_foreign_layout(&self, round: &Round) {
        let (origin, states) = (self.membership.layout().id.origin, self.membership.peer_states());
        let is_foreign = round.joined().next().is_some()
            && round.joined().all(|id| states.layout_of(id).origin != origin);
        if self.start == Start::Join && origin != 0 && is_foreign {
            self.shards.reset().await;
        }
    }

    /// Whether this node has the data of each of its shards. If so, it adopts the GC watermark of its peers.
    async fn has_shards(&self, round: &mut Round, summary: &RoundSummary, since: Duration) -> bool {
        let (layout, me, states) =
            (self.membership.layout(), self.membership.me(), self.membership.peer_states());
        if !layout.is_partitioned() || self.membership.view().has_joined() {
            return true;
        }
        let gc_watermark =
            round.joined().map(|id| states.gc_watermark_of(id)).max().unwrap_or_default();
        let start = if self.membership.is_old_copy() { Start::Rejoin } else { self.start };
        for shard in layout.shards().values().filter(|it| it.owners.contains(&me)) {
            let (mut joined, mut missing) = (0, Vec::new());
            for id in shard.owners.iter().filter(|id| **id != me && !layout.is_lost(**id)) {
                match summary.answered.iter().find(|it| it.id == *id) {
                    Some(it) if it.phase == Phase::Joining => {}
                    Some(it) if it.compared && states.gc_watermark_of(*id) == gc_watermark => {
                        joined += 1;
                    }
                    _ => missing.push(id.to_string()),
                }
            }
            if !start.has_shard(shard.owners.len() - 1, joined, missing.len()) {
                round.failure = Some(format!(
                    "waiting for {}, which hold the same partitions",
                    missing.join(", ")
                ));
                return false;
            }
        }
        self.replica.certify(gc_watermark, since).await.is_ok()
    }

    /// Drops the state that only applied in this node's previous cluster.
    async fn start_anew(&self) -> Result<(), LogError> {
        if self.membership.is_from_other_cluster() {
            self.replica
                .drop_internal_keys(
                    InternalKey::flushes().chain([InternalKey::Eviction, InternalKey::Events]),
                )
                .await?;
            self.membership.set_from_other_cluster(false);
        }
        self.replica.uncertify().await
    }

    fn summarize_round(
        &self,
        round: &Round,
        answered: Vec<Contact>,
        wait_timed_out: bool,
    ) -> RoundSummary {
        let view = self.membership.view();
        // The node that had this node's address is gone. This node is counted in its place.
        let is_here = |node: &NodeInfo| node.grpc_addr == view.me().grpc_addr;
        let replaces = view.others().any(|(node, _)| is_here(node));
        // The same is true for the previous node at the address of another node. It is not
        // waited for, but its data is lost.
        let taken: BTreeSet<_> = round.answered.values().map(|m| m.grpc_addr.as_str()).collect();
        // Nodes of a cluster that this node has abandoned for the responding one do not count
        // as missing either.
        let (joined, peer_states) =
            (round.joined().collect::<Vec<_>>(), self.membership.peer_states());
        let is_mate = |node: &&NodeInfo| {
            joined.is_empty()
                || !peer_states.is_abandoned(node.id)
                || peer_states.is_known_to_any(node.id, &joined)
        };
        // A node that was joining when this node last heard of it may have joined by now. It may
        // have counted for writes that the others did not see.
        let (gone, silent): (Vec<_>, Vec<_>) = view
            .peers()
            .filter(|node| !round.answered.contains_key(&node.id) && !is_here(node))
            .filter(is_mate)
            .partition(|node| taken.contains(node.grpc_addr.as_str()));
        // Counts one node per address, however often a disk was lost there.
        let places_lost: BTreeSet<_> = gone
            .iter()
            .filter(|node| view.counts(node.id))
            .map(|node| node.grpc_addr.as_str())
            .collect();
        let joins_again = |m: &&NodeInfo| {
            m.phase == Phase::Joining && view.counts(m.id) && !peer_states.is_abandoned(m.id)
        };
        let rejoining = round.answered.values().filter(joins_again).count();
        // Forgotten nodes are not waited for. Otherwise, nodes that are all joining would wait
        // for each other for ever.
        let is_forgotten = |addr: &&String| {
            let mut there = view.others().filter(|(node, _)| node.grpc_addr == **addr).peekable();
            there.peek().is_some() && there.all(|(node, _)| node.is_forgotten())
        };
        RoundSummary {
            answered,
            silent_nodes: silent.len(),
            silent_departed: silent.iter().filter(|node| view.may_be_back(node.id)).count(),
            silent_addrs: round.silent.iter().filter(|addr| !is_forgotten(addr)).count(),
            others_lost: rejoining + places_lost.len(),
            replaces_a_member: replaces,
            wait_timed_out,
        }
    }

    /// Whether this node has its data, but the responding nodes belong to a cluster that it was never in.
    /// It then joins that cluster, as nodes do when two clusters meet.
    fn must_join_other_cluster(&self, round: &Round) -> bool {
        let joined: Vec<_> = round.joined().collect();
        let another = !joined.is_empty() && !joined.iter().any(|id| self.remembered.contains(id));
        if another {
            self.membership.set_from_other_cluster(true);
            self.membership.peer_states().abandon(self.remembered.iter().copied());
            tracing::warn!("found a separate cluster with the same name; joining it");
        }
        another
    }

    /// Whether some responding nodes do not know each other. This node has introduced their clusters, and waits
    /// until one joins the other. It must not copy data between them.
    fn has_unacquainted_nodes(&self, round: &Round) -> bool {
        let joined: Vec<_> = round.joined().collect();
        let joins = self.membership.view().me().phase == Phase::Joining;
        let strangers = joins && self.membership.peer_states().any_unknown_to_each_other(&joined);
        if strangers {
            tracing::warn!("not joined yet: nodes that answered do not know each other");
        }
        strangers
    }

    /// Announces this node at every known address: first those of all seeds, then those of peers, including
    /// nodes learned on the way. Nodes that have left are called too, because they may be back.
    async fn announce_everywhere(&self, wait_timed_out: bool) -> Round {
        let me = self.membership.view().me().clone();
        let (mut round, mut tried) = (Round::default(), BTreeSet::from([me.grpc_addr.clone()]));
        let calls = self.seeds.iter().map(|seed| self.announcer.announce_to_seed(seed));
        for (seed, calls) in self.seeds.iter().zip(join_all(calls).await) {
            tried.extend(calls.iter().map(|(addr, _)| addr.clone()));
            round.note_seed(&me, seed, calls);
        }
        loop {
            let view = self.membership.view();
            let known = view.others().map(|(node, _)| node.grpc_addr.clone());
            let untried: Vec<String> = known.filter(|addr| tried.insert(addr.clone())).collect();
            if untried.is_empty() {
                return round.finish(me.id, wait_timed_out);
            }
            let announcements = untried.iter().map(|addr| self.announcer.announce_to(addr));
            for (addr, outcome) in untried.iter().zip(join_all(announcements).await) {
                round.note(me.id, addr, outcome);
            }
        }
    }

    /// Compares data with the nodes that responded. A new node only compares with joined nodes. If there are
    /// none, it compares with all, because one of them may have data that the others need.
    async fn compare(&self, round: &mut Round) -> Vec<Contact> {
        let answered = round.answered.values().filter(|m| m.phase != Phase::Left).cloned();
        let any_joined = round.joined().next().is_some();
        let newcomer = matches!(self.start, Start::Join | Start::Rejoin);
        let mut contacts = Vec::new();
        let mut in_turn: Vec<_> = answered.collect();
        // The node with the latest GC watermark comes first. It decides about what was
        // removed long ago.
        in_turn.sort_by_key(|node| {
            std::cmp::Reverse(self.membership.peer_states().gc_watermark_of(node.id))
        });
        for node in in_turn {
            let is_orphaned = |shard: &ShardSpec| {
                shard.owners.contains(&node.id)
                    && !round.joined().any(|id| shard.owners.contains(&id))
            };
            let needed = !(newcomer && any_joined)
                || node.phase == Phase::Joined
                || self.membership.layout().shards().values().any(is_orphaned);
            let found =
                if needed { self.compare_with(round, &node).await } else { Compared::Different };
            contacts.push(Contact {
                id: node.id,
                phase: node.phase,
                compared: matches!(found, Compared::Equal | Compared::Ahead),
                no_space: found == Compared::NoSpace,
                reaches_me: false,
            });
        }
        contacts
    }

    async fn compare_with(&self, round: &mut Round, node: &NodeInfo) -> Compared {
        let (peer, addr) = (Peer::from(node), &node.grpc_addr);
        let compared = self.anti_entropy.reconcile(&peer, DifferenceCheck::Once).await;
        compared.unwrap_or_else(|error| {
            tracing::warn!(peer = %node.id, %error, "data comparison failed; retrying");
            round.failure = Some(format!("{addr}: {error}"));
            Compared::Different
        })
    }

    /// Waits for disk space. Until then, a comparison is useless, and costs the others something.
    async fn wait_for_space(&self) {
        let began = Instant::now();
        while self.replica.is_full() && began.elapsed() < TIMEOUT {
            tokio::time::sleep(BACKOFF_MAX / 2).await;
        }
    }

    /// Waits briefly for the responding nodes to call back, and records which ones did.
    async fn wait_for_calls(&self, round_summary: &mut RoundSummary) {
        let reachability = &self.announcer.reachability;
        reachability.wait_for_calls(&round_summary.unable_to_reach_me().collect()).await;
        for contact in &mut round_summary.answered {
            contact.reaches_me = reachability.is_called_by(contact.id);
        }
    }

    /// Marks this node as joined. Returns whether it counts for quorums from now on.
    async fn complete(&self, generation: u64) -> bool {
        if !self.membership.finish_joining(generation) {
            return false;
        }
        // Peers that were behind may have sent tombstones that the others have dropped.
        self.replica.drop_tombstones().await;
        self.announcer.save().await;
        self.announcer.announce_to_all().await;
        // Writes wait until the clocks were compared. After a timeout, each write reports its own error.
        let deadline = Instant::now() + FIRST_VERSIONS_TIMEOUT;
        if let Err(error) = self.replica.hlc.prepare_before(deadline).await {
            tracing::info!(%error, "clock bound not logged; the first write tries again");
        }
        self.lifecycle.advance(LifecycleStage::Serving);
        true
    }

    fn report(&self, round: &Round, round_summary: &RoundSummary, generation: u64) {
        let me = self.membership.view().me().clone();
        let unable_to_reach_me =
            round_summary.unable_to_reach_me().filter_map(|id| round.answered.get(&id));
        let unable_to_reach_me: Vec<_> =
            unable_to_reach_me.map(|node| node.grpc_addr.as_str()).collect();
        let state = match (round.answered.len(), round_summary.silent_nodes) {
            _ if round_summary.needs_disk_space() => {
                "the disk is full; requests are forwarded to other nodes until there is space"
                    .to_owned()
            }
            _ if !unable_to_reach_me.is_empty() => format!(
                "nodes {} cannot reach this node at {}; check --advertise-addr",
                unable_to_reach_me.join(", "),
                me.grpc_addr
            ),
            (0, _) => "no node answered".to_owned(),
            (n, 0) => format!("getting the data from {n} nodes"),
            (n, missing) => format!("{n} nodes answered, {missing} others did not"),
        };
        let failure = round.failure.as_ref().map(|why| format!("; {why}")).unwrap_or_default();
        let joins = me.phase == Phase::Joining;
        let why = format!("{}: {state}{failure}", if joins { JOINING } else { COMPARING });
        tracing::warn!(reason = why, "not ready yet, trying again");
        self.lifecycle.advance(if !joins {
            LifecycleStage::CatchingUp(why)
        } else if round_summary.needs_disk_space() {
            LifecycleStage::Relaying { why, generation }
        } else {
            LifecycleStage::Joining(why)
        });
    }
}
