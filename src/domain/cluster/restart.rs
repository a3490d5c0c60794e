//! What a node knows of the other nodes after a restart.
//!
//! When a node is stopped gracefully, quorums are computed from one node less. That is right as long as
//! others continue. But when all nodes are stopped, the last one remembers that it is the only one left. If
//! it finds no peer after its restart, it must not take itself for a majority, because the others may have
//! found each other. So after a restart, the nodes that had left count again, as if they were down, until
//!
//! - they are back;
//! - or a joined node says that they have left, because it was up the whole time or has seen more than half of
//!   all nodes;
//! - or more than half of all nodes are here: the missing ones are too few to continue by themselves;
//! - or an operator forgets them.

use crate::{ClusterView, Liveness, NodeId, NodeInfo, Phase};

use super::membership::{Known, QuorumStatus};

impl ClusterView {
    /// The view of a node that starts again and remembers these nodes.
    pub fn restored(me: NodeInfo, remembered: impl IntoIterator<Item = NodeInfo>) -> Self {
        let mut view = Self::new(me);
        for record in remembered {
            view.merge(record);
        }
        for known in view.others.values_mut() {
            if known.record.phase == Phase::Left && !known.record.is_forgotten() {
                known.record.phase = Phase::Joined;
                known.quorum_status = QuorumStatus::MayBeBack;
            }
        }
        view
    }

    /// The records of the other nodes that this node must save for [`restored`](Self::restored).
    pub fn to_remember(&self) -> impl Iterator<Item = NodeInfo> {
        self.others.values().filter_map(Known::to_remember)
    }

    /// The nodes that this node saw join at the address of another node, which is not
    /// [replaced](Self::replace_by) yet. This node must save them. Otherwise, after a restart of all nodes, no node
    /// would know that they are new there, and the old nodes would count for ever.
    pub fn replacements(&self) -> Vec<NodeId> {
        let shares_address = |new: &&NodeInfo| {
            self.peers().any(|old| old.id != new.id && old.grpc_addr == new.grpc_addr)
        };
        let seen_joining = self.others.values().filter(|known| !known.may_have_moved);
        seen_joining.map(|known| &known.record).filter(shares_address).map(|new| new.id).collect()
    }

    /// Restores what [`replacements`](Self::replacements) returned before the restart.
    pub fn restore_replacements(&mut self, replacements: &[NodeId]) {
        for (id, known) in &mut self.others {
            known.may_have_moved &= !replacements.contains(id);
        }
    }

    /// Whether a node had left when this node stopped, and has not been heard of since.
    pub fn may_be_back(&self, id: NodeId) -> bool {
        self.others.get(&id).is_some_and(|known| known.quorum_status == QuorumStatus::MayBeBack)
    }

    /// If more than half of all nodes are up, marks the missing nodes that may be back as left.
    /// Returns their new records.
    pub fn settle_departures(&mut self) -> Vec<NodeInfo> {
        let is_here = |known: &&Known| {
            known.record.phase == Phase::Joined && known.liveness == Liveness::Alive
        };
        let here = 1 + self.others.values().filter(is_here).count();
        if self.me.phase != Phase::Joined || 2 * here <= self.size() {
            return Vec::new();
        }
        let is_missing = |known: &&mut Known| {
            known.quorum_status == QuorumStatus::MayBeBack && known.liveness == Liveness::Down
        };
        let missing = self.others.values_mut().filter(is_missing);
        missing
            .map(|known| {
                known.replace_record(NodeInfo { phase: Phase::Left, ..known.record.clone() });
                known.record.clone()
            })
            .collect()
    }
}

impl Known {
    /// The record to save; `None` for a node that left before it had joined.
    fn to_remember(&self) -> Option<NodeInfo> {
        let record = self.record.clone();
        // A node that is joining again may have data. What it was before counts.
        let before = record.generation.saturating_sub(1);
        match (self.quorum_status, record.phase) {
            (QuorumStatus::New, Phase::Left) if !record.is_forgotten() => None,
            (QuorumStatus::MayBeBack, _) => Some(NodeInfo { phase: Phase::Left, ..record }),
            (QuorumStatus::Member, Phase::Joining) => {
                Some(NodeInfo { generation: before, phase: Phase::Joined, ..record })
            }
            (QuorumStatus::Former, Phase::Joining) => {
                Some(NodeInfo { generation: before, phase: Phase::Left, ..record })
            }
            _ => Some(record),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::fixture::{node_info, view};
    use crate::{Forgotten, QuorumSpec};

    /// Two nodes exchange what they know.
    fn meet(one: &mut ClusterView, other: &mut ClusterView) {
        tell(one, other);
        tell(other, one);
    }

    fn tell(from: &ClusterView, to: &mut ClusterView) {
        let known: Vec<_> = from.others().map(|(node, _)| node.clone()).collect();
        for record in known {
            if !to.is_unconfirmed(from.me(), &record) {
                to.merge(record);
            }
        }
        to.merge_announced(from.me().clone());
        to.settle_departures();
    }

    /// What each of these nodes remembers after they have ended one after the other, each by a stop or a crash.
    fn end_all(stops: &[bool]) -> Vec<Vec<NodeInfo>> {
        let ids = 1..=stops.len() as u64;
        let views = ids.clone().map(|me| {
            let mut view = ClusterView::new(node_info(me, 1, Phase::Joined));
            for other in ids.clone().filter(|other| *other != me) {
                view.merge(node_info(other, 1, Phase::Joined));
                let left_before = other < me && stops[other as usize - 1];
                if left_before {
                    view.merge(node_info(other, 1, Phase::Left));
                }
            }
            view.to_remember().collect()
        });
        views.collect()
    }

    /// Starts these nodes in this order. They meet no other nodes.
    fn start(books: &[Vec<NodeInfo>], ids: &[u64]) -> Vec<ClusterView> {
        let mut running: Vec<ClusterView> = Vec::new();
        for id in ids {
            let me = node_info(*id, 2, Phase::Joining);
            let mut view = ClusterView::restored(me, books[*id as usize - 1].clone());
            for phase in [Phase::Joining, Phase::Joined] {
                view.enter(phase);
                for other in &mut running {
                    meet(&mut view, other);
                }
            }
            running.push(view);
        }
        running
    }

    /// Whether this node can reach a majority, if it reaches these nodes.
    fn has_majority(view: &ClusterView, reached: &[u64]) -> bool {
        let replicas = view.replicas().filter(|id| reached.contains(&id.as_u64())).count();
        QuorumSpec::Majority.among(view.size()).is_met_by(replicas)
    }

    /// Up to five nodes, each stopped or crashed. Each is started in one of two places that cannot reach each
    /// other, or not at all.
    #[test]
    fn cluster_restart_never_gives_two_sides_a_majority() {
        for nodes in 1..=5usize {
            for (ends, mut places) in
                (0..1 << nodes).flat_map(|e| (0..3usize.pow(nodes as u32)).map(move |p| (e, p)))
            {
                let stops: Vec<_> = (0..nodes).map(|node| ends >> node & 1 == 0).collect();
                let mut parts = [Vec::new(), Vec::new(), Vec::new()];
                for id in 1..=nodes as u64 {
                    parts[places % 3].push(id);
                    places /= 3;
                }
                let books = end_all(&stops);
                // The node that ended last is the first to be back, or the last.
                parts[1].reverse();
                let has_majority = parts[..2].iter().map(|ids| {
                    let running = start(&books, ids);
                    let majorities = running.iter().filter(|view| has_majority(view, ids)).count();
                    let most_are_here = 2 * ids.len() > nodes;
                    assert_eq!(majorities, if most_are_here { ids.len() } else { 0 }, "{parts:?}");
                    most_are_here
                });
                assert!(has_majority.filter(|has| *has).count() <= 1);
            }
        }
    }

    #[test]
    fn departed_nodes_stop_counting_once_majority_is_back() {
        let books = end_all(&[true; 5]);
        let sizes =
            |ids: &[u64]| -> Vec<_> { start(&books, ids).iter().map(ClusterView::size).collect() };
        assert_eq!(sizes(&[5]), [5]);
        assert_eq!(sizes(&[5, 4]), [5, 5]);
        assert_eq!(sizes(&[5, 4, 3]), [3, 3, 3]);
        // The others, which continued without these, may still do so.
        assert_eq!(sizes(&[1, 2, 3]), [5, 5, 5]);
    }

    #[test]
    fn peer_that_stayed_up_confirms_departures() {
        let mut up = view();
        up.merge_announced(node_info(2, 1, Phase::Left));
        let mut back = ClusterView::restored(
            node_info(3, 2, Phase::Joined),
            [node_info(1, 1, Phase::Joined), node_info(2, 1, Phase::Left)],
        );
        assert_eq!((back.size(), back.may_be_back(NodeId::new(2))), (3, true));
        // A joining node may have heard of the departure before this one came back.
        let joins = ClusterView::new(node_info(4, 1, Phase::Joining));
        assert!(back.is_unconfirmed(joins.me(), &node_info(2, 1, Phase::Left)));
        meet(&mut back, &mut up);
        assert_eq!((back.size(), back.may_be_back(NodeId::new(2))), (2, false));
    }

    #[test]
    fn forgetting_departed_node_stops_it_from_counting() {
        let left = node_info(2, 7, Phase::Left);
        let mut back = ClusterView::restored(node_info(1, 2, Phase::Joined), [left]);
        assert_eq!(back.settle_departures(), []);
        let Ok(Forgotten::Now(gone)) = back.forget(NodeId::new(2)) else { panic!("not forgotten") };
        assert_eq!(back.size(), 1);
        // It does not count after the next restart either.
        assert_eq!(back.to_remember().collect::<Vec<_>>(), [gone]);
        assert_eq!(
            ClusterView::restored(node_info(1, 3, Phase::Joined), back.to_remember()).size(),
            1
        );
    }

    /// Every sequence of three records of a node, with a restart of this node after each.
    #[test]
    fn once_joined_peer_counts_after_restart() {
        let phases = [Phase::Joining, Phase::Joined, Phase::Left];
        for choice in 0..phases.len().pow(3) {
            let (mut view, mut had_joined) = (view(), false);
            for (i, generation) in (1..=3).enumerate() {
                let phase = phases[choice / phases.len().pow(i as u32) % phases.len()];
                let first_heard_as_left = generation == 1 && phase == Phase::Left;
                had_joined |= phase == Phase::Joined || first_heard_as_left;
                view.merge(node_info(2, generation, phase));
                let me = node_info(1, 2, Phase::Joined);
                let mut back = ClusterView::restored(me, view.to_remember());
                assert_eq!(back.size(), 1 + usize::from(had_joined), "{view:?}");
                // It is believed when it announces itself again.
                back.merge_announced(node_info(2, generation + 1, Phase::Joined));
                assert_eq!((back.size(), back.may_be_back(NodeId::new(2))), (2, false));
            }
        }
    }
}
