//! `TombstoneGc`: makes all members drop old tombstones, together.
//!
//! One member proposes: the joined member with the smallest id among those that are up. It compares itself
//! with all others. If this proves that everybody holds everything up to a horizon (`domain/horizon.rs`), it
//! asks each member to certify itself there. Once one of them has done so, it certifies itself. What has failed is
//! tried again a moment later. A member that stays behind joins again by itself.
//!
//! While memory is short, tombstones get no grace. If they fill it, a member that is down is given up after `min_absence`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use crate::app::layout::shards::Shards;
use crate::app::membership::members::Members;
use crate::app::memory::memory_guard::MemoryGuard;
use crate::app::replica::replica::Replica;
use crate::domain::{
    LATE_NS, Liveness, MemberView, NodeId, Pressure, Proposal, Timestamp, counted, is_proposer,
};
use crate::ports::{Certification, Clock, NotCertified, Peer, PeerTransport};

use super::anti_entropy::{AntiEntropy, Compared, DifferenceCheck};

/// The longest time between two proposals.
const INTERVAL_MAX: Duration = Duration::from_secs(600);

/// How often the memory is looked at, and the least time between two proposals to other members.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A proposal costs a scan of all keys on each member. So the next one waits a second for so many entries, unless memory is short.
const ENTRIES_PER_SECOND: u64 = 100_000;

/// The grace while memory is short. Members refuse a horizon that is later than [`LATE_NS`] ago by their own clocks.
const SHORT_GRACE: Duration = Duration::from_nanos(LATE_NS + 500_000_000);

/// How long a member must have had the same data. Before that, it may still receive old entries from others. It would
/// refuse to certify itself then, and have to join again.
const EQUAL_FOR: Duration = Duration::from_secs(15);

/// How long a member may be down before tombstones that are kept for it are reported.
const REPORT_AFTER: Duration = Duration::from_secs(300);

/// How long a member may take to certify itself and drop its tombstones. If it takes longer, it accepts the next request meanwhile.
const FENCE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct TombstoneGc {
    pub(crate) members: Arc<Members>,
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
    /// Since when members have been down.
    down_since: BTreeMap<NodeId, Instant>,
    /// Those of them that are not waited for.
    given_up: BTreeSet<NodeId>,
    /// Since when members have had the same data, in this generation.
    equal_since: BTreeMap<(NodeId, u64), Instant>,
    /// The last proposal, if this node or a member has not accepted it. With the generation of this node at that time.
    last: Option<(Proposal, u64)>,
    /// The members without which tombstones are kept, as logged last.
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
            progress.note_absences(&self.members.view());
            // Also if another member proposes by now. That one cannot finish it.
            if let Some((last, generation)) = progress.last.take() {
                progress.last = self.carry_out(last, generation).await;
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

    /// Whether this node is a whole cluster. One that is only cut off is not.
    fn is_alone(&self) -> bool {
        let view = self.members.view();
        view.has_joined()
            && view.peers().next().is_none()
            && self.members.is_complete()
            && self.members.layout().shards().len() == 1
    }

    /// Drops all tombstones. No other node can have a write in flight.
    async fn collect_alone(&self) {
        let (began, before) = (Instant::now(), self.guard.own().garbage);
        let (horizon, since) = (self.clock.now(), self.clock.uptime());
        // Writes that were stamped before would be refused.
        if timeout(FENCE_TIMEOUT, self.replica.settled()).await.is_ok() && self.is_alone() {
            let horizon = Timestamp::from_nanos(horizon.as_nanos().saturating_sub(1));
            if let Err(error) = self.replica.certify(horizon, since).await {
                tracing::warn!(%error, "tombstones not dropped");
            }
        }
        if self.guard.own().garbage > before / 4 * 3 {
            // Most of the garbage is keys that expired a moment ago.
            sleep(began.elapsed() * 4 + CHECK_INTERVAL / 10).await;
        }
    }

    async fn collect(&self, progress: &mut Progress, pressure: Pressure) {
        let view = self.members.view();
        if !is_proposer(&view) {
            return;
        }
        let is_crowded = pressure >= Pressure::Crowded;
        self.report_missing(
            &view,
            progress,
            if is_crowded { self.min_absence.min(REPORT_AFTER) } else { REPORT_AFTER },
        );
        let Some(members) = self.counted(&view, progress, pressure) else { return };
        let grace =
            if pressure >= Pressure::Short { self.grace.min(SHORT_GRACE) } else { self.grace };
        // Members are compared before the first tombstones come, so that these need not wait for `EQUAL_FOR`.
        let is_known = |(id, generation): (&NodeId, &u64)| {
            progress.equal_since.contains_key(&(*id, *generation))
        };
        if !self.is_worth_it(grace, pressure) && members.iter().all(is_known) {
            return;
        }
        let mut is_too_early = false;
        for member in view.peers().filter(|member| members.contains_key(&member.id)) {
            match self.anti_entropy.reconcile(&Peer::from(member), DifferenceCheck::Twice).await {
                Ok(Compared::Equal) => {
                    let same = progress.equal_since.entry((member.id, member.generation));
                    is_too_early |= same.or_insert_with(Instant::now).elapsed() < EQUAL_FOR;
                }
                other => {
                    progress.equal_since.remove(&(member.id, member.generation));
                    tracing::debug!(peer = %member.id, ?other, "member is not in sync; keeping tombstones");
                    return;
                }
            }
        }
        if is_too_early || !self.members.is_complete() || !self.is_worth_it(grace, pressure) {
            return;
        }
        let evidence = self.anti_entropy.evidence();
        let (uptime, now) = (self.clock.uptime(), self.clock.now());
        let proposal = evidence.propose(uptime, now, nanos(grace), &members);
        // There is none if a member has restarted since it was compared.
        let Some(proposal) = proposal.filter(|p| self.advances_horizon_enough(p.horizon, grace))
        else {
            return;
        };
        if self.shards.are_owners_equal(&proposal).await {
            progress.last = self.carry_out(proposal, view.me().generation).await;
        }
    }

    /// Warns about members that are away and may have writes that no other member has.
    fn report_missing(&self, view: &MemberView, progress: &mut Progress, away_for: Duration) {
        let has_left = |id| view.peers().all(|member| member.id != id);
        let is_away = |id: &NodeId| {
            let is_long = |since: &Instant| since.elapsed() > away_for;
            has_left(*id) || progress.down_since.get(id).is_some_and(is_long)
        };
        let missing: Vec<_> = self.members.uncompared().into_iter().filter(is_away).collect();
        for id in missing.iter().filter(|id| !progress.missing.contains(id)) {
            tracing::warn!(
                peer = %id,
                "tombstones are kept until this member is back, because it may have writes that no other member has; if it is lost, forget it"
            );
        }
        progress.missing = missing;
    }

    /// The members that must hold everything, with their generations. `None` while one is waited for.
    fn counted(
        &self,
        view: &MemberView,
        progress: &mut Progress,
        pressure: Pressure,
    ) -> Option<BTreeMap<NodeId, u64>> {
        let patience = if pressure >= Pressure::Crowded {
            self.min_absence.min(self.max_absence)
        } else {
            self.max_absence
        };
        // A member that may have writes which a majority lacks is never given up.
        let is_overdue = |id| {
            self.members.is_complete()
                && progress.down_since.get(&id).is_some_and(|at| at.elapsed() > patience)
        };
        let members = counted(view, |id| progress.given_up.contains(&id) || is_overdue(id))?;
        for member in view.peers().filter(|it| !members.contains_key(&it.id)) {
            if progress.given_up.insert(member.id) {
                tracing::warn!(
                    peer = %member.id,
                    addr = %member.grpc_addr,
                    down_for = ?patience,
                    "no longer waiting for this member to drop tombstones; it will join again, and values that only it has go to its quarantine"
                );
            }
        }
        Some(members)
    }

    fn is_worth_it(&self, grace: Duration, pressure: Pressure) -> bool {
        let newest = self.clock.now().as_nanos().saturating_sub(nanos(grace));
        (pressure >= Pressure::Short
            || self.replica.store().stats().tombstones > 0
            || self.shards.garbage_elsewhere().is_some())
            && self.advances_horizon_enough(Timestamp::from_nanos(newest), grace)
    }

    fn advances_horizon_enough(&self, horizon: Timestamp, grace: Duration) -> bool {
        horizon.nanos_after(self.replica.horizon()) >= (nanos(grace) / 20).max(1)
    }

    /// Certifies the members of a proposal, and then this node. Returns the proposal if a part of that is worth another try.
    /// It ends with the generation of this node in which it was made.
    async fn carry_out(&self, proposal: Proposal, own_generation: u64) -> Option<(Proposal, u64)> {
        let (view, horizon) = (self.members.view(), proposal.horizon);
        let age = self.clock.uptime().saturating_sub(proposal.since);
        let asking = proposal.members.iter().map(async |(&id, &generation)| {
            if self.members.peer_states().horizon_of(id) >= horizon {
                return Some(true);
            }
            // It is not the one that was compared if it has restarted.
            let peer = Peer::from(view.get(id).filter(|it| it.generation == generation)?);
            if view.liveness(id) == Liveness::Down {
                return Some(false);
            }
            let certification = Certification { horizon, generation, age };
            let certified = self.transport.fence(&peer, certification, FENCE_TIMEOUT).await;
            if let Err(error) = &certified {
                tracing::warn!(peer = %id, %error, "member did not drop its tombstones; retrying later");
            }
            Some(certified.is_ok())
        });
        let accepted = join_all(asking).await;
        let mut is_open = accepted.contains(&Some(false));
        // If this node were the only one to go ahead, all others would have to join again.
        let may_follow = accepted.is_empty() || accepted.contains(&Some(true));
        if self.members.view().me().generation != own_generation {
            return None;
        }
        if may_follow && self.replica.horizon() < horizon {
            match self.replica.certify(horizon, proposal.since).await {
                Ok(()) => self.members.reannounce(),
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
    fn note_absences(&mut self, view: &MemberView) {
        self.equal_since.retain(|(id, generation), _| {
            view.liveness(*id) != Liveness::Down
                && view.get(*id).is_some_and(|member| member.generation == *generation)
        });
        self.down_since.retain(|id, _| view.liveness(*id) == Liveness::Down);
        self.given_up.retain(|id| self.down_since.contains_key(id));
        for member in view.peers().filter(|m| view.liveness(m.id) == Liveness::Down) {
            self.down_since.entry(member.id).or_insert_with(Instant::now);
        }
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
