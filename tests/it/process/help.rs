//! Every example in every `--help` is run by a shell, and must succeed.
//!
//! The test provides what the examples take for granted: a node, its keys, and some files. It replaces hosts, ports and
//! absolute paths, and ends the commands that would run for long.

use std::fs;
use std::path::Path;

use clap::CommandFactory;
use lally::app::cli::CommandLine;
use serde_json::json;

use super::node::{Node, Setup, free_port, with_free_ports};
use super::redis::{REDIS, address};
use super::terminal::{SHORT_BENCH, Terminal};

/// Stand-ins for programs that the machine may not have, or that would change it.
const STAND_INS: &str = r#"export PATH="$PWD/bin:$PATH"
systemctl() { :; }
man() { grep -c '^\.TH'; }
type jq || jq() { cat; }"#;

/// The command lines under "Examples:" in the help of a command.
fn examples(command: &clap::Command) -> Vec<String> {
    let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let help = help.replace("\\\n", "");
    let lines = help.lines().skip_while(|line| *line != "Examples:").skip(1);
    let lines = lines.take_while(|line| line.is_empty() || line.starts_with(' '));
    // Lines that are indented further explain the example above them.
    let commands = lines.filter_map(|line| line.strip_prefix("  "));
    commands.filter(|line| !line.starts_with(' ')).map(str::to_owned).collect()
}

/// The examples of a command and all its subcommands.
fn all_examples(command: &clap::Command) -> Vec<String> {
    let own = examples(command);
    assert!(command.has_subcommands() || !own.is_empty(), "{} has none", command.get_name());
    own.into_iter().chain(command.get_subcommands().flat_map(all_examples)).collect()
}

fn starts_a_node(example: &str) -> bool {
    example == "lally" || example.starts_with("lally --")
}

fn open(dir: &Path) -> Terminal {
    let mut terminal = Terminal::open(dir);
    terminal.paste(STAND_INS);
    terminal
}

/// Writes the keys that the examples read.
fn add_keys(node: &Node) {
    let keys = [
        json!({ "key": "greeting", "value": "hello" }),
        json!({ "key": "user:1", "value": "Ada" }),
        json!({ "key": "session:1", "value": "active" }),
        json!({ "key": "profile:17", "member": "email", "value": "ada@example.com" }),
        json!({ "key": "admins", "member": "ada" }),
    ];
    let batch = json!({ "operations": keys.map(|add| json!({ "add": add })) });
    node.client().call("POST", "/batch", &batch).succeeded();
}

#[test]
fn every_help_example_succeeds() {
    // The examples of `lally log` need the directory of a stopped node.
    let mut stopped = Setup::new().start_ready();
    add_keys(&stopped);
    assert_eq!(stopped.terminate(), Some(0));
    let dir = stopped.setup().dir();
    Terminal::install(&dir.join("bin"));
    for (name, text) in [
        ("greeting.txt", "hello"),
        ("logo.png", "PNG"),
        ("users.jsonl", r#"{"key":"user:2","value":"Grace"}"#),
        ("checked.yml", "fsync: always"),
    ] {
        fs::write(dir.join(name), text).unwrap();
    }
    fs::write(dir.join("dump.rdb"), super::migration::RDB).unwrap();
    let node = Setup::new().args(REDIS).start_ready();
    let (http, redis) = (node.http().to_string(), address(&node).to_string());
    let mut terminal = open(dir);
    terminal.paste(&format!("export LALLY_HTTP_PORT={}", node.http().port()));
    let mut examples = all_examples(&CommandLine::command());
    // `tests/redis/migration` has a server to import from.
    examples.retain(|example| !starts_a_node(example) && !example.contains("import redis://"));
    assert!(examples.len() >= 55, "{examples:#?}");
    for (number, example) in examples.iter().enumerate() {
        add_keys(&node);
        let mut line = example
            .replace("/etc/lally/lally.yml", "checked.yml")
            .replace("/backup/", &format!("backup-{number}-"))
            .replace("localhost:6379", &redis)
            .replace("lally bench", &format!("lally bench {SHORT_BENCH}"));
        for host in ["db-1:3000", "db-2:3000", "db-2.internal:3000"] {
            line = line.replace(host, &http);
        }
        if line == "lally failover" || line.starts_with("lally forget") {
            // These need another member. `one_server.rs` and `operators.rs` have one.
            line += " || [ $? = 1 ]";
        }
        if line.starts_with("lally layout ") && line != "lally layout --wait" {
            // A single node refuses these. `layout.rs` has a cluster for them.
            line += " < /dev/null || [ $? = 1 ]";
        }
        if line.starts_with("lally watch") {
            // It runs until it is stopped.
            line = format!("timeout 1 {line} || [ $? = 124 ]");
        }
        terminal.paste(&line);
    }
}

#[test]
fn every_help_example_that_starts_node_becomes_ready() {
    let mut examples = all_examples(&CommandLine::command());
    examples.retain(|example| starts_a_node(example));
    assert!(examples.len() >= 3, "{examples:#?}");
    let seed = free_port().to_string();
    let (first_host, other_host) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let first_ports = [free_port().to_string(), free_port().to_string(), seed.clone()];
    for host in [&first_host, &other_host] {
        Terminal::install(&host.path().join("bin"));
    }
    let mut running = Vec::new();
    for example in examples {
        // Nodes on one host share the default ports and the directory.
        let (host, [http, redis, grpc]) = if example.contains("--bind") {
            (&other_host, [0; 3].map(|any| any.to_string()))
        } else {
            (&first_host, first_ports.clone())
        };
        let line = example.replace("db-1:", "127.0.0.1:").replace("50071", "SEED");
        let line = with_free_ports(&line, &["3001", "6380", "50072"]).replace("SEED", &seed);
        let mut terminal = open(host.path());
        terminal.paste(&format!(
            "export LALLY_HTTP_PORT={http} LALLY_REDIS_PORT={redis} LALLY_GRPC_PORT={grpc}"
        ));
        // The address is checked as it stands. The node then listens on the loopback interface only.
        terminal.paste(&line.replacen("lally", "lally config check", 1));
        terminal.start(&line.replace("0.0.0.0", "127.0.0.1"), " INFO ready");
        running.push(terminal);
    }
}
