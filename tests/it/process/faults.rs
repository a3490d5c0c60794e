//! Nodes that crash, hang, restart, or lose their disk.

use std::fs;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::node::{Node, Setup};
use super::ring::{self, wait_equal, wait_joined, wait_state, wait_value};
use super::wait::{TIMEOUT, eventually, is};

/// How long a response may take beyond the request's timeout.
const GRACE: Duration = Duration::from_millis(250);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);

/// Asserts that requests with a quorum of two succeed in time through each of these nodes.
fn quorum_of_two_works<'a>(through: impl IntoIterator<Item = &'a Node>, rounds: usize) {
    for node in through {
        let mut client = node.client();
        for i in 0..rounds {
            let key = format!("q{i}");
            let bodies: [(&str, &str, Value); 3] = [
                ("POST", "/add", json!({"key": key, "value": "v", "quorum": 2})),
                ("POST", "/get", json!({"key": key, "quorum": 2})),
                ("DELETE", "/remove", json!({"key": key, "quorum": 2})),
            ];
            for (method, path, body) in bodies {
                let started = Instant::now();
                let reply = client.call(method, path, &body).succeeded();
                let took = started.elapsed();
                assert!(took <= DEFAULT_TIMEOUT + GRACE, "{path} took {took:?}");
                assert!(reply.quorum().1 >= 2, "{reply:?}");
            }
        }
    }
}

#[test]
fn quorum_of_two_succeeds_with_one_of_three_nodes_killed() {
    let mut nodes = ring::start(3, &[]);
    quorum_of_two_works(&nodes, 3);
    nodes[1].kill9();
    let started = Instant::now();
    quorum_of_two_works([&nodes[0], &nodes[2]], 15);
    // A dead peer adds no delay: these 90 requests must not wait for timeouts.
    assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
    wait_state(&nodes[0], &nodes[1], "down");
    let live = nodes[0].client().ask("GET", "/nodes").json()["nodes"].clone();
    assert_eq!(live, json!([nodes[2].grpc().to_string()]), "a dead node is listed");
    quorum_of_two_works([&nodes[0], &nodes[2]], 5);
    // It stays a node: all three are still required for "all".
    let all = nodes[0].client().add_to("k", "v", "all");
    assert_eq!((all.verdict().as_str(), all.quorum()), ("partial", (3, 2)));
    nodes[1].restart();
    wait_joined(&nodes);
    wait_equal(&nodes);
    wait_value(&nodes[1], "k", Some("v"));
}

#[test]
#[ignore = "needs the machine for itself; run by make test-system"]
fn hung_peer_delays_no_request_beyond_timeout() {
    let nodes = ring::start(3, &[]);
    nodes[2].signal("STOP");
    for timeout_ms in [100, 500, 1000] {
        for (method, path, value) in
            [("POST", "/add", Some("v")), ("POST", "/get", None), ("DELETE", "/remove", None)]
        {
            let mut body = json!({"key": "k", "quorum": "all", "timeout_ms": timeout_ms});
            if let Some(value) = value {
                body["value"] = value.into();
            }
            let started = Instant::now();
            let reply = nodes[0].client().call(method, path, &body);
            let took = started.elapsed();
            let (required, achieved) = reply.quorum();
            assert_eq!((reply.verdict().as_str(), required), ("partial", 3), "{reply:?}");
            assert!((1..=2).contains(&achieved), "{reply:?}");
            let limit = Duration::from_millis(timeout_ms) + GRACE;
            assert!(took <= limit, "{path} with {timeout_ms} ms took {took:?}");
        }
    }
    quorum_of_two_works(&nodes[..2], 10);
    nodes[0].client().add("while it hung", "v").succeeded();
    nodes[2].signal("CONT");
    wait_joined(&nodes);
    wait_equal(&nodes);
    wait_value(&nodes[2], "while it hung", Some("v"));
}

#[test]
#[ignore = "needs the machine for itself; run by make test-system"]
fn local_requests_stay_fast_while_only_peer_hangs() {
    let nodes = ring::start(2, &[]);
    nodes[1].signal("STOP");
    let mut client = nodes[0].client();
    let started = Instant::now();
    for i in 0..50 {
        client.add(&format!("k{i}"), "v").succeeded();
        client.get(&format!("k{i}")).succeeded();
    }
    assert!(started.elapsed() < Duration::from_secs(2), "{:?}", started.elapsed());
    nodes[1].signal("CONT");
    wait_equal(&nodes);
}

#[test]
fn missed_write_is_delivered_when_node_returns() {
    let mut nodes = ring::start(3, &[]);
    let mut client = nodes[0].client();
    for i in 0..50 {
        client.add_to(&format!("k{i}"), "old", "all").succeeded();
    }
    nodes[2].kill9();
    for i in 0..50 {
        client.add_to(&format!("k{i}"), "new", 2).succeeded();
        client.add_to(&format!("missed{i}"), "v", 2).succeeded();
    }
    let missing = nodes[2].grpc().to_string();
    eventually("the hints are counted", TIMEOUT, || {
        let cluster = nodes[0].cluster();
        let peers = cluster["members"].as_array().unwrap();
        let hints = |m: &Value| m["grpc_addr"] == missing.as_str() && m["hints"].as_u64() > Some(0);
        is(peers.iter().any(hints), &cluster)
    });
    nodes[2].restart();
    for i in 0..50 {
        wait_value(&nodes[2], &format!("k{i}"), Some("new"));
        wait_value(&nodes[2], &format!("missed{i}"), Some("v"));
    }
    wait_equal(&nodes);
}

#[test]
fn delete_missed_by_down_node_survives_full_cluster_restart() {
    let mut nodes = ring::start(3, &[]);
    nodes[2].client().add_to("gone", "v", "all").succeeded();
    nodes[2].client().add_to("stays", "v", "all").succeeded();
    nodes[2].kill9();
    assert_eq!(nodes[0].client().remove("gone").value().as_deref(), Some("v"));
    nodes[2].restart();
    wait_joined(&nodes);
    wait_value(&nodes[2], "gone", None);
    wait_equal(&nodes);
    let gone_everywhere = |nodes: &[Node]| {
        for node in nodes {
            for quorum in [json!(1), json!(2), json!("all")] {
                assert_eq!(node.client().get_from("gone", quorum).value(), None);
            }
            assert_eq!(node.client().get("stays").value().as_deref(), Some("v"));
        }
    };
    gone_everywhere(&nodes);
    for node in &mut nodes {
        node.kill9();
    }
    // The one that was away first: it must not bring its old copy back.
    for i in [2, 1, 0] {
        nodes[i].restart_as(Setup::without_seeds);
    }
    wait_joined(&nodes);
    wait_equal(&nodes);
    gone_everywhere(&nodes);
}

#[test]
fn node_that_lost_data_directory_resyncs_all_data() {
    let mut nodes = ring::start(3, &[]);
    for i in 0..200 {
        nodes[i % 3].client().add_to(&format!("k{i}"), "v", "all").succeeded();
    }
    nodes[0].client().remove("k0").succeeded();
    nodes[2].kill9();
    fs::remove_dir_all(nodes[2].setup().data_dir()).unwrap();
    nodes[2].restart();
    nodes[2].wait_ready();
    wait_equal(&nodes);
    let mut client = nodes[2].client();
    assert_eq!(client.get("k0").value(), None);
    for i in 1..200 {
        assert_eq!(client.get(&format!("k{i}")).value().as_deref(), Some("v"));
    }
}

#[test]
fn founder_that_lost_data_directory_rejoins_and_is_monitored() {
    let mut nodes = ring::start(3, &["--read-quorum", "2", "--write-quorum", "2"]);
    for i in 0..50 {
        nodes[0].client().add_to(&format!("k{i}"), "v", "all").succeeded();
    }
    // Give the founder a higher generation than its replacement will have.
    for _ in 0..3 {
        nodes[0].kill9();
        nodes[0].restart();
    }
    wait_joined(&nodes);
    nodes[0].kill9();
    fs::remove_dir_all(nodes[0].setup().data_dir()).unwrap();
    // Without a seed, as the first time: it founds a cluster of its own, until the others find it.
    nodes[0].restart();
    eventually("it has joined", TIMEOUT, || {
        let held = nodes[0].holdings();
        is(held.keys == 50, format!("{held:?}"))
    });
    wait_joined(&nodes);
    wait_equal(&nodes);
    eventually("its old self has left", TIMEOUT, || {
        let all = nodes[1].client().add_to("k", "v", "all");
        is(all.quorum() == (3, 3), &all.body)
    });
    let (gone, others) = nodes.split_first_mut().unwrap();
    gone.kill9();
    for other in others {
        wait_state(other, gone, "down");
    }
}

#[test]
fn node_that_lost_its_log_is_not_ready_until_resynced() {
    let mut nodes = ring::start(2, &[]);
    nodes[0].client().add_to("k", "v", 2).succeeded();
    nodes[1].kill9();
    nodes[0].kill9();
    fs::remove_dir_all(nodes[1].setup().data_dir().join("log")).unwrap();
    nodes[1].restart();
    // No running node has the data, so this one must not reply "not found".
    nodes[1].client().get("k").failed(503, "not_ready");
    nodes[0].restart();
    wait_joined(&nodes);
    wait_value(&nodes[1], "k", Some("v"));
}

#[test]
fn node_started_with_fresh_resyncs_from_peers() {
    let mut nodes = ring::start(2, &[]);
    nodes[0].client().add_to("k", "v", 2).succeeded();
    assert_eq!(nodes[1].terminate(), Some(0));
    nodes[1].restart_as(|setup| setup.args(["--fresh"]));
    nodes[1].wait_ready();
    wait_equal(&nodes);
    wait_value(&nodes[1], "k", Some("v"));
}

#[test]
fn rolling_crashes_lose_no_data() {
    let mut nodes = ring::start(3, &["--read-quorum", "2", "--write-quorum", "2"]);
    for round in 0..3 {
        nodes[round].kill9();
        let survivor = &nodes[(round + 1) % 3];
        let mut client = survivor.client();
        for i in 0..30 {
            client.add(&format!("r{round}-{i}"), "v").succeeded();
        }
        nodes[round].restart();
        wait_joined(&nodes);
    }
    wait_equal(&nodes);
    for node in &nodes {
        let mut client = node.client();
        for round in 0..3 {
            for i in 0..30 {
                let value = client.get_from(&format!("r{round}-{i}"), 1).value();
                assert_eq!(value.as_deref(), Some("v"));
            }
        }
    }
}

#[test]
fn quorum_read_prefers_newer_value_over_stale_replica() {
    let mut nodes = ring::start(2, &[]);
    nodes[0].client().add_to("k", "old", 2).succeeded();
    nodes[1].kill9();
    nodes[0].client().add("k", "new").succeeded();
    nodes[1].restart();
    wait_joined(&nodes);
    assert_eq!(nodes[1].client().get_from("k", 2).value().as_deref(), Some("new"));
    wait_value(&nodes[1], "k", Some("new"));
    nodes[1].kill9();
    nodes[1].restart();
    // What repair brought is in its log.
    wait_value(&nodes[1], "k", Some("new"));
}

#[test]
fn hung_peer_does_not_block_shutdown() {
    let mut nodes = ring::start(2, &[]);
    nodes[1].signal("STOP");
    let _ = nodes[0].client().add_to("k", "v", 2);
    let started = Instant::now();
    assert_eq!(nodes[0].terminate(), Some(0));
    assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
}

/// This happens when a machine is cloned, or a disk backup is started beside the original.
#[test]
fn cloned_node_is_reported_and_does_not_corrupt_data() {
    let mut nodes = ring::start(2, &[]);
    nodes[0].client().add_to("k", "v", 2).succeeded();
    nodes[1].kill9();
    let copy = Setup::new().seed(nodes[0].grpc());
    let copied = std::process::Command::new("cp")
        .args(["-r".as_ref(), nodes[1].setup().data_dir().as_os_str(), copy.dir().as_os_str()])
        .status();
    assert!(copied.unwrap().success());
    nodes[1].restart();
    wait_joined(&nodes);
    // With the same generation as the original, the copy is rejected and serves no requests.
    let mut copy = copy.start();
    copy.wait_for_log(&["has the same node id", &nodes[1].grpc().to_string()]);
    copy.client().get("k").failed(503, "not_ready");
    copy.kill9();
    // With a higher generation, the copy is accepted until the original is found at its old address.
    copy.restart();
    nodes[0].wait_for_log(&["two nodes have the same node id", "stop one of them"]);
    copy.kill9();
    wait_joined(&nodes);
    nodes[0].client().add_to("k", "w", 2).succeeded();
    wait_equal(&nodes);
}
