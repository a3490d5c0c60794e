//! Clusters with full disks, also at startup: reads and deletes work, and nodes converge once there is space.

use super::client::Client;
use super::node::{Node, Setup};
use super::ring::{wait_equal, wait_joined};
use super::wait::{TIMEOUT, eventually, is};
use crate::small_disk::SmallDisk;

/// Waits until `/readyz` returns `status` and reports a full disk.
fn wait_named(node: &Node, status: u16) {
    eventually("/readyz names the disk", TIMEOUT, || {
        let ready = node.client().ask("GET", "/readyz");
        is(ready.status == status && ready.body.contains("the disk is full"), ready.body)
    });
}

/// Writes through the nodes in turn until all of them reject writes. Returns the keys that were written.
fn fill(clients: &mut [Client], value: &str) -> Vec<String> {
    let (mut written, mut refused) = (Vec::new(), 0);
    for i in 0..1_000 {
        let key = format!("k{i}");
        let reply = clients[i % clients.len()].add(&key, value);
        if reply.status == 200 {
            written.push(key);
            refused = 0;
        } else {
            reply.failed(507, "disk_full");
            refused += 1;
        }
        if refused == clients.len() {
            return written;
        }
    }
    panic!("the disk is larger than thought")
}

#[test]
#[ignore = "needs root; run by make test-system"]
fn cluster_restarted_on_full_disk_serves_reads_and_deletes() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("disk");
    let disk = SmallDisk::mount(&root, 4 << 20);
    disk.take(1 << 20);
    let setup = |i: usize| {
        Setup::new().args(["--data-dir".to_owned(), root.join(i.to_string()).display().to_string()])
    };
    let first = setup(0).start_ready();
    let seed = first.grpc();
    let mut nodes = vec![first, setup(1).seed(seed).start(), setup(2).seed(seed).start()];
    wait_joined(&nodes);
    let mut clients: Vec<_> = nodes.iter().map(Node::client).collect();
    let value = "x".repeat(20_000);
    let mut written = fill(&mut clients, &value);
    for is_killed in [false, true] {
        for node in &mut nodes {
            if is_killed {
                node.kill9();
            } else {
                assert_eq!(node.terminate(), Some(0));
            }
        }
        for node in &mut nodes {
            node.restart();
        }
        wait_joined(&nodes);
        for node in &nodes {
            wait_named(node, 200);
            let mut client = node.client();
            for key in &written {
                let found = client.get_from(key, "all").succeeded();
                assert_eq!(found.value().as_ref(), Some(&value), "{key}");
            }
            let removed = written.pop().unwrap();
            client.remove(&removed).succeeded();
            assert_eq!(client.get_from(&removed, "all").value(), None);
            client.add("new", &value).failed(507, "disk_full");
        }
    }
    disk.free();
    eventually("values are taken again", TIMEOUT, || {
        let reply = nodes[0].client().add_to("new", &value, "all");
        is(reply.status == 200 && reply.verdict() == "success", reply.body)
    });
    wait_equal(&nodes);
    assert_eq!(nodes[0].holdings().keys, written.len() as u64 + 1);
    drop(nodes);
    drop(disk);
}

/// Asserts that `node`, whose full disk has no room for the data of `other`, serves requests through `other`.
/// Then frees the disk and asserts that `node` counts toward quorums again.
fn is_answered_for_until_there_is_space(node: &Node, other: &Node, disk: &SmallDisk, large: &str) {
    wait_named(node, 503);
    let mut client = node.client();
    assert_eq!(client.get("large").succeeded().value().as_deref(), Some(large));
    for quorum in ["majority", "all"] {
        let found = client.get_from("large", quorum).succeeded();
        assert_eq!((found.value().as_deref(), found.quorum()), (Some(large), (1, 1)));
    }
    assert_eq!(client.remove("k1").succeeded().value().as_deref(), Some("v"));
    assert_eq!((client.get("k1").value(), other.client().get("k1").value()), (None, None));
    // The other one has space for it.
    assert_eq!(client.add("k2", &large[..300_000]).succeeded().quorum(), (1, 1));
    // A node with incomplete data cannot make a backup.
    client.ask("GET", "/admin/backup").failed(503, "not_ready");
    disk.free();
    wait_joined([node, other]);
    wait_equal([node, other]);
    assert_eq!(client.get_from("large", "all").succeeded().quorum(), (2, 2));
}

#[test]
#[ignore = "needs root; run by make test-system"]
fn node_rejoining_with_full_disk_serves_data_from_peers() {
    let setup = Setup::new();
    let disk = SmallDisk::mount(&setup.data_dir(), 1 << 20);
    let other = Setup::new().start_ready();
    let mut node = setup.seed(other.grpc()).start_ready();
    wait_joined([&node, &other]);
    for i in 0..5 {
        node.client().add_to(&format!("k{i}"), "v", "all").succeeded();
    }
    assert_eq!(node.terminate(), Some(0));
    disk.take_all();
    let large = "x".repeat(400_000);
    other.client().add("large", &large).succeeded();
    node.restart();
    is_answered_for_until_there_is_space(&node, &other, &disk, &large);
    end(node, disk);
}

#[test]
#[ignore = "needs root; run by make test-system"]
fn new_node_with_too_small_disk_serves_data_from_peers() {
    let setup = Setup::new();
    let disk = SmallDisk::mount(&setup.data_dir(), 1 << 20);
    disk.take(800_000);
    let other = Setup::new().start_ready();
    for i in 0..5 {
        other.client().add(&format!("k{i}"), "v").succeeded();
    }
    let large = "x".repeat(400_000);
    other.client().add("large", &large).succeeded();
    let node = setup.seed(other.grpc()).start();
    is_answered_for_until_there_is_space(&node, &other, &disk, &large);
    end(node, disk);
}

/// Stops the node and unmounts `disk` before the node's directory is deleted.
fn end(node: Node, disk: SmallDisk) {
    let setup = node.setup().clone();
    drop(node);
    drop(disk);
    drop(setup);
}
