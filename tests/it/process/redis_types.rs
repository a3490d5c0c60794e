//! Bitmaps, `HyperLogLog`s and fields that expire, for HTTP clients and the tools.

use std::fs;

use serde_json::json;

use super::node::{Node, Setup};
use super::redis::{REDIS, address};
use super::redis_client::{Redis, Reply};
use super::ring;

fn fill(node: &Node) {
    let mut client = Redis::connect(address(node));
    let commands = "APPEND bits a,SETBIT bits 7 0,SETBIT bits 6 1,SETBIT bits 9 1,PFADD hll a b c,HSET h a 1 b 2";
    for command in commands.split(',') {
        client.call(command).number();
    }
    let field = json!({ "key": "h", "member": "a", "ttl_ms": 900_000 });
    node.client().call("POST", "/expire", &field).succeeded();
}

fn check(node: &Node) {
    assert_eq!(node.client().get_from("bits", "all").value().as_deref(), Some("b@"));
    node.client().call("POST", "/members", &json!({ "key": "hll" })).failed(409, "wrong_type");
    let mut client = Redis::connect(address(node));
    assert_eq!(client.call("PFCOUNT hll").number(), 3);
    let Reply::List(ttls) = client.call("HTTL h FIELDS 2 a b") else { panic!("no list") };
    let ttls: Vec<_> = ttls.into_iter().map(Reply::number).collect();
    assert!(matches!(ttls[..], [600..=999, -1]), "{ttls:?}");
}

fn run(setup: &Setup, args: &[&str]) -> String {
    let done = setup.run_command(args);
    assert_eq!(done.code, Some(0), "{}", done.stderr);
    done.stdout
}

#[test]
fn bitmaps_hyperloglogs_and_field_expiry_survive_export_and_dump() {
    let mut nodes = ring::start(2, &REDIS);
    fill(&nodes[1]);
    ring::wait_equal(&nodes);
    nodes.iter().for_each(check);

    let (setup, other) = (Setup::new().args(REDIS), Setup::new().args(REDIS).start_ready());
    let lines = setup.dir().join("lines");
    fs::write(&lines, run(&setup, &["export", "--addr", &nodes[0].http().to_string()])).unwrap();
    run(&setup, &["import", "lines", "--addr", &other.http().to_string()]);
    check(&other);

    nodes[0].kill9();
    let log = nodes[0].setup().data_dir();
    fs::write(&lines, run(&setup, &["log", "dump", log.to_str().unwrap()])).unwrap();
    fs::create_dir(setup.data_dir()).unwrap();
    run(&setup, &["log", "import", "lines"]);
    let restored = setup.start_ready();
    check(&restored);
    assert_eq!(restored.holdings(), nodes[1].holdings());
}

#[test]
fn bitmap_obeys_value_size_limits() {
    let policy = "policy: [{refuse: add, keys: short, value_over: 2000}]";
    let node = Setup::new().args(REDIS).yaml(policy).start_ready();
    let mut client = Redis::connect(address(&node));
    assert_eq!(client.call("SETBIT short 15999 1").number(), 0);
    client.call("SETBIT short 16000 1").refused("");
    assert_eq!(client.call("SETBIT long 536870911 1").number(), 0);
    client.call("SETBIT long 536870912 1").refused("ERR bit offset");
    assert_eq!(client.call("STRLEN long").number(), 64 << 20);
    assert!(client.call("MEMORY USAGE long").number() < 200);
}
