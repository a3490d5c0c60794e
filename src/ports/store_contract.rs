//! The contract of [`Store`], as tests that anybody can run on a store of their own.
//!
//! `examples/custom_store.rs` shows how to call [`check`].

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::thread;

use lally_domain::{
    Entry, Key, KeyChange, KeyHash, KeyedEntry, NodeId, Record, Timestamp, Version,
};

use crate::Store;

/// More threads than most machines have cores, so that threads are preempted at arbitrary points.
const THREADS: u64 = 8;

/// Runs all tests, each on a store from `new`, which must be empty. Takes less than a second.
///
/// # Panics
/// If the store breaks the contract. The message says how.
pub fn check<S: Store>(new: impl Fn() -> S) {
    let layouts: [fn(u64) -> u64; 3] = [
        // All over the partitions, all in one as with a tag, and many with the same hash.
        |number| number.wrapping_mul(0x9e37_79b9_7f4a_7c15),
        |number| number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 12,
        |number| (number % 3).wrapping_neg(),
    ];
    for (hash, keys) in layouts.into_iter().zip([3_000, 10_000, 60]) {
        check_matches_sorted_map(&new(), keys, hash);
        check_concurrent_updates_and_scans(&new(), keys, hash);
    }
}

/// Reads the test's number from a record, where it is stored as a timestamp. 0 means that the record is empty.
fn number_in(record: &Record) -> u64 {
    record.newest().as_nanos()
}

fn change(store: &impl Store, hash: u64, key: u64, new_number: impl Fn(u64) -> u64) {
    let (hash, bytes, mut calls) = (KeyHash::from_u64(hash), key.to_string(), 0);
    store.update(hash, bytes.as_bytes(), &mut |record| {
        calls += 1;
        assert_eq!(record.key(), bytes.as_bytes(), "update has shown the record of another key");
        let version = |number| Version::new(Timestamp::from_nanos(number), NodeId::new(1));
        let (key, old) = (Key::of_record(record), number_in(record));
        record.edit(hash, |editor| {
            editor.change(&key, &KeyChange::Expunge(version(old)));
            if new_number(old) > 0 {
                editor.merge(&KeyedEntry::new(key, Entry::tombstone(version(new_number(old)))));
            }
        });
    });
    assert_eq!(calls, 1, "update must call `change` exactly once");
}

fn read(store: &impl Store, hash: u64, key: u64) -> Option<u64> {
    store.read(KeyHash::from_u64(hash), key.to_string().as_bytes()).as_ref().map(number_in)
}

/// Hash, key and number of the first records in a range.
fn scan(store: &impl Store, range: RangeInclusive<u64>, limit: usize) -> Vec<(u64, u64, u64)> {
    let mut seen = Vec::new();
    let range = KeyHash::from_u64(*range.start())..=KeyHash::from_u64(*range.end());
    store.scan(range, &mut |hash, record| {
        let key = String::from_utf8_lossy(record.key()).parse().unwrap_or(u64::MAX);
        seen.push((hash.as_u64(), key, number_in(record)));
        seen.len() < limit
    });
    assert!(seen.len() <= limit, "scan continued after `visit` returned false");
    assert!(seen.is_sorted_by_key(|(hash, ..)| *hash), "scan is not in the order of the hashes");
    seen.sort_unstable();
    seen
}

fn check_matches_sorted_map(store: &impl Store, keys: u64, hash: fn(u64) -> u64) {
    let mut model = BTreeMap::new();
    let rounds: [fn(u64) -> u64; 4] = [|key| key % 5, |key| key + 1, |key| key % 2, |_| 0];
    for number in rounds {
        for key in 0..keys {
            change(store, hash(key), key, |_| number(key));
            model.insert((hash(key), key), number(key));
        }
        for key in 0..keys {
            let expected = Some(number(key)).filter(|number| *number > 0);
            assert_eq!(read(store, hash(key), key), expected, "read does not see the last update");
        }
        let (low, high) = (hash(1).min(hash(2)), hash(1).max(hash(2)));
        for range in [0..=u64::MAX, low..=high, low.saturating_add(1)..=high - 1, high..=high] {
            let held =
                model.iter().filter(|((hash, _), number)| range.contains(hash) && **number > 0);
            let held: Vec<_> = held.map(|((hash, key), number)| (*hash, *key, *number)).collect();
            assert!(
                scan(store, range.clone(), usize::MAX) == held,
                "scan shows other records than are held"
            );
            let first = scan(store, range, 20).into_iter().map(|(hash, ..)| hash);
            assert!(
                first.eq(held.iter().take(20).map(|(hash, ..)| *hash)),
                "scan leaves records out"
            );
        }
    }
}

fn check_concurrent_updates_and_scans(store: &impl Store, keys: u64, hash: fn(u64) -> u64) {
    const COUNTERS: u64 = 10;
    (0..COUNTERS).for_each(|key| change(store, hash(key), key, |_| 1));
    let each = keys / THREADS;
    thread::scope(|scope| {
        for thread in 0..THREADS {
            scope.spawn(move || {
                for key in (0..each).map(|step| COUNTERS + thread * each + step) {
                    // The store grows meanwhile.
                    change(store, hash(key), key, |_| 1);
                    assert_eq!(
                        read(store, hash(key), key),
                        Some(1),
                        "read does not see the last update"
                    );
                    (0..2).for_each(|counter| change(store, hash(counter), counter, |old| old + 1));
                }
            });
        }
        for _ in 0..10 {
            let seen = scan(store, 0..=u64::MAX, usize::MAX);
            let counters = seen.iter().filter(|(_, key, _)| *key < COUNTERS).count();
            assert_eq!(
                counters as u64, COUNTERS,
                "scan misses or repeats a record while others change"
            );
        }
    });
    for counter in 0..2 {
        assert_eq!(
            read(store, hash(counter), counter),
            Some(1 + THREADS * each),
            "update is not atomic"
        );
    }
}
