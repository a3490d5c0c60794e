//! The second half of a confirmed read, as a value: which replicas must be sent the result before it may be
//! returned, and when enough replicas hold it.
//!
//! A read returns the newest copy of a majority. The next read may meet another majority and find an older
//! copy, because the newest one may be a write that has reached only one replica so far. So a confirmed
//! read first sends its result to as many replicas as it asked ("the reader writes back": Attiya, Bar-Noy
//! and Dolev, "Sharing memory robustly in message-passing systems", JACM 1995; Lynch and Shvartsman 1997
//! for many writers).
//!
//! Replicas that answered with exactly that entry hold it already. A replica that holds something newer
//! counts as well. A later read from it returns that entry or a newer one. And the newer write was not
//! complete when this read began, or the read would have met its majority.
//!
//! If no replica holds an entry, there is nothing to write back.

use std::collections::VecDeque;

use crate::{NodeId, Progress, ReadQuorum, WriteQuorum};

/// The write-back of one read.
#[derive(Debug, Clone)]
pub struct Confirmation {
    quorum: WriteQuorum,
    /// Replicas that were not sent the entry yet: first those known to be behind, last those that have not answered.
    candidates: VecDeque<NodeId>,
    /// Replicas that were sent the entry and have not answered.
    asked: Vec<NodeId>,
}

impl Confirmation {
    /// Writes the result of this read back to as many replicas as the read needed.
    pub fn of(read: &ReadQuorum) -> Self {
        let candidates: VecDeque<_> = read.behind().into_iter().chain(read.unanswered()).collect();
        let holders = read.holders();
        let replicas = holders.iter().copied().chain(candidates.iter().copied());
        let mut quorum = WriteQuorum::new(read.required(), replicas);
        for node in holders {
            quorum.record_ack(node);
        }
        Self { quorum, candidates, asked: Vec::new() }
    }

    /// The next replica to send the entry to; `None` if the quorum is met once all pending replicas acknowledge.
    pub fn next_to_ask(&mut self) -> Option<NodeId> {
        if self.quorum.required().is_met_by(self.quorum.achieved() + self.asked.len()) {
            return None;
        }
        self.ask_one_more()
    }

    /// Picks one more replica than needed to send the entry to, because the pending ones are slow.
    pub fn ask_one_more(&mut self) -> Option<NodeId> {
        let node = self.candidates.pop_front()?;
        self.asked.push(node);
        Some(node)
    }

    /// Records that `node` holds the entry or a newer one.
    pub fn record_held(&mut self, node: NodeId) {
        self.asked.retain(|asked| *asked != node);
        self.quorum.record_ack(node);
    }

    /// Records that `node` failed or timed out before it confirmed the entry.
    pub fn record_failure(&mut self, node: NodeId) {
        self.asked.retain(|asked| *asked != node);
        self.quorum.record_failure(node);
    }

    /// Whether enough replicas hold the entry, may still do so, or can no longer do so.
    pub fn progress(&self) -> Progress {
        self.quorum.progress()
    }

    /// The number of replicas known to hold the entry or a newer one.
    pub fn achieved(&self) -> usize {
        self.quorum.achieved()
    }

    /// The number of replicas that were sent the entry and have not answered.
    pub fn outstanding(&self) -> usize {
        self.asked.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, KeyState, QuorumSpec, Timestamp, Value, Version};

    fn node(i: usize) -> NodeId {
        NodeId::new(i as u64)
    }

    fn copy(t: u64) -> KeyState {
        let version = Version::new(Timestamp::from_nanos(t), node(1));
        (t > 0).then(|| Entry::live(version, Value::new("v"))).into()
    }

    /// The state of a peer when the read had enough answers.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Found {
        Holds(u64),
        Failed,
        Silent,
        NotAsked,
    }

    const EVERY_FINDING: [Found; 6] = [
        Found::Holds(2),
        Found::Holds(1),
        Found::Holds(0),
        Found::Failed,
        Found::Silent,
        Found::NotAsked,
    ];

    /// A read by node 0, which holds `own`, and the results of nodes 1 and up.
    fn read(required: u32, own: u64, found: &[Found]) -> ReadQuorum {
        let spec: QuorumSpec = required.to_string().parse().unwrap();
        let (unasked, asked): (Vec<_>, Vec<_>) =
            (1..=found.len()).partition(|i| found[i - 1] == Found::NotAsked);
        let peers = asked.iter().chain(&unasked).map(|i| node(*i));
        let mut read = ReadQuorum::new(spec.among(found.len() + 1), node(0), copy(own), peers);
        for i in asked {
            read.ask_one_more();
            match found[i - 1] {
                Found::Holds(t) => read.record_reply(node(i), copy(t)),
                Found::Failed => read.record_failure(node(i)),
                Found::Silent | Found::NotAsked => {}
            }
        }
        read
    }

    /// Tries every order in which replicas acknowledge or fail. The driver sends to a replacement whenever
    /// the machine asks for one. `open` is the number of replicas that may still acknowledge.
    fn explore(machine: &Confirmation, required: u32, held: usize, open: usize) {
        let expected = if held as u32 >= required {
            Progress::Met
        } else if ((held + open) as u32) < required {
            Progress::Unreachable
        } else {
            Progress::Pending
        };
        assert_eq!((machine.progress(), machine.achieved()), (expected, held));
        let mut machine = machine.clone();
        while machine.next_to_ask().is_some() {}
        // Never sends to more replicas than needed, and never to fewer while any are left.
        let wanted = (required as usize).saturating_sub(held);
        assert_eq!(machine.outstanding(), wanted.min(open));
        for node in machine.asked.clone() {
            let mut next = machine.clone();
            next.record_held(node);
            next.record_held(node);
            next.record_failure(node);
            explore(&next, required, held + 1, open - 1);
            let mut next = machine.clone();
            next.record_failure(node);
            next.record_failure(node);
            explore(&next, required, held, open - 1);
        }
    }

    #[test]
    fn write_back_goes_to_just_enough_replicas_in_any_order() {
        for peers in 0..=3u32 {
            for combination in 0..6usize.pow(peers) {
                let found: Vec<_> =
                    (0..peers).map(|i| EVERY_FINDING[combination / 6usize.pow(i) % 6]).collect();
                for (own, required) in [(0, 2), (1, 1), (1, 2), (2, 1), (2, 2), (2, 3), (1, 5)] {
                    let read = read(required, own, &found);
                    let newest = read.newest().own.as_ref();
                    let newest = newest.map_or(0, |own| own.version.timestamp.as_nanos());
                    if newest == 0 {
                        continue;
                    }
                    let holds = |t: &u64| *t == newest;
                    let held = found.iter().filter(|f| **f == Found::Holds(newest)).count()
                        + usize::from(holds(&own));
                    let open = peers as usize + 1 - held;
                    explore(&Confirmation::of(&read), required, held, open);
                }
            }
        }
    }

    #[test]
    fn a_read_whose_majority_agrees_sends_nothing() {
        let mut agreed = Confirmation::of(&read(2, 2, &[Found::Holds(2), Found::NotAsked]));
        assert_eq!((agreed.progress(), agreed.next_to_ask()), (Progress::Met, None));
    }

    #[test]
    fn write_back_order_is_stale_unasked_slow_failed() {
        let found =
            [Found::Failed, Found::Silent, Found::NotAsked, Found::Holds(2), Found::Holds(1)];
        let mut all = Confirmation::of(&read(6, 1, &found));
        let order: Vec<_> = std::iter::from_fn(|| all.next_to_ask()).collect();
        assert_eq!(order, [0, 5, 3, 2, 1].map(node));
    }

    #[test]
    fn slow_replica_is_hedged_and_unknown_node_is_ignored() {
        let found = [Found::Holds(2), Found::NotAsked];
        let mut two = Confirmation::of(&read(2, 1, &found));
        assert_eq!(two.next_to_ask(), Some(node(0)));
        assert_eq!(two.next_to_ask(), None);
        assert_eq!(two.ask_one_more(), Some(node(2)));
        two.record_held(node(9));
        assert_eq!(two.progress(), Progress::Pending);
        two.record_held(node(2));
        assert_eq!((two.progress(), two.outstanding()), (Progress::Met, 1));
    }
}
