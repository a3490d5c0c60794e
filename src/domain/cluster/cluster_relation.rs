//! Whether two nodes that announce themselves belong to one cluster, and which announced records to trust.

use crate::{ClusterView, Liveness, NodeInfo, Phase};

/// The relation of two nodes that announce themselves to each other for the first time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterRelation {
    /// They belong to the same cluster.
    SameCluster,
    /// They belong to two clusters with the same name that were founded separately. This node's cluster joins the
    /// other one.
    JoinTheirs,
    /// They belong to two clusters with the same name that were founded separately. The other cluster joins this
    /// one, and its nodes do not count here until they have joined.
    AwaitTheirs,
}

impl ClusterView {
    /// The relation of this node to the sender of an announcement. Clusters that were founded separately hold
    /// different data. This happens, for example, when a founder loses its disk and founds a new cluster. The
    /// nodes of one cluster must not count in the other until they have compared their data. The smaller cluster
    /// joins the larger one. If both are equally large, the one without the smallest id joins the other. The
    /// result is the same, whichever nodes meet.
    pub fn meet(&self, sender: &NodeInfo, others: &[NodeInfo]) -> ClusterRelation {
        let joined = |node: &&NodeInfo| node.phase == Phase::Joined;
        let known_to_me =
            |m: &NodeInfo| self.me.id == m.id || self.get(m.id).is_some_and(|k| k.phase == m.phase);
        let theirs: Vec<_> = others.iter().chain([sender]).filter(joined).collect();
        if self.me.phase != Phase::Joined
            || sender.phase != Phase::Joined
            || theirs.iter().any(|node| known_to_me(node))
        {
            return ClusterRelation::SameCluster;
        }
        let smallest = theirs.iter().map(|node| node.id).min();
        let ours = (self.replicas().count(), std::cmp::Reverse(self.replicas().min()));
        if ours < (theirs.len(), std::cmp::Reverse(smallest)) {
            ClusterRelation::JoinTheirs
        } else {
            ClusterRelation::AwaitTheirs
        }
    }

    /// Whether a record in an announcement must be confirmed by a node other than its sender. A sender that is
    /// joining, or has left, is not trusted
    ///
    /// - for a joined node that this node does not know, if this node has joined itself. The sender may
    ///   have found two clusters that were founded separately, and their nodes have to
    ///   [meet](Self::meet) directly;
    /// - for the departure of a node that [may be back](Self::may_be_back).
    pub fn is_unconfirmed(&self, sender: &NodeInfo, record: &NodeInfo) -> bool {
        let is_of_others = record.id != self.me.id && record.id != sender.id;
        let is_doubtful = match record.phase {
            Phase::Joined => self.me.phase == Phase::Joined && self.get(record.id).is_none(),
            Phase::Left => self.may_be_back(record.id) && !record.is_forgotten(),
            Phase::Joining => false,
        };
        sender.phase != Phase::Joined && is_of_others && is_doubtful
    }

    /// The other address at which the sender of an announcement is already known to be up, if any. A node has only
    /// one address in each generation, so one of the two runs on a copy of the other's data.
    pub fn duplicate_of(&self, sender: &NodeInfo) -> Option<&str> {
        let known = self.get(sender.id)?;
        let is_up = known.phase != Phase::Left && self.liveness(sender.id) != Liveness::Down;
        (is_up && known.is_duplicate_of(sender)).then_some(&known.grpc_addr)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::fixture::{node_info, view};
    use crate::{NodeId, RecordChange};

    #[test]
    fn smaller_of_two_separate_clusters_joins_larger() {
        let one = view();
        let mut two = ClusterView::new(node_info(2, 1, Phase::Joined));
        two.merge_announced(node_info(3, 1, Phase::Joined));
        let stated = |v: &ClusterView| -> Vec<_> { v.others().map(|(m, _)| m.clone()).collect() };
        assert_eq!(one.meet(two.me(), &stated(&two)), ClusterRelation::JoinTheirs);
        assert_eq!(two.meet(one.me(), &stated(&one)), ClusterRelation::AwaitTheirs);
        // Of two single founders, the one with the larger id joins the other.
        let four = ClusterView::new(node_info(4, 1, Phase::Joined));
        assert_eq!(one.meet(four.me(), &[]), ClusterRelation::AwaitTheirs);
        assert_eq!(four.meet(one.me(), &[]), ClusterRelation::JoinTheirs);
    }

    #[test]
    fn same_generation_at_second_address_is_duplicate() {
        let (mut view, known) = (view(), node_info(2, 5, Phase::Joined));
        view.merge_announced(known.clone());
        let elsewhere = |generation| NodeInfo {
            grpc_addr: "elsewhere:1".into(),
            ..node_info(2, generation, Phase::Joined)
        };
        assert_eq!(view.duplicate_of(&elsewhere(5)), Some(known.grpc_addr.as_str()));
        assert_eq!((view.duplicate_of(&known), view.duplicate_of(&elsewhere(6))), (None, None));
        assert_eq!(view.duplicate_of(&node_info(3, 5, Phase::Joined)), None);
        // Once the known one is down, the other one is believed. It is asked to announce itself with
        // a new generation.
        view.set_liveness(NodeId::new(2), 5, Liveness::Down);
        assert_eq!(view.duplicate_of(&elsewhere(5)), None);
        let mut twin = ClusterView::new(elsewhere(5));
        assert_eq!(twin.merge(known), RecordChange::LaterGenerationSeen { generation: 5 });
    }

    /// Otherwise each cluster might try to join the other, and no cluster would be left to join.
    #[test]
    fn tie_between_clusters_is_broken_consistently() {
        let cluster = |ids: [u64; 3], me: u64| {
            let mut view = ClusterView::new(node_info(me, 1, Phase::Joined));
            ids.iter().filter(|id| **id != me).for_each(|id| {
                view.merge(node_info(*id, 1, Phase::Joined));
            });
            view
        };
        let stated = |v: &ClusterView| -> Vec<_> { v.others().map(|(m, _)| m.clone()).collect() };
        let (winning, giving_in) = ([1, 5, 6], [2, 3, 4]);
        for one in winning.map(|me| cluster(winning, me)) {
            for two in giving_in.map(|me| cluster(giving_in, me)) {
                assert_eq!(one.meet(two.me(), &stated(&two)), ClusterRelation::AwaitTheirs);
                assert_eq!(two.meet(one.me(), &stated(&one)), ClusterRelation::JoinTheirs);
            }
        }
    }

    #[test]
    fn joining_nodes_and_nodes_with_common_peer_are_same_cluster() {
        let mut one = view();
        one.merge(node_info(3, 1, Phase::Joined));
        let two = node_info(2, 1, Phase::Joined);
        assert_eq!(one.meet(&two, &[node_info(3, 1, Phase::Joined)]), ClusterRelation::SameCluster);
        assert_eq!(one.meet(&two, &[node_info(1, 1, Phase::Joined)]), ClusterRelation::SameCluster);
        assert_eq!(one.meet(&node_info(3, 1, Phase::Joined), &[]), ClusterRelation::SameCluster);
        assert_eq!(one.meet(&node_info(5, 1, Phase::Joining), &[]), ClusterRelation::SameCluster);
        // A node that has left does not count as a common node.
        assert_ne!(one.meet(&two, &[node_info(3, 1, Phase::Left)]), ClusterRelation::SameCluster);
    }
}
