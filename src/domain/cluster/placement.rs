//! `Placement`: which nodes hold the keys of a shard. Reads and writes ask nobody else.

use crate::domain::{Member, MemberView, NodeId, QuorumSpec, Required, WriteQuorum};

/// The owners of a shard, in one view of the cluster.
#[derive(Debug, Clone, Copy)]
pub struct Placement<'a> {
    view: &'a MemberView,
    owners: Option<&'a [NodeId]>,
}

impl<'a> Placement<'a> {
    /// With these [owners](crate::domain::layout::Layout::owners). Without any, all members are owners.
    pub const fn among(view: &'a MemberView, owners: Option<&'a [NodeId]>) -> Self {
        Self { view, owners }
    }

    /// Whether a member is an owner.
    pub fn includes(self, id: NodeId) -> bool {
        self.owners.is_none_or(|owners| owners.contains(&id))
    }

    /// The other nodes that get each commit. This includes those that are still joining.
    pub fn receivers(self) -> impl Iterator<Item = &'a Member> {
        self.view.peers().filter(move |member| self.includes(member.id))
    }

    /// The nodes whose copies count for quorums, up or down. This node comes first, if it is one.
    pub fn replicas(self) -> impl Iterator<Item = NodeId> {
        self.view.replicas().filter(move |id| self.includes(*id))
    }

    /// The others of them. They choose the home node.
    pub fn other_owners(self) -> impl Iterator<Item = NodeId> {
        self.replicas().filter(move |id| *id != self.view.me().id)
    }

    /// The number from which quorums are computed. An owner that the layout names counts even if it has left.
    pub fn size(self) -> usize {
        self.owners.map_or_else(|| self.view.size(), <[NodeId]>::len)
    }

    /// How many owners a quorum needs.
    pub fn required(self, quorum: QuorumSpec) -> Required {
        quorum.among(self.size())
    }

    /// A write with this quorum that nobody has answered yet.
    pub fn write_quorum(self, quorum: QuorumSpec) -> WriteQuorum {
        WriteQuorum::new(self.required(quorum), self.replicas())
    }

    /// How many owners are a majority, if this quorum needs at least so many.
    pub fn majority_in(self, quorum: QuorumSpec) -> Option<usize> {
        let majority = self.required(QuorumSpec::Majority);
        (self.required(quorum) >= majority).then_some(majority.get() as usize)
    }
}
