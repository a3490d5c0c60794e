//! `Placement`: which nodes hold a key. The write path asks nobody else.

use crate::domain::{Member, MemberView, NodeId, QuorumSpec, Required, WriteQuorum};

/// The owners of the keys. Every member holds every key.
#[derive(Debug, Clone, Copy)]
pub struct Placement<'a>(&'a MemberView);

impl<'a> Placement<'a> {
    /// The placement in this view of the cluster.
    pub const fn of(view: &'a MemberView) -> Self {
        Self(view)
    }

    /// The other nodes that get each commit. This includes those that are still joining.
    pub fn receivers(self) -> impl Iterator<Item = &'a Member> {
        self.0.peers()
    }

    /// The other nodes whose copies count for quorums, and who choose the home node.
    pub fn other_owners(self) -> impl Iterator<Item = NodeId> {
        self.0.replicas().filter(move |id| *id != self.0.me().id)
    }

    /// How many owners a quorum needs.
    pub fn required(self, quorum: QuorumSpec) -> Required {
        quorum.among(self.0.size())
    }

    /// A write with this quorum that nobody has answered yet.
    pub fn write_quorum(self, quorum: QuorumSpec) -> WriteQuorum {
        WriteQuorum::new(self.required(quorum), self.0.replicas())
    }

    /// How many owners are a majority, if this quorum needs at least so many.
    pub fn majority_in(self, quorum: QuorumSpec) -> Option<usize> {
        let majority = self.required(QuorumSpec::Majority);
        (self.required(quorum) >= majority).then_some(majority.get() as usize)
    }
}
