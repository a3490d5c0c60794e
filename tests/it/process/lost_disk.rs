//! The log is deleted, moved, or turns read-only while the node runs. The node notices even without writes,
//! rejects further writes, and exits with an error so that a supervisor restarts it.

use std::fs;
use std::path::Path;

use super::node::{Node, Setup};
use super::wait::{TIMEOUT, eventually, is};
use crate::small_disk::SmallDisk;

/// A node with some data; it has been idle for long enough to have synced that.
fn idle_node() -> Node {
    let node = Setup::new().start_ready();
    node.client().add("k", "v").succeeded();
    node
}

/// Deletes `dir`. Retries, because the node may create a file in it meanwhile.
fn remove_all(dir: &Path) {
    eventually("the directory is removed", TIMEOUT, || {
        fs::remove_dir_all(dir).map_err(|error| error.to_string())
    });
}

fn ended_for_its_log(node: Node, reason: &str) {
    let ended = node.finished();
    ended.refused(1, &["error: the log failed", "0000000000000001.log", reason]);
}

#[test]
fn idle_node_exits_with_error_when_log_is_deleted_or_moved() {
    let harms: [fn(&Path); 4] = [
        |data| fs::remove_file(data.join("log/0000000000000001.log")).unwrap(),
        |data| remove_all(&data.join("log")),
        remove_all,
        |data| fs::rename(data, data.with_extension("aside")).unwrap(),
    ];
    let nodes = harms.map(|harm| (idle_node(), harm));
    for (node, harm) in &nodes {
        harm(&node.setup().data_dir());
    }
    for (node, _) in nodes {
        ended_for_its_log(node, "No such file or directory");
    }
}

#[test]
fn no_write_is_acknowledged_after_log_loss_is_detected() {
    let node = idle_node();
    remove_all(&node.setup().data_dir());
    let mut client = node.client();
    let is_taken = |client: &mut super::client::Client| {
        let body = br#"{"key":"k","value":"v"}"#;
        let reply = client.try_send("POST", "/add", &[("content-type", "application/json")], body);
        reply.is_ok_and(|reply| reply.status == 200)
    };
    eventually("a write is refused", TIMEOUT, || is(!is_taken(&mut client), "taken"));
    for _ in 0..10 {
        assert!(!is_taken(&mut client));
    }
    ended_for_its_log(node, "No such file or directory");
}

#[test]
fn shutdown_exits_with_1_if_log_is_gone() {
    let mut node = idle_node();
    fs::remove_dir_all(node.setup().data_dir().join("log")).unwrap();
    assert_eq!(node.terminate(), Some(1));
}

#[test]
#[ignore = "needs root; run by make test-system"]
fn idle_node_exits_with_error_when_volume_turns_read_only() {
    let setup = Setup::new();
    let disk = SmallDisk::mount(&setup.data_dir(), 8 << 20);
    let node = setup.start_ready();
    node.client().add("k", "v").succeeded();
    disk.make_read_only();
    let setup = node.setup().clone();
    ended_for_its_log(node, "Read-only file system");
    setup.run().refused(1, &["lally-data", "Read-only file system"]);
    drop(disk);
}
