//! Runs every fenced code block in the documentation, except those listed here with a reason.
//!
//! Shell blocks run with `bash -e` against the test's own nodes. Only the hosts, paths and ids that a reader
//! would also replace are changed. New blocks run without being registered. Blocks that need more are listed
//! in [`ELSEWHERE`] (another test runs them) or in [`PARTLY`] (checked as far as possible). The blocks of the
//! README build on each other, so `readme.rs` runs them. `tests/redis/migration` runs `docs/migrating.md`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value as Json;
use serde_yaml::Value as Yaml;

use super::node::{BINARY, Node, Setup, free_port, with_free_ports};
use super::ring;

/// Runs what needs Docker or systemd: `make verify PARTS=containers`.
const CONTAINERS: &str = "tests/containers/run";

/// The test that runs the documented proxy configurations.
const PLANNED_STOPS: &str = "rolling_restart_fails_no_request_and_loses_no_write";

/// Blocks that another test runs: the document, how the block begins, the name of the test or its file.
const ELSEWHERE: [(&str, &str, &str); 12] = [
    (
        "docs/backup.md",
        "lally --data-dir /var/lib/lally --replay-log",
        "documented_backup_and_restore_commands_work",
    ),
    (
        "docs/backup.md",
        "lally --data-dir /var/lib/lally-2",
        "documented_backup_and_restore_commands_work",
    ),
    ("docs/security.md", "# An authority", "documented_secure_cluster_setup_works"),
    ("docs/hooks.md", "cargo run --example", "a_custom_hook_counts_and_refuses"),
    ("docs/installation.md", "cargo build", CONTAINERS),
    ("docs/installation.md", "make package", CONTAINERS),
    ("docs/installation.md", "useradd", CONTAINERS),
    ("docs/installation.md", "docker build", CONTAINERS),
    ("docs/installation.md", "docker compose", CONTAINERS),
    ("docs/installation.md", "upstream lally", PLANNED_STOPS),
    ("docs/installation.md", "defaults", PLANNED_STOPS),
    (
        "docs/metrics.md",
        "scrape_configs:",
        "prometheus_scrapes_nodes_and_evaluates_rules_and_dashboard",
    ),
];

/// Blocks that do not run in a test: the document, how the block begins, the reason.
const PARTLY: [(&str, &str, &str); 10] = [
    ("docs/installation.md", "tar", "needs a release"),
    ("docs/installation.md", "apt install", "needs a release"),
    ("docs/installation.md", "docker load", "needs a release"),
    ("docs/installation.md", "brew", "needs a release"),
    ("docs/installation.md", "cargo install", "needs a release"),
    ("README.md", "cargo test", "it is this one"),
    ("docs/testing.md", "make verify", "it runs this test"),
    ("docs/testing.md", "cargo test", "the tests that it names run by themselves"),
    ("docs/installation.md", "kubectl", "needs a Kubernetes cluster"),
    ("docs/installation.md", "helm", "needs a Kubernetes cluster"),
];

pub(super) struct Block {
    document: String,
    pub(super) language: String,
    pub(super) text: String,
}

impl Block {
    fn is(&self, (document, begins, _): &(&str, &str, &str)) -> bool {
        self.document == *document && self.text.starts_with(begins)
    }

    fn is_in(&self, list: &[(&str, &str, &str)]) -> bool {
        list.iter().any(|entry| self.is(entry))
    }

    fn name(&self) -> String {
        format!("{}: {}", self.document, self.text.lines().next().unwrap_or_default())
    }
}

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The files in `dir` with the extension `ending`, sorted. Includes subdirectories if `deep` is set.
pub fn files(dir: &Path, ending: &str, deep: bool) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && deep {
            found.extend(files(&path, ending, deep));
        } else if path.extension().is_some_and(|end| end == ending) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// The fenced blocks of a text, without their indentation.
pub(super) fn blocks_of(document: &str, text: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut open: Option<(usize, Block)> = None;
    for line in text.lines() {
        let bare = line.trim_start();
        match (bare.strip_prefix("```"), open.as_mut()) {
            (Some(language), None) => {
                let language = language.trim().to_owned();
                let block = Block { document: document.to_owned(), language, text: String::new() };
                open = Some((line.len() - bare.len(), block));
            }
            (Some(_), Some(_)) => blocks.extend(open.take().map(|(_, block)| block)),
            (None, Some((indent, block))) => {
                block.text.push_str(line.get(*indent..).unwrap_or_default());
                block.text.push('\n');
            }
            (None, None) => {}
        }
    }
    assert!(open.is_none(), "{document}: a block has no end");
    blocks
}

fn blocks() -> Vec<Block> {
    let mut documents = files(root(), "md", false);
    documents.extend(files(&root().join("docs"), "md", false));
    documents.extend(files(&root().join("packaging"), "md", true));
    let of_document = |path: &PathBuf| {
        let name = path.strip_prefix(root()).unwrap().display().to_string();
        blocks_of(&name, &fs::read_to_string(path).unwrap())
    };
    documents.iter().flat_map(of_document).collect()
}

/// The text of the code block in `document` that starts with `begins`.
pub(super) fn block(document: &str, begins: &str) -> String {
    let found = blocks().into_iter().find(|block| block.is(&(document, begins, "")));
    found.unwrap_or_else(|| panic!("no block of {document} begins with {begins:?}")).text
}

/// The concatenated source code of the other integration tests.
fn sources() -> String {
    let files = files(&root().join("tests/it"), "rs", true);
    let others = files.iter().filter(|path| !path.ends_with(file!()));
    others.map(|path| fs::read_to_string(path).unwrap()).collect()
}

/// Runs a script in a directory with `lally` at hand, and with a `curl` that waits for a node that is
/// starting, as a reader does.
fn run(script: &str, dir: &Path, env: &[(&str, String)]) -> Result<(), String> {
    let curl = "silent\nshow-error\nfail\nretry = 60\nretry-delay = 1\nretry-connrefused\n";
    fs::write(dir.join(".curlrc"), curl).unwrap();
    // Load for a second is enough to know that it is measured.
    let script = format!(
        "lally() {{ if [ \"$1\" = bench ]; then set -- \"$@\" --duration 1s --warmup 0s; fi; \
         '{BINARY}' \"$@\"; }}\n\
         cargo() {{ if [ \"$1\" = test ]; then \"$CARGO\" \"$@\"; fi; }}\n\
         pidof() {{ echo \"$NODE_PID\"; }}\n\
         redis-cli() {{ command redis-cli -e -p \"$REDIS_PORT\" \"$@\"; }}\n\
         trap 'kill $(jobs -p) 2> /dev/null || :; wait' EXIT\n{script}"
    );
    let mut command = Command::new("bash");
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("LALLY_")) {
        command.env_remove(name);
    }
    let output = command
        .current_dir(dir)
        .env("CURL_HOME", dir)
        .envs(env.iter().map(|(name, value)| (name, value)))
        .args(["-ec", &script])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    let failed = ["\"status\":\"partial\"", "\"status\":\"error\""];
    if output.status.success() && !failed.iter().any(|status| said.contains(status)) {
        return Ok(());
    }
    Err(format!("{}: {said}{}", output.status, String::from_utf8_lossy(&output.stderr)))
}

/// Runs a block that starts nodes of its own, at other ports and below another directory.
fn run_alone(block: &str) -> Result<(), String> {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("target/release")).unwrap();
    std::os::unix::fs::symlink(BINARY, dir.path().join("target/release/lally")).unwrap();
    let named = ["3001", "3002", "3003", "50071", "50072", "50073"];
    let script = with_free_ports(block, &named);
    // For nodes that are started without port flags.
    let any = ["LALLY_HTTP_PORT", "LALLY_GRPC_PORT", "LALLY_REDIS_PORT"]
        .map(|port| (port, "0".to_owned()));
    run(&script.replace("/tmp/", &format!("{}/", dir.path().display())), dir.path(), &any)
}

/// Runs a block against a three-node cluster. If the block forgets a node, the last node is killed first.
fn run_in_cluster(block: &str) -> Result<(), String> {
    let mut nodes = ring::start(3, &[]);
    let mut script = block.to_owned();
    for (number, node) in nodes.iter().enumerate() {
        script = script.replace(&format!("localhost:{}", 3001 + number), &node.http().to_string());
    }
    if block.contains("/cluster/forget") {
        let dead = nodes[2].cluster()["node"]["id"].as_str().unwrap().to_owned();
        script = script.replace("9a3b5c7d1e2f4068", &dead);
        nodes[2].kill9();
        ring::wait_state(&nodes[0], &nodes[2], "down");
    }
    let dir = tempfile::tempdir().unwrap();
    run(&script, dir.path(), &[("NODE", nodes[0].http().to_string())])
}

/// Runs a block in the directory of a single node. The node is stopped first if the block uses `lally log`.
fn run_beside_a_node(block: &str) -> Result<(), String> {
    let redis_port = free_port();
    let yaml = format!("http_port: {}\nredis_port: {redis_port}\ngrpc_port: 0\n", free_port());
    let setup = Setup::new().yaml(&yaml).http_port(None).grpc_port(None);
    let mut node: Node = setup.start_ready();
    node.client().add("greeting", "hello").succeeded();
    let dir = node.setup().dir().to_owned();
    fs::create_dir(dir.join("backup")).unwrap();
    fs::write(dir.join("greeting.txt"), "hello").unwrap();
    let here = node.http().to_string();
    let mut script = block.replace("/backup/", "./backup/");
    if block.contains("lally log ") {
        for place in ["PATH...", "PATH", "DIR"] {
            script = script.replace(&format!(" {place}"), " lally-data");
        }
        assert_eq!(node.terminate(), Some(0));
        let dump = node.setup().run_command(["log", "dump", "lally-data"]);
        fs::write(dir.join("records.jsonl"), dump.stdout).unwrap();
    }
    for host in ["localhost:3000", "db-1:3000", "db-2:3000", "db-2.internal:3000"] {
        script = script.replace(host, &here);
    }
    let env = [("NODE_PID", node.pid().to_string()), ("REDIS_PORT", redis_port.to_string())];
    run(&script, &dir, &env)
}

fn run_commands(block: &str) -> Result<(), String> {
    let cluster = ["localhost:3001", "localhost:3002", "localhost:3003", "$NODE"];
    if block.contains(" --data-dir ") && block.contains(" &\n") {
        run_alone(block)
    } else if cluster.iter().any(|host| block.contains(host)) {
        run_in_cluster(block)
    } else {
        run_beside_a_node(block)
    }
}

/// Checks a block of configuration, or a file of tokens, with the files that it names.
fn check_settings(block: &str) -> Result<(), String> {
    let dir = tempfile::tempdir().unwrap();
    let here = format!("{}/", dir.path().display());
    let (settings, tokens) =
        if block.starts_with("- ") { ("tokens: tokens.yml\n", Some(block)) } else { (block, None) };
    fs::write(dir.path().join("lally.yml"), settings.replace("/etc/lally/", &here)).unwrap();
    fs::write(dir.path().join("search.secret"), "of-at-least-thirty-two-characters").unwrap();
    let make = "lally tls init > made; lally tls node node > made\n\
                cp lally-tls/ca.pem lally-tls/node.pem lally-tls/node.key .\n\
                lally token new app --role write --file tokens.yml > made";
    run(make, dir.path(), &[])?;
    if let Some(tokens) = tokens {
        fs::write(dir.path().join("tokens.yml"), tokens).unwrap();
    }
    run("lally config check", dir.path(), &[])
}

fn check_json(block: &str) -> Result<(), String> {
    let values = serde_json::Deserializer::from_str(block).into_iter::<Json>();
    values.collect::<Result<Vec<_>, _>>().map(drop).map_err(|error| error.to_string())
}

fn there_is(found: bool, what: &str) -> Result<(), String> {
    if found { Ok(()) } else { Err(format!("there is no {what}")) }
}

/// Checks that the make targets, tests, paths, variables and commands that a block names exist.
fn check_names(block: &str) -> Result<(), String> {
    let help = [["--help"].as_slice(), &["status", "--help"]]
        .map(|words| Setup::new().run_command(words).stdout)
        .concat();
    let (sources, makefile) = (sources(), fs::read_to_string(root().join("Makefile")).unwrap());
    let joined = block.replace("\\\n", " ");
    for line in joined.lines().filter(|line| !line.starts_with('#')) {
        let line = line.split(" #").next().unwrap_or_default();
        let words: Vec<_> = line.split_whitespace().collect();
        for pair in words.windows(2) {
            match *pair {
                ["make", target] => there_is(makefile.contains(&format!("\n{target}:")), target)?,
                ["--set", setting] => check_value(setting, &help)?,
                ["--test", name] => there_is(root().join("tests").join(name).exists(), name)?,
                ["--example", name] => {
                    there_is(root().join(format!("examples/{name}.rs")).exists(), name)?;
                }
                _ => {}
            }
        }
        let is_path =
            |word: &&&str| ["packaging/", "docs/"].iter().any(|dir| word.starts_with(dir));
        for path in words.iter().filter(is_path) {
            there_is(root().join(path).exists(), path)?;
        }
        for (name, _) in words.iter().filter_map(|word| word.split_once('=')) {
            if name.starts_with("LALLY_") {
                let is_setting =
                    ["]", ","].iter().any(|end| help.contains(&format!("{name}{end}")));
                there_is(is_setting || sources.contains(name), name)?;
            } else if words.contains(&"make") {
                let used = [format!("$({name})"), format!("$${{{name}:")];
                there_is(used.iter().any(|used| makefile.contains(used)), name)?;
            }
        }
        if words.contains(&"--test") {
            for part in words.last().unwrap_or(&"").split("::").filter(|part| !part.is_empty()) {
                let known = ["fn", "mod"].map(|kind| format!("{kind} {part}"));
                there_is(known.iter().any(|known| sources.contains(known)), part)?;
            }
        }
        if let Some((_, command)) =
            line.split_once(" exec ").and_then(|(_, l)| l.rsplit_once("lally "))
        {
            let done = Setup::new().run_command(command.split_whitespace().chain(["--help"]));
            there_is(done.code == Some(0), command)?;
        }
    }
    Ok(())
}

/// Checks that a Helm `--set` argument names a chart value, or a Lally setting if it starts with `config.`.
fn check_value(setting: &str, help: &str) -> Result<(), String> {
    let (name, _) = setting.split_once('=').ok_or("a value without one")?;
    let file = root().join("packaging/helm/lally/values.yaml");
    let values: Yaml = serde_yaml::from_str(&fs::read_to_string(file).unwrap()).unwrap();
    if let Some(key) = name.strip_prefix("config.") {
        return there_is(help.contains(&format!("--{} ", key.replace('_', "-"))), name);
    }
    let found = name.split('.').try_fold(&values, |values, part| values.get(part));
    there_is(found.is_some(), name)
}

#[test]
#[ignore = "needs other programs, and takes long; run by make verify PARTS=long"]
fn every_documented_code_block_works() {
    let (mut wrong, mut ran) = (Vec::new(), 0);
    for block in blocks() {
        let listed = ["README.md", "docs/migrating.md"].contains(&block.document.as_str())
            || block.is_in(&ELSEWHERE)
            || block.is_in(&PARTLY);
        let done = match (block.language.as_str(), listed) {
            ("sh", true) => check_names(&block.text),
            ("sh", false) => {
                ran += 1;
                check_names(&block.text).and_then(|()| run_commands(&block.text))
            }
            ("yaml", false) => check_settings(&block.text),
            ("json", _) => check_json(&block.text),
            ("yaml" | "nginx" | "haproxy", true) | ("text" | "python", _) => Ok(()),
            (other, _) => Err(format!("{other:?} is none of sh, yaml, json, text and python")),
        };
        wrong.extend(done.err().map(|error| format!("{}\n  {error}", block.name())));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(ran >= 25, "only {ran} blocks were run");
}

#[test]
fn exempted_code_blocks_exist_and_name_existing_tests() {
    let (blocks, sources) = (blocks(), sources());
    for entry in ELSEWHERE.iter().chain(&PARTLY) {
        let meant = blocks.iter().filter(|block| block.is(entry)).count();
        assert_eq!(meant, 1, "blocks of {} that begin with {:?}", entry.0, entry.1);
    }
    for (_, begins, test) in ELSEWHERE {
        let is_there = if test == CONTAINERS {
            fs::read_to_string(root().join(test)).unwrap().contains(&format!(" \"{begins}"))
        } else {
            sources.contains(&format!("fn {test}()"))
        };
        assert!(is_there, "there is no test {test} of {begins:?}");
    }
    let distinct: BTreeSet<_> = blocks.iter().map(Block::name).collect();
    assert!(distinct.len() >= 60, "{distinct:?}");
}
