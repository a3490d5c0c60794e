//! Which nodes count toward majorities: unreachable newcomers do not, but nodes that may return do.

use serde_json::json;

use super::node::{Node, Setup, free_port};
use super::ring::{self, wait_equal, wait_joined, wait_state};
use super::wait::{TIMEOUT, eventually, is};

/// Asserts that majority writes through each of `nodes` succeed with a required quorum of `needed`.
fn majority_is(nodes: &[Node], needed: u64) {
    for node in nodes {
        let added = node.client().add_to("k", "v", "majority").succeeded();
        assert_eq!(added.quorum().0, needed, "{added:?}");
    }
}

/// Waits until `/readyz` reports that peers cannot reach `addr`. Panics if the node becomes ready instead.
fn says_unreachable(node: &Node, addr: &str) {
    let why = eventually("the node says why it is not ready", TIMEOUT, || match node.readiness() {
        Ok(()) => Ok("it is ready".to_owned()),
        Err(why) => is(why.contains("--advertise-addr"), &why).map(|()| why),
    });
    assert!(why.contains(&format!("cannot reach this node at {addr}")), "{why}");
}

/// Covers replacement nodes and a returning node that advertise several kinds of wrong address.
#[test]
fn unreachable_node_is_not_ready_and_does_not_raise_quorum() {
    let mut nodes = ring::start(3, &[]);
    nodes[2].kill9();
    // An unused port, a port that is no peer port, and another node's port.
    let ports = [free_port(), nodes[0].http().port(), nodes[1].grpc().port()];
    let wrong =
        ["db-3.invalid:7".to_owned()].into_iter().chain(ports.map(|p| format!("127.0.0.1:{p}")));
    let unreachable: Vec<_> = wrong
        .map(|addr| {
            let setup = Setup::new().seed(nodes[0].grpc()).env("LALLY_ADVERTISE_ADDR", &addr);
            (setup.start(), addr)
        })
        .collect();
    for (node, addr) in &unreachable {
        says_unreachable(node, addr);
        node.client().add("k", "v").failed(503, "not_ready");
    }
    majority_is(&nodes[..2], 2);
    drop(unreachable);

    // A node that already counted toward quorums keeps serving.
    nodes[2].restart_as(|setup| setup.env("LALLY_ADVERTISE_ADDR", "db-2.invalid:7"));
    says_unreachable(&nodes[2], "db-2.invalid:7");
    nodes[2].client().add("k", "v").succeeded();
    majority_is(&nodes[..2], 2);
    nodes[2].kill9();
    nodes[2].restart_as(|setup| setup.env("LALLY_ADVERTISE_ADDR", "127.0.0.1"));
    wait_joined(&nodes);
    wait_equal(&nodes);
}

#[test]
fn last_stopped_node_is_no_majority_when_restarted_alone() {
    let mut nodes = ring::start(3, &[]);
    for node in &mut nodes {
        assert_eq!(node.terminate(), Some(0));
    }
    nodes[2].restart_as(Setup::without_seeds);
    nodes[2].wait_ready();
    nodes[2].client().add("k", "v").succeeded();
    let added = nodes[2].client().add_to("k", "v", "majority");
    assert_eq!((added.verdict().as_str(), added.quorum()), ("partial", (2, 1)));
    for other in &nodes[..2] {
        wait_state(&nodes[2], other, "down");
    }
    // Two of three are a majority, and know that the third has left.
    nodes[1].restart_as(Setup::without_seeds);
    wait_joined(&nodes[1..]);
    for node in &nodes[1..] {
        wait_state(node, &nodes[0], "left");
    }
    majority_is(&nodes[1..], 2);
    nodes[0].restart_as(Setup::without_seeds);
    wait_joined(&nodes);
    assert_eq!(nodes[0].client().add_to("k", "w", "all").succeeded().quorum(), (3, 3));
}

/// This happens, for example, after a cluster is shrunk permanently.
#[test]
fn lone_node_becomes_majority_after_forgetting_peers() {
    let mut nodes = ring::start(2, &[]);
    for node in &mut nodes {
        assert_eq!(node.terminate(), Some(0));
    }
    nodes[1].restart_as(Setup::without_seeds);
    nodes[1].wait_ready();
    assert_eq!(nodes[1].client().add_to("k", "v", "majority").quorum(), (2, 1));
    let gone = nodes[1].cluster()["members"][0]["id"].clone();
    nodes[1].client().call("POST", "/cluster/forget", &json!({ "id": gone })).succeeded();
    majority_is(&nodes[1..], 1);
    // Also after another restart.
    nodes[1].kill9();
    nodes[1].restart();
    majority_is(&nodes[1..], 1);
}
