//! Slow disks, simulated with `strace`. If an fsync takes six seconds under `everysec`, acknowledged writes stay
//! at most two seconds ahead of the disk. Further writes are rejected until it catches up. If a write takes
//! that long, only writers wait for it.

use std::time::{Duration, Instant};

use serde_json::json;

use super::node::{Setup, file_with};
use super::ring::{wait_equal, wait_joined};
use super::wait::{TIMEOUT, eventually, is};

/// The value of a metric without labels.
fn metric(text: &str, name: &str) -> f64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
}

#[test]
#[ignore = "needs strace; run by make test-system"]
fn slow_fsync_rejects_writes_but_serves_reads() {
    let slow = "inject=fdatasync:delay_enter=6000000:when=1";
    // Detached (-D), so that signals reach the node.
    let wrapper = ["strace", "-D", "-f", "-o", "/dev/null", "-e", "trace=fdatasync", "-e", slow];
    let mut node = Setup::new().under(wrapper).start_ready();
    let mut client = node.client();
    client.add("first", "1").succeeded();
    let first = Instant::now();
    let mut last = first;
    let refused = eventually("writes are refused", TIMEOUT, || {
        let began = Instant::now();
        let reply = node.client().add("later", "2");
        if reply.status != 200 {
            return Ok(reply);
        }
        last = began;
        Err(reply.verdict())
    });
    // The window of writes that a power cut would lose now.
    assert!(last - first < Duration::from_secs(2), "{:?}", last - first);
    refused.failed(503, "durability_lag");
    assert_eq!(refused.header("retry-after"), Some("1"));
    client.remove("first").failed(503, "durability_lag");
    assert_eq!(client.get("first").succeeded().value().as_deref(), Some("1"));
    let metrics = client.ask("GET", "/metrics").body;
    let lag = Duration::from_secs_f64(metric(&metrics, "lally_log_unsynced_seconds"));
    assert!(lag > Duration::from_millis(1_900), "{lag:?}");

    eventually("writes are taken again", TIMEOUT, || {
        let status = node.client().add("after", "3").status;
        is(status == 200, status)
    });
    let metrics = client.ask("GET", "/metrics").body;
    assert!(metric(&metrics, "lally_log_sync_duration_seconds_sum") >= 6.0, "{metrics}");
    node.wait_for_log(&["fsync is too slow"]);
    node.wait_for_log(&["fsync has caught up"]);
    assert_eq!(node.terminate(), Some(0));
}

/// A setup whose 20th write to the log takes six seconds. The log must already contain the key `there`.
/// `strace` counts per thread and several threads write, so the disk may hang later, and more than once.
pub fn hanging(setup: &Setup) -> Setup {
    let (segment, _) = file_with(&setup.data_dir(), "there");
    let segment = segment.display().to_string();
    let slow = "inject=write,writev:delay_enter=6000000:when=20";
    let calls = "trace=write,writev";
    let wrapper =
        ["strace", "-D", "-f", "-o", "/dev/null", "-P", &segment, "-e", calls, "-e", slow];
    setup.clone().under(wrapper)
}

/// Uses a single worker thread, which has responses pending when the disk hangs, because the writer pipelines
/// four requests at a time.
#[test]
#[ignore = "needs strace; run by make test-system"]
fn hung_disk_write_does_not_block_reads() {
    let setup = Setup::new().args(["--worker-threads", "1"]);
    let mut node = setup.clone().start_ready();
    node.client().add("there", "1").succeeded();
    assert_eq!(node.terminate(), Some(0));
    let mut node = hanging(&setup).start_ready();
    let mut writer = node.client();
    let writing = std::thread::spawn(move || {
        let (began, mut round) = (Instant::now(), 0);
        for (what, are_taken) in [("the disk hangs", false), ("the disk has caught up", true)] {
            eventually(what, TIMEOUT, || {
                round += 1;
                let write = |part| json!({"key": format!("written {round} {part}"), "value": "2"});
                let replies = writer.pipeline("/add", &[1, 2, 3, 4].map(write));
                is(replies.iter().all(|it| it.body.contains(r#""success""#)) == are_taken, round)
            });
        }
        began.elapsed()
    });
    let mut longest = Duration::ZERO;
    while !writing.is_finished() {
        let began = Instant::now();
        assert_eq!(node.client().get("there").succeeded().value().as_deref(), Some("1"));
        longest = longest.max(began.elapsed());
    }
    assert!(longest < Duration::from_secs(1), "{longest:?}");
    let hung = writing.join().unwrap();
    assert!(hung > Duration::from_secs(5), "the disk did not hang: {hung:?}");
    assert_eq!(node.terminate(), Some(0));
}

/// Writes to the replica wait for its disk. Until it acknowledges them, the coordinator must not report that
/// it is safe to stop.
#[test]
#[ignore = "needs strace; run by make test-system"]
fn replica_with_hung_disk_serves_reads_and_makes_stop_unsafe() {
    let asked = Setup::new().start_ready();
    let setup = Setup::new().seed(asked.grpc());
    let mut replica = setup.clone().start_ready();
    wait_joined([&asked, &replica]);
    asked.client().add_to("there", "1", 2).succeeded();
    assert_eq!(replica.terminate(), Some(0));
    let mut replica = hanging(&setup).start_ready();
    wait_joined([&asked, &replica]);
    eventually("the disk hangs", TIMEOUT, || {
        let reply = asked.client().add_to("late", "2", 2);
        is(reply.body.contains("partial"), reply.body)
    });
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(3) {
        asked.client().get_from("there", 2).succeeded();
        let safe = asked.client().ask("GET", "/cluster/safe-to-stop").body;
        assert!(safe.contains("\"safe\":false"), "{safe}");
    }
    wait_equal([&asked, &replica]);
    assert_eq!(replica.terminate(), Some(0));
}

/// The coordinator's disk is fast, and the replica's is slow.
#[test]
#[ignore = "needs strace; run by make test-system"]
fn slow_replica_logs_calling_peer_and_trace_id() {
    let asked = Setup::new().start_ready();
    let slow = "inject=fdatasync,fsync:delay_enter=300000";
    let calls = "trace=fdatasync,fsync";
    let wrapper = ["strace", "-D", "-f", "-o", "/dev/null", "-e", calls, "-e", slow];
    let setup = Setup::new().args(["--fsync", "always"]).seed(asked.grpc());
    let mut replica = setup.under(wrapper).start_ready();
    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let traceparent = format!("00-{trace}-00f067aa0ba902b7-01");
    let headers = [("content-type", "application/json"), ("traceparent", &traceparent)];
    let body = br#"{"key":"slow-key","value":"v","quorum":"all","timeout_ms":10000}"#;
    asked.client().send("POST", "/add", &headers, body).succeeded();
    let trace_id = format!("trace_id=\"{trace}\"");
    asked.wait_for_log(&["slow request", &trace_id]);
    let id = asked.cluster()["node"]["id"].as_str().unwrap().to_owned();
    let peer = format!("peer=\"{id}\"");
    let line = replica.wait_for_log(&["slow call from a peer", &trace_id]);
    assert!(line.contains(&peer) && line.contains("call=\"write\""), "{line}");
    assert!(!replica.log().contains("slow-key"));
    assert_eq!(replica.terminate(), Some(0));
}
