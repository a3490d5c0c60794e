//! Runs the files in `tests/scripts`, which test what Redis commands mean. The node runs in this process, on the
//! memory adapters.
//!
//! A script reads like a session of `redis-cli`:
//!
//! ```text
//! # A comment.
//! == A title starts a new node
//! > SET key "two words"
//! OK
//! worker> BLPOP jobs 0
//! > RPUSH jobs $(x*100)
//! (integer) 1
//! worker>
//! ["jobs", "xxx..."]
//! ```
//!
//! - The name before `>` selects a connection. Each line below a command is one expected reply, in which `...` matches
//!   any text. Commands without a reply between them are sent as one pipeline. A prompt without a command only reads.
//! - An indented line continues the command after a newline. `\xNN` is an ASCII character.
//! - `$(TEXT*N)` repeats `TEXT`, with a counter from 0 in the place of `#`.
//! - `@retry` repeats the next command until its reply matches.
//! - `@redis_max_value_bytes N` changes that setting. It must come before the first command of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;

use lally::adapters::clock::SystemClock;
use lally::adapters::dash_store::DashStore;
use lally::adapters::http::{ClientOptions, LiveOptions, Shutdown};
use lally::adapters::memory::{MemoryLog, MemoryMetadata, MemoryNetwork, MemoryQuarantine};
use lally::adapters::raft::RaftConsensus;
use lally::adapters::resp::{self, Listeners, RedisExecutor, RedisSecurity};
use lally::adapters::swim::{Swim, SwimOptions};
use lally::app::{Node, NodeParts, NodeSettings, claim_identity};
use lally::domain::{LocalData, NodeId, Start};
use tokio::runtime::Builder;

use crate::process::documents::{files, root};
use crate::process::redis_client::{Redis, Reply, encode};
use crate::process::wait::{TIMEOUT, eventually, is};

/// Declares one test for each script.
macro_rules! scripts {
    ($($name:ident),*) => {
        const SCRIPTS: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            fn $name() {
                run_script(stringify!($name));
            }
        )*
    };
}

scripts!(expiry, limits, lists, lua, lua_sandbox, streams, strings, transactions);

#[test]
fn every_script_has_a_test() {
    let paths = files(&root().join("tests/scripts"), "txt", true);
    let names: BTreeSet<_> = paths.iter().filter_map(|it| it.file_stem()?.to_str()).collect();
    assert_eq!(names, SCRIPTS.iter().copied().collect(), "see scripts! in {}", file!());
}

/// The part of a script that runs on one node.
struct Section {
    place: String,
    settings: NodeSettings,
    steps: Vec<Step>,
}

/// Commands that one connection sends together, and the replies that it then reads.
#[derive(Default)]
struct Step {
    connection: String,
    commands: Vec<String>,
    replies: Vec<Expected>,
    retries: bool,
}

struct Expected {
    /// `FILE:LINE`.
    place: String,
    pattern: String,
}

fn run_script(name: &str) {
    for section in parse(&format!("tests/scripts/{name}.txt")) {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (node, addr) = runtime.block_on(start_node(section.settings));
        eventually("the node is ready", TIMEOUT, || {
            is(node.client_api().readiness().is_ok(), &section.place)
        });
        let mut clients = BTreeMap::new();
        for step in &section.steps {
            let client = clients.entry(&step.connection).or_insert_with(|| Redis::connect(addr));
            if step.retries {
                eventually("the reply matches", TIMEOUT, || run_step(step, client));
            } else if let Err(mismatch) = run_step(step, client) {
                panic!("{mismatch}");
            }
        }
        for (name, client) in &mut clients {
            let reply = render(&client.call("PING"));
            let is_pong = reply == "PONG" || reply == r#"["pong", ""]"#;
            assert!(is_pong, "{}: {name}> has an unread reply: {reply}", section.place);
        }
    }
}

fn run_step(step: &Step, client: &mut Redis) -> Result<(), String> {
    let encoded = step.commands.iter().map(|command| {
        encode(&split_words(&expand(command)).iter().map(String::as_str).collect::<Vec<_>>())
    });
    client.send_bytes(encoded.collect::<String>().as_bytes()).unwrap();
    step.replies.iter().try_for_each(|Expected { place, pattern }| {
        let reply = render(&client.read().map_err(|error| format!("{place}: no reply: {error}"))?);
        is(matches(pattern, &reply), format!("{place}\nexpected: {pattern}\n     got: {reply}"))
    })
}

fn parse(path: &str) -> Vec<Section> {
    let (mut sections, mut retries) = (Vec::new(), false);
    for (number, line) in (1..).zip(fs::read_to_string(root().join(path)).unwrap().lines()) {
        let place = format!("{path}:{number}");
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if line.starts_with("== ") {
            let settings = NodeSettings::new("scripts", "alone:1", "none");
            sections.push(Section { place, settings, steps: Vec::new() });
            continue;
        }
        let Some(Section { settings, steps, .. }) = sections.last_mut() else {
            panic!("{place}: a title must come first")
        };
        let prompt = line.split_once('>').filter(|(name, _)| name.chars().all(char::is_lowercase));
        if line == "@retry" {
            retries = true;
        } else if let Some(bytes) = line.strip_prefix("@redis_max_value_bytes ") {
            settings.redis_max_value_bytes = bytes.parse().expect(&place);
        } else if let Some((name, command)) = prompt {
            if !steps.last().is_some_and(|it| it.connection == name && it.replies.is_empty()) {
                steps.push(Step { connection: name.to_owned(), retries, ..Step::default() });
                retries = false;
            }
            let command = command.strip_prefix(' ').map(str::to_owned);
            steps.last_mut().unwrap().commands.extend(command);
        } else if line.starts_with(' ') {
            let command = steps.last_mut().and_then(|it| it.commands.last_mut()).expect(&place);
            command.extend(["\n", line]);
        } else {
            let step = steps.last_mut().expect(&place);
            step.replies.push(Expected { place, pattern: line.to_owned() });
        }
    }
    sections
}

/// Replaces each `$(TEXT*N)`.
fn expand(command: &str) -> String {
    let Some((before, rest)) = command.split_once("$(") else { return command.to_owned() };
    let (repetition, after) = rest.split_once(')').unwrap();
    let (text, count) = repetition.rsplit_once('*').unwrap();
    let copies = (0..count.parse().unwrap()).map(|it: usize| text.replace('#', &it.to_string()));
    [before, &copies.collect::<String>(), &expand(after)].concat()
}

/// Splits at spaces outside double quotes, and replaces each `\xNN`.
fn split_words(command: &str) -> Vec<String> {
    let unescape = |word: &str| {
        let mut parts = word.split("\\x");
        let mut text = parts.next().unwrap().to_owned();
        for part in parts {
            text.push(u8::from_str_radix(&part[..2], 16).unwrap().into());
            text.push_str(&part[2..]);
        }
        text
    };
    let parts = command.split('"').zip([false, true].into_iter().cycle());
    let words =
        parts.flat_map(
            |(part, is_quoted)| {
                if is_quoted { vec![part] } else { part.split_whitespace().collect() }
            },
        );
    words.map(unescape).collect()
}

/// Formats a reply as `redis-cli` does, but on one line.
fn render(reply: &Reply) -> String {
    match reply {
        Reply::Text(text) if ["OK", "QUEUED", "PONG"].contains(&text.as_str()) => text.clone(),
        Reply::Text(text) => format!("\"{text}\""),
        Reply::Error(text) => format!("(error) {text}"),
        Reply::Number(number) => format!("(integer) {number}"),
        Reply::Nothing => "(nil)".to_owned(),
        Reply::List(all) => format!("[{}]", all.iter().map(render).collect::<Vec<_>>().join(", ")),
    }
}

/// Whether `text` equals `pattern`, in which `...` stands for any text.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once("...") else { return pattern == text };
    text.strip_prefix(start).is_some_and(|rest| {
        (0..=rest.len()).filter_map(|at| rest.get(at..)).any(|rest| matches(pattern, rest))
    })
}

/// Starts a single node and its Redis server. Both stop with the runtime.
async fn start_node(settings: NodeSettings) -> (Node, SocketAddr) {
    let (cluster, metadata_file) = (&settings.cluster, MemoryMetadata::default());
    let identity = claim_identity(&metadata_file, cluster, NodeId::new(1)).await;
    let (metadata, last_phase) = identity.unwrap();
    let start = Start::decide(last_phase, LocalData::All, false);
    let transport = MemoryNetwork::new().transport(&settings.grpc_addr, cluster);
    let me = Node::first_record(&metadata, start, &settings);
    let detector = Swim::start(&SwimOptions::new(me, cluster, 1), Arc::clone(&transport) as _);
    let parts = NodeParts {
        store: Arc::new(DashStore::new()),
        log: Arc::new(MemoryLog::default()),
        transport,
        detector,
        metadata: Arc::new(metadata_file),
        consensus: Arc::new(RaftConsensus::default()),
        quarantine: Arc::new(MemoryQuarantine::default()),
        clock: Arc::new(SystemClock),
        hooks: Vec::new(),
    };
    let node = Node::new(parts, settings, &metadata, start);
    let options = LiveOptions::from(ClientOptions::default());
    let executor = RedisExecutor::new(&options, 1);
    node.set_executor(Arc::new(executor.clone()));
    node.replay().await.unwrap();
    node.start();

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let addr = listener.local_addr().unwrap();
    let listeners = Listeners { tcp: Some(listener), cluster: None, unix: None };
    let (security, shutdown) = (RedisSecurity::default(), Shutdown::default());
    #[expect(clippy::disallowed_methods, reason = "the server ends with the runtime of the test")]
    tokio::spawn(resp::serve(listeners, node.client_api(), executor, options, security, shutdown));
    (node, addr)
}
