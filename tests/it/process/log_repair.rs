//! Recovering from a damaged log, with `lally log repair` or by starting with `--recover-from-peers`.

use std::fs;
use std::path::{Path, PathBuf};

use super::log_commands::{damage, stopped_with};
use super::node::{Node, Setup, contents};
use super::ring::{self, wait_equal, wait_joined, wait_value};

/// The logs that were set aside.
fn aside(data_dir: &Path) -> Vec<PathBuf> {
    let names = fs::read_dir(data_dir).unwrap().map(|file| file.unwrap().path());
    names.filter(|path| path.to_string_lossy().contains(".bak-")).collect()
}

#[test]
fn repair_keeps_intact_records_and_original_log() {
    let mut node = stopped_with(200);
    let data_dir = node.setup().data_dir();
    let (log, _) = damage(&data_dir, "value-0050-end");
    damage(&data_dir, "value-0150-end");
    let damaged = fs::read(&log).unwrap();
    let repaired = node.setup().run_command(["log", "repair", "lally-data"]);
    assert_eq!((repaired.code, repaired.stderr.as_str()), (Some(0), ""), "{repaired:?}");
    assert_eq!(repaired.stdout.matches("at byte offset ").count(), 2, "{repaired:?}");
    let [original] = &aside(&data_dir)[..] else { panic!("{:?}", aside(&data_dir)) };
    assert!(repaired.stdout.contains(original.file_name().unwrap().to_str().unwrap()));
    assert!(fs::read(original.join(log.file_name().unwrap())).unwrap() == damaged);
    assert_eq!(node.setup().run_command(["log", "check", "lally-data"]).code, Some(0));
    node.restart();
    node.wait_ready();
    let mut client = node.client();
    for i in 0..200 {
        let value = (![50, 150].contains(&i)).then(|| format!("value-{i:04}-end"));
        assert_eq!(client.get(&format!("key-{i}")).value(), value);
    }
    client.add("key-50", "again").succeeded();
    // It is a log like any other now.
    node.kill9();
    node.restart();
    node.wait_ready();
    assert_eq!(node.client().get("key-50").value().as_deref(), Some("again"));
}

#[test]
fn repair_leaves_intact_log_unchanged() {
    let node = stopped_with(5);
    let before = contents(&node.setup().data_dir());
    for path in ["lally-data", "lally-data/log"] {
        let repaired = node.setup().run_command(["log", "repair", path]);
        assert_eq!(repaired.code, Some(0), "{repaired:?}");
        assert!(repaired.stdout.contains("nothing is damaged"), "{repaired:?}");
    }
    assert!(contents(&node.setup().data_dir()) == before);
}

#[test]
fn repair_and_import_reject_log_in_use() {
    let node = Setup::new().start_ready();
    node.client().add("k", "v").succeeded();
    fs::write(node.setup().dir().join("nothing.jsonl"), "").unwrap();
    let before = contents(&node.setup().data_dir().join("log"));
    for args in [["log", "repair", "lally-data/log"], ["log", "import", "nothing.jsonl"]] {
        node.setup().run_command(args).refused(1, &["lally-data", "in use"]);
    }
    assert!(contents(&node.setup().data_dir().join("log")) == before);
    assert!(!node.setup().data_dir().join("log.draft").exists());
}

#[test]
fn repair_rejects_single_file_of_node_log() {
    let node = stopped_with(30);
    let (log, _) = damage(&node.setup().data_dir(), "value-0010-end");
    let refused = node.setup().run_command(["log", "repair", log.to_str().unwrap()]);
    refused.refused(2, &["lally log repair", "lally-data"]);
    assert!(aside(&node.setup().data_dir()).is_empty());
}

#[test]
fn copied_log_is_repaired_in_place_and_can_be_replayed() {
    for as_file in [false, true] {
        let mut node = stopped_with(30);
        let (log, _) = damage(&node.setup().data_dir(), "value-0010-end");
        let copy = node.setup().dir().join("copy");
        fs::create_dir(&copy).unwrap();
        let file = copy.join(log.file_name().unwrap());
        fs::copy(&log, &file).unwrap();
        let damaged = fs::read(&log).unwrap();
        let path = if as_file { &file } else { &copy };
        let repaired = node.setup().run_command(["log", "repair", path.to_str().unwrap()]);
        assert_eq!((repaired.code, repaired.stderr.as_str()), (Some(0), ""), "{repaired:?}");
        assert!(fs::read(&log).unwrap() == damaged, "the log itself was changed");
        let [original] = &aside(path.parent().unwrap())[..] else { panic!("no original") };
        let original =
            if as_file { original.clone() } else { original.join(log.file_name().unwrap()) };
        assert!(fs::read(original).unwrap() == damaged);
        assert_eq!(fs::read_dir(&copy).unwrap().count(), if as_file { 2 } else { 1 });
        node.restart_as(|setup| setup.args(["--replay-log", path.to_str().unwrap()]));
        node.wait_ready();
        assert_eq!(node.client().get("key-10").value(), None);
        assert_eq!(node.client().get("key-11").value().as_deref(), Some("value-0011-end"));
    }
}

#[test]
fn repair_keeps_records_after_damaged_header() {
    let node = stopped_with(30);
    let (log, _) = damage(&node.setup().data_dir(), "value-0010-end");
    let mut bytes = fs::read(&log).unwrap();
    bytes[45] ^= 1;
    fs::write(&log, &bytes).unwrap();
    let repaired = node.setup().run_command(["log", "repair", "lally-data"]);
    assert_eq!(repaired.code, Some(0), "{repaired:?}");
    assert!(repaired.stdout.contains("does not match its checksum"), "{repaired:?}");
    let dumped = node.setup().run_command(["log", "dump", "lally-data"]);
    assert_eq!(dumped.stdout.matches("\"kind\":\"write\"").count(), 29, "{}", dumped.stdout);
}

/// The node stays not ready while no peer that holds its lost records is reachable.
#[test]
fn repaired_node_is_not_ready_until_resynced() {
    let mut nodes = ring::start(2, &[]);
    for i in 0..20 {
        nodes[0].client().add_to(&format!("key-{i}"), &format!("value-{i:04}-end"), 2).succeeded();
    }
    nodes[1].kill9();
    nodes[0].kill9();
    let data_dir = nodes[1].setup().data_dir();
    damage(&data_dir, "value-0010-end");
    let repaired = nodes[1].setup().run_command(["log", "repair", "lally-data"]);
    assert_eq!(repaired.code, Some(0), "{repaired:?}");
    assert!(repaired.stdout.contains("rejoins its cluster"), "{repaired:?}");
    for _ in 0..2 {
        // A second restart does not make it ready either.
        nodes[1].restart();
        nodes[1].client().get("key-10").failed(503, "not_ready");
        nodes[1].client().get("key-11").failed(503, "not_ready");
        nodes[1].kill9();
    }
    nodes[1].restart();
    nodes[0].restart();
    wait_joined(&nodes);
    wait_value(&nodes[1], "key-10", Some("value-0010-end"));
    wait_equal(&nodes);
}

#[test]
fn recover_from_peers_replaces_only_damaged_log() {
    let mut nodes = ring::start(2, &[]);
    for i in 0..20 {
        nodes[0].client().add_to(&format!("key-{i}"), &format!("value-{i:04}-end"), 2).succeeded();
    }
    let data_dir = nodes[1].setup().data_dir();
    let recover = |setup: Setup| setup.args(["--recover-from-peers"]);
    nodes[1].kill9();
    nodes[1].restart_as(recover);
    wait_joined(&nodes);
    assert!(aside(&data_dir).is_empty(), "an intact log was set aside");
    nodes[1].kill9();
    let (log, _) = damage(&data_dir, "value-0010-end");
    let damaged = fs::read(&log).unwrap();
    nodes[1].restart();
    wait_joined(&nodes);
    nodes[1].wait_for_log(&["recovering from the other nodes", "at byte offset"]);
    wait_value(&nodes[1], "key-10", Some("value-0010-end"));
    wait_equal(&nodes);
    let [original] = &aside(&data_dir)[..] else { panic!("{:?}", aside(&data_dir)) };
    assert!(fs::read(original.join(log.file_name().unwrap())).unwrap() == damaged);
}

/// No node has all data, but each has what the others lost, as after a bad release or a site-wide power cut.
#[test]
fn nodes_with_damaged_logs_recover_from_each_other() {
    let mut nodes = ring::start(2, &["--recover-from-peers"]);
    for i in 0..20 {
        nodes[0].client().add_to(&format!("key-{i}"), &format!("value-{i:04}-end"), 2).succeeded();
    }
    nodes.iter_mut().for_each(Node::kill9);
    for (node, lost) in nodes.iter().zip(["value-0003-end", "value-0010-end"]) {
        damage(&node.setup().data_dir(), lost);
    }
    // Each node is the other's seed, so the first one to start waits for the second.
    let seeds = [nodes[1].grpc(), nodes[0].grpc()];
    for (node, seed) in nodes.iter_mut().zip(seeds) {
        node.restart_as(|setup| setup.seed(seed));
    }
    wait_joined(&nodes);
    wait_equal(&nodes);
    for i in 0..20 {
        wait_value(&nodes[0], &format!("key-{i}"), Some(&format!("value-{i:04}-end")));
    }
}

/// The log directory may be a symbolic link, for example to another disk.
#[test]
fn repair_recognizes_node_log_behind_symlink() {
    let mut node = stopped_with(30);
    damage(&node.setup().data_dir(), "value-0010-end");
    let log = node.setup().data_dir().join("log");
    let elsewhere = node.setup().dir().join("elsewhere");
    fs::rename(&log, &elsewhere).unwrap();
    std::os::unix::fs::symlink(&elsewhere, &log).unwrap();
    let repair = ["log", "repair", "lally-data/log"];
    let repaired = node.setup().run_command(repair);
    assert_eq!(repaired.code, Some(0), "{repaired:?}");
    assert!(repaired.stdout.contains("rejoins its cluster"), "{repaired:?}");
    node.restart();
    node.wait_ready();
    node.setup().run_command(repair).refused(1, &["lally-data", "in use"]);
}

#[test]
fn repair_fixes_snapshot_with_missing_segment() {
    let mut node = stopped_with(30);
    node.restart();
    node.wait_ready();
    assert_eq!(node.client().ask("POST", "/admin/compact").status, 200);
    assert_eq!(node.terminate(), Some(0));
    let log = node.setup().data_dir().join("log");
    let files = fs::read_dir(&log).unwrap().map(|file| file.unwrap().path());
    for segment in files.filter(|path| path.extension().is_some_and(|end| end == "log")) {
        fs::remove_file(segment).unwrap();
    }
    assert_eq!(node.setup().run_command(["log", "check", "lally-data"]).code, Some(65));
    let repaired = node.setup().run_command(["log", "repair", "lally-data"]);
    assert_eq!(repaired.code, Some(0), "{repaired:?}");
    assert!(repaired.stdout.contains("is missing"), "{repaired:?}");
    node.restart();
    node.wait_ready();
    assert_eq!(node.client().get("key-7").value().as_deref(), Some("value-0007-end"));
}

#[test]
fn recovering_node_is_not_ready_until_resynced() {
    let mut nodes = ring::start(2, &[]);
    nodes[0].client().add_to("key", "value-0010-end", 2).succeeded();
    nodes[0].client().add_to("key-2", "v", 2).succeeded();
    nodes[1].kill9();
    nodes[0].kill9();
    damage(&nodes[1].setup().data_dir(), "value-0010-end");
    nodes[1].restart_as(|setup| setup.args(["--recover-from-peers"]));
    nodes[1].client().get("key").failed(503, "not_ready");
    nodes[0].restart();
    wait_joined(&nodes);
    wait_value(&nodes[1], "key", Some("value-0010-end"));
}

#[test]
fn recover_from_peers_without_peers_fails_and_changes_nothing() {
    let node = stopped_with(30);
    damage(&node.setup().data_dir(), "value-0010-end");
    let before = contents(&node.setup().data_dir());
    let refused = node.setup().clone().args(["--recover-from-peers"]).run();
    refused.refused(2, &["recover_from_peers", "--seed-node", "at byte offset", "lally log check"]);
    assert!(contents(&node.setup().data_dir()) == before);
    // With an intact log, no peer is needed.
    let alone = Setup::new().args(["--recover-from-peers"]).start_ready();
    alone.client().add("k", "v").succeeded();
}
