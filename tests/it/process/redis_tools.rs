//! Features that Redis tools use: `INFO`, `SLOWLOG`, server commands in transactions, and the Unix socket.

use std::os::unix::net::UnixStream;

use super::node::Setup;
use super::one_server::connect;
use super::redis::REDIS;
use super::redis_client::{Redis, Reply};
use super::redis_events::{after, run};
use super::ring;

#[test]
fn info_counts_commands_of_local_clients_by_name() {
    let args = ["--write-quorum", "all", "--slow-log-threshold", "1ms"];
    let nodes = ring::start(2, &[&REDIS[..], &args].concat());
    let mut client = after(&nodes[1], "SET a 1,SELECT 3,SET a 1 EX 99,SET b 1 EX 99,PERSIST b");
    client.call("LPUSH a x").refused("WRONGTYPE");
    client.call("GET").refused("ERR wrong number");
    let replies = run(
        &mut client,
        "MULTI,CLIENT SETNAME me,INCR b,CONFIG GET databases,GET b,CLIENT GETNAME,EXEC",
    );
    assert_eq!(replies, "OK 2 databases 16 2 me");
    let info = run(&mut connect(&nodes[1]), "INFO all");
    for (start, end) in [
        ("total_connections_received:", ":2"),
        ("db0:keys=1,expires=0,", ""),
        ("db3:keys=2,expires=1,", ""),
        ("cmdstat_set:calls=3,", "rejected_calls=0,failed_calls=0"),
        ("cmdstat_get:calls=1,", "rejected_calls=1,failed_calls=0"),
        ("cmdstat_lpush:calls=1,", "rejected_calls=0,failed_calls=1"),
        ("cmdstat_client|setname:calls=1,", ""),
        ("errorstat_WRONGTYPE:", "count=1"),
    ] {
        assert!(
            info.lines().any(|it| it.starts_with(start) && it.ends_with(end)),
            "{start} {info}"
        );
    }
    let metrics = nodes[1].client().ask("GET", "/metrics").body;
    assert!(metrics.contains("lally_redis_commands_total{command=\"set\"} 3\n"), "{metrics}");
    let info = run(&mut client, "CONFIG RESETSTAT,INFO all");
    assert!(info.contains("total_net_input_bytes:23\r\ntotal_net_output_bytes:5\r"), "{info}");

    let slow = run(&mut client, "SLOWLOG RESET,SETRANGE long 4000000 x,SLOWLOG GET");
    assert_eq!(slow.split_whitespace().skip(3).collect::<Vec<_>>(), ["setrange"]);
}

#[test]
fn unix_socket_is_replaced_after_crash_but_not_while_in_use() {
    let setup = Setup::new();
    let path = setup.dir().join("r.sock");
    let args = ["--redis-socket", path.to_str().unwrap()];
    let mut node = setup.args(args).start_ready();
    Setup::new().args(args).run().refused(2, &["r.sock", "--redis-socket"]);
    node.kill9();
    node.restart();
    node.wait_ready();
    assert_eq!(Redis::over(UnixStream::connect(&path).unwrap()).call("INCR n"), Reply::Number(1));
    assert_eq!((node.terminate(), path.exists()), (Some(0), false));
}
