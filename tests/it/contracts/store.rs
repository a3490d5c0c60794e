//! The contract of the `Store` port, and what a node keeps on top of it.
//!
//! What a keyspace must hold is computed by a model that knows nothing of records: all entries that were ever merged, without
//! those that a larger or a covering one replaces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use lally::adapters::dash_store::DashStore;
use lally::app::Keyspace;
use lally::domain::types::sorted_set::SortedSet;
use lally::domain::work;
use lally::domain::{
    BUCKETS, Bucket, BucketSet, Cursor, Digest, Entry, Fingerprint, InternalKey, Key, KeyChange,
    KeyHash, KeyState, KeyType, KeyedEntry, Merged, NodeId, Part, Partition, ReadTarget, Score,
    ShareId, StoreStats, Timestamp, Value, Version,
};
use lally::ports::store_contract;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

pub fn keyspace() -> Keyspace {
    Keyspace::new(Arc::new(DashStore::new()))
}

#[test]
fn dash_store_satisfies_contract() {
    store_contract::check(DashStore::new);
}

#[test]
fn merge_order_does_not_affect_small_or_large_records() {
    for (seed, count, keys, members) in
        [(0, 600, 60, 4), (1, 300, 3, 30), (2, 1_500, 1, 400), (3, 1_500, 2, 400)]
    {
        let mut writes = random_writes(seed, count, keys, members);
        let model = Model::of(&writes);
        for order in 0..3 {
            let store = keyspace();
            for write in writes.iter().chain(&writes[..count / 4]) {
                let (before, merged) = (store.digest(), store.merge(write));
                assert_eq!(
                    matches!(merged, Merged::Applied { .. }),
                    store.digest() != before,
                    "{write:?}"
                );
            }
            assert_holds(&store, &model);
            writes.shuffle(&mut StdRng::seed_from_u64(order));
        }
    }
}

#[test]
fn digests_and_counts_stay_correct_under_concurrent_changes() {
    let (store, ended) = (keyspace(), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !ended.load(Ordering::Relaxed) {
                store.forget(at(150));
                assert_eq!(
                    store.recount(
                        (0..8).map(|number| Partition::of(format!("key-{number}").as_bytes()))
                    ),
                    0
                );
            }
        });
        let write = |seed| {
            for (number, write) in random_writes(seed, 1_000, 8, 60).iter().enumerate() {
                store.merge(write);
                if number % 9 == 0 {
                    store.change(&write.key, &KeyChange::Expunge(write.entry.version));
                }
            }
        };
        let threads: Vec<_> = (0..6).map(|seed| scope.spawn(move || write(seed))).collect();
        let results: Vec<_> = threads.into_iter().map(thread::ScopedJoinHandle::join).collect();
        ended.store(true, Ordering::Relaxed);
        assert!(results.iter().all(Result::is_ok));
    });
    let held = store
        .keys_in(&BucketSet::all())
        .flat_map(|key| store.read(&key).into_keyed(&key).collect::<Vec<_>>());
    assert_holds(&store, &Model::of(&held.collect::<Vec<_>>()));
}

#[test]
fn recount_repairs_digests_of_given_partitions_only() {
    let (store, writes) = (keyspace(), random_writes(6, 1_000, 300, 4));
    for write in &writes {
        store.merge(write);
    }
    store.damage(Bucket::of(&key("key-1")), 5);
    store.damage(Bucket::of(&key("key-2")), 9);
    assert_eq!(store.recount([Partition::of(b"key-1")].into_iter()), 1);
    assert_eq!([(); 2].map(|()| store.recount(Partition::all())), [1, 0]);
    assert_holds(&store, &Model::of(&writes));
}

#[test]
fn database_tombstone_hides_older_keys_before_and_after_sweep() {
    let write =
        |name, time| KeyedEntry::new(key(name), Entry::live(version(time), Value::new("v")));
    let mark = KeyedEntry::new(InternalKey::Flush(0).key(), Entry::tombstone(version(5)));
    let (flushed, stale, old) = (keyspace(), keyspace(), ReadTarget::from(key("old")));
    for store in [&flushed, &stale] {
        store.merge(&write("old", 1));
    }
    flushed.merge(&mark);
    flushed.merge(&write("new", 6));
    for _ in 0..2 {
        assert!(matches!(flushed.merge(&write("late", 4)), Merged::Superseded { .. }));
        assert_eq!((flushed.get(&key("old")), flushed.stats().keys), (None, 1));
        assert_eq!(stale.view(&old).merge(flushed.view(&old)).live(|| at(9)), None);
        flushed.sweep();
    }
    stale.merge(&write("new", 6));
    stale.merge(&mark);
    stale.sweep();
    assert_eq!((stale.digest(), stale.stats()), (flushed.digest(), flushed.stats()));
}

#[test]
fn freeing_expired_key_keeps_digest_and_revival_marks_value_lost() {
    let (whole, value) = (key("k"), Value::new("v".repeat(100)));
    let expiry =
        |time, until| KeyedEntry::new(whole.clone(), Entry::expiry(version(time), Some(at(until))));
    let own = |value| KeyedEntry::new(whole.clone(), Entry::live(version(1), value));
    let members = (0..1_200)
        .map(|name| KeyedEntry::new(member(&whole, name), Entry::live(version(1), value.clone())));
    let members = members.chain([expiry(2, 5)]).collect();
    for writes in
        [vec![own(value.expiring(at(5)))], vec![own(value.clone()), expiry(2, 5)], members]
    {
        let store = keyspace();
        let merge_all = || writes.iter().for_each(|write| _ = store.merge(write));
        let free = |through| {
            (0..10_000).take_while(|_| store.change(&whole, &KeyChange::Free { through })).count()
        };
        merge_all();
        let (digest, before) = (store.digest(), store.stats());
        assert_eq!((before.keys, before.expiring, free(at(4))), (1, 1, 0));
        assert!(store.change(&whole, &KeyChange::End { now: at(5) }));
        assert_eq!((store.stats().keys, store.stats().tombstones), (0, 0));
        // Many members take several steps.
        assert!(free(at(5)) > writes.len() / 1_000);
        assert!(store.stats().memory_bytes < before.memory_bytes * 2 / 3);
        assert_eq!(
            (store.digest(), store.stats().parts, store.record(&whole).unwrap().due()),
            (digest, 0, None)
        );
        // The clock was ahead. From now on, a comparison finds that the values are missing.
        assert!(!store.change(&whole, &KeyChange::Lose { after: at(5) }));
        assert!(store.change(&whole, &KeyChange::Lose { after: at(4) }));
        assert_ne!(store.digest(), digest);
        merge_all();
        assert_holds(&store, &Model::of(&writes));
        // An extension arrives after the values were freed.
        free(at(5));
        store.merge(&expiry(4, 9));
        assert!(store.get(&writes[0].key).unwrap().value().unwrap().is_lost());
        merge_all();
        assert_holds(&store, &Model::of(&[writes.clone(), vec![expiry(4, 9)]].concat()));
        store.forget(at(u64::MAX));
        assert_holds(&store, &Model::default());
    }
}

#[test]
fn freed_member_is_lost_if_older_delete_replaces_its_expiry() {
    let (store, member) = (keyspace(), member(&key("k"), 0));
    store.merge(&KeyedEntry::new(
        key("k"),
        Entry::live(version(1), Value::new("v").expiring(at(5))),
    ));
    store.merge(&KeyedEntry::new(member.clone(), Entry::live(version(3), Value::new("v"))));
    assert!(store.change(&key("k"), &KeyChange::Free { through: at(5) }));
    store.merge(&KeyedEntry::new(key("k"), Entry::tombstone(version(2))));
    assert!(store.get(&member).unwrap().value().unwrap().is_lost());
}

#[test]
fn deleting_or_recreating_large_key_visits_few_members() {
    let (whole, one) = (key("k"), Value::score(Score::new(1.0).unwrap()));
    let add =
        |name, time| KeyedEntry::new(member(&whole, name), Entry::live(version(time), one.clone()));
    let ways = [Entry::tombstone(version(9_000)), Entry::expiry(version(8_000), Some(at(9_000)))];
    for ending in ways {
        let store = keyspace();
        (0..5_000).for_each(|name| _ = store.merge(&add(name, name + 1)));
        let before = work::steps();
        store.merge(&KeyedEntry::new(whole.clone(), ending));
        for (name, len) in [(7, 1), (9_999, 2)] {
            assert_eq!(store.record(&whole).unwrap().count(at(9_001)), len - 1);
            store.merge(&add(name, 9_001));
        }
        assert!(work::steps() - before < 500, "{}", work::steps() - before);
        assert_eq!(store.recount([Partition::of(b"k")].into_iter()), 0);
    }
}

#[test]
fn scan_across_replicas_returns_every_surviving_member() {
    let (whole, replicas) = (key("k"), [keyspace(), keyspace()]);
    let write = |name, time, value: Option<Value>| {
        let entry = value
            .map_or_else(|| Entry::tombstone(version(time)), |it| Entry::live(version(time), it));
        for store in &replicas {
            store.merge(&KeyedEntry::new(member(&whole, name), entry.clone()));
        }
    };
    (0..1_000).for_each(|name| write(name, 1, Some(Value::nothing())));
    let (mut cursor, mut seen) = (0, Vec::new());
    for page in 0..1_000 {
        let store = &replicas[page % 2];
        let set = store.record(&whole).unwrap().collection(KeyType::Set, at(0)).unwrap();
        let ranks;
        (ranks, cursor) = set.page(cursor, 10);
        let number =
            |rank| String::from_utf8_lossy(&set.at(rank).unwrap().name()).parse::<u64>().unwrap();
        seen.extend(ranks.clone().map(number));
        if cursor == 0 {
            break;
        }
        assert!(cursor < 1 << 48 && (10..60).contains(&ranks.len()));
        // What was returned goes, and so does the member at the cursor, unless it is one that stays.
        (ranks.start..=ranks.end)
            .map(number)
            .filter(|name| name % 3 > 0)
            .for_each(|name| write(name, 2, None));
        write(2_001 + 3 * page as u64, 1, Some(Value::nothing()));
    }
    assert!(cursor == 0 && seen.iter().collect::<BTreeSet<_>>().len() == seen.len());
    assert!((0..1_000).step_by(3).all(|name| seen.contains(&name)));
}

#[test]
fn listing_returns_each_live_key_once_with_or_without_hash_tag() {
    for tag in ["", "{tag}"] {
        let store = keyspace();
        let put = |name: String, entry| {
            store.merge(&KeyedEntry::new(key(&format!("{name}{tag}")), entry))
        };
        let live = || Entry::live(version(1), Value::new("v"));
        for number in 0..1_000 {
            put(format!("stays-{number}"), live());
            put(format!("removed-{number}"), Entry::tombstone(version(1)));
        }
        put("stays-no-longer".into(), Entry::live(version(1), Value::new("v").expiring(at(0))));
        for (prefix, limit, expected) in
            [("stays-", 7, 1_000), ("stays-1", 100, 111), ("absent", 9, 0)]
        {
            let (mut found, mut from) = (Vec::new(), Some(Cursor::default()));
            while let Some(cursor) = from {
                let page = store.list(None, cursor, prefix.as_bytes(), limit, at(9));
                assert!(page.keys.len() <= limit + 1 && page.next.is_none_or(|next| next > cursor));
                found.extend(page.keys);
                from = page.next;
                put(format!("other-{prefix}-{}", found.len()), live());
            }
            assert!(found.iter().map(KeyHash::of).is_sorted_by(|a, b| a < b));
            assert_eq!(found.len(), expected, "{prefix} {limit}");
        }
    }
}

#[test]
fn listing_skips_partitions_without_live_keys_of_its_database() {
    let store = keyspace();
    let put = |name: String, entry| store.merge(&KeyedEntry::new(key(&name), entry));
    let live = Entry::live(version(1), Value::new("v"));
    for number in 0..4_000 {
        put(format!("removed-{number}"), Entry::tombstone(version(1)));
        put(format!("\0db1\0{number}"), live.clone());
    }
    put("only".into(), live);
    let page = store.list(Some(0), Cursor::default(), b"", 10, at(9));
    assert!(page.keys == [key("only")] && page.next.is_none() && page.examined < 20, "{page:?}");
}

#[test]
fn merge_together_is_atomic_for_readers() {
    let (store, whole, ended) = (keyspace(), key("k"), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !ended.load(Ordering::Relaxed) {
                assert_eq!(store.record(&whole).map_or(0, |it| it.count(at(9))) % 1_000, 0);
            }
        });
        for first in (0..5_000).step_by(1_000) {
            let entry = Entry::live(version(1), Value::nothing());
            let add = |name| KeyedEntry::new(member(&whole, name), entry.clone());
            let writes: Vec<_> = (first..first + 1_000).map(add).collect();
            store.merge_together(&writes.iter().collect::<Vec<_>>(), &mut Vec::new());
        }
        ended.store(true, Ordering::Relaxed);
    });
    assert_eq!((store.stats().parts, store.recount(Partition::all())), (5_000, 0));
}

/// The expected state of each key.
#[derive(Default)]
struct Model(BTreeMap<Key, KeyState>);

impl Model {
    fn of(writes: &[KeyedEntry]) -> Self {
        let mut largest: BTreeMap<(Key, bool), &KeyedEntry> = BTreeMap::new();
        for write in writes {
            let held = largest
                .entry((write.key.clone(), write.entry.part() == Part::Own))
                .or_insert(write);
            *held = if write.entry > held.entry { write } else { held };
        }
        let mut model = Self::default();
        for ((key, is_own), write) in &largest {
            let covering =
                [key.whole(), key.cell()].into_iter().filter(|other| other != key || !is_own);
            let mut covering = covering.filter_map(|other| largest.get(&(other, true)));
            if !covering.any(|other| other.entry.version.timestamp >= write.effective_time()) {
                let (state, entry) = (model.0.entry(key.whole()).or_default(), write.entry.clone());
                match (key.is_part(), is_own) {
                    (true, _) => _ = state.parts.insert(key.clone(), entry),
                    (false, true) => state.own = Some(entry),
                    (false, false) => state.expiry = Some(entry),
                }
            }
        }
        model
    }
}

/// Asserts that every query on `store` agrees with `model`.
fn assert_holds(store: &Keyspace, model: &Model) {
    let (mut buckets, mut stats, mut keys) =
        (vec![0; BUCKETS], StoreStats::default(), BTreeSet::new());
    for (whole, state) in &model.0 {
        let record = store.record(whole).unwrap();
        assert_eq!(record.to_state(), *state);
        for KeyedEntry { key, entry } in state.clone().into_keyed(whole) {
            assert_eq!(store.read(&key).get(entry.part()), Some(&entry));
            let print = Fingerprint::of(&key, &entry);
            buckets[print.bucket.index()] ^= print.hash;
            stats.tombstones += u64::from(entry.is_tombstone());
            stats.parts += u64::from(key.is_part() && !entry.is_tombstone());
            stats.payload_bytes += entry.payload_bytes(&key) as u64;
            stats.expiring += u64::from(entry.until().is_some());
            keys.insert(key);
        }
        stats.keys += record.stats().keys;
        stats.memory_bytes += record.stats().memory_bytes;
        stats.garbage_bytes += record.stats().garbage_bytes;
        assert_reads(store, whole, state);
    }
    assert_eq!((store.stats(), store.keys_of(0)), (stats, stats.keys));
    assert!(store.bucket_digests() == buckets, "the digests of buckets differ");
    assert_eq!(
        store.digest(),
        Digest::from_u64(buckets.iter().fold(0, |all, bucket| all ^ bucket))
    );
    let some: BucketSet = keys.iter().step_by(5).map(Bucket::of).collect();
    for buckets in [BucketSet::all(), some] {
        let mut found: Vec<_> = store.keys_in(&buckets).collect();
        assert!(found.is_sorted_by_key(Bucket::of));
        found.sort();
        assert!(
            found.iter().eq(keys.iter().filter(|key| buckets.contains(Bucket::of(key)))),
            "the keys differ"
        );
    }
}

/// Asserts that reads from the stored record match reads from `state`, before and after it expires.
fn assert_reads(store: &Keyspace, whole: &Key, state: &KeyState) {
    let record = store.record(whole).unwrap();
    for now in [0, 300, 600, 2_000].map(at) {
        let (value, members) = (state.found(whole, || now), state.members(now));
        assert_eq!(
            record.value(now).as_deref(),
            value.as_ref().map(|found| found.value.as_bytes())
        );
        let of_members = members.first().map(|(_, found)| KeyType::of_member(&found.value));
        let key_type = value.as_ref().map(|_| KeyType::String).or(of_members);
        assert_eq!((record.found(None, now), record.key_type(now)), (value, key_type));
        // A listing relies on this.
        assert!(now < at(2_000) || key_type.is_none() || record.stats().keys == 1);
        assert!(
            members
                .iter()
                .all(|(member, found)| record.found(member.member(), now).as_ref() == Some(found))
        );
        let (mut paged, mut after) = (Vec::new(), None);
        while paged.is_empty() || after.is_some() {
            let target = ReadTarget::Members { key: whole.clone(), after: after.take(), limit: 7 };
            paged.push(store.view(&target));
            after.clone_from(&paged.last().unwrap().through);
        }
        assert_eq!(paged.iter().flat_map(|page| page.members(now)).collect::<Vec<_>>(), members);
        if key_type == Some(KeyType::String) {
            continue;
        }
        let held = record.collection(key_type.unwrap_or(KeyType::Set), now).unwrap();
        let expected = members
            .iter()
            .map(|(member, found)| (member.member().unwrap().to_vec(), found.value.clone()));
        assert!(held.elements().map(|it| (it.name().to_vec(), it.to_value())).eq(expected.clone()));
        let mut scores: Vec<_> =
            expected.filter_map(|(name, value)| Some((value.as_score()?, name))).collect();
        scores.sort();
        assert!(
            SortedSet::new(held)
                .range(0..usize::MAX)
                .map(|(name, score)| (score, name.to_vec()))
                .eq(scores)
        );
    }
}

/// Ties of every kind are common. Most entries of the key itself are early, so that they leave many parts.
fn random_writes(seed: u64, count: usize, keys: u32, members: u64) -> Vec<KeyedEntry> {
    let mut random = StdRng::seed_from_u64(seed);
    let write = |_| {
        let whole = key(&format!("key-{}", random.random_range(0..keys)));
        let (time, node) =
            (random.random_range(1..20) * 50, NodeId::new(random.random_range(1..3)));
        let (until, after) =
            (at(random.random_range(1..20) * 50), at(random.random_range(0..8) * 50));
        let member = member(&whole, random.random_range(0..members));
        let share = ShareId { node, begun: at(time - random.random_range(0..2) * 50) };
        let text = Value::new("1".repeat([0, 1, 2, 3_000][random.random_range(0..4)]));
        let (key, value, time) = match random.random_range(0..30) {
            0 => (whole, None, time / 200 * 50),
            1 if members < 100 => (whole, Some(text.expiring(until)), time),
            2 if members < 100 => (whole, Some(text), time),
            3 if members < 100 => (whole.with_share(share), Some(Value::sum(2)), time),
            4 => (whole, Some(Value::later_expiry(Some(after), Some(until))), time),
            5 => (whole, Some(Value::expiry(None)), time / 2),
            6..10 => (member.with_share(share), Some(Value::sum(-1)), time),
            10..15 => (member, None, time),
            15..18 => (member, Some(text), time),
            _ => (
                member,
                Score::new(f64::from(random.random_range(-4..4)) / 2.0).map(Value::score),
                time,
            ),
        };
        let version = Version::new(at(time), node);
        KeyedEntry::new(
            key,
            value.map_or_else(|| Entry::tombstone(version), |it| Entry::live(version, it)),
        )
    };
    (0..count).map(write).collect()
}

const fn at(nanos: u64) -> Timestamp {
    Timestamp::from_nanos(nanos)
}

const fn version(time: u64) -> Version {
    Version::new(at(time), NodeId::new(1))
}

fn key(name: &str) -> Key {
    Key::new(name).unwrap()
}

fn member(key: &Key, number: u64) -> Key {
    key.with_member(number.to_string()).unwrap()
}
