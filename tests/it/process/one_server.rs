//! To Redis clients, a cluster is one server: commits are atomic, reads see earlier writes, and a change of the primary
//! repeats nothing.
//!
//! The first node of a cluster is its first primary. Tests that cut links are in `network/one_server.rs`.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, iter, thread};

use serde_json::json;

use super::node::{Node, Setup, file_with, free_port};
use super::redis::{REDIS, address, id};
use super::redis_client::{Redis, Reply};
use super::redis_load::Load;
use super::ring;
use super::scripts::eval;
use super::slow_disk::hanging;
use super::wait::{TIMEOUT, eventually, is};
use crate::results::{self, from_env, short_or_long};
use crate::simulation::redis_checks::Promises;
use crate::small_disk::SmallDisk;

/// Arguments that set the read and write quorums to `majority`.
pub const MAJORITY: [&str; 4] = ["--read-quorum", "majority", "--write-quorum", "majority"];

/// Arguments for four worker threads, so that races can occur on any machine.
const THREADS: [&str; 2] = ["--worker-threads", "4"];

pub fn connect(node: &Node) -> Redis {
    Redis::connect(address(node))
}

/// The primary's id and term as `node` sees them. Returns its `/cluster` response unless it sees exactly one.
pub fn primary(node: &Node) -> Result<(String, u64), String> {
    let cluster = node.cluster();
    let all = cluster["members"].as_array().unwrap().iter().chain([&cluster["node"]]);
    match all.filter(|peer| peer["primary"] == true).collect::<Vec<_>>()[..] {
        [primary] => {
            Ok((primary["id"].as_str().unwrap().to_owned(), cluster["term"].as_u64().unwrap()))
        }
        _ => Err(cluster.to_string()),
    }
}

/// Waits until these nodes agree on the primary. Returns its index and its term.
pub fn wait_primary(nodes: &[Node]) -> (usize, u64) {
    eventually("all nodes have the same primary", TIMEOUT, || {
        let seen = nodes.iter().map(primary).collect::<Result<Vec<_>, _>>()?;
        let index = nodes.iter().position(|node| id(node) == seen[0].0);
        let index = index.filter(|_| seen.iter().all(|other| *other == seen[0]));
        index.map(|index| (index, seen[0].1)).ok_or_else(|| format!("{seen:?}"))
    })
}

/// Waits until a write succeeds, as after a failover.
pub fn wait_writable(client: &mut Redis) {
    eventually("a write succeeds", TIMEOUT, || match client.call("SET probe 1") {
        Reply::Error(error) if error.starts_with("NOREPLICAS") => Err(error),
        reply => {
            assert_eq!(reply, ok());
            Ok(())
        }
    });
}

fn ok() -> Reply {
    Reply::text("OK")
}

fn texts<const N: usize>(texts: [&str; N]) -> Reply {
    Reply::List(texts.map(Reply::text).to_vec())
}

/// A connection that reads the copy of its own node.
fn connect_readonly(node: &Node) -> Redis {
    let mut client = connect(node);
    assert_eq!(client.call("READONLY"), ok());
    client
}

/// Starts three nodes, of which the first is the primary.
pub fn three(args: &[&str]) -> Vec<Node> {
    let nodes = ring::start(3, &[&REDIS, args].concat());
    assert_eq!(wait_primary(&nodes).0, 0);
    nodes
}

/// Sends commands without waiting for their replies.
fn send_all(client: &mut Redis, commands: &[String]) {
    for command in commands {
        client.send(&command.split(' ').collect::<Vec<_>>()).unwrap();
    }
}

/// Reads `count` replies and asserts that none is an error.
#[track_caller]
fn read_all(client: &mut Redis, count: usize) {
    for _ in 0..count {
        let reply = client.read().unwrap();
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    }
}

#[track_caller]
fn pipeline(client: &mut Redis, commands: &[String]) {
    send_all(client, commands);
    read_all(client, commands.len());
}

/// Pairs of a name and this value: `first`, 500 others, and `last`.
fn pairs(value: usize) -> Vec<String> {
    let others = (0..500).map(|i| format!("other{i}"));
    let names = iter::once("first".to_owned()).chain(others).chain(["last".to_owned()]);
    names.map(|name| format!("{name} {value}")).collect()
}

/// Repeats a read of two values while `write` runs several times. Each pair must be `is_whole`.
fn read_during(
    reader: &mut Redis,
    read: &str,
    is_whole: fn(&Reply, &Reply) -> bool,
    write: impl FnMut(usize) + Send,
) {
    thread::scope(|scope| {
        let writing = scope.spawn(|| (0..short_or_long(5, 20)).for_each(write));
        while !writing.is_finished() {
            let reply = reader.call(read);
            let is_whole = matches!(&reply, Reply::List(pair) if is_whole(&pair[0], &pair[1]));
            assert!(is_whole, "{read} saw a part of a commit: {reply:?}");
        }
    });
}

/// Writes with a script, `MULTI`, `MSET`, `HSET` and `RENAME`, and reads at the same time.
fn no_commit_is_seen_in_part(mut writer: Redis, mut reader: Redis) {
    let script = "local n = redis.call('incr', 'round') redis.call('set', 'first', n) \
                  for i = 1, 500 do redis.call('set', 'other' .. i, n) end \
                  redis.call('set', 'last', n) return n";
    let (mget, same) = ("MGET first last", Reply::eq);
    read_during(&mut reader, mget, same, |_| _ = eval(&mut writer, script).number());
    read_during(&mut reader, mget, same, |round| {
        let sets = pairs(round).into_iter().map(|pair| format!("SET {pair}"));
        let commands = iter::once("MULTI".to_owned()).chain(sets).chain(["EXEC".to_owned()]);
        pipeline(&mut writer, &commands.collect::<Vec<_>>());
    });
    read_during(&mut reader, mget, same, |round| {
        assert_eq!(writer.call(&format!("MSET {}", pairs(round).join(" "))), ok());
    });
    read_during(&mut reader, "HMGET hash first last", same, |round| {
        writer.call(&format!("HSET hash {}", pairs(round).join(" "))).number();
    });

    assert_eq!(writer.call("SET here value"), ok());
    eventually("the reader has the key", TIMEOUT, || {
        is(reader.call("GET here") == Reply::text("value"), "another reply")
    });
    let is_in_one_place = |here: &Reply, there: &Reply| here != there;
    read_during(&mut reader, "MGET here there", is_in_one_place, |_| {
        for rename in ["RENAME here there", "RENAME there here"].repeat(10) {
            assert_eq!(writer.call(rename), ok());
        }
    });
}

#[test]
fn commits_are_atomic_on_single_node() {
    let node = Setup::new().args(REDIS).args(THREADS).start_ready();
    no_commit_is_seen_in_part(connect(&node), connect(&node));
}

#[test]
fn commits_are_atomic_for_clients_of_other_nodes() {
    let nodes = three(&THREADS);
    no_commit_is_seen_in_part(connect(&nodes[1]), connect(&nodes[2]));
}

#[test]
fn replica_applies_commit_atomically() {
    let nodes = ring::start(2, &[REDIS, THREADS].concat());
    no_commit_is_seen_in_part(connect(&nodes[0]), connect_readonly(&nodes[1]));
}

#[test]
fn sigkill_during_large_commit_keeps_all_or_nothing() {
    const KEYS: usize = 200;
    let mset = |letter: &str| {
        let pairs = (0..KEYS).map(|i| format!("key{i} {}", letter.repeat(30_000)));
        format!("MSET {}", pairs.collect::<Vec<_>>().join(" "))
    };
    let mut node = Setup::new().args(REDIS).start_ready();
    assert_eq!(connect(&node).call(&mset("a")), ok());
    let mut before = Reply::text("a");
    for letter in ["b", "c"] {
        let (mut client, marker) = (connect(&node), format!("marker-{letter}"));
        assert_eq!(client.call(&format!("SET {marker} 1")), ok());
        let (log, _) = file_with(&node.setup().data_dir(), &marker);
        let len = || fs::metadata(&log).unwrap().len();
        let (command, old_len) = (mset(letter), len());
        let writing = thread::spawn(move || client.try_call(&command));
        // Without a pause, since the commit reaches the log within milliseconds.
        while len() < old_len + 100_000 && !writing.is_finished() {
            thread::yield_now();
        }
        node.kill9();
        let is_acknowledged = writing.join().unwrap().is_ok_and(|reply| reply == ok());
        node.restart();
        node.wait_ready();

        let mut client = connect(&node);
        let found: Vec<_> =
            (0..KEYS).map(|i| client.call(&format!("GETRANGE key{i} -1 -1"))).collect();
        let is_all = |wanted: &Reply| found.iter().all(|reply| reply == wanted);
        assert!(is_all(&Reply::text(letter)) || is_all(&before) && !is_acknowledged, "{found:?}");
        before = found[0].clone();
    }
}

#[test]
fn read_on_one_node_sees_write_through_another() {
    let nodes = three(&[]);
    let mut clients: Vec<_> = nodes.iter().map(connect).collect();
    for (writer, reader) in [(1, 2), (2, 1), (0, 1), (1, 0)] {
        for count in 0..short_or_long(50, 200) {
            assert_eq!(clients[writer].call(&format!("SET session {count}")), ok());
            let read = clients[reader].call("GET session");
            assert_eq!(read, Reply::Text(count.to_string()), "from node {writer} to {reader}");
        }
    }
}

#[test]
fn worker_that_pops_job_id_sees_job_data() {
    let nodes = three(&[]);
    let (mut producer, mut worker) = (connect(&nodes[1]), connect(&nodes[2]));
    let payload = "x".repeat(500_000);
    for job in 0..short_or_long(6, 20) {
        worker.send(&["BLPOP", "queue", "0"]).unwrap();
        let (store, push) = (format!("HSET job{job} data {payload}"), format!("RPUSH queue {job}"));
        send_all(&mut producer, &["MULTI".to_owned(), store, push, "EXEC".to_owned()]);
        assert_eq!(worker.read().unwrap(), texts(["queue", &job.to_string()]));
        assert_eq!(worker.call(&format!("HSTRLEN job{job} data")), Reply::Number(500_000));
        read_all(&mut producer, 4);
    }
}

#[test]
fn pubsub_message_does_not_overtake_earlier_write() {
    let nodes = three(&[]);
    let [mut publisher, mut subscriber, mut reader] = [1, 2, 2].map(|i| connect(&nodes[i]));
    subscriber.call("SUBSCRIBE news");
    let payload = "x".repeat(500_000);
    for key in (0..20).map(|i| format!("key{i}")) {
        send_all(&mut publisher, &[format!("SET {key} {payload}"), format!("PUBLISH news {key}")]);
        assert_eq!(subscriber.read().unwrap(), texts(["message", "news", &key]));
        assert_eq!(reader.call(&format!("STRLEN {key}")), Reply::Number(500_000));
        read_all(&mut publisher, 2);
    }
}

#[test]
fn script_messages_keep_order_on_every_node() {
    let nodes = three(&[]);
    let mut subscribers: Vec<_> = nodes.iter().map(connect).collect();
    for subscriber in &mut subscribers {
        subscriber.call("SUBSCRIBE news");
    }
    let script = "for i = 1, 10001 do redis.call('publish', 'news', i) end return 0";
    assert_eq!(eval(&mut connect(&nodes[1]), script), Reply::Number(0));
    for subscriber in &mut subscribers {
        for number in 1..=10_001 {
            assert_eq!(subscriber.read().unwrap(), texts(["message", "news", &number.to_string()]));
        }
    }
}

#[test]
fn subscriber_gets_exactly_messages_published_while_subscribed() {
    let nodes = three(&[]);
    let [mut publisher, mut subscriber] = [0, 2].map(|i| connect(&nodes[i]));
    // The message waits behind this write at the node of the subscriber.
    let write = format!("SET key {}", "x".repeat(500_000));
    for round in 0..short_or_long(6, 20) {
        pipeline(&mut publisher, &[write.clone(), "PUBLISH news early".to_owned()]);
        subscriber.call("SUBSCRIBE news");
        pipeline(&mut publisher, &[write.clone(), format!("PUBLISH news {round}")]);
        let first = subscriber.call(if round % 2 == 0 { "PING" } else { "UNSUBSCRIBE" });
        assert_eq!(first, texts(["message", "news", &round.to_string()]));
        read_all(&mut subscriber, 1);
        subscriber.call("UNSUBSCRIBE");
    }
}

/// Sends a command, and waits until the client is blocked. Returns its id.
fn block(client: &mut Redis, command: &str, node: &Node) -> i64 {
    let id = client.call("CLIENT ID").number();
    send_all(client, &[command.to_owned()]);
    let mut other = connect(node);
    eventually("the client is blocked", TIMEOUT, || {
        let line = format!("{:?}", other.call(&format!("CLIENT LIST ID {id}")));
        is(line.contains("b db="), &line)
    });
    // This write reaches the primary after the blocked client's registration.
    assert_eq!(other.call("SET probe 1"), ok());
    id
}

#[test]
fn later_client_cannot_take_element_from_blocked_client() {
    let nodes = three(&[]);
    let [mut later, mut first] = [0, 1].map(|i| connect(&nodes[i]));
    block(&mut first, "BLPOP q 0", &nodes[1]);
    send_all(&mut later, &["RPUSH q one".to_owned(), "BLPOP q 0".to_owned()]);
    assert_eq!(first.read().unwrap(), texts(["q", "one"]));
    assert_eq!(first.call("RPUSH q two"), Reply::Number(1));
    read_all(&mut later, 1);
    assert_eq!(later.read().unwrap(), texts(["q", "two"]));
}

#[test]
fn blocked_client_gets_messages_and_is_unblocked_from_other_node() {
    let nodes = three(&[]);
    let [mut other, mut client] = [2, 1].map(|i| connect(&nodes[i]));
    pipeline(&mut client, &["HELLO 3".to_owned(), "SUBSCRIBE news".to_owned()]);
    for command in ["BLPOP q 0", "WAIT 5 0"] {
        let id = block(&mut client, command, &nodes[1]);
        if command.starts_with("BLPOP") {
            assert_eq!(other.call("PUBLISH news hello"), Reply::Number(1));
            assert_eq!(client.read().unwrap(), texts(["message", "news", "hello"]));
        }
        assert_eq!(other.call(&format!("CLIENT UNBLOCK {id} ERROR")), Reply::Number(1));
        client.read().unwrap().refused("UNBLOCKED");
    }
}

#[test]
fn returning_primary_forgets_blocked_clients_served_elsewhere() {
    let nodes = three(&[]);
    let [mut pusher, mut worker] = [0, 2].map(|i| connect(&nodes[i]));
    let give_role = |to: usize| {
        let moved =
            nodes[to].client().call("POST", "/cluster/failover", &json!({ "id": id(&nodes[to]) }));
        assert_eq!(moved.json()["status"], "success");
    };
    block(&mut worker, "BLPOP q 0", &nodes[2]);
    give_role(1);
    assert_eq!(pusher.call("RPUSH q one"), Reply::Number(1));
    assert_eq!(worker.read().unwrap(), texts(["q", "one"]));
    give_role(0);
    assert_eq!(pusher.call("RPUSH q two"), Reply::Number(1));
    assert_eq!(pusher.call("BLPOP q 0.01"), texts(["q", "two"]));
}

/// Restarts one node after the other, `LALLY_RESTARTS` times in all.
fn restart_under_load(args: &[&str]) {
    let mut nodes = three(args);
    let load = Load::new(&nodes);
    load.during(results::seed(), || {
        load.wait_for_progress();
        for site in (0..nodes.len()).cycle().take(from_env("LALLY_RESTARTS").unwrap_or(6)) {
            load.remove(site);
            assert_eq!(nodes[site].terminate(), Some(0));
            nodes[site].restart();
            ring::wait_joined(&nodes);
            load.add(site, &nodes[site]);
            load.wait_for_progress();
        }
    });
    assert_eq!(load.check(Promises::NoErrors), [""; 0]);
}

#[test]
#[ignore = "needs the machine for itself; run by make test-system"]
fn rolling_restarts_under_load_repeat_nothing_and_fail_no_request() {
    restart_under_load(&[]);
}

#[test]
#[ignore = "needs the machine for itself; run by make test-system"]
fn rolling_restarts_with_majorities_repeat_nothing_and_fail_no_request() {
    restart_under_load(&MAJORITY);
}

#[test]
#[ignore = "needs the machine for itself; run by make test-system"]
fn joining_node_with_smaller_id_does_not_become_primary() {
    // Ids are random. With this one in the upper half, at least every second new id is smaller.
    let mut founders = iter::repeat_with(|| Setup::new().args(REDIS).start_ready());
    let founder = founders.find(|node| id(node).as_str() >= "8").unwrap();
    let seed = founder.grpc();
    let join = || Setup::new().args(REDIS).seed(seed).start_ready();
    let mut nodes = vec![founder, join()];
    ring::wait_joined(&nodes);
    let (before, load) = (wait_primary(&nodes), Load::new(&nodes));
    load.during(results::seed(), || {
        load.wait_for_progress();
        let mut joined = join();
        while id(&joined) > id(&nodes[0]) {
            assert_eq!(joined.terminate(), Some(0));
            joined = join();
        }
        // The clients of the second node move to the new one.
        load.add(1, &joined);
        nodes.push(joined);
        load.wait_for_progress();
    });
    assert_eq!(load.check(Promises::NoErrors), [""; 0]);
    assert_eq!(wait_primary(&nodes), before);
}

#[test]
fn paused_primary_undoes_no_writes_when_it_resumes() {
    let nodes = three(&[]);
    let mut client = connect(&nodes[1]);
    let elements: Vec<_> = (0..200).map(|i| i.to_string()).collect();
    assert_eq!(client.call(&format!("RPUSH queue {}", elements.join(" "))), Reply::Number(200));
    assert_eq!(client.call("HSET stock left 1000"), Reply::Number(1));
    assert_eq!(client.call("WAIT 2 0"), Reply::Number(2));

    nodes[0].hang();
    wait_writable(&mut client);
    let decrement = "local left = redis.call('hget', 'stock', 'left') - 1 \
                     redis.call('hset', 'stock', 'left', left) return left";
    let take = |client: &mut Redis, number: i64| {
        assert_eq!(client.call("LPOP queue"), Reply::Text(number.to_string()));
        assert_eq!(eval(client, decrement), Reply::Number(999 - number));
    };
    (0..100).for_each(|number| take(&mut client, number));
    nodes[0].signal("CONT");
    (100..150).for_each(|number| take(&mut client, number));

    assert_ne!(wait_primary(&nodes).0, 0);
    take(&mut connect(&nodes[0]), 150);
    ring::wait_equal(&nodes);
    for mut replica in nodes.iter().map(connect_readonly) {
        assert_eq!(replica.call("LLEN queue"), Reply::Number(49));
        assert_eq!(replica.call("HGET stock left"), Reply::text("849"));
    }
}

#[test]
#[ignore = "needs strace; run by make test-system"]
fn primary_with_hung_disk_fails_over_and_writes_continue() {
    let setup = Setup::new().args(REDIS);
    let mut first = setup.clone().start_ready();
    first.client().add("there", "1").succeeded();
    assert_eq!(first.terminate(), Some(0));
    let mut nodes = vec![hanging(&setup).start_ready()];
    let seed = nodes[0].grpc();
    nodes.extend((0..2).map(|_| Setup::new().args(REDIS).seed(seed).start()));
    ring::wait_joined(&nodes);
    assert_eq!(wait_primary(&nodes).0, 0);

    let (mut client, old) = (connect(&nodes[1]), id(&nodes[0]));
    let mut failed = 0;
    eventually("another node has the role", TIMEOUT, || {
        let reply = client.call("SET key value");
        if reply != ok() {
            reply.refused("NOREPLICAS");
            failed += 1;
        }
        primary(&nodes[1]).and_then(|(primary, _)| is(primary != old, "the old primary"))
    });
    assert!(failed <= 1, "{failed} writes failed, but only one was on its way");
    for (count, node) in (1..=20).zip(nodes[1..].iter().cycle()) {
        assert_eq!(connect(node).call("INCR after"), Reply::Number(count));
    }
    ring::wait_equal(&nodes);
    assert_eq!(connect(&nodes[0]).call("GET after"), Reply::text("20"));
}

/// Starts a node with majority quorums behind a proxy, which adds the bytes of its peers' connections to `bytes`.
fn start_counted(setup: Setup, bytes: &Arc<AtomicUsize>) -> Node {
    let copy = |mut from: TcpStream, mut to: TcpStream, bytes: Arc<AtomicUsize>| {
        to.set_nodelay(true).ok();
        thread::spawn(move || {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(len @ 1..) = from.read(&mut buffer) {
                bytes.fetch_add(len, Ordering::Relaxed);
                if to.write_all(&buffer[..len]).is_err() {
                    break;
                }
            }
            to.shutdown(Shutdown::Both).ok();
        });
    };
    let proxy = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let advertised = proxy.local_addr().unwrap().to_string();
    let (real, bytes) = (SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())), Arc::clone(bytes));
    thread::spawn(move || {
        for peer in proxy.incoming().map_while(Result::ok) {
            let Ok(node) = TcpStream::connect(real) else { continue };
            copy(peer.try_clone().unwrap(), node.try_clone().unwrap(), Arc::clone(&bytes));
            copy(node, peer, Arc::clone(&bytes));
        }
    });
    let setup = setup.args(REDIS).args(MAJORITY).args(["--advertise-addr", &advertised]);
    setup.grpc_port(Some(real.port())).start_ready()
}

#[test]
fn majority_commands_do_not_transfer_whole_key_between_nodes() {
    let bytes = Arc::new(AtomicUsize::new(0));
    let mut nodes = vec![start_counted(Setup::new(), &bytes)];
    let seed = nodes[0].grpc();
    nodes.extend((0..2).map(|_| start_counted(Setup::new().seed(seed), &bytes)));
    let mut client = connect(&nodes[1]);
    let value = "x".repeat(100);
    for batch in 0..10 {
        let fields: Vec<_> = (0..1_000).map(|i| format!("{batch}-{i} {value}")).collect();
        let store = format!("HSET hash {}", fields.join(" "));
        let push = format!("RPUSH queue{}", " job".repeat(1_000));
        pipeline(&mut client, &[store, push, "LPOP queue 1000".to_owned()]);
    }
    assert_eq!(client.call("WAIT 2 0"), Reply::Number(2));
    let loaded = bytes.load(Ordering::Relaxed);
    assert!(loaded > 1_000_000, "the proxies saw only {loaded} bytes");

    for mut client in nodes.iter().map(connect) {
        for _ in 0..10 {
            assert_eq!(client.call("HGET hash 5-500"), Reply::text(&value));
            assert_eq!(client.call("RPUSH queue job"), Reply::Number(1));
            assert_eq!(client.call("LPOP queue"), Reply::text("job"));
        }
    }
    // One copy of the hash is 1 MB. The rest is room for heartbeats.
    let sent = bytes.load(Ordering::Relaxed) - loaded;
    assert!(sent < 500_000, "90 small commands took {sent} bytes");
}

#[test]
fn loaded_script_survives_primary_shutdown() {
    let mut nodes = three(&[]);
    let mut client = connect(&nodes[2]);
    client.send(&["SCRIPT", "LOAD", "return redis.call('incr', 'n')"]).unwrap();
    let Reply::Text(sha) = client.read().unwrap() else { panic!("the script was not loaded") };
    assert_eq!(nodes[0].terminate(), Some(0));
    let run = format!("EVALSHA {sha} 0");
    assert_eq!(client.call(&run), Reply::Number(1));
    assert_eq!(connect(&nodes[1]).call(&run), Reply::Number(2));
}

#[test]
#[ignore = "needs root; run by make test-system"]
fn node_with_full_disk_serves_new_values_but_does_not_count_for_wait() {
    let setup = Setup::new().args(REDIS);
    let disk = SmallDisk::mount(&setup.data_dir(), 1 << 20);
    let mut nodes = ring::start(2, &REDIS);
    nodes.push(setup.clone().seed(nodes[0].grpc()).start());
    ring::wait_joined(&nodes);
    let mut client = connect(&nodes[2]);
    assert_eq!(client.call("SET first old"), ok());
    assert_eq!(client.call("WAIT 2 0"), Reply::Number(2));

    disk.take_all();
    let large = "x".repeat(200_000);
    assert_eq!(client.call(&format!("SET first {large}")), ok());
    assert!(client.call("GET first") == Reply::text(&large), "not the new value");
    assert_eq!(client.call("SET second small"), ok());
    assert!(client.call("WAIT 2 300").number() < 2);

    disk.free();
    assert_eq!(client.call("SET third small"), ok());
    assert_eq!(client.call("WAIT 2 0"), Reply::Number(2));
    assert_eq!(connect_readonly(&nodes[2]).call("STRLEN first"), Reply::Number(200_000));
}

#[test]
fn wait_counts_only_nodes_that_have_all_earlier_writes() {
    let mut nodes = three(&[]);
    let mut client = connect(&nodes[0]);
    nodes[2].kill9();
    assert_eq!(client.call("SET first 1"), ok());
    assert_eq!(client.call("WAIT 1 0"), Reply::Number(1));
    assert!(client.call("WAIT 2 200").number() < 2);

    nodes[2].restart();
    assert_eq!(client.call("SET second 2"), ok());
    assert_eq!(client.call("WAIT 2 0"), Reply::Number(2));
    nodes[2].wait_ready();
    // Now the third node cannot fetch anything from the others.
    nodes[..2].iter().for_each(Node::hang);
    assert_eq!(connect_readonly(&nodes[2]).call("MGET first second"), texts(["1", "2"]));
}

#[test]
fn wait_timeout_on_non_primary_returns_acknowledged_count() {
    let nodes = three(&[]);
    let mut client = connect(&nodes[1]);
    nodes[2].hang();
    assert_eq!(client.call("SET k v"), ok());
    assert_eq!(client.call("WAIT 1 0"), Reply::Number(1));
    assert_eq!(client.call("WAIT 2 900"), Reply::Number(1));
}

#[test]
fn publish_does_not_wait_for_a_paused_node() {
    // With this timeout, a PUBLISH that waited would block until the paused node is marked down.
    let nodes = three(&["--request-timeout", "10s"]);
    let [mut publisher, mut subscriber, mut paused] = [1, 0, 2].map(|i| connect(&nodes[i]));
    subscriber.call("SUBSCRIBE news");
    paused.call("SUBSCRIBE news");
    nodes[2].hang();
    for text in ["one", "two", "three"] {
        assert!(publisher.call(&format!("PUBLISH news {text}")).number() >= 1);
        assert_eq!(subscriber.read().unwrap(), texts(["message", "news", text]));
    }
    assert_eq!(ring::state_is(&nodes[1], &nodes[2], "alive"), Ok(()));
}

#[test]
fn pubsub_numsub_and_client_list_cover_all_nodes() {
    let nodes = three(&[]);
    let mut subscribers: Vec<_> = nodes.iter().map(connect).collect();
    for (i, subscriber) in subscribers.iter_mut().enumerate() {
        assert_eq!(subscriber.call(&format!("CLIENT SETNAME socket{i}")), ok());
        subscriber.call("SUBSCRIBE news");
    }
    for mut client in nodes.iter().map(connect) {
        let counted = Reply::List(vec![Reply::text("news"), Reply::Number(3)]);
        assert_eq!(client.call("PUBSUB NUMSUB news"), counted);
        let Reply::Text(list) = client.call("CLIENT LIST") else { panic!("no list of clients") };
        for i in 0..nodes.len() {
            assert_eq!(list.matches(&format!(" name=socket{i} ")).count(), 1, "{list}");
        }
    }
}

#[test]
fn manual_failover_is_shown_and_logged_by_every_node() {
    let nodes = three(&[]);
    let ids: Vec<_> = nodes.iter().map(id).collect();
    let mut client = connect(&nodes[1]);
    let mut last = wait_primary(&nodes);
    let mut count = 0;
    let mut wait_moved = || {
        count += 1;
        assert_eq!(client.call("INCR n"), Reply::Number(count));
        let (primary, term) = wait_primary(&nodes);
        assert!(primary != last.0 && term > last.1, "{last:?}, then {:?}", (primary, term));
        let fields = [format!("primary={}", ids[primary]), format!("term={term} ")];
        for node in &nodes {
            node.wait_for_log(&["new primary", &fields[0], &fields[1], "reason="]);
            let log = node.log();
            let is_about_it =
                |line: &&str| line.contains("new primary") && line.contains(&fields[1]);
            assert_eq!(log.lines().filter(is_about_it).count(), 1, "{log}");
        }
        nodes[primary].wait_for_log(&["new primary", &fields[1], "an operator asked for it"]);
        last = (primary, term);
        last
    };

    let post = |body| nodes[1].client().call("POST", "/cluster/failover", &body);
    let answer = post(json!({ "id": ids[2] })).json();
    let (primary, term) = wait_moved();
    assert_eq!(answer, json!({ "status": "success", "primary": ids[2], "term": term }));
    assert_eq!(primary, 2);
    post(json!({ "id": "0000000000000001" })).failed(404, "not_found");

    let command = Setup::new().env("LALLY_ADDR", &nodes[1].http().to_string());
    for (args, wanted) in
        [(vec!["failover", &nodes[0].http().to_string()], Some(0)), (vec!["failover"], None)]
    {
        let finished = command.run_command(args);
        assert_eq!(finished.code, Some(0), "{finished:?}");
        let (primary, term) = wait_moved();
        assert_eq!(finished.stdout, format!("primary {}, term {term}\n", ids[primary]));
        assert!(wanted.is_none_or(|wanted| wanted == primary), "node {primary} has the role");
    }
}
