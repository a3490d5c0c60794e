//! Listings, counts, batches, imports and exports.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::node::{Node, Setup};
use super::redis::{REDIS, address};
use super::redis_client::{Redis, Reply};
use super::ring::{self, wait_equal, wait_joined};
use super::wait::{TIMEOUT, eventually, is};
use crate::results;

fn page(node: &Node, body: &Value) -> (Vec<String>, Value) {
    let mut page = node.client().call("POST", "/keys", body).succeeded().json();
    let keys = page["keys"].as_array().unwrap().iter();
    (keys.map(|key| key.as_str().unwrap().to_owned()).collect(), page["next"].take())
}

/// The cursor that `SCAN 0` returns with these options, and the number of keys.
fn scan(redis: &mut Redis, options: &str) -> (String, usize) {
    let reply = redis.call(format!("SCAN 0 {options}").trim());
    let Reply::List(parts) = &reply else { panic!("{reply:?}") };
    let [Reply::Text(cursor), Reply::List(keys)] = &parts[..] else { panic!("{reply:?}") };
    (cursor.clone(), keys.len())
}

/// Writes the keys `PREFIX0`, `PREFIX1` and so on.
fn fill(redis: &mut Redis, prefix: &str, count: usize) {
    for numbers in (0..count).collect::<Vec<_>>().chunks(5_000) {
        let pairs: Vec<_> = numbers.iter().map(|number| format!("{prefix}{number} v")).collect();
        assert_eq!(redis.call(&format!("MSET {}", pairs.join(" "))), Reply::text("OK"));
    }
}

#[test]
fn small_database_is_listed_in_one_page() {
    let node = Setup::new().args(REDIS).start_ready();
    let mut redis = Redis::connect(address(&node));
    assert_eq!(page(&node, &json!({})), (Vec::new(), Value::Null));
    fill(&mut redis, "rare:", 3);
    for others in [0, 2_000] {
        fill(&mut redis, "other:", others);
        // With a limit of 3, the page is exactly complete.
        for limit in [3, 1_000] {
            let (keys, next) = page(&node, &json!({ "prefix": "rare:", "limit": limit }));
            assert_eq!((keys.len(), next), (3, Value::Null));
            for pattern in ["rare:*", "*are*"] {
                let options = format!("MATCH {pattern} COUNT {limit}");
                assert_eq!(scan(&mut redis, &options), ("0".into(), 3), "{options}");
            }
        }
        assert_eq!(scan(&mut redis, "COUNT 5000"), ("0".into(), 3 + others));
    }
    redis.call("RPUSH list a");
    assert_eq!(scan(&mut redis, "TYPE list"), ("0".into(), 1));
    let (cursor, found) = scan(&mut redis, "MATCH *7");
    assert_eq!((cursor == "0", found), (false, 10));
    redis.call("SELECT 1");
    fill(&mut redis, "k", 2);
    assert_eq!(scan(&mut redis, ""), ("0".into(), 2));
}

#[test]
fn listing_page_ends_when_work_budget_is_exhausted() {
    let node = Setup::new().args(REDIS).args(["--request-timeout", "10s"]).start_ready();
    let mut redis = Redis::connect(address(&node));
    fill(&mut redis, "k", 60_000);
    let (keys, cursor) = page(&node, &json!({ "prefix": "none" }));
    assert!(keys.is_empty() && cursor.is_string(), "{cursor}");
    assert_eq!(page(&node, &json!({ "prefix": "none", "cursor": cursor })).1, Value::Null);
    // The budget does not depend on time or on the protocol.
    assert_eq!(json!(scan(&mut redis, "MATCH none*").0), cursor);
    let (cursor, found) = scan(&mut redis, "MATCH *none");
    assert_eq!((cursor == "0", found), (false, 0));
}

/// The series of `lally_requests_total` that have counted something.
fn counted(node: &Node) -> Vec<String> {
    let metrics = node.client().ask("GET", "/metrics").body;
    let is_counted =
        |line: &&str| line.starts_with("lally_requests_total") && !line.ends_with(" 0");
    metrics.lines().filter(is_counted).map(str::to_owned).collect()
}

#[test]
fn successful_commands_count_only_as_successes_in_metrics() {
    let node = Setup::new().args(REDIS).start_ready();
    let mut redis = Redis::connect(address(&node));
    for command in ["SET empty ", "INCR n", "HSET map f v", "SADD set a", "ZADD sorted 1.5 a"] {
        redis.call(command);
    }
    redis.call("RPUSH list b c");
    redis.call("LPUSH list a");
    let addr = node.http().to_string();
    let lally = |command: &str| {
        let done = node.setup().run_command(command.split(' ').chain(["--addr", &addr]));
        assert_eq!(done.code, Some(0), "{command}: {done:?}");
        done.stdout
    };
    fs::write(node.setup().dir().join("all.jsonl"), lally("export")).unwrap();
    for command in ["import all.jsonl", "keys", "count", "copies list", "status", "get empty"] {
        lally(command);
    }
    assert_eq!(redis.call("BLPOP none 0.01"), Reply::Nothing);
    let lease = json!({ "add": { "key": "n", "value": "v", "if_absent": true } });
    let answer = node.client().call("POST", "/batch", &json!({ "operations": [lease] })).json();
    assert_eq!(answer["results"][0]["code"], "condition_failed");
    let counted = counted(&node);
    assert!(counted.iter().all(|line| line.contains(r#"status="success""#)), "{counted:#?}");
    assert_eq!(lally("members list"), "a\nb\nc\n");
    assert_eq!(lally("members sorted"), "a\t1.5\n");
}

#[test]
fn batch_metrics_count_missed_quorum_and_full_memory() {
    let node = Setup::new().args(["--max-memory", "1MiB"]).start_ready();
    let add = |key: &str| json!({ "add": { "key": key, "value": "v".repeat(600_000) } });
    for (operations, label) in [
        (json!([{ "get": { "key": "a", "quorum": 2 } }]), r#"status="partial""#),
        (json!([add("a")]), r#"status="success""#),
        (json!([add("b")]), r#"code="memory_full""#),
    ] {
        node.client().call("POST", "/batch", &json!({ "operations": operations }));
        let counted = counted(&node);
        let is_it = |line: &String| line.contains("batch") && line.contains(label);
        assert!(counted.iter().any(|line| is_it(line) && line.ends_with(" 1")), "{counted:#?}");
    }
}

#[test]
fn listing_cursor_works_across_nodes_and_restarts() {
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
fn batch_keeps_order_per_key_and_reports_each_result() {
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
    // A rejected operation does not stop the others.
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

/// Up to `count` binary files from this machine, as JSON lines for an import.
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
fn export_matches_import_despite_node_crash_during_import() {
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
    eventually("the import has begun", TIMEOUT, || {
        is(nodes[2].holdings().keys > 1_000, "too few keys")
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
fn invalid_line_aborts_import_with_line_number() {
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
