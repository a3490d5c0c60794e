//! Redis clients of a cluster with fewer copies than nodes. All checks share one cluster, since it takes a while to settle.

use std::net::SocketAddr;

use super::node::{Node, addr_in};
use super::redis::address;
use super::redis_client::{Redis, Reply};
use super::ring;
use super::wait::{TIMEOUT, eventually, is};

/// The number of test keys, enough to put some in every shard.
const KEYS: i64 = 40;

fn connect(node: &Node) -> Redis {
    Redis::connect(address(node))
}

fn cluster_port(node: &Node) -> SocketAddr {
    addr_in(&node.wait_for_log(&["Redis Cluster listening"])).unwrap()
}

/// Formats a reply on one line. An error is reduced to its code.
fn shown(reply: Reply) -> String {
    match reply {
        Reply::Text(text) => text,
        Reply::Error(text) => text.split(' ').next().unwrap().to_owned(),
        Reply::Number(number) => number.to_string(),
        Reply::Nothing => "nil".to_owned(),
        Reply::List(all) => {
            format!("[{}]", all.into_iter().map(shown).collect::<Vec<_>>().join(" "))
        }
    }
}

/// Pipelines semicolon-separated commands, and returns their replies separated by semicolons.
fn pipeline(client: &mut Redis, commands: &str) -> String {
    client.send_bytes(format!("{}\r\n", commands.replace(';', "\r\n")).as_bytes()).unwrap();
    commands.split(';').map(|_| shown(client.read().unwrap())).collect::<Vec<_>>().join(";")
}

/// Repeats a text for each key, with its number in place of `#`.
fn each(text: &str, gap: &str) -> String {
    (0..KEYS).map(|it| text.replace('#', &it.to_string())).collect::<Vec<_>>().join(gap)
}

/// Runs a full `SCAN` and returns the number of keys found.
fn scan(client: &mut Redis) -> i64 {
    let (mut cursor, mut count) = ("0".to_owned(), 0);
    loop {
        let page = pipeline(client, &format!("SCAN {cursor} COUNT 7"));
        count += i64::try_from(page.matches('k').count()).unwrap();
        page[1..].split(' ').next().unwrap().clone_into(&mut cursor);
        if cursor == "0" {
            return count;
        }
    }
}

#[test]
fn partitioned_cluster_serves_redis_clients_through_any_node() {
    let mut nodes =
        ring::start(4, &["--copies", "2", "--redis-port", "0", "--redis-cluster-port", "0"]);
    eventually("each node has its share", 3 * TIMEOUT, || {
        let layout = nodes[0].client().ask("GET", "/layout").json();
        let known = layout["nodes"].as_array().into_iter().flatten();
        let owners =
            known.filter(|it| it["partitions"].as_u64().is_some_and(|it| (1..4_096).contains(&it)));
        is(layout["settled"] == true && owners.count() == 4, &layout)
    });
    let (mut client, mut other) = (connect(&nodes[0]), connect(&nodes[1]));
    super::redis_over_http::check_partitioned(&nodes);
    check_slots(&mut client);
    check_pipelines(&mut client, &mut other);
    check_cluster_port(&nodes);
    check_tracking(connect(&nodes[2]), &mut other);

    nodes[1..].iter_mut().for_each(Node::kill9);
    assert_eq!(pipeline(&mut client, "DBSIZE;PING"), "NOREPLICAS;PONG");
    let replies = pipeline(&mut Redis::connect(cluster_port(&nodes[0])), &each("GET k#", ";"));
    assert!(
        replies.contains("NOREPLICAS") && !replies.contains("MOVED") && !replies.contains("nil"),
        "{replies}"
    );
}

fn check_slots(client: &mut Redis) {
    for (commands, expected) in [
        ("MSET a 1 b 2 {a}x 3;MGET {a}x c b a;EXISTS a b c a;MSET a 1 b", "OK;[3 nil 2 1];3;ERR"),
        ("RENAME a b;MSETNX c 1 d 2;COPY a {a}y", "CROSSSLOT;CROSSSLOT;1"),
        ("WATCH a b;MULTI;SET a 9;EXEC", "CROSSSLOT;OK;QUEUED;CROSSSLOT"),
        ("MULTI;SET c 1;DEL {a}y b;EXEC", "OK;QUEUED;QUEUED;[OK 2]"),
        ("MULTI;INCR a;INCR c;EXEC;GET a", "OK;QUEUED;QUEUED;CROSSSLOT;1"),
        ("WATCH a;MULTI;SET c 2;EXEC", "OK;OK;QUEUED;CROSSSLOT"),
        ("MULTI;FLUSHDB;SET c 2;EXEC", "OK;QUEUED;QUEUED;CROSSSLOT"),
        ("RPUSH {a}l x;SORT_RO {a}l ALPHA GET {a}*;SORT_RO {a}l BY *", "1;[3];CROSSSLOT"),
        ("EVAL return(redis.call(unpack(ARGV))) 1 a GET {a}x", "3"),
        ("EVAL return(redis.call(unpack(ARGV))) 1 a GET c", "CROSSSLOT"),
        ("EVAL return(redis.call(unpack(ARGV))) 1 a COPY a z", "CROSSSLOT"),
        ("EVAL return(redis.call(unpack(ARGV))) 0 GET a", "CROSSSLOT"),
        ("EVAL return(redis.call(unpack(ARGV))) 1 a FLUSHALL", "CROSSSLOT"),
        ("BLMPOP 0 2 q {a}l LEFT;DBSIZE;FLUSHALL;GET a;RANDOMKEY", "[{a}l [x]];3;OK;nil;nil"),
    ] {
        assert_eq!(pipeline(client, commands), expected, "{commands}");
    }
}

fn check_pipelines(client: &mut Redis, other: &mut Redis) {
    assert_eq!(
        pipeline(client, &each("SET k# 0;INCRBY k# #;PING;GET k#", ";")),
        each("OK;#;PONG;#", ";")
    );
    assert_eq!((scan(other), other.call("DBSIZE").number()), (KEYS, KEYS));
    assert!(pipeline(other, "INFO keyspace").contains(&format!("db0:keys={KEYS},")));
    let by_hash = each("EVALSHA bc70ae583496ef68242126e5f723b4224435af02 1 k#", ";");
    assert_eq!(pipeline(client, &format!("EVAL return(7) 1 a;{by_hash}")), each("7;", "") + "7");

    // One shard stops in the middle, since its replies are long.
    client.call("SETRANGE long 300000 x");
    let replies = pipeline(client, &each("GET long;APPEND k# x;GET k#", ";"));
    assert_eq!(
        replies.split(';').skip(2).step_by(3).collect::<Vec<_>>().join(";"),
        each("#x", ";")
    );
    client.call("DEL long");

    client.send(&["BLPOP", "a", "b", "c", "d", "0"]).unwrap();
    eventually("the client waits", TIMEOUT, || {
        let clients = pipeline(other, "CLIENT LIST");
        is(clients.contains("flags=b"), clients)
    });
    other.call("RPUSH c x");
    assert_eq!(shown(client.read().unwrap()), "[c x]");
}

fn check_cluster_port(nodes: &[Node]) {
    connect(&nodes[0])
        .call("CLUSTER SLOTS")
        .refused("ERR This instance has cluster support disabled");
    let mut clients: Vec<_> = nodes.iter().map(|it| Redis::connect(cluster_port(it))).collect();
    assert!(pipeline(&mut clients[0], "INFO cluster").contains("cluster_enabled:1"));
    // The primary role may still be moving to the first owner.
    eventually("each key is at one node, and the others redirect to it", TIMEOUT, || {
        let replies: Vec<_> = clients.iter_mut().map(|it| it.call("GET foo")).collect();
        let primary = replies.iter().position(|it| *it == Reply::Nothing).unwrap_or_default();
        let moved = Reply::Error(format!("MOVED 12182 {}", cluster_port(&nodes[primary])));
        is(replies.iter().filter(|it| **it == moved).count() == 3, format!("{replies:?}"))?;
        let counts: Vec<_> = clients.iter_mut().map(scan).collect();
        is(counts.iter().sum::<i64>() == KEYS, format!("{counts:?}"))
    });
}

fn check_tracking(mut reader: Redis, writer: &mut Redis) {
    pipeline(&mut reader, "HELLO 3;CLIENT TRACKING ON");
    for key in each("k#", " ").split(' ') {
        // All keys are invalidated when the node begins to follow a shard.
        eventually("the key is invalidated by its name", TIMEOUT, || {
            reader.send(&["GET", key]).unwrap();
            while matches!(reader.read().unwrap(), Reply::List(_)) {}
            writer.call(&format!("SET {key} new"));
            let message = shown(reader.read().unwrap());
            is(message == format!("[invalidate [{key}]]"), message)
        });
    }
}
