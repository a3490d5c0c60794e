//! Tombstone garbage collection in real processes. A node that was away for too long resurrects no deleted key.
//!
//! Tombstones are kept for at least a minute, so this is slow and runs only with `make verify PARTS=forgetting`.
//! `in_memory::forgetting` tests the same with paused time.

use std::time::Duration;

use super::node::{Node, contents};
use super::ring::{self, wait_equal, wait_joined, wait_state};
use super::wait::{eventually, is};

/// Covers the tombstone grace period, the maximum absence, and a GC watermark proposal after both.
const FORGOTTEN_WITHIN: Duration = Duration::from_secs(150);

pub(super) fn forgotten<'a>(nodes: impl IntoIterator<Item = &'a Node>) {
    let nodes: Vec<_> = nodes.into_iter().collect();
    eventually("the removal is forgotten", FORGOTTEN_WITHIN, || {
        let clusters: Vec<_> = nodes.iter().map(|node| node.cluster()).collect();
        let all = clusters.iter().all(|c| c["tombstones"] == 0 && c["gc_watermark"].is_string());
        is(all, format!("{clusters:?}"))
    });
}

/// Checks that the removed key, and nothing else, is in the quarantine of a node.
pub(super) fn quarantined(node: &Node) {
    let quarantine = contents(&node.setup().data_dir().join("quarantine"));
    let kept: String =
        quarantine.into_iter().filter_map(|(_, bytes)| String::from_utf8(bytes?).ok()).collect();
    assert!(kept.lines().count() == 1 && kept.contains("\"removed\""), "{kept}");
}

#[test]
#[ignore = "takes two minutes; run by make verify PARTS=forgetting"]
fn node_absent_during_tombstone_gc_does_not_resurrect_key() {
    let mut nodes = ring::start(3, &["--tombstone-grace", "1m", "--max-absence", "1m"]);
    for key in ["removed", "kept"] {
        nodes[0].client().add_to(key, "v", "all").succeeded();
    }
    nodes[2].kill9();
    for node in &nodes[..2] {
        wait_state(node, &nodes[2], "down");
    }
    nodes[1].client().remove("removed").succeeded();
    nodes[0].client().add_to("later", "v", 2).succeeded();
    forgotten(&nodes[..2]);
    nodes[2].restart();
    wait_joined(&nodes);
    wait_equal(&nodes);
    for node in &nodes {
        for (key, value) in [("removed", None), ("kept", Some("v")), ("later", Some("v"))] {
            assert_eq!(node.client().get_from(key, 1).value().as_deref(), value, "{key}");
        }
    }
    quarantined(&nodes[2]);
    // Garbage collection also works with all three nodes.
    nodes[2].client().remove("kept").succeeded();
    forgotten(&nodes);
    wait_equal(&nodes);
}
