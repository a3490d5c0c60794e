//! Whether a node may be missing writes that were acknowledged while it was away.
//!
//! When a node stops gracefully, the others continue without it, and quorums shrink. So after a restart, there may
//! be acknowledged writes that only one node has, even if more than half of all nodes are up. A node is *complete*
//! once it has compared its data with all its peers, or with one peer that is complete.

use std::collections::BTreeSet;

use crate::{ClusterView, NodeId, NodeInfo, Phase};

/// Tracks whether this node may be missing writes that were acknowledged while it was away.
#[derive(Debug, Default)]
pub struct Completeness {
    is_complete: bool,
    /// The nodes that were seen while this node was not complete. They count even if they leave again.
    seen: BTreeSet<NodeId>,
    /// The nodes with which this node has compared its data.
    compared: BTreeSet<NodeId>,
}

impl Completeness {
    /// Marks this node as incomplete because it has to join again and may have missed writes.
    pub fn restart(&mut self) {
        self.is_complete = false;
        self.compared.clear();
    }

    /// Records that this node now holds everything that a peer holds. Returns whether this node has become complete.
    pub fn note_compared(
        &mut self,
        node: NodeId,
        is_node_complete: bool,
        view: &ClusterView,
    ) -> bool {
        self.compared.insert(node);
        let was_complete = self.is_complete;
        self.is_complete |= is_node_complete;
        self.update(view);
        self.is_complete != was_complete
    }

    /// Whether this node has all writes that were acknowledged while it was away.
    pub const fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Records the peers in a view. Returns whether this node has become complete.
    pub fn update(&mut self, view: &ClusterView) -> bool {
        if self.is_complete {
            return false;
        }
        // A peer that had left before this node stopped has nothing new, unless it comes back.
        let seen = view.peers().map(|node| node.id).filter(|id| !view.may_be_back(*id));
        self.seen.extend(seen);
        self.is_complete = view.has_joined() && self.missing(view).next().is_none();
        self.is_complete
    }

    /// The record to save for a peer. A peer that left before it was compared is saved as joined, so that it still
    /// counts after a restart.
    pub fn to_remember(&self, node: NodeInfo, view: &ClusterView) -> NodeInfo {
        let has_left = node.phase == Phase::Left;
        let is_missing = has_left && self.missing(view).any(|id| id == node.id);
        NodeInfo { phase: if is_missing { Phase::Joined } else { node.phase }, ..node }
    }

    /// The peers that may have writes that this node is missing.
    pub fn missing<'a>(&'a self, view: &'a ClusterView) -> impl Iterator<Item = NodeId> + 'a {
        let is_forgotten = |id| view.get(id).is_none_or(NodeInfo::is_forgotten);
        let seen = self.seen.iter().copied().filter(|_| !self.is_complete);
        seen.filter(move |id| !self.compared.contains(id) && !is_forgotten(*id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::fixture::{node_info, view};

    const B: NodeId = NodeId::new(2);
    const C: NodeId = NodeId::new(3);

    /// The view of a node that knows `B` and `C`, and has just started.
    fn started() -> (Completeness, ClusterView) {
        let (mut state, mut view) = (Completeness::default(), view());
        view.merge(node_info(2, 1, Phase::Joined));
        view.merge(node_info(3, 1, Phase::Joined));
        assert!(!state.update(&view));
        (state, view)
    }

    #[test]
    fn complete_after_comparing_with_all_peers() {
        let (mut state, view) = started();
        assert!(!state.note_compared(B, false, &view));
        assert_eq!(state.missing(&view).collect::<Vec<_>>(), [C]);
        assert!(state.note_compared(C, false, &view));
        assert!(!state.note_compared(C, false, &view), "it is only announced once");
    }

    #[test]
    fn complete_after_comparing_with_one_complete_peer() {
        let (mut state, view) = started();
        assert!(state.note_compared(C, true, &view));
    }

    #[test]
    fn departed_uncompared_peer_counts_until_forgotten() {
        let (mut state, mut view) = started();
        view.merge(node_info(3, 1, Phase::Left));
        assert!(!state.note_compared(B, false, &view));
        view.forget(C).expect("it has left");
        assert!(state.update(&view));
    }

    /// The state of a node that has saved its peers and restarted.
    fn restarted(state: &Completeness, view: &ClusterView) -> (Completeness, ClusterView) {
        let saved = view.to_remember().map(|node| state.to_remember(node, view));
        let mut again = ClusterView::restored(view.me().clone(), saved.collect::<Vec<_>>());
        again.enter(Phase::Joined);
        let mut state = Completeness::default();
        state.update(&again);
        (state, again)
    }

    #[test]
    fn departed_peer_counts_after_restart_only_if_uncompared() {
        let (mut state, mut view) = started();
        view.merge(node_info(3, 1, Phase::Left));
        let (again, seen) = restarted(&state, &view);
        assert_eq!(again.missing(&seen).collect::<Vec<_>>(), [B, C]);
        state.note_compared(C, false, &view);
        let (again, seen) = restarted(&state, &view);
        assert_eq!(again.missing(&seen).collect::<Vec<_>>(), [B]);
    }

    #[test]
    fn a_lone_node_is_complete_only_once_it_has_joined() {
        let (mut state, mut view) = (Completeness::default(), view());
        view.enter(Phase::Joining);
        assert!(!state.update(&view));
        view.enter(Phase::Joined);
        assert!(state.update(&view));
    }

    #[test]
    fn rejoining_node_must_compare_again() {
        let (mut state, view) = started();
        assert!(state.note_compared(B, true, &view));
        state.restart();
        assert!(!state.update(&view));
        assert!(!state.note_compared(B, false, &view));
    }
}
