//! `Evictor`: chooses the keys that the home node evicts.
//!
//! An eviction is an ordinary removal, which the home node adds to its next commit. If each replica evicted by itself,
//! anti-entropy would bring the keys back.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::app::replica::keyspace::{Keyspace, SCANNED_AT_ONCE};
use crate::domain::{Eviction, Key, KeyHash, Timestamp, Usage};

/// The most samples for one commit. That takes a few milliseconds.
const MAX_SAMPLES: usize = 64;

#[derive(Default)]
pub(crate) struct Evictor {
    hand: Mutex<Hand>,
    /// Whether the last attempt has found nothing to evict.
    is_stuck: AtomicBool,
}

#[derive(Default)]
struct Hand {
    /// The hash at which the next sample begins.
    next: u64,
    /// What is left of the last sample, the next victim last. Each key has the usage for which it was chosen.
    victims: Vec<(Key, Usage)>,
}

impl Evictor {
    /// Passes keys to `evict` until those that it has accepted take `excess` bytes. Returns how many it has accepted.
    pub(crate) fn choose(
        &self,
        store: &Keyspace,
        (policy, now): (Eviction, Timestamp),
        excess: u64,
        mut evict: impl FnMut(&Key) -> bool,
    ) -> u32 {
        let mut hand = self.hand.lock();
        let (mut count, mut freed, mut samples, mut laps) = (0, 0, 0, 0);
        let has_candidates = !policy.is_volatile() || store.stats().expiring > 0;
        while has_candidates && freed < excess {
            let Some((key, usage)) = hand.victims.pop() else {
                if samples == MAX_SAMPLES || laps > 5 {
                    break;
                }
                hand.sample(store, policy, now);
                (samples, laps) = (samples + 1, laps + u32::from(hand.next == 0));
                continue;
            };
            let record = store.record(&key).filter(|record| {
                record.usage() == usage && policy.rank(KeyHash::of(&key), record, now).is_some()
            });
            if let Some(record) = record.filter(|_| evict(&key)) {
                let stats = record.stats();
                (count, freed) = (count + 1, freed + stats.memory_bytes - stats.garbage_bytes);
            }
        }
        self.is_stuck.store(count == 0, Ordering::Relaxed);
        count
    }

    /// Nothing has to be evicted any more.
    pub(crate) fn note_done(&self) {
        if self.is_stuck() {
            self.is_stuck.store(false, Ordering::Relaxed);
        }
    }

    /// Whether the last attempt has found nothing to evict.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Relaxed)
    }
}

impl Hand {
    fn sample(&mut self, store: &Keyspace, policy: Eviction, now: Timestamp) {
        let rest = KeyHash::from_u64(self.next)..=*KeyHash::ALL.end();
        let sample: Vec<_> = store.records(rest).take(SCANNED_AT_ONCE).collect();
        let last = sample.get(SCANNED_AT_ONCE - 1);
        self.next = last.map_or(0, |(hash, _)| hash.as_u64().wrapping_add(1));
        let victims = policy.victims(&sample, now).into_iter();
        self.victims = victims.map(|record| (Key::of_record(record), record.usage())).collect();
    }
}
