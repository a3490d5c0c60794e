//! A rolling upgrade from the previous release, under load, as docs/versions.md describes it.
//!
//! `LALLY_TEST_PREVIOUS` is the binary of that release. `tests/release/previous` builds it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::thread;

use serde_json::{Value, json};

use super::client::{Client, JSON};
use super::node::{BINARY, Node, Setup, free_port};
use super::redis::address;
use super::redis_client::{Redis, Reply};
use super::ring;
use super::wait::{TIMEOUT, eventually, is};
use crate::results::{from_env, say};

/// How many rounds of writes each node must acknowledge between two steps.
const ROUNDS: usize = 30;

/// What one client knows about the data.
#[derive(Default)]
struct History {
    /// For each acknowledged write: a command that shows it, and the reply.
    checks: Vec<(String, Reply)>,
    increments_sent: i64,
    increments_acknowledged: i64,
}

impl History {
    /// Writes a key of each type. Stops at the first write that is not acknowledged.
    fn round(&mut self, http: &mut Client, redis: &mut Redis, name: &str) -> Option<()> {
        let mut request = |method, path, body: Value| {
            let reply = http.try_send(method, path, &[JSON], body.to_string().as_bytes()).ok()?;
            (reply.verdict() == "success").then_some(())
        };
        request("POST", "/add", json!({"key": name, "value": name, "ttl_ms": 3_600_000}))?;
        self.checks.push((format!("GET {name}"), Reply::text(name)));
        request("POST", "/add", json!({"key": format!("removed-{name}"), "value": name}))?;
        request("DELETE", "/remove", json!({"key": format!("removed-{name}")}))?;
        self.checks.push((format!("GET removed-{name}"), Reply::Nothing));
        for (write, read, reply) in [
            ("HSET map-# field v", "HGET map-# field", Reply::text("v")),
            ("SADD set-# node", "SISMEMBER set-# node", Reply::Number(1)),
            ("ZADD scores-# 1.5 node", "ZSCORE scores-# node", Reply::text("1.5")),
            ("RPUSH list-# a b", "LINDEX list-# 1", Reply::text("b")),
        ] {
            let Ok(Reply::Number(_)) = redis.try_call(&write.replace('#', name)) else {
                return None;
            };
            self.checks.push((read.replace('#', name), reply));
        }
        self.increments_sent += 1;
        let Ok(Reply::Number(_)) = redis.try_call("INCR counter") else { return None };
        self.increments_acknowledged += 1;
        Some(())
    }
}

/// Writes through one node whenever it is up, and counts rounds in `rounds`. Stops when that is dropped.
fn write(http: SocketAddr, redis: SocketAddr, rounds: &Weak<AtomicUsize>) -> History {
    let mut history = History::default();
    let mut names = (0..u32::MAX).map(|number| format!("{}-{number}", http.port()));
    while rounds.strong_count() > 0 {
        let mut redis = eventually("the node is back", TIMEOUT, || Redis::try_connect(redis));
        let mut http = Client::new(http);
        while history.round(&mut http, &mut redis, &names.next().unwrap()).is_some()
            && let Some(rounds) = rounds.upgrade()
        {
            rounds.fetch_add(1, Ordering::Relaxed);
        }
    }
    history
}

/// Waits until each of these clients has more rounds acknowledged.
fn wait_writes<'a>(rounds: impl IntoIterator<Item = &'a Arc<AtomicUsize>>) {
    for count in rounds {
        let wanted = count.load(Ordering::Relaxed) + ROUNDS;
        eventually("the node takes writes", TIMEOUT, || {
            let count = count.load(Ordering::Relaxed);
            is(count >= wanted, count)
        });
    }
}

/// Waits until the nodes see each other, all take writes, and messages arrive everywhere.
fn wait_working(nodes: &[Node], rounds: &[Arc<AtomicUsize>]) {
    ring::wait_joined(nodes);
    wait_writes(rounds);
    for (sender, receiver) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
        let mut subscriber = Redis::connect(address(receiver));
        subscriber.call("SUBSCRIBE news");
        Redis::connect(address(sender)).call("PUBLISH news hello");
        let message = ["message", "news", "hello"].map(Reply::text);
        assert_eq!(subscriber.read().unwrap(), Reply::List(message.into()));
    }
}

fn stop(node: &mut Node) {
    eventually("it is safe to stop the node", TIMEOUT, || {
        let reply = node.client().ask("GET", "/cluster/safe-to-stop");
        is(reply.json()["safe"] == true, reply.body)
    });
    assert_eq!(node.terminate(), Some(0));
}

#[test]
#[ignore = "needs the previous release; run by make verify PARTS=upgrade"]
fn rolling_upgrade_loses_no_acknowledged_write() {
    let previous: PathBuf =
        from_env("LALLY_TEST_PREVIOUS").expect("run `make verify PARTS=upgrade`");
    let present = from_env("LALLY_TEST_PRESENT").unwrap_or(PathBuf::from(BINARY));
    let setup = || {
        let args = ["--write-quorum", "majority", "--redis-port", &free_port().to_string()];
        Setup::new().binary(&previous).args(args)
    };
    let mut nodes = vec![setup().start_ready()];
    let seed = nodes[0].grpc();
    nodes.extend([setup().seed(seed).start(), setup().seed(seed).start()]);
    let histories: Vec<History> = thread::scope(|scope| {
        let rounds: [Arc<AtomicUsize>; 3] = Default::default();
        let clients = nodes.iter().zip(&rounds).map(|(node, rounds)| {
            let (http, redis, rounds) = (node.http(), address(node), Arc::downgrade(rounds));
            scope.spawn(move || write(http, redis, &rounds))
        });
        let clients: Vec<_> = clients.collect();
        wait_working(&nodes, &rounds);
        // The first node is downgraded once. The second one has a snapshot from the previous release.
        assert_eq!(nodes[1].client().ask("POST", "/admin/compact").status, 200);
        for (place, binary) in
            [(0, &present), (0, &previous), (0, &present), (1, &present), (2, &present)]
        {
            stop(&mut nodes[place]);
            wait_writes([1, 2].map(|other| &rounds[(place + other) % 3]));
            nodes[place].restart_as(|setup| setup.binary(binary));
            wait_working(&nodes, &rounds);
        }
        drop(rounds);
        clients.into_iter().map(|client| client.join().unwrap()).collect()
    });

    ring::wait_equal(&nodes);
    let checks: Vec<_> = histories.iter().flat_map(|history| &history.checks).collect();
    let least: i64 = histories.iter().map(|history| history.increments_acknowledged).sum();
    let most: i64 = histories.iter().map(|history| history.increments_sent).sum();
    for node in &nodes {
        let mut redis = Redis::connect(address(node));
        for (read, reply) in &checks {
            assert_eq!(&redis.call(read), reply, "{read}");
        }
        let counted = redis.call("INCRBY counter 0").number();
        assert!((least..=most).contains(&counted), "{counted}, not {least} to {most}");
    }
    say(&format!(
        "upgrade: {} writes and {least} increments acknowledged, none lost",
        checks.len()
    ));
}
