//! Whether a node can be stopped now without harm, as a value.
//!
//! "Stopped" means gracefully: the node says that it leaves, and quorums are computed from one member less.
//! An operator who restarts one node after the other has to know three things. Does another member have
//! everything that this node has? Does anybody still need something from it? Are there enough members without
//! it? When in doubt, the answer is no. The next comparison, a few seconds later, may turn it into yes.

use std::fmt;

use super::layout::{Layout, Shard};
use super::{MemberState, NodeId, Phase, QuorumSpec};

/// What a node knows when it is asked whether it may stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopCheck {
    /// The other members, including those that have left.
    pub others: Vec<StopCheckMember>,
    /// The configured read quorum.
    pub read_quorum: QuorumSpec,
    /// The configured write quorum.
    pub write_quorum: QuorumSpec,
}

/// Another member, as seen by the node that is to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StopCheckMember {
    /// Its id.
    pub id: NodeId,
    /// Its phase.
    pub phase: Phase,
    /// Its state in one word.
    pub state: MemberState,
    /// The number of keys that it missed and that this node keeps as hints.
    pub hints: u64,
    /// Whether its data was equal when the two last compared, and it has missed nothing since.
    pub in_sync: bool,
}

/// A reason not to stop a node now. Displayed as a sentence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopRisk {
    /// There is no other member. Nothing is lost, because the data is in the log. But nobody serves it until
    /// the node is back.
    Alone,
    /// No other member that is up is known to have everything that this node has.
    LastCopy,
    /// This node keeps hints for a member that missed writes. They are in memory only.
    Hints {
        /// The member that missed them.
        member: NodeId,
        /// The number of keys.
        count: u64,
    },
    /// A member is getting its data, perhaps from this node.
    Joining {
        /// The member.
        member: NodeId,
    },
    /// A member that is up is not known to have the same data.
    NotInSync {
        /// The member.
        member: NodeId,
    },
    /// Too few other owners of some partitions are up and in sync.
    Partitions {
        /// How many partitions.
        count: usize,
    },
    /// Partitions move to or from this node.
    Moving,
    /// Too few members would be up for a configured quorum.
    Quorum {
        /// Whether it is the read or the write quorum.
        of: QuorumKind,
        /// The quorum as configured.
        spec: QuorumSpec,
        /// The number of members that it needs.
        needed: u32,
        /// The number of joined members that would be up.
        up: usize,
    },
}

/// What a quorum is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuorumKind {
    /// Reads.
    Read,
    /// Writes.
    Write,
}

impl StopCheck {
    /// The further reasons of a node in a partitioned cluster. It stays an owner, so its quorums do not shrink.
    pub fn shard_risks(&self, layout: &Layout, me: NodeId) -> Vec<StopRisk> {
        let is_short = |shard: &&Shard| {
            let up =
                self.others.iter().filter(|it| it.in_sync && shard.owners.contains(&it.id)).count();
            let is_met = |quorum: QuorumSpec| quorum.among(shard.owners.len()).is_met_by(up);
            shard.owners.contains(&me) && !(is_met(self.read_quorum) && is_met(self.write_quorum))
        };
        let count = layout.shards().values().filter(is_short).map(|it| it.partitions.len()).sum();
        let is_moving = layout
            .moves()
            .iter()
            .any(|it| layout.is_owner(me, it.from) || layout.is_owner(me, it.to));
        let short = (count > 0).then_some(StopRisk::Partitions { count });
        short.into_iter().chain(is_moving.then_some(StopRisk::Moving)).collect()
    }

    /// All reasons not to stop. Empty if a stop is safe.
    pub fn risks(&self) -> Vec<StopRisk> {
        let members: Vec<_> = self.others.iter().filter(|m| m.phase != Phase::Left).collect();
        if members.is_empty() {
            return vec![StopRisk::Alone];
        }
        let mut risks = Vec::new();
        if !members.iter().any(|m| m.state == MemberState::Alive && m.in_sync) {
            risks.push(StopRisk::LastCopy);
        }
        for witness in &members {
            let (member, count) = (witness.id, witness.hints);
            risks.extend(match witness.state {
                _ if count > 0 => Some(StopRisk::Hints { member, count }),
                MemberState::Joining => Some(StopRisk::Joining { member }),
                MemberState::Alive if !witness.in_sync => Some(StopRisk::NotInSync { member }),
                _ => None,
            });
        }
        let joined = members.iter().filter(|m| m.phase == Phase::Joined).count();
        let up = members.iter().filter(|m| m.state == MemberState::Alive).count();
        for (of, spec) in
            [(QuorumKind::Read, self.read_quorum), (QuorumKind::Write, self.write_quorum)]
        {
            let required = spec.among(joined);
            if !required.is_met_by(up) {
                risks.push(StopRisk::Quorum { of, spec, needed: required.get(), up });
            }
        }
        risks
    }
}

impl fmt::Display for StopRisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Alone => f.write_str(
                "This is the only member: its data stays on disk, but is unavailable until the node is back.",
            ),
            Self::LastCopy => f.write_str(
                "No other member is up and in sync with this node. If it stops, its newest writes may be unavailable until it is back.",
            ),
            Self::Hints { member, count } => write!(
                f,
                "Member {member} still lacks {count} {} that this node keeps for it. If this node stops, the member gets its missing data later, from other members.",
                if *count == 1 { "write" } else { "writes" }
            ),
            Self::Joining { member } => {
                write!(f, "Member {member} is joining and may be copying its data from this node. If this node stops, that takes longer.")
            }
            Self::NotInSync { member } => write!(
                f,
                "Member {member} is up but may not have the same data as this node. If this node stops, clients may read older values there."
            ),
            Self::Partitions { count } => write!(f, "Too few other owners of {count} partitions are up and in sync. If this node stops, requests for their keys may fail."),
Self::Moving => f.write_str("Partitions are moving to or from this node. If it stops, that takes longer."),
Self::Quorum { of, spec, needed, up } => {
                let kind = match of {
                    QuorumKind::Read => "read",
                    QuorumKind::Write => "write",
                };
                write!(
                    f,
                    "The {kind} quorum ({spec}) needs {needed} members, but only {up} would be up."
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAJORITY: QuorumSpec = QuorumSpec::Majority;

    /// Every state in which a member can be seen.
    fn every_witness() -> Vec<StopCheckMember> {
        let mut all = Vec::new();
        for (phase, state) in [
            (Phase::Joining, MemberState::Joining),
            (Phase::Joining, MemberState::Down),
            (Phase::Joined, MemberState::Alive),
            (Phase::Joined, MemberState::Suspect),
            (Phase::Joined, MemberState::Down),
            (Phase::Left, MemberState::Left),
        ] {
            for hints in [0, 3] {
                for in_sync in [false, true] {
                    // A member that missed something, or is not up, is never in sync.
                    if !in_sync || state == MemberState::Alive && hints == 0 {
                        let id = NodeId::new(all.len() as u64);
                        all.push(StopCheckMember { id, phase, state, hints, in_sync });
                    }
                }
            }
        }
        all
    }

    fn check(others: &[StopCheckMember], quorum: QuorumSpec) -> StopCheck {
        StopCheck { others: others.to_vec(), read_quorum: QuorumSpec::ONE, write_quorum: quorum }
    }

    /// A stop is safe exactly if somebody has everything, nobody lacks anything that is here, and the quorums
    /// hold. This is counted independently for every combination of up to three others.
    #[test]
    fn every_combination_of_others_is_judged_right() {
        let all = every_witness();
        let mut combinations: Vec<Vec<StopCheckMember>> = vec![Vec::new()];
        for length in 0..3 {
            let longer: Vec<_> = combinations
                .iter()
                .filter(|c| c.len() == length)
                .flat_map(|c| all.iter().map(|w| [c.as_slice(), &[*w]].concat()))
                .collect();
            combinations.extend(longer);
        }
        for others in combinations {
            for quorum in [QuorumSpec::ONE, MAJORITY, QuorumSpec::All, "2".parse().unwrap()] {
                let risks = check(&others, quorum).risks();
                let here: Vec<_> = others.iter().filter(|m| m.phase != Phase::Left).collect();
                let up = here.iter().filter(|m| m.state == MemberState::Alive).count();
                let joined = here.iter().filter(|m| m.phase == Phase::Joined).count();
                let needed = match quorum {
                    QuorumSpec::Count(n) => n.get() as usize,
                    QuorumSpec::Majority => joined / 2 + 1,
                    QuorumSpec::All => joined.max(1),
                };
                let safe = here.iter().any(|m| m.in_sync)
                    && here.iter().all(|m| m.hints == 0)
                    && here.iter().all(|m| m.state != MemberState::Joining)
                    && here.iter().all(|m| m.state != MemberState::Alive || m.in_sync)
                    && up >= needed.max(1);
                assert_eq!(risks.is_empty(), safe, "{others:?} {quorum}: {risks:?}");
                assert_eq!(risks.contains(&StopRisk::Alone), here.is_empty());
                let hints = risks.iter().filter(|r| matches!(r, StopRisk::Hints { .. })).count();
                assert_eq!(hints, here.iter().filter(|m| m.hints > 0).count());
            }
        }
    }

    fn alive(id: u64) -> StopCheckMember {
        StopCheckMember {
            id: NodeId::new(id),
            phase: Phase::Joined,
            state: MemberState::Alive,
            hints: 0,
            in_sync: true,
        }
    }

    #[test]
    fn one_of_three_equal_nodes_may_stop_and_then_one_of_two() {
        assert_eq!(check(&[alive(2), alive(3)], MAJORITY).risks(), []);
        let left = StopCheckMember { phase: Phase::Left, state: MemberState::Left, ..alive(3) };
        assert_eq!(check(&[alive(2), left], MAJORITY).risks(), []);
    }

    #[test]
    fn with_one_of_three_down_the_majority_of_those_left_would_be_missed() {
        let down = StopCheckMember { state: MemberState::Down, in_sync: false, ..alive(3) };
        let (of, spec) = (QuorumKind::Write, MAJORITY);
        let risks = check(&[alive(2), down], MAJORITY).risks();
        assert_eq!(risks, [StopRisk::Quorum { of, spec, needed: 2, up: 1 }]);
    }

    #[test]
    fn risks_are_sentences_that_name_who_and_how_many() {
        let member = NodeId::new(0xab);
        let (of, spec) = (QuorumKind::Read, MAJORITY);
        for (risk, words) in [
            (StopRisk::Alone, vec!["only member"]),
            (StopRisk::LastCopy, vec!["No other member"]),
            (StopRisk::Hints { member, count: 7 }, vec!["7 writes", "00000000000000ab"]),
            (StopRisk::Joining { member }, vec!["joining", "00000000000000ab"]),
            (StopRisk::NotInSync { member }, vec!["same data", "00000000000000ab"]),
            (StopRisk::Quorum { of, spec, needed: 2, up: 1 }, vec!["read", "majority", "2", "1"]),
        ] {
            let text = risk.to_string();
            assert!(text.ends_with('.') && words.iter().all(|word| text.contains(word)), "{text}");
        }
    }
}
