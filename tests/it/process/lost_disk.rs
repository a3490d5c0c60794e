//! A log that is deleted, or moved away, while its node runs, or whose volume is read-only by then: the node
//! notices without a write, takes no more, and ends with an error, so that a supervisor starts it again.

use std::fs;
use std::path::Path;

use super::node::{Node, Setup};
use super::wait::{PATIENCE, eventually, is};
use crate::small_disk::SmallDisk;

/// A node with some data; it has been idle for long enough to have synced that.
fn idle_node() -> Node {
    let node = Setup::new().start_ready();
    node.client().add("k", "v").succeeded();
    node
}

/// The node may create a file in it meanwhile.
fn remove_all(dir: &Path) {
    eventually("the directory is removed", PATIENCE, || {
        fs::remove_dir_all(dir).map_err(|error| error.to_string())
    });
}

fn ended_for_its_log(node: Node, reason: &str) {
    let ended = node.finished();
    ended.refused(1, &["error: the log failed", "0000000000000001.log", reason]);
}

#[test]
fn a_node_whose_log_is_deleted_or_moved_away_ends_with_an_error_although_nobody_writes() {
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
fn nothing_is_acknowledged_after_it_was_noticed_that_the_log_is_gone() {
    let node = idle_node();
    remove_all(&node.setup().data_dir());
    let mut client = node.client();
    let is_taken = |client: &mut super::client::Client| {
        let body = br#"{"key":"k","value":"v"}"#;
        let reply = client.try_send("POST", "/add", &[("content-type", "application/json")], body);
        reply.is_ok_and(|reply| reply.status == 200)
    };
    eventually("a write is refused", PATIENCE, || is(!is_taken(&mut client), "taken"));
    for _ in 0..10 {
        assert!(!is_taken(&mut client));
    }
    ended_for_its_log(node, "No such file or directory");
}

#[test]
fn a_stop_does_not_hide_that_the_log_is_gone() {
    let mut node = idle_node();
    fs::remove_dir_all(node.setup().data_dir().join("log")).unwrap();
    assert_eq!(node.terminate(), Some(1));
}

#[test]
#[ignore = "needs root; run by make test-system"]
fn a_node_whose_volume_turns_read_only_ends_with_an_error_although_nobody_writes() {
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
