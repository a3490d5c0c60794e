//! Runs clients under network faults, lets the cluster heal, then checks all promises. Also holds the tests.
//!
//! `make verify PARTS=faults` makes one short run; with `SIZE=full` it makes many long ones and writes
//! their results below `docs/results`. The seed is printed; `LALLY_NET_SEED` repeats its schedule and
//! what each client does, though not the times at which packets pass: those are the machine's.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use super::super::process::client::Client;
use super::super::process::node::Node;
use super::super::process::wait::{is, look_until};
use super::checkers::{check, slowest};
use super::counting::{count, wrong_counts};
use super::faults::{schedule, suffer};
use super::history::{Held, History};
use super::lab::{Lab, NODES};
use super::workload::{CLIENTS_PER_NODE, TIMEOUT, Worker};
use crate::results::{self, from_env, say};

const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
const ARGS: [&str; 4] = ["--request-timeout", "500ms", "--anti-entropy-interval", "2s"];
/// The time allowed from the last fault until all nodes have converged.
const HEALING: Duration = Duration::from_secs(60);
/// Requests sent before the first answer is read, when collecting what a node holds.
const AHEAD: usize = 64;
/// The fixed seed of a single run, so that its schedule is always the same. Campaigns use random seeds.
const KNOWN_SEED: u64 = 17;
/// How many violations are shown per promise.
const SHOWN: usize = 5;

/// The result of one run.
struct Outcome {
    seed: u64,
    history: History,
    /// From the last fault until all nodes were equal.
    healing: Duration,
    /// The promises that were broken, each with its violations.
    broken: Vec<(&'static str, Vec<String>)>,
}

#[test]
#[ignore = "a campaign that needs root and iproute2; run by make verify PARTS=faults"]
fn promises_hold_for_http_clients_under_network_faults() {
    let runs: u64 = from_env("LALLY_NET_RUNS").unwrap_or(1);
    let time = Duration::from_secs(from_env("LALLY_NET_SECONDS").unwrap_or(34));
    let drawn = || if runs == 1 { KNOWN_SEED } else { RandomState::new().hash_one(0) };
    let seed: u64 = from_env("LALLY_NET_SEED").unwrap_or_else(drawn);
    let mut outcomes = Vec::new();
    for run in 0..runs {
        let lab = Lab::build().expect("network namespaces need root and iproute2");
        let outcome = run_once(seed.wrapping_add(run), time, &lab);
        say(&outcome.line());
        outcomes.push(outcome);
    }
    results::keep("LALLY_NET_RESULT", || report(&outcomes, time));
    let broken: Vec<_> = outcomes.iter().flat_map(Outcome::objections).collect();
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

fn run_once(seed: u64, time: Duration, lab: &Lab) -> Outcome {
    say(&format!("LALLY_NET_SEED={seed}"));
    let mut nodes = lab.start(&ARGS);
    let addresses: Vec<_> = nodes.iter().map(Node::http).collect();
    let (start, stop) = (Instant::now(), AtomicBool::new(false));
    let mut history = History::default();
    let counted = thread::scope(|scope| {
        let stop = &stop;
        let counting: Vec<_> = addresses
            .iter()
            .map(|addr| Client::with_timeout(*addr, TIMEOUT))
            .map(|client| scope.spawn(move || count(client, stop)))
            .collect();
        let clients: Vec<_> = (0..NODES * CLIENTS_PER_NODE)
            .map(|process| {
                let node = process % NODES;
                let worker = Worker::new(process, node, addresses[node], seed);
                scope.spawn(move || worker.run(start, stop))
            })
            .collect();
        // A fault that cannot be done panics: the clients must not run on for ever.
        let stop = StopOnDrop(stop);
        for step in schedule(seed, time) {
            history.troubles.push(suffer(step, lab, &mut nodes, start));
        }
        drop(stop);
        for client in clients {
            history.operations.extend(client.join().unwrap());
        }
        counting.into_iter().map(|client| client.join().unwrap()).collect::<Vec<_>>()
    });
    history.operations.sort_by_key(|operation| operation.began);
    let last = Instant::now();
    let healed = look_until(HEALING, || all_equal(&nodes));
    let healing = last.elapsed();
    let keys: BTreeSet<_> = history.operations.iter().map(|o| o.key.clone()).collect();
    history.held = nodes.iter().map(|node| held(node, &keys)).collect();
    let path = history_path(seed);
    history.save(&path).unwrap();
    let mut broken: Vec<_> = check(&history, REQUEST_TIMEOUT)
        .into_iter()
        .filter(|(_, objections)| !objections.is_empty())
        .collect();
    if let Err(seen) = healed {
        broken.push(("after faults end all nodes become equal by themselves", vec![seen]));
    }
    let wrong = wrong_counts(&nodes, &counted);
    if !wrong.is_empty() {
        broken.push(("no acknowledged increment is missing or counts twice", wrong));
    }
    if !broken.is_empty() {
        for (i, node) in nodes.iter().enumerate() {
            fs::write(path.with_extension(format!("node{i}.log")), node.log()).unwrap();
        }
    }
    Outcome { seed, history, healing, broken }
}

struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Succeeds if all nodes are ready, see each other as alive and in sync, and have the same digest.
fn all_equal(nodes: &[Node]) -> Result<(), String> {
    let mut digests = BTreeSet::new();
    for node in nodes {
        node.readiness()?;
        let cluster = node.cluster();
        let peers = cluster["members"].as_array().unwrap();
        let present = peers.iter().filter(|peer| peer["state"] != "left");
        let good = present.filter(|m| m["state"] == "alive" && m["in_sync"] == true).count();
        let left = peers.iter().filter(|peer| peer["state"] == "left").count();
        is(good == NODES - 1 && good + left == peers.len(), &cluster)?;
        digests.insert(cluster["digest"].to_string());
    }
    is(digests.len() == 1, format!("{digests:?}"))
}

/// The digest of a node, and its own copy of every key.
fn held(node: &Node, keys: &BTreeSet<String>) -> Held {
    let mut held = Held { digest: node.holdings().digest, ..Held::default() };
    let mut client = node.client();
    let keys: Vec<_> = keys.iter().collect();
    for batch in keys.chunks(AHEAD) {
        let bodies: Vec<_> = batch.iter().map(|key| json!({ "key": key, "quorum": 1 })).collect();
        for (key, reply) in batch.iter().zip(client.pipeline("/get", &bodies)) {
            let kept = reply.value().map(|value| (value, reply.timestamp()));
            held.keys.insert((*key).clone(), kept);
        }
    }
    held
}

impl Outcome {
    fn line(&self) -> String {
        let operations = &self.history.operations;
        let ok = operations.iter().filter(|o| o.succeeded()).count();
        let failed = operations.iter().filter(|o| o.failed()).count();
        let verdict = if self.broken.is_empty() { "all promises kept" } else { "BROKEN" };
        format!(
            "| {} | {} | {ok} | {failed} | {} | {} | {} | {} | {verdict} |",
            self.seed,
            operations.len(),
            operations.len() - ok - failed,
            self.history.troubles.len(),
            slowest(&self.history).as_millis(),
            self.healing.as_millis(),
        )
    }

    fn objections(&self) -> Vec<String> {
        let history = history_path(self.seed);
        self.broken
            .iter()
            .map(|(promise, objections)| {
                let shown: Vec<_> = objections.iter().take(SHOWN).map(String::as_str).collect();
                format!(
                    "LALLY_NET_SEED={}: NOT: {promise} ({} objections, {}):\n  {}",
                    self.seed,
                    objections.len(),
                    history.display(),
                    shown.join("\n  ")
                )
            })
            .collect()
    }
}

/// The result of a campaign, in Markdown.
fn report(outcomes: &[Outcome], time: Duration) -> String {
    let date = results::date();
    let total: usize = outcomes.iter().map(|o| o.history.operations.len()).sum();
    let broken = outcomes.iter().filter(|o| !o.broken.is_empty()).count();
    let mut out = format!(
        "# Faults, {date}\n\nRevision {}, {}, {} cores. {} runs of {} s of faults with {NODES} \
         nodes and {} clients: {total} operations, {broken} runs with a broken promise. What is done \
         and what is checked: [docs/testing.md](../testing.md#a-failing-network).\n\n\
         | seed | operations | ok | refused | unknown | faults | slowest answer (ms) | equal after (ms) \
         | verdict |\n|---|---|---|---|---|---|---|---|---|\n",
        results::revision(),
        results::build(),
        results::cores(),
        outcomes.len(),
        time.as_secs(),
        NODES * CLIENTS_PER_NODE,
    );
    for outcome in outcomes {
        writeln!(out, "{}", outcome.line()).unwrap();
    }
    let objections: Vec<_> = outcomes.iter().flat_map(Outcome::objections).collect();
    if !objections.is_empty() {
        write!(out, "\n## Objections\n\n```text\n{}\n```\n", objections.join("\n")).unwrap();
    }
    out
}

fn history_path(seed: u64) -> PathBuf {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/histories");
    dir.join(format!("{seed}.jsonl"))
}

#[test]
#[ignore = "needs root, iproute2 and faketime; run by make test-system"]
fn lab_cuts_link_one_way_and_heals_it() {
    let lab = Lab::build().expect("network namespaces need root and iproute2");
    let mut nodes = vec![lab.setup(0, &ARGS).start_ready()];
    nodes.push(lab.setup(1, &ARGS).start_ready());
    let write = |node: &Node| node.client().add_to("k", "v", 2).verdict();
    assert_eq!((write(&nodes[0]), write(&nodes[1])), ("success".into(), "success".into()));
    lab.connect(|from, to| (from, to) != (0, 1));
    // Requests pass in one direction only, and answers need the other one.
    assert_eq!((write(&nodes[0]), write(&nodes[1])), ("partial".into(), "partial".into()));
    lab.connect(|_, _| true);
    let healed = look_until(HEALING, || is(write(&nodes[0]) == "success", "partial"));
    assert_eq!(healed, Ok(()));
}
