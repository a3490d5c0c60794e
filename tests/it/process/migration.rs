//! Importing Redis files, exports, Sentinel and scheduled backups. `tests/redis/migration` uses real servers.

use std::collections::BTreeSet;
use std::{fs, thread};

use serde_json::{Value, json};

use super::node::{Finished, Node, Setup};
use super::redis::{REDIS, address, id};
use super::redis_client::{Redis, Reply};
use super::ring;
use super::security::{TOKENS, token};
use super::wait::{TIMEOUT, eventually, is};

/// An RDB file from Redis 7.0. Its keys include the hash `h`, the set `s` and the sorted set `z`.
pub const RDB: &[u8] = include_bytes!("../../../fuzz/corpus/rdb/redis-7.0");

pub fn import(node: &Node, file: &[u8], more: &[&str]) -> Finished {
    fs::write(node.setup().dir().join("file"), file).unwrap();
    let addr = node.http().to_string();
    node.setup().run_command(["import", "file", "--addr", &addr].iter().chain(more))
}

pub fn export(node: &Node) -> String {
    let exported = node.setup().run_command(["export", "--addr", &node.http().to_string()]);
    assert_eq!(exported.code, Some(0), "{exported:?}");
    exported.stdout
}

#[test]
fn damaged_rdb_import_fails_with_offset() {
    let node = Setup::new().start_ready();
    let wrong_sum = [&RDB[..RDB.len() - 1], b"x"].concat();
    import(&node, &wrong_sum, &[]).refused(65, &["checksum", "offset"]);
    assert_eq!(export(&node), "");
    let huge_string = b"REDIS0010\0\x01k\x81\x7f\0\0\0\0\0\0\0\0";
    for file in [&RDB[..RDB.len() / 2], huge_string] {
        import(&node, file, &[]).refused(65, &["offset"]);
    }
}

#[test]
fn replay_log_rejects_redis_file_and_suggests_import() {
    for file in [RDB, b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n"] {
        let setup = Setup::new().args(["--replay-log", "file"]);
        fs::write(setup.dir().join("file"), file).unwrap();
        setup.run().refused(2, &["lally import"]);
    }
}

#[test]
fn tokens_and_policy_apply_to_imports_and_exports() {
    let setup = Setup::new().yaml("policy: [{refuse: add, keys: s}]");
    let writer = token(&setup, "writer", "write", &["--prefix", "h", "--prefix", "s"]);
    let reader = token(&setup, "reader", "read", &[]);
    fs::write(setup.dir().join("token"), &writer).unwrap();
    let node = setup.args(REDIS).args(TOKENS).start_ready();
    import(&node, RDB, &["--token-file", "token"]).refused(6, &[]);
    let mut client = Redis::connect(address(&node));
    client.call(&format!("auth {reader}"));
    assert_eq!(client.call("keys *"), Reply::List(vec![Reply::text("h")]));
    client.call(&format!("auth {writer}"));
    assert_eq!(client.call("function list"), Reply::List(vec![]));
    client.call("sync").refused("NOPERM");
    let bearer = format!("Bearer {writer}");
    let all = node.client().send("POST", "/export", &[("Authorization", &bearer)], b"{}");
    all.failed(403, "forbidden");
}

#[test]
fn export_fails_if_policy_hides_key() {
    let node = Setup::new().args(REDIS).yaml("policy: [{refuse: get, keys: secret}]").start_ready();
    let mut client = Redis::connect(address(&node));
    client.call("mset secret 1 public 2");
    client.call("replconf rdb-only 1");
    client.call("sync").refused("NOPERM");
    let addr = node.http().to_string();
    node.setup().run_command(["export", "--addr", &addr]).refused(1, &["policy"]);
    assert!(node.setup().run_command(["export", "p", "--addr", &addr]).stdout.contains("public"));
}

#[test]
fn import_with_replace_rejects_lally_node_as_source() {
    let node = Setup::new().args(REDIS).start_ready();
    node.client().add("key", "value").succeeded();
    let (url, addr) = (format!("redis://{}", address(&node)), node.http().to_string());
    let arguments = ["import", &url, "--follow", "--replace", "--addr", &addr];
    node.setup().run_command(arguments).refused(2, &["is a node of Lally"]);
    assert_eq!(node.client().get("key").value().as_deref(), Some("value"));
}

#[test]
fn export_never_contains_partial_commit() {
    let nodes = ring::start(2, &REDIS);
    let mut client = Redis::connect(address(&nodes[0]));
    let mut set_all = move |round: u32| {
        let pairs: Vec<_> = (0..200).map(|key| format!("{key} {round}")).collect();
        assert_eq!(client.call(&format!("mset {}", pairs.join(" "))), Reply::text("OK"));
    };
    let writer = thread::spawn(move || (0..100).for_each(&mut set_all));
    for node in nodes.iter().cycle().take_while(|_| !writer.is_finished()) {
        let value = |line| serde_json::from_str::<Value>(line).unwrap()["value"].to_string();
        let lines = export(node);
        let values: BTreeSet<_> = lines.lines().map(value).collect();
        assert!(matches!((lines.lines().count(), values.len()), (0, 0) | (200, 1)), "{values:?}");
    }
    writer.join().unwrap();
}

#[test]
fn sentinel_reports_primary_and_announces_failover() {
    let setup = |addr| Setup::new().args(REDIS).args(["--redis-advertise-addr", addr]);
    let first = setup("a.example:1").start_ready();
    let second = setup("b.example:2").seed(first.grpc()).start();
    ring::wait_joined([&first, &second]);
    let mut clients = [&first, &second].map(|node| Redis::connect(address(node)));
    for client in &mut clients {
        let expected = Reply::List(["a.example", "1"].map(Reply::text).into());
        eventually("the first node is the master", TIMEOUT, || {
            let master = client.call("sentinel get-master-addr-by-name lally");
            is(master == expected, format!("{master:?}"))
        });
        client.call("publish +switch-master forged").refused("");
        client.call("subscribe +switch-master");
    }
    first.client().call("POST", "/cluster/failover", &json!({"id": id(&second)}));
    let message = ["message", "+switch-master", "lally a.example 1 b.example 2"];
    for client in &mut clients {
        assert_eq!(client.read().unwrap(), Reply::List(message.map(Reply::text).into()));
    }
}

#[test]
fn scheduled_backups_resume_after_failure_and_prune_old_ones() {
    let setup = Setup::new().yaml("{backup_dir: backups, backup_interval: 1s, backup_keep: 2}");
    let dir = setup.dir().join("backups");
    fs::write(&dir, "in the way").unwrap();
    let mut node = setup.start_ready();
    node.client().add("key", "value").succeeded();
    let age = || -> f64 {
        let metrics = node.client().ask("GET", "/metrics").body;
        let mut lines = metrics.lines();
        lines.find_map(|it| it.strip_prefix("lally_backup_age_seconds ")?.parse().ok()).unwrap()
    };
    node.wait_for_log(&["scheduled backup failed"]);
    eventually("the alert fires", TIMEOUT, || is(age() > 2.0, age()));
    fs::remove_file(&dir).unwrap();
    let foreign = dir.join("20200101T000000Z-0000000000000001");
    fs::create_dir_all(&foreign).unwrap();
    let listed = || fs::read_dir(&dir).unwrap().map(|it| it.unwrap().path());
    eventually("two of three backups stay", TIMEOUT, || {
        let made = node.log().matches("scheduled backup complete").count();
        is(made >= 3 && listed().count() == 3 && age() < 2.0, made)
    });
    node.terminate();
    fs::remove_dir(foreign).unwrap();
    let oldest = listed().min().unwrap();
    let restored = Setup::new().args(["--replay-log", oldest.to_str().unwrap()]).start_ready();
    assert_eq!(restored.client().get("key").value().as_deref(), Some("value"));
}
