//! Caches, queues and sliding windows remove as much as they add, and run in constant memory. `benches/churn.py` runs them for
//! longer.

use std::iter::once;

use super::node::{Node, Setup};
use super::redis::{REDIS, address};
use super::redis_client::{Redis, Reply};
use super::ring;
use super::wait::{TIMEOUT, eventually, is};

const LIMIT: u64 = 1 << 20;
const SMALL: [&str; 4] = [REDIS[0], REDIS[1], "--max-memory", "1MiB"];

fn connect(node: &Node) -> Redis {
    Redis::connect(address(node))
}

fn start(size: usize, args: &[&str]) -> Vec<Node> {
    ring::start(size, &[&SMALL, args].concat())
}

/// Sends commands in short pipelines, through each node in turn. None may fail. Returns the replies.
fn run(nodes: &[Node], commands: impl IntoIterator<Item = String>) -> Vec<Reply> {
    let mut clients: Vec<_> = nodes.iter().map(connect).collect();
    let (commands, mut replies) = (Vec::from_iter(commands), Vec::new());
    for (number, pipeline) in commands.chunks(50).enumerate() {
        let client = &mut clients[number % nodes.len()];
        client.send_bytes((pipeline.join("\r\n") + "\r\n").as_bytes()).unwrap();
        for command in pipeline {
            let reply = client.read().unwrap();
            assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
            replies.push(reply);
        }
    }
    replies
}

/// A number from `INFO`.
fn info(node: &Node, name: &str) -> u64 {
    let Reply::Text(text) = connect(node).call("INFO") else { panic!("no text") };
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).unwrap()
}

/// A 200-byte name, so that each tombstone takes about 300 bytes.
fn long(number: usize) -> String {
    format!("{number:0>200}")
}

fn expiring_keys(size: usize) {
    let nodes = start(size, &[]);
    // Even the tombstones of these keys exceed the limit. The pauses keep the number of live keys low.
    for round in 0..5 {
        run(&nodes, (0..900).map(|number| format!("SET {} v EX 1", long(round * 900 + number))));
        eventually("they have expired", TIMEOUT, || {
            is(connect(&nodes[0]).call("DBSIZE") == Reply::Number(0), "keys")
        });
    }
    assert!(nodes.iter().all(|node| info(node, "used_memory") < LIMIT * 11 / 10));
    assert_eq!(info(&nodes[0], "expired_keys"), 4_500);
}

#[test]
fn expiring_keys_never_fill_memory_of_one_node() {
    expiring_keys(1);
}

#[test]
#[ignore = "takes half a minute; run by make verify PARTS=long"]
fn expiring_keys_never_fill_memory_of_three_nodes() {
    expiring_keys(3);
}

fn lists(size: usize) {
    let nodes = start(size, &[]);
    run(&nodes, (0..1_000).map(|number| format!("RPUSH queue {number}")));
    let before = info(&nodes[0], "used_memory");
    let round = |number| {
        [
            format!("RPUSH queue {number}"),
            "LPOP queue".into(),
            format!("LPUSH capped {number}"),
            "LTRIM capped 0 99".into(),
        ]
    };
    let replies = run(&nodes, (1_000..3_000).flat_map(round));
    assert!(
        replies.chunks(4).zip(0..).all(|(round, job)| round[1] == Reply::Text(job.to_string()))
    );
    ring::wait_equal(&nodes);
    for node in &nodes {
        assert_eq!(
            (node.holdings().tombstones, connect(node).call("LINDEX capped -1")),
            (2, Reply::text("2900"))
        );
        assert!(info(node, "used_memory") < before + 10_000);
    }
}

#[test]
fn queue_and_capped_list_leave_one_range_tombstone_each() {
    lists(1);
    lists(3);
}

fn sliding_window(size: usize) {
    let nodes = start(size, &[]);
    let round = |time: usize| {
        [
            format!("ZADD window {time} {}", long(time)),
            format!("ZREMRANGEBYSCORE window 0 {}", time - 100),
        ]
    };
    run(&nodes, (100..6_000).flat_map(round));
    ring::wait_equal(&nodes);
    for node in &nodes {
        assert_eq!(connect(node).call("ZCARD window"), Reply::Number(100));
        assert!(info(node, "used_memory") < LIMIT * 11 / 10);
    }
}

#[test]
fn sliding_window_never_fills_memory_of_one_node() {
    sliding_window(1);
}

#[test]
#[ignore = "takes half a minute; run by make verify PARTS=long"]
fn sliding_window_never_fills_memory_of_three_nodes() {
    sliding_window(3);
}

#[test]
fn queue_stays_small_while_node_is_down_and_popped_jobs_stay_gone() {
    let mut nodes = start(3, &[]);
    run(&nodes, ["RPUSH queue old", "RPUSH queue older"].map(String::from));
    ring::wait_equal(&nodes);
    let down = nodes.iter().position(|node| node.cluster()["node"]["primary"] == false).unwrap();
    nodes.swap(down, 2);
    nodes[2].kill9();
    let jobs = (0..3_000).flat_map(|job| [format!("LPUSH queue {job}"), "RPOP queue".into()]);
    run(&nodes[..2], jobs.chain(once("RPOP queue 2".into())));
    assert_eq!(nodes[0].holdings().tombstones, 1);
    assert!(info(&nodes[0], "used_memory") < 1_000);
    nodes[2].restart();
    ring::wait_joined(&nodes);
    ring::wait_equal(&nodes);
    assert_eq!(nodes[2].holdings().keys, 0);
}

#[test]
#[ignore = "takes half a minute; run by make verify PARTS=long"]
fn tombstone_pressure_forces_full_resync_without_resurrecting_keys() {
    let mut nodes = start(3, &["--min-absence", "1s"]);
    run(&nodes, ["SET removed v", "SET kept v"].map(String::from));
    ring::wait_equal(&nodes);
    nodes[2].kill9();
    eventually("there is a primary", TIMEOUT, || {
        is(matches!(connect(&nodes[0]).call("DEL removed"), Reply::Number(_)), "an error")
    });
    run(
        &nodes[..2],
        (0..5_000).flat_map(|number| {
            [format!("SET {} v", long(number)), format!("DEL {}", long(number))]
        }),
    );
    assert!(nodes[..2].iter().any(|node| node.log().contains("no longer waiting for this node")));
    nodes[2].restart();
    nodes[2].wait_for_log(&["quarantined keys"]);
    ring::wait_joined(&nodes);
    ring::wait_equal(&nodes);
    assert_eq!(connect(&nodes[2]).call("KEYS *"), Reply::List(vec![Reply::text("kept")]));
}

#[test]
fn lru_eviction_keeps_hot_key_and_evicts_unread_keys() {
    for size in [1, 3] {
        let nodes = start(size, &["--eviction", "allkeys-lru", "--redis-reads", "local"]);
        let follower = nodes.iter().find(|node| node.cluster()["node"]["primary"] == false);
        let (value, mut reader) = ("v".repeat(4_000), connect(follower.unwrap_or(&nodes[0])));
        run(&nodes, once(format!("SET hot {value}")));
        ring::wait_equal(&nodes);
        for round in 0..30 {
            assert_eq!(reader.call("STRLEN hot"), Reply::Number(4_000), "round {round}");
            // The primary learns of reads on other nodes a moment later.
            eventually("the read has counted", TIMEOUT, || {
                reader.call("STRLEN hot");
                let uses =
                    run(&nodes, ["MULTI", "SET n 1", "OBJECT FREQ hot", "EXEC"].map(String::from));
                is(
                    !matches!(&uses[3], Reply::List(replies) if replies[1] == Reply::Number(1)),
                    "one use",
                )
            });
            run(&nodes, (0..20).map(|number| format!("SET k{round}:{number} {value}")));
        }
        // The primary makes room after the last write.
        eventually("eviction has ended", TIMEOUT, || {
            is(nodes.iter().all(|it| info(it, "used_memory_dataset") <= LIMIT / 100 * 80), "more")
        });
        ring::wait_equal(&nodes);
        for node in &nodes {
            assert_eq!(info(node, "evicted_keys") + node.holdings().keys, 602);
            assert!((LIMIT * 7 / 10..LIMIT * 9 / 10).contains(&info(node, "used_memory_dataset")));
        }
        assert_eq!(reader.call("EXISTS k0:0 k29:19 hot"), Reply::Number(2));
        assert_eq!(info(follower.unwrap_or(&nodes[0]), "keyspace_misses"), 1);
    }
}

#[test]
fn full_memory_is_reported_until_cluster_wide_eviction_policy_is_set() {
    let mut nodes = start(3, &[]);
    let (value, mut client) = ("v".repeat(4_000), connect(&nodes[0]));
    let mut replies = (0..).map(|number| client.call(&format!("SET k{number} {value}")));
    replies.find(|reply| *reply != Reply::text("OK")).unwrap().refused("OOM");
    nodes[1].wait_for_log(&["WARN", "memory is full", "turn on eviction"]);
    let status = Setup::new().run_command(["status", "--addr", &nodes[1].http().to_string()]);
    assert!(status.stdout.contains("warning: memory is full"), "{}", status.stdout);
    assert!(nodes[1].client().ask("GET", "/metrics").body.contains("\nlally_memory_full 1\n"));
    client
        .send_bytes(
            format!("SELECT 9\r\nMULTI\r\nFLUSHDB\r\nSET more {value}\r\nEXEC\r\nSELECT 0\r\n")
                .as_bytes(),
        )
        .unwrap();
    let replies: Vec<_> = (0..6).map(|_| client.read().unwrap()).collect();
    assert!(
        format!("{:?}", replies[4]).contains("OOM"),
        "a flush of nothing makes no room: {replies:?}"
    );
    client.call("CONFIG SET maxmemory-policy lru").refused("ERR CONFIG SET failed");
    assert_eq!(client.call("CONFIG SET maxmemory-policy volatile-lru"), Reply::text("OK"));
    client.call(&format!("SET more {value}")).refused("OOM");
    assert_eq!(client.call("CONFIG SET maxmemory-policy allkeys-lfu"), Reply::text("OK"));
    eventually("keys are evicted", TIMEOUT, || is(info(&nodes[2], "evicted_keys") > 0, "none"));
    nodes[1].wait_for_log(&["memory has room again"]);
    run(&nodes, [format!("SET more {value}"), "FLUSHALL".into()]);
    nodes.iter_mut().for_each(Node::kill9);
    nodes[2].restart();
    let policy = |node| connect(node).call("CONFIG GET maxmemory-policy");
    let named = |name| Reply::List(["maxmemory-policy", name].map(Reply::text).into());
    nodes[2].wait_ready();
    assert_eq!(policy(&nodes[2]), named("allkeys-lfu"));
    assert_eq!(connect(&nodes[2]).call("CONFIG SET maxmemory-policy default"), Reply::text("OK"));
    assert_eq!(policy(&nodes[2]), named("noeviction"));
}

#[test]
fn flush_frees_memory_and_reaches_node_that_was_down() {
    let mut nodes = start(3, &[]);
    let fill =
        (0..1_000).flat_map(|it| [format!("SET {} v", long(it)), format!("HINCRBY h {it} 1")]);
    run(&nodes, fill);
    run(&nodes, ["SELECT 1", "SET other v"].map(String::from));
    ring::wait_equal(&nodes);
    let down = nodes.iter().position(|node| node.cluster()["node"]["primary"] == false).unwrap();
    nodes.swap(down, 2);
    nodes[2].kill9();
    let replies = run(
        &nodes[..1],
        ["SET a v", "FLUSHDB", "HINCRBY h 1 5", "GET a", "DBSIZE"].map(String::from),
    );
    assert_eq!(replies[2..], [Reply::Number(5), Reply::Nothing, Reply::Number(1)]);
    // One replays the flush from its log, and one has never seen it.
    ring::wait_equal(&nodes[..2]);
    nodes[1].kill9();
    nodes[1..].iter_mut().for_each(Node::restart);
    ring::wait_joined(&nodes);
    ring::wait_equal(&nodes);
    for node in &nodes {
        assert_eq!((node.holdings().keys, node.holdings().tombstones), (2, 1));
        assert!(info(node, "used_memory") < 1_000);
    }
}

#[test]
fn flush_before_joining_deletes_no_cluster_keys() {
    for (size, joining) in [(1, 1), (3, 2)] {
        let nodes = start(size, &[]);
        run(&nodes, once("SET precious v".to_owned()));
        let mut others = start(joining, &[]);
        run(&others, ["FLUSHALL", "CONFIG SET maxmemory-policy allkeys-lru"].map(String::from));
        others[0].kill9();
        others[0].restart_as(|setup| setup.seed(nodes[0].grpc()));
        ring::wait_joined(nodes.iter().chain(&others));
        ring::wait_equal(nodes.iter().chain(&others));
        assert_eq!(connect(&others[0]).call("GET precious"), Reply::text("v"));
        // When two single nodes merge, the policy of either may win.
        let policy = connect(&nodes[0]).call("CONFIG GET maxmemory-policy");
        assert!(size == 1 || format!("{policy:?}").contains("noeviction"), "{policy:?}");
    }
}

#[test]
fn large_values_evict_many_small_keys() {
    // A write waits for evictions for half of its timeout, and a busy machine needs longer.
    let nodes = start(1, &["--eviction", "allkeys-lru", "--request-timeout", "10s"]);
    run(&nodes, (0..9_000).map(|number| format!("SET {number} v")));
    let (value, mut client) = ("v".repeat(300_000), connect(&nodes[0]));
    nodes[0].client().add("over HTTP", &value).succeeded();
    for number in 0..10 {
        assert_eq!(client.call(&format!("SET large{number} {value}")), Reply::text("OK"));
        assert!(info(&nodes[0], "used_memory_dataset") < LIMIT + 330_000);
    }
}
