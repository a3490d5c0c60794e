//! Redis functions as data of the cluster, and their limits. `tests/redis` checks their replies.

use super::node::{Node, Setup};
use super::redis::{REDIS, address};
use super::redis_client::{Redis, Reply};
use super::ring;
use super::scripts::eval;

fn connect(node: &Node) -> Redis {
    Redis::connect(address(node))
}

fn load(client: &mut Redis, library: &str, code: &str) -> Reply {
    client
        .send(&["FUNCTION", "LOAD", "REPLACE", &format!("#!lua name={library}\n{code}")])
        .unwrap();
    client.read().unwrap()
}

/// Loads a library with one function.
fn define(client: &mut Redis, library: &str, function: &str, body: &str) {
    let code = format!("redis.register_function('{function}', function(keys) {body} end)");
    assert_eq!(load(client, library, &code), Reply::text(library));
}

#[test]
fn libraries_survive_flushes_failovers_and_restarts_and_are_in_backups() {
    let mut nodes = ring::start(3, &REDIS);
    let mut client = connect(&nodes[1]);
    define(&mut client, "removed", "gone", "return 1");
    client.call("FUNCTION DELETE removed");
    for turn in 0..3 {
        define(&mut connect(&nodes[turn]), "shop", "turn", &format!("return '{turn}'"));
        let mut other = connect(&nodes[(turn + 1) % 3]);
        other.call("FLUSHALL");
        other.call("SCRIPT FLUSH");
        nodes[turn].terminate();
        assert_eq!(other.call("FCALL turn 0"), Reply::text(&turn.to_string()));
        nodes[turn].restart();
        ring::wait_joined(&nodes);
    }
    let backup = nodes[0].setup().dir().join("backup").display().to_string();
    let command = ["backup", &backup, "--from", &nodes[0].http().to_string()];
    assert_eq!(nodes[0].setup().run_command(command).code, Some(0));
    let restored = Setup::new().args(REDIS).args(["--replay-log", &backup]).start_ready();
    let mut client = connect(&restored);
    assert_eq!(client.call("FCALL turn 0"), Reply::text("2"));
    client.call("FCALL gone 0").refused("ERR Function not found");
    assert_eq!(client.call("KEYS *"), Reply::List(Vec::new()));
}

#[test]
fn libraries_loaded_on_separate_nodes_merge_per_library() {
    let mut nodes = [(); 2].map(|()| Setup::new().args(REDIS).start_ready());
    let [mut first, mut second] = nodes.each_ref().map(connect);
    define(&mut first, "b", "shared", "return 'b'");
    define(&mut first, "both", "older", "return 1");
    define(&mut second, "flushed", "flushed", "return 1");
    second.call("FUNCTION FLUSH");
    define(&mut second, "a", "shared", "return 'a'");
    define(&mut second, "both", "newer", "return 2");
    let seed = nodes[0].grpc();
    nodes[1].terminate();
    nodes[1].restart_as(|setup| setup.seed(seed));
    ring::wait_joined(&nodes);
    ring::wait_equal(&nodes);
    first.call("FCALL older 0").refused("ERR Function not found");
    assert_eq!(first.call("FCALL newer 0"), Reply::Number(2));
    assert_eq!(first.call("FCALL shared 0"), Reply::text("b"));
    first.call("FUNCTION DELETE b");
    assert_eq!(first.call("FCALL shared 0"), Reply::text("a"));
}

#[test]
fn function_obeys_write_policy_and_script_limits() {
    let node =
        Setup::new().args(REDIS).yaml("policy: [{refuse: add, value_over: 5}]").start_ready();
    let mut client = connect(&node);
    define(&mut client, "long", "long", "return redis.call('set', keys[1], 'too long')");
    client.call("FCALL long 1 k").refused("NOPERM");
    let grow = "local text = 'x' while true do text = text .. text end";
    define(&mut client, "large", "large", &format!("redis.call('set', 'k', 1) {grow}"));
    client.call("FCALL large 0").refused("ERR not enough memory");
    assert_eq!(client.call("GET k"), Reply::Nothing);
    load(&mut client, "large", grow).refused("ERR Error registering functions");
    load(&mut client, "large", "while true do end").refused("ERR FUNCTION LOAD timeout");
    assert_eq!(eval(&mut client, "return type(redis.register_function)"), Reply::text("nil"));
    client.call("FCALL long 1 k").refused("NOPERM");
}
