//! How a node enters its cluster or comes back, decided from what it remembers and who answers.
//!
//! The rules protect one promise: a node that counts for quorums has every write that a quorum acknowledged
//! while the node did not count.
//!
//! - A node that did *not count* for a while, because it is new or was stopped gracefully, first compares
//!   its data with the nodes it can reach.
//! - A node that crashed never stopped counting. It serves the data in its log at once.
//! - A newcomer needs half of the nodes: a majority that acknowledged a write has a node in every such
//!   half. A node that lost its data counts itself among the nodes, and others that lost theirs, because
//!   they may have been part of that majority.
//!
//! A cluster must always be able to start. A node that used to be in the cluster continues alone if no peer
//! answers. When only newcomers meet, and no node is missing, the one with the smallest id founds the cluster.
//!
//! No node is complete before the others can reach it at the address that it advertises. Otherwise they would
//! count on acknowledgements that they cannot get.

use crate::{NodeId, Phase};

/// What happened to the data in the log since the node last ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalData {
    /// The log is the one this node wrote.
    All,
    /// The log was set aside, and the node begins empty.
    None,
    /// Another log was put in its place.
    Replaced,
    /// Records are missing from the log, because it was damaged and repaired.
    Incomplete,
}

/// How a node starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// The node is the first of a cluster. It counts for quorums at once.
    Bootstrap,
    /// The node is new, and has no data that counts. It joins before it serves, however long that takes.
    Join,
    /// The node was in the cluster, but lost some or all of its data. It joins like a new node, but the writes that
    /// it once acknowledged are missing.
    Rejoin,
    /// The node was in the cluster before, and has its data. It compares its data with all peers that answer, then
    /// serves.
    Return,
    /// The node was interrupted while it was in the cluster. It serves at once, and catches up.
    Resume,
}

impl Start {
    /// Decides how to start. `last_phase` is the phase that the node had reached when it last ran, or `None`
    /// if it never did. `knows_others` says whether it knows any address to join.
    pub fn decide(last_phase: Option<Phase>, data: LocalData, knows_others: bool) -> Self {
        let was_member = matches!(last_phase, Some(Phase::Joined | Phase::Left));
        match (was_member, data) {
            (true, LocalData::All) if last_phase == Some(Phase::Joined) => Self::Resume,
            (true, LocalData::All | LocalData::Replaced) => Self::Return,
            _ if !knows_others => Self::Bootstrap,
            (true, LocalData::None | LocalData::Incomplete) => Self::Rejoin,
            (false, _) => Self::Join,
        }
    }

    /// The phase that the node announces first.
    pub const fn first_phase(self) -> Phase {
        match self {
            Self::Bootstrap | Self::Resume => Phase::Joined,
            Self::Join | Self::Rejoin | Self::Return => Phase::Joining,
        }
    }

    /// The phase to save until the node has joined, whatever it announces meanwhile; `None` if it has joined at
    /// once. A node that returns with its data may continue alone the next time, too.
    pub const fn saved_phase_until_joined(self) -> Option<Phase> {
        match self {
            Self::Bootstrap | Self::Resume => None,
            Self::Return => Some(Phase::Left),
            Self::Join | Self::Rejoin => Some(Phase::Joining),
        }
    }

    /// Whether the node may serve without data that peers hold, if its disk has no space for it. A node that counts
    /// for quorums may: it was missing this data before. A node that returns must not count without the writes that
    /// were acknowledged while it was away. But if no peer counts, it may, because otherwise no node would serve.
    fn may_miss_data(self, round: &RoundSummary) -> bool {
        let any_joined = round.answered.iter().any(|contact| contact.phase == Phase::Joined);
        match self {
            Self::Resume => true,
            Self::Return => round.wait_timed_out && !any_joined,
            Self::Bootstrap | Self::Join | Self::Rejoin => false,
        }
    }

    /// Whether the node has joined and has caught up, after a round of announcements.
    pub fn is_complete(self, me: NodeId, round: &RoundSummary) -> bool {
        self == Self::Bootstrap || (self.has_the_data(me, round) && round.is_reached())
    }

    /// Whether this node has the data of one of its shards. `others` is the number of other owners, `joined` the
    /// number of joined owners that it has compared its data with, and `missing` the number of owners still missing.
    pub fn has_shard(self, others: usize, joined: usize, missing: usize) -> bool {
        let lost = usize::from(self == Self::Rejoin);
        matches!(self, Self::Bootstrap | Self::Resume)
            || missing == 0
            || joined >= (others + lost).div_ceil(2)
    }

    fn has_the_data(self, me: NodeId, round: &RoundSummary) -> bool {
        let answered = &round.answered;
        let may_miss = self.may_miss_data(round);
        let all_compared =
            answered.iter().all(|contact| contact.compared || (contact.no_space && may_miss));
        match self {
            Self::Bootstrap => true,
            Self::Resume => all_compared,
            Self::Return => {
                let only_departed_are_silent = round.silent_nodes == round.silent_departed;
                all_compared && (only_departed_are_silent || round.wait_timed_out)
            }
            Self::Join | Self::Rejoin => {
                let joined: Vec<_> =
                    answered.iter().filter(|contact| contact.phase == Phase::Joined).collect();
                if joined.is_empty() {
                    let all_answered = round.silent_nodes == 0 && round.silent_addrs == 0;
                    let smallest = answered.iter().all(|contact| me < contact.id);
                    return all_answered && all_compared && smallest;
                }
                let lost = usize::from(self == Self::Rejoin || round.replaces_a_member);
                let nodes = joined.len() + round.silent_nodes + round.others_lost + lost;
                // If no node is missing, there is no more data to get.
                let enough = joined.len() >= nodes.div_ceil(2) || round.silent_nodes == 0;
                joined.iter().all(|contact| contact.compared) && enough
            }
        }
    }
}

impl RoundSummary {
    /// Whether a joined node has data for which this node has no disk space.
    pub fn needs_disk_space(&self) -> bool {
        self.answered.iter().any(|contact| contact.phase == Phase::Joined && contact.no_space)
    }
}

/// The result of a round of announcements to every address that the node knows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RoundSummary {
    /// The nodes that answered.
    pub answered: Vec<Contact>,
    /// The number of nodes that did not answer. These are joined nodes, joining ones, which may have joined
    /// by now, and those that had left before this node stopped, which may be back.
    pub silent_nodes: usize,
    /// How many of them had left before. A node that returns with its data does not wait for these.
    pub silent_departed: usize,
    /// The number of addresses that did not answer, including those of known peers.
    pub silent_addrs: usize,
    /// The number of nodes that may have lost their data like this node: those that answered and are
    /// joining again, and those at whose address another node answered.
    pub others_lost: usize,
    /// Whether this node has the address of a node with another id, whose data is lost.
    pub replaces_a_member: bool,
    /// Whether this node has waited long enough for nodes that do not answer.
    pub wait_timed_out: bool,
}

impl RoundSummary {
    /// The peers that must be able to connect to this node: the joined peers that answered or, if there are none, all
    /// that answered.
    fn callers(&self) -> impl Iterator<Item = &Contact> {
        let any_joined = self.answered.iter().any(|contact| contact.phase == Phase::Joined);
        self.answered.iter().filter(move |c| c.phase == Phase::Joined || !any_joined)
    }

    /// The peers that should be able to connect to this node, but cannot.
    pub fn unable_to_reach_me(&self) -> impl Iterator<Item = NodeId> {
        self.callers().filter(|contact| !contact.reaches_me).map(|contact| contact.id)
    }

    /// Whether enough nodes reach this node. At first, all that answered must reach it. After a while, half
    /// of them are enough: the fault may lie with one of the others, not with this node.
    fn is_reached(&self) -> bool {
        let (all, missing) = (self.callers().count(), self.unable_to_reach_me().count());
        missing == 0 || (self.wait_timed_out && 2 * missing <= all)
    }
}

/// A node that answered in a round of announcements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contact {
    /// Its id.
    pub id: NodeId,
    /// The phase that it announces.
    pub phase: Phase,
    /// Whether this node has compared its data with the peer, and holds everything that the peer holds.
    pub compared: bool,
    /// Whether it holds data for which this node has no disk space.
    pub no_space: bool,
    /// Whether it has called this node at the address that this node advertises.
    pub reaches_me: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contact(id: u64, phase: Phase, compared: bool) -> Contact {
        Contact { id: NodeId::new(id), phase, compared, no_space: false, reaches_me: true }
    }

    const ME: NodeId = NodeId::new(5);

    #[test]
    fn new_node_bootstraps_without_seeds_and_joins_with_seeds() {
        assert_eq!(Start::decide(None, LocalData::All, false), Start::Bootstrap);
        assert_eq!(Start::decide(None, LocalData::All, true), Start::Join);
    }

    #[test]
    fn a_node_that_never_finished_joining_joins() {
        assert_eq!(Start::decide(Some(Phase::Joining), LocalData::All, true), Start::Join);
    }

    #[test]
    fn a_crashed_node_resumes_and_one_that_left_returns() {
        assert_eq!(Start::decide(Some(Phase::Joined), LocalData::All, true), Start::Resume);
        assert_eq!(Start::decide(Some(Phase::Left), LocalData::All, true), Start::Return);
    }

    #[test]
    fn node_that_lost_data_starts_like_new_node() {
        for lost in [LocalData::None, LocalData::Incomplete] {
            for last in [Phase::Joined, Phase::Left] {
                assert_eq!(Start::decide(Some(last), lost, true), Start::Rejoin);
                assert_eq!(Start::decide(Some(last), lost, false), Start::Bootstrap);
            }
            assert_eq!(Start::decide(Some(Phase::Joining), lost, true), Start::Join);
            assert_eq!(Start::decide(None, lost, false), Start::Bootstrap);
        }
    }

    #[test]
    fn node_with_replaced_log_compares_before_it_counts() {
        assert_eq!(Start::decide(Some(Phase::Joined), LocalData::Replaced, true), Start::Return);
        assert_eq!(Start::decide(None, LocalData::Replaced, false), Start::Bootstrap);
        assert_eq!(Start::decide(None, LocalData::Replaced, true), Start::Join);
    }

    #[test]
    fn new_and_returning_nodes_announce_joining_phase() {
        assert_eq!(Start::Join.first_phase(), Phase::Joining);
        assert_eq!(Start::Return.first_phase(), Phase::Joining);
        assert_eq!(Start::Resume.first_phase(), Phase::Joined);
    }

    fn round(answered: &[Contact]) -> RoundSummary {
        RoundSummary { answered: answered.to_vec(), ..RoundSummary::default() }
    }

    fn with_silent_nodes(answered: &[Contact], silent: usize) -> RoundSummary {
        RoundSummary { silent_nodes: silent, silent_addrs: silent, ..round(answered) }
    }

    #[test]
    fn new_node_waits_for_joined_peer_without_timeout() {
        for start in [Start::Join, Start::Rejoin] {
            let silence = RoundSummary { silent_addrs: 1, wait_timed_out: true, ..round(&[]) };
            assert!(!start.is_complete(ME, &silence));
            assert!(!start.is_complete(ME, &round(&[contact(9, Phase::Joined, false)])));
            assert!(start.is_complete(ME, &round(&[contact(9, Phase::Joined, true)])));
        }
    }

    #[test]
    fn new_node_ignores_other_new_nodes_if_joined_peer_answers() {
        let answered = [contact(9, Phase::Joined, true), contact(1, Phase::Joining, false)];
        assert!(Start::Join.is_complete(ME, &round(&answered)));
    }

    #[test]
    fn new_node_with_smallest_id_founds_cluster_if_none_is_missing() {
        let alone = [contact(9, Phase::Joining, true)];
        assert!(Start::Join.is_complete(ME, &round(&alone)));
        assert!(!Start::Join.is_complete(ME, &round(&[contact(1, Phase::Joining, true)])));
        let somebody_missing = RoundSummary { silent_addrs: 1, ..round(&alone) };
        assert!(!Start::Join.is_complete(ME, &somebody_missing));
        assert!(!Start::Join.is_complete(ME, &with_silent_nodes(&alone, 1)));
    }

    #[test]
    fn node_whose_only_seed_is_itself_founds_cluster() {
        assert!(Start::Join.is_complete(ME, &round(&[])));
    }

    #[test]
    fn a_newcomer_needs_half_of_the_nodes() {
        let one = [contact(9, Phase::Joined, true)];
        let two = [contact(8, Phase::Joined, true), contact(9, Phase::Joined, true)];
        for (answered, silent, enough) in [
            (&one[..], 0, true),
            (&one[..], 1, true),
            (&one[..], 2, false),
            (&two[..], 1, true),
            (&two[..], 2, true),
            (&two[..], 3, false),
        ] {
            let round = with_silent_nodes(answered, silent);
            assert_eq!(Start::Join.is_complete(ME, &round), enough, "{round:?}");
        }
    }

    /// Every majority of the nodes that may have acknowledged a write, including the lost ones, contains a
    /// node whose data was compared. Or there is no other node.
    #[test]
    fn rejoining_node_compares_with_a_node_of_every_majority() {
        for joined in 1..=6usize {
            for silent in 0..=6usize {
                for others_lost in 0..=3usize {
                    let mut answered: Vec<_> =
                        (0..joined).map(|i| contact(9 + i as u64, Phase::Joined, true)).collect();
                    answered.extend((0..others_lost as u64).map(|i| Contact {
                        id: NodeId::new(90 + i),
                        phase: Phase::Joining,
                        ..contact(0, Phase::Joining, false)
                    }));
                    let round =
                        RoundSummary { others_lost, ..with_silent_nodes(&answered, silent) };
                    let by_address = RoundSummary { replaces_a_member: true, ..round.clone() };
                    let enough = Start::Rejoin.is_complete(ME, &round);
                    assert_eq!(Start::Join.is_complete(ME, &by_address), enough);
                    let lost = others_lost + 1;
                    let majority = (joined + silent + lost) / 2 + 1;
                    assert_eq!(enough, silent == 0 || silent + lost < majority, "{round:?}");
                }
            }
        }
    }

    #[test]
    fn crashed_node_needs_comparison_only_with_peers_that_answer() {
        assert!(Start::Resume.is_complete(ME, &with_silent_nodes(&[], 2)));
        for phase in [Phase::Joined, Phase::Joining] {
            assert!(!Start::Resume.is_complete(ME, &round(&[contact(9, phase, false)])));
        }
        assert!(Start::Resume.is_complete(ME, &round(&[contact(9, Phase::Joined, true)])));
    }

    /// Every kind of start, with a node that has joined or not, before and after the time to wait for others.
    #[test]
    fn full_disk_blocks_joining_node_but_not_resuming_node() {
        for phase in [Phase::Joined, Phase::Joining] {
            let full = Contact { no_space: true, ..contact(9, phase, false) };
            for wait_timed_out in [false, true] {
                let round = RoundSummary { wait_timed_out, ..round(&[full]) };
                assert_eq!(round.needs_disk_space(), phase == Phase::Joined);
                assert!(Start::Resume.is_complete(ME, &round));
                let no_node_serves = phase == Phase::Joining && wait_timed_out;
                assert_eq!(Start::Return.is_complete(ME, &round), no_node_serves);
                for start in [Start::Join, Start::Rejoin] {
                    assert!(!start.is_complete(ME, &round));
                }
            }
        }
    }

    #[test]
    fn returning_node_waits_for_silent_peers_until_timeout() {
        assert!(Start::Return.is_complete(ME, &round(&[])));
        let silence = with_silent_nodes(&[], 1);
        assert!(!Start::Return.is_complete(ME, &silence));
        let long = RoundSummary { wait_timed_out: true, ..silence };
        assert!(Start::Return.is_complete(ME, &long));
        let uncompared = RoundSummary { answered: vec![contact(9, Phase::Joined, false)], ..long };
        assert!(!Start::Return.is_complete(ME, &uncompared));
    }

    #[test]
    fn returning_node_does_not_wait_for_peers_that_left_earlier() {
        let departed = RoundSummary { silent_departed: 2, ..with_silent_nodes(&[], 2) };
        assert!(Start::Return.is_complete(ME, &departed));
        let one_stayed = RoundSummary { silent_departed: 1, ..departed.clone() };
        assert!(!Start::Return.is_complete(ME, &one_stayed));
        // A newcomer does wait for them, because they may have data that the others are missing.
        let departed = RoundSummary { answered: vec![contact(9, Phase::Joined, true)], ..departed };
        assert!(!Start::Join.is_complete(ME, &departed));
    }

    /// Every number of joined nodes and newcomers that answered, and of those that reach this node.
    #[test]
    fn a_node_is_complete_only_once_the_others_reach_it() {
        let unreached = |contact: Contact| Contact { reaches_me: false, ..contact };
        for start in [Start::Join, Start::Rejoin, Start::Return, Start::Resume] {
            for (joined, joining) in (0..=5usize).flat_map(|n| (0..=2usize).map(move |m| (n, m))) {
                let of = |phase, from: u64, n: usize| {
                    (0..n as u64).map(move |i| contact(from + i, phase, true))
                };
                let (nodes, newcomers) =
                    (of(Phase::Joined, 10, joined), of(Phase::Joining, 20, joining));
                let all: Vec<_> = nodes.chain(newcomers).collect();
                let relevant = if joined > 0 { joined } else { joining };
                for reaching in 0..=relevant {
                    let answered = all.iter().enumerate();
                    let answered =
                        answered.map(|(i, c)| if i < reaching { *c } else { unreached(*c) });
                    let soon = round(&answered.collect::<Vec<_>>());
                    let later = RoundSummary { wait_timed_out: true, ..soon.clone() };
                    assert_eq!(start.is_complete(ME, &soon), reaching == relevant, "{soon:?}");
                    let half = 2 * reaching >= relevant;
                    assert_eq!(start.is_complete(ME, &later), half, "{later:?}");
                }
            }
        }
    }
}
