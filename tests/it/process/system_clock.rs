//! Nodes whose machines' clocks are set wrong, also while they run.
//!
//! `libfaketime` shifts their system clock by an offset read from a file. The monotonic clock is unchanged,
//! because administrators cannot set it either.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::node::{Node, Setup};
use super::ring::{wait_equal, wait_joined};
use super::wait::{TIMEOUT, eventually, is};

const HOUR: i64 = 3_600;
const YEAR: i64 = 365 * 24 * HOUR;

/// The path of Debian's `libfaketime`, if it is installed.
fn library() -> Option<String> {
    let dirs = fs::read_dir("/usr/lib").ok()?.filter_map(Result::ok).map(|dir| dir.path());
    let here = dirs.map(|dir| dir.join("faketime/libfaketime.so.1")).find(|path| path.exists());
    here.and_then(|path| path.to_str().map(str::to_owned))
}

/// Gives a node its own system clock, which is correct until it is [`set`].
pub fn own(setup: Setup) -> Setup {
    let library = library().expect("libfaketime is missing (Debian: faketime)");
    let file = setup.dir().join("clock");
    set(setup.dir(), 0);
    setup
        .env("LD_PRELOAD", &library)
        .env("FAKETIME_TIMESTAMP_FILE", file.to_str().unwrap())
        .env("FAKETIME_NO_CACHE", "1")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
}

/// Sets the clock of the node in `dir` to `ahead` seconds ahead of real time. Negative means behind.
pub fn set(dir: &Path, ahead: i64) {
    let (draft, file) = (dir.join("clock.draft"), dir.join("clock"));
    fs::write(&draft, format!("{ahead:+}\n")).unwrap();
    fs::rename(draft, file).unwrap();
}

fn three() -> Vec<Node> {
    let first = own(Setup::new()).start_ready();
    let seed = first.grpc();
    let others: Vec<_> = (0..2).map(|_| own(Setup::new()).seed(seed).start()).collect();
    let nodes: Vec<_> = [first].into_iter().chain(others).collect();
    wait_joined(&nodes);
    nodes
}

/// Writes a key and returns the write's timestamp, in seconds since 1970.
fn stamp(node: &Node) -> i64 {
    let stamped = node.client().add("stamp", "v").succeeded().json()["timestamp"].clone();
    stamped.as_str().unwrap().parse::<jiff::Timestamp>().unwrap().as_second()
}

fn is_now(stamp: i64) -> bool {
    (jiff::Timestamp::now().as_second() - stamp).abs() <= 10
}

#[test]
#[ignore = "needs faketime; run by make test-system"]
fn node_with_temporarily_wrong_clock_stays_in_cluster() {
    let nodes = three();
    for (n, ahead) in [HOUR, -HOUR, 30 * 24 * HOUR].into_iter().enumerate() {
        set(nodes[2].setup().dir(), ahead);
        let until = Instant::now() + Duration::from_secs(3);
        let mut written = 0;
        while Instant::now() < until {
            let key = format!("{n}-{written}");
            let reply = nodes[2].client().add_to(&key, "v", json!("all")).succeeded();
            assert_eq!(reply.quorum(), (3, 3), "{ahead}: {reply:?}");
            // The node with the wrong clock sees later writes of other nodes.
            nodes[0].client().add_to(&key, "later", json!("all")).succeeded();
            assert_eq!(nodes[2].client().get_from(&key, 1).value().as_deref(), Some("later"));
            written += 1;
        }
        assert!(is_now(stamp(&nodes[2])), "{ahead}");
        assert_eq!(nodes[2].readiness(), Ok(()));
        set(nodes[2].setup().dir(), 0);
    }
    wait_equal(&nodes);
}

/// The clock is corrected either while the node runs or during a restart.
#[test]
#[ignore = "needs faketime; run by make test-system"]
fn node_that_ran_with_wrong_clock_can_be_joined_after_correction() {
    for (wrong, restarts) in [(YEAR, true), (YEAR, false), (-YEAR, true)] {
        let setup = own(Setup::new());
        set(setup.dir(), wrong);
        let mut first = setup.start_ready();
        first.client().add("k", "v").succeeded();
        first.client().add("removed", "v").succeeded();
        first.client().remove("removed").succeeded();
        if restarts {
            assert_eq!(first.terminate(), Some(0));
            set(first.setup().dir(), 0);
            first.restart();
            first.wait_ready();
            if wrong > 0 {
                first.wait_for_log(&["data has timestamps ahead of the system clock", "ahead="]);
            }
        } else {
            set(first.setup().dir(), 0);
        }
        let goes_by_the_right_time = || is(is_now(stamp(&first)), stamp(&first));
        eventually("its stamps are right", TIMEOUT, goes_by_the_right_time);
        let nodes = [Setup::new().seed(first.grpc()).start_ready(), first];
        wait_joined(&nodes);
        wait_equal(&nodes);
        let found = |key| nodes[0].client().get_from(key, 1).json()["value"].clone();
        assert_eq!((found("k"), found("removed")), (json!("v"), Value::Null));
        let reply = nodes[0].client().add_to("k", "later", json!("all")).succeeded();
        assert_eq!(reply.quorum(), (2, 2));
        assert_eq!(nodes[1].client().get_from("k", 1).value().as_deref(), Some("later"));
    }
}

/// The backup's timestamps are a year ahead of the cluster's.
#[test]
#[ignore = "needs faketime; run by make test-system"]
fn backup_with_future_timestamps_restores_into_cluster() {
    let setup = own(Setup::new());
    set(setup.dir(), YEAR);
    let mut old = setup.start_ready();
    old.client().add("old", "v").succeeded();
    assert_eq!(old.terminate(), Some(0));
    let nodes = three();
    nodes[0].client().add_to("new", "v", json!("all")).succeeded();
    let log = old.setup().data_dir().join("log");
    let restored = Setup::new()
        .args(["--replay-log", log.to_str().unwrap()])
        .seed(nodes[0].grpc())
        .start_ready();
    let nodes: Vec<_> = nodes.into_iter().chain([restored]).collect();
    wait_joined(&nodes);
    wait_equal(&nodes);
    for node in &nodes {
        assert_eq!(node.client().get_from("old", 1).value().as_deref(), Some("v"));
        assert!(is_now(stamp(node)));
    }
}
