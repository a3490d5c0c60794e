//! `lally backup` of running nodes, and restoring from it: under load, damaged, interrupted, on a full disk,
//! and into a cluster that has newer data.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use super::client::{Client, open};
use super::node::{Finished, Holdings, Node, Setup, contents, free_port};
use super::ring::{self, wait_equal, wait_joined};
use super::wait::{TIMEOUT, eventually, is};
use crate::small_disk::SmallDisk;

const SNAPSHOT: &str = "0000000000000001.snap";
const DRAFT: &str = "0000000000000001.snap.new";

fn command(dir: &Path, from: SocketAddr) -> Setup {
    let words = ["backup", &dir.display().to_string(), "--from", &from.to_string()];
    Setup::new().http_port(None).grpc_port(None).args(words)
}

fn backup(dir: &Path, from: SocketAddr) -> Finished {
    command(dir, from).run()
}

#[track_caller]
fn succeeded(finished: &Finished) {
    assert_eq!(finished.code, Some(0), "{finished:?}");
    assert!(finished.stdout.contains("complete"), "{finished:?}");
}

/// A setup for a node that restores the backup in `dir`.
fn starts_on(dir: &Path) -> Setup {
    Setup::new().args(["--replay-log", &dir.display().to_string()])
}

fn path(setup: &Setup, name: &str) -> std::path::PathBuf {
    setup.dir().join(name)
}

#[test]
fn backup_under_load_has_all_earlier_writes_and_no_gaps() {
    const WRITERS: usize = 3;
    let node = Setup::new().args(["--fsync", "never"]).start_ready();
    let dir = path(node.setup(), "backup");
    let acknowledged = [const { AtomicU64::new(0) }; WRITERS];
    let stop = AtomicBool::new(false);
    let counts = || acknowledged.each_ref().map(|count| count.load(Ordering::SeqCst));
    let (mut before, mut after) = ([0; WRITERS], [0; WRITERS]);
    thread::scope(|scope| {
        for (writer, acknowledged) in acknowledged.iter().enumerate() {
            let (node, stop) = (&node, &stop);
            scope.spawn(move || {
                let mut client = node.client();
                for count in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    client.add(&format!("{writer}-{count}"), &format!("{count}")).succeeded();
                    acknowledged.store(count + 1, Ordering::SeqCst);
                    // This key is removed and added in turn.
                    match count % 2 {
                        0 => client.remove(&format!("{writer}")).succeeded(),
                        _ => client.add(&format!("{writer}"), &format!("{count}")).succeeded(),
                    };
                }
            });
        }
        eventually("some load", TIMEOUT, || {
            is(counts().iter().all(|count| *count > 50), format!("{:?}", counts()))
        });
        // Compact too, so that the log files change.
        node.client().ask("POST", "/admin/compact").succeeded();
        before = counts();
        succeeded(&backup(&dir, node.http()));
        after = counts();
        stop.store(true, Ordering::Relaxed);
    });
    assert_eq!(contents(&dir).len(), 1);
    let mut restored = starts_on(&dir).start_ready();
    let mut client = restored.client();
    let mut held = [0; WRITERS];
    for writer in 0..WRITERS {
        let mut found = 0;
        while client.get(&format!("{writer}-{found}")).value() == Some(found.to_string()) {
            found += 1;
        }
        assert!((before[writer]..=after[writer] + 1).contains(&found), "{before:?} {after:?}");
        // No later key exists after the first missing one.
        for later in found..=after[writer] + 1 {
            assert_eq!(client.get(&format!("{writer}-{later}")).value(), None, "{later}");
        }
        held[writer] = found;
        // The toggled key has the value written just before or just after the last restored key.
        let there = client.get(&format!("{writer}")).value().map(|count| count.parse().unwrap());
        assert!(there.is_none_or(|count: u64| count + 1 == found || count + 2 == found));
    }
    // The restored node works like any other, and no longer needs the backup.
    client.add("after", "v").succeeded();
    fs::remove_dir_all(&dir).unwrap();
    let before = restored.holdings();
    restored.kill9();
    let at = restored.setup().dir().to_owned();
    let again = Setup::new().args(["--data-dir", &at.join("lally-data").display().to_string()]);
    let again = again.start_ready();
    assert_eq!(again.holdings(), before);
    assert_eq!(before.keys + before.tombstones, held.iter().sum::<u64>() + 3 + 1);
}

#[test]
fn restored_node_has_same_data_and_issues_newer_versions() {
    let node = Setup::new().start_ready();
    let mut client = node.client();
    for turn in 0..3 {
        for key in 0..100 {
            client.add(&format!("k{key}"), &format!("{turn} ü\n\u{0}")).succeeded();
        }
    }
    for key in 0..10 {
        client.remove(&format!("k{key}")).succeeded();
    }
    let dir = path(node.setup(), "a/b/backup");
    let made = backup(&dir, node.http());
    succeeded(&made);
    assert!(made.stdout.contains(SNAPSHOT) && made.stdout.contains("records"), "{made:?}");
    node.wait_for_log(&["backup complete"]);
    let checked = node.setup().run_command(["log", "check", &dir.display().to_string()]);
    assert!(checked.stdout.ends_with(": intact\n") && checked.code == Some(0), "{checked:?}");
    let last = client.add("k50", "later").timestamp();
    let mut restored = starts_on(&dir).start_ready();
    let Holdings { digest, keys, tombstones } = restored.holdings();
    assert_eq!((keys, tombstones), (90, 10));
    assert_ne!(digest, node.holdings().digest);
    assert_eq!(restored.client().get("k50").value().as_deref(), Some("2 ü\n\u{0}"));
    assert_eq!(restored.client().get("k5").value(), None);
    // New versions are higher than all versions issued before the backup.
    assert!(restored.client().add("k50", "anew").succeeded().timestamp() > last);
    assert_eq!(restored.terminate(), Some(0));
    // A backup can be taken of what was restored, by curl as well, and the file be given alone.
    let reply = fetch(node.http());
    let file = path(node.setup(), "one-file");
    fs::write(&file, reply).unwrap();
    let restored = starts_on(&file).start_ready();
    assert_eq!(restored.holdings(), node.holdings());
}

#[test]
fn backup_can_be_written_to_stdout() {
    let node = Setup::new().start_ready();
    node.client().add("k", "v").succeeded();
    let setup = command(Path::new("-"), node.http());
    let made = setup.clone().under(["sh", "-c", r#"exec "$0" "$@" > piped"#]).run();
    assert!(made.code == Some(0) && made.stderr.contains("complete: "), "{made:?}");
    assert!(!path(&setup, "-").exists());
    assert_eq!(starts_on(&path(&setup, "piped")).start_ready().holdings(), node.holdings());
}

/// The body of `GET /admin/backup`.
fn fetch(from: SocketAddr) -> Vec<u8> {
    let mut stream = ask_for_backup(from);
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    let head = answer.windows(4).position(|w| w == b"\r\n\r\n").unwrap() + 4;
    let text = String::from_utf8_lossy(&answer[..head]).to_lowercase();
    assert!(text.starts_with("http/1.1 200") && text.contains("lally-expected-bytes: "), "{text}");
    assert!(text.contains("transfer-encoding: chunked"), "{text}");
    let (mut rest, mut body) = (&answer[head..], Vec::new());
    loop {
        let line = rest.windows(2).position(|w| w == b"\r\n").unwrap();
        let size = std::str::from_utf8(&rest[..line]).unwrap();
        let size = usize::from_str_radix(size, 16).unwrap();
        if size == 0 {
            return body;
        }
        body.extend_from_slice(&rest[line + 2..line + 2 + size]);
        rest = &rest[line + 2 + size + 2..];
    }
}

fn ask_for_backup(from: SocketAddr) -> TcpStream {
    let mut stream = open(from).unwrap();
    let request = "GET /admin/backup HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

/// Starts a node that holds `values` values of 1 MB each.
fn large_node(values: usize) -> Node {
    let node = Setup::new().args(["--fsync", "never"]).start_ready();
    let mut client = node.client();
    for value in 0..values {
        client.add(&format!("k{value}"), &"x".repeat(1_000_000)).succeeded();
    }
    node
}

#[test]
fn stalled_backup_blocks_other_backups_but_not_writes() {
    // More data than the buffers of two sockets hold.
    let node = large_node(24);
    let dir = path(node.setup(), "backup");
    let stalled = ask_for_backup(node.http());
    node.wait_for_log(&["backup started"]);
    let refused = backup(&dir, node.http());
    refused.refused(1, &["refused", "already"]);
    assert!(!dir.exists());
    node.client().ask("GET", "/admin/backup").failed(503, "overloaded");
    let mut client = node.client();
    for key in 0..200 {
        client.add(&format!("small{key}"), "v").succeeded();
    }
    client.ask("POST", "/admin/compact").succeeded();
    drop(stalled);
    node.wait_for_log(&["backup aborted", "disconnected"]);
    succeeded(&backup(&dir, node.http()));
    assert_eq!(starts_on(&dir).start_ready().holdings(), node.holdings());
}

#[test]
fn shutdown_aborts_running_backup() {
    let mut node = large_node(24);
    let mut stalled = ask_for_backup(node.http());
    node.wait_for_log(&["backup started"]);
    assert_eq!(node.terminate(), Some(0));
    let mut taken = Vec::new();
    // Reset, or ended without the last chunk.
    stalled.read_to_end(&mut taken).ok();
    assert!(!taken.ends_with(b"0\r\n\r\n"), "{} bytes", taken.len());
}

#[test]
fn invalid_backup_target_is_rejected_and_unchanged() {
    let node = Setup::new().start_ready();
    node.client().add("k", "v").succeeded();
    let dir = path(node.setup(), "backup");
    succeeded(&backup(&dir, node.http()));
    let before = contents(&dir);
    for occupied in [&dir, &node.setup().data_dir()] {
        backup(occupied, node.http()).refused(2, &["not empty", "new or empty directory"]);
    }
    assert_eq!(contents(&dir), before);
    // A file is in the way.
    let below = dir.join(SNAPSHOT).join("backup");
    backup(&below, node.http()).refused(1, &["backup failed", "0001.snap"]);
    let nobody = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let nowhere = path(node.setup(), "nowhere");
    backup(&nowhere, nobody).refused(1, &["cannot reach a node", "--from"]);
    assert!(!nowhere.exists());
    // An empty directory is a good place, and stays if there is no backup.
    fs::create_dir(&nowhere).unwrap();
    backup(&nowhere, nobody).refused(1, &["cannot reach a node"]);
    assert!(contents(&nowhere).is_empty());
    succeeded(&backup(&nowhere, node.http()));
    for args in [&["backup"][..], &["backup", "a", "b"], &["backup", "a", "--from", "nonsense"]] {
        Setup::new().http_port(None).grpc_port(None).args(args).run().refused(2, &[]);
    }
}

/// Starts a fake server that replies to one request with `answer`, calls `then`, and disconnects.
fn answering(answer: Vec<u8>, then: impl FnOnce() + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let addr = listener.local_addr().unwrap();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut request = [0; 4_096];
        assert_ne!(stream.read(&mut request).unwrap(), 0);
        stream.write_all(&answer).unwrap();
        then();
    });
    addr
}

fn chunked(bytes: &[u8]) -> Vec<u8> {
    let mut answer = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n".to_vec();
    answer.extend(format!("{:x}\r\n", bytes.len()).into_bytes());
    answer.extend_from_slice(bytes);
    answer.extend_from_slice(b"\r\n");
    answer
}

#[test]
fn interrupted_backup_leaves_nothing_usable_and_can_be_retried() {
    let node = Setup::new().start_ready();
    for key in 0..50 {
        node.client().add(&format!("k{key}"), &"x".repeat(1_000)).succeeded();
    }
    let whole = fetch(node.http());
    let dir = path(node.setup(), "backup");
    let end = b"0\r\n\r\n".as_slice();
    let half = &whole[..whole.len() / 2];
    for (answer, says) in [
        // The connection ends: between two chunks, in one, before the last one.
        (chunked(half), "interrupted"),
        (chunked(half)[..half.len()].to_vec(), "interrupted"),
        (chunked(&whole), "interrupted"),
        // The HTTP response is complete, but the backup in it is truncated.
        ([chunked(half).as_slice(), end].concat(), "incomplete or damaged"),
        ([chunked(&whole[..whole.len() - 1]).as_slice(), end].concat(), "incomplete or damaged"),
        ([chunked(b"").as_slice()].concat(), "incomplete or damaged"),
        // The server is not a Lally node.
        (b"HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\n<html>".to_vec(), "incomplete or damaged"),
        (b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n".to_vec(), "404"),
        (b"SSH-2.0\r\n".to_vec(), "cannot reach a node"),
    ] {
        backup(&dir, answering(answer, || {})).refused(1, &["backup failed", says]);
        assert!(!dir.exists(), "{says}");
    }
    // A killed backup leaves a draft file. It cannot be restored and does not block the next backup.
    let (go_on, goes_on) = std::sync::mpsc::sync_channel::<()>(1);
    let stalled = answering(chunked(half), move || {
        goes_on.recv().ok();
    });
    let mut killed = command(&dir, stalled).start_halfway();
    eventually("a draft", TIMEOUT, || {
        let written = fs::metadata(dir.join(DRAFT)).map(|metadata| metadata.len());
        is(written.as_ref().is_ok_and(|bytes| *bytes == half.len() as u64), format!("{written:?}"))
    });
    // Meanwhile, a second backup into this directory is rejected.
    backup(&dir, node.http()).refused(1, &["another backup"]);
    killed.kill9();
    drop(go_on);
    assert_eq!(contents(&dir).len(), 1);
    starts_on(&dir).run().refused(1, &["there is no log"]);
    succeeded(&backup(&dir, node.http()));
    assert_eq!(starts_on(&dir).start_ready().holdings(), node.holdings());
}

#[test]
#[ignore = "needs root; run by make test-system"]
fn backup_to_full_disk_fails_and_leaves_no_files() {
    let node = large_node(3);
    let mounted = path(node.setup(), "small");
    let disk = SmallDisk::mount(&mounted, 1 << 20);
    let dir = mounted.join("backup");
    for _ in 0..2 {
        backup(&dir, node.http()).refused(1, &["full", "nothing was kept"]);
        assert!(contents(&mounted).is_empty());
    }
    drop(disk);
}

#[test]
fn damaged_backup_is_rejected_with_offset_and_changes_nothing() {
    let node = Setup::new().start_ready();
    for key in 0..20 {
        node.client().add(&format!("k{key}"), &"x".repeat(100)).succeeded();
    }
    let dir = path(node.setup(), "backup");
    succeeded(&backup(&dir, node.http()));
    let file = dir.join(SNAPSHOT);
    let intact = fs::read(&file).unwrap();
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 4;
    let mut other = Setup::new().start_ready();
    other.client().add("mine", "v").succeeded();
    assert_eq!(other.terminate(), Some(0));
    let before = contents(&other.setup().data_dir());
    let replay = other.setup().clone().args(["--replay-log", &dir.display().to_string()]);
    // Truncation at a record boundary is detected too, because the end marker is missing.
    for damaged in
        [&flipped, &intact[..intact.len() - 1].to_vec(), &intact[..intact.len() / 2].to_vec()]
    {
        fs::write(&file, damaged).unwrap();
        replay.run().refused(65, &[SNAPSHOT, "byte offset"]);
        assert_eq!(contents(&other.setup().data_dir()), before);
        assert_eq!(&fs::read(&file).unwrap(), damaged);
    }
    fs::write(&file, &intact).unwrap();
    assert_eq!(replay.start_ready().holdings(), node.holdings());
}

#[test]
fn backup_directory_is_rejected_as_data_directory() {
    let node = Setup::new().start_ready();
    node.client().add("k", "v").succeeded();
    let dir = path(node.setup(), "backup");
    succeeded(&backup(&dir, node.http()));
    let before = contents(&dir);
    let words = ["--data-dir", &dir.display().to_string()];
    Setup::new().args(words).run().refused(2, &["backup", "--replay-log"]);
    assert_eq!(contents(&dir), before);
}

#[test]
#[ignore = "needs root; run by make test-system"]
fn restore_without_disk_space_fails_and_reports_free_bytes() {
    let node = large_node(3);
    let dir = path(node.setup(), "backup");
    succeeded(&backup(&dir, node.http()));
    let setup = starts_on(&dir);
    let disk = SmallDisk::mount(&setup.data_dir(), 2 << 20);
    setup.run().refused(1, &["replay_log", "bytes free", "nothing was changed"]);
    let left = contents(&setup.data_dir());
    assert!(left.iter().all(|(name, _)| name == Path::new("LOCK")), "{left:?}");
    drop(disk);
}

#[test]
fn backup_can_start_new_cluster_or_join_one_with_newer_data() {
    let mut nodes = ring::start(2, &[]);
    for (key, value) in [("old", "v"), ("changed", "before"), ("removed", "v")] {
        nodes[0].client().add_to(key, value, "all").succeeded();
    }
    let dir = path(nodes[0].setup(), "backup");
    succeeded(&backup(&dir, nodes[0].http()));
    let then = nodes[0].holdings();
    nodes[0].client().add_to("changed", "after", "all").succeeded();
    nodes[0].client().add_to("new", "v", "all").succeeded();
    nodes[1].client().remove("removed").succeeded();
    wait_equal(&nodes);
    let now =
        [("old", Some("v")), ("changed", Some("after")), ("removed", None), ("new", Some("v"))];
    // A new node.
    nodes.push(starts_on(&dir).seed(nodes[0].grpc()).start_ready());
    wait_joined(&nodes);
    wait_equal(&nodes);
    check(&nodes, &now);
    // An existing node restores the backup.
    assert_eq!(nodes[1].terminate(), Some(0));
    nodes[1].restart_as(|setup| setup.args(["--replay-log", &dir.display().to_string()]));
    nodes[1].wait_ready();
    wait_joined(&nodes);
    wait_equal(&nodes);
    check(&nodes, &now);
    // All nodes are lost, and a new cluster starts from the same backup.
    let kept = nodes[0].setup().clone();
    drop(nodes);
    let first = starts_on(&dir).start_ready();
    assert_eq!(first.holdings(), then);
    let second = starts_on(&dir).seed(first.grpc()).start_ready();
    let nodes = vec![first, second];
    wait_joined(&nodes);
    wait_equal(&nodes);
    check(&nodes, &[("changed", Some("before")), ("removed", Some("v")), ("new", None)]);
    nodes[1].client().add_to("changed", "anew", "all").succeeded();
    check(&nodes, &[("changed", Some("anew"))]);
    drop(kept);
}

fn check(nodes: &[Node], expected: &[(&str, Option<&str>)]) {
    for node in nodes {
        let mut client: Client = node.client();
        for (key, value) in expected {
            assert_eq!(client.get_from(key, 1).value().as_deref(), *value, "{key}");
        }
    }
}

#[test]
#[ignore = "takes two minutes; run by make verify PARTS=forgetting"]
fn old_backup_does_not_resurrect_key_after_tombstone_gc() {
    let mut nodes = ring::start(3, &["--tombstone-grace", "1m", "--max-absence", "1m"]);
    for (key, value) in [("removed", "v"), ("changed", "before"), ("kept", "v")] {
        nodes[0].client().add_to(key, value, "all").succeeded();
    }
    let dir = path(nodes[0].setup(), "backup");
    succeeded(&backup(&dir, nodes[0].http()));
    nodes[1].client().remove("removed").succeeded();
    nodes[1].client().add_to("changed", "after", "all").succeeded();
    super::forgetting::forgotten(&nodes);
    let now = [("removed", None), ("changed", Some("after")), ("kept", Some("v"))];
    // An existing node and a new node both restore the backup.
    nodes[2].kill9();
    nodes[2].restart_as(|setup| setup.args(["--replay-log", &dir.display().to_string()]));
    nodes[2].wait_ready();
    nodes.push(starts_on(&dir).seed(nodes[0].grpc()).start_ready());
    wait_joined(&nodes);
    wait_equal(&nodes);
    check(&nodes, &now);
    for node in &nodes[2..] {
        super::forgetting::quarantined(node);
    }
}
