//! Startup and shutdown: log lines, exit codes, and the files that a node leaves behind.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::client::{Client, JSON, open};
use super::node::{Setup, contents, file_with, free_port};
use super::wait::{TIMEOUT, eventually, is, look_until};

const GRACE: Duration = Duration::from_secs(10);

#[test]
fn startup_messages_are_logged_once_and_in_order() {
    let mut node = Setup::new().start_ready();
    for i in 0..7 {
        node.client().add(&format!("k{i}"), "v").succeeded();
    }
    node.kill9();
    node.restart();
    node.wait_ready();
    node.wait_for_log(&[" INFO cluster state"]);
    let log = node.log();
    let expected = [
        ("starting", concat!("version=", env!("CARGO_PKG_VERSION")).to_owned()),
        ("data directory", "path=".to_owned()),
        ("HTTP listening", format!("addr={}", node.http())),
        ("log replayed", "records=".to_owned()),
        ("cluster state", String::new()),
        ("gRPC listening", format!("addr={}", node.grpc())),
    ];
    let mut last = 0;
    for (message, field) in expected {
        let lines: Vec<_> = log
            .lines()
            .enumerate()
            .filter(|(_, line)| {
                line.split_once(" INFO ").is_some_and(|(_, rest)| rest.trim().starts_with(message))
            })
            .collect();
        let [(at, line)] = lines[..] else {
            panic!("{message:?} is there {}x: {log}", lines.len())
        };
        assert!(line.contains(&field), "{line}");
        assert!(at >= last, "{message:?} comes too early: {log}");
        last = at;
    }
    let records: u64 = log
        .lines()
        .find_map(|line| line.split_once("records=")?.1.split_whitespace().next()?.parse().ok())
        .unwrap();
    assert!(records >= 7, "{log}");
    assert!(node.setup().data_dir().exists());
}

#[test]
fn second_process_on_same_data_directory_is_rejected() {
    let node = Setup::new().start_ready();
    node.client().add("k", "v").succeeded();
    for args in [&[][..], &["--fresh"]] {
        node.setup().clone().args(args).run().refused(1, &["error", "lally-data"]);
    }
    node.client().add("k2", "v").succeeded();
    assert_eq!(node.client().get("k").value().as_deref(), Some("v"));
}

#[test]
fn port_in_use_exits_with_1_and_changes_no_data() {
    let mut node = Setup::new().start_ready();
    for i in 0..20 {
        node.client().add(&format!("k{i}"), "needle-in-the-log").succeeded();
    }
    assert_eq!(node.terminate(), Some(0));
    let data_dir = node.setup().data_dir();
    let copy = node.setup().dir().join("copy-of-a-log");
    fs::copy(file_with(&data_dir, "needle-in-the-log").0, &copy).unwrap();
    let before = contents(&data_dir);
    let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let port = taken.local_addr().unwrap().port();
    for args in [&[][..], &["--fresh"], &["--replay-log", "copy-of-a-log"]] {
        for setup in
            [node.setup().clone().http_port(Some(port)), node.setup().clone().grpc_port(Some(port))]
        {
            setup.args(args).run().refused(1, &["error", &port.to_string()]);
            assert!(contents(&data_dir) == before, "{args:?} changed the data directory");
        }
    }
    node.restart();
    node.wait_ready();
    assert_eq!(node.client().get("k7").value().as_deref(), Some("needle-in-the-log"));
}

#[test]
fn uncreatable_data_directory_exits_with_1() {
    let setup = Setup::new().args(["--data-dir", "a-file/data"]);
    fs::write(setup.dir().join("a-file"), "").unwrap();
    setup.run().refused(1, &["error", "a-file"]);
}

#[test]
fn data_directory_has_mode_700() {
    let node = Setup::new().start_ready();
    node.client().add("k", "v").succeeded();
    let mode = fs::metadata(node.setup().data_dir()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700, "{mode:o}");
}

/// The node runs in its own mount namespace, where its log directory is a mount point.
#[test]
#[ignore = "needs root; run by make test-system"]
fn fresh_and_replay_log_work_when_log_is_mount_point() {
    let bind = "mkdir -p disk lally-data/log && mount --bind disk lally-data/log";
    let unshare = ["unshare", "--mount", "sh", "-c"];
    let script = format!("{bind} && exec \"$0\" \"$@\"");
    let setup = Setup::new().under([&unshare[..], &[&script]].concat());
    let disk = setup.dir().join("disk");
    let mut node = setup.start_ready();
    node.client().add("k", "old").succeeded();
    assert_eq!(node.terminate(), Some(0));

    let setup = node.setup().clone();
    let mut node = setup.clone().args(["--fresh"]).start_ready();
    assert_eq!(node.client().get("k").value(), None);
    node.client().add("k", "new").succeeded();
    assert_eq!(node.terminate(), Some(0));

    let mut names = fs::read_dir(&disk).unwrap().map(|file| file.unwrap().path());
    let aside = names.find(|path| path.is_dir()).unwrap();
    let aside = aside.display().to_string();
    let node = setup.args(["--replay-log", &aside]).start_ready();
    assert_eq!(node.client().get("k").value().as_deref(), Some("old"));
}

#[test]
fn wildcard_bind_accepts_ipv4_and_ipv6() {
    let everywhere = Setup::new().args(["--bind", "::", "--insecure"]);
    let node = everywhere.clone().start_ready();
    let port = node.http().port();
    let answers = |ip: IpAddr| Client::new((ip, port).into()).try_send("GET", "/healthz", &[], b"");
    assert_eq!(answers(Ipv4Addr::LOCALHOST.into()).unwrap().status, 200);
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        assert_eq!(answers(Ipv6Addr::LOCALHOST.into()).unwrap().status, 200);
    }
    let config = ["status", "--bind", "::", "--http-port", &port.to_string()];
    assert_eq!(everywhere.run_command(config).code, Some(0));
}

#[test]
fn sigterm_and_sigint_exit_with_0_and_keep_data() {
    for signal in ["TERM", "INT"] {
        let mut node = Setup::new().start_ready();
        node.client().add("k", signal).succeeded();
        let asked = Instant::now();
        node.signal(signal);
        assert_eq!(node.wait_for_exit(), Some(0), "{signal}");
        assert!(asked.elapsed() < GRACE, "{signal}: {:?}", asked.elapsed());
        node.restart();
        node.wait_ready();
        assert_eq!(node.client().get("k").value().as_deref(), Some(signal));
    }
}

#[test]
fn sigterm_while_waiting_for_seed_exits_with_0() {
    let mut node = Setup::new().seed(format!("127.0.0.1:{}", free_port())).start();
    let asked = Instant::now();
    assert_eq!(node.terminate(), Some(0));
    assert!(asked.elapsed() < GRACE, "{:?}", asked.elapsed());
}

#[test]
fn sigterm_during_log_replay_exits_with_0() {
    let setup = Setup::new().args(["--replay-log", "endless"]);
    // A pipe that nobody writes to: reading it does not end.
    let pipe = setup.dir().join("endless");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let mut node = setup.start_halfway();
    node.wait_for_log(&["starting"]);
    let asked = Instant::now();
    assert_eq!(node.terminate(), Some(0));
    assert!(asked.elapsed() < GRACE, "{:?}", asked.elapsed());
}

#[test]
fn idle_connections_do_not_block_shutdown() {
    let mut node = Setup::new().start_ready();
    let mut kept_alive: Vec<_> = (0..5).map(|_| node.client()).collect();
    for client in &mut kept_alive {
        client.add("k", "v").succeeded();
    }
    let _silent: Vec<_> = (0..5).map(|_| open(node.http()).unwrap()).collect();
    let _silent_grpc: Vec<_> = (0..2).map(|_| open(node.grpc()).unwrap()).collect();
    let asked = Instant::now();
    assert_eq!(node.terminate(), Some(0));
    assert!(asked.elapsed() < GRACE, "{:?}", asked.elapsed());
}

#[test]
fn sigterm_under_load_keeps_every_acknowledged_write() {
    let mut node = Setup::new().start_ready();
    let addr = node.http();
    let stop = AtomicBool::new(false);
    let acknowledged = thread::scope(|scope| {
        let writers: Vec<_> = (0..4)
            .map(|writer| {
                let stop = &stop;
                scope.spawn(move || {
                    let mut client = Client::new(addr);
                    let mut acknowledged = Vec::new();
                    for i in 0_u32.. {
                        if stop.load(Ordering::Relaxed) {
                            break;
                        }
                        let key = format!("w{writer}-{i}");
                        let body = serde_json::json!({"key": key, "value": key}).to_string();
                        match client.try_send("POST", "/add", &[JSON], body.as_bytes()) {
                            Ok(reply) if reply.status == 200 => acknowledged.push(key),
                            Ok(reply) => {
                                reply.failed(503, "shutting_down");
                                assert!(reply.header("retry-after").is_some(), "{reply:?}");
                            }
                            Err(_) => break,
                        }
                    }
                    acknowledged
                })
            })
            .collect();
        // A panic here would leave the writers running. The number of writes is checked below.
        look_until(TIMEOUT, || is(node.holdings().keys > 100, "few keys")).ok();
        let asked = Instant::now();
        assert_eq!(node.terminate(), Some(0));
        assert!(asked.elapsed() < GRACE, "{:?}", asked.elapsed());
        stop.store(true, Ordering::Relaxed);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect::<Vec<_>>()
    });
    assert!(acknowledged.len() > 10, "the load was none: {}", acknowledged.len());
    node.restart();
    node.wait_ready();
    let mut client = node.client();
    for key in acknowledged {
        assert_eq!(client.get(&key).value(), Some(key));
    }
}

#[test]
fn second_signal_exits_immediately() {
    let mut node = Setup::new().start_ready();
    // A request that will not end: half a body.
    let mut half = open(node.http()).unwrap();
    let head = "POST /add HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n\
                content-length: 1000\r\n\r\n{\"key\":";
    std::io::Write::write_all(&mut half, head.as_bytes()).unwrap();
    let said = node.log().len();
    node.signal("TERM");
    eventually("the first signal was seen", TIMEOUT, || {
        is(node.has_ended() || node.log().len() > said, "nothing happened")
    });
    if !node.has_ended() {
        node.signal("TERM");
    }
    let asked = Instant::now();
    node.wait_for_exit();
    assert!(asked.elapsed() < Duration::from_secs(2), "{:?}", asked.elapsed());
}

#[test]
fn damaged_log_exits_with_65_and_reports_offset() {
    let mut node = Setup::new().start_ready();
    let mut client = node.client();
    for i in 0..400 {
        client.add(&format!("key-{i}"), &format!("value-{i:04}-end")).succeeded();
    }
    node.kill9();
    let (log, at) = file_with(&node.setup().data_dir(), "value-0200-end");
    let mut bytes = fs::read(&log).unwrap();
    bytes[at] ^= 0x20;
    fs::write(&log, &bytes).unwrap();
    let name = log.file_name().unwrap().to_str().unwrap();
    let refused = node.setup().run();
    refused.refused(65, &["error", name]);
    // The offset of the damaged record: a number near the damage.
    let near = refused
        .stderr
        .split(|c: char| !c.is_ascii_digit())
        .any(|number| number.parse().is_ok_and(|offset: usize| offset <= at && at - offset < 256));
    assert!(near, "no offset near {at}: {}", refused.stderr);
    assert!(fs::read(&log).unwrap() == bytes, "the damaged log was changed");
}

#[test]
fn torn_tail_is_truncated_and_earlier_records_are_served() {
    for torn in [1, 5, 17] {
        let mut node = Setup::new().start_ready();
        let mut client = node.client();
        for i in 0..100 {
            client.add(&format!("key-{i}"), &format!("value-{i:04}-end")).succeeded();
        }
        node.kill9();
        let (log, at) = file_with(&node.setup().data_dir(), "value-0099-end");
        let bytes = fs::read(&log).unwrap();
        fs::write(&log, &bytes[..at + "value-0099-end".len() - torn.min(14)]).unwrap();
        node.restart();
        node.wait_ready();
        let mut client = node.client();
        for i in 0..99 {
            let value = client.get(&format!("key-{i}")).value();
            assert_eq!(value, Some(format!("value-{i:04}-end")));
        }
        assert_eq!(client.get("key-99").value(), None);
        // New writes are appended after the truncation point.
        client.add("after", "the cut").succeeded();
        node.kill9();
        node.restart();
        node.wait_ready();
        assert_eq!(node.client().get("after").value().as_deref(), Some("the cut"));
    }
}

#[test]
fn values_are_never_logged() {
    const SECRET: &str = "correct-horse-battery-staple";
    for format in ["text", "json"] {
        let args = ["--log-level", "trace", "--log-format", format];
        let first = Setup::new().args(args).start_ready();
        let mut second = Setup::new().args(args).seed(first.grpc()).start_ready();
        let mut client = first.client();
        client.add_to("k", SECRET, 2).succeeded();
        client.add_to("k2", SECRET, 5);
        assert_eq!(client.get_from("k", 2).value().as_deref(), Some(SECRET));
        client.call("DELETE", "/remove", &serde_json::json!({"key": "k", "quorum": 2})).succeeded();
        client.send("POST", "/add", &[JSON], format!("{{\"key\":\"{SECRET}").as_bytes());
        let wrong = serde_json::json!({"key": "k", "value": [SECRET], SECRET: 1});
        client.call("POST", "/add", &wrong).failed(400, "bad_request");
        let logs = |second: &super::node::Node| first.log() + &second.log();
        assert!(!logs(&second).contains(SECRET), "{}", logs(&second));
        second.kill9();
        first.client().add("k3", SECRET).succeeded();
        second.restart();
        super::ring::wait_value(&second, "k3", Some(SECRET));
        assert!(!logs(&second).contains(SECRET), "{}", logs(&second));
    }
}

#[test]
fn stderr_log_lines_start_with_timestamp_and_have_no_colors() {
    let node = Setup::new().start_ready();
    let first = node.log().lines().next().unwrap_or_default().to_owned();
    let (stamp, rest) = first.split_once(' ').unwrap();
    assert_eq!(stamp.len(), "2026-11-24T11:30:00.123456Z".len(), "{first}");
    assert!(stamp.ends_with('Z') && rest.trim().starts_with("INFO "), "{first}");
    assert!(!first.contains('\u{1b}'), "colours in a file: {first:?}");
}

#[test]
fn node_id_survives_restart() {
    let mut node = Setup::new().start_ready();
    let id = node.cluster()["node"]["id"].clone();
    node.kill9();
    node.restart();
    assert_eq!(node.cluster()["node"]["id"], id);
    eventually("ready again", TIMEOUT, || is(node.readiness().is_ok(), "not ready"));
}

/// Files created by root would keep the owner's node from starting.
#[test]
#[ignore = "needs root; run by make test-system"]
fn root_refuses_data_directory_of_another_user() {
    let node = Setup::new().start_ready();
    let (setup, data_dir) = (node.setup().clone(), node.setup().data_dir());
    drop(node);
    std::os::unix::fs::chown(data_dir.join("LOCK"), Some(12_345), None)
        .expect("this test needs root");
    let before = contents(&data_dir);
    setup.run().refused(1, &["lally-data", "belongs to the user 12345", "sudo -u"]);
    setup.run_command(["log", "repair", "lally-data"]).refused(1, &["sudo -u '#12345'"]);
    assert!(contents(&data_dir) == before);
}

/// The data stays private even if a supervisor opens the data directory to other users.
#[test]
fn data_files_are_accessible_only_to_owner() {
    let mut node = Setup::new().start_ready();
    node.client().add("k", "v").succeeded();
    node.client().ask("POST", "/admin/compact").succeeded();
    assert_eq!(node.terminate(), Some(0));
    let data_dir = node.setup().data_dir();
    for name in contents(&data_dir).into_iter().map(|(name, _)| name) {
        let mode = fs::metadata(data_dir.join(&name)).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{}: {mode:o}", name.display());
    }
}
