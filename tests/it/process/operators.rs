//! Operator actions: forgetting a node that will not return, and checking whether a node is safe to stop.

use serde_json::{Value, json};

use super::client::Reply;
use super::node::{Node, Setup};
use super::ring::{self, wait_equal, wait_joined, wait_state, wait_value};
use super::wait::{TIMEOUT, eventually, is};

fn forget(node: &Node, id: impl Into<Value>) -> Reply {
    node.client().call("POST", "/cluster/forget", &json!({ "id": id.into() }))
}

fn id(node: &Node) -> String {
    node.cluster()["node"]["id"].as_str().unwrap().to_owned()
}

/// Whether a stop is safe, and the reasons why not.
fn safe_to_stop(node: &Node) -> (bool, Vec<String>) {
    let reply = node.client().ask("GET", "/cluster/safe-to-stop");
    assert_eq!((reply.status, reply.shape().as_str()), (200, "{status,safe,reasons[]}"));
    let json = reply.json();
    let reasons = json["reasons"].as_array().unwrap();
    let reasons = reasons.iter().map(|reason| reason.as_str().unwrap().to_owned()).collect();
    (json["safe"].as_bool().unwrap(), reasons)
}

/// Waits until `/cluster/safe-to-stop` reports `safe`, and returns its reasons.
fn wait_safe(node: &Node, safe: bool) -> Vec<String> {
    eventually(&format!("safe to stop: {safe}"), TIMEOUT * 2, || {
        let (now, reasons) = safe_to_stop(node);
        is(now == safe, reasons.join(" ")).map(|()| reasons)
    })
}

#[test]
fn dead_node_can_be_forgotten_and_rejoins_if_it_returns() {
    let mut nodes = ring::start(3, &[]);
    nodes[0].client().add_to("before", "v", "all").succeeded();
    let dead = id(&nodes[2]);
    forget(&nodes[0], dead.as_str()).failed(409, "conflict");
    forget(&nodes[0], id(&nodes[0])).failed(409, "conflict");
    forget(&nodes[0], "00000000000000ff").failed(404, "not_found");
    forget(&nodes[0], "ff").failed(400, "bad_request");
    nodes[0].client().ask("GET", "/cluster/forget").failed(405, "method_not_allowed");

    nodes[2].kill9();
    wait_state(&nodes[0], &nodes[2], "down");
    assert_eq!(nodes[0].client().add_to("k", "v", "all").quorum(), (3, 2));
    let [at, gone] = [0, 2].map(|it| nodes[it].http().to_string());
    let said = nodes[0].setup().run_command(["forget", &gone, "--addr", &at]);
    assert_eq!(said.stdout, "The node is forgotten.\n");
    for _ in 0..2 {
        let reply = forget(&nodes[0], dead.as_str()).succeeded();
        assert_eq!(reply.shape(), "{status,message}");
    }
    for node in &nodes[..2] {
        wait_state(node, &nodes[2], "left");
        assert_eq!(node.client().add_to("k", "w", "all").succeeded().quorum(), (2, 2));
        let cluster = node.cluster();
        let owed = cluster["members"].as_array().unwrap().iter().map(|m| m["hints"].as_u64());
        assert!(owed.into_iter().all(|hints| hints == Some(0)), "{cluster}");
    }

    nodes[2].restart_as(Setup::without_seeds);
    wait_joined(&nodes);
    nodes[2].wait_for_log(&["WARN", "forgotten"]);
    wait_value(&nodes[2], "k", Some("w"));
    wait_value(&nodes[2], "before", Some("v"));
    wait_equal(&nodes);
    assert_eq!(nodes[1].client().add_to("k", "x", "all").succeeded().quorum(), (3, 3));
}

#[test]
fn safe_to_stop_requires_enough_up_to_date_peers() {
    let mut nodes = ring::start(3, &["--write-quorum", "majority"]);
    nodes[0].client().add("k", "v").succeeded();
    for node in &nodes {
        assert_eq!(wait_safe(node, true), Vec::<String>::new());
    }
    eventually("the clocks of one machine agree", TIMEOUT, || {
        let cluster = nodes[0].cluster();
        let peers = cluster["members"].as_array().unwrap();
        let agree = |ms: &Value| ms.as_i64().is_some_and(|ms| ms.abs() < 500);
        is(peers.iter().all(|m| agree(&m["clock_offset_ms"])), &cluster)
    });
    nodes[2].kill9();
    wait_state(&nodes[0], &nodes[2], "down");
    nodes[0].client().add("missed", "v");
    let reasons = wait_safe(&nodes[0], false).join(" ");
    let dead = nodes[0].cluster()["members"]
        .as_array()
        .unwrap()
        .iter()
        .find(|peer| peer["state"] == "down" && peer["keys"].is_null())
        .map(|peer| peer["id"].as_str().unwrap().to_owned())
        .unwrap();
    assert!(reasons.contains(&dead) && reasons.contains("missing 1 write"), "{reasons}");
    assert!(reasons.contains("write quorum (majority)"), "{reasons}");
    // Stopping is safe again once the node is back, and also after another node has stopped gracefully.
    nodes[2].restart();
    wait_safe(&nodes[0], true);
    assert_eq!(nodes[0].terminate(), Some(0));
    wait_safe(&nodes[1], true);
    assert_eq!(nodes[1].terminate(), Some(0));
    let reasons = wait_safe(&nodes[2], false);
    assert!(reasons.len() == 1 && reasons[0].contains("only node"), "{reasons:?}");
}

#[test]
fn metrics_show_hints_per_peer_and_anti_entropy_cost() {
    let mut nodes = ring::start(2, &[]);
    nodes[1].kill9();
    wait_state(&nodes[0], &nodes[1], "down");
    nodes[0].client().add("missed", "value").succeeded();
    let other = nodes[0].cluster()["members"][0]["id"].as_str().unwrap().to_owned();
    let gauge = format!("lally_peer_hints{{peer=\"{other}\"}} 1");
    let metrics = nodes[0].client().ask("GET", "/metrics").body;
    assert!(metrics.lines().any(|line| line == gauge), "{metrics}");
    for metric in [
        "lally_comparison_rounds_total",
        "lally_comparison_differing_buckets_total",
        "lally_comparison_entries_pulled_total",
        "lally_comparison_entries_pushed_total",
        "lally_comparison_bytes_pushed_total",
    ] {
        assert!(metrics.lines().any(|line| line.starts_with(metric)), "{metric}: {metrics}");
    }
}
