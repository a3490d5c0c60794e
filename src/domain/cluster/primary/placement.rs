//! `Placement`: which nodes hold the keys of a shard. Reads and writes contact only these nodes.

use crate::{ClusterView, NodeId, NodeInfo, QuorumSpec, Required, WriteQuorum};

/// The owners of a shard, in one view of the cluster.
#[derive(Debug, Clone, Copy)]
pub struct Placement<'a> {
    view: &'a ClusterView,
    owners: Option<&'a [NodeId]>,
}

impl<'a> Placement<'a> {
    /// Creates a placement with these [owners](crate::layout::Layout::owners). With `None`, all nodes are
    /// owners.
    pub const fn among(view: &'a ClusterView, owners: Option<&'a [NodeId]>) -> Self {
        Self { view, owners }
    }

    /// Whether a node is an owner.
    pub fn includes(self, id: NodeId) -> bool {
        self.owners.is_none_or(|owners| owners.contains(&id))
    }

    /// The other nodes that get each commit. This includes those that are still joining.
    pub fn receivers(self) -> impl Iterator<Item = &'a NodeInfo> {
        self.view.peers().filter(move |node| self.includes(node.id))
    }

    /// The nodes whose copies count for quorums, up or down. This node comes first, if it is one.
    pub fn replicas(self) -> impl Iterator<Item = NodeId> {
        self.view.replicas().filter(move |id| self.includes(*id))
    }

    /// The replicas other than this node. They elect the primary.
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

    /// Starts counting the acknowledgements of a write with this quorum.
    pub fn write_quorum(self, quorum: QuorumSpec) -> WriteQuorum {
        WriteQuorum::new(self.required(quorum), self.replicas())
    }

    /// The size of a majority of the owners. `None` if this quorum needs less than a majority.
    pub fn majority_in(self, quorum: QuorumSpec) -> Option<usize> {
        let majority = self.required(QuorumSpec::Majority);
        (self.required(quorum) >= majority).then_some(majority.get() as usize)
    }
}
