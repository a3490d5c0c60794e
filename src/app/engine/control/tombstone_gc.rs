//! `TombstoneGc`: makes all nodes drop old tombstones, together.
//!
//! One node proposes: the joined node with the smallest id among those that are up. It compares its data with all
//! others. If this proves that every node has all entries up to a GC watermark (`domain/replication/gc_watermark.rs`), it asks each
//! node to certify itself there. Once one of them has done so, it certifies itself. Failed steps are retried a
//! moment later. A node that stays behind rejoins by itself.
//!
//! While memory is short, tombstones get no grace period. If they fill the memory, a node that is down is marked
//! for a full resync after `min_absence`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lally_domain::{
    ClusterView, LATE_NS, Liveness, NodeId, Pressure, Proposal, Timestamp, counted, is_proposer,
};
use lally_ports::{Certification, Clock, NotCertified, Peer, PeerTransport};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use crate::peers::membership::Membership;
use crate::repair::anti_entropy::{AntiEntropy, Compared, DifferenceCheck};
use crate::router::shards::Shards;
use crate::storage::replica::Replica;

use super::memory_guard::MemoryGuard;

/// The longest time between two proposals.
const INTERVAL_MAX: Duration = Duration::from_secs(600);

/// How often memory is checked. Also the minimum time between two proposals to other nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A proposal scans all keys on each node. So the next one waits one second per this many entries, unless memory
/// is short.
const ENTRIES_PER_SECOND: u64 = 100_000;

/// The tombstone grace period while memory is short. Nodes reject a GC watermark that is more recent than
/// [`LATE_NS`] ago by their own clocks.
const SHORT_GRACE: Duration = Duration::from_nanos(LATE_NS + 500_000_000);

/// How long a peer must have been in sync before a proposal. Before that, it may still receive old entries from
/// others. It would then refuse to certify itself, and have to rejoin.
const EQUAL_FOR: Duration = Duration::from_secs(15);

/// How long a node may be down before tombstones that are kept for it are reported.
const REPORT_AFTER: Duration = Duration::from_secs(300);

/// How long a node may take to certify itself and drop its tombstones. If it takes longer, it accepts the next request meanwhile.
const FENCE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct TombstoneGc {
    pub(crate) membership: Arc<Membership>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) transport: Arc<dyn PeerTransport>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) grace: Duration,
    pub(crate) min_absence: Duration,
    pub(crate) max_absence: Duration,
    pub(crate) guard: Arc<MemoryGuard>,
    pub(crate) shards: Arc<Shards>,
}

/// What is remembered from one proposal to the next.
#[derive(Default)]
struct Progress {
    /// Since when nodes have been down.
    down_since: BTreeMap<NodeId, Instant>,
    /// The down peers that are marked for a full resync, and so are not waited for.
    needs_resync: BTreeSet<NodeId>,
    /// Since when nodes have had the same data, in this generation.
    equal_since: BTreeMap<(NodeId, u64), Instant>,
    /// The last proposal, if this node or a peer has not accepted it. With the generation of this node at that time.
    last: Option<(Proposal, u64)>,
    /// The absent peers that block dropping tombstones, as last logged.
    missing: Vec<NodeId>,
}

impl TombstoneGc {
    /// Makes proposals for as long as the node runs.
    pub(crate) async fn run(self, random_seed: u64) {
        let mut random = StdRng::seed_from_u64(random_seed);
        let interval = (self.grace / 10).min(INTERVAL_MAX);
        let (mut progress, mut due) = (Progress::default(), Instant::now() + interval);
        loop {
            let pause = interval.min(CHECK_INTERVAL).mul_f64(random.random_range(0.75..1.25));
            if self.is_alone() {
                timeout(pause, self.guard.short.notified()).await.ok();
            } else {
                sleep(pause).await;
            }
            progress.note_absences(&self.membership.view());
            // Also if another node proposes by now. That one cannot finish it.
            if let Some((last, generation)) = progress.last.take() {
                progress.last = self.execute_proposal(last, generation).await;
            }
            self.shards.report_garbage().await;
            let elsewhere = self.shards.garbage_elsewhere().unwrap_or(Pressure::None);
            let (began, pressure) = (Instant::now(), self.guard.shared().pressure().max(elsewhere));
            if pressure >= Pressure::Short && self.is_alone() {
                self.collect_alone().await;
            } else if pressure >= Pressure::Short || began >= due {
                self.collect(&mut progress, pressure).await;
                let stats = self.replica.store().stats();
                let seconds = (stats.keys + stats.parts + stats.tombstones) / ENTRIES_PER_SECOND;
                due = began + interval.max(Duration::from_secs(seconds)).min(INTERVAL_MAX);
            }
        }
    }

    /// Whether this node is the only node of its cluster. False if it is merely cut off from its peers.
    fn is_alone(&self) -> bool {
        let view = self.membership.view();
        view.has_joined()
            && view.peers().next().is_none()
            && self.membership.is_complete()
            && self.membership.layout().shards().len() == 1
    }

    /// Drops all tombstones. No other node can have a write in flight.
    async fn collect_alone(&self) {
        let (began, before) = (Instant::now(), self.guard.own().garbage);
        let (gc_watermark, since) = (self.clock.now(), self.clock.uptime());
        // Writes that were stamped before would be refused.
        if timeout(FENCE_TIMEOUT, self.replica.settled()).await.is_ok() && self.is_alone() {
            let gc_watermark = Timestamp::from_nanos(gc_watermark.as_nanos().saturating_sub(1));
            if let Err(error) = self.replica.certify(gc_watermark, since).await {
                tracing::warn!(%error, "tombstones not dropped");
            }
        }
        if self.guard.own().garbage > before / 4 * 3 {
            // Most of the garbage is keys that expired a moment ago.
            sleep(began.elapsed() * 4 + CHECK_INTERVAL / 10).await;
        }
    }

    async fn collect(&self, progress: &mut Progress, pressure: Pressure) {
        let view = self.membership.view();
        if !is_proposer(&view) {
            return;
        }
        let is_crowded = pressure >= Pressure::Crowded;
        self.report_missing(
            &view,
            progress,
            if is_crowded { self.min_absence.min(REPORT_AFTER) } else { REPORT_AFTER },
        );
        let Some(membership) = self.counted(&view, progress, pressure) else { return };
        let grace =
            if pressure >= Pressure::Short { self.grace.min(SHORT_GRACE) } else { self.grace };
        // Nodes are compared before the first tombstones come, so that these need not wait for `EQUAL_FOR`.
        let is_known = |(id, generation): (&NodeId, &u64)| {
            progress.equal_since.contains_key(&(*id, *generation))
        };
        if !self.is_collection_worthwhile(grace, pressure) && membership.iter().all(is_known) {
            return;
        }
        let mut is_too_early = false;
        for node in view.peers().filter(|node| membership.contains_key(&node.id)) {
            match self.anti_entropy.reconcile(&Peer::from(node), DifferenceCheck::Twice).await {
                Ok(Compared::Equal) => {
                    let same = progress.equal_since.entry((node.id, node.generation));
                    is_too_early |= same.or_insert_with(Instant::now).elapsed() < EQUAL_FOR;
                }
                other => {
                    progress.equal_since.remove(&(node.id, node.generation));
                    tracing::debug!(peer = %node.id, ?other, "node is not in sync; keeping tombstones");
                    return;
                }
            }
        }
        if is_too_early
            || !self.membership.is_complete()
            || !self.is_collection_worthwhile(grace, pressure)
        {
            return;
        }
        let evidence = self.anti_entropy.evidence();
        let (uptime, now) = (self.clock.uptime(), self.clock.now());
        let proposal = evidence.propose(uptime, now, nanos(grace), &membership);
        // There is none if a node has restarted since it was compared.
        let Some(proposal) =
            proposal.filter(|p| self.advances_gc_watermark_enough(p.gc_watermark, grace))
        else {
            return;
        };
        if self.shards.are_owners_equal(&proposal).await {
            progress.last = self.execute_proposal(proposal, view.me().generation).await;
        }
    }

    /// Warns about nodes that are away and may have writes that no other node has.
    fn report_missing(&self, view: &ClusterView, progress: &mut Progress, away_for: Duration) {
        let has_left = |id| view.peers().all(|node| node.id != id);
        let is_away = |id: &NodeId| {
            let is_long = |since: &Instant| since.elapsed() > away_for;
            has_left(*id) || progress.down_since.get(id).is_some_and(is_long)
        };
        let missing: Vec<_> = self.membership.uncompared().into_iter().filter(is_away).collect();
        for id in missing.iter().filter(|id| !progress.missing.contains(id)) {
            tracing::warn!(
                peer = %id,
                "tombstones are kept until this node is back, because it may have writes that no other node has; if it is lost, forget it"
            );
        }
        progress.missing = missing;
    }

    /// The peers that must have all entries, with their generations. `None` while waiting for one of them.
    fn counted(
        &self,
        view: &ClusterView,
        progress: &mut Progress,
        pressure: Pressure,
    ) -> Option<BTreeMap<NodeId, u64>> {
        let timeout = if pressure >= Pressure::Crowded {
            self.min_absence.min(self.max_absence)
        } else {
            self.max_absence
        };
        // A node that may have writes missing from a majority is never marked for a full resync.
        let is_overdue = |id| {
            self.membership.is_complete()
                && progress.down_since.get(&id).is_some_and(|at| at.elapsed() > timeout)
        };
        let nodes = counted(view, |id| progress.needs_resync.contains(&id) || is_overdue(id))?;
        for node in view.peers().filter(|it| !nodes.contains_key(&it.id)) {
            if progress.needs_resync.insert(node.id) {
                tracing::warn!(
                    peer = %node.id,
                    addr = %node.grpc_addr,
                    down_for = ?timeout,
                    "no longer waiting for this node to drop tombstones; it will join again, and values that only it has go to its quarantine"
                );
            }
        }
        Some(nodes)
    }

    fn is_collection_worthwhile(&self, grace: Duration, pressure: Pressure) -> bool {
        let newest = self.clock.now().as_nanos().saturating_sub(nanos(grace));
        (pressure >= Pressure::Short
            || self.replica.store().stats().tombstones > 0
            || self.shards.garbage_elsewhere().is_some())
            && self.advances_gc_watermark_enough(Timestamp::from_nanos(newest), grace)
    }

    fn advances_gc_watermark_enough(&self, gc_watermark: Timestamp, grace: Duration) -> bool {
        gc_watermark.nanos_after(self.replica.gc_watermark()) >= (nanos(grace) / 20).max(1)
    }

    /// Certifies the nodes of a proposal, and then this node. Returns the proposal if a step should be retried.
    /// A proposal is only valid in the generation of this node in which it was made.
    async fn execute_proposal(
        &self,
        proposal: Proposal,
        own_generation: u64,
    ) -> Option<(Proposal, u64)> {
        let (view, gc_watermark) = (self.membership.view(), proposal.gc_watermark);
        let age = self.clock.uptime().saturating_sub(proposal.since);
        let asking = proposal.nodes.iter().map(async |(&id, &generation)| {
            if self.membership.peer_states().gc_watermark_of(id) >= gc_watermark {
                return Some(true);
            }
            // It is not the one that was compared if it has restarted.
            let peer = Peer::from(view.get(id).filter(|it| it.generation == generation)?);
            if view.liveness(id) == Liveness::Down {
                return Some(false);
            }
            let certification = Certification { gc_watermark, generation, age };
            let certified = self.transport.fence(&peer, certification, FENCE_TIMEOUT).await;
            if let Err(error) = &certified {
                tracing::warn!(peer = %id, %error, "node did not drop its tombstones; retrying later");
            }
            Some(certified.is_ok())
        });
        let accepted = join_all(asking).await;
        let mut is_open = accepted.contains(&Some(false));
        // If this node were the only one to go ahead, all others would have to join again.
        let may_follow = accepted.is_empty() || accepted.contains(&Some(true));
        if self.membership.view().me().generation != own_generation {
            return None;
        }
        if may_follow && self.replica.gc_watermark() < gc_watermark {
            match self.replica.certify(gc_watermark, proposal.since).await {
                Ok(()) => self.membership.reannounce(),
                Err(error) => {
                    tracing::warn!(%error, "tombstones not dropped");
                    is_open |= error != NotCertified::LateEntry;
                }
            }
        }
        is_open.then_some((proposal, own_generation))
    }
}

impl Progress {
    fn note_absences(&mut self, view: &ClusterView) {
        self.equal_since.retain(|(id, generation), _| {
            view.liveness(*id) != Liveness::Down
                && view.get(*id).is_some_and(|node| node.generation == *generation)
        });
        self.down_since.retain(|id, _| view.liveness(*id) == Liveness::Down);
        self.needs_resync.retain(|id| self.down_since.contains_key(id));
        for node in view.peers().filter(|m| view.liveness(m.id) == Liveness::Down) {
            self.down_since.entry(node.id).or_insert_with(Instant::now);
        }
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
