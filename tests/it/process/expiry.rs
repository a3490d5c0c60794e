//! Keys expire for all readers at once, stay expired after restarts and repairs, and need no peer messages.

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::mutation::metric;
use super::node::{Holdings, Node, Setup};
use super::ring::{self, wait_equal, wait_value};
use super::wait::{TIMEOUT, eventually, is};

fn add(node: &Node, key: &str, value: &str, ttl_ms: u64) -> Value {
    let body = json!({ "key": key, "value": value, "ttl_ms": ttl_ms });
    node.client().call("POST", "/add", &body).succeeded().json()
}

fn expire(node: &Node, key: &str, ttl_ms: impl Into<Value>, condition: Option<&str>) -> Value {
    let mut body = json!({ "key": key, "ttl_ms": ttl_ms.into() });
    if let Some(condition) = condition {
        body["if"] = condition.into();
    }
    node.client().call("POST", "/expire", &body).json()
}

#[test]
fn key_expires_on_all_nodes_and_stays_expired_after_restart() {
    let mut nodes = ring::start(3, &[]);
    let all = json!({ "key": "k", "value": "v", "ttl_ms": 2_000, "quorum": "all" });
    let added = nodes[0].client().call("POST", "/add", &all).succeeded().json();
    let began = Instant::now();
    assert!(added["expires"].as_str() > added["timestamp"].as_str(), "{added}");
    for node in &nodes {
        let found = node.client().get("k").json();
        assert_eq!((&found["value"], &found["expires"]), (&json!("v"), &added["expires"]));
    }
    nodes[2].kill9();
    sleep(Duration::from_millis(2_050).saturating_sub(began.elapsed()));
    for node in &nodes[..2] {
        assert_eq!(node.client().get("k").value(), None);
        assert_eq!(node.client().get_from("k", "majority").value(), None);
        // Nothing to remove, nothing to extend.
        assert_eq!(expire(node, "k", 1_000, None)["applied"], false);
    }
    nodes[2].restart();
    nodes[2].wait_ready();
    assert_eq!(nodes[2].client().get("k").value(), None);
    assert_eq!(nodes[0].client().remove("k").value(), None);
}

#[test]
fn latest_write_or_conditional_expire_sets_expiry() {
    let node = Setup::new().start_ready();
    let expires = |key: &str| node.client().get(key).json()["expires"].clone();
    add(&node, "k", "v", 60_000);
    let first = expires("k");
    // As NX, XX, GT and LT in Redis.
    for (ttl_ms, condition, applied) in [
        (json!(1_000), "no_expiry", false),
        (json!(1_000), "later", false),
        (json!(90_000), "sooner", false),
        (json!(90_000), "later", true),
        (json!(80_000), "sooner", true),
        (json!(null), "later", true),
        (json!(1_000), "has_expiry", false),
        (json!(70_000), "no_expiry", true),
    ] {
        let said = expire(&node, "k", ttl_ms.clone(), Some(condition));
        assert_eq!(said["applied"], applied, "{ttl_ms} {condition}: {said}");
    }
    assert!(expires("k").as_str() > first.as_str());
    // A new value has no expiry, and neither has a key that was persisted.
    node.client().add("k", "new").succeeded();
    assert_eq!(expires("k"), Value::Null);
    assert_eq!(expire(&node, "absent", 1_000, None)["applied"], false);
    for wrong in [json!(0), json!(-1), json!(1.5), json!("1s"), json!(4_000_000_000_000_u64)] {
        let refused =
            node.client().call("POST", "/expire", &json!({ "key": "k", "ttl_ms": wrong }));
        refused.failed(400, "bad_request");
        assert!(refused.text("message").contains("ttl_ms"), "{refused:?}");
    }
}

#[test]
fn expired_values_are_freed_on_all_nodes_without_replication() {
    let nodes = ring::start(2, &["--anti-entropy-interval", "500ms"]);
    let value = "v".repeat(10_000);
    for number in 0..200 {
        add(&nodes[0], &format!("k{number}"), &value, 1_000);
    }
    wait_equal(&nodes);
    let moved = |node: &Node| {
        metric(node, "lally_comparison_entries_pulled_total")
            + metric(node, "lally_comparison_entries_pushed_total")
    };
    let before: Vec<_> = nodes.iter().map(moved).collect();
    for node in &nodes {
        eventually("the values are gone", Duration::from_secs(40), || {
            let Holdings { digest, keys, tombstones } = node.holdings();
            is((keys, tombstones) == (0, 200), format!("{digest} {keys} {tombstones}"))
        });
        assert!(metric(node, "lally_memory_bytes") < 100_000);
        assert_eq!(metric(node, "lally_expired_total"), 200);
    }
    wait_equal(&nodes);
    assert_eq!(nodes.iter().map(moved).collect::<Vec<_>>(), before);
}

#[test]
fn restarted_node_receives_missed_expiry_extension() {
    let mut nodes = ring::start(2, &[]);
    add(&nodes[0], "k", "v", 3_000);
    wait_value(&nodes[1], "k", Some("v"));
    nodes[1].kill9();
    assert_eq!(expire(&nodes[0], "k", 600_000, None)["applied"], true);
    sleep(Duration::from_secs(3));
    nodes[1].restart();
    nodes[1].wait_ready();
    eventually("the extension is there", TIMEOUT, || {
        let found = nodes[1].client().get("k").json();
        is(found["value"] == "v" && found["expires"].is_string(), found)
    });
    wait_equal(&nodes);
}
