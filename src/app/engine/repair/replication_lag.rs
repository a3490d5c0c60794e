//! `ReplicationLags`: whether each node has everything that this node has and, if not, since when.
//!
//! A node has everything if it is up, this node keeps no hints for it, no write to it has been waiting for
//! long, and the last comparison found them equal. This can be checked at any time. To know since when it is
//! not so, the nodes are checked every second.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lally_domain::{NodeId, NodeState};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::peers::membership::Membership;
use crate::router::shards::Shards;

use super::anti_entropy::AntiEntropy;
use super::hinted_handoff::HintedHandoff;

/// How often the nodes are checked. A lag is known to this precision.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// If a node has not answered a write for longer than this, it may never get it. With a shorter time, every
/// node under load would seem behind.
const SLOW_WRITE: Duration = Duration::from_millis(250);

pub(crate) struct ReplicationLags {
    membership: Arc<Membership>,
    handoff: Arc<HintedHandoff>,
    anti_entropy: Arc<AntiEntropy>,
    shards: Arc<Shards>,
    /// When each node was last in sync.
    in_sync_at: Mutex<BTreeMap<NodeId, Instant>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicationLag {
    /// The number of keys that it missed and that this node keeps as hints.
    pub(crate) hints: u64,
    /// Whether the peer is known to have all of this node's data.
    pub(crate) in_sync: bool,
    /// How long ago the peer was last known to be in sync. `None` if it never was.
    pub(crate) behind_for: Option<Duration>,
}

impl ReplicationLags {
    pub(crate) fn new(
        membership: &Arc<Membership>,
        handoff: &Arc<HintedHandoff>,
        anti_entropy: &Arc<AntiEntropy>,
        shards: &Arc<Shards>,
    ) -> Self {
        Self {
            membership: Arc::clone(membership),
            handoff: Arc::clone(handoff),
            anti_entropy: Arc::clone(anti_entropy),
            shards: Arc::clone(shards),
            in_sync_at: Mutex::default(),
        }
    }

    /// Checks the peers for as long as this node runs.
    pub(crate) async fn run(&self) {
        loop {
            for (node, state) in self.membership.view().others() {
                self.of(node.id, state);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// The replication lag of a node in this state.
    pub(crate) fn of(&self, node: NodeId, state: NodeState) -> ReplicationLag {
        let hints = self.handoff.count(node);
        let in_sync = state == NodeState::Alive
            && hints == 0
            && self.anti_entropy.is_in_sync(node)
            && self
                .shards
                .commit_stats(node)
                .unanswered_write
                .is_none_or(|time| time <= SLOW_WRITE);
        let mut in_sync_at = self.in_sync_at.lock();
        let now = Instant::now();
        if in_sync {
            in_sync_at.insert(node, now);
        }
        let behind_for = in_sync_at.get(&node).map(|at| now.saturating_duration_since(*at));
        ReplicationLag { hints, in_sync, behind_for }
    }
}

#[cfg(test)]
mod tests {
    use crate::fixture::{Fixture, key};
    use lally_domain::NodeId;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn lag_is_time_since_peer_was_last_in_sync() {
        let node = Fixture::with_peers([2]).build();
        let seen = || {
            let peer = node.client().cluster().nodes.remove(0);
            (peer.hints, peer.in_sync, peer.lag)
        };
        // They have not been compared yet.
        assert_eq!(seen(), (0, false, None));
        node.node.anti_entropy().assume_in_sync(NodeId::new(2));
        assert_eq!(seen(), (0, true, Some(Duration::ZERO)));
        tokio::time::advance(Duration::from_secs(3)).await;
        node.node.handoff().note(NodeId::new(2), key("k"));
        assert_eq!(seen(), (1, false, Some(Duration::from_secs(3))));
        node.node.handoff().drop_hints(NodeId::new(2));
        assert_eq!(seen(), (0, true, Some(Duration::ZERO)));
    }

    #[tokio::test(start_paused = true)]
    async fn announcement_sets_last_heard_and_version() {
        let node = Fixture::with_peers([2]).build();
        tokio::time::advance(Duration::from_secs(7)).await;
        let peer = node.client().cluster().nodes.remove(0);
        assert_eq!(peer.last_heard, Some(Duration::from_secs(7)));
        assert_eq!(peer.version.as_deref(), Some("1.2.3"));
    }
}
