//! Listings, counts, batches, imports and exports.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::node::{Node, Setup};
use super::ring::{self, wait_equal, wait_joined};
use super::wait::{PATIENCE, eventually, is};
use crate::results;

fn page(node: &Node, body: &Value) -> (Vec<String>, Value) {
    let mut page = node.client().call("POST", "/keys", body).succeeded().json();
    let keys = page["keys"].as_array().unwrap().iter();
    (keys.map(|key| key.as_str().unwrap().to_owned()).collect(), page["next"].take())
}

#[test]
fn a_listing_continues_at_another_node_and_after_a_restart() {
    let mut nodes = ring::start(2, &[]);
    let operations: Vec<_> = (0..900)
        .map(|number| json!({ "add": { "key": format!("user:{number}"), "value": "v" } }))
        .chain([json!({ "add": { "key": "other", "value": "v" } })])
        .collect();
    let batch = json!({ "operations": operations, "quorum": "all" });
    nodes[0].client().call("POST", "/batch", &batch).succeeded();
    let (mut found, mut cursor, mut pages) = (Vec::new(), json!("0"), 0);
    while cursor != Value::Null {
        let body = json!({ "prefix": "user:", "limit": 100, "cursor": cursor });
        let (keys, next) = page(&nodes[pages % 2], &body);
        found.extend(keys);
        cursor = next;
        pages += 1;
        if pages == 3 {
            nodes[1].kill9();
            nodes[1].restart();
            wait_joined(&nodes);
        }
    }
    let distinct: BTreeSet<_> = found.iter().collect();
    assert_eq!((found.len(), distinct.len()), (900, 900));
    for (prefix, expected) in [("", 901), ("user:", 900), ("user:1", 111), ("none", 0)] {
        let counted = nodes[1].client().call("POST", "/count", &json!({ "prefix": prefix }));
        assert_eq!(counted.succeeded().json()["count"], expected, "{prefix}");
    }
    nodes[0].client().call("POST", "/keys", &json!({ "cursor": "x" })).failed(400, "bad_request");
    nodes[0].client().call("POST", "/keys", &json!({ "limit": 0 })).failed(400, "bad_request");
}

#[test]
fn a_batch_keeps_the_order_of_operations_on_a_key_and_says_what_came_of_each() {
    let node = Setup::new().args(["--max-value-bytes", "100"]).start_ready();
    let value = |operation: &Value| operation["value"].clone();
    let batch = json!({ "operations": [
        { "add": { "key": "a", "value": "1" } },
        { "get": { "key": "a" } },
        { "add": { "key": "a", "value": "2", "ttl_ms": 60_000 } },
        { "expire": { "key": "a", "ttl_ms": null } },
        { "get": { "key": "a" } },
        { "remove": { "key": "a" } },
        { "get": { "key": "a" } },
    ] });
    let answer = node.client().call("POST", "/batch", &batch).succeeded().json();
    let results = answer["results"].as_array().unwrap();
    let values: Vec<_> = results.iter().map(value).collect();
    let expected = json!(["1", "1", "2", null, "2", "2", null]);
    assert_eq!(json!(values), expected, "{answer}");
    assert_eq!(results[4]["expires"], Value::Null);
    // What is refused does not keep the rest from happening.
    let mixed = json!({ "operations": [
        { "add": { "key": "long", "value": "v".repeat(101) } },
        { "add": { "key": "short", "value": "v" } },
    ] });
    let answer = node.client().call("POST", "/batch", &mixed).json();
    assert_eq!(answer["status"], "error");
    assert_eq!(answer["results"][0]["code"], "too_large");
    assert_eq!(answer["results"][1]["status"], "success");
    // But if one is invalid, nothing happens.
    let invalid = json!({ "operations": [{ "remove": { "key": "short" } }, { "get": {} }] });
    node.client().call("POST", "/batch", &invalid).failed(400, "bad_request");
    assert_eq!(node.client().get("short").value().as_deref(), Some("v"));
}

/// Files of this machine that are no text, as lines for an import.
fn binary_files(count: usize) -> Vec<String> {
    let mut folders: Vec<_> = ["/usr/share", "/usr/lib"].map(PathBuf::from).into();
    let mut lines = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().map(Result::unwrap) {
            let (kind, path) = (entry.file_type().unwrap(), entry.path());
            if kind.is_dir() {
                folders.push(path);
            } else if kind.is_file()
                && entry.metadata().unwrap().len() < 100_000
                && let Ok(bytes) = fs::read(&path)
                && std::str::from_utf8(&bytes).is_err()
            {
                let value = json!({ "base64": STANDARD.encode(bytes) });
                lines.push(json!({ "key": path.to_str().unwrap(), "value": value }).to_string());
                if lines.len() == count {
                    return lines;
                }
            }
        }
    }
    lines
}

#[test]
fn what_is_exported_from_one_node_is_what_was_imported_through_others_one_of_which_died() {
    let mut nodes = ring::start(3, &[]);
    let value = |number: usize| match number % 3 {
        0 => json!("text \"and\"\n\u{0}"),
        1 => json!({ "base64": "/wAB" }),
        _ => json!("v".repeat(number % 5_000)),
    };
    let mut lines = binary_files(results::from_env("LALLY_TEST_FILES").unwrap_or(100));
    let files = lines.len();
    assert!(files >= 100, "{files}");
    lines.extend(
        (0..20_000).map(|number| {
            json!({ "key": format!("k{number}"), "value": value(number) }).to_string()
        }),
    );
    let setup = Setup::new();
    let file = setup.dir().join("all.jsonl");
    fs::write(&file, lines.join("\n")).unwrap();
    let addrs = [&nodes[1], &nodes[0]].map(|node| node.http().to_string()).join(",");
    let mut importing = Command::new(env!("CARGO_BIN_EXE_lally"))
        .args(["import", file.to_str().unwrap(), "--addr", &addrs])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    eventually("the import has begun", PATIENCE, || {
        is(nodes[2].holdings().1 > 1_000, "too few keys")
    });
    nodes[1].kill9();
    assert!(importing.wait().unwrap().success());
    nodes[1].restart();
    wait_joined(&nodes);
    wait_equal(&nodes);
    let mut expected = lines;
    expected.sort();
    for node in &nodes {
        let addr = node.http().to_string();
        let exported = setup.run_command(["export", "--addr", &addr]);
        assert_eq!(exported.code, Some(0), "{}", exported.stderr);
        let mut found: Vec<_> = exported.stdout.lines().collect();
        found.sort_unstable();
        assert!(found == expected, "{} of {}", found.len(), expected.len());
        let bytes: usize = found.iter().map(|line| line.len()).sum();
        eprintln!("{files} files and 20000 other lines are the same, {bytes} bytes");
    }
}

#[test]
fn a_line_that_is_none_ends_an_import_with_its_number() {
    let node = Setup::new().start_ready();
    let setup = Setup::new();
    let past = "2020-01-01T00:00:00Z";
    let lines = format!(
        "{{\"key\":\"a\",\"value\":\"1\",\"ttl_ms\":600000}}\n\n{{\"key\":\"b\",\"value\":\"2\",\"expires\":\"{past}\"}}\n"
    );
    fs::write(setup.dir().join("good.jsonl"), &lines).unwrap();
    fs::write(setup.dir().join("bad.jsonl"), format!("{lines}{{\"key\":\"c\"}}\n")).unwrap();
    let addr = node.http().to_string();
    let imported = setup.run_command(["import", "good.jsonl", "--addr", &addr]);
    assert_eq!(imported.code, Some(0), "{}", imported.stderr);
    assert!(
        imported.stdout.contains("1 lines imported") && imported.stdout.contains("1 lines skipped")
    );
    assert!(node.client().get("a").json()["expires"].is_string());
    setup
        .run_command(["import", "bad.jsonl", "--addr", &addr])
        .refused(1, &["bad.jsonl, line 4", "value"]);
    setup.run_command(["import", "none.jsonl", "--addr", &addr]).refused(2, &["none.jsonl"]);
    let nobody = format!("127.0.0.1:{}", super::node::free_port());
    setup
        .run_command(["import", "good.jsonl", "--addr", &nobody])
        .refused(5, &["no node can answer"]);
}
