//! Redis clients that send too much, ask for too much, or do not read.

use std::io::Write;

use super::client;
use super::node::{Node, Setup};
use super::redis::{REDIS, address};
use super::redis_client::{Redis, Reply};
use super::ring;
use super::wait::{TIMEOUT, eventually, is};

/// The most memory that the node has used, in MiB.
pub fn peak_mib(node: &Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim_end_matches("kB").trim().parse::<u64>().unwrap() >> 10
}

fn wait_for_reply_bytes(node: &Node, is_expected: impl Fn(usize) -> bool) {
    eventually("replies take the expected memory", TIMEOUT, || {
        let text = node.client().ask("GET", "/metrics").body;
        let bytes = text.lines().find_map(|line| line.strip_prefix("lally_reply_bytes "));
        let bytes = bytes.unwrap().parse().unwrap();
        is(is_expected(bytes), bytes)
    });
}

fn mget(count: usize) -> String {
    format!("MGET{}\r\n", " long".repeat(count))
}

/// Each of these patterns once took minutes to match, so the client would time out.
#[test]
fn pattern_matching_never_takes_quadratic_time() {
    let node = Setup::new().args(REDIS).start_ready();
    let mut client = Redis::connect(address(&node));
    let [a, b] = ["a", "b"].map(|letter| letter.repeat(50_000));
    for number in 0..20 {
        let member = format!("{a}{}{number}", &a[..10_000]);
        for command in ["HSET h", "ZADD z 1", "SADD s"] {
            let value = if command == "HSET h" { " 1" } else { "" };
            client.call(&format!("{command} {member}{value}"));
        }
    }
    let nothing = Reply::List(vec![Reply::text("0"), Reply::List(Vec::new())]);
    for command in ["HSCAN h", "SSCAN s", "ZSCAN z"] {
        for pattern in [format!("*[{b}]"), format!("*[{b}]*"), format!("*{a}b*"), format!("*{a}?b")]
        {
            assert_eq!(client.call(&format!("{command} 0 MATCH {pattern}")), nothing);
        }
    }
    let complex = format!("*{}b*", "?".repeat(500));
    for command in
        ["HSCAN h 0 MATCH", "SCAN 0 MATCH", "KEYS", "PSUBSCRIBE", "PUBSUB CHANNELS", "CONFIG GET"]
    {
        client.call(&format!("{command} {complex}")).refused("ERR the pattern is too complex");
    }
    client.call(&format!("PUBLISH {a} x")).refused("ERR a channel or pattern can have at most");
}

#[test]
fn unread_replies_cannot_exhaust_memory() {
    let node = Setup::new().args(REDIS).args(["--max-memory", "256MiB"]).start_ready();
    let mut client = Redis::connect(address(&node));
    client.call(&format!("SET long {}", "x".repeat(1_000_000)));
    let mut silent = Vec::new();
    for count in [450, 100] {
        for _ in 0..12 {
            let mut stream = client::open(address(&node)).unwrap();
            stream.write_all(mget(count).as_bytes()).unwrap();
            // The reply is there.
            stream.peek(&mut [0]).unwrap();
            silent.push(stream);
        }
    }
    assert!(peak_mib(&node) < 512, "{}", peak_mib(&node));
    client.call(mget(450).trim()).refused("BUSY replies that clients have not read");
    assert_eq!(client.call("STRLEN long"), Reply::Number(1_000_000));
    drop(silent);
    wait_for_reply_bytes(&node, |bytes| bytes == 0);
    client
        .call(mget(450).trim())
        .refused("ERR the reply is longer than 134217728 bytes (max_reply");
}

#[test]
fn command_rejected_for_reply_memory_has_no_effect() {
    let nodes = ring::start(2, &[REDIS[0], REDIS[1], "--max-reply-memory", "32MiB"]);
    let long = "x".repeat(1_000_000);
    Redis::connect(address(&nodes[0])).call(&format!("SET long {long}"));
    ring::wait_equal(&nodes);
    for node in &nodes {
        let mut client = Redis::connect(address(node));
        client.call(&format!("RPUSH jobs {long}"));
        let mut silent = Redis::connect(address(node));
        silent.send_bytes(mget(33).as_bytes()).unwrap();
        wait_for_reply_bytes(node, |bytes| bytes > 33_000_000);
        for command in ["LPOP jobs", "BLPOP jobs 0", "EVAL return(redis.call('lpop','jobs')) 0"] {
            client.call(command).refused("BUSY replies that clients have not read");
        }
        let script = "EVAL redis.call('incr','n');return(redis.call('get','long')) 0";
        client.call(script).refused("BUSY replies that clients have not read");
        for command in ["MULTI", "INCR n", "GET long", "INCR n"] {
            client.call(command);
        }
        client.call("EXEC").refused("BUSY replies that clients have not read");
        assert_eq!(client.call("EXISTS n"), Reply::Number(0));
        node.client().get("long").failed(503, "overloaded");
        drop(silent);
        wait_for_reply_bytes(node, |bytes| bytes == 0);
        assert!(client.call("LPOP jobs") == Reply::text(&long));
    }
}

#[test]
fn pipeline_over_reply_budget_is_answered_in_parts() {
    let node = Setup::new().args(REDIS).args(["--max-reply-memory", "1MiB"]).start_ready();
    let mut client = Redis::connect(address(&node));
    let long = "x".repeat(400_000);
    client.call(&format!("SET long {long}"));
    client.send_bytes("GET long\r\nINCR n\r\n".repeat(20).as_bytes()).unwrap();
    for number in 1..=20 {
        assert!(client.read().unwrap() == Reply::text(&long));
        assert_eq!(client.read().unwrap(), Reply::Number(number));
    }
}

#[test]
fn large_message_reaches_all_subscribers_and_slow_one_is_disconnected() {
    let node = Setup::new().args(REDIS).args(["--max-reply-memory", "4MiB"]).start_ready();
    let mut subscribers: Vec<_> = (0..20).map(|_| Redis::connect(address(&node))).collect();
    for subscriber in &mut subscribers {
        subscriber.call("SUBSCRIBE news");
    }
    let (mut client, long) = (Redis::connect(address(&node)), "x".repeat(1_000_000));
    assert_eq!(client.call(&format!("PUBLISH news {long}")), Reply::Number(20));
    let message = Reply::List(["message", "news", &long].map(Reply::text).into());
    assert!(subscribers.iter_mut().all(|subscriber| subscriber.read().unwrap() == message));
    subscribers.truncate(1);
    let is_gone = |_| client.call(&format!("PUBLISH news {long}")) == Reply::Number(0);
    assert!((0..30).any(is_gone));
    wait_for_reply_bytes(&node, |bytes| bytes == 0);
}

#[test]
fn oversized_command_error_names_limit_and_keeps_connection() {
    let limits = ["--max-pending-bytes", "16MiB", "--redis-max-value-bytes", "1MiB"];
    let node = Setup::new().args(REDIS).args(limits).start_ready();
    let mut client = Redis::connect(address(&node));
    let long = "x".repeat((64 << 20) + 1);
    let pairs = ["k", &long[..1 << 20]].repeat(40);
    for (command, limit) in [
        (vec!["SET", "k", &long[..2 << 20]], "redis_max_value_bytes"),
        (vec!["SADD", "k", &long[..2 << 20]], "redis_max_value_bytes"),
        (vec!["SET", &long[..65_537], "v"], "at most 65536 bytes"),
        (vec!["SET", "k", &long, "EX", "10"], "67108864 allowed"),
        ([&["MSET"], &pairs[..]].concat(), "max_pending_bytes"),
    ] {
        client.send(&["INCR", "n"]).unwrap();
        client.send(&command).unwrap();
        client.send(&["EXISTS", "k"]).unwrap();
        client.read().unwrap().number();
        let reply = client.read().unwrap();
        assert!(matches!(&reply, Reply::Error(text) if text.contains(limit)), "{reply:?}");
        assert_eq!(client.read().unwrap(), Reply::Number(0));
    }
    client.call("MULTI");
    client.call("INCR n");
    client.call(&format!("SET k {long}")).refused("ERR an argument has 67108865 bytes");
    client.call("EXEC").refused("EXECABORT");
    assert_eq!(client.call("GET n"), Reply::text("5"));
}

#[test]
fn keys_and_values_beyond_http_limits_replicate_export_and_import() {
    let mut nodes = ring::start(2, &[REDIS[0], REDIS[1], "--write-quorum", "2"]);
    let (key, member, page) = ("k".repeat(65_536), "m".repeat(100_000), "p".repeat(20 << 20));
    for (node, commands) in nodes.iter().zip([
        [vec!["SET", "", "empty"], vec!["SET", "page", &page], vec!["ZADD", "jobs", "1", &member]],
        [
            vec!["HSET", &key, "", "v"],
            vec!["RPUSH", "pages", &page],
            vec!["ZADD", "jobs", "2", "m"],
        ],
    ]) {
        let mut client = Redis::connect(address(node));
        for command in commands {
            client.send(&command).unwrap();
            assert!(!matches!(client.read().unwrap(), Reply::Error(_)), "{}", command[0]);
        }
    }
    nodes[1].kill9();
    nodes[1].restart();
    nodes[1].wait_ready();
    let refused = nodes[1].client().get("");
    assert_eq!(refused.status, 400);
    let tool = Setup::new();
    let exported = tool.run_command(["export", "--addr", &nodes[1].http().to_string()]);
    let (copy, file) = (Setup::new().args(REDIS).start_ready(), tool.dir().join("all.jsonl"));
    std::fs::write(&file, exported.stdout).unwrap();
    let imported =
        tool.run_command(["import", file.to_str().unwrap(), "--addr", &copy.http().to_string()]);
    assert_eq!(imported.code, Some(0), "{}", imported.stderr);
    let mut client = Redis::connect(address(&copy));
    for (command, expected) in [
        ("GET ".to_owned(), "empty"),
        ("GET page".to_owned(), &page),
        ("LINDEX pages 0".to_owned(), &page),
        (format!("HGET {key} "), "v"),
        (format!("ZSCORE jobs {member}"), "1"),
    ] {
        assert!(client.call(&command) == Reply::text(expected), "{}", &command[..4]);
    }
    assert_eq!(client.call("DBSIZE"), Reply::Number(5));
}

#[test]
fn transaction_can_have_70_000_commands() {
    let node = Setup::new().args(REDIS).start_ready();
    let mut client = Redis::connect(address(&node));
    client.call("MULTI");
    for _ in 0..70 {
        client
            .send_bytes(
                "SET key a-value-of-about-forty-bytes-or-so-in-all\r\n".repeat(1_000).as_bytes(),
            )
            .unwrap();
        (0..1_000).for_each(|_| assert_eq!(client.read().unwrap(), Reply::text("QUEUED")));
    }
    assert!(client.call("EXEC") == Reply::List(vec![Reply::text("OK"); 70_000]));
}

/// Without optimization, the pop keeps the cores busy for a good part of the time that a client waits.
#[test]
#[ignore = "needs the machine for itself; run by make test-system"]
fn large_spop_and_flushall_complete_without_timing_out() {
    let nodes = ring::start(2, &REDIS);
    let [mut primary, mut other] = [0, 1].map(|node| Redis::connect(address(&nodes[node])));
    let fill = |client: &mut Redis, start: &str, value: &str| {
        for first in (0..60_000).step_by(500) {
            let words: Vec<_> = (first..first + 500).map(|it| format!("{it}{value}")).collect();
            assert!(!matches!(
                client.call(&format!("{start} {}", words.join(" "))),
                Reply::Error(_)
            ));
        }
    };
    fill(&mut primary, "SADD s", "");
    assert!(matches!(other.call("SPOP s 1000000"), Reply::List(popped) if popped.len() == 60_000));
    fill(&mut primary, "MSET", " v");
    assert_eq!(primary.call("FLUSHALL"), Reply::text("OK"));
}

#[test]
fn sadd_with_long_key_and_many_members_has_bounded_memory() {
    let node = Setup::new().args(REDIS).start_ready();
    let (mut client, key) = (Redis::connect(address(&node)), "k".repeat(65_536));
    let members: Vec<_> = (0..30_000).map(|number| number.to_string()).collect();
    client.call(&format!("SADD {key} {}", members.join(" "))).refused("ERR the request");
    assert!(peak_mib(&node) < 300, "{} MiB", peak_mib(&node));
    assert_eq!(
        client.call(&format!("SADD {key} {}", members[..100].join(" "))),
        Reply::Number(100)
    );
}

#[test]
fn randomkey_is_fair_to_tagged_keys() {
    let node = Setup::new().args(REDIS).start_ready();
    let mut client = Redis::connect(address(&node));
    for (prefix, count) in [("{tag}", 3_000), ("", 30)] {
        let pairs: Vec<_> = (0..count).map(|number| format!("{prefix}{number} v")).collect();
        client.call(&format!("MSET {}", pairs.join(" ")));
    }
    let is_tagged = |reply| matches!(reply, Reply::Text(key) if key.starts_with('{'));
    assert!((0..200).filter(|_| is_tagged(client.call("RANDOMKEY"))).count() > 150);
}

#[test]
fn subscriptions_and_watched_keys_share_node_wide_memory_limit() {
    let limits = ["--max-value-bytes", "1KiB", "--max-pending-bytes", "2MiB"];
    let node = Setup::new().args(REDIS).args(limits).start_ready();
    let names: Vec<_> = (0..500).map(|number| format!("{number:01000}")).collect();
    for command in ["SUBSCRIBE", "WATCH"] {
        let command = format!("{command} {}", names.join(" "));
        let mut clients: Vec<_> = (0..6).map(|_| Redis::connect(address(&node))).collect();
        let replies: Vec<_> = clients.iter_mut().map(|client| client.call(&command)).collect();
        replies[5].clone().refused("BUSY commands, subscriptions and watched keys");
        assert_eq!(clients[5].call("PING"), Reply::text("PONG"));
        clients.drain(..5);
        eventually("the memory is free again", TIMEOUT, || {
            let reply = Redis::connect(address(&node)).call(&command);
            is(!matches!(reply, Reply::Error(_)), format!("{reply:?}"))
        });
    }
}

#[test]
fn repeated_sparse_bitmaps_are_rejected() {
    let node = Setup::new().args(REDIS).args(["--max-reply-memory", "128MiB"]).start_ready();
    let mut client = Redis::connect(address(&node));
    client.call("SETBIT big 536870911 1");
    let keys = " big".repeat(30_000);
    client.call(&format!("BITOP OR all{keys}")).refused("ERR BITOP would combine");
    client.call(&format!("MGET{keys}")).refused("ERR");
}
