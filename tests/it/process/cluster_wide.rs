//! Listings, watches, imports, exports and backups cover a partitioned cluster, through any node.

use serde_json::{Value, json};

use super::migration::{RDB, export, import};
use super::node::{Finished, Node, Setup};
use super::redis::{REDIS, address};
use super::redis_client::{Redis, Reply};
use super::ring;
use super::wait::{TIMEOUT, eventually, is};
use super::watching::Watching;

const LIBRARY: &str = "#!lua name=kept\nredis.register_function('kept', function() return 1 end)";

fn start() -> Vec<Node> {
    let nodes = ring::start(4, &[&["--copies", "2"][..], &REDIS[..]].concat());
    wait_for_owners(&nodes[0], 4);
    nodes
}

/// Waits until `count` nodes own partitions and no move is in progress.
fn wait_for_owners(node: &Node, count: usize) {
    eventually("the layout is settled", 2 * TIMEOUT, || {
        node.client().call("POST", "/layout", &json!({ "action": "apply" }));
        let layout = node.client().ask("GET", "/layout").json();
        let owners = layout["nodes"].as_array().unwrap().iter().filter(|it| it["partitions"] != 0);
        is(layout["settled"] == true && owners.count() == count, &layout)
    });
}

fn list(node: &Node) -> Vec<String> {
    let (mut keys, mut cursor) = (Vec::new(), Value::from("0"));
    while !cursor.is_null() {
        let page = node
            .client()
            .call("POST", "/keys", &json!({ "limit": 7, "cursor": cursor }))
            .succeeded()
            .json();
        keys.extend(
            page["keys"].as_array().unwrap().iter().map(|it| it.as_str().unwrap().to_owned()),
        );
        cursor = page["next"].clone();
    }
    keys.sort();
    keys
}

fn sorted_export(node: &Node) -> Vec<String> {
    let mut lines: Vec<_> = export(node).lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

fn backup(node: &Node, dir: &str) -> Finished {
    node.setup().run_command(["backup", dir, "--from", &node.http().to_string()])
}

#[test]
fn listings_and_watches_are_complete_or_fail_during_moves_and_outages() {
    let mut nodes = start();
    let keys: Vec<_> = (100..160).map(|number| format!("key:{number}")).collect();
    let watching = Watching::start(&nodes[0], &["key:"]);
    let write_and_check = |node: &Node, value: &str| {
        for key in &keys {
            eventually("the write succeeds", TIMEOUT, || {
                let reply = node.client().add_to(key, value, 1);
                is(reply.verdict() == "success", &reply.body)
            });
        }
        watching
            .wait_until_known(&keys.iter().map(|key| (key.as_str(), value)).collect::<Vec<_>>());
        assert_eq!(list(node), keys);
        assert_eq!(node.client().call("POST", "/count", &json!({})).json()["count"], keys.len());
        assert_eq!(export(node).lines().count(), keys.len());
    };
    write_and_check(&nodes[1], "before");
    let removal = json!({ "action": "remove", "node": nodes[0].cluster()["node"]["id"] });
    assert_eq!(nodes[0].client().call("POST", "/layout", &removal).status, 200);
    write_and_check(&nodes[2], "moving");
    wait_for_owners(&nodes[0], 3);
    nodes[3].kill9();
    ring::wait_state(&nodes[0], &nodes[3], "down");
    write_and_check(&nodes[0], "after");
    assert!(watching.has_seen("reset") && !watching.has_seen("remove"));

    nodes[2].kill9();
    for path in ["/count", "/export"] {
        let reply = nodes[0].client().call("POST", path, &json!({}));
        assert!(reply.status == 503 && reply.body.contains("no owner"), "{}", reply.body);
    }
    backup(&nodes[1], "backup").refused(1, &["no owner"]);
    assert!(!nodes[1].setup().dir().join("backup").exists());
}

#[test]
fn partitioned_import_and_backup_match_single_node() {
    let nodes = start();
    let [single, restored] = [(); 2].map(|()| Setup::new().args(REDIS).start_ready());
    let commands = b"*7\r\n$4\r\nMSET\r\n$2\r\nm1\r\n$1\r\n1\r\n$2\r\nm2\r\n$1\r\n2\r\n$2\r\nm3\r\n$1\r\n3\r\n\
                     *3\r\n$3\r\nDEL\r\n$2\r\nm1\r\n$2\r\nm2\r\n*2\r\n$4\r\nINCR\r\n$2\r\nm3\r\n";
    // More than a chunk.
    let fields: Vec<_> = (0..2_100).map(|number| format!("{number} v")).collect();
    for node in [&nodes[1], &single] {
        for file in [RDB, commands, br#"{"key":"binary","value":{"base64":"YQ=="}}"#] {
            let imported = import(node, file, &[]);
            assert_eq!(imported.code, Some(0), "{imported:?}");
        }
        let mut client = Redis::connect(address(node));
        client.send(&["function", "load", LIBRARY]).unwrap();
        assert_eq!(client.read().unwrap(), Reply::text("kept"));
        client.call("select 3");
        assert_eq!(client.call(&format!("hset large {}", fields.join(" "))).number(), 2_100);
        for command in [
            "hpexpireat large 4102444800001 fields 1 7",
            "pexpireat large 4102444800002",
            "setbit bits 9000 1",
            "pfadd seen a b",
        ] {
            assert!(!matches!(client.call(command), Reply::Error(_)), "{command}");
        }
    }
    let expected = sorted_export(&single);
    assert_eq!(sorted_export(&nodes[2]), expected);

    let made = backup(&nodes[3], "backup");
    assert!(made.stdout.contains("of all 4096 partitions"), "{made:?}");
    let file = std::fs::read(nodes[3].setup().dir().join("backup/dump.rdb")).unwrap();
    import(&restored, &file[..file.len() - 9], &[]).refused(65, &["nothing was imported"]);
    assert_eq!(import(&restored, &file, &[]).code, Some(0));
    assert_eq!(sorted_export(&restored), expected);
}
