//! Hashes, sets, counters and conditional writes, through several nodes at the same time.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::client::{Client, JSON, Reply};
use super::node::{Node, Setup};
use super::ring;
use super::wait::{TIMEOUT, eventually, is};
use crate::results;

/// How many clients per node increment concurrently.
const CLIENTS: usize = 16;

fn number(reply: &Reply) -> u64 {
    reply.value().unwrap().parse().unwrap()
}

fn increment(client: &mut Client, key: &str) -> Reply {
    client.call("POST", "/increment", &json!({ "key": key }))
}

/// Runs `call` concurrently with one client for each of `nodes`, and returns the results.
fn at_once<T: Send>(nodes: &[&Node], call: impl Fn(Client) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let call = &call;
        let running = nodes.iter().map(|node| scope.spawn(move || call(node.client())));
        running.collect::<Vec<_>>().into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

#[test]
fn concurrent_increments_return_unique_numbers_across_nodes() {
    let nodes = ring::start(3, &[]);
    let clients: Vec<_> = nodes.iter().cycle().take(12).collect();
    let numbers = at_once(&clients, |mut client| {
        (0..100).map(|_| number(&increment(&mut client, "n"))).collect::<Vec<_>>()
    });
    assert!(numbers.iter().all(|of_one| of_one.is_sorted()), "a client saw a smaller number");
    let all: BTreeSet<u64> = numbers.into_iter().flatten().collect();
    assert!(all.into_iter().eq(1..=1_200));
    ring::wait_equal(&nodes);
    for node in &nodes {
        assert_eq!(node.client().get("n").value(), Some("1200".into()));
    }
}

#[test]
fn concurrent_if_absent_writes_have_one_winner() {
    let nodes = ring::start(3, &[]);
    let clients: Vec<_> = nodes.iter().cycle().take(6).collect();
    for round in 0..100 {
        let body = json!({ "key": format!("name-{round}"), "value": "mine", "if_absent": true });
        let replies = at_once(&clients, |mut client| client.call("POST", "/add", &body));
        let (won, lost): (Vec<_>, Vec<_>) = replies.iter().partition(|reply| reply.status == 200);
        assert_eq!((won.len(), won[0].verdict().as_str()), (1, "success"), "{replies:?}");
        for reply in lost {
            reply.failed(412, "condition_failed");
        }
    }
}

#[test]
fn rate_limiter_counts_every_request_and_resets_after_window() {
    let nodes = ring::start(3, &[]);
    let clients: Vec<_> = nodes.iter().cycle().take(9).collect();
    let body = json!({ "operations": [
        { "increment": { "key": "rate" } },
        { "expire": { "key": "rate", "ttl_ms": 5_000, "if": "no_expiry" } },
    ] });
    let window = Instant::now();
    let replies = at_once(&clients, |mut client| {
        (0..5).map(|_| client.call("POST", "/batch", &body).succeeded().json()).collect::<Vec<_>>()
    });
    if window.elapsed() < Duration::from_secs(4) {
        let results: Vec<_> = replies.iter().flatten().map(|answer| &answer["results"]).collect();
        let numbers = results.iter().map(|result| result[0]["value"].as_str().unwrap().parse());
        let numbers: BTreeSet<u32> = numbers.map(Result::unwrap).collect();
        assert!(numbers.into_iter().eq(1..=45));
        let ends: BTreeSet<_> =
            results.iter().map(|result| result[1]["expires"].as_str()).collect();
        assert_eq!(ends.len(), 1, "{ends:?}");
    }
    eventually("the window has ended", TIMEOUT, || {
        let left = nodes[1].client().get("rate").value();
        is(left.is_none(), format!("{left:?}"))
    });
    let again = nodes[2].client().call("POST", "/batch", &body).succeeded().json();
    assert_eq!(again["results"][0]["value"], "1");
}

/// Runs 20,000 increments, or as many as `LALLY_TEST_INCREMENTS` says.
#[test]
#[ignore = "a campaign; run by make verify PARTS=increments"]
fn no_increment_is_lost_while_nodes_are_killed() {
    let expected = results::from_env("LALLY_TEST_INCREMENTS").unwrap_or(20_000_u64);
    let mut nodes = ring::start(3, &[]);
    let (started, acknowledged, unknown) =
        (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let (has_ended, began) = (AtomicBool::new(false), Instant::now());
    let body = json!({ "key": "n" }).to_string();
    let count = |mut client: Client| {
        while started.fetch_add(1, Ordering::Relaxed) < expected {
            loop {
                let reply = client.try_send("POST", "/increment", &[JSON], body.as_bytes());
                let is_done = match &reply {
                    Ok(reply) if reply.status == 200 && reply.verdict() == "success" => Some(true),
                    // It was refused, and may be tried again.
                    Ok(reply) if reply.status == 503 => None,
                    // The node was not listening.
                    Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => None,
                    _ => Some(false),
                };
                match is_done {
                    Some(true) => acknowledged.fetch_add(1, Ordering::Relaxed),
                    Some(false) => unknown.fetch_add(1, Ordering::Relaxed),
                    None => {
                        thread::sleep(Duration::from_millis(20));
                        continue;
                    }
                };
                break;
            }
        }
    };
    let kills = thread::scope(|scope| {
        let count = &count;
        let clients = nodes.iter().flat_map(|node| (0..CLIENTS).map(|_| node.client()));
        let running: Vec<_> = clients.map(|client| scope.spawn(move || count(client))).collect();
        let killing = scope.spawn(|| {
            let mut kills = 0;
            while !has_ended.load(Ordering::Relaxed) {
                thread::sleep(Duration::from_millis(1_500));
                let victim = &mut nodes[kills % 3];
                victim.kill9();
                victim.restart();
                kills += 1;
                ring::wait_joined(&nodes);
            }
            kills
        });
        for client in running {
            client.join().unwrap();
        }
        has_ended.store(true, Ordering::Relaxed);
        killing.join().unwrap()
    });
    let took = began.elapsed();
    ring::wait_equal(&nodes);
    let (acknowledged, unknown) = (acknowledged.into_inner(), unknown.into_inner());
    let counted = number(&nodes[0].client().get("n"));
    let said = format!(
        "{expected} increments of one key through three nodes, one of which was killed with SIGKILL {kills} times, \
         in {:.0} s ({}): {acknowledged} were acknowledged, {unknown} had no clear answer, {counted} were counted",
        took.as_secs_f64(),
        results::build()
    );
    eprintln!("{said}");
    results::keep("LALLY_INCREMENTS_RESULT", || {
        let (date, revision, cores) = (results::date(), results::revision(), results::cores());
        format!("# Increments\n\n{date}, {revision}, {cores} cores.\n\n{said}.\n")
    });
    assert!(kills > 0 && (acknowledged..=acknowledged + unknown).contains(&counted), "{said}");
}

#[test]
fn large_hash_is_paged_to_fit_message_size() {
    let nodes = ring::start(2, &[]);
    let value = "v".repeat(100_000);
    for number in 0..30 {
        let body = json!({ "key": "map", "member": format!("{number:02}"), "value": value });
        nodes[0].client().call("POST", "/add", &body).succeeded();
    }
    let (mut found, mut after) = (Vec::new(), None);
    loop {
        let mut body = json!({ "key": "map", "quorum": "all" });
        if let Some(after) = after {
            body["after"] = after;
        }
        let reply = nodes[1].client().call("POST", "/members", &body).succeeded();
        assert!(reply.body.len() < 2_000_000, "{}", reply.body.len());
        let mut page = reply.json();
        let members = page["members"].as_array().unwrap().iter();
        found.extend(members.map(|member| member["member"].as_str().unwrap().to_owned()));
        after = Some(page["next"].take());
        if after == Some(Value::Null) {
            break;
        }
    }
    assert!(found.into_iter().eq((0..30).map(|number| format!("{number:02}"))));
}

#[test]
fn batch_orders_operations_on_key_and_its_members() {
    let node = Setup::new().start_ready();
    let old = json!({ "add": { "key": "k", "member": "old" } });
    for _ in 0..50 {
        let batch = json!({ "operations": [
            old, { "remove": { "key": "k" } }, { "add": { "key": "k", "member": "new" } },
            { "expire": { "key": "k", "ttl_ms": 60_000 } },
        ] });
        node.client().call("POST", "/batch", &batch).succeeded();
        let set = node.client().call("POST", "/members", &json!({ "key": "k" })).json();
        let names: Vec<_> =
            set["members"].as_array().unwrap().iter().map(|m| &m["member"]).collect();
        assert_eq!((names, set["expires"].is_string()), (vec![&json!("new")], true), "{set}");
    }
}

#[test]
fn cli_edits_exports_and_imports_hashes_sets_and_counters() {
    let (node, other) = (Setup::new().start_ready(), Setup::new().start_ready());
    let setup = Setup::new();
    let addr = node.http().to_string();
    let run = |args: &[&str]| {
        let done = setup.run_command([args, &["--addr", &addr]].concat());
        (done.code.unwrap(), done.stdout, done.stderr)
    };
    for (args, code, stdout) in [
        (&["add", "map", "Ada", "--member", "name"][..], 0, "stored at"),
        (&["add", "map", "London", "--member", "city"], 0, "stored at"),
        (&["add", "set", "--member", "ada"], 0, "stored at"),
        (&["add", "set", "--member", "ada", "--if-absent"], 1, ""),
        (&["get", "map", "--member", "name"], 0, "Ada"),
        (&["get", "set", "--member", "ada"], 0, ""),
        (&["get", "set", "--member", "eve"], 3, ""),
        (&["members", "map"], 0, "city\tLondon\nname\tAda\n"),
        (&["members", "map", "--json"], 0, "{\"member\":\"city\",\"value\":\"London\"}\n"),
        (&["members", "none"], 3, ""),
        (&["increment", "n"], 0, "1\n"),
        (&["increment", "n", "-5"], 0, "-4\n"),
        (&["increment", "map", "--member", "name"], 1, ""),
        (&["expire", "set", "1h"], 0, "expires at"),
        (&["remove", "map", "--member", "city"], 0, "removed"),
        (&["remove", "map", "--member", "city"], 3, ""),
    ] {
        let (ended, shown, error) = run(args);
        assert!(ended == code && shown.starts_with(stdout), "{args:?}: {ended} {shown} {error}");
    }
    let (_, exported, _) = run(&["export"]);
    assert_eq!(exported.lines().count(), 4, "{exported}");
    fs::write(setup.dir().join("all.jsonl"), &exported).unwrap();
    let there = other.http().to_string();
    let imported = setup.run_command(["import", "all.jsonl", "--addr", &there]);
    assert_eq!(imported.code, Some(0), "{}", imported.stderr);
    let again = setup.run_command(["export", "--addr", &there]).stdout;
    let sorted = |text: &str| {
        // Expiry times differ slightly, so they are cut off.
        let mut lines: Vec<_> = text
            .lines()
            .map(|line| line.split(",\"exp").next().unwrap())
            .map(str::to_owned)
            .collect();
        lines.sort_unstable();
        lines
    };
    assert_eq!(sorted(&again), sorted(&exported));
}

#[test]
fn import_does_not_resurrect_expired_hash() {
    let (node, setup) = (Setup::new().start_ready(), Setup::new());
    let run = |args: &[&str]| {
        let done = setup.run_command([args, &["--addr", &node.http().to_string()]].concat());
        assert_eq!(done.code, Some(0), "{}", done.stderr);
        done.stdout
    };
    run(&["add", "renewed", "old", "--member", "user"]);
    run(&["expire", "renewed", "1h"]);
    let exported = run(&["export"]).replace(r#""expires":"20"#, r#""expires":"19"#);
    let by_hand = r#"{"key":"ended","member":"user","value":"old"}
        {"key":"ended","expires":"2020-01-01T00:00:00Z"}"#;
    fs::write(setup.dir().join("all.jsonl"), exported + by_hand).unwrap();
    run(&["add", "renewed", "new", "--member", "user"]);
    assert!(run(&["import", "all.jsonl"]).contains("2 lines skipped"));
    eventually("the imported map has expired", TIMEOUT, || {
        let keys = run(&["keys"]);
        is(keys == "renewed\n", keys)
    });
    assert_eq!(run(&["members", "renewed"]), "user\tnew\n");
}
