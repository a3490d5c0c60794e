//! How long pages of a listing take, by the number of keys.
//!
//! By default there are few keys, and only what is listed is judged. `make verify PARTS=expiry SIZE=full` takes 10,000,000.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lally::adapters::dash_store::DashStore;
use lally::app::Keyspace;
use lally::domain::{Cursor, Entry, Key, KeyedEntry, NodeId, Timestamp, Value, Version};

use crate::results;

const ROUNDS: usize = 1_000;

/// The median time to list one page, measured from cursors all over the store.
fn page(store: &Keyspace, starts: &[Cursor], limit: usize) -> Duration {
    let mut times: Vec<_> = (0..ROUNDS)
        .map(|round| {
            let began = Instant::now();
            let page =
                store.list(None, starts[round * 7_919 % starts.len()], b"", limit, Timestamp::ZERO);
            let took = began.elapsed();
            drop(page);
            took
        })
        .collect();
    times.sort_unstable();
    times[ROUNDS / 2]
}

#[test]
fn listing_finds_every_key_once_and_finds_rare_prefix() {
    let keys = results::from_env("LALLY_TEST_LISTED").unwrap_or(50_000_u32);
    let store = Keyspace::new(Arc::new(DashStore::new()));
    for number in 0..keys {
        // One key in ten thousand is rare.
        let kind = if number % 10_000 == 7 { "rare" } else { "key" };
        let version = Version::new(Timestamp::from_nanos(1), NodeId::new(1));
        let entry = Entry::live(version, Value::new("v"));
        store.merge(&KeyedEntry::new(Key::new(format!("{kind}-{number:012}")).unwrap(), entry));
    }
    let (mut starts, mut found, mut next) = (Vec::new(), 0, Some(Cursor::default()));
    while let Some(from) = next {
        starts.push(from);
        let page = store.list(None, from, b"", 1_000, Timestamp::ZERO);
        found += page.keys.len();
        next = page.next;
    }
    assert_eq!(found, keys as usize);
    let began = Instant::now();
    let (mut rare, mut next) = (0, Some(Cursor::default()));
    while let Some(from) = next {
        let page = store.list(None, from, b"rare-", 1_000, Timestamp::ZERO);
        rare += page.keys.len();
        next = page.next;
    }
    let pass = began.elapsed();
    assert_eq!(rare, keys.div_ceil(10_000) as usize);
    results::keep("LALLY_LISTING_RESULT", || {
        format!(
            "# Listing {keys} keys\n\n{}, {}, {} cores, revision {}.\n\n\
             | page of 10 keys | page of 1,000 | all keys with a rare prefix |\n|---|---|---|\n\
             | {:.0?} | {:.0?} | {pass:.1?} |\n",
            results::date(),
            results::build(),
            results::cores(),
            results::revision(),
            page(&store, &starts, 10),
            page(&store, &starts, 1_000),
        )
    });
}
