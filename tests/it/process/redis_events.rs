//! Keyspace events, invalidations for client-side caches, and shard channels, through all nodes of a cluster.

use std::thread;

use serde_json::json;

use super::node::{Node, Setup};
use super::one_server::{MAJORITY, connect, three, wait_primary, wait_writable};
use super::redis::REDIS;
use super::redis_client::{Redis, Reply};
use super::ring;
use super::security::{TOKENS, token};

/// Flattens a reply into space-separated words. Panics if it contains an error.
#[track_caller]
pub fn words(reply: Reply) -> String {
    match reply {
        Reply::Text(text) => text,
        Reply::Number(number) => number.to_string(),
        Reply::Nothing => "nil".into(),
        Reply::List(all) => all.into_iter().map(words).collect::<Vec<_>>().join(" "),
        Reply::Error(error) => panic!("{error}"),
    }
}

/// Runs commands that are separated by commas. Returns the last reply.
#[track_caller]
pub fn run(client: &mut Redis, commands: &str) -> String {
    commands.split(',').fold(String::new(), |_, command| words(client.call(command)))
}

/// Connects to `node`, runs the comma-separated `commands`, and returns the connection.
pub fn after(node: &Node, commands: &str) -> Redis {
    let mut client = connect(node);
    run(&mut client, commands);
    client
}

#[track_caller]
pub fn next(client: &mut Redis) -> String {
    words(client.read().unwrap())
}

/// Asserts that each `__keyevent*` subscriber receives exactly these comma-separated events next.
#[track_caller]
fn expect_events(subscribers: &mut [Redis], events: &str) {
    for subscriber in subscribers {
        for event in events.split(',') {
            assert_eq!(next(subscriber).split_once("__:").unwrap().1, event, "of {events}");
        }
    }
}

#[test]
fn keyspace_events_arrive_once_on_every_node_even_after_failover() {
    let mut nodes = three(&[]);
    let mut writer = after(&nodes[1], "CONFIG SET notify-keyspace-events EA");
    let mut all: Vec<_> = nodes.iter().map(|it| after(it, "PSUBSCRIBE __keyevent*")).collect();
    for (commands, events) in [
        ("SET a 1 EX 99,INCR a,PERSIST a", "set a,expire a,incrby a,persist a"),
        ("RENAME a b,SETNX b 1,DEL a b", "rename_from a,rename_to b,del b"),
        ("RPUSH l x,RPOPLPUSH l m", "rpush l,lpush m,rpop l,del l"),
        ("SADD s x,SADD s x,SINTERSTORE s none", "sadd s,del s"),
        ("ZADD z 1 x,ZPOPMAX z,HSET h f v,HDEL h f", "zadd z,zpopmax z,del z,hset h,hdel h,del h"),
        ("HSET h f v,HPEXPIRE h 50 FIELDS 1 f", "hset h,hexpire h,hexpired h,del h"),
        ("SET e 1 PX 1", "set e,expire e,expired e"),
    ] {
        run(&mut writer, commands);
        expect_events(&mut all, events);
    }
    // The key is written again before the node scans for expired keys.
    run(&mut writer, "SET e 1 PX 1");
    while run(&mut writer, "SETNX e 2") == "0" {}
    expect_events(&mut all, "set e,expire e,expired e,set e");
    for node in &nodes {
        let mut http = node.client();
        http.add_to("web", "1", "all").succeeded();
        http.call("POST", "/increment", &json!({"key": "web", "quorum": "all"})).succeeded();
        http.call("POST", "/expire", &json!({"key": "web", "ttl_ms": 99_000})).succeeded();
        http.remove("web").succeeded();
        expect_events(&mut all, "set web,incrby web,expire web,del web");
    }
    nodes[0].kill9();
    wait_primary(&nodes[1..]);
    run(&mut writer, "SET last 1 PX 1");
    expect_events(&mut all[1..], "set last,expire last,expired last");
}

#[test]
fn keyspace_event_setting_survives_restart_and_reports_eviction() {
    let cache = ["--max-memory", "2MiB", "--eviction", "volatile-lru"];
    let mut node = Setup::new().args(REDIS).args(cache).start_ready();
    after(&node, "CONFIG SET notify-keyspace-events Eem,FLUSHALL");
    node.terminate();
    node.restart();
    node.wait_ready();
    let mut subscriber = [after(&node, "PSUBSCRIBE __keyevent*")];
    let mut cache = after(&node, "SET old 1 EX 999,HELLO 3,CLIENT TRACKING ON,MGET old none");
    after(&node, "SETRANGE large 1900000 x");
    expect_events(&mut subscriber, "keymiss none,evicted old");
    assert_eq!(next(&mut cache), "invalidate old");
}

#[test]
fn prefix_token_gets_events_only_for_its_own_keys() {
    let setup = Setup::new().args(REDIS);
    let (admin, app) =
        (token(&setup, "admin", "admin", &[]), token(&setup, "app", "read", &["--prefix", "app:"]));
    let node = setup.args(TOKENS).start_ready();
    let mut admin = after(&node, &format!("AUTH {admin},CONFIG SET notify-keyspace-events KEA"));
    let mut subscriber = after(&node, &format!("AUTH {app},PSUBSCRIBE __key*"));
    let mut cache = after(&node, &format!("AUTH {app},HELLO 3,CLIENT TRACKING ON BCAST"));
    let id = run(&mut admin, "PUBLISH __keys x,SET other 1,MSET secret 1 app:1 1,CLIENT ID");
    assert_eq!(next(&mut subscriber), "pmessage __key* __keyspace@0__:app:1 set");
    assert_eq!(next(&mut subscriber), "pmessage __key* __keyevent@0__:set app:1");
    assert_eq!(next(&mut cache), "invalidate app:1");
    cache.call(&format!("CLIENT TRACKING ON BCAST REDIRECT {id}")).refused("ERR The client ID");
}

#[test]
fn every_change_invalidates_client_caches_on_other_nodes() {
    let mut nodes = three(&["--write-quorum", "all"]);
    let (mut cache, mut writer) =
        (after(&nodes[1], "HELLO 3,CLIENT TRACKING ON"), connect(&nodes[2]));
    for (read, write, expected) in [
        ("GET k", "MSET unread 1 k 1", "k"),
        ("EVAL redis.call(unpack(ARGV)) 0 LLEN l", "RPUSH l a b", "l"),
        ("LRANGE l 0 -1", "LPOP l", "l"),
        ("TTL k", "EXPIRE k 99", "k"),
        ("GET k", "FLUSHALL", "nil"),
        ("SET e 1 PX 500,GET e", "PING", "e"),
        // The change gets here before the reply to the read.
        ("MULTI,GET k,SET k 2,EXEC", "PING", "k"),
        ("CLIENT TRACKING ON NOLOOP,MGET own k,SET own 1", "SET k 3", "k"),
        (
            "CLIENT TRACKING ON OPTIN,GET a,CLIENT CACHING YES,MULTI,GET b,EXEC,GET c",
            "MSET a 1 c 1 b 1",
            "b",
        ),
        (
            "CLIENT TRACKING OFF,CLIENT TRACKING ON BCAST PREFIX p NOLOOP,SET p0 1",
            "MSET q 1 p1 1 p2 1",
            "p1 p2",
        ),
    ] {
        run(&mut cache, read);
        run(&mut writer, write);
        assert_eq!(next(&mut cache), format!("invalidate {expected}"), "{read}");
    }

    let mut target = connect(&nodes[2]);
    let id = run(&mut target, "CLIENT ID");
    run(&mut target, "SUBSCRIBE __redis__:invalidate");
    let _source = after(&nodes[1], &format!("CLIENT TRACKING ON REDIRECT {id},GET k"));
    nodes[0].client().add("k", "4").succeeded();
    assert_eq!(next(&mut target), "message __redis__:invalidate k");

    let mut cache = after(&nodes[1], "HELLO 3,CLIENT TRACKING ON,GET probe");
    nodes[0].terminate();
    wait_writable(&mut writer);
    assert!(["invalidate probe", "invalidate nil"].contains(&&*next(&mut cache)));
}

#[test]
fn read_racing_with_write_never_stays_stale_in_client_cache() {
    let nodes = three(&["--worker-threads", "4"]);
    let mut cache = after(&nodes[1], "HELLO 3,CLIENT TRACKING ON");
    let (mut http, mut writer) = (nodes[2].client(), connect(&nodes[0]));
    for round in 0..100 {
        let key = format!("k{round}");
        thread::scope(|scope| {
            scope.spawn(|| match round % 2 {
                0 => drop(http.add(&key, "new").succeeded()),
                _ => drop(run(&mut writer, &format!("SET {key} new"))),
            });
            loop {
                let mut cached = words(cache.call(&format!("GET {key}")));
                while cached.starts_with("invalidate") {
                    cached = next(&mut cache);
                }
                if cached == "new" {
                    break;
                }
                while ![format!("invalidate {key}"), "invalidate nil".into()]
                    .contains(&next(&mut cache))
                {}
            }
        });
    }
}

#[test]
fn losing_primary_invalidates_whole_client_cache() {
    let mut nodes = ring::start(2, &[&REDIS[..], &MAJORITY].concat());
    wait_writable(&mut connect(&nodes[1]));
    let mut cache = after(&nodes[1], "HELLO 3,CLIENT TRACKING ON,GET k");
    nodes[0].kill9();
    assert_eq!(next(&mut cache), "invalidate nil");
}

#[test]
fn shard_channels_and_monitor_cover_whole_cluster() {
    let nodes = three(&[]);
    let (mut shard, mut plain) =
        (after(&nodes[1], "SSUBSCRIBE news"), after(&nodes[1], "PSUBSCRIBE *"));
    let mut client = connect(&nodes[2]);
    assert_eq!(run(&mut client, "PUBSUB SHARDNUMSUB news"), "news 1");
    assert_eq!(run(&mut client, "PUBSUB CHANNELS"), "");
    assert_eq!(run(&mut client, "SPUBLISH news a"), "1");
    assert_eq!(run(&mut client, "PUBLISH news b"), "1");
    assert_eq!(next(&mut shard), "smessage news a");
    assert_eq!(next(&mut plain), "pmessage * news b");
    assert_eq!(run(&mut shard, "SUNSUBSCRIBE"), "sunsubscribe news 0");

    let mut monitor = after(&nodes[1], "MONITOR");
    run(&mut client, "EVAL redis.call('dbsize') 0");
    let lines = next(&mut monitor) + &next(&mut monitor);
    assert!(lines.contains(r#"] "EVAL" "redis.call('dbsize')" "0""#), "{lines}");
    assert!(lines.contains(r#"[0 lua] "dbsize""#), "{lines}");
}
