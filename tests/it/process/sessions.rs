//! Expiry under load: a session store with one node down for a fifth of the time, and a very large number of
//! keys that expire within a minute.
//!
//! By default there is little load, and no memory or latency is judged. `make verify PARTS=expiry SIZE=full` takes a quarter of an hour and
//! writes results.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use serde_json::json;

use super::client::Client;
use super::mutation::{metric, resident_kib};
use super::node::{Holdings, Node};
use super::ring;
use super::wait::{TIMEOUT, eventually, is};
use crate::results;

/// By how much the clocks of nodes may differ.
const CLOCK_BOUND: jiff::SignedDuration = jiff::SignedDuration::from_millis(500);

const CLIENTS: u32 = 4;

/// One in this many sessions is read again.
const READ_AGAIN: u64 = 5;

struct Load {
    seconds: u64,
    /// New sessions per second.
    rate: u32,
    ttl: Duration,
}

impl Load {
    fn of_environment() -> Self {
        match results::from_env("LALLY_TEST_SESSIONS") {
            Some(seconds) => Self { seconds, rate: 1_000, ttl: Duration::from_secs(60) },
            None => Self { seconds: 10, rate: 100, ttl: Duration::from_secs(3) },
        }
    }
}

/// Counts over all clients: sessions created, found before their expiry, and missing after it.
#[derive(Default)]
struct Seen {
    created: AtomicU64,
    alive: AtomicU64,
    gone: AtomicU64,
}

/// A session, and when it expires.
type Session = (String, jiff::Timestamp);

/// Pops the first session if it expires before `time`.
fn next_before(sessions: &mut VecDeque<Session>, time: jiff::Timestamp) -> Option<Session> {
    sessions.front().filter(|(_, expires)| *expires < time)?;
    sessions.pop_front()
}

/// Creates sessions at an even rate through `addrs`, and reads some of them again shortly before and after they expire.
fn create(number: u32, load: &Load, nodes: &[SocketAddr], is_away: &AtomicBool, seen: &Seen) {
    let pause = Duration::from_secs(1) * CLIENTS / load.rate;
    let (began, end) = (Instant::now(), Duration::from_secs(load.seconds));
    let mut clients: Vec<_> = nodes.iter().map(|addr| Client::new(*addr)).collect();
    let (mut alive, mut gone) = (VecDeque::<Session>::new(), VecDeque::<Session>::new());
    let ttl = u64::try_from(load.ttl.as_millis()).unwrap();
    for turn in 0_u32.. {
        let due = pause * turn;
        if due > end {
            break;
        }
        sleep(due.saturating_sub(began.elapsed()));
        // The last node is the one that is away.
        let up = if is_away.load(Ordering::SeqCst) { nodes.len() - 1 } else { nodes.len() };
        let client = &mut clients[turn as usize % up];
        let now = jiff::Timestamp::now();
        while let Some((key, expires)) = next_before(&mut alive, now + CLOCK_BOUND * 2) {
            let reply = client.get(&key).succeeded();
            if jiff::Timestamp::now() < expires - CLOCK_BOUND {
                assert!(reply.value().is_some(), "{key} is gone before {expires}");
                seen.alive.fetch_add(1, Ordering::Relaxed);
            }
            gone.push_back((key, expires));
        }
        while let Some((key, expires)) = next_before(&mut gone, now - CLOCK_BOUND) {
            let reply = client.get(&key).succeeded();
            assert_eq!(reply.value(), None, "{key} outlives {expires}");
            seen.gone.fetch_add(1, Ordering::Relaxed);
        }
        let key = format!("session-{number}-{turn}");
        let body = json!({
            "key": key, "value": "s".repeat(200), "ttl_ms": ttl, "quorum": "majority",
        });
        let expires = client.call("POST", "/add", &body).succeeded().text("expires");
        if seen.created.fetch_add(1, Ordering::Relaxed).is_multiple_of(READ_AGAIN) {
            alive.push_back((key, expires.parse().unwrap()));
        }
    }
}

/// The memory that the data of each node takes, as the node counts it.
fn memory(nodes: &[Node]) -> Vec<u64> {
    nodes.iter().map(|node| metric(node, "lally_memory_bytes")).collect()
}

#[test]
#[ignore = "a campaign; run by make verify PARTS=expiry"]
fn sessions_expire_on_time_during_outage_and_memory_levels_off() {
    let load = Load::of_environment();
    let is_long = load.seconds >= 600;
    let mut nodes = ring::start(3, &["--tombstone-grace", "1m"]);
    let addrs: Vec<_> = nodes.iter().map(Node::http).collect();
    let (is_away, seen) = (AtomicBool::new(false), Seen::default());
    let mut table = String::new();
    let part = |parts: u64| Duration::from_millis(load.seconds * 100 * parts);
    let began = Instant::now();
    // The peak memory of any node before the outage, and at the end.
    let mut peaks = [0, 0];
    scope(|scope| {
        for number in 0..CLIENTS {
            let (load, addrs, is_away, seen) = (&load, &addrs, &is_away, &seen);
            scope.spawn(move || create(number, load, addrs, is_away, seen));
        }
        for tenth in 1..=10 {
            // The node is away from 4 tenths of the time to 6 tenths.
            match tenth {
                5 => {
                    is_away.store(true, Ordering::SeqCst);
                    // A request that is under way gets its answer.
                    sleep(Duration::from_millis(300));
                    nodes[2].kill9();
                }
                7 => {
                    nodes[2].restart();
                    nodes[2].wait_ready();
                    is_away.store(false, Ordering::SeqCst);
                }
                _ => {}
            }
            let until = part(tenth);
            while began.elapsed() < until {
                sleep(until.saturating_sub(began.elapsed()).min(Duration::from_secs(5)));
                let up = if is_away.load(Ordering::SeqCst) { 2 } else { 3 };
                let highest = memory(&nodes[..up]).into_iter().max().unwrap();
                if let Some(peak) = match tenth {
                    4 => Some(&mut peaks[0]),
                    10 => Some(&mut peaks[1]),
                    _ => None,
                } {
                    *peak = highest.max(*peak);
                }
            }
            let up = if is_away.load(Ordering::SeqCst) { 2 } else { 3 };
            let mib = |bytes: u64| format!("{}.{}", bytes >> 20, ((bytes % (1 << 20)) * 10) >> 20);
            let counted: Vec<_> = memory(&nodes[..up]).into_iter().map(mib).collect();
            let resident: Vec<_> =
                nodes[..up].iter().map(|node| mib(resident_kib(node) * 1_024)).collect();
            let Holdings { keys, tombstones, .. } = nodes[0].holdings();
            let row = format!(
                "| {} | {keys} | {tombstones} | {} | {} |",
                began.elapsed().as_secs(),
                counted.join(", "),
                resident.join(", ")
            );
            if is_long {
                results::say(&row);
            }
            writeln!(table, "{row}").unwrap();
        }
    });
    let [created, alive, gone] =
        [&seen.created, &seen.alive, &seen.gone].map(|count| count.load(Ordering::Relaxed));
    // The last sessions end after the test, and some reads come too late to judge.
    assert!(created > load.seconds * u64::from(load.rate) / 2, "{created}");
    assert!(alive > created / READ_AGAIN / 4 && gone > created / READ_AGAIN / 4, "{alive} {gone}");
    // They free values at different moments, so their counts differ. Their digests do not.
    eventually("all nodes hold the same data", TIMEOUT, || {
        let digests: Vec<_> = nodes.iter().map(|node| node.holdings().digest).collect();
        is(digests.windows(2).all(|pair| pair[0] == pair[1]), format!("{digests:?}"))
    });
    if is_long {
        assert!(peaks[1] < peaks[0] * 5 / 4, "memory goes on growing: {peaks:?}\n{table}");
    }
    results::keep("LALLY_SESSIONS_RESULT", || {
        format!(
            "# Sessions that expire\n\n{}, {}, {} cores, revision {}.\n\n\
             Three nodes, `tombstone_grace: 1m`, {created} sessions of 200 bytes in {} s, each with a TTL of {} s. One \
             node was down from 40 % to 60 % of the time. {alive} reads within the last second of a session all found \
             it, and {gone} reads 0.5 s after its end or later found nothing.\n\n\
             | seconds | keys | tombstones and expired keys | memory of the data in MiB, each node | resident |\n\
             |---|---|---|---|---|\n{table}",
            results::date(),
            results::build(),
            results::cores(),
            results::revision(),
            load.seconds,
            load.ttl.as_secs(),
        )
    });
}

/// Reads a non-expiring key repeatedly for `during`, and returns the sorted latencies.
fn reads(node: &Node, during: Duration) -> Vec<Duration> {
    let (mut client, began) = (node.client(), Instant::now());
    let mut latencies = Vec::new();
    while began.elapsed() < during {
        let asked = Instant::now();
        assert_eq!(client.get("plain").value().as_deref(), Some("v"));
        latencies.push(asked.elapsed());
        sleep(Duration::from_micros(200));
    }
    latencies.sort_unstable();
    latencies
}

#[test]
#[ignore = "a campaign; run by make verify PARTS=expiry"]
fn mass_expiry_does_not_slow_reads_or_cause_replication() {
    let asked = results::from_env::<u64>("LALLY_TEST_EXPIRING");
    let keys = asked.unwrap_or(10_000);
    let spread = Duration::from_secs(if asked.is_some() { 60 } else { 4 });
    let spread_ms = u64::try_from(spread.as_millis()).unwrap();
    // Time to write them all.
    let ahead = Duration::from_secs(if asked.is_some() { 30 + keys / 10_000 } else { 10 });
    let nodes = ring::start(3, &[]);
    nodes[0].client().add_to("plain", "v", "all").succeeded();
    let first_end = Instant::now() + ahead;
    scope(|scope| {
        for (half, node) in nodes[..2].iter().enumerate() {
            scope.spawn(move || {
                let mut client = node.client();
                let mine: Vec<u64> = (0..keys).filter(|key| key % 2 == half as u64).collect();
                for some in mine.chunks(1_000) {
                    let operations: Vec<_> = some
                        .iter()
                        .map(|key| {
                            let end = first_end + Duration::from_millis(spread_ms * key / keys);
                            let ttl = end.saturating_duration_since(Instant::now()).as_millis();
                            let ttl = u64::try_from(ttl).unwrap();
                            json!({"add": {
                                "key": format!("key-{key:012}"), "value": "v".repeat(100), "ttl_ms": ttl,
                            }})
                        })
                        .collect();
                    client.call("POST", "/batch", &json!({ "operations": operations })).succeeded();
                }
            });
        }
    });
    ring::wait_equal(&nodes);
    assert_eq!(nodes[2].holdings().keys, keys + 1);
    let left = first_end.saturating_duration_since(Instant::now());
    assert!(left > Duration::from_secs(2), "this machine is too slow to write {keys} keys");
    let moved = |node: &Node| {
        [
            "lally_comparison_entries_pulled_total",
            "lally_comparison_entries_pushed_total",
            "lally_read_repairs_total",
        ]
        .map(|name| metric(node, name))
    };
    let before: Vec<_> = nodes.iter().map(moved).collect();
    let calm = reads(&nodes[0], left.saturating_sub(Duration::from_secs(1)));
    sleep(first_end.saturating_duration_since(Instant::now()));
    let busy = reads(&nodes[0], spread + Duration::from_secs(if asked.is_some() { 17 } else { 1 }));
    for node in &nodes {
        eventually("all keys are freed", Duration::from_secs(40), || {
            let freed = metric(node, "lally_expired_total");
            is(freed == keys && node.holdings().keys == 1, freed)
        });
    }
    ring::wait_equal(&nodes);
    assert_eq!(nodes.iter().map(moved).collect::<Vec<_>>(), before, "nodes exchanged entries");
    let at = |times: &[Duration], percent: usize| times[times.len() * percent / 100];
    let [calm_99, busy_99] = [&calm, &busy].map(|times| at(times, 99));
    if asked.is_some() {
        assert!(busy_99 < calm_99 * 2 + Duration::from_millis(1), "{calm_99:?} {busy_99:?}");
    }
    results::keep("LALLY_EXPIRING_RESULT", || {
        format!(
            "# {keys} keys that expire within {} s\n\n{}, {}, {} cores, revision {}.\n\n\
             Three nodes. They exchanged no entry for it.\n\n\
             | reads of a key that does not expire | before | meanwhile |\n|---|---|---|\n\
             | median | {:.0?} | {:.0?} |\n| 99 % | {calm_99:.0?} | {busy_99:.0?} |\n",
            spread.as_secs(),
            results::date(),
            results::build(),
            results::cores(),
            results::revision(),
            at(&calm, 50),
            at(&busy, 50),
        )
    });
}
