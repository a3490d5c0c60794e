//! `lally get`, `add`, `remove`, `nodes`, `cluster` and `status`, as people and scripts use them.

use std::io::Write;
use std::net::SocketAddr;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use super::node::{Setup, free_port};

/// Runs a `lally` command against the node at `addr`, with `input` on its standard input.
fn ask_with(addr: SocketAddr, args: &[&str], input: &[u8]) -> Output {
    let mut process = Command::new(env!("CARGO_BIN_EXE_lally"))
        .args(args)
        .env("LALLY_ADDR", addr.to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // A command that refuses need not read.
    process.stdin.take().unwrap().write_all(input).ok();
    process.wait_with_output().unwrap()
}

fn ask(addr: SocketAddr, args: &[&str]) -> Output {
    ask_with(addr, args, b"")
}

/// Runs a `lally` command and returns its standard output. Panics unless it succeeds with empty stderr.
#[track_caller]
fn said(addr: SocketAddr, args: &[&str]) -> String {
    let output = ask(addr, args);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(output.stderr.is_empty(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Asserts that a command exited with `code`, printed nothing to stdout, and has all `mentions` in stderr.
#[track_caller]
fn refused(output: &Output, code: i32, mentions: &[&str]) {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(output.stdout.is_empty(), "{output:?}");
    let said = String::from_utf8_lossy(&output.stderr);
    for word in mentions {
        assert!(said.contains(word), "nothing about {word:?}: {said}");
    }
}

#[test]
fn add_get_and_remove_commands_round_trip() {
    let node = Setup::new().start_ready();
    let at = node.http();
    let stored = said(at, &["add", "greeting", "hello"]);
    assert!(stored.starts_with("stored at 20") && stored.contains("nodes: 1, required: 1"));
    assert_eq!(said(at, &["get", "greeting"]), "hello");
    assert_eq!(said(at, &["get", "greeting", "--confirmed"]), "hello");
    assert_eq!(said(at, &["remove", "greeting"]), "removed\n");
    for args in [["get", "greeting"], ["remove", "greeting"]] {
        refused(&ask(at, &args), 3, &["no such key: \"greeting\""]);
    }
}

#[test]
fn value_from_stdin_is_stored_byte_for_byte() {
    let node = Setup::new().start_ready();
    let at = node.http();
    for (args, value) in [
        (&["add", "k"][..], "two\nlines\n\u{1b}[2J\t\0"),
        (&["add", "k", "-"], ""),
        (&["add", "k"], "🦀"),
    ] {
        assert_eq!(ask_with(at, args, value.as_bytes()).status.code(), Some(0));
        assert_eq!(said(at, &["get", "k"]), value);
    }
    assert_eq!(ask_with(at, &["add", "binary"], b"ab\xff").status.code(), Some(0));
    assert_eq!(ask(at, &["get", "binary"]).stdout, b"ab\xff");
    let long = vec![b'x'; 16 * 1_024 * 1_024 + 1];
    refused(&ask_with(at, &["add", "k"], &long), 2, &["16777216", "longest"]);
    assert_eq!(said(at, &["get", "k"]), "🦀");
}

#[test]
fn json_flag_prints_node_response() {
    let node = Setup::new().start_ready();
    let at = node.http();
    said(at, &["add", "k", "-5", "--quorum", "1", "--timeout", "1s"]);
    let answer: Value = serde_json::from_str(&said(at, &["get", "k", "--json"])).unwrap();
    assert_eq!((&answer["status"], &answer["value"]), (&"success".into(), &"-5".into()));
    let missing = ask(at, &["get", "other", "--json"]);
    assert_eq!(missing.status.code(), Some(3));
    let answer: Value = serde_json::from_slice(&missing.stdout).unwrap();
    assert!(answer["value"].is_null());
    for (command, field) in [("nodes", "nodes"), ("cluster", "digest"), ("status", "ready")] {
        let answer: Value = serde_json::from_str(&said(at, &[command, "--json"])).unwrap();
        assert!(!answer[field].is_null(), "{command}: {answer}");
    }
}

#[test]
fn unmet_quorum_exits_with_4_and_still_prints_value() {
    let node = Setup::new().start_ready();
    let at = node.http();
    said(at, &["add", "k", "v"]);
    refused(&ask(at, &["add", "k", "w", "--quorum", "2"]), 4, &["Only 1 of the 2 nodes"]);
    let read = ask(at, &["get", "k", "--quorum", "2"]);
    assert_eq!((read.status.code(), read.stdout.as_slice()), (Some(4), &b"w"[..]), "{read:?}");
}

#[test]
fn rejected_request_prints_node_error() {
    let node = Setup::new().start_ready();
    let key = "k".repeat(1_025);
    refused(&ask(node.http(), &["get", &key]), 1, &["bad_request", "1024"]);
    let late = ask(node.http(), &["get", "k", "--timeout", "1m"]);
    refused(&late, 1, &["bad_request", "10000"]);
}

#[test]
fn unreachable_node_error_names_address_and_how_to_change_it() {
    let nobody = SocketAddr::from(([127, 0, 0, 1], free_port()));
    for args in [&["get", "k"][..], &["add", "k", "v"], &["cluster"], &["status"]] {
        refused(&ask(nobody, args), 5, &[&nobody.to_string(), "--addr", "LALLY_ADDR"]);
    }
}

/// Covers HTTP sent to the peer port, and TLS sent to a plain HTTP port.
#[test]
fn wrong_port_or_tls_mode_error_suggests_fix() {
    let node = Setup::new().start_ready();
    refused(&ask(node.grpc(), &["get", "k"]), 5, &["no plain HTTP response", "http_port"]);
    let dir = node.setup().dir().display().to_string();
    let made = node.setup().run_command(["tls", "init"]);
    assert_eq!(made.code, Some(0), "{made:?}");
    let ca = format!("{dir}/lally-tls/ca.pem");
    refused(&ask(node.http(), &["get", "k", "--ca", &ca]), 5, &["does not use TLS"]);
}

#[test]
fn address_options_override_environment_variable() {
    let node = Setup::new().start_ready();
    let nobody = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let (at, port) = (node.http().to_string(), node.http().port().to_string());
    said(nobody, &["add", "k", "v", "--addr", &at]);
    assert_eq!(said(nobody, &["get", "k", "--http-port", &port]), "v");
    let file = node.setup().dir().join("other.yml");
    std::fs::write(&file, format!("http_port: {port}\n")).unwrap();
    let file = file.display().to_string();
    assert_eq!(said(nobody, &["get", "k", "--config", &file]), "v");
    let setup = Setup::new().env("LALLY_ADDR", "here").http_port(None).grpc_port(None);
    for command in [&["get", "k"][..], &["bench"], &["backup", "there"]] {
        let finished = setup.clone().args(command.iter().copied()).run();
        finished.refused(2, &["environment variable LALLY_ADDR", "no port"]);
    }
}

#[test]
fn nodes_cluster_and_status_commands_show_peers() {
    let first = Setup::new().start_ready();
    let second = Setup::new().seed(first.grpc()).start_ready();
    super::ring::wait_joined([&first, &second]);
    let other = second.grpc().to_string();
    assert_eq!(said(first.http(), &["nodes"]), format!("{other}\n"));
    let shown = said(first.http(), &["cluster"]);
    let lines: Vec<_> = shown.lines().collect();
    assert!(lines[0].starts_with("cluster lally: 0 keys"), "{shown}");
    assert_eq!(lines.len(), 4, "{shown}");
    assert!(lines[1].starts_with("ID ") && lines[3].contains(&other), "{shown}");
    let status = said(first.http(), &["status"]);
    assert!(
        status.contains(": ready\n")
            && status.contains(env!("CARGO_PKG_VERSION"))
            && status.contains("1 other nodes, 1 alive"),
        "{status}"
    );
}

/// Runs the commands unchanged and in order, in a shell with `LALLY_ADDR` set.
#[test]
fn documented_client_commands_succeed() {
    let documents = [include_str!("../../../docs/commands.md")];
    let commands = ["get", "add", "remove", "nodes", "cluster", "status"];
    let is_one = |line: &&str| {
        let mut words = line.split_whitespace();
        words.next() == Some("lally") && words.next().is_some_and(|word| commands.contains(&word))
    };
    for document in documents {
        let (node, place) = (Setup::new().start_ready(), tempfile::tempdir().unwrap());
        std::fs::write(place.path().join("greeting.txt"), "hello").unwrap();
        let lines: Vec<_> = document.lines().filter(is_one).collect();
        assert!(lines.len() >= 3, "{lines:?}");
        for line in lines {
            let shell = format!("lally() {{ '{}' \"$@\"; }}; {line}", env!("CARGO_BIN_EXE_lally"));
            let output = Command::new("sh")
                .args(["-c", &shell])
                .current_dir(place.path())
                .env("LALLY_ADDR", node.http().to_string())
                .output()
                .unwrap();
            assert!(output.status.success(), "{line}: {output:?}");
        }
    }
}

#[test]
fn binary_key_is_listed_and_accepted_in_quoted_form() {
    let node = Setup::new().start_ready();
    let (at, key) = (node.http(), r#""a\n\x00\xff""#);
    said(at, &["set", "--quoted", key, "v"]);
    assert_eq!(node.client().ask("GET", "/values/a%0A%00%FF").body, "v");
    assert_eq!(said(at, &["keys", "a\n"]), format!("{key}\n"));
    refused(&ask(at, &["del", key]), 3, &["no such key"]);
    refused(&ask(at, &["del", "--quoted", "\"a"]), 2, &["invalid quoted name"]);
    assert_eq!(said(at, &["del", "--quoted", key]), "removed\n");
}

#[test]
fn members_command_prints_in_order_and_wrong_type_is_named() {
    let node = Setup::new().start_ready();
    let at = node.http();
    let commands = serde_json::json!({"commands": [
        ["ZADD", "z", "10", "a", "9", "c", "9", "b", "-inf", "d"], ["LPUSH", "l", "a", "b\nc"], ["SET", "s", "v"],
        ["XADD", "x", "1-1", "f", "v"], ["XGROUP", "CREATE", "x", "g", "0"],
    ]});
    node.client().call("POST", "/redis", &commands).succeeded();
    assert_eq!(said(at, &["members", "z"]), "d\t-inf\nb\t9\nc\t9\na\t10\n");
    assert_eq!(said(at, &["members", "l"]), "\"b\\nc\"\na\n");
    assert_eq!(said(at, &["members", "x"]), "1-1\tf\tv\n");
    refused(&ask(at, &["get", "z"]), 1, &["wrong_type", "it is a zset"]);
    refused(&ask(at, &["incr", "l"]), 1, &["it is a list"]);
    refused(&ask(at, &["set", "s", "--member", "m"]), 1, &["it is a string"]);
    refused(&ask(at, &["members", "s"]), 1, &["it is a string"]);
}
