//! An operator partitions a running cluster with `lally layout`, and makes it smaller. All checks share one cluster.

use serde_json::{Value, json};

use super::node::{Node, Setup};
use super::redis::address;
use super::redis_client::Redis;
use super::ring;

const KEYS: u64 = 50;

/// Runs a command, checks its exit code, and returns all that it has printed.
#[track_caller]
fn lally(node: &Node, line: &str, code: i32) -> String {
    let finished =
        Setup::new().env("LALLY_ADDR", &node.http().to_string()).run_command(line.split(' '));
    assert_eq!(finished.code, Some(code), "{line}: {finished:?}");
    format!("{}{}", finished.stdout, finished.stderr)
}

#[track_caller]
fn says(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

fn layout(node: &Node) -> Value {
    node.client().ask("GET", "/layout").json()
}

/// Checks that each key has three copies, and that each node finds it.
fn check_keys(nodes: &[Node]) {
    assert_eq!(nodes.iter().map(|it| it.holdings().keys).sum::<u64>(), 3 * KEYS);
    for mut client in nodes.iter().map(Node::client) {
        for key in (0..KEYS).map(|it| it.to_string()) {
            assert_eq!(client.get(&key).value(), Some(key));
        }
    }
}

#[test]
fn layout_command_partitions_cluster_and_removes_node() {
    let mut nodes = ring::start(4, &["--redis-port", "0"]);
    let (node, last) = (&nodes[1], nodes[3].http());
    for key in (0..KEYS).map(|it| it.to_string()) {
        node.client().add_to(&key, &key, "all").succeeded();
    }
    let mut redis = Redis::connect(address(&nodes[2]));
    redis.send_bytes(b"SUNION apples pears\r\n").unwrap();
    redis.read().unwrap();

    says(&lally(node, "layout copies 5 --yes", 1), "conflict");
    says(&lally(node, "layout plan --copies 3", 0), "3072");
    let unconfirmed = lally(node, "layout copies 3", 1);
    for part in ["SUNION", "apples", "--yes"] {
        says(&unconfirmed, part);
    }
    assert_eq!(layout(node)["copies"], "all");
    assert!(!layout(node).to_string().contains("apples"), "readers see names of keys");

    says(&lally(node, "layout copies 3 --yes --wait", 0), "settled");
    check_keys(&nodes);
    says(&node.client().ask("GET", "/metrics").body, "lally_partitions_owned 3072");
    says(&lally(node, "cluster", 0), "on this node");
    check_refusals(&nodes);

    lally(node, "layout pause", 0);
    says(&lally(node, &format!("layout remove {last} --wait --timeout 10ms"), 1), "pause");
    lally(node, "layout apply", 0);
    // As the Helm chart does it.
    let kept: Vec<_> = nodes[..3].iter().map(|it| it.grpc().to_string()).collect();
    lally(node, &format!("layout remove --except {} --wait", kept.join(",")), 0);
    says(&lally(node, &format!("layout remove {}", nodes[0].http()), 1), "conflict");
    assert_eq!(nodes[3].holdings().keys, 0);
    nodes[3].kill9();
    check_keys(&nodes[..3]);
}

fn check_refusals(nodes: &[Node]) {
    let node = &nodes[1];
    let version = layout(node)["version"].clone();
    for body in [
        json!({ "action": "shuffle" }),
        json!({ "action": "copies", "copies": 0 }),
        json!({ "action": "copies", "copies": 10 }),
        json!({ "action": "pause", "copies": 2 }),
        json!({ "action": "pause", "dryrun": true }),
        json!({ "action": "remove", "node": "db-1" }),
    ] {
        node.client().call("POST", "/layout", &body).failed(400, "bad_request");
    }
    let unknown = json!({ "action": "remove", "node": "0000000000000001" });
    node.client().call("POST", "/layout", &unknown).failed(409, "conflict");
    let two = format!("layout remove {} {}", nodes[2].http(), nodes[3].http());
    for line in ["layout remove nowhere:1", &two, "layout recover --yes"] {
        lally(node, line, 1);
    }
    lally(node, &format!("layout plan --remove {}", nodes[3].http()), 0);
    assert_eq!(layout(node)["version"], version);
}
