//! Redis clients that send too much, ask for too much, or do not read.

use std::io::Write;

use super::client;
use super::node::{Node, Setup};
use super::redis::{REDIS, address};
use super::redis_client::{Redis, Reply};
use super::ring;
use super::wait::{PATIENCE, eventually, is};

/// The most memory that the node has used, in MiB.
pub fn peak_mib(node: &Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim_end_matches("kB").trim().parse::<u64>().unwrap() >> 10
}

fn wait_for_reply_bytes(node: &Node, is_expected: impl Fn(usize) -> bool) {
    eventually("replies take the expected memory", PATIENCE, || {
        let text = node.client().ask("GET", "/metrics").body;
        let bytes = text.lines().find_map(|line| line.strip_prefix("lally_reply_bytes "));
        let bytes = bytes.unwrap().parse().unwrap();
        is(is_expected(bytes), bytes)
    });
}

fn mget(count: usize) -> String {
    format!("MGET{}\r\n", " long".repeat(count))
}

/// Each of these took minutes, so the client would give up.
#[test]
fn no_pattern_takes_the_product_of_its_length_and_that_of_the_text() {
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
fn clients_that_do_not_read_cannot_fill_the_memory() {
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
fn a_command_without_room_for_its_reply_has_no_effect_through_any_node() {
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
fn a_pipeline_whose_replies_exceed_the_budget_is_answered_in_parts() {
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
fn a_long_message_reaches_many_subscribers_and_one_that_does_not_read_is_disconnected() {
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
fn a_command_that_is_too_long_gets_an_error_that_names_the_limit_and_the_connection_stays() {
    let node = Setup::new().args(REDIS).args(["--max-pending-bytes", "16MiB"]).start_ready();
    let mut client = Redis::connect(address(&node));
    let long = "x".repeat(8 << 20);
    let pairs = ["k", &long[..1 << 20]].repeat(40);
    for (command, limit) in [
        (vec!["SET", "k", &long[..2 << 20]], "max_value_bytes"),
        (vec!["SET", "k", &long, "EX", "10"], "max_body_bytes"),
        ([&["MSET"], &pairs[..]].concat(), "max_pending_bytes"),
        ([&["DEL"], &vec!["k"; 1 << 20][..]].concat(), "1048576 allowed"),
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
    client.call(&format!("SET k {long}")).refused("ERR an argument has 8388608 bytes");
    client.call("EXEC").refused("EXECABORT");
    assert_eq!(client.call("GET n"), Reply::text("4"));
}

#[test]
fn subscriptions_and_watched_keys_of_all_clients_share_a_limit() {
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
        eventually("the memory is free again", PATIENCE, || {
            let reply = Redis::connect(address(&node)).call(&command);
            is(!matches!(reply, Reply::Error(_)), format!("{reply:?}"))
        });
    }
}
