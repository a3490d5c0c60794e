//! Checks how the cost of each command grows. It counts [steps](work), so the result does not depend on the machine.

use std::sync::Arc;

use lally_adapters::dash_store::DashStore;
use lally_adapters::memory::{
    ManualClock, MemoryLog, MemoryMetadata, MemoryNetwork, MemoryQuarantine, TrustingDetector,
};
use lally_domain::{Access, work};
use lally_domain::{Key, LocalData, NodeId, Start, Timestamp};
use lally_engine::{Node, NodeParts, NodeSettings, claim_identity};
use lally_ports::RequestOptions;
use lally_raft::RaftConsensus;

use crate::RedisExecutor;
use crate::table::command::{Command, Run};
use crate::table::table::COMMANDS;

use super::batch::{Batch, Caller};
use super::watched::Watched;

const CASES: &str = include_str!("../../../../benches/commands.txt");

const SMALL: usize = 300;
const LARGE: usize = 20 * SMALL;

/// The test cases: the expected complexity, the command, and the command that restores the data.
fn cases() -> impl Iterator<Item = (&'static str, &'static str, Option<&'static str>)> {
    CASES.lines().filter(|line| !line.starts_with('#')).map(|line| {
        let mut fields = line.split(" | ");
        (fields.next().unwrap(), fields.next().unwrap(), fields.next())
    })
}

/// A single node that is ready. Its clock stands still.
async fn empty_node() -> Node {
    let metadata_file = MemoryMetadata::default();
    let (metadata, last_phase) =
        claim_identity(&metadata_file, "costs", NodeId::new(1)).await.unwrap();
    let parts = NodeParts {
        store: Arc::new(DashStore::new()),
        log: Arc::new(MemoryLog::default()),
        transport: MemoryNetwork::new().transport("alone:1", "costs"),
        detector: Arc::new(TrustingDetector::new()),
        metadata: Arc::new(metadata_file),
        consensus: Arc::new(RaftConsensus::default()),
        quarantine: Arc::new(MemoryQuarantine::default()),
        clock: Arc::new(ManualClock::new(Timestamp::from_nanos(1_000_000_000_000))),
        hooks: Vec::new(),
    };
    let settings = NodeSettings::new("costs", "alone:1", "none");
    let start = Start::decide(last_phase, LocalData::All, false);
    let node = Node::new(parts, settings, &metadata, start);
    node.replay().await.unwrap();
    node.start();
    while node.client_api().readiness().is_err() {
        tokio::task::yield_now().await;
    }
    node
}

/// Runs commands as one pipeline. Returns the number of steps.
async fn run(node: &Node, commands: impl IntoIterator<Item = String>) -> u64 {
    let text = commands.into_iter().collect::<Vec<_>>().join("\n");
    let caller = Caller {
        db: 0,
        is_resp3: false,
        is_waiting: false,
        tracks: <_>::default(),
        access: Access::EVERYTHING,
    };
    let mut batch = Batch::new(RedisExecutor::default().0, caller, text.clone().into());
    let place = |word: &str| word.as_ptr().addr() - text.as_ptr().addr();
    for line in text.lines() {
        let words = line.split(' ').map(|word| place(word)..place(word) + word.len());
        match Command::find(line.split(' ').next().unwrap().as_bytes()).unwrap() {
            command if matches!(command.run, Run::Data(_)) => batch.push(command, words.collect()),
            // `EXEC` does what `WATCH` does.
            _ => {
                let seen = Watched { newest: <_>::default(), checksum: 0 };
                batch.watched = Some([(Key::new("h").unwrap(), seen)].into());
            }
        }
    }
    let (before, mut next) = (work::steps(), Some(batch));
    while let Some(batch) = next.map(Arc::new) {
        let answer =
            node.client_api().run(Arc::clone(&batch) as _, RequestOptions::default()).await;
        let reply = answer.unwrap().reply;
        let outcomes = &reply[reply.len() - batch.commands.len()..];
        next = batch.rest(outcomes);
        let done = outcomes.len() - next.as_ref().map_or(0, |rest| rest.commands.len());
        assert!(outcomes[..done].iter().all(|it| *it == 0), "{}", &text[..text.len().min(80)]);
    }
    work::steps() - before
}

/// Builds a node with the test data. Its collections have `size` members, after `removed` more were deleted.
async fn node(size: usize, removed: usize) -> Node {
    let node = empty_node().await;
    let all = |start: &str, form: &str, numbers: std::ops::Range<usize>| {
        let words = numbers.map(|number| filled(form, number)).collect::<Vec<_>>();
        format!("{start} {}", words.join(" "))
    };
    let forms = [
        ("HSET h", "m:# v"),
        ("SADD s", "m:#"),
        ("RPUSH l", "m:#"),
        ("ZADD z", "% m:#"),
        ("ZADD lex", "0 m:#"),
    ];
    run(&node, forms.map(|(start, form)| all(start, form, 0..size + removed))).await;
    run(
        &node,
        [
            all("MSET", "key:# v", 0..size),
            all("BITFIELD bits", "SET u1 %00 1", 1..size + 1),
            all("PFADD hll", "m:#", 0..size),
            all("HSET hx", "m:# v", 0..size),
            all(&format!("HEXPIRE hx 9000 FIELDS {size}"), "m:#", 0..size),
            all("SADD s10", "m:#", 0..10),
            all("ZADD z10", "% m:#", 0..10),
        ],
    )
    .await;
    let entries = (0..size).flat_map(|it| ["x", "y"].map(|key| format!("XADD {key} 1-{it} f v")));
    let groups =
        ["XGROUP CREATE x g 0", "XGROUP CREATE x new 0", "XREADGROUP GROUP g c STREAMS x >"];
    run(&node, (1..=removed).map(|it| format!("XADD x 0-{it} f v"))).await;
    run(&node, entries.chain(["XTRIM x MINID 1"].into_iter().chain(groups).map(str::to_owned)))
        .await;
    if removed > 0 {
        let removals = ["HDEL h", "SREM s", "ZREM z", "ZREM lex"]
            .map(|start| all(start, "m:#", size..size + removed));
        run(&node, removals.into_iter().chain([format!("RPOP l {removed}")])).await;
    }
    node
}

fn filled(form: &str, number: usize) -> String {
    form.replace('#', &format!("{number:08}"))
        .replace('%', &number.to_string())
        .replace('@', &work::steps().to_string())
}

/// Returns the average steps per command in a pipeline of `count` commands.
async fn steps(
    node: &Node,
    size: usize,
    count: usize,
    (command, restore): (&str, Option<&str>),
) -> u64 {
    let pipeline = |form: &str| {
        let form = form.replace("{N}", &size.to_string());
        (0..count).map(move |place| filled(&form, (size / 2 + place * 7) % size))
    };
    let steps = run(node, pipeline(command)).await;
    if let Some(restore) = restore {
        run(node, pipeline(restore)).await;
    }
    steps / count as u64
}

#[test]
fn every_data_command_has_cost_case() {
    let is_on_data =
        |command: &&Command| matches!(command.run, Run::Data(_)) && !command.is_scripting();
    for command in COMMANDS
        .iter()
        .filter(is_on_data)
        .filter(|it| !["ping", "echo", "time", "publish", "spublish"].contains(&it.name))
        // Its argument is binary. `make verify PARTS=migration` measures the same code.
        .filter(|it| !it.name.starts_with("restore"))
    {
        let has_case = cases()
            .any(|(_, case, _)| case.split(' ').next().unwrap().eq_ignore_ascii_case(command.name));
        assert!(has_case, "benches/commands.txt lacks {}", command.name);
    }
}

#[tokio::test]
async fn no_command_costs_more_than_documented() {
    let (small, large, churned) =
        (node(SMALL, 0).await, node(LARGE, 0).await, node(SMALL, LARGE).await);
    let mut wrong = Vec::new();
    for (growth, command, restore) in cases() {
        let (case, is_linear) = ((command, restore), growth != "1");
        let count = if is_linear { 1 } else { 8 };
        let base = steps(&small, SMALL, count, case).await + 30;
        let factor = if is_linear { 2 * (LARGE / SMALL) as u64 } else { 2 };
        let mut check = |what: &str, steps: u64, max: u64| {
            wrong.extend(
                (steps > max).then(|| format!("{command}, {what}: {steps} steps, more than {max}")),
            );
        };
        check("20 times the data", steps(&large, LARGE, count, case).await, factor * base);
        check("after many removals", steps(&churned, SMALL, count, case).await, 3 * base);
        if !is_linear {
            check("in a long pipeline", steps(&large, LARGE, 128, case).await, 4 * base);
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
