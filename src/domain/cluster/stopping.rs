//! Whether a node can be stopped now without harm, as a value.
//!
//! "Stopped" means gracefully: the node says that it leaves, and quorums are computed from one node less.
//! An operator who restarts one node after the other has to know three things. Does a peer have everything
//! that this node has? Does any peer still need something from it? Are there enough nodes without it? When in
//! doubt, the answer is no. The next comparison, a few seconds later, may turn it into yes.

use std::fmt;

use crate::layout::{Layout, ShardSpec};
use crate::{NodeId, NodeState, Phase, QuorumSpec};

/// What a node knows when it is asked whether it may stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopCheck {
    /// The other nodes, including those that have left.
    pub others: Vec<StopCheckNode>,
    /// The configured read quorum.
    pub read_quorum: QuorumSpec,
    /// The configured write quorum.
    pub write_quorum: QuorumSpec,
}

/// Another node, as seen by the node that is to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StopCheckNode {
    /// Its id.
    pub id: NodeId,
    /// Its phase.
    pub phase: Phase,
    /// Its state in one word.
    pub state: NodeState,
    /// The number of keys that it missed and that this node keeps as hints.
    pub hints: u64,
    /// Whether its data was equal when the two last compared, and it has missed nothing since.
    pub in_sync: bool,
}

/// A reason not to stop a node now. Displayed as a sentence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopRisk {
    /// There is no other node. Nothing is lost, because the data is in the log. But it is unavailable until the node
    /// is back.
    Alone,
    /// No other node that is up is known to have everything that this node has.
    LastCopy,
    /// This node keeps hints for a node that missed writes. They are in memory only.
    Hints {
        /// The node that missed them.
        node: NodeId,
        /// The number of keys.
        count: u64,
    },
    /// A node is getting its data, perhaps from this node.
    Joining {
        /// The node.
        node: NodeId,
    },
    /// A node that is up is not known to have the same data.
    NotInSync {
        /// The node.
        node: NodeId,
    },
    /// Too few other owners of some partitions are up and in sync.
    Partitions {
        /// How many partitions.
        count: usize,
    },
    /// Partitions move to or from this node.
    Moving,
    /// Too few nodes would be up for a configured quorum.
    Quorum {
        /// Whether it is the read or the write quorum.
        of: QuorumKind,
        /// The quorum as configured.
        spec: QuorumSpec,
        /// The number of nodes that it needs.
        needed: u32,
        /// The number of joined nodes that would be up.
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
    /// The additional reasons not to stop a node in a partitioned cluster. It stays an owner, so its quorums do not
    /// shrink.
    pub fn shard_risks(&self, layout: &Layout, me: NodeId) -> Vec<StopRisk> {
        let is_short = |shard: &&ShardSpec| {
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
        let nodes: Vec<_> = self.others.iter().filter(|m| m.phase != Phase::Left).collect();
        if nodes.is_empty() {
            return vec![StopRisk::Alone];
        }
        let mut risks = Vec::new();
        if !nodes.iter().any(|m| m.state == NodeState::Alive && m.in_sync) {
            risks.push(StopRisk::LastCopy);
        }
        for witness in &nodes {
            let (node, count) = (witness.id, witness.hints);
            risks.extend(match witness.state {
                _ if count > 0 => Some(StopRisk::Hints { node, count }),
                NodeState::Joining => Some(StopRisk::Joining { node }),
                NodeState::Alive if !witness.in_sync => Some(StopRisk::NotInSync { node }),
                _ => None,
            });
        }
        let joined = nodes.iter().filter(|m| m.phase == Phase::Joined).count();
        let up = nodes.iter().filter(|m| m.state == NodeState::Alive).count();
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
                "This is the only node: its data stays on disk, but is unavailable until the node is back.",
            ),
            Self::LastCopy => f.write_str(
                "No other node is up and in sync with this node. If it stops, its newest writes may be unavailable until it is back.",
            ),
            Self::Hints { node, count } => write!(
                f,
                "Node {node} is still missing {count} {} that this node keeps for it. If this node stops, the node gets its missing data later, from other nodes.",
                if *count == 1 { "write" } else { "writes" }
            ),
            Self::Joining { node } => {
                write!(f, "Node {node} is joining and may be copying its data from this node. If this node stops, that takes longer.")
            }
            Self::NotInSync { node } => write!(
                f,
                "Node {node} is up but may not have the same data as this node. If this node stops, clients may read older values there."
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
                    "The {kind} quorum ({spec}) needs {needed} nodes, but only {up} would be up."
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAJORITY: QuorumSpec = QuorumSpec::Majority;

    /// Every state in which a node can be seen.
    fn every_witness() -> Vec<StopCheckNode> {
        let mut all = Vec::new();
        for (phase, state) in [
            (Phase::Joining, NodeState::Joining),
            (Phase::Joining, NodeState::Down),
            (Phase::Joined, NodeState::Alive),
            (Phase::Joined, NodeState::Suspect),
            (Phase::Joined, NodeState::Down),
            (Phase::Left, NodeState::Left),
        ] {
            for hints in [0, 3] {
                for in_sync in [false, true] {
                    // A node that missed something, or is not up, is never in sync.
                    if !in_sync || state == NodeState::Alive && hints == 0 {
                        let id = NodeId::new(all.len() as u64);
                        all.push(StopCheckNode { id, phase, state, hints, in_sync });
                    }
                }
            }
        }
        all
    }

    fn check(others: &[StopCheckNode], quorum: QuorumSpec) -> StopCheck {
        StopCheck { others: others.to_vec(), read_quorum: QuorumSpec::ONE, write_quorum: quorum }
    }

    /// A stop is safe exactly if some peer has everything, no peer is missing anything that is here, and the quorums
    /// hold. This is counted independently for every combination of up to three peers.
    #[test]
    fn stop_check_is_correct_for_all_peer_states() {
        let all = every_witness();
        let mut combinations: Vec<Vec<StopCheckNode>> = vec![Vec::new()];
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
                let up = here.iter().filter(|m| m.state == NodeState::Alive).count();
                let joined = here.iter().filter(|m| m.phase == Phase::Joined).count();
                let needed = match quorum {
                    QuorumSpec::Count(n) => n.get() as usize,
                    QuorumSpec::Majority => joined / 2 + 1,
                    QuorumSpec::All => joined.max(1),
                };
                let safe = here.iter().any(|m| m.in_sync)
                    && here.iter().all(|m| m.hints == 0)
                    && here.iter().all(|m| m.state != NodeState::Joining)
                    && here.iter().all(|m| m.state != NodeState::Alive || m.in_sync)
                    && up >= needed.max(1);
                assert_eq!(risks.is_empty(), safe, "{others:?} {quorum}: {risks:?}");
                assert_eq!(risks.contains(&StopRisk::Alone), here.is_empty());
                let hints = risks.iter().filter(|r| matches!(r, StopRisk::Hints { .. })).count();
                assert_eq!(hints, here.iter().filter(|m| m.hints > 0).count());
            }
        }
    }

    fn alive(id: u64) -> StopCheckNode {
        StopCheckNode {
            id: NodeId::new(id),
            phase: Phase::Joined,
            state: NodeState::Alive,
            hints: 0,
            in_sync: true,
        }
    }

    #[test]
    fn stop_is_safe_with_two_or_one_synced_peers() {
        assert_eq!(check(&[alive(2), alive(3)], MAJORITY).risks(), []);
        let left = StopCheckNode { phase: Phase::Left, state: NodeState::Left, ..alive(3) };
        assert_eq!(check(&[alive(2), left], MAJORITY).risks(), []);
    }

    #[test]
    fn stop_with_one_of_three_nodes_down_risks_quorum() {
        let down = StopCheckNode { state: NodeState::Down, in_sync: false, ..alive(3) };
        let (of, spec) = (QuorumKind::Write, MAJORITY);
        let risks = check(&[alive(2), down], MAJORITY).risks();
        assert_eq!(risks, [StopRisk::Quorum { of, spec, needed: 2, up: 1 }]);
    }

    #[test]
    fn risk_messages_name_node_and_counts() {
        let node = NodeId::new(0xab);
        let (of, spec) = (QuorumKind::Read, MAJORITY);
        for (risk, words) in [
            (StopRisk::Alone, vec!["only node"]),
            (StopRisk::LastCopy, vec!["No other node"]),
            (StopRisk::Hints { node, count: 7 }, vec!["7 writes", "00000000000000ab"]),
            (StopRisk::Joining { node }, vec!["joining", "00000000000000ab"]),
            (StopRisk::NotInSync { node }, vec!["same data", "00000000000000ab"]),
            (StopRisk::Quorum { of, spec, needed: 2, up: 1 }, vec!["read", "majority", "2", "1"]),
        ] {
            let text = risk.to_string();
            assert!(text.ends_with('.') && words.iter().all(|word| text.contains(word)), "{text}");
        }
    }
}
