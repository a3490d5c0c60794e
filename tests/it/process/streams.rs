//! Streams in real nodes: blocked readers, full memory, export and restore. `model/streams.rs` tests merges.

use std::fs;

use super::node::{Node, Setup};
use super::one_server::{MAJORITY, connect, wait_writable};
use super::redis::{REDIS, address};
use super::redis_client::{Redis, Reply};
use super::ring;
use super::wait::{TIMEOUT, eventually, is};

/// All strings and numbers in a reply.
fn flat(reply: Reply) -> String {
    match reply {
        Reply::List(all) => all.into_iter().map(flat).collect::<Vec<_>>().join(" "),
        Reply::Text(text) => text,
        Reply::Number(number) => number.to_string(),
        Reply::Nothing => "nil".to_owned(),
        Reply::Error(error) => panic!("{error}"),
    }
}

/// Sends a blocking command on a new connection, and returns the client once it is blocked.
fn blocked(node: &Node, command: &str) -> Redis {
    let (mut client, mut other) = (connect(node), connect(node));
    let mut count = || {
        let info = flat(other.call("INFO clients"));
        info.lines().find(|line| line.starts_with("blocked_clients")).unwrap().to_owned()
    };
    let before = count();
    client.send_bytes(format!("{command}\r\n").as_bytes()).unwrap();
    eventually("the client is blocked", TIMEOUT, || is(count() != before, command.to_owned()));
    client
}

#[test]
fn blocked_stream_readers_get_entries_after_failover() {
    let mut nodes = ring::start(3, &[&REDIS[..], &MAJORITY].concat());
    let mut writer = connect(&nodes[2]);
    for command in ["XADD s 1 n old", "XGROUP CREATE s g $"] {
        flat(writer.call(command));
    }
    let readers = [1, 2].map(|at| blocked(&nodes[at], "XREAD BLOCK 0 STREAMS none s $ $"));
    let mut first = blocked(&nodes[1], "XREADGROUP GROUP g first BLOCK 0 STREAMS s >");
    nodes[0].kill9();
    wait_writable(&mut writer);
    writer.call("XADD s 2 n new");
    for mut reader in readers {
        assert_eq!(flat(reader.read().unwrap()), "s 2-0 n new");
    }
    assert_eq!(flat(first.read().unwrap()), "s 2-0 n new");
    assert_eq!(flat(writer.call("XPENDING s g")), "1 2-0 2-0 first 1");
    assert_eq!(writer.call("XREAD BLOCK 1 STREAMS s $"), Reply::Nothing);
    let mut second = blocked(&nodes[1], "XREADGROUP GROUP g second BLOCK 0 STREAMS s >");
    writer.call("DEL s");
    second.read().unwrap().refused("NOGROUP");
}

#[test]
fn consumers_can_drain_stream_when_memory_is_full() {
    let node = Setup::new().args(REDIS).args(["--max-memory", "1MiB"]).start_ready();
    let mut client = connect(&node);
    client.call("XGROUP CREATE s g $ MKSTREAM");
    for bytes in [50_000, 2_000, 1] {
        let add = format!("XADD s * f {}", "x".repeat(bytes));
        let mut replies = (0..10_000).map(|_| client.call(&add));
        replies.find(|it| matches!(it, Reply::Error(_))).unwrap().refused("OOM");
    }
    let entries = flat(client.call("XREADGROUP GROUP g new COUNT 10 STREAMS s >"));
    let ids = entries.split(' ').filter(|it| it.contains('-')).collect::<Vec<_>>().join(" ");
    assert_eq!(client.call(&format!("XDEL s {ids}")).number(), 10);
    assert_eq!(client.call(&format!("XACK s g {ids}")).number(), 10);
    flat(client.call("XADD s * f again"));
}

#[test]
fn stream_and_groups_survive_crash_rename_export_and_backup() {
    let (mut node, tool) = (Setup::new().args(REDIS).start_ready(), Setup::new());
    let commands = "XADD old * n 0,XADD old * n 1,XADD old * n 2 n twice,XADD old MAXLEN 3 18446744073709551615-7 n 3,\
        XGROUP CREATE old g 0,XREADGROUP GROUP g c COUNT 2 STREAMS old >,RENAME old s";
    let mut client = connect(&node);
    for command in commands.split(',') {
        flat(client.call(command));
    }
    let expected = flat(client.call("XINFO STREAM s FULL"));
    let run = |args: &[&str]| {
        let done = tool.run_command(args);
        assert_eq!(done.code, Some(0), "{}", done.stderr);
        done.stdout
    };
    let (addr, imported) = (node.http().to_string(), Setup::new().args(REDIS).start_ready());
    let exported = run(&["export", "--addr", &addr]);
    fs::write(tool.dir().join("all.jsonl"), &exported).unwrap();
    run(&["import", "all.jsonl", "--addr", &imported.http().to_string()]);
    run(&["backup", "saved", "--from", &addr]);
    for lines in [exported, run(&["log", "dump", "saved"])] {
        assert!(lines.contains(r#""fields":["n","2","n","twice"]"#), "{lines}");
    }
    let saved = tool.dir().join("saved");
    let restored =
        Setup::new().args(REDIS).args(["--replay-log", saved.to_str().unwrap()]).start_ready();
    node.kill9();
    node.restart();
    node.wait_ready();
    for mut client in [&node, &imported, &restored].map(connect) {
        assert_eq!(flat(client.call("XINFO STREAM s FULL")), expected);
        assert_eq!(
            flat(client.call("XREADGROUP GROUP g c STREAMS s >")),
            "s 18446744073709551615-7 n 3"
        );
    }
}

#[test]
fn importing_older_export_does_not_allow_stream_id_reuse() {
    let node = Setup::new().args(REDIS).start_ready();
    let (mut client, addr) = (Redis::connect(address(&node)), node.http().to_string());
    client.call("XADD s 1 a first");
    let older = node.setup().run_command(["export", "--addr", &addr]).stdout;
    fs::write(node.setup().dir().join("older"), older).unwrap();
    client.call("XADD s 2 a second");
    assert_eq!(node.setup().run_command(["import", "older", "--addr", &addr]).code, Some(0));
    client.call("XADD s 2 a third").refused("ERR The ID specified in XADD is equal or smaller");
}
