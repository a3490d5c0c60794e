//! The commands in the README and the API reference work as described.
//!
//! The blocks of the README are pasted into two terminals, in order and without a pause. The test waits only where the
//! README tells its reader to. It replaces ports, `/tmp` and the build. Needs `curl` and
//! `redis-cli`.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use serde_json::Value;

use super::documents::blocks_of;
use super::node::{Node, Setup, with_free_ports};
use super::shape::shape;
use super::terminal::Terminal;

const README: &str = include_str!("../../../README.md");
const API: &str = include_str!("../../../docs/api.md");
const BACKUP: &str = include_str!("../../../docs/backup.md");
const OPERATIONS: &str = include_str!("../../../docs/operations.md");

/// The blocks of commands in the README, in order: a part of each, and what it must print.
const PASTED: [(&str, &[&str]); 7] = [
    ("cargo run", &["Redis listening"]),
    (NOT_RUN[0], &[]),
    (NOT_RUN[1], &[]),
    ("redis-cli set", &["OK\n", r#""value":"hello""#]),
    ("export PATH", &["hello", "stored at", "removed", "ready"]),
    ("--seed-node", &[r#""value":"1""#, r#""required":2"#, "}1\n", "alive"]),
    ("kill", &[]),
];

/// README blocks that are skipped: `cargo test` would run this test, and `make redis` runs the demo.
const NOT_RUN: [&str; 2] = ["cargo test", "make demo"];

/// The lines of `document` that start with `begins`, without trailing comments.
fn lines<'a>(document: &'a str, begins: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = document.lines().filter(move |line| line.starts_with(begins));
    lines.map(|line| line.split("  #").next().unwrap_or_default().trim_end_matches([' ', '&']))
}

/// Runs a `curl` line with each host name replaced by its node's address, and returns the output.
fn run(line: &str, hosts: &[(&str, &Node)]) -> String {
    let mut line = line.to_owned();
    for (named, node) in hosts {
        line = line.replace(named, &node.http().to_string());
    }
    assert!(!line.contains("localhost:"), "nobody is at {line}");
    let shell = format!("{line} --silent --show-error");
    let output = Command::new("sh").args(["-c", &shell]).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn succeeds(line: &str, hosts: &[(&str, &Node)]) {
    let printed = run(line, hosts);
    let reply: Value = serde_json::from_str(&printed).unwrap_or_default();
    assert_eq!(reply["status"], "success", "{line}: {printed}");
}

/// Runs a line that writes a backup into a file, and starts a node on that.
fn saves_a_backup(line: &str, node: &Node) {
    let place = tempfile::tempdir().unwrap();
    let file = line.split_whitespace().skip_while(|word| *word != "--output").nth(1).unwrap();
    let path = place.path().join(file).display().to_string();
    run(&line.replace(file, &path), &[("localhost:3000", node)]);
    let restored = Setup::new().args(["--replay-log", &path]).start_ready();
    assert_eq!(restored.holdings(), node.holdings());
}

/// The arguments of a `lally` command line, with paths and addresses replaced according to `places`.
fn words(line: &str, places: &[(&str, String)]) -> Vec<String> {
    let words = line.split_whitespace().skip(1).map(|word| {
        let place = places.iter().find(|(named, _)| word == *named);
        place.map_or_else(|| word.to_owned(), |(_, here)| here.clone())
    });
    words.collect()
}

#[test]
fn documented_backup_and_restore_commands_work() {
    let node = Setup::new().start_ready();
    node.client().add("k", "v").succeeded();
    let place = tempfile::tempdir().unwrap();
    let here = |name: &str| place.path().join(name).display().to_string();
    let (http, grpc) = (node.http().to_string(), node.grpc().to_string());
    let places = [
        ("/backup/monday", here("monday")),
        ("/backup/tuesday", here("tuesday")),
        ("/var/lib/lally", here("lally")),
        ("/var/lib/lally-2", here("lally-2")),
        ("db-2.internal:3000", http.clone()),
        ("127.0.0.1:50071", grpc),
    ];
    let (mut made, mut started) = (0, 0);
    for line in lines(BACKUP, "lally ") {
        let mut words = words(line, &places);
        if words[0] == "backup" {
            // The port of the machine's configuration.
            if !words.iter().any(|word| word == "--from") {
                words.extend(["--from".to_owned(), http.clone()]);
            }
            let backup = Setup::new().http_port(None).grpc_port(None).args(&words).run();
            assert_eq!(backup.code, Some(0), "{line}: {backup:?}");
            made += 1;
        } else if words[0].starts_with("--") {
            let is_port = |word: &String| word == "--http-port" || word == "--grpc-port";
            while let Some(at) = words.iter().position(is_port) {
                words.drain(at..at + 2);
            }
            let restored = Setup::new().args(&words).start_ready();
            assert_eq!(restored.holdings(), node.holdings(), "{line}");
            started += 1;
        }
    }
    assert!(made >= 1 && started >= 1, "{made} {started}");
}

#[test]
fn documented_api_calls_succeed_on_one_node() {
    let node = Setup::new().start_ready();
    let mut called = 0;
    for document in [API, OPERATIONS] {
        for line in lines(document, "curl ").filter(|line| line.contains("localhost:3000")) {
            if line.contains("--output") {
                saves_a_backup(line, &node);
                called += 1;
            } else if line.contains("/export") {
                node.client().add("user:9", "Ada").succeeded();
                let printed = run(line, &[("localhost:3000", &node)]);
                assert!(printed.contains(r#"{"key":"user:9","value":"Ada"}"#), "{printed}");
            // One node cannot meet a larger quorum.
            } else if !line.contains("quorum") {
                succeeds(line, &[("localhost:3000", &node)]);
                called += 1;
            }
        }
    }
    assert!(called >= 6, "only {called} calls are documented");
}

#[test]
#[ignore = "needs redis-cli; run by make test-system"]
fn readme_blocks_work_when_pasted_in_order() {
    let dir = tempfile::tempdir().unwrap();
    Terminal::install(&dir.path().join("target/release"));
    fs::create_dir(dir.path().join("tmp")).unwrap();
    // A port gets the same replacement everywhere, so nodes that would collide still do.
    let defaults = "export LALLY_HTTP_PORT=3000 LALLY_REDIS_PORT=6379 LALLY_GRPC_PORT=50071";
    let text = format!("{defaults}\n{README}");
    let words = text.split(|c: char| !c.is_ascii_digit());
    let is_port =
        |word: &&str| matches!(word.parse(), Ok(3_000..3_010 | 6_379..6_390 | 50_071..50_100));
    let ports: Vec<_> = words.filter(is_port).collect::<BTreeSet<_>>().into_iter().collect();
    let text = with_free_ports(&text, &ports).replace("/tmp/", "./tmp/");
    let (defaults, readme) = text.split_once('\n').unwrap();
    let open = || {
        let mut terminal = Terminal::open(dir.path());
        terminal.paste(defaults);
        terminal.paste(r#"redis-cli() { command redis-cli -e -p "$LALLY_REDIS_PORT" "$@"; }"#);
        terminal
    };
    let (mut first, mut second) = (open(), open());
    let (mut expected, mut printed) = (PASTED.iter(), String::new());
    for block in blocks_of("README.md", readme) {
        let text = &block.text;
        if block.language == "json" {
            // It shows the last response.
            let last = &printed[printed.rfind(r#"{"status""#).unwrap()..];
            assert_eq!(shape(text), shape(last.trim()));
            continue;
        }
        let entry = expected.next().filter(|(part, _)| text.contains(part));
        let (part, prints) = entry.unwrap_or_else(|| panic!("add this block to PASTED:\n{text}"));
        printed = if NOT_RUN.contains(part) {
            continue;
        } else if text.starts_with("cargo run --release ") {
            first.start("target/release/lally\n", " INFO ready")
        } else {
            second.paste(text)
        };
        for wanted in *prints {
            assert!(printed.contains(wanted), "{text}did not print {wanted:?}:\n{printed}");
        }
        // `curl` ends with 0 whatever the response is.
        for failure in [r#""status":"partial""#, r#""status":"error""#, r#""value":null"#] {
            assert!(!printed.contains(failure), "{text}printed {failure}:\n{printed}");
        }
    }
    assert_eq!(expected.next(), None, "this block is not in the README");
}
