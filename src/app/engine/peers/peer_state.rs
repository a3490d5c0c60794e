//! `PeerStates`: what the other nodes announced last, besides their records.
//!
//! The GC watermark of a node says something about the nodes that were compared with it. So it only counts if
//! the node has joined, or was known before. Nodes also announce whom they know. If two of them do not know
//! each other, they may belong to clusters that were founded separately (`domain/cluster/cluster_relation.rs`) and
//! have not met yet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lally_domain::layout::LayoutId;
use lally_domain::{NodeId, Phase, Timestamp};
use lally_ports::Announcement;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The maximum number of addresses at which nodes are looked for.
const MAX_UNCONFIRMED_ADDRS: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct PeerStates {
    stated: Mutex<BTreeMap<NodeId, PeerState>>,
    /// The nodes of the cluster that this node has abandoned. Kept until it has joined the other cluster.
    abandoned: Mutex<BTreeSet<NodeId>>,
    /// Addresses of nodes that only a joining node has mentioned.
    unconfirmed_addrs: Mutex<BTreeSet<String>>,
    /// When each node was last heard from, in any way.
    heard: Mutex<BTreeMap<NodeId, Instant>>,
    /// The nodes that have announced themselves since this node started, and since they were last down.
    in_contact: Mutex<BTreeSet<NodeId>>,
}

#[derive(Debug)]
struct PeerState {
    /// The GC watermark of the node, if it counts.
    gc_watermark: Timestamp,
    /// The nodes that it knows.
    knows: BTreeSet<NodeId>,
    /// The release that it runs. Empty if it does not say.
    version: String,
    /// Whether the peer has every acknowledged write.
    is_complete: bool,
    /// Its `max_memory`, or 0.
    max_memory: u64,
    layout: LayoutId,
}

impl PeerStates {
    /// Records what a sender announced. Returns its GC watermark, or zero if that does not count.
    pub(crate) fn note(&self, announcement: &Announcement, is_known: bool) -> Timestamp {
        let counts = is_known || announcement.sender.phase == Phase::Joined;
        let gc_watermark = if counts { announcement.gc_watermark } else { Timestamp::ZERO };
        let nodes = announcement.nodes.iter().filter(|m| m.phase != Phase::Left);
        let knows = nodes.map(|node| node.id).collect();
        let (sender, version) = (announcement.sender.id, announcement.version.clone());
        let (is_complete, max_memory) = (announcement.is_complete, announcement.max_memory);
        self.stated.lock().insert(
            sender,
            PeerState {
                gc_watermark,
                knows,
                version,
                is_complete,
                max_memory,
                layout: announcement.layout,
            },
        );
        self.note_heard(sender);
        gc_watermark
    }

    /// Records an announcement of a peer. Returns whether it is the first since this node started or the peer was
    /// down.
    pub(crate) fn regain_contact(&self, node: NodeId) -> bool {
        self.in_contact.lock().insert(node)
    }

    /// Records that a peer is down.
    pub(crate) fn lose_contact(&self, node: NodeId) {
        self.in_contact.lock().remove(&node);
    }

    /// The GC watermark of a node, as far as this node knows.
    pub(crate) fn gc_watermark_of(&self, node: NodeId) -> Timestamp {
        self.stated.lock().get(&node).map(|stated| stated.gc_watermark).unwrap_or_default()
    }

    /// Whether a peer has every acknowledged write, as last announced.
    pub(crate) fn is_complete(&self, node: NodeId) -> bool {
        self.stated.lock().get(&node).is_some_and(|stated| stated.is_complete)
    }

    /// The `max_memory` of a node, as last announced. `u64::MAX` if it has none.
    pub(crate) fn limit_of(&self, node: NodeId) -> u64 {
        let limit = self.stated.lock().get(&node).map(|stated| stated.max_memory);
        limit.filter(|limit| *limit > 0).unwrap_or(u64::MAX)
    }

    /// The layout of a node, as last announced.
    pub(crate) fn layout_of(&self, node: NodeId) -> LayoutId {
        self.stated.lock().get(&node).map(|stated| stated.layout).unwrap_or_default()
    }

    /// The release that a node runs, as last announced.
    pub(crate) fn version_of(&self, node: NodeId) -> Option<String> {
        let version = self.stated.lock().get(&node).map(|stated| stated.version.clone());
        version.filter(|version| !version.is_empty())
    }

    /// Records that a peer was just heard from.
    pub(crate) fn note_heard(&self, node: NodeId) {
        self.heard.lock().insert(node, Instant::now());
    }

    /// How long ago a node was last heard from.
    pub(crate) fn last_heard(&self, node: NodeId) -> Option<Duration> {
        self.heard.lock().get(&node).map(Instant::elapsed)
    }

    /// Whether two of these nodes do not know each other.
    pub(crate) fn any_unknown_to_each_other(&self, nodes: &[NodeId]) -> bool {
        let stated = self.stated.lock();
        let knows = |one, other| {
            one == other || stated.get(one).is_none_or(|stated| stated.knows.contains(other))
        };
        nodes.iter().any(|one| nodes.iter().any(|other| !knows(one, other)))
    }

    /// Records the peers that this node abandons to join another cluster. The list is empty once it has joined.
    pub(crate) fn abandon(&self, nodes: impl IntoIterator<Item = NodeId>) {
        *self.abandoned.lock() = nodes.into_iter().collect();
    }

    /// Whether this node has abandoned a peer to join another cluster. Such a peer does not have that cluster's
    /// writes.
    pub(crate) fn is_abandoned(&self, node: NodeId) -> bool {
        self.abandoned.lock().contains(&node)
    }

    /// Whether any of these nodes knows `node`. One that has announced nothing is assumed to know it.
    pub(crate) fn is_known_to_any(&self, node: NodeId, nodes: &[NodeId]) -> bool {
        let stated = self.stated.lock();
        nodes.iter().any(|id| stated.get(id).is_none_or(|stated| stated.knows.contains(&node)))
    }

    /// Records an address at which a node is reported to be, so that it is probed later.
    pub(crate) fn note_unconfirmed_addr(&self, addr: String) {
        let mut unconfirmed_addrs = self.unconfirmed_addrs.lock();
        if unconfirmed_addrs.len() < MAX_UNCONFIRMED_ADDRS {
            unconfirmed_addrs.insert(addr);
        }
    }

    /// Returns and clears the unconfirmed addresses.
    pub(crate) fn take_unconfirmed_addrs(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.unconfirmed_addrs.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{announced, node_info};

    #[test]
    fn peers_are_unacquainted_until_both_know_each_other() {
        let peer_states = PeerStates::default();
        let ids = [1, 2].map(NodeId::new);
        // Nothing is known about nodes that have announced nothing.
        assert!(!peer_states.any_unknown_to_each_other(&ids));
        peer_states.note(&announced(node_info(1, Phase::Joined), vec![]), false);
        assert!(peer_states.any_unknown_to_each_other(&ids));
        peer_states.note(
            &announced(node_info(1, Phase::Joined), vec![node_info(2, Phase::Joined)]),
            false,
        );
        peer_states
            .note(&announced(node_info(2, Phase::Joined), vec![node_info(1, Phase::Left)]), false);
        assert!(peer_states.any_unknown_to_each_other(&ids));
        peer_states.note(
            &announced(node_info(2, Phase::Joined), vec![node_info(1, Phase::Joining)]),
            false,
        );
        assert!(!peer_states.any_unknown_to_each_other(&ids));
    }

    #[test]
    fn gc_watermark_of_unknown_unjoined_node_is_ignored() {
        let peer_states = PeerStates::default();
        let at = Timestamp::from_nanos(7);
        for (phase, is_known, counts) in [
            (Phase::Joining, false, Timestamp::ZERO),
            (Phase::Joining, true, at),
            (Phase::Joined, false, at),
            (Phase::Left, false, Timestamp::ZERO),
        ] {
            let announcement =
                Announcement { gc_watermark: at, ..announced(node_info(1, phase), vec![]) };
            assert_eq!(peer_states.note(&announcement, is_known), counts);
            assert_eq!(peer_states.gc_watermark_of(NodeId::new(1)), counts);
        }
    }

    #[test]
    fn unconfirmed_addresses_are_limited_and_returned_once() {
        let peer_states = PeerStates::default();
        for n in 0..2 * MAX_UNCONFIRMED_ADDRS {
            peer_states.note_unconfirmed_addr(n.to_string());
        }
        assert_eq!(peer_states.take_unconfirmed_addrs().len(), MAX_UNCONFIRMED_ADDRS);
        assert!(peer_states.take_unconfirmed_addrs().is_empty());
    }
}
