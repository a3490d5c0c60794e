//! `PeerStates`: what the other members announced last, besides their records.
//!
//! The horizon of a member says something about the members that were compared with it. So it only counts if
//! the member has joined, or was known before. Members also announce whom they know. If two of them do not know
//! each other, they may belong to clusters that were founded separately (`domain/cluster_relation.rs`) and
//! have not met yet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::domain::layout::LayoutId;
use crate::domain::{NodeId, Phase, Timestamp};
use crate::ports::Announcement;

/// The maximum number of addresses at which members are looked for.
const MAX_UNCONFIRMED_ADDRS: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct PeerStates {
    stated: Mutex<BTreeMap<NodeId, PeerState>>,
    /// The members of a cluster that this node has given up, until it has joined the other one.
    given_up: Mutex<BTreeSet<NodeId>>,
    /// Addresses of members that only a joining member has mentioned.
    unconfirmed_addrs: Mutex<BTreeSet<String>>,
    /// When each member was last heard from, in any way.
    heard: Mutex<BTreeMap<NodeId, Instant>>,
    /// The members that have announced themselves since this node started, and since they were last down.
    in_contact: Mutex<BTreeSet<NodeId>>,
}

#[derive(Debug)]
struct PeerState {
    /// The horizon of the member, if it counts.
    horizon: Timestamp,
    /// The members that it knows.
    knows: BTreeSet<NodeId>,
    /// The release that it runs. Empty if it does not say.
    version: String,
    /// Whether it lacks no acknowledged write.
    is_complete: bool,
    /// Its `max_memory`, or 0.
    max_memory: u64,
    layout: LayoutId,
}

impl PeerStates {
    /// Records what a sender announced. Returns its horizon, or zero if that does not count.
    pub(crate) fn note(&self, announcement: &Announcement, is_known: bool) -> Timestamp {
        let counts = is_known || announcement.sender.phase == Phase::Joined;
        let horizon = if counts { announcement.horizon } else { Timestamp::ZERO };
        let members = announcement.members.iter().filter(|m| m.phase != Phase::Left);
        let knows = members.map(|member| member.id).collect();
        let (sender, version) = (announcement.sender.id, announcement.version.clone());
        let (is_complete, max_memory) = (announcement.is_complete, announcement.max_memory);
        self.stated.lock().insert(
            sender,
            PeerState {
                horizon,
                knows,
                version,
                is_complete,
                max_memory,
                layout: announcement.layout,
            },
        );
        self.note_heard(sender);
        horizon
    }

    /// A member has announced itself. Returns whether that is the first time since this node started, or since it was down.
    pub(crate) fn regain_contact(&self, member: NodeId) -> bool {
        self.in_contact.lock().insert(member)
    }

    /// A member is down.
    pub(crate) fn lose_contact(&self, member: NodeId) {
        self.in_contact.lock().remove(&member);
    }

    /// The horizon of a member, as far as this node knows.
    pub(crate) fn horizon_of(&self, member: NodeId) -> Timestamp {
        self.stated.lock().get(&member).map(|stated| stated.horizon).unwrap_or_default()
    }

    /// Whether a member lacks no acknowledged write, as last announced.
    pub(crate) fn is_complete(&self, member: NodeId) -> bool {
        self.stated.lock().get(&member).is_some_and(|stated| stated.is_complete)
    }

    /// The `max_memory` of a member, as last announced. `u64::MAX` if it has none.
    pub(crate) fn limit_of(&self, member: NodeId) -> u64 {
        let limit = self.stated.lock().get(&member).map(|stated| stated.max_memory);
        limit.filter(|limit| *limit > 0).unwrap_or(u64::MAX)
    }

    /// The layout of a member, as last announced.
    pub(crate) fn layout_of(&self, member: NodeId) -> LayoutId {
        self.stated.lock().get(&member).map(|stated| stated.layout).unwrap_or_default()
    }

    /// The release that a member runs, as last announced.
    pub(crate) fn version_of(&self, member: NodeId) -> Option<String> {
        let version = self.stated.lock().get(&member).map(|stated| stated.version.clone());
        version.filter(|version| !version.is_empty())
    }

    /// A member was just heard from.
    pub(crate) fn note_heard(&self, member: NodeId) {
        self.heard.lock().insert(member, Instant::now());
    }

    /// How long ago a member was last heard from.
    pub(crate) fn last_heard(&self, member: NodeId) -> Option<Duration> {
        self.heard.lock().get(&member).map(Instant::elapsed)
    }

    /// Whether two of these members do not know each other.
    pub(crate) fn any_unknown_to_each_other(&self, members: &[NodeId]) -> bool {
        let stated = self.stated.lock();
        let knows = |one, other| {
            one == other || stated.get(one).is_none_or(|stated| stated.knows.contains(other))
        };
        members.iter().any(|one| members.iter().any(|other| !knows(one, other)))
    }

    /// This node gives up these members to join another cluster. The list is empty once it has joined.
    pub(crate) fn give_up(&self, members: impl IntoIterator<Item = NodeId>) {
        *self.given_up.lock() = members.into_iter().collect();
    }

    /// Whether this node has given up a member. Such a member does not have what the other cluster acknowledged.
    pub(crate) fn is_given_up(&self, member: NodeId) -> bool {
        self.given_up.lock().contains(&member)
    }

    /// Whether any of these members knows `member`. One that has announced nothing is assumed to know it.
    pub(crate) fn is_known_to_any(&self, member: NodeId, members: &[NodeId]) -> bool {
        let stated = self.stated.lock();
        members.iter().any(|id| stated.get(id).is_none_or(|stated| stated.knows.contains(&member)))
    }

    /// Somebody said that there is a member at this address.
    pub(crate) fn note_unconfirmed_addr(&self, addr: String) {
        let mut unconfirmed_addrs = self.unconfirmed_addrs.lock();
        if unconfirmed_addrs.len() < MAX_UNCONFIRMED_ADDRS {
            unconfirmed_addrs.insert(addr);
        }
    }

    /// Takes out the addresses at which members are said to be.
    pub(crate) fn take_unconfirmed_addrs(&self) -> BTreeSet<String> {
        std::mem::take(&mut *self.unconfirmed_addrs.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::fixture::{announced, member};

    #[test]
    fn members_are_apart_until_both_know_of_each_other() {
        let peer_states = PeerStates::default();
        let ids = [1, 2].map(NodeId::new);
        // Nothing is known about members that have announced nothing.
        assert!(!peer_states.any_unknown_to_each_other(&ids));
        peer_states.note(&announced(member(1, Phase::Joined), vec![]), false);
        assert!(peer_states.any_unknown_to_each_other(&ids));
        peer_states
            .note(&announced(member(1, Phase::Joined), vec![member(2, Phase::Joined)]), false);
        peer_states.note(&announced(member(2, Phase::Joined), vec![member(1, Phase::Left)]), false);
        assert!(peer_states.any_unknown_to_each_other(&ids));
        peer_states
            .note(&announced(member(2, Phase::Joined), vec![member(1, Phase::Joining)]), false);
        assert!(!peer_states.any_unknown_to_each_other(&ids));
    }

    #[test]
    fn the_horizon_of_an_unknown_member_that_has_not_joined_is_ignored() {
        let peer_states = PeerStates::default();
        let at = Timestamp::from_nanos(7);
        for (phase, is_known, counts) in [
            (Phase::Joining, false, Timestamp::ZERO),
            (Phase::Joining, true, at),
            (Phase::Joined, false, at),
            (Phase::Left, false, Timestamp::ZERO),
        ] {
            let announcement = Announcement { horizon: at, ..announced(member(1, phase), vec![]) };
            assert_eq!(peer_states.note(&announcement, is_known), counts);
            assert_eq!(peer_states.horizon_of(NodeId::new(1)), counts);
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
