//! The read quorum as a value: which replica to ask next, which entry wins, and which replicas need repair.
//!
//! After the get core of `riak_kv`. "Not found" and tombstones are answers like any other. The node that
//! reads is usually one of the replicas, and its own copy is the first answer.

use std::collections::VecDeque;

use crate::{KeyState, NodeId, Progress, Required};

/// Tracks the replies to one quorum read.
#[derive(Debug, Clone)]
pub struct ReadQuorum {
    required: Required,
    /// The peers that were not asked yet, nearest first.
    candidates: VecDeque<NodeId>,
    /// The peers that were asked and have not replied yet.
    asked: Vec<NodeId>,
    /// The peers that were asked and failed. A late reply still counts.
    failed: Vec<NodeId>,
    /// The replicas that replied, with what each of them holds.
    answered: Vec<(NodeId, KeyState)>,
    newest: KeyState,
}

impl ReadQuorum {
    /// A read that begins with this node's own copy. It may ask these peers, nearest first.
    pub fn new(
        required: Required,
        this_node: NodeId,
        own_copy: KeyState,
        peers: impl IntoIterator<Item = NodeId>,
    ) -> Self {
        let candidates = peers.into_iter().filter(|peer| *peer != this_node).collect();
        let answered = vec![(this_node, own_copy.clone())];
        Self {
            required,
            candidates,
            asked: Vec::new(),
            failed: Vec::new(),
            answered,
            newest: own_copy,
        }
    }

    /// A read by a node that is not a replica.
    pub fn of_others(required: Required, peers: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            required,
            candidates: peers.into_iter().collect(),
            asked: Vec::new(),
            failed: Vec::new(),
            answered: Vec::new(),
            newest: KeyState::default(),
        }
    }

    /// The next peer to ask; `None` if the quorum is met once all pending peers answer.
    pub fn next_to_ask(&mut self) -> Option<NodeId> {
        if self.required.is_met_by(self.answered.len() + self.asked.len()) {
            return None;
        }
        self.ask_one_more()
    }

    /// Picks one more peer than needed to ask, because the pending ones are slow. This is a hedged request (Dean
    /// and Barroso, "The tail at scale", 2013).
    pub fn ask_one_more(&mut self) -> Option<NodeId> {
        let peer = self.candidates.pop_front()?;
        self.asked.push(peer);
        Some(peer)
    }

    /// Records the reply of `node`, which holds `copy`. Ignored if the node was not asked.
    pub fn record_reply(&mut self, node: NodeId, copy: KeyState) {
        let was_asked = take(&mut self.asked, node) || take(&mut self.failed, node);
        if !was_asked {
            return;
        }
        self.answered.push((node, copy.clone()));
        self.newest = std::mem::take(&mut self.newest).merge(copy);
    }

    /// Records that `node` did not reply.
    pub fn record_failure(&mut self, node: NodeId) {
        if take(&mut self.asked, node) {
            self.failed.push(node);
        }
    }

    /// Whether enough replicas have answered, may still do so, or can no longer do so.
    pub fn progress(&self) -> Progress {
        let possible = self.answered.len() + self.asked.len() + self.candidates.len();
        if self.required.is_met_by(self.answered.len()) {
            Progress::Met
        } else if self.required.is_met_by(possible) {
            Progress::Pending
        } else {
            Progress::Unreachable
        }
    }

    /// The number of replicas that answered, this node included.
    pub fn achieved(&self) -> usize {
        self.answered.len()
    }

    /// The number of peers that were asked and have not answered.
    pub fn outstanding(&self) -> usize {
        self.asked.len()
    }

    /// The newest entries among the answers.
    pub const fn newest(&self) -> &KeyState {
        &self.newest
    }

    /// The number of answers needed.
    pub const fn required(&self) -> Required {
        self.required
    }

    /// The replicas whose reply equals the newest entries.
    pub fn holders(&self) -> Vec<NodeId> {
        let holds = |held: &KeyState| *held == self.newest;
        self.answered.iter().filter(|(_, held)| holds(held)).map(|(node, _)| *node).collect()
    }

    /// The replicas that have not answered: those not asked, then those asked, then those that
    /// failed.
    pub fn unanswered(&self) -> impl Iterator<Item = NodeId> {
        self.candidates.iter().chain(&self.asked).chain(&self.failed).copied()
    }

    /// Records that `node` now holds the newest entries, or that its repair is handled elsewhere.
    pub fn record_repaired(&mut self, node: NodeId) {
        if let Some((_, held)) = self.answered.iter_mut().find(|(known, _)| *known == node) {
            held.clone_from(&self.newest);
        }
    }

    /// The replicas that are missing a newest entry. Read repair sends it to them.
    pub fn behind(&self) -> Vec<NodeId> {
        let is_behind = |held: &KeyState| *held != self.newest;
        self.answered.iter().filter(|(_, held)| is_behind(held)).map(|(node, _)| *node).collect()
    }
}

/// Removes `node` from `nodes`. Returns whether it was there.
fn take(nodes: &mut Vec<NodeId>, node: NodeId) -> bool {
    let position = nodes.iter().position(|n| *n == node);
    position.map(|i| nodes.swap_remove(i)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, QuorumSpec, Timestamp, Value, Version};

    const ME: NodeId = NodeId::new(0);

    fn node(i: usize) -> NodeId {
        NodeId::new(i as u64)
    }

    fn copy(t: u64) -> KeyState {
        let version = Version::new(Timestamp::from_nanos(t), node(1));
        let entry = (t > 0).then(|| {
            if t.is_multiple_of(2) {
                Entry::tombstone(version)
            } else {
                Entry::live(version, Value::new("v"))
            }
        });
        entry.into()
    }

    fn read(required: u32, n: usize, own: u64) -> ReadQuorum {
        let spec: QuorumSpec = required.to_string().parse().unwrap();
        ReadQuorum::new(spec.among(n), ME, copy(own), (1..n).map(node))
    }

    /// Tries every order in which the asked peers fail, or answer with one of several versions. The driver
    /// asks a replacement whenever the machine wants one.
    fn explore(
        machine: &ReadQuorum,
        n: usize,
        required: u32,
        held: &[(usize, u64)],
        failed: usize,
    ) {
        let answered = held.len();
        let expected = if answered as u32 >= required {
            Progress::Met
        } else if ((n - failed) as u32) < required {
            Progress::Unreachable
        } else {
            Progress::Pending
        };
        assert_eq!(machine.progress(), expected);
        assert_eq!(machine.achieved(), answered);
        let newest = held.iter().map(|(_, t)| *t).max().unwrap_or(0);
        assert_eq!(machine.newest().clone(), copy(newest));
        let mut behind = machine.behind();
        behind.sort();
        let mut want: Vec<_> =
            held.iter().filter(|(_, t)| *t < newest).map(|(i, _)| node(*i)).collect();
        want.sort();
        assert_eq!(behind, want);

        let mut machine = machine.clone();
        while machine.next_to_ask().is_some() {}
        // Never asks more peers than the quorum needs, and never fewer while any are left.
        if expected == Progress::Pending {
            assert_eq!(answered + machine.outstanding(), required as usize);
        }
        for peer in machine.asked.clone() {
            let i = peer.as_u64() as usize;
            for t in [0, 1, 2] {
                let mut next = machine.clone();
                next.record_reply(peer, copy(t));
                next.record_reply(peer, copy(t));
                next.record_failure(peer);
                let mut held = held.to_vec();
                held.push((i, t));
                explore(&next, n, required, &held, failed);
            }
            let mut next = machine.clone();
            next.record_failure(peer);
            next.record_failure(peer);
            explore(&next, n, required, held, failed + 1);
        }
    }

    #[test]
    fn any_reply_order_finds_newest_entry_and_stale_replicas() {
        for n in 1..=5 {
            for required in 1..=n as u32 + 1 {
                for own in [0, 1] {
                    explore(&read(required, n, own), n, required, &[(0, own)], 0);
                }
            }
        }
    }

    #[test]
    fn non_replica_needs_peer_even_for_quorum_of_one() {
        let one = QuorumSpec::ONE.among(2);
        let mut read = ReadQuorum::of_others(one, [node(1), node(2)]);
        assert_eq!((read.progress(), read.achieved()), (Progress::Pending, 0));
        assert_eq!((read.next_to_ask(), read.next_to_ask()), (Some(node(1)), None));
        read.record_reply(node(1), copy(1));
        assert_eq!((read.progress(), read.newest().clone()), (Progress::Met, copy(1)));
        let no_replicas = ReadQuorum::of_others(one, []);
        assert_eq!(no_replicas.progress(), Progress::Unreachable);
    }

    #[test]
    fn quorum_of_one_asks_no_peer() {
        let mut one = read(1, 3, 1);
        assert_eq!(one.next_to_ask(), None);
        assert_eq!(one.progress(), Progress::Met);
    }

    #[test]
    fn a_failed_peer_is_replaced_by_the_next_nearest() {
        let mut two = read(2, 4, 0);
        assert_eq!(two.next_to_ask(), Some(node(1)));
        assert_eq!(two.next_to_ask(), None);
        two.record_failure(node(1));
        assert_eq!(two.next_to_ask(), Some(node(2)));
    }

    #[test]
    fn a_slow_peer_can_be_hedged_and_its_late_answer_still_counts() {
        let mut two = read(2, 4, 0);
        two.next_to_ask();
        assert_eq!(two.ask_one_more(), Some(node(2)));
        two.record_reply(node(2), copy(1));
        assert_eq!(two.progress(), Progress::Met);
        two.record_reply(node(1), copy(3));
        assert_eq!(two.newest().clone(), copy(3));
        assert_eq!(two.behind().len(), 2);
    }

    #[test]
    fn tombstone_beats_older_value_and_triggers_repair() {
        let mut two = read(2, 2, 1);
        two.next_to_ask();
        two.record_reply(node(1), copy(2));
        assert!(two.newest().own.as_ref().is_some_and(Entry::is_tombstone));
        assert_eq!(two.behind(), vec![ME]);
    }

    #[test]
    fn repaired_replica_counts_as_up_to_date() {
        let mut three = read(3, 4, 1);
        while three.next_to_ask().is_some() {}
        three.record_reply(node(1), copy(3));
        three.record_reply(node(2), KeyState::default());
        assert_eq!(three.holders(), vec![node(1)]);
        assert_eq!(three.unanswered().collect::<Vec<_>>(), vec![node(3)]);
        three.record_repaired(ME);
        three.record_repaired(node(3));
        assert_eq!((three.holders(), three.behind()), (vec![ME, node(1)], vec![node(2)]));
        let nothing = read(1, 2, 0);
        assert_eq!(nothing.holders(), vec![ME]);
    }

    #[test]
    fn replica_missing_key_is_repaired() {
        let mut two = read(2, 2, 1);
        two.next_to_ask();
        two.record_reply(node(1), KeyState::default());
        assert_eq!(two.behind(), vec![node(1)]);
    }

    #[test]
    fn value_and_expiry_from_different_replicas_are_merged() {
        let version = Version::new(Timestamp::from_nanos(9), node(1));
        let mut two = read(2, 2, 1);
        two.next_to_ask();
        two.record_reply(node(1), Entry::expiry(version, None).into());
        assert_eq!(two.newest().entries().count(), 2);
        assert_eq!(two.behind(), vec![ME, node(1)]);
    }

    #[test]
    fn unsolicited_reply_is_ignored() {
        let mut two = read(2, 3, 0);
        two.record_reply(node(2), copy(1));
        assert_eq!(two.achieved(), 1);
    }
}
