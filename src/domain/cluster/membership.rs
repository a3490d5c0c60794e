//! The nodes of a cluster as one node knows them.
//!
//! Two kinds of knowledge are kept apart:
//!
//! * The **record** of a node, [`NodeInfo`], is what the node says about itself: its id, its addresses and
//!   its [`Phase`]. Records spread to every node and merge like entries do: the higher generation wins, then
//!   the later phase. A node raises its generation at every start. So its newest record always wins, in
//!   whatever order records arrive.
//! * The **liveness** of a node is what this node's failure detector believes. It is local, does not change
//!   the membership and is never spread. A node that is down stays in the cluster until it leaves: its hints are
//!   kept, and quorums do not shrink.

use std::collections::BTreeMap;

use crate::{CannotForget, Forgotten, NodeId};

/// How far the generation of a forgotten node is raised above the last one known. A node does not start that often
/// without meeting a peer: it would take one start a second for twelve days. So if the node comes back, its own
/// record is older and is ignored. The reply informs it that its data is no longer trusted
/// ([`RecordChange::LaterGenerationSeen`]). The raised generation is also a multiple of this number, which
/// distinguishes the node from one that left by itself ([`NodeInfo::is_forgotten`]).
pub const FORGOTTEN_AHEAD: u64 = 1 << 20;

/// The phase of a node in its current generation. Later phases win.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    /// Receives every write, but does not have all the data yet. Counts for no quorum.
    Joining,
    /// Has the data and counts for quorums.
    Joined,
    /// Has left. It receives no writes until it comes back with a higher generation.
    Left,
}

/// What the failure detector believes of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Liveness {
    /// The node responds.
    Alive,
    /// Did not answer recently, but may only be slow.
    Suspect,
    /// The node has not responded for so long that requests no longer wait for it.
    Down,
}

/// A node's state as users see it: phase and liveness in one word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeState {
    /// The node is still receiving its data.
    Joining,
    /// The node is up and counts for quorums.
    Alive,
    /// Not known to be up or down.
    Suspect,
    /// The node is unreachable, but still part of the cluster.
    Down,
    /// The node is no longer part of the cluster.
    Left,
}

/// The record of a node: what it says about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    /// Its id, which stays the same as long as the data directory exists.
    pub id: NodeId,
    /// Rises at each start, and each time the node has to join again. The first one is 1.
    pub generation: u64,
    /// Its phase in this generation.
    pub phase: Phase,
    /// `HOST:PORT` where peers reach it.
    pub grpc_addr: String,
    /// `HOST:PORT` where clients reach it.
    pub http_addr: String,
}

impl NodeInfo {
    /// Whether an operator has removed it for good.
    pub const fn is_forgotten(&self) -> bool {
        matches!(self.phase, Phase::Left) && self.generation.is_multiple_of(FORGOTTEN_AHEAD)
    }

    /// Whether both records have the same id and generation, but different addresses.
    pub(crate) fn is_duplicate_of(&self, other: &Self) -> bool {
        (self.id, self.generation) == (other.id, other.generation)
            && self.grpc_addr != other.grpc_addr
    }

    /// Its record after it is forgotten. See [`FORGOTTEN_AHEAD`].
    fn forgotten(&self) -> Self {
        let generation = self.generation.saturating_add(FORGOTTEN_AHEAD);
        let generation = generation.checked_next_multiple_of(FORGOTTEN_AHEAD).unwrap_or(generation);
        Self { generation, phase: Phase::Left, ..self.clone() }
    }

    /// Whether this record replaces `other`, which is about the same node.
    fn replaces(&self, other: &Self) -> bool {
        (self.generation, self.phase) > (other.generation, other.phase)
    }
}

/// How a record changed the view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordChange {
    /// Nothing: it was known already, or out of date.
    Nothing,
    /// A node was unknown here, or came back with a new generation.
    Appeared,
    /// A known node entered another phase.
    Advanced,
    /// Others believe that this node has left, or know it in a later phase than it is in. It must announce
    /// itself with a generation above this one.
    LaterPhaseSeen {
        /// The generation to exceed.
        generation: u64,
    },
    /// Others know a generation of this node that it does not know itself, because its data directory is a
    /// copy of an older state. It must announce itself with a generation above this one, and join again.
    LaterGenerationSeen {
        /// The generation to exceed.
        generation: u64,
    },
}

/// How a node counts for quorums.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QuorumStatus {
    /// Does not count: as far as this node knows, it has never joined.
    New,
    /// Counts: it has joined, or it had joined, lost its data and is joining again.
    Member,
    /// Counts: it had left when this node stopped, but may have come back since.
    MayBeBack,
    /// Does not count: it has left.
    Former,
}

impl QuorumStatus {
    const fn after(self, phase: Phase) -> Self {
        match (self, phase) {
            (_, Phase::Joined) | (Self::MayBeBack, Phase::Joining) => Self::Member,
            (Self::New, _) | (_, Phase::Joining) => self,
            (_, Phase::Left) => Self::Former,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Known {
    pub(crate) record: NodeInfo,
    pub(crate) liveness: Liveness,
    pub(crate) quorum_status: QuorumStatus,
    /// Whether it may have had another address before. This is so if it had one, or if this node did not see it join.
    pub(crate) may_have_moved: bool,
}

impl Known {
    /// A node that was unknown until now. It is down until the failure detector or the node
    /// itself says otherwise.
    fn new(record: NodeInfo) -> Self {
        let quorum_status = match record.phase {
            Phase::Joining => QuorumStatus::New,
            Phase::Joined => QuorumStatus::Member,
            Phase::Left => QuorumStatus::Former,
        };
        let may_have_moved = record.phase == Phase::Joined;
        Self { record, liveness: Liveness::Down, quorum_status, may_have_moved }
    }

    /// Replaces the record with a later one.
    pub(crate) fn replace_record(&mut self, record: NodeInfo) {
        self.quorum_status = self.quorum_status.after(record.phase);
        self.may_have_moved |= self.record.grpc_addr != record.grpc_addr;
        self.record = record;
    }

    const fn counts(&self) -> bool {
        matches!(self.quorum_status, QuorumStatus::Member | QuorumStatus::MayBeBack)
    }
}

/// All nodes that a node knows, including itself.
#[derive(Debug, Clone)]
pub struct ClusterView {
    pub(crate) me: NodeInfo,
    pub(crate) others: BTreeMap<NodeId, Known>,
}

impl ClusterView {
    /// The view of a node that knows only itself.
    pub const fn new(me: NodeInfo) -> Self {
        Self { me, others: BTreeMap::new() }
    }

    /// This node's own record.
    pub const fn me(&self) -> &NodeInfo {
        &self.me
    }

    /// This node enters another phase.
    pub const fn enter(&mut self, phase: Phase) {
        self.me.phase = phase;
    }

    /// Raises this node's generation above one that others know.
    pub const fn rise_above(&mut self, generation: u64) {
        if self.me.generation <= generation {
            self.me.generation = generation.saturating_add(1);
        }
    }

    /// Merges a record in, from any source.
    pub fn merge(&mut self, record: NodeInfo) -> RecordChange {
        if record.id == self.me.id {
            return self.merge_own(&record);
        }
        match self.others.get_mut(&record.id) {
            None => {
                self.others.insert(record.id, Known::new(record));
                RecordChange::Appeared
            }
            Some(known) if record.replaces(&known.record) => {
                let reborn = record.generation > known.record.generation;
                let moved_to =
                    Some(record.grpc_addr.clone()).filter(|to| *to != known.record.grpc_addr);
                known.replace_record(record);
                // A node that had the address before is somewhere else now.
                for other in self.others.values_mut().filter(|other| other.counts()) {
                    other.may_have_moved |= moved_to.as_ref() == Some(&other.record.grpc_addr);
                }
                if reborn { RecordChange::Appeared } else { RecordChange::Advanced }
            }
            Some(_) => RecordChange::Nothing,
        }
    }

    fn merge_own(&self, record: &NodeInfo) -> RecordChange {
        let generation = record.generation;
        if self.me.phase == Phase::Left || generation < self.me.generation {
            RecordChange::Nothing
        } else if generation > self.me.generation || self.me.is_duplicate_of(record) {
            RecordChange::LaterGenerationSeen { generation }
        } else if record.phase > self.me.phase {
            RecordChange::LaterPhaseSeen { generation }
        } else {
            RecordChange::Nothing
        }
    }

    /// Merges a record that a peer has sent about itself, over a connection that the peer opened or answered on.
    /// Also marks the peer as alive.
    pub fn merge_announced(&mut self, record: NodeInfo) -> RecordChange {
        let (id, generation) = (record.id, record.generation);
        let change = self.merge(record);
        self.set_liveness(id, generation, Liveness::Alive);
        change
    }

    /// Forgets the nodes that `found` has replaced, and returns their new records. `found` answered at
    /// its own address. A node with another id that is known at this address, and is down, has lost
    /// its data directory.
    ///
    /// A node is not replaced
    ///
    /// * if `found` may have moved here from another address, with its data;
    /// * if the node is up. It is then somewhere else, and one of the two advertises a wrong address, which
    ///   a person has to correct;
    /// * before `found` has joined. Otherwise quorums would shrink with every lost disk, until a quorum could
    ///   consist of nodes that all missed a write.
    pub fn replace_by(&mut self, found: &NodeInfo) -> Vec<NodeInfo> {
        let mut replaced = Vec::new();
        let may_have_moved =
            |known: &Known| known.may_have_moved || known.record.grpc_addr != found.grpc_addr;
        if found.phase != Phase::Joined || self.others.get(&found.id).is_some_and(may_have_moved) {
            return replaced;
        }
        for known in self.others.values_mut() {
            let lost = known.record.grpc_addr == found.grpc_addr
                && known.record.id != found.id
                && known.record.phase != Phase::Left
                && known.liveness == Liveness::Down;
            if lost {
                // As if an operator had forgotten it: it may have its data, and come back at
                // another address.
                known.replace_record(known.record.forgotten());
                replaced.push(known.record.clone());
            }
        }
        replaced
    }

    /// Removes a node that is down or has left, and will never come back. It receives nothing more and
    /// counts for no quorum, even after a restart of all nodes. Its new record has the phase `Left` and
    /// a generation far above its last one. The record spreads and wins like any other.
    ///
    /// # Errors
    /// [`CannotForget`].
    pub fn forget(&mut self, id: NodeId) -> Result<Forgotten, CannotForget> {
        if id == self.me.id {
            return Err(CannotForget::ThisNode(id));
        }
        let known = self.others.get_mut(&id).ok_or(CannotForget::Unknown(id))?;
        if known.record.is_forgotten() {
            return Ok(Forgotten::Before);
        }
        if known.record.phase != Phase::Left && known.liveness != Liveness::Down {
            return Err(CannotForget::NotDown(id));
        }
        known.replace_record(known.record.forgotten());
        Ok(Forgotten::Now(known.record.clone()))
    }

    /// Records what the failure detector says about a generation of a node. Returns whether the liveness changed.
    pub fn set_liveness(&mut self, id: NodeId, generation: u64, liveness: Liveness) -> bool {
        match self.others.get_mut(&id) {
            Some(known) if generation >= known.record.generation && known.liveness != liveness => {
                known.liveness = liveness;
                true
            }
            _ => false,
        }
    }

    /// The record of a node other than this node.
    pub fn get(&self, id: NodeId) -> Option<&NodeInfo> {
        self.others.get(&id).map(|known| &known.record)
    }

    /// The liveness of another node. An unknown one is down.
    pub fn liveness(&self, id: NodeId) -> Liveness {
        self.others.get(&id).map_or(Liveness::Down, |known| known.liveness)
    }

    /// The other nodes that have not left, by id. They receive every write.
    pub fn peers(&self) -> impl Iterator<Item = &NodeInfo> {
        self.others.values().map(|known| &known.record).filter(|m| m.phase != Phase::Left)
    }

    /// Whether this node counts for quorums.
    pub fn has_joined(&self) -> bool {
        self.me.phase == Phase::Joined
    }

    /// The nodes that count for quorums, up or down: those that have joined. This node comes first, if it counts.
    pub fn replicas(&self) -> impl Iterator<Item = NodeId> {
        let joined = self.peers().filter(|m| m.phase == Phase::Joined).map(|m| m.id);
        self.has_joined().then_some(self.me.id).into_iter().chain(joined)
    }

    /// The number of nodes that quorums are computed from. These are the [replicas](Self::replicas), and the nodes
    /// that had joined, have not left, and are joining again. Those may have been part of a quorum, so quorums must
    /// not shrink before they are back. Otherwise a majority could miss a write after a second membership change
    /// that not all nodes have heard of.
    pub fn size(&self) -> usize {
        usize::from(self.has_joined()) + self.others.values().filter(|known| known.counts()).count()
    }

    /// Whether another node counts for the [size](Self::size).
    pub fn counts(&self, id: NodeId) -> bool {
        self.others.get(&id).is_some_and(Known::counts)
    }

    /// All records, this node's first.
    pub fn records(&self) -> impl Iterator<Item = &NodeInfo> {
        std::iter::once(&self.me).chain(self.others.values().map(|known| &known.record))
    }

    /// The other nodes with their states, by id.
    pub fn others(&self) -> impl Iterator<Item = (&NodeInfo, NodeState)> {
        self.others.values().map(|known| (&known.record, state(known.record.phase, known.liveness)))
    }

    /// This node's own state.
    pub const fn my_state(&self) -> NodeState {
        state(self.me.phase, Liveness::Alive)
    }
}

const fn state(phase: Phase, liveness: Liveness) -> NodeState {
    match (phase, liveness) {
        (Phase::Left, _) => NodeState::Left,
        (_, Liveness::Down) => NodeState::Down,
        (_, Liveness::Suspect) => NodeState::Suspect,
        (Phase::Joining, Liveness::Alive) => NodeState::Joining,
        (Phase::Joined, Liveness::Alive) => NodeState::Alive,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::fixture::{node_info, view};
    use proptest::prelude::*;

    #[test]
    fn down_node_counts_for_quorums_until_it_leaves() {
        let mut view = view();
        view.merge_announced(node_info(2, 1, Phase::Joined));
        assert_eq!(view.replicas().count(), 2);
        view.set_liveness(NodeId::new(2), 1, Liveness::Down);
        assert_eq!(view.replicas().count(), 2);
        assert_eq!(view.others().next().map(|(_, s)| s), Some(NodeState::Down));
        view.merge(node_info(2, 1, Phase::Left));
        assert_eq!(view.replicas().count(), 1);
        assert_eq!(view.peers().count(), 0);
    }

    #[test]
    fn joining_node_gets_writes_but_counts_for_no_quorum() {
        let mut view = view();
        view.merge(node_info(2, 1, Phase::Joining));
        assert_eq!(view.peers().count(), 1);
        assert_eq!(view.replicas().count(), 1);
        assert_eq!(view.merge(node_info(2, 1, Phase::Joined)), RecordChange::Advanced);
        assert_eq!(view.replicas().count(), 2);
    }

    #[test]
    fn departed_node_returns_only_with_new_generation() {
        let mut view = view();
        view.merge(node_info(2, 1, Phase::Left));
        assert_eq!(view.merge(node_info(2, 1, Phase::Joined)), RecordChange::Nothing);
        assert_eq!(view.merge(node_info(2, 2, Phase::Joining)), RecordChange::Appeared);
        assert_eq!(view.peers().count(), 1);
    }

    #[test]
    fn updates_about_older_generation_are_ignored() {
        let mut view = view();
        view.merge_announced(node_info(2, 5, Phase::Joined));
        assert!(!view.set_liveness(NodeId::new(2), 4, Liveness::Down));
        assert_eq!(view.liveness(NodeId::new(2)), Liveness::Alive);
        assert_eq!(view.merge(node_info(2, 4, Phase::Left)), RecordChange::Nothing);
    }

    #[test]
    fn node_disputes_false_report_that_it_left() {
        let mut view = view();
        let change = view.merge(node_info(1, 1, Phase::Left));
        assert_eq!(change, RecordChange::LaterPhaseSeen { generation: 1 });
        assert_eq!(
            view.merge(node_info(1, 3, Phase::Joining)),
            RecordChange::LaterGenerationSeen { generation: 3 }
        );
        view.rise_above(3);
        assert_eq!(view.merge(node_info(1, 3, Phase::Left)), RecordChange::Nothing);
        assert_eq!((view.me().generation, view.me().phase), (4, Phase::Joined));
        view.rise_above(2);
        assert_eq!(view.me().generation, 4);
    }

    #[test]
    fn a_node_that_leaves_does_not_dispute_that_it_left() {
        let mut view = view();
        view.enter(Phase::Left);
        assert_eq!(view.merge(node_info(1, 1, Phase::Left)), RecordChange::Nothing);
    }

    #[test]
    fn an_old_generation_of_this_node_is_not_a_dispute() {
        let mut view = ClusterView::new(node_info(1, 2, Phase::Joining));
        assert_eq!(view.merge(node_info(1, 1, Phase::Left)), RecordChange::Nothing);
    }

    #[test]
    fn node_with_new_disk_replaces_down_node_at_same_address() {
        let mut view = view();
        let lost = node_info(2, 7, Phase::Joined);
        view.merge_announced(lost.clone());
        let joins =
            NodeInfo { grpc_addr: lost.grpc_addr.clone(), ..node_info(3, 1, Phase::Joining) };
        let joined = NodeInfo { phase: Phase::Joined, ..joins.clone() };
        view.merge_announced(joins.clone());
        // While the node answers, one of the two advertises a wrong address.
        assert_eq!(view.replace_by(&joined), []);
        view.set_liveness(NodeId::new(2), 7, Liveness::Down);
        // It counts until its replacement counts.
        assert_eq!(view.replace_by(&joins), []);
        assert_eq!(view.replicas().count(), 2);
        view.merge_announced(joined.clone());
        assert_eq!(view.replacements(), [joined.id]);
        assert_eq!(view.replace_by(&joined), [lost.forgotten()]);
        assert_eq!(view.replacements(), []);
        assert_eq!(view.replace_by(&joined), []);
        let peers: Vec<_> = view.peers().map(|m| m.id.as_u64()).collect();
        assert_eq!((peers, view.replicas().count(), view.size()), (vec![3], 2, 2));
    }

    /// Containers may get new addresses. The node that had the address before still has its data.
    #[test]
    fn node_that_moved_to_peer_address_does_not_replace_peer() {
        let mut view = view();
        let (down, before) = (node_info(2, 7, Phase::Joined), node_info(3, 1, Phase::Joined));
        view.merge(NodeInfo { phase: Phase::Joining, ..down.clone() });
        view.merge(down.clone());
        view.merge_announced(before.clone());
        let moved = NodeInfo { generation: 2, grpc_addr: down.grpc_addr.clone(), ..before };
        assert_eq!(view.replace_by(&moved), []);
        view.merge_announced(moved.clone());
        assert_eq!(view.replace_by(&moved), []);
        assert_eq!((view.size(), view.replacements()), (3, vec![]));
    }

    /// Every sequence of five records of a node, in three phases, each with a new generation.
    #[test]
    fn once_joined_node_counts_for_cluster_size_until_it_leaves() {
        let phases = [Phase::Joining, Phase::Joined, Phase::Left];
        for mut choice in 0..phases.len().pow(5) {
            let (mut view, mut counts) = (view(), false);
            for generation in 1..=5 {
                let phase = phases[choice % phases.len()];
                choice /= phases.len();
                view.merge(node_info(2, generation, phase));
                counts = phase == Phase::Joined || (counts && phase == Phase::Joining);
                assert_eq!(view.size(), 1 + usize::from(counts));
                assert_eq!(view.replicas().count(), 1 + usize::from(phase == Phase::Joined));
            }
            view.forget(NodeId::new(2)).unwrap();
            assert_eq!(view.size(), 1);
        }
    }

    /// Every phase and liveness of the node, and whether it can be forgotten then.
    #[test]
    fn only_down_or_departed_node_can_be_forgotten() {
        let two = NodeId::new(2);
        assert_eq!(view().forget(two), Err(CannotForget::Unknown(two)));
        assert_eq!(view().forget(NodeId::new(1)), Err(CannotForget::ThisNode(NodeId::new(1))));
        for phase in [Phase::Joining, Phase::Joined, Phase::Left] {
            for liveness in [Liveness::Alive, Liveness::Suspect, Liveness::Down] {
                let mut view = view();
                view.merge(node_info(2, 7, phase));
                view.set_liveness(two, 7, liveness);
                let gone = node_info(2, 2 * FORGOTTEN_AHEAD, Phase::Left);
                let expected = match (phase, liveness) {
                    (Phase::Left, _) | (_, Liveness::Down) => Ok(Forgotten::Now(gone)),
                    _ => Err(CannotForget::NotDown(two)),
                };
                assert_eq!(view.forget(two), expected, "{phase:?} {liveness:?}");
                let is_forgotten = matches!(expected, Ok(Forgotten::Now(_)));
                assert_eq!(view.get(two).unwrap().is_forgotten(), is_forgotten);
                if expected.is_ok() {
                    assert_eq!((view.replicas().count(), view.peers().count()), (1, 0));
                    assert_eq!(view.forget(two), Ok(Forgotten::Before));
                }
            }
        }
    }

    #[test]
    fn returning_forgotten_node_does_not_count_and_must_rejoin() {
        let mut one = view();
        one.merge(node_info(2, 7, Phase::Joined));
        one.forget(NodeId::new(2)).unwrap();
        // Meanwhile it has restarted many times without meeting anybody.
        let mut two = ClusterView::new(node_info(2, 7_000, Phase::Joined));
        assert_eq!(one.merge_announced(two.me().clone()), RecordChange::Nothing);
        assert_eq!((one.replicas().count(), one.peers().count()), (1, 0));
        let received = one.get(NodeId::new(2)).unwrap().clone();
        let RecordChange::LaterGenerationSeen { generation } = two.merge(received) else {
            panic!("it does not notice");
        };
        two.rise_above(generation);
        two.enter(Phase::Joining);
        assert_eq!(one.merge_announced(two.me().clone()), RecordChange::Appeared);
        assert_eq!((one.replicas().count(), one.peers().count()), (1, 1));
    }

    #[test]
    fn stale_gossip_does_not_restore_forgotten_node() {
        let (mut one, mut three) = (view(), ClusterView::new(node_info(3, 1, Phase::Joined)));
        for view in [&mut one, &mut three] {
            view.merge(node_info(2, 7, Phase::Joined));
        }
        let Ok(Forgotten::Now(gone)) = one.forget(NodeId::new(2)) else { panic!("not forgotten") };
        let heard = three.get(NodeId::new(2)).unwrap().clone();
        assert_eq!(one.merge(heard), RecordChange::Nothing);
        assert_eq!(three.merge(gone), RecordChange::Appeared);
        assert_eq!(three.replicas().count(), 1);
    }

    #[test]
    fn node_known_only_from_gossip_is_down_until_seen_alive() {
        let mut view = view();
        view.merge(node_info(2, 1, Phase::Joined));
        assert_eq!(view.liveness(NodeId::new(2)), Liveness::Down);
        assert!(view.set_liveness(NodeId::new(2), 1, Liveness::Alive));
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn views_agree_whatever_the_order_of_records(
            records in proptest::collection::vec((2u64..5, 1u64..4, 0u8..3), 0..12)
        ) {
            let phase = |p| match p { 0 => Phase::Joining, 1 => Phase::Joined, _ => Phase::Left };
            let records: Vec<_> =
                records.into_iter().map(|(id, g, p)| node_info(id, g, phase(p))).collect();
            let (mut forward, mut backward) = (view(), view());
            for r in &records {
                forward.merge(r.clone());
            }
            for r in records.iter().rev() {
                backward.merge(r.clone());
                backward.merge(r.clone());
            }
            let list = |v: &ClusterView| v.records().cloned().collect::<Vec<_>>();
            prop_assert_eq!(list(&forward), list(&backward));
        }
    }
}
