//! When tombstones may be dropped: the evidence for a *GC watermark*.
//!
//! A node is certified at a GC watermark when it holds every existing entry with a timestamp up to there. If
//! another entry that old arrives later, it belongs to a removed key, and the node refuses it (the *fence*).
//! So the tombstones up to the GC watermark are no longer needed, and the node drops them.
//!
//! The evidence consists of one comparison with each node that found no difference. All of them must
//! be later than the last entry that arrived here late, because a node that was compared before may
//! be missing that entry.
//!
//! The time since the machine started decides what came first, because the node clock may be corrected in between.
//!
//! This module does not decide which node sends the requests, or what a node does when it finds that it is behind.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{ClusterView, Liveness, NodeId, Phase, Timestamp};

/// An entry that is older than this on arrival, in nanoseconds, is late. A write takes less time to reach a
/// node that is up.
pub const LATE_NS: u64 = 10_000_000_000;

/// A comparison with a node that found no difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MatchingComparison {
    /// The generation of the node that was compared.
    pub generation: u64,
    /// When the comparison began, as uptime of the machine.
    pub began: Duration,
    /// The same moment on the node clock.
    pub time: Timestamp,
}

/// A GC watermark that may be proposed, and its evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// Every counted node holds every entry with a timestamp up to here.
    pub gc_watermark: Timestamp,
    /// When the oldest of the comparisons began, as uptime. A node that received a late entry since then
    /// must not accept the proposal.
    pub since: Duration,
    /// The counted nodes, with the generations that were compared.
    pub nodes: BTreeMap<NodeId, u64>,
}

/// The comparisons that have shown which peers hold the same data as this node.
#[derive(Debug, Clone, Default)]
pub struct Evidence {
    rounds: BTreeMap<NodeId, MatchingComparison>,
    last_late_arrival: Option<Duration>,
}

impl Evidence {
    /// Records that a comparison with a peer found no difference.
    pub fn record(&mut self, node: NodeId, round: MatchingComparison) {
        self.rounds.insert(node, round);
    }

    /// Invalidates the comparisons that began up to this uptime, because an entry has arrived late.
    pub fn invalidate_comparisons(&mut self, at: Duration) {
        self.last_late_arrival = self.last_late_arrival.max(Some(at));
    }

    /// The comparison with this generation of a node, if it is later than all late entries.
    fn round(&self, node: NodeId, generation: u64) -> Option<&MatchingComparison> {
        let round = self.rounds.get(&node).filter(|round| round.generation == generation);
        round.filter(|round| Some(round.began) > self.last_late_arrival)
    }

    /// The GC watermark that may be proposed now. It lies at least `grace_ns` in the past. `None` if a comparison
    /// with one of these nodes is missing.
    pub fn propose(
        &self,
        uptime: Duration,
        now: Timestamp,
        grace_ns: u64,
        nodes: &BTreeMap<NodeId, u64>,
    ) -> Option<Proposal> {
        let (mut since, mut oldest) = (uptime, now);
        for (node, generation) in nodes {
            let round = self.round(*node, *generation)?;
            (since, oldest) = (since.min(round.began), oldest.min(round.time));
        }
        // The clock may have been ahead at that time.
        let age = u64::try_from(uptime.saturating_sub(since).as_nanos()).unwrap_or(u64::MAX);
        let compared = oldest.as_nanos().min(now.as_nanos().saturating_sub(age));
        let equal_through = compared.saturating_sub(LATE_NS);
        let gc_watermark = now.as_nanos().saturating_sub(grace_ns).min(equal_through);
        let gc_watermark = Timestamp::from_nanos(gc_watermark);
        (gc_watermark > Timestamp::ZERO).then(|| Proposal {
            gc_watermark,
            since,
            nodes: nodes.clone(),
        })
    }
}

/// The peers that must hold everything up to a GC watermark, with their generations. `None` while this is not
/// known. Peers that have been down for too long and need a full resync are left out if a majority is
/// up. They join again when they are back.
pub fn counted(
    view: &ClusterView,
    needs_resync: impl Fn(NodeId) -> bool,
) -> Option<BTreeMap<NodeId, u64>> {
    let (mut counted, mut total) = (BTreeMap::new(), 1);
    for node in view.peers() {
        total += 1;
        let down = view.liveness(node.id) == Liveness::Down;
        match (down, node.phase) {
            (true, _) if needs_resync(node.id) => {}
            (false, Phase::Joined) => {
                counted.insert(node.id, node.generation);
            }
            _ => return None,
        }
    }
    let is_everyone_counted = counted.len() + 1 == total;
    let majority = (counted.len() + 1) * 2 > total;
    (view.me().phase == Phase::Joined && (is_everyone_counted || majority)).then_some(counted)
}

/// Whether enough nodes are up to drop tombstones without the others.
pub fn has_majority_up(view: &ClusterView) -> bool {
    let down = view.peers().filter(|node| view.liveness(node.id) == Liveness::Down).count();
    down * 2 <= view.peers().count()
}

/// Whether this node proposes the GC watermark: the joined node with the smallest id among those that are up does.
/// If two nodes propose at once, it does no harm.
pub fn is_proposer(view: &ClusterView) -> bool {
    let up = |id| view.liveness(id) == Liveness::Alive;
    let mut before = view.peers().filter(|m| m.phase == Phase::Joined && m.id < view.me().id);
    view.me().phase == Phase::Joined && !before.any(|node| up(node.id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeInfo;

    const SECOND: u64 = 1_000_000_000;
    const GRACE: u64 = 100 * SECOND;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_nanos(seconds * SECOND)
    }

    fn up(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn equal(generation: u64, seconds: u64) -> MatchingComparison {
        MatchingComparison { generation, began: up(seconds), time: at(seconds) }
    }

    fn id(n: u64) -> NodeId {
        NodeId::new(n)
    }

    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Event {
        Equal(u64),
        Restart(u64),
        Late,
    }

    /// Every sequence of six events with up to three nodes. A proposal exists exactly if every node was
    /// compared in its present generation after the last late arrival. It does not reach beyond the oldest of
    /// these comparisons.
    #[test]
    fn proposal_needs_comparison_with_all_peers_after_last_late_entry() {
        for others in 0..=3_u64 {
            let mut events = vec![Event::Late];
            for node in 1..=others {
                events.extend([Event::Equal(node), Event::Restart(node)]);
            }
            let count = events.len().pow(6);
            for mut choice in 0..count {
                let (mut evidence, mut generations) = (Evidence::default(), BTreeMap::new());
                let mut compared: BTreeMap<u64, u64> = BTreeMap::new();
                generations.extend((1..=others).map(|n| (id(n), 1)));
                for step in 1..=6_u64 {
                    let event = events[choice % events.len()];
                    choice /= events.len();
                    let now = 1_000 + step;
                    match event {
                        Event::Late => {
                            evidence.invalidate_comparisons(up(now));
                            compared.clear();
                        }
                        Event::Restart(n) => {
                            *generations.get_mut(&id(n)).unwrap() += 1;
                            compared.remove(&n);
                        }
                        Event::Equal(n) => {
                            let generation = generations[&id(n)];
                            evidence.record(id(n), equal(generation, now));
                            compared.insert(n, now);
                        }
                    }
                }
                let now = at(1_007);
                let proposal = evidence.propose(up(1_007), now, 5 * SECOND, &generations);
                let expected = (compared.len() as u64 == others).then(|| {
                    let oldest = compared.values().copied().min().unwrap_or(1_007);
                    at((oldest - 10).min(1_002))
                });
                assert_eq!(proposal.map(|p| p.gc_watermark), expected);
            }
        }
    }

    #[test]
    fn gc_watermark_respects_grace_period_and_is_never_zero() {
        let no_peers = BTreeMap::new();
        let now = |seconds| (up(seconds), at(seconds));
        let gc_watermark = |seconds| {
            let (uptime, now) = now(seconds);
            Evidence::default().propose(uptime, now, GRACE, &no_peers).map(|p| p.gc_watermark)
        };
        assert_eq!(gc_watermark(1_000), Some(at(900)));
        assert_eq!(gc_watermark(100), None);
        assert_eq!(gc_watermark(5), None);
    }

    #[test]
    fn late_entry_invalidates_simultaneous_comparison() {
        let mut evidence = Evidence::default();
        evidence.record(id(2), equal(1, 1_000));
        evidence.invalidate_comparisons(up(1_000));
        evidence.invalidate_comparisons(up(999));
        assert_eq!(evidence.propose(up(2_000), at(2_000), GRACE, &[(id(2), 1)].into()), None);
    }

    /// The clock is corrected between the comparison and the proposal, which is ten seconds later.
    #[test]
    fn clock_correction_does_not_move_gc_watermark_past_comparison() {
        let mut evidence = Evidence::default();
        evidence.record(id(2), equal(1, 1_000));
        for (now, gc_watermark) in [(1_010, 990), (5_000, 990), (900, 880)] {
            let proposal = evidence.propose(up(1_010), at(now), 0, &[(id(2), 1)].into());
            assert_eq!(proposal.map(|p| p.gc_watermark), Some(at(gc_watermark)));
        }
    }

    fn view(others: &[(Phase, Liveness)]) -> ClusterView {
        let node_info = |n: u64, phase| NodeInfo {
            id: id(n),
            generation: 1,
            phase,
            grpc_addr: format!("10.0.0.{n}:1"),
            http_addr: format!("10.0.0.{n}:2"),
        };
        let mut view = ClusterView::new(node_info(5, Phase::Joined));
        for (n, (phase, liveness)) in (10..).zip(others) {
            view.merge(node_info(n, *phase));
            view.set_liveness(id(n), 1, *liveness);
        }
        view
    }

    /// Every combination of phases and liveness of three other nodes.
    #[test]
    fn peers_count_unless_left_or_marked_for_resync_with_majority_up() {
        let phases = [Phase::Joining, Phase::Joined, Phase::Left];
        let states = [Liveness::Alive, Liveness::Suspect, Liveness::Down];
        let mut all = Vec::new();
        for phase in phases {
            for liveness in states {
                all.push((phase, liveness));
            }
        }
        for (i, a) in all.iter().enumerate() {
            for (j, b) in all.iter().enumerate() {
                for c in &all {
                    for needs_resync in [false, true] {
                        let others = [*a, *b, *c];
                        let nodes: Vec<_> =
                            others.iter().filter(|(phase, _)| *phase != Phase::Left).collect();
                        let up = nodes.iter().filter(|(_, l)| *l != Liveness::Down).count();
                        let blocked = nodes.iter().any(|(phase, liveness)| {
                            if *liveness == Liveness::Down {
                                !needs_resync
                            } else {
                                *phase == Phase::Joining
                            }
                        });
                        let majority = (up + 1) * 2 > nodes.len() + 1;
                        let counted = counted(&view(&others), |_| needs_resync).map(|c| c.len());
                        let expected = (!blocked && majority).then_some(up);
                        assert_eq!(counted, expected, "{i} {j} {others:?} {needs_resync}");
                    }
                }
            }
        }
    }

    #[test]
    fn the_joined_node_with_the_smallest_id_that_is_up_proposes() {
        let mut me = view(&[(Phase::Joined, Liveness::Alive)]);
        assert!(is_proposer(&me));
        let smaller = NodeInfo { id: id(1), ..me.me().clone() };
        me.merge(smaller.clone());
        assert!(is_proposer(&me), "the smaller one is down");
        me.set_liveness(id(1), 1, Liveness::Alive);
        assert!(!is_proposer(&me));
        me.enter(Phase::Joining);
        assert!(!is_proposer(&me));
    }
}
