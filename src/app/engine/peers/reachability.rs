//! `Reachability`: which nodes reach each other at the addresses that they advertise.
//!
//! If a node hears from a peer that it has not reached since the peer's start, it calls back. A
//! starting node waits for these calls. So a node whose address is wrong or behind a firewall finds out
//! before it counts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lally_domain::{NodeId, NodeInfo, Phase};
use parking_lot::Mutex;
use tokio::sync::watch;

/// How long a node waits for the calls in each round of joining. They usually come at once.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Reachability {
    /// The nodes that have called this node at its address.
    callers: watch::Sender<BTreeSet<NodeId>>,
    /// The last generation of each node that this node has reached.
    reached: Mutex<BTreeMap<NodeId, u64>>,
}

impl Reachability {
    /// Records that a peer has called this node.
    pub(crate) fn note_caller(&self, node: NodeId) {
        self.callers.send_if_modified(|callers| callers.insert(node));
    }

    pub(crate) fn is_called_by(&self, node: NodeId) -> bool {
        self.callers.borrow().contains(&node)
    }

    /// Waits until all these nodes have called this node, but only for a moment.
    pub(crate) async fn wait_for_calls(&self, nodes: &BTreeSet<NodeId>) {
        let mut callers = self.callers.subscribe();
        let all = callers.wait_for(|callers| nodes.is_subset(callers));
        drop(tokio::time::timeout(CALLBACK_TIMEOUT, all).await);
    }

    /// Records that this node has reached a peer.
    pub(crate) fn note_reached(&self, node: &NodeInfo) {
        self.reached.lock().insert(node.id, node.generation);
    }

    /// Whether a node is waiting for a call from this node.
    pub(crate) fn needs_callback(&self, node: &NodeInfo) -> bool {
        node.phase != Phase::Left && self.reached.lock().get(&node.id) != Some(&node.generation)
    }
}
