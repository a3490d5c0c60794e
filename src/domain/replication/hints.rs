//! Hints for one absent node: the keys it missed, not the values.
//!
//! The newest entry is read at delivery, so a key that was overwritten a thousand times is delivered once.
//! The queue is limited in bytes. If a key does not fit, the queue only notes that the node needs a full
//! comparison. Anti-entropy takes care of that.

use std::collections::{HashSet, VecDeque};

use crate::Key;

/// What a key costs in addition to its text, because it is held in two places.
const OVERHEAD_BYTES: usize = 64;

/// A queue with at most this many keys is not pruned.
const PRUNE_THRESHOLD: usize = 1_024;

/// The keys that a node missed, oldest first while they are few.
#[derive(Debug, Clone)]
pub struct HintQueue {
    order: VecDeque<Key>,
    queued: HashSet<Key>,
    /// Keys that were taken for delivery and may not have arrived yet. Their bytes still count.
    in_flight: usize,
    bytes_in_flight: usize,
    bytes: usize,
    max_bytes: usize,
    overflowed: bool,
    /// How many keys have come since the queue was last pruned.
    pushed: usize,
}

impl HintQueue {
    /// An empty queue that holds at most this many bytes.
    pub fn new(max_bytes: usize) -> Self {
        Self {
            order: VecDeque::new(),
            queued: HashSet::new(),
            in_flight: 0,
            bytes_in_flight: 0,
            bytes: 0,
            max_bytes,
            overflowed: false,
            pushed: 0,
        }
    }

    /// Notes that the node missed a write of this key.
    pub fn push(&mut self, key: Key) {
        if self.queued.contains(&key) {
            return;
        }
        let cost = cost(&key);
        self.pushed += 1;
        if self.bytes + cost > self.max_bytes {
            self.overflowed = true;
            return;
        }
        self.bytes += cost;
        self.queued.insert(key.clone());
        self.order.push_back(key);
    }

    /// Checks two old keys for each new one, and drops those that this node no longer holds. So the elements that pass
    /// through a list used as a queue do not fill the hint queue.
    pub fn prune(&mut self, is_held: impl Fn(&Key) -> bool) {
        let count = 2 * std::mem::take(&mut self.pushed);
        for _ in 0..count.min(self.order.len().saturating_sub(PRUNE_THRESHOLD)) {
            let Some(key) = self.order.pop_front() else { return };
            if is_held(&key) {
                self.order.push_back(key);
            } else {
                self.queued.remove(&key);
                self.bytes -= cost(&key);
            }
        }
    }

    /// Takes up to `limit` keys for delivery, oldest first. Each must be reported as
    /// [delivered](Self::delivered) or [put back](Self::put_back).
    pub fn take(&mut self, limit: usize) -> Vec<Key> {
        let taken: Vec<Key> = self.order.drain(..limit.min(self.order.len())).collect();
        for key in &taken {
            self.queued.remove(key);
            self.bytes_in_flight += cost(key);
        }
        self.in_flight += taken.len();
        taken
    }

    /// Records that a taken key was delivered.
    pub fn delivered(&mut self, key: &Key) {
        self.in_flight -= 1;
        self.bytes_in_flight -= cost(key);
        self.bytes -= cost(key);
    }

    /// Queues a taken key again, because it was not delivered.
    pub fn put_back(&mut self, key: Key) {
        self.delivered(&key);
        self.push(key);
    }

    /// Drops all waiting hints, because the node no longer needs them.
    pub fn clear(&mut self) {
        self.order.clear();
        self.queued.clear();
        (self.bytes, self.overflowed) = (self.bytes_in_flight, false);
    }

    /// The number of keys that the peer may be missing, including those in flight.
    pub fn len(&self) -> usize {
        self.order.len() + self.in_flight
    }

    /// Whether the node is known to have every key.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether a key is waiting to be taken.
    pub fn has_waiting(&self) -> bool {
        !self.order.is_empty()
    }

    /// Whether keys did not fit since the last [`clear_overflow`](Self::clear_overflow). The node then
    /// needs a full comparison.
    pub const fn overflowed(&self) -> bool {
        self.overflowed
    }

    /// Clears the overflow flag, once a full comparison with the peer has been requested.
    pub fn clear_overflow(&mut self) {
        self.overflowed = false;
    }
}

fn cost(key: &Key) -> usize {
    key.stored().len() + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    #[test]
    fn overwrites_of_a_key_are_one_hint_and_hints_leave_in_order() {
        let mut hints = HintQueue::new(10_000);
        for text in ["a", "b", "a", "c", "b"] {
            hints.push(key(text));
        }
        assert_eq!(hints.take(2), vec![key("a"), key("b")]);
        hints.push(key("a"));
        assert_eq!(hints.take(9), vec![key("c"), key("a")]);
        assert!(!hints.has_waiting());
    }

    #[test]
    fn prune_drops_only_hints_for_keys_no_longer_held() {
        let mut hints = HintQueue::new(1 << 20);
        for number in 0..100_000 {
            hints.push(key(&number.to_string()));
            hints.prune(|held| held.as_bytes().ends_with(b"000"));
        }
        assert!(hints.len() <= PRUNE_THRESHOLD + 1 && !hints.overflowed());
        let left = hints.take(usize::MAX);
        assert_eq!(left.iter().filter(|it| it.as_bytes().ends_with(b"000")).count(), 99);
    }

    /// Otherwise an operator might stop the node because no hints are left, and lose those in flight.
    #[test]
    fn in_flight_hints_count_until_delivered() {
        let mut hints = HintQueue::new(10_000);
        for text in ["a", "b", "c"] {
            hints.push(key(text));
        }
        hints.take(2);
        assert_eq!(hints.len(), 3);
        hints.put_back(key("a"));
        assert_eq!(hints.len(), 3);
        hints.delivered(&key("b"));
        assert_eq!((hints.len(), hints.is_empty()), (2, false));
        assert_eq!(hints.take(1), [key("c")]);
        hints.clear();
        assert_eq!((hints.len(), hints.has_waiting()), (1, false));
        hints.delivered(&key("c"));
        assert!(hints.is_empty() && hints.bytes == 0);
    }

    #[test]
    fn full_queue_sets_overflow_flag_instead_of_growing() {
        let mut hints = HintQueue::new(2 * (OVERHEAD_BYTES + 1));
        hints.push(key("a"));
        hints.push(key("b"));
        assert!(!hints.overflowed());
        hints.push(key("c"));
        assert!(hints.overflowed());
        assert_eq!(hints.len(), 2);
        hints.clear_overflow();
        let taken = hints.take(1);
        hints.push(key("d"));
        assert_eq!(hints.len(), 2, "what is under way takes its room");
        hints.clear_overflow();
        hints.delivered(&taken[0]);
        hints.push(key("c"));
        assert_eq!(hints.len(), 2);
        assert!(!hints.overflowed());
    }
}
