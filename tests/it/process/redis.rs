//! Redis clients, through one node and through several at the same time.
//!
//! `tests/scripts` tests what commands mean, and `tests/redis` has tests with real clients.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;

use super::closed::{config, tls};
use super::node::{Node, Setup, addr_in, free_port};
use super::redis_client::{Redis, Reply};
use super::ring;
use super::scripts::eval;
use super::security::{HTTP_TLS, TOKENS, certificate, made, token};
use super::wait::{TIMEOUT, eventually, is};
use crate::results::short_or_long;

/// Arguments that make a node serve Redis clients on a free port.
pub const REDIS: [&str; 2] = ["--redis-port", "0"];

/// The address of the node's Redis port.
pub fn address(node: &Node) -> SocketAddr {
    addr_in(&node.wait_for_log(&["Redis listening"])).unwrap()
}

fn connect(node: &Node) -> Redis {
    Redis::connect(address(node))
}

/// The node's id.
pub fn id(node: &Node) -> String {
    node.cluster()["node"]["id"].as_str().unwrap().to_owned()
}

fn start() -> Node {
    Setup::new().args(REDIS).start_ready()
}

/// Runs `call` concurrently with one connection for each of `nodes`, and returns the results.
fn at_once<T: Send>(nodes: &[&Node], call: impl Fn(Redis) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let call = &call;
        let running = nodes.iter().map(|node| scope.spawn(move || call(connect(node))));
        running.collect::<Vec<_>>().into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

#[test]
fn concurrent_incr_on_two_nodes_returns_unique_numbers() {
    let nodes = ring::start(2, &REDIS);
    // Some wait for each reply, and some send many commands at once.
    let clients: Vec<_> = nodes.iter().cycle().take(8).collect();
    let rounds = short_or_long(20, 100);
    let numbers = at_once(&clients, |mut client| {
        let mut numbers = Vec::new();
        for round in 0..rounds {
            let count = if round % 2 == 0 { 1 } else { 49 };
            (0..count).for_each(|_| client.send(&["INCR", "n"]).unwrap());
            numbers.extend((0..count).map(|_| client.read().unwrap().number()));
        }
        numbers
    });
    assert!(numbers.iter().all(|of_one| of_one.is_sorted()), "a client saw a smaller number");
    let all: BTreeSet<i64> = numbers.into_iter().flatten().collect();
    let total = rounds * 200;
    assert!(all.into_iter().eq(1..=total));
    ring::wait_equal(&nodes);
    for node in &nodes {
        assert_eq!(connect(node).call("GET n"), Reply::Text(total.to_string()));
    }
}

#[test]
fn concurrent_set_nx_grants_lock_to_exactly_one_client() {
    let nodes = ring::start(3, &REDIS);
    let clients: Vec<_> = nodes.iter().cycle().take(100).collect();
    let release =
        "if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('del',KEYS[1]) end return 0";
    for round in 0..5 {
        let replies = at_once(&clients, |mut client| {
            let id = client.call("CLIENT ID").number().to_string();
            let reply = client.call(&format!("SET lock {round}-{id} NX PX 60000"));
            (reply == Reply::text("OK")).then_some(format!("{round}-{id}"))
        });
        let winners: Vec<_> = replies.into_iter().flatten().collect();
        assert_eq!(winners.len(), 1, "{winners:?}");
        let mut client = connect(&nodes[round % 3]);
        for (id, released) in [("another", 0), (winners[0].as_str(), 1)] {
            client.send(&["EVAL", release, "1", "lock", id]).unwrap();
            assert_eq!(client.read().unwrap(), Reply::Number(released));
        }
    }
}

#[test]
fn watch_transactions_lose_no_update_across_nodes() {
    let nodes = ring::start(3, &REDIS);
    let clients: Vec<_> = nodes.iter().cycle().take(6).collect();
    let rounds: i64 = short_or_long(10, 30);
    at_once(&clients, |mut client| {
        for _ in 0..rounds {
            loop {
                client.call("WATCH account");
                let old = match client.call("GET account") {
                    Reply::Text(old) => old.parse().unwrap(),
                    _ => 0,
                };
                client.call("MULTI");
                client.call(&format!("SET account {}", old + 1));
                client.call("RPUSH history x");
                if client.call("EXEC") != Reply::Nothing {
                    break;
                }
            }
        }
    });
    ring::wait_equal(&nodes);
    for node in &nodes {
        let mut client = connect(node);
        assert_eq!(client.call("GET account"), Reply::Text((6 * rounds).to_string()));
        assert_eq!(client.call("LLEN history"), Reply::Number(6 * rounds));
    }
}

/// Transactions of several clients are executed together, and the fields replicate in any order.
#[test]
fn watch_transactions_lose_no_hash_field_update() {
    let nodes = ring::start(3, &REDIS);
    connect(&nodes[0]).call("HSET account balance 0");
    ring::wait_equal(&nodes);
    let clients: Vec<_> = nodes.iter().cycle().take(9).collect();
    let rounds: i64 = short_or_long(6, 20);
    at_once(&clients, |mut client| {
        for _ in 0..rounds {
            client.call("HSET account visited yes");
            loop {
                client.call("WATCH account");
                let Reply::Text(old) = client.call("HGET account balance") else { panic!("gone") };
                client.call("MULTI");
                client.call(&format!("HSET account balance {}", old.parse::<u32>().unwrap() + 1));
                if client.call("EXEC") != Reply::Nothing {
                    break;
                }
            }
        }
    });
    ring::wait_equal(&nodes);
    assert_eq!(
        connect(&nodes[0]).call("HGET account balance"),
        Reply::Text((9 * rounds).to_string())
    );
}

#[test]
fn oversized_forwarded_requests_and_replies_lose_no_data() {
    let nodes = ring::start(2, &[REDIS, ["--request-timeout", "10s"]].concat());
    let (mut client, long) = (connect(&nodes[1]), "x".repeat(1_000_000));
    let push = format!("RPUSH jobs{}", format!(" {long}").repeat(20));
    assert_eq!(client.call(&push), Reply::Number(20));
    client.call("MULTI");
    client.call("LPOP jobs");
    for _ in 0..15 {
        client.call("LRANGE jobs 0 -1");
    }
    client.call("EXEC").refused("ERR the request or its reply");
    // A short command that writes much.
    assert_eq!(client.call("RENAME jobs taken"), Reply::text("OK"));
    assert_eq!(client.call("LLEN taken"), Reply::Number(20));
    // Short commands of many clients. The node finds all of them at once.
    let mut workers: Vec<_> = (0..20).map(|_| connect(&nodes[1])).collect();
    for worker in &mut workers {
        worker.call("PING");
    }
    nodes[1].hang();
    for worker in &mut workers {
        worker.send(&["LPOP", "taken"]).unwrap();
    }
    nodes[1].signal("CONT");
    assert!(workers.iter_mut().all(|worker| worker.read().unwrap() == Reply::text(&long)));
}

#[test]
fn set_nx_fails_without_read_quorum() {
    let mut nodes = ring::start(2, &[REDIS, ["--read-quorum", "majority"]].concat());
    let mut client = connect(&nodes[0]);
    assert_eq!(client.call("SET first x NX"), Reply::text("OK"));
    nodes[1].kill9();
    client.call("SET second x NX").refused("NOREPLICAS");
    assert_eq!(nodes[0].client().get_from("second", 1).value(), None);
}

#[test]
fn redis_commands_appear_in_metrics_and_slowlog() {
    let node = start();
    let load = format!("bench --redis {} --warmup 0s --mix add=1 --requests 300", address(&node));
    let finished = Setup::new().run_command(load.split(' '));
    assert_eq!(finished.code, Some(0), "{finished:?}");
    let metrics = node.client().ask("GET", "/metrics").body;
    let is_count = |line: &str| line.contains(r#"call="add""#) && line.ends_with(" 300");
    assert!(metrics.lines().any(is_count), "{metrics}");
    let mut client = connect(&node);
    let before = client.call("SLOWLOG LEN").number();
    eval(&mut client, "while true do end").refused("ERR");
    assert_eq!(client.call("SLOWLOG LEN").number(), before + 1);
}

#[test]
fn subscribers_and_blocked_clients_are_served_across_nodes() {
    let nodes = ring::start(3, &REDIS);
    let (mut subscriber, mut worker) = (connect(&nodes[1]), connect(&nodes[2]));
    subscriber.call("SUBSCRIBE news");
    worker.send(&["BLPOP", "jobs", "0"]).unwrap();
    let mut client = connect(&nodes[0]);
    eventually("a subscriber is known", TIMEOUT, || {
        let count = client.call("PUBLISH news hello").number();
        is(count == 1, count)
    });
    let message = ["message", "news", "hello"].map(Reply::text).to_vec();
    assert_eq!(subscriber.read().unwrap(), Reply::List(message));
    client.call("RPUSH jobs first");
    let job = ["jobs", "first"].map(Reply::text).to_vec();
    assert_eq!(worker.read().unwrap(), Reply::List(job));
    eventually("the job is taken everywhere", TIMEOUT, || {
        let len = client.call("LLEN jobs").number();
        is(len == 0, len)
    });
}

#[test]
fn surviving_nodes_keep_data_and_accept_writes_after_primary_crash() {
    let mut nodes = ring::start(3, &REDIS);
    let mut clients: Vec<_> = nodes[1..].iter().map(connect).collect();
    for client in &mut clients {
        client.call("RPUSH list before");
    }
    nodes[0].kill9();
    for client in &mut clients {
        eventually("a write succeeds", TIMEOUT, || match client.call("RPUSH list after") {
            Reply::Number(len) => Ok(len),
            other => Err(format!("{other:?}")),
        });
    }
    ring::wait_equal(&nodes[1..]);
    for client in &mut clients {
        let Reply::List(list) = client.call("LRANGE list 0 -1") else { panic!("no list") };
        let before = list.iter().filter(|text| **text == Reply::text("before")).count();
        assert!(before == 2 && list.len() >= 4, "{list:?}");
    }
}

#[test]
fn timed_out_write_does_not_overwrite_later_write() {
    let nodes = ring::start(3, &REDIS);
    let mut client = connect(&nodes[1]);
    // This waits until the node has compared its clock with the others.
    nodes[1].client().add("k", "first").succeeded();
    client.call("RPUSH jobs first");
    ring::wait_equal(&nodes);
    nodes[0].hang();
    client.send_bytes(b"SET k old\r\nLPOP jobs\r\n").unwrap();
    (0..2).for_each(|_| client.read().unwrap().refused("NOREPLICAS"));
    ring::wait_state(&nodes[1], &nodes[0], "down");
    assert_eq!(client.call("SET k new"), Reply::text("OK"));
    nodes[0].signal("CONT");
    ring::wait_joined(&nodes);
    ring::wait_equal(&nodes);
    assert_eq!(client.call("GET k"), Reply::text("new"));
    assert_eq!(client.call("LLEN jobs"), Reply::Number(1));
}

#[test]
fn wait_covers_keys_that_a_command_does_not_name() {
    let nodes = ring::start(2, &REDIS);
    let mut client = connect(&nodes[0]);
    eval(&mut client, "redis.call('set', 'k', 'v')");
    assert_eq!(client.call("WAIT 1 0"), Reply::Number(1));
    let mut client = connect(&nodes[1]);
    client.call("FLUSHALL");
    assert_eq!(client.call("WAIT 1 0"), Reply::Number(1));
}

#[test]
fn every_data_type_survives_sigkill() {
    let mut node = start();
    let mut client = connect(&node);
    let commands = [
        "SET s x PX 600000",
        "HSET h a 1 b 2",
        "SADD set a b",
        "ZADD z 1.5 a -inf b",
        "RPUSH l a b c",
        "LPOP l",
        "INCRBY n 7",
    ];
    let reads = [
        "GET s",
        "HGETALL h",
        "SMEMBERS set",
        "ZRANGE z 0 -1 WITHSCORES",
        "LRANGE l 0 -1",
        "GET n",
        "TYPE z",
        "SCARD set",
    ];
    for command in commands {
        assert!(!matches!(client.call(command), Reply::Error(_)), "{command}");
    }
    let before = reads.map(|command| client.call(command));
    node.kill9();
    node.restart();
    node.wait_ready();
    let mut client = connect(&node);
    assert_eq!(reads.map(|command| client.call(command)), before);
    let ttl = client.call("PTTL s").number();
    assert!((1..=600_000).contains(&ttl), "{ttl}");
}

#[test]
fn push_past_last_list_position_fails_without_overwriting() {
    let node = start();
    let last = serde_json::json!({
        "key": "l", "member": { "base64": "//////////8=" }, "value": { "element": "last" },
    });
    node.client().call("POST", "/add", &last).succeeded();
    let mut client = connect(&node);
    client.call("RPUSH l next").refused("ERR the list has no position");
    assert_eq!(client.call("LINDEX l 0"), Reply::text("last"));
}

#[test]
fn http_request_on_redis_port_executes_no_commands() {
    let node = start();
    for first in ["POST / HTTP/1.1", "host: localhost:6379"] {
        let mut stream = TcpStream::connect(address(&node)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(format!("{first}\r\n\r\nSET evil 1\r\n").as_bytes()).unwrap();
        let mut answer = Vec::new();
        // The connection may be reset, since not everything was read.
        stream.read_to_end(&mut answer).ok();
        assert!(answer.is_empty(), "{answer:?}");
    }
    assert_eq!(connect(&node).call("EXISTS evil"), Reply::Number(0));
}

#[test]
fn oversized_or_malformed_commands_get_errors_and_change_nothing() {
    let node = Setup::new().args(REDIS).args(["--redis-max-value-bytes", "1000"]).start_ready();
    let mut client = connect(&node);
    client.call("SET k 1");
    client.call(&format!("SET k {}", "x".repeat(1_001))).refused("ERR ");
    client.call(&format!("APPEND k {}", "x".repeat(1_000))).refused("ERR ");
    assert_eq!(client.call("GET k"), Reply::text("1"));
    for (bytes, error) in [
        ("*1\r\n$999999999999\r\n", "ERR Protocol error: invalid bulk length"),
        ("*99999999999\r\n", "ERR Protocol error: invalid multibulk length"),
        ("*1\r\nPING\r\n", "ERR Protocol error: expected '$', got 'P'"),
    ] {
        let mut stream = TcpStream::connect(address(&node)).unwrap();
        stream.write_all(bytes.as_bytes()).unwrap();
        let mut client = Redis::over(stream);
        client.read().unwrap().refused(error);
        assert_eq!(client.read().unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }
}

#[test]
fn pipeline_with_large_replies_executes_each_command_once() {
    let node = start();
    let mut client = connect(&node);
    let long = "x".repeat(900_000);
    client.call(&format!("SET long {long}"));
    for _ in 0..20 {
        client.send(&["GET", "long"]).unwrap();
        client.send(&["INCR", "n"]).unwrap();
    }
    for number in 1..=20 {
        assert!(client.read().unwrap() == Reply::text(&long));
        assert_eq!(client.read().unwrap(), Reply::Number(number));
    }
}

#[test]
fn client_can_send_long_pipeline_before_reading() {
    let node = start();
    let mut client = connect(&node);
    // In each direction, this is more than the sockets hold.
    let (long, count) = ("x".repeat(10_000), 3_000);
    for _ in 0..count {
        client.send(&["ECHO", &long]).unwrap();
        client.send(&["INCR", "n"]).unwrap();
    }
    for number in 1..=count {
        assert!(client.read().unwrap() == Reply::text(&long));
        assert_eq!(client.read().unwrap(), Reply::Number(number));
    }
}

#[test]
fn disconnected_blocked_clients_are_cleaned_up() {
    let node = start();
    for (command, more) in [("BLPOP list 0", 0), ("BLPOP list 0", 1 << 20), ("WAIT 1 0", 0)] {
        let mut client = connect(&node);
        client.call("SET k v");
        client.send(&command.split(' ').collect::<Vec<_>>()).unwrap();
        // The node may close the connection before it has all of it.
        client.send(&["ECHO", &"x".repeat(more)]).ok();
    }
    let mut client = connect(&node);
    eventually("all other clients are gone", TIMEOUT, || match client.call("CLIENT LIST") {
        Reply::Text(clients) => is(clients.lines().count() == 1, clients),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn token_role_and_prefix_limit_redis_commands() {
    let setup = Setup::new();
    let writer = token(&setup, "writer", "write", &["--prefix", "a:"]);
    let reader = token(&setup, "reader", "read", &[]);
    made(&setup.run_command(["tls", "init"]));
    certificate(&setup, "n1", &[]);
    let node = setup.args(REDIS).args(TOKENS).args(HTTP_TLS).start();
    let trust = config(&node.setup().dir().join("lally-tls/ca.pem"), None);
    let secured = || Redis::over(tls(address(&node), &trust, "localhost").unwrap());
    let mut client = secured();
    client.call("GET a:1").refused("NOAUTH");
    client.call("AUTH wrong").refused("WRONGPASS");
    assert_eq!(client.call(&format!("AUTH {writer}")), Reply::text("OK"));
    eventually("the node is ready", TIMEOUT, || match client.call("SET a:1 x") {
        Reply::Text(_) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    for command in ["SET b:1 x", "GET b:1", "MGET a:1 b:1", "KEYS *", "FLUSHALL"] {
        client.call(command).refused("NOPERM");
    }
    client.call("COPY a:1 b:2 DB 5").refused("NOPERM");
    client.call("CLIENT KILL TYPE normal").refused("NOPERM");
    // A script has the rights of its client.
    client.send(&["EVAL", "return redis.call('set','b:1','x')", "0"]).unwrap();
    client.read().unwrap().refused("NOPERM");
    let mut client = secured();
    assert_eq!(client.call(&format!("AUTH anybody {reader}")), Reply::text("OK"));
    assert_eq!(client.call("GET a:1"), Reply::text("x"));
    client.call("SET a:1 y").refused("NOPERM");
    // A client without TLS gets no reply.
    let mut plain = connect(&node);
    assert!(plain.try_call("PING").is_err());
}

#[test]
fn blocked_client_gets_no_data_after_token_is_revoked() {
    let setup = Setup::new();
    let old = token(&setup, "old", "write", &[]);
    let node = setup.args(REDIS).args(TOKENS).start();
    let with = |token: &str| {
        let mut client = connect(&node);
        eventually("the token is accepted", TIMEOUT, || {
            client.call(&format!("AUTH {token}"));
            is(client.call("SET k v") == Reply::text("OK"), node.log())
        });
        client
    };
    let (mut subscriber, mut worker, mut other) = (with(&old), with(&old), with(&old));
    subscriber.call("SUBSCRIBE news");
    worker.send(&["BLPOP", "jobs", "0"]).unwrap();
    let mut late = with(&old);
    late.send_bytes(b"BLPOP nothing 0\r\nGET k\r\n").unwrap();
    // Its token is the last one to be checked again.
    other.call(&format!("AUTH {old}"));
    std::fs::remove_file(node.setup().dir().join("tokens.yml")).unwrap();
    let new = token(node.setup(), "new", "admin", &[]);
    node.signal("HUP");
    eventually("the token is revoked", TIMEOUT, || {
        is(matches!(other.call("GET k"), Reply::Error(_)), node.log())
    });
    let mut client = with(&new);
    client.call("PUBLISH news secret");
    assert_eq!(subscriber.read().unwrap_err().kind(), ErrorKind::UnexpectedEof);
    client.call("RPUSH jobs secret");
    worker.read().unwrap().refused("NOAUTH");
    assert_eq!(client.call("LLEN jobs").number(), 1);
    let Reply::Text(clients) = client.call("CLIENT LIST") else { panic!("no list") };
    for id in clients.lines().filter_map(|line| line.split(' ').next()?.strip_prefix("id=")) {
        client.call(&format!("CLIENT UNBLOCK {id}"));
    }
    assert_eq!(late.read().unwrap(), Reply::Nothing);
    late.read().unwrap().refused("NOAUTH");
}

#[test]
fn redis_port_in_use_is_fatal_only_if_set_explicitly() {
    // The test works just as well if another process already has the default port.
    let _taken = TcpListener::bind(("127.0.0.1", 6_379));
    let node = Setup::new().env("LALLY_REDIS_PORT", "").start_ready();
    node.wait_for_log(&["WARN", "no port for Redis clients", "another server", "redis_port"]);
    let port = free_port();
    let _taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let finished = Setup::new().args(["--redis-port", &port.to_string()]).run();
    finished.refused(1, &[&port.to_string(), "in use"]);
}

#[test]
fn shutdown_replies_to_every_executed_command() {
    let mut node = start();
    let (mut busy, mut idle) = (connect(&node), connect(&node));
    assert_eq!(idle.call("PING"), Reply::text("PONG"));
    let counting = thread::spawn(move || {
        let mut last = 0;
        while let Ok(reply) = busy.try_call("INCR n") {
            last = reply.number();
        }
        last
    });
    eventually("the client counts", TIMEOUT, || {
        let reply = idle.call("GET n");
        is(reply != Reply::Nothing, "nothing")
    });
    assert_eq!(node.terminate(), Some(0));
    let last = counting.join().unwrap();
    node.restart();
    node.wait_ready();
    assert_eq!(connect(&node).call("GET n"), Reply::text(&last.to_string()));
}

#[test]
fn no_message_arrives_after_unsubscribe_reply() {
    let node = start();
    let (mut subscriber, mut publisher) = (connect(&node), connect(&node));
    subscriber.call("SUBSCRIBE news");
    // More than the sockets hold, so most of it waits in the node.
    let publish = format!("PUBLISH news {}", "x".repeat(100_000));
    for _ in 0..200 {
        assert_eq!(publisher.call(&publish).number(), 1);
    }
    subscriber.send(&["UNSUBSCRIBE"]).unwrap();
    let is_message =
        |reply: &Reply| matches!(reply, Reply::List(parts) if parts[0] == Reply::text("message"));
    let replies = std::iter::repeat_with(|| subscriber.read().unwrap());
    assert_eq!(replies.take_while(is_message).count(), 200);
    assert_eq!(subscriber.call("PING"), Reply::text("PONG"));
}

#[test]
fn subscriptions_per_connection_are_limited() {
    let node = start();
    let mut client = connect(&node);
    client.call(&format!("SUBSCRIBE a {}", "x".repeat(1_025))).refused("ERR a channel or pattern");
    let names: Vec<_> = (0..65_536).map(|number| number.to_string()).collect();
    client.call(&format!("SUBSCRIBE {}", names.join(" ")));
    for _ in 1..names.len() {
        client.read().unwrap();
    }
    client.call("PSUBSCRIBE more*").refused("ERR a connection can have at most 65536");
    let again = [Reply::text("subscribe"), Reply::text("0"), Reply::Number(65_536)];
    assert_eq!(client.call("SUBSCRIBE 0"), Reply::List(again.into()));
    assert_eq!(connect(&node).call("PUBLISH a text").number(), 0);
}

/// `printf ... | nc` half-closes its connection like this.
#[test]
fn half_closed_client_gets_all_replies() {
    let node = start();
    let mut stream = TcpStream::connect(address(&node)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(b"SET k v\r\nGET k\r\n").unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, "+OK\r\n$1\r\nv\r\n");
}
