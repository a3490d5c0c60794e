//! `ReplicationLags`: whether each member has everything that this node has and, if not, since when.
//!
//! A member has everything if it is up, this node keeps no hints for it, no write to it has been waiting for
//! long, and the last comparison found them equal. This can be checked at any time. To know since when it is
//! not so, the members are checked every second.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::app::layout::shards::Shards;
use crate::app::membership::members::Members;
use crate::domain::{MemberState, NodeId};

use super::anti_entropy::AntiEntropy;
use super::hinted_handoff::HintedHandoff;

/// How often the members are checked. A lag is known to this precision.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// If a member has not answered a write for longer than this, it may never get it. With a shorter time, every
/// member under load would seem behind.
const SLOW_WRITE: Duration = Duration::from_millis(250);

pub(crate) struct ReplicationLags {
    members: Arc<Members>,
    handoff: Arc<HintedHandoff>,
    anti_entropy: Arc<AntiEntropy>,
    shards: Arc<Shards>,
    /// When each member was last in sync.
    in_sync_at: Mutex<BTreeMap<NodeId, Instant>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicationLag {
    /// The number of keys that it missed and that this node keeps as hints.
    pub(crate) hints: u64,
    /// Whether it is known to have everything.
    pub(crate) in_sync: bool,
    /// How long ago this was last known; `None` if it never was.
    pub(crate) behind_for: Option<Duration>,
}

impl ReplicationLags {
    pub(crate) fn new(
        members: &Arc<Members>,
        handoff: &Arc<HintedHandoff>,
        anti_entropy: &Arc<AntiEntropy>,
        shards: &Arc<Shards>,
    ) -> Self {
        Self {
            members: Arc::clone(members),
            handoff: Arc::clone(handoff),
            anti_entropy: Arc::clone(anti_entropy),
            shards: Arc::clone(shards),
            in_sync_at: Mutex::default(),
        }
    }

    /// Checks the members for as long as the node runs.
    pub(crate) async fn run(&self) {
        loop {
            for (member, state) in self.members.view().others() {
                self.of(member.id, state);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// The replication lag of a member in this state.
    pub(crate) fn of(&self, member: NodeId, state: MemberState) -> ReplicationLag {
        let hints = self.handoff.count(member);
        let in_sync = state == MemberState::Alive
            && hints == 0
            && self.anti_entropy.is_in_sync(member)
            && self
                .shards
                .commit_stats(member)
                .unanswered_write
                .is_none_or(|time| time <= SLOW_WRITE);
        let mut in_sync_at = self.in_sync_at.lock();
        let now = Instant::now();
        if in_sync {
            in_sync_at.insert(member, now);
        }
        let behind_for = in_sync_at.get(&member).map(|at| now.saturating_duration_since(*at));
        ReplicationLag { hints, in_sync, behind_for }
    }
}

#[cfg(test)]
mod tests {
    use crate::app::fixture::{Fixture, key};
    use crate::domain::NodeId;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_lag_begins_when_the_member_was_in_sync_last_and_ends_when_it_is_again() {
        let node = Fixture::with_peers([2]).build();
        let seen = || {
            let member = node.client().cluster().members.remove(0);
            (member.hints, member.in_sync, member.lag)
        };
        // They have not been compared yet.
        assert_eq!(seen(), (0, false, None));
        node.node.anti_entropy().believe_in_sync(NodeId::new(2));
        assert_eq!(seen(), (0, true, Some(Duration::ZERO)));
        tokio::time::advance(Duration::from_secs(3)).await;
        node.node.handoff().note(NodeId::new(2), key("k"));
        assert_eq!(seen(), (1, false, Some(Duration::from_secs(3))));
        node.node.handoff().drop_hints(NodeId::new(2));
        assert_eq!(seen(), (0, true, Some(Duration::ZERO)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_was_heard_when_it_stated_itself_and_says_what_it_runs() {
        let node = Fixture::with_peers([2]).build();
        tokio::time::advance(Duration::from_secs(7)).await;
        let member = node.client().cluster().members.remove(0);
        assert_eq!(member.last_heard, Some(Duration::from_secs(7)));
        assert_eq!(member.version.as_deref(), Some("1.2.3"));
    }
}
