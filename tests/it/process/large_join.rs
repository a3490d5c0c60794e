//! A node joins a cluster with much data, and the peer that it copies from is killed midway.
//!
//! 20 MB by default; `make verify PARTS=join` takes 200 MB.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use super::node::{Node, Setup};
use super::ring::{self, wait_equal, wait_joined};
use super::wait::{eventually, is};

const MIB: usize = 1 << 20;

/// How many requests are pipelined.
const AHEAD: usize = 100;

/// How many values of 1 MiB to write. Each comes with 100 small values.
fn megabytes() -> usize {
    std::env::var("LALLY_TEST_JOIN_MB").map_or(20, |megabytes| megabytes.parse().unwrap())
}

/// A value of 1 MiB that is unique to `i`.
fn large(i: usize) -> String {
    let pattern = format!("{i}-");
    let mut value = pattern.repeat(MIB / pattern.len());
    value.push_str(&"x".repeat(MIB - value.len()));
    value
}

fn load(node: &Node, megabytes: usize) {
    let mut client = node.client();
    for i in 0..megabytes {
        client.add_to(&format!("large-{i}"), &large(i), 2).succeeded();
        let small: Vec<_> = (i * 100..(i + 1) * 100)
            .map(|i| json!({"key": format!("small-{i}"), "value": i.to_string(), "quorum": 2}))
            .collect();
        for batch in small.chunks(AHEAD) {
            for reply in client.pipeline("/add", batch) {
                reply.succeeded();
            }
        }
    }
}

#[test]
#[ignore = "a campaign; run by make verify PARTS=join"]
fn large_join_survives_crash_of_source_node() {
    let megabytes = megabytes();
    let total = megabytes as u64 * 101;
    let mut nodes = ring::start(2, &[]);
    let began = Instant::now();
    load(&nodes[0], megabytes);
    wait_equal(&nodes);
    eprintln!("{:6.1} s  {megabytes} MB written", began.elapsed().as_secs_f32());
    // A joining node first asks the peer with the smallest id.
    nodes.sort_by_key(|node| node.cluster()["node"]["id"].as_str().map(str::to_owned));
    let survivor = nodes.pop().unwrap();
    let mut donor = nodes.pop().unwrap();

    let began = Instant::now();
    let joined = Setup::new().seed(donor.grpc()).start();
    let (stop, written) = (AtomicBool::new(false), AtomicUsize::new(0));
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = survivor.client();
            while !stop.load(Ordering::Relaxed) {
                let i = written.load(Ordering::Relaxed);
                client.add(&format!("meanwhile-{i}"), "v").succeeded();
                written.store(i + 1, Ordering::Relaxed);
            }
        });
        eventually("it has some of the data", Duration::from_secs(60), || {
            let keys = joined.holdings().keys;
            is(keys > total / 20, keys)
        });
        donor.kill9();
        eprintln!("{:6.1} s  donor killed", began.elapsed().as_secs_f32());
        joined.wait_for_log(&["data comparison failed; retrying"]);
        assert!(joined.readiness().is_err(), "the donor died too late");
        eventually("it has joined", Duration::from_secs(60), || joined.readiness());
        stop.store(true, Ordering::Relaxed);
    });
    eprintln!("{:6.1} s  joined", began.elapsed().as_secs_f32());
    let written = written.load(Ordering::Relaxed);
    assert!(joined.holdings().keys >= total, "{:?}", joined.holdings());
    wait_equal([&survivor, &joined]);
    let mut client = joined.client();
    for i in 0..megabytes {
        let value = client.get_from(&format!("large-{i}"), 1).value();
        assert!(value.is_some_and(|value| value == large(i)), "large-{i}");
    }
    for key in [format!("small-{}", megabytes * 100 - 1), format!("meanwhile-{}", written - 1)] {
        assert!(client.get_from(&key, 1).value().is_some(), "{key}");
    }
    donor.restart_as(Setup::without_seeds);
    wait_joined([&survivor, &joined, &donor]);
    wait_equal([&survivor, &joined, &donor]);
    eprintln!("{:6.1} s  all equal", began.elapsed().as_secs_f32());
}
