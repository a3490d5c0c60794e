//! Whether Redis clients can tell a cluster from one server when its network fails.
//!
//! `make verify PARTS=faults` runs the campaign. It leaves out lost disks and wrong clocks, because the promises of the primary
//! need majorities that keep their data, and clocks within `max_clock_drift`.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use super::super::process::node::Node;
use super::super::process::one_server::{MAJORITY, connect, primary, wait_primary, wait_writable};
use super::super::process::redis::id;
use super::super::process::redis_client::Reply;
use super::super::process::redis_load::Load;
use super::super::process::ring;
use super::super::process::wait::{TIMEOUT, eventually, is};
use super::faults::{Cut, Harm, Step, schedule, suffer};
use super::lab::{Lab, NODES};
use crate::results::{self, from_env, say};
use crate::simulation::redis_checks::Promises;

/// Each node has its own address, so the port can stay the same after a restart.
const ARGS: [&str; 4] = ["--redis-port", "6379", "--anti-entropy-interval", "2s"];
/// Longer than a failover would take.
const ONE_WAY_CUT: Duration = Duration::from_secs(3);

/// The result of one run.
struct Outcome {
    seed: u64,
    quorum: &'static str,
    answered: usize,
    faults: usize,
    term: u64,
    broken: Vec<String>,
}

impl Outcome {
    fn line(&self) -> String {
        let Self { seed, quorum, answered, faults, term, broken } = self;
        let verdict = if broken.is_empty() { "all promises kept" } else { "BROKEN" };
        format!("| {seed} | {quorum} | {answered} | {faults} | {term} | {verdict} |")
    }

    fn objections(&self) -> impl Iterator<Item = String> {
        let Self { seed, quorum, broken, .. } = self;
        broken.iter().map(move |wrong| format!("LALLY_NET_SEED={seed}, quorums {quorum}: {wrong}"))
    }
}

fn lab() -> Lab {
    Lab::build().expect("network namespaces need root and iproute2")
}

/// Three nodes, of which the first is the primary.
fn three(lab: &Lab, args: &[&str]) -> Vec<Node> {
    let nodes: Vec<_> =
        (0..3).map(|node| lab.setup(node, &[&ARGS, args].concat()).start_ready()).collect();
    ring::wait_joined(&nodes);
    assert_eq!(wait_primary(&nodes).0, 0);
    nodes
}

fn cut_one_link(args: &[&str]) {
    let lab = lab();
    let nodes = three(&lab, args);
    let mut clients = [0, 2].map(|node| connect(&nodes[node]));
    lab.connect(|from, to| !matches!((from, to), (0, 2) | (2, 0)));
    // Only the write that is on its way when the link breaks may fail.
    let first = clients[1].call("SET probe 1");
    if first != Reply::text("OK") {
        first.refused("NOREPLICAS");
    }
    let mut lock = 0;
    let mut compete = || {
        for _ in 0..100 {
            lock += 1;
            let command = format!("SET lock{lock} mine NX");
            assert_eq!(clients[lock % 2].call(&command), Reply::text("OK"));
            assert_eq!(clients[1 - lock % 2].call(&command), Reply::Nothing);
        }
        assert_eq!(wait_primary(&nodes).0, 0);
    };
    compete();
    lab.connect(|_, _| true);
    compete();
    ring::wait_equal(&nodes);
}

#[test]
#[ignore = "needs root, iproute2 and faketime; run by make test-system"]
fn one_cut_link_creates_no_second_primary() {
    cut_one_link(&[]);
}

#[test]
#[ignore = "needs root, iproute2 and faketime; run by make test-system"]
fn majority_quorum_keeps_lock_exclusive_with_one_cut_link() {
    cut_one_link(&MAJORITY);
}

#[test]
#[ignore = "needs root, iproute2 and faketime; run by make test-system"]
fn network_partition_sums_integer_increments_and_last_float_wins() {
    let lab = lab();
    let nodes = three(&lab, &[]);
    let add = |node: &Node, amount: i64| {
        let mut client = connect(node);
        wait_writable(&mut client);
        for command in ["INCRBY integer N", "HINCRBY hash field N"] {
            assert_eq!(client.call(&command.replace(" N", &format!(" {amount}"))).number(), amount);
        }
        for command in ["INCRBYFLOAT float N", "ZINCRBY scores N member"] {
            let reply = client.call(&command.replace(" N", &format!(" {amount}")));
            assert_eq!(reply, Reply::Text(amount.to_string()));
        }
        client
    };
    assert_eq!(add(&nodes[0], 0).call("WAIT 2 0"), Reply::Number(2));

    lab.connect(|from, to| Cut::Isolate(2).reaches(from, to));
    eventually("the isolated node is its own primary", TIMEOUT, || {
        primary(&nodes[2]).and_then(|(primary, _)| is(primary == id(&nodes[2]), &primary))
    });
    add(&nodes[0], 3);
    add(&nodes[2], 4);
    lab.connect(|_, _| true);
    ring::wait_equal(&nodes);
    wait_primary(&nodes);
    for mut client in nodes.iter().map(connect) {
        let reads = ["GET integer", "HGET hash field", "GET float", "ZSCORE scores member"];
        assert_eq!(reads.map(|read| client.call(read)), ["7", "7", "4", "4"].map(Reply::text));
    }
}

#[test]
#[ignore = "a campaign that needs root, iproute2 and faketime; run by make verify PARTS=faults"]
fn promises_hold_for_redis_clients_under_network_faults() {
    let runs: u64 = from_env("LALLY_NET_RUNS").unwrap_or(1);
    let time = Duration::from_secs(from_env("LALLY_NET_SECONDS").unwrap_or(34));
    let first: u64 = from_env("LALLY_NET_SEED").unwrap_or_else(|| RandomState::new().hash_one(0));
    let mut outcomes = Vec::new();
    for seed in (0..runs).map(|run| first.wrapping_add(run)) {
        // With quorums of 1, every side of a network partition goes on.
        for (quorum, promises) in [("1", Promises::Recovery), ("majority", Promises::Acknowledged)]
        {
            say(&format!("LALLY_NET_SEED={seed}, quorums {quorum}"));
            let outcome = run_once(seed, time, quorum, promises);
            say(&outcome.line());
            outcome.objections().for_each(|objection| say(&objection));
            outcomes.push(outcome);
        }
    }
    results::keep("LALLY_NET_REDIS_RESULT", || report(&outcomes, time));
    let broken: Vec<_> = outcomes.iter().flat_map(Outcome::objections).collect();
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// Injects the faults that must be invisible with any quorum, then all faults for `time`, checking `promises`.
fn run_once(seed: u64, time: Duration, quorum: &'static str, promises: Promises) -> Outcome {
    let lab = lab();
    let mut nodes =
        lab.start(&[ARGS, ["--read-quorum", quorum, "--write-quorum", quorum]].concat());
    ring::wait_joined(&nodes);
    let (primary, _) = wait_primary(&nodes);
    let other = (primary + 1 + usize::try_from(seed % (NODES as u64 - 1)).unwrap()) % NODES;
    let one_way =
        |from, to| Step { cut: Some(Cut::OneWay(from, to)), harm: None, length: ONE_WAY_CUT };
    let rolling = Step { cut: None, harm: Some(Harm::Rolling), length: Duration::ZERO };
    let mild = vec![one_way(primary, other), one_way(other, primary), rolling];
    let storm = schedule(seed, time).into_iter().map(|step| {
        let harm = match step.harm {
            Some(Harm::Wipe(node)) => Some(Harm::Kill(node)),
            Some(Harm::Clock(node, _)) => Some(Harm::Pause(node)),
            harm => harm,
        };
        Step { harm, ..step }
    });

    let (load, start) = (Load::new(&nodes), Instant::now());
    let mut outcome = Outcome { seed, quorum, answered: 0, faults: 0, term: 0, broken: Vec::new() };
    for (steps, promises) in [(mild, Promises::OneServer), (storm.collect(), promises)] {
        outcome.faults += steps.len();
        load.during(seed, || {
            for step in steps {
                // Nodes may only stop while the others are in sync.
                if step.harm == Some(Harm::Rolling) {
                    ring::wait_joined(&nodes);
                    wait_primary(&nodes);
                }
                suffer(step, &lab, &mut nodes, start);
                nodes.iter().for_each(Node::wait_ready);
                load.wait_for_progress();
            }
        });
        ring::wait_joined(&nodes);
        ring::wait_equal(&nodes);
        outcome.term = wait_primary(&nodes).1;
        for node in &nodes {
            wait_writable(&mut connect(node));
        }
        let broken = load.check(promises).into_iter();
        outcome.broken.extend(broken.map(|wrong| format!("{promises:?}: {wrong}")));
    }
    Outcome { answered: load.answered(), ..outcome }
}

/// The result of a campaign, in Markdown.
fn report(outcomes: &[Outcome], time: Duration) -> String {
    let lines: Vec<_> = outcomes.iter().map(Outcome::line).collect();
    let objections: Vec<_> = outcomes.iter().flat_map(Outcome::objections).collect();
    let objections = if objections.is_empty() {
        String::new()
    } else {
        format!("\n## Objections\n\n```text\n{}\n```\n", objections.join("\n"))
    };
    format!(
        "# Faults with Redis clients, {}\n\nRevision {}, {}, {} cores, {NODES} nodes. Each run begins with \
         one-way cuts of a link and a rolling restart, in which clients must see one server. Then come {} s of \
         network partitions, pauses and kills. With `majority`, nothing that was acknowledged may be lost or \
         handed out twice. With quorums of 1, the cluster must recover.\n\n\
         | seed | quorums | requests answered | faults | last term | verdict |\n|---|---|---|---|---|---|\n\
         {}\n{objections}",
        results::date(),
        results::revision(),
        results::build(),
        results::cores(),
        time.as_secs(),
        lines.join("\n"),
    )
}
