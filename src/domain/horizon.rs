//! When tombstones may be dropped: the evidence for a *horizon*.
//!
//! A node is certified at a horizon when it holds every existing entry with a timestamp up to there. If
//! another entry that old arrives later, it belongs to a removed key, and the node refuses it (the *fence*).
//! So the tombstones up to the horizon are no longer needed, and the node drops them.
//!
//! The evidence consists of one comparison with each member that found no difference. All of them must
//! be later than the last entry that arrived here late, because a member that was compared before may
//! lack that entry.
//!
//! The time since the machine started decides what came first, because the node clock may be corrected in between.
//!
//! This module does not decide who asks whom, or what a node does that finds itself behind.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Liveness, MemberView, NodeId, Phase, Timestamp};

/// An entry that is older than this on arrival, in nanoseconds, is late. A write takes less time to reach a
/// member that is up.
pub const LATE_NS: u64 = 10_000_000_000;

/// A comparison with a member that found no difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MatchingComparison {
    /// The generation of the member that was compared.
    pub generation: u64,
    /// When the comparison began, as uptime of the machine.
    pub began: Duration,
    /// The same moment on the node clock.
    pub time: Timestamp,
}

/// A horizon that may be proposed, and its evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// Every counted member holds every entry with a timestamp up to here.
    pub horizon: Timestamp,
    /// When the oldest of the comparisons began, as uptime. A member that received a late entry since then
    /// must not accept the proposal.
    pub since: Duration,
    /// The counted members, with the generations that were compared.
    pub members: BTreeMap<NodeId, u64>,
}

/// What a node knows about which members hold the same data.
#[derive(Debug, Clone, Default)]
pub struct Evidence {
    rounds: BTreeMap<NodeId, MatchingComparison>,
    disturbed: Option<Duration>,
}

impl Evidence {
    /// A comparison with a member found no difference.
    pub fn record(&mut self, member: NodeId, round: MatchingComparison) {
        self.rounds.insert(member, round);
    }

    /// An entry arrived here late, at this uptime or before.
    pub fn invalidate_comparisons(&mut self, at: Duration) {
        self.disturbed = self.disturbed.max(Some(at));
    }

    /// The comparison with this generation of a member, if it is later than all late entries.
    fn round(&self, member: NodeId, generation: u64) -> Option<&MatchingComparison> {
        let round = self.rounds.get(&member).filter(|round| round.generation == generation);
        round.filter(|round| Some(round.began) > self.disturbed)
    }

    /// The horizon that may be proposed now. It lies at least `grace_ns` in the past. `None` if a comparison
    /// with one of these members is missing.
    pub fn propose(
        &self,
        uptime: Duration,
        now: Timestamp,
        grace_ns: u64,
        members: &BTreeMap<NodeId, u64>,
    ) -> Option<Proposal> {
        let (mut since, mut oldest) = (uptime, now);
        for (member, generation) in members {
            let round = self.round(*member, *generation)?;
            (since, oldest) = (since.min(round.began), oldest.min(round.time));
        }
        // The clock may have been ahead at that time.
        let age = u64::try_from(uptime.saturating_sub(since).as_nanos()).unwrap_or(u64::MAX);
        let compared = oldest.as_nanos().min(now.as_nanos().saturating_sub(age));
        let equal_through = compared.saturating_sub(LATE_NS);
        let horizon = now.as_nanos().saturating_sub(grace_ns).min(equal_through);
        let horizon = Timestamp::from_nanos(horizon);
        (horizon > Timestamp::ZERO).then(|| Proposal { horizon, since, members: members.clone() })
    }
}

/// The members that must hold everything up to a horizon, with their generations; `None` while this is not
/// known. Members that have been down for too long (`given_up`) are left out if a
/// majority is up. They join again when they are back.
pub fn counted(
    view: &MemberView,
    given_up: impl Fn(NodeId) -> bool,
) -> Option<BTreeMap<NodeId, u64>> {
    let (mut counted, mut total) = (BTreeMap::new(), 1);
    for member in view.peers() {
        total += 1;
        let down = view.liveness(member.id) == Liveness::Down;
        match (down, member.phase) {
            (true, _) if given_up(member.id) => {}
            (false, Phase::Joined) => {
                counted.insert(member.id, member.generation);
            }
            _ => return None,
        }
    }
    let nobody_left_out = counted.len() + 1 == total;
    let majority = (counted.len() + 1) * 2 > total;
    (view.me().phase == Phase::Joined && (nobody_left_out || majority)).then_some(counted)
}

/// Whether so many members are up that they could drop tombstones without the others.
pub fn has_majority_up(view: &MemberView) -> bool {
    let down = view.peers().filter(|member| view.liveness(member.id) == Liveness::Down).count();
    down * 2 <= view.peers().count()
}

/// Whether this node is the one that proposes: the joined member with the smallest id among those that are up.
/// If two nodes believe so at once, it does no harm.
pub fn is_proposer(view: &MemberView) -> bool {
    let up = |id| view.liveness(id) == Liveness::Alive;
    let mut before = view.peers().filter(|m| m.phase == Phase::Joined && m.id < view.me().id);
    view.me().phase == Phase::Joined && !before.any(|member| up(member.id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::Member;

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

    /// Every sequence of six events with up to three members. A proposal exists exactly if every member was
    /// compared in its present generation after the last late arrival. It does not reach beyond the oldest of
    /// these comparisons.
    #[test]
    fn a_horizon_rests_on_a_comparison_with_everybody_after_the_last_late_arrival() {
        for others in 0..=3_u64 {
            let mut events = vec![Event::Late];
            for member in 1..=others {
                events.extend([Event::Equal(member), Event::Restart(member)]);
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
                assert_eq!(proposal.map(|p| p.horizon), expected);
            }
        }
    }

    #[test]
    fn a_horizon_stays_behind_the_grace_and_is_never_the_beginning_of_time() {
        let nobody = BTreeMap::new();
        let now = |seconds| (up(seconds), at(seconds));
        let horizon = |seconds| {
            let (uptime, now) = now(seconds);
            Evidence::default().propose(uptime, now, GRACE, &nobody).map(|p| p.horizon)
        };
        assert_eq!(horizon(1_000), Some(at(900)));
        assert_eq!(horizon(100), None);
        assert_eq!(horizon(5), None);
    }

    #[test]
    fn a_late_arrival_in_the_moment_of_a_comparison_counts_as_after_it() {
        let mut evidence = Evidence::default();
        evidence.record(id(2), equal(1, 1_000));
        evidence.invalidate_comparisons(up(1_000));
        evidence.invalidate_comparisons(up(999));
        assert_eq!(evidence.propose(up(2_000), at(2_000), GRACE, &[(id(2), 1)].into()), None);
    }

    /// The clock is corrected between the comparison and the proposal, which is ten seconds later.
    #[test]
    fn a_corrected_clock_moves_no_horizon_beyond_what_was_compared() {
        let mut evidence = Evidence::default();
        evidence.record(id(2), equal(1, 1_000));
        for (now, horizon) in [(1_010, 990), (5_000, 990), (900, 880)] {
            let proposal = evidence.propose(up(1_010), at(now), 0, &[(id(2), 1)].into());
            assert_eq!(proposal.map(|p| p.horizon), Some(at(horizon)));
        }
    }

    fn view(others: &[(Phase, Liveness)]) -> MemberView {
        let member = |n: u64, phase| Member {
            id: id(n),
            generation: 1,
            phase,
            grpc_addr: format!("10.0.0.{n}:1"),
            http_addr: format!("10.0.0.{n}:2"),
        };
        let mut view = MemberView::new(member(5, Phase::Joined));
        for (n, (phase, liveness)) in (10..).zip(others) {
            view.merge(member(n, *phase));
            view.set_liveness(id(n), 1, *liveness);
        }
        view
    }

    /// Every combination of phases and liveness of three other members.
    #[test]
    fn everybody_counts_but_those_that_left_or_are_given_up_while_a_majority_is_up() {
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
                    for given_up in [false, true] {
                        let others = [*a, *b, *c];
                        let members: Vec<_> =
                            others.iter().filter(|(phase, _)| *phase != Phase::Left).collect();
                        let up = members.iter().filter(|(_, l)| *l != Liveness::Down).count();
                        let blocked = members.iter().any(|(phase, liveness)| {
                            if *liveness == Liveness::Down {
                                !given_up
                            } else {
                                *phase == Phase::Joining
                            }
                        });
                        let majority = (up + 1) * 2 > members.len() + 1;
                        let counted = counted(&view(&others), |_| given_up).map(|c| c.len());
                        let expected = (!blocked && majority).then_some(up);
                        assert_eq!(counted, expected, "{i} {j} {others:?} {given_up}");
                    }
                }
            }
        }
    }

    #[test]
    fn the_joined_member_with_the_smallest_id_that_is_up_proposes() {
        let mut me = view(&[(Phase::Joined, Liveness::Alive)]);
        assert!(is_proposer(&me));
        let smaller = Member { id: id(1), ..me.me().clone() };
        me.merge(smaller.clone());
        assert!(is_proposer(&me), "the smaller one is down");
        me.set_liveness(id(1), 1, Liveness::Alive);
        assert!(!is_proposer(&me));
        me.enter(Phase::Joining);
        assert!(!is_proposer(&me));
    }
}
