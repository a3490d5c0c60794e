//! Nodes whose machines' clocks are set wrong, also while they run.
//!
//! `libfaketime` tells them the time, as a file says. The time since the machine started is not touched:
//! no administrator can set that either.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::node::{Node, Setup};
use super::ring::{wait_equal, wait_joined};
use super::wait::{PATIENCE, eventually, is};

const HOUR: i64 = 3_600;
const YEAR: i64 = 365 * 24 * HOUR;

/// Where Debian has it on this machine.
fn library() -> Option<String> {
    let dirs = fs::read_dir("/usr/lib").ok()?.filter_map(Result::ok).map(|dir| dir.path());
    let here = dirs.map(|dir| dir.join("faketime/libfaketime.so.1")).find(|path| path.exists());
    here.and_then(|path| path.to_str().map(str::to_owned))
}

/// The same node with a system clock of its own, which is right until it is [`set`].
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

/// Sets the clock of the node in this directory so many seconds ahead; negative: behind.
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

/// The versions of what is written now, in seconds since 1970.
fn stamp(node: &Node) -> i64 {
    let stamped = node.client().add("stamp", "v").succeeded().json()["timestamp"].clone();
    stamped.as_str().unwrap().parse::<jiff::Timestamp>().unwrap().as_second()
}

fn is_now(stamp: i64) -> bool {
    (jiff::Timestamp::now().as_second() - stamp).abs() <= 10
}

#[test]
#[ignore = "needs faketime; run by make test-system"]
fn a_node_whose_clock_is_wrong_for_a_while_stays_in_its_cluster() {
    let nodes = three();
    for (n, ahead) in [HOUR, -HOUR, 30 * 24 * HOUR].into_iter().enumerate() {
        set(nodes[2].setup().dir(), ahead);
        let until = Instant::now() + Duration::from_secs(3);
        let mut written = 0;
        while Instant::now() < until {
            let key = format!("{n}-{written}");
            let reply = nodes[2].client().add_to(&key, "v", json!("all")).succeeded();
            assert_eq!(reply.quorum(), (3, 3), "{ahead}: {reply:?}");
            // What others write is seen there, and what it removes is gone everywhere.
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

/// While the node runs, or with a restart in between.
#[test]
#[ignore = "needs faketime; run by make test-system"]
fn a_node_that_ran_with_a_wrong_clock_gets_a_second_member() {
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
        eventually("its stamps are right", PATIENCE, goes_by_the_right_time);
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

/// What it holds was stamped next year, and what the cluster holds was not.
#[test]
#[ignore = "needs faketime; run by make test-system"]
fn a_backup_with_stamps_from_the_future_is_restored_into_a_cluster() {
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
