//! The members of a cluster as one node knows them.
//!
//! Two kinds of knowledge are kept apart:
//!
//! * The **record** of a member, [`Member`], is what the member says about itself: its id, its addresses and
//!   its [`Phase`]. Records spread to every node and merge like entries do: the higher generation wins, then
//!   the later phase. A node raises its generation at every start. So its newest record always wins, in
//!   whatever order records arrive.
//! * The **liveness** of a member is what this node's failure detector believes. It is local, does not change
//!   the membership and is never spread. A member that is down stays a member until it leaves: its hints are
//!   kept, and quorums do not shrink.

use std::collections::BTreeMap;

use super::{CannotForget, Forgotten, NodeId};

/// How far the generation of a forgotten member is raised above the last one known. A node does not start
/// that often without meeting anybody: it would take one start a second for twelve days. So if the member
/// comes back, its own record is older and counts for nothing. The answer tells it that its data is no longer
/// trusted ([`RecordChange::LaterGenerationSeen`]). The raised generation is also a multiple of this number, which tells
/// the member from one that left by itself ([`Member::is_forgotten`]).
pub const FORGOTTEN_AHEAD: u64 = 1 << 20;

/// The phase of a member in its current generation. Later phases win.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    /// Receives every write, but does not have all the data yet. Counts for no quorum.
    Joining,
    /// Has the data and counts for quorums.
    Joined,
    /// Has left. It receives no writes until it comes back with a higher generation.
    Left,
}

/// What the failure detector believes of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Liveness {
    /// Answers.
    Alive,
    /// Did not answer recently, but may only be slow.
    Suspect,
    /// Has not answered for so long that nobody waits for it any more.
    Down,
}

/// A member's state as users see it: phase and liveness in one word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberState {
    /// Getting the data.
    Joining,
    /// Up, and counts.
    Alive,
    /// Not known to be up or down.
    Suspect,
    /// Unreachable, but still a member.
    Down,
    /// No longer a member.
    Left,
}

/// The record of a member: what it says about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Its id, which stays the same as long as the data directory exists.
    pub id: NodeId,
    /// Rises at each start, and each time the member has to join again. The first one is 1.
    pub generation: u64,
    /// Its phase in this generation.
    pub phase: Phase,
    /// `HOST:PORT` where peers reach it.
    pub grpc_addr: String,
    /// `HOST:PORT` where clients reach it.
    pub http_addr: String,
}

impl Member {
    /// Whether an operator has removed it for good.
    pub const fn is_forgotten(&self) -> bool {
        matches!(self.phase, Phase::Left) && self.generation.is_multiple_of(FORGOTTEN_AHEAD)
    }

    /// Whether both records have the same id and generation, but different addresses.
    pub(super) fn is_duplicate_of(&self, other: &Self) -> bool {
        (self.id, self.generation) == (other.id, other.generation)
            && self.grpc_addr != other.grpc_addr
    }

    /// Its record after it is forgotten. See [`FORGOTTEN_AHEAD`].
    fn forgotten(&self) -> Self {
        let generation = self.generation.saturating_add(FORGOTTEN_AHEAD);
        let generation = generation.checked_next_multiple_of(FORGOTTEN_AHEAD).unwrap_or(generation);
        Self { generation, phase: Phase::Left, ..self.clone() }
    }

    /// Whether this record replaces `other`, which is about the same member.
    fn replaces(&self, other: &Self) -> bool {
        (self.generation, self.phase) > (other.generation, other.phase)
    }
}

/// How a record changed the view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordChange {
    /// Nothing: it was known already, or out of date.
    Nothing,
    /// A member was unknown here, or came back with a new generation.
    Appeared,
    /// A known member entered another phase.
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

/// How a member counts for quorums.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QuorumStatus {
    /// Does not count: as far as this node knows, it was never a member.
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
pub(super) struct Known {
    pub(super) record: Member,
    pub(super) liveness: Liveness,
    pub(super) quorum_status: QuorumStatus,
    /// Whether it may have had another address before. This is so if it had one, or if this node did not see it join.
    pub(super) may_have_moved: bool,
}

impl Known {
    /// A member that was unknown until now. It is down until the failure detector or the member
    /// itself says otherwise.
    fn new(record: Member) -> Self {
        let quorum_status = match record.phase {
            Phase::Joining => QuorumStatus::New,
            Phase::Joined => QuorumStatus::Member,
            Phase::Left => QuorumStatus::Former,
        };
        let may_have_moved = record.phase == Phase::Joined;
        Self { record, liveness: Liveness::Down, quorum_status, may_have_moved }
    }

    /// Replaces the record with a later one.
    pub(super) fn replace_record(&mut self, record: Member) {
        self.quorum_status = self.quorum_status.after(record.phase);
        self.may_have_moved |= self.record.grpc_addr != record.grpc_addr;
        self.record = record;
    }

    const fn counts(&self) -> bool {
        matches!(self.quorum_status, QuorumStatus::Member | QuorumStatus::MayBeBack)
    }
}

/// All members that a node knows, including itself.
#[derive(Debug, Clone)]
pub struct MemberView {
    pub(super) me: Member,
    pub(super) others: BTreeMap<NodeId, Known>,
}

impl MemberView {
    /// The view of a node that knows only itself.
    pub const fn new(me: Member) -> Self {
        Self { me, others: BTreeMap::new() }
    }

    /// This node's own record.
    pub const fn me(&self) -> &Member {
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
    pub fn merge(&mut self, record: Member) -> RecordChange {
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
                // A member that had the address before is somewhere else now.
                for other in self.others.values_mut().filter(|other| other.counts()) {
                    other.may_have_moved |= moved_to.as_ref() == Some(&other.record.grpc_addr);
                }
                if reborn { RecordChange::Appeared } else { RecordChange::Advanced }
            }
            Some(_) => RecordChange::Nothing,
        }
    }

    fn merge_own(&self, record: &Member) -> RecordChange {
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

    /// Merges a record in that came from its owner, over a connection that the owner opened or answered on.
    /// So the owner is alive.
    pub fn merge_announced(&mut self, record: Member) -> RecordChange {
        let (id, generation) = (record.id, record.generation);
        let change = self.merge(record);
        self.set_liveness(id, generation, Liveness::Alive);
        change
    }

    /// Forgets the members that `found` has replaced, and returns their new records. `found` answered at
    /// its own address. A member with another id that is known at this address, and is down, has lost
    /// its data directory.
    ///
    /// A member is not replaced
    ///
    /// * if `found` may have moved here from another address, with its data;
    /// * if the member is up. It is then somewhere else, and one of the two advertises a wrong address, which
    ///   a person has to correct;
    /// * before `found` has joined. Otherwise quorums would shrink with every lost disk, until a quorum could
    ///   consist of nodes that all missed a write.
    pub fn replace_by(&mut self, found: &Member) -> Vec<Member> {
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

    /// Removes a member that is down or has left, and will never come back. It receives nothing more and
    /// counts for no quorum, even after a restart of all members. Its new record has the phase `Left` and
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

    /// Records what the failure detector says about a generation of a member. Returns whether it is news.
    pub fn set_liveness(&mut self, id: NodeId, generation: u64, liveness: Liveness) -> bool {
        match self.others.get_mut(&id) {
            Some(known) if generation >= known.record.generation && known.liveness != liveness => {
                known.liveness = liveness;
                true
            }
            _ => false,
        }
    }

    /// The record of a member other than this node.
    pub fn get(&self, id: NodeId) -> Option<&Member> {
        self.others.get(&id).map(|known| &known.record)
    }

    /// The liveness of another member. An unknown one is down.
    pub fn liveness(&self, id: NodeId) -> Liveness {
        self.others.get(&id).map_or(Liveness::Down, |known| known.liveness)
    }

    /// The other members that have not left, by id. They receive every write.
    pub fn peers(&self) -> impl Iterator<Item = &Member> {
        self.others.values().map(|known| &known.record).filter(|m| m.phase != Phase::Left)
    }

    /// Whether this node counts for quorums.
    pub fn has_joined(&self) -> bool {
        self.me.phase == Phase::Joined
    }

    /// The members that count for quorums, up or down: those that have joined. This node comes first, if it counts.
    pub fn replicas(&self) -> impl Iterator<Item = NodeId> {
        let joined = self.peers().filter(|m| m.phase == Phase::Joined).map(|m| m.id);
        self.has_joined().then_some(self.me.id).into_iter().chain(joined)
    }

    /// The number of members that quorums are computed from. These are the [replicas](Self::replicas), and
    /// the members that had joined, have not left, and are joining again. Those may have been part of a
    /// quorum, so quorums must not shrink before they are back. Otherwise a majority could miss a write after
    /// a second change of members that not everybody has heard of.
    pub fn size(&self) -> usize {
        usize::from(self.has_joined()) + self.others.values().filter(|known| known.counts()).count()
    }

    /// Whether another member counts for the [size](Self::size).
    pub fn counts(&self, id: NodeId) -> bool {
        self.others.get(&id).is_some_and(Known::counts)
    }

    /// All records, this node's first.
    pub fn records(&self) -> impl Iterator<Item = &Member> {
        std::iter::once(&self.me).chain(self.others.values().map(|known| &known.record))
    }

    /// The other members with their states, by id.
    pub fn others(&self) -> impl Iterator<Item = (&Member, MemberState)> {
        self.others.values().map(|known| (&known.record, state(known.record.phase, known.liveness)))
    }

    /// This node's own state.
    pub const fn my_state(&self) -> MemberState {
        state(self.me.phase, Liveness::Alive)
    }
}

const fn state(phase: Phase, liveness: Liveness) -> MemberState {
    match (phase, liveness) {
        (Phase::Left, _) => MemberState::Left,
        (_, Liveness::Down) => MemberState::Down,
        (_, Liveness::Suspect) => MemberState::Suspect,
        (Phase::Joining, Liveness::Alive) => MemberState::Joining,
        (Phase::Joined, Liveness::Alive) => MemberState::Alive,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::fixture::{member, view};
    use proptest::prelude::*;

    #[test]
    fn a_member_that_is_down_still_counts_until_it_leaves() {
        let mut view = view();
        view.merge_announced(member(2, 1, Phase::Joined));
        assert_eq!(view.replicas().count(), 2);
        view.set_liveness(NodeId::new(2), 1, Liveness::Down);
        assert_eq!(view.replicas().count(), 2);
        assert_eq!(view.others().next().map(|(_, s)| s), Some(MemberState::Down));
        view.merge(member(2, 1, Phase::Left));
        assert_eq!(view.replicas().count(), 1);
        assert_eq!(view.peers().count(), 0);
    }

    #[test]
    fn a_joining_member_gets_writes_but_counts_for_no_quorum() {
        let mut view = view();
        view.merge(member(2, 1, Phase::Joining));
        assert_eq!(view.peers().count(), 1);
        assert_eq!(view.replicas().count(), 1);
        assert_eq!(view.merge(member(2, 1, Phase::Joined)), RecordChange::Advanced);
        assert_eq!(view.replicas().count(), 2);
    }

    #[test]
    fn a_member_that_left_comes_back_with_a_new_generation_only() {
        let mut view = view();
        view.merge(member(2, 1, Phase::Left));
        assert_eq!(view.merge(member(2, 1, Phase::Joined)), RecordChange::Nothing);
        assert_eq!(view.merge(member(2, 2, Phase::Joining)), RecordChange::Appeared);
        assert_eq!(view.peers().count(), 1);
    }

    #[test]
    fn old_news_about_a_generation_that_has_passed_is_ignored() {
        let mut view = view();
        view.merge_announced(member(2, 5, Phase::Joined));
        assert!(!view.set_liveness(NodeId::new(2), 4, Liveness::Down));
        assert_eq!(view.liveness(NodeId::new(2)), Liveness::Alive);
        assert_eq!(view.merge(member(2, 4, Phase::Left)), RecordChange::Nothing);
    }

    #[test]
    fn a_node_told_that_it_left_disputes_it() {
        let mut view = view();
        let told = view.merge(member(1, 1, Phase::Left));
        assert_eq!(told, RecordChange::LaterPhaseSeen { generation: 1 });
        assert_eq!(
            view.merge(member(1, 3, Phase::Joining)),
            RecordChange::LaterGenerationSeen { generation: 3 }
        );
        view.rise_above(3);
        assert_eq!(view.merge(member(1, 3, Phase::Left)), RecordChange::Nothing);
        assert_eq!((view.me().generation, view.me().phase), (4, Phase::Joined));
        view.rise_above(2);
        assert_eq!(view.me().generation, 4);
    }

    #[test]
    fn a_node_that_leaves_does_not_dispute_that_it_left() {
        let mut view = view();
        view.enter(Phase::Left);
        assert_eq!(view.merge(member(1, 1, Phase::Left)), RecordChange::Nothing);
    }

    #[test]
    fn an_old_generation_of_this_node_is_not_a_dispute() {
        let mut view = MemberView::new(member(1, 2, Phase::Joining));
        assert_eq!(view.merge(member(1, 1, Phase::Left)), RecordChange::Nothing);
    }

    #[test]
    fn a_node_that_lost_its_disk_replaces_the_member_at_its_address_once_that_is_down() {
        let mut view = view();
        let lost = member(2, 7, Phase::Joined);
        view.merge_announced(lost.clone());
        let joins = Member { grpc_addr: lost.grpc_addr.clone(), ..member(3, 1, Phase::Joining) };
        let joined = Member { phase: Phase::Joined, ..joins.clone() };
        view.merge_announced(joins.clone());
        // While the member answers, one of the two advertises a wrong address.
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

    /// Containers may get new addresses. The member that had the address before still has its data.
    #[test]
    fn a_member_that_has_moved_to_the_address_of_another_one_replaces_nobody() {
        let mut view = view();
        let (down, before) = (member(2, 7, Phase::Joined), member(3, 1, Phase::Joined));
        view.merge(Member { phase: Phase::Joining, ..down.clone() });
        view.merge(down.clone());
        view.merge_announced(before.clone());
        let moved = Member { generation: 2, grpc_addr: down.grpc_addr.clone(), ..before };
        assert_eq!(view.replace_by(&moved), []);
        view.merge_announced(moved.clone());
        assert_eq!(view.replace_by(&moved), []);
        assert_eq!((view.size(), view.replacements()), (3, vec![]));
    }

    /// Every sequence of five records of a member, in three phases, each with a new generation.
    #[test]
    fn a_member_that_had_joined_counts_for_the_size_until_it_leaves() {
        let phases = [Phase::Joining, Phase::Joined, Phase::Left];
        for mut choice in 0..phases.len().pow(5) {
            let (mut view, mut counts) = (view(), false);
            for generation in 1..=5 {
                let phase = phases[choice % phases.len()];
                choice /= phases.len();
                view.merge(member(2, generation, phase));
                counts = phase == Phase::Joined || (counts && phase == Phase::Joining);
                assert_eq!(view.size(), 1 + usize::from(counts));
                assert_eq!(view.replicas().count(), 1 + usize::from(phase == Phase::Joined));
            }
            view.forget(NodeId::new(2)).unwrap();
            assert_eq!(view.size(), 1);
        }
    }

    /// Every phase and liveness of the member, and whether it can be forgotten then.
    #[test]
    fn only_a_member_that_is_down_or_has_left_is_forgotten_and_only_once() {
        let two = NodeId::new(2);
        assert_eq!(view().forget(two), Err(CannotForget::Unknown(two)));
        assert_eq!(view().forget(NodeId::new(1)), Err(CannotForget::ThisNode(NodeId::new(1))));
        for phase in [Phase::Joining, Phase::Joined, Phase::Left] {
            for liveness in [Liveness::Alive, Liveness::Suspect, Liveness::Down] {
                let mut view = view();
                view.merge(member(2, 7, phase));
                view.set_liveness(two, 7, liveness);
                let gone = member(2, 2 * FORGOTTEN_AHEAD, Phase::Left);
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
    fn a_forgotten_member_that_comes_back_counts_for_nothing_and_learns_that_it_has_to_join() {
        let mut one = view();
        one.merge(member(2, 7, Phase::Joined));
        one.forget(NodeId::new(2)).unwrap();
        // Meanwhile it has restarted many times without meeting anybody.
        let mut two = MemberView::new(member(2, 7_000, Phase::Joined));
        assert_eq!(one.merge_announced(two.me().clone()), RecordChange::Nothing);
        assert_eq!((one.replicas().count(), one.peers().count()), (1, 0));
        let told = one.get(NodeId::new(2)).unwrap().clone();
        let RecordChange::LaterGenerationSeen { generation } = two.merge(told) else {
            panic!("it does not notice");
        };
        two.rise_above(generation);
        two.enter(Phase::Joining);
        assert_eq!(one.merge_announced(two.me().clone()), RecordChange::Appeared);
        assert_eq!((one.replicas().count(), one.peers().count()), (1, 1));
    }

    #[test]
    fn what_others_still_say_of_a_forgotten_member_does_not_bring_it_back() {
        let (mut one, mut three) = (view(), MemberView::new(member(3, 1, Phase::Joined)));
        for view in [&mut one, &mut three] {
            view.merge(member(2, 7, Phase::Joined));
        }
        let Ok(Forgotten::Now(gone)) = one.forget(NodeId::new(2)) else { panic!("not forgotten") };
        let heard = three.get(NodeId::new(2)).unwrap().clone();
        assert_eq!(one.merge(heard), RecordChange::Nothing);
        assert_eq!(three.merge(gone), RecordChange::Appeared);
        assert_eq!(three.replicas().count(), 1);
    }

    #[test]
    fn a_member_heard_of_is_down_until_it_is_heard() {
        let mut view = view();
        view.merge(member(2, 1, Phase::Joined));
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
                records.into_iter().map(|(id, g, p)| member(id, g, phase(p))).collect();
            let (mut forward, mut backward) = (view(), view());
            for r in &records {
                forward.merge(r.clone());
            }
            for r in records.iter().rev() {
                backward.merge(r.clone());
                backward.merge(r.clone());
            }
            let list = |v: &MemberView| v.records().cloned().collect::<Vec<_>>();
            prop_assert_eq!(list(&forward), list(&backward));
        }
    }
}
