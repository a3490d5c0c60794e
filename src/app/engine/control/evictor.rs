//! `Evictor`: chooses the keys that the primary evicts.
//!
//! An eviction is an ordinary removal, which the primary adds to its next commit. If each replica evicted by itself,
//! anti-entropy would bring the keys back.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};

use lally_domain::layout::PartitionSet;
use lally_domain::{Eviction, Key, KeyHash, Timestamp, Usage};
use parking_lot::Mutex;

use crate::storage::keyspace::{Keyspace, SCANNED_AT_ONCE};

/// The maximum number of samples for one commit. Only a large value needs more than one.
const MAX_SAMPLES: usize = 128;

#[derive(Default)]
pub(crate) struct Evictor {
    hand: Mutex<Hand>,
    /// Whether the last attempt found nothing to evict. Under a volatile policy, all nodes but the primary assume so.
    is_stuck: AtomicBool,
}

#[derive(Default)]
struct Hand {
    /// The hash at which the next sample begins.
    next: u64,
    /// What is left of the last sample, the next victim last. Each key has the usage for which it was chosen.
    victims: Vec<(KeyHash, Key, Usage)>,
}

impl Evictor {
    /// Offers keys to `evict` until the accepted keys add up to `excess` bytes. Returns how many were accepted.
    pub(crate) fn choose(
        &self,
        store: &Keyspace,
        partitions: &PartitionSet,
        (policy, now): (Eviction, Timestamp),
        excess: u64,
        mut evict: impl FnMut(&Key) -> bool,
    ) -> u32 {
        let mut hand = self.hand.lock();
        // Keys that were already offered. They are still in the store.
        let mut passed = HashSet::new();
        let (mut count, mut freed, mut samples, mut empty_laps) = (0, 0, 0, 0);
        let has_candidates = !policy.is_volatile() || store.stats().expiring > 0;
        while has_candidates && freed < excess {
            let Some((hash, key, usage)) = hand.victims.pop() else {
                // The first lap may have begun near its end.
                if samples == MAX_SAMPLES || empty_laps == 2 {
                    break;
                }
                hand.sample(store, partitions, (policy, now), &passed);
                (samples, empty_laps) = (samples + 1, empty_laps + u32::from(hand.next == 0));
                continue;
            };
            let record = store.record(&key).filter(|record| {
                partitions.contains(hash.partition())
                    && record.usage() == usage
                    && policy.rank(hash, record, now).is_some()
            });
            if record.is_some() && passed.insert(hash) {
                empty_laps = 0;
            }
            if let Some(record) = record.filter(|_| evict(&key)) {
                let stats = record.stats();
                (count, freed) = (count + 1, freed + stats.memory_bytes - stats.garbage_bytes);
            }
        }
        self.set_stuck(count == 0);
        count
    }

    pub(crate) fn set_stuck(&self, is_stuck: bool) {
        // Every batch calls this, and writing to memory that all cores share is expensive.
        if self.is_stuck() != is_stuck {
            self.is_stuck.store(is_stuck, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Relaxed)
    }
}

impl Hand {
    fn sample(
        &mut self,
        store: &Keyspace,
        partitions: &PartitionSet,
        (policy, now): (Eviction, Timestamp),
        passed: &HashSet<KeyHash>,
    ) {
        let next = KeyHash::from_u64(self.next);
        let rest = partitions.hashes().filter(|it| *it.end() >= next);
        let mut sample: Vec<_> = rest
            .flat_map(|it| store.records(next.max(*it.start())..=*it.end()))
            .take(SCANNED_AT_ONCE)
            .collect();
        let last = sample.get(SCANNED_AT_ONCE - 1);
        self.next = last.map_or(0, |(hash, _)| hash.as_u64().wrapping_add(1));
        sample.retain(|(hash, _)| !passed.contains(hash));
        let victims = policy.victims(&sample, now).into_iter();
        self.victims = victims.map(|(hash, it)| (*hash, Key::of_record(it), it.usage())).collect();
    }
}
