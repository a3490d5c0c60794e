//! `TombstoneGc`: makes all members drop old tombstones, together.
//!
//! One member proposes: the joined member with the smallest id among those that are up. It compares itself
//! with all others. If this proves that everybody holds everything up to a horizon (`domain/horizon.rs`), it
//! asks each member to certify itself there, and then certifies itself. A member that does not answer is
//! asked again next time. A member that stays behind joins again by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::app::membership::members::Members;
use crate::app::replica::replica::Replica;
use crate::domain::{Liveness, MemberView, NodeId, Proposal, counted, is_proposer};
use crate::ports::{Certification, Clock, Peer, PeerTransport};

use super::anti_entropy::{AntiEntropy, Compared, DifferenceCheck};

/// The longest time between two proposals.
const INTERVAL_MAX: Duration = Duration::from_secs(600);

/// How long a member must have had the same data. Before that, it may still receive old entries from others. It would
/// refuse to certify itself then, and have to join again.
const EQUAL_FOR: Duration = Duration::from_secs(15);

/// How long a member may be down before tombstones that are kept for it are reported.
const REPORT_AFTER: Duration = Duration::from_secs(300);

/// How long a member may take to certify itself. It writes to its log and scans its keys.
const FENCE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct TombstoneGc {
    pub(crate) members: Arc<Members>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) transport: Arc<dyn PeerTransport>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) grace: Duration,
    pub(crate) max_absence: Duration,
}

/// What is remembered from one proposal to the next.
#[derive(Default)]
struct Memory {
    /// Since when members have been down.
    down_since: BTreeMap<NodeId, Instant>,
    /// Since when members have had the same data, in this generation.
    equal_since: BTreeMap<(NodeId, u64), Instant>,
    /// The last proposal, if some members have not accepted it.
    last: Option<Proposal>,
    /// The members without which tombstones are kept, as logged last.
    missing: Vec<NodeId>,
}

impl TombstoneGc {
    /// Makes proposals for as long as the node runs.
    pub(crate) async fn run(self, random_seed: u64) {
        let mut random = StdRng::seed_from_u64(random_seed);
        let interval = (self.grace / 10).min(INTERVAL_MAX);
        let mut memory = Memory::default();
        loop {
            tokio::time::sleep(interval.mul_f64(random.random_range(0.75..1.25))).await;
            self.collect(&mut memory).await;
        }
    }

    async fn collect(&self, memory: &mut Memory) {
        let view = self.members.view();
        memory.note_absences(&view);
        if !is_proposer(&view) {
            return;
        }
        if let Some(last) = memory.last.take() {
            memory.last = self.ask(last).await;
        }
        self.report_missing(&view, memory);
        let given_up =
            |id| memory.down_since.get(&id).is_some_and(|at| at.elapsed() > self.max_absence);
        let Some(members) = counted(&view, given_up) else { return };
        if !self.is_worth_it() {
            return;
        }
        let mut is_too_early = false;
        for member in view.peers().filter(|member| members.contains_key(&member.id)) {
            match self.anti_entropy.reconcile(&Peer::from(member), DifferenceCheck::Twice).await {
                Ok(Compared::Equal) => {
                    let same = memory.equal_since.entry((member.id, member.generation));
                    is_too_early |= same.or_insert_with(Instant::now).elapsed() < EQUAL_FOR;
                }
                other => {
                    memory.equal_since.remove(&(member.id, member.generation));
                    tracing::debug!(peer = %member.id, ?other, "member is not in sync; keeping tombstones");
                    return;
                }
            }
        }
        if is_too_early || !self.members.is_complete() {
            return;
        }
        let evidence = self.anti_entropy.evidence();
        let (uptime, now) = (self.clock.uptime(), self.clock.now());
        let proposal = evidence.propose(uptime, now, nanos(self.grace), &members);
        // There is none if a member has restarted since it was compared.
        let Some(proposal) = proposal.filter(|p| self.advances_horizon_enough(p.horizon)) else {
            return;
        };
        memory.last = self.ask(proposal.clone()).await;
        let refused = memory.last.as_ref().map_or(0, |missed| missed.members.len());
        if refused > 0 && refused == proposal.members.len() {
            return;
        }
        match self.replica.certify(proposal.horizon, proposal.since).await {
            Ok(()) => self.members.reannounce(),
            Err(error) => tracing::warn!(%error, "tombstones not dropped"),
        }
    }

    /// Warns about members that are away and may have writes that no other member has.
    fn report_missing(&self, view: &MemberView, memory: &mut Memory) {
        let has_left = |id| view.peers().all(|member| member.id != id);
        let is_away = |id: &NodeId| {
            let is_long = |since: &Instant| since.elapsed() > REPORT_AFTER;
            has_left(*id) || memory.down_since.get(id).is_some_and(is_long)
        };
        let missing: Vec<_> = self.members.uncompared().into_iter().filter(is_away).collect();
        for id in missing.iter().filter(|id| !memory.missing.contains(id)) {
            tracing::warn!(
                peer = %id,
                "tombstones are kept until this member is back, because it may have writes that no other member has; if it is lost, forget it"
            );
        }
        memory.missing = missing;
    }

    fn is_worth_it(&self) -> bool {
        let newest = self.clock.now().as_nanos().saturating_sub(nanos(self.grace));
        self.replica.store().stats().tombstones > 0
            && self.advances_horizon_enough(crate::domain::Timestamp::from_nanos(newest))
    }

    fn advances_horizon_enough(&self, horizon: crate::domain::Timestamp) -> bool {
        horizon.nanos_after(self.replica.horizon()) >= (nanos(self.grace) / 10).max(1)
    }

    /// Asks the members of a proposal to certify themselves. Returns a proposal for those that must be asked again.
    async fn ask(&self, proposal: Proposal) -> Option<Proposal> {
        let view = self.members.view();
        let age = self.clock.uptime().saturating_sub(proposal.since);
        let asked = proposal.members.iter().filter_map(|(id, generation)| {
            let as_compared = |m: &&crate::domain::Member| m.generation == *generation;
            let member = view.get(*id).filter(as_compared)?;
            let behind = self.members.peer_states().horizon_of(*id) < proposal.horizon;
            behind.then(|| (Peer::from(member), *generation))
        });
        let asking = asked.map(|(peer, generation)| async move {
            let horizon = proposal.horizon;
            let certification = Certification { horizon, generation, age };
            let certified = self.transport.fence(&peer, certification, FENCE_TIMEOUT).await;
            if let Err(error) = &certified {
                tracing::warn!(peer = %peer.id, %error, "member did not drop its tombstones; retrying later");
            }
            certified.is_err().then_some(peer.id)
        });
        let missed: BTreeSet<NodeId> = join_all(asking).await.into_iter().flatten().collect();
        let members: BTreeMap<_, _> =
            proposal.members.into_iter().filter(|(id, _)| missed.contains(id)).collect();
        (!members.is_empty()).then_some(Proposal { members, ..proposal })
    }
}

impl Memory {
    fn note_absences(&mut self, view: &MemberView) {
        self.equal_since.retain(|(id, generation), _| {
            view.liveness(*id) != Liveness::Down
                && view.get(*id).is_some_and(|member| member.generation == *generation)
        });
        self.down_since.retain(|id, _| view.liveness(*id) == Liveness::Down);
        for member in view.peers().filter(|m| view.liveness(m.id) == Liveness::Down) {
            self.down_since.entry(member.id).or_insert_with(Instant::now);
        }
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
