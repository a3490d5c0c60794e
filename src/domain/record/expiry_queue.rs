//! `ExpiryQueue`: the keys that expire, in the order in which they do.
//!
//! A key is queued for the time when it expires. The caller that takes it must check the key again, because its
//! expiry may have changed meanwhile. So an extension needs no change here.

use std::collections::{BTreeMap, HashSet};

use crate::{Key, KeyList, Timestamp};

/// Keys that expire within the same quarter of a second are in one list.
const SLOT_NS: u64 = 250_000_000;

/// The keys that wait for their expiry.
#[derive(Debug, Default)]
pub struct ExpiryQueue {
    slots: BTreeMap<u64, KeyList>,
    len: usize,
}

impl ExpiryQueue {
    /// Queues a key for this time.
    pub fn push(&mut self, key: Key, at: Timestamp) {
        self.slots.entry(at.as_nanos() / SLOT_NS).or_default().push(key);
        self.len += 1;
    }

    /// How many keys are queued. A key counts as often as it was queued.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether the queue has no keys.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Takes at most `limit` keys whose time has come, each with that time, to within 250 ms. A key may be up to 250 ms
    /// late.
    pub fn take(&mut self, now: Timestamp, limit: usize) -> Vec<(Key, Timestamp)> {
        let mut taken = Vec::new();
        while let Some(mut first) = self.slots.first_entry() {
            if (first.key() + 1) * SLOT_NS > now.as_nanos() || taken.len() >= limit {
                break;
            }
            let at = Timestamp::from_nanos(first.key() * SLOT_NS);
            let count = limit - taken.len();
            taken.extend(first.get_mut().take(count).map(|key| (key, at)));
            if first.get().len() == 0 {
                first.remove();
            }
        }
        self.len -= taken.len();
        taken
    }

    /// Removes duplicates and the keys that `keeps` rejects. Each remaining key stays at its earliest time.
    pub fn retain_once(&mut self, mut keeps: impl FnMut(&Key) -> bool) {
        let mut seen = HashSet::new();
        for keys in self.slots.values_mut() {
            *keys = keys.filter(|key| keeps(key) && seen.insert(key.clone())).collect();
        }
        self.slots.retain(|_, keys| keys.len() > 0);
        self.len = seen.len();
    }

    /// Adds everything that another queue has.
    pub fn append(&mut self, other: Self) {
        for (slot, keys) in other.slots {
            self.slots.entry(slot).or_default().extend(keys);
        }
        self.len += other.len;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_out_once_in_order_and_not_before_they_expire() {
        let key = |ms: u64| Key::new(ms.to_string()).unwrap();
        let at = |ms: u64| Timestamp::from_nanos(ms * 1_000_000);
        let mut queue = ExpiryQueue::default();
        let times = [100, 5_000, 249, 250, 60_000, 7];
        for ms in times {
            queue.push(key(ms), at(ms));
        }
        let mut left = times.to_vec();
        for now in (0..70_000).step_by(50) {
            for (taken, _) in queue.take(at(now), 2) {
                let ms: u64 = taken.as_text().unwrap().parse().unwrap();
                assert!(ms <= now && now <= ms + 300, "{ms} at {now}");
                left.retain(|other| *other != ms);
            }
        }
        assert!(left.is_empty(), "{left:?}");
        assert!(queue.is_empty() && queue.slots.is_empty());
    }

    #[test]
    fn take_respects_limit() {
        let mut queue = ExpiryQueue::default();
        for number in 0..10 {
            queue.push(Key::new([number]).unwrap(), Timestamp::from_nanos(number.into()));
        }
        let now = Timestamp::from_nanos(u64::MAX);
        let taken: Vec<usize> = (0..5).map(|_| queue.take(now, 3).len()).collect();
        assert_eq!(taken, [3, 3, 3, 1, 0]);
    }

    #[test]
    fn duplicate_key_is_kept_once_at_earliest_time() {
        let key = |name: &str| Key::new(name).unwrap();
        let at = |seconds: u64| Timestamp::from_nanos(seconds * 1_000_000_000);
        let mut queue = ExpiryQueue::default();
        for seconds in [9, 5, 7] {
            queue.push(key("often"), at(seconds));
        }
        queue.push(key("removed"), at(1));
        let mut rest = ExpiryQueue::default();
        rest.push(key("other"), at(6));
        queue.retain_once(|key| key.as_text() != Some("removed"));
        assert_eq!(queue.len(), 1);
        queue.append(rest);
        let taken = queue.take(at(100), 10);
        assert_eq!(taken, [(key("often"), at(5)), (key("other"), at(6))]);
        assert_eq!(queue.len(), 0);
    }
}
