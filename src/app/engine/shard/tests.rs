//! Plain writes, with mocks for the peers and the log. Commands of the primary are tested in `tests/it`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use lally_domain::{ClockDrift, Entry, KeyedEntry, Phase, Timestamp, Value};
use lally_ports::{
    Answer, ApplyError, ClientError, LogError, LogRecord, LogStats, MockOpLog, Origin, PeerError,
    RequestOptions, Verdict, WaitTimes, WriteReply,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::fixture::{Fixture, NOW, key, live, node_info, text, version};
use crate::runtime::settings::UNREACHABLE_GRACE;

use super::reply::MAX_ATTEMPTS;

type Outcome = Result<Answer, ClientError>;

const SECOND: Duration = Duration::from_secs(1);

fn options(quorum: &str) -> RequestOptions {
    RequestOptions { quorum: Some(quorum.parse().unwrap()), ..RequestOptions::default() }
}

async fn add(node: &crate::fixture::TestNode, quorum: &str) -> Outcome {
    node.client().add(key("k"), Value::new("v"), options(quorum)).await
}

/// Records which peer was sent which entry, and acknowledges it.
fn recording(fixture: &mut Fixture) -> Arc<Mutex<Vec<(u64, Entry)>>> {
    let sent = Arc::new(Mutex::new(Vec::new()));
    let record = Arc::clone(&sent);
    fixture.transport.expect_write().returning(move |peer, write, _| {
        record.lock().push((peer.id.as_u64(), write.entry));
        Ok(WriteReply::Applied { previous: None })
    });
    sent
}

/// Makes the peers act as if they held a version with the timestamp `newer`.
fn hold_newer(fixture: &mut Fixture, newer: u64) {
    fixture.transport.expect_write().returning(move |_, write, _| {
        Ok(if write.entry.version > version(newer) {
            WriteReply::Applied { previous: None }
        } else {
            WriteReply::Superseded { by: version(newer) }
        })
    });
}

#[tokio::test(start_paused = true)]
async fn write_replicates_same_entry_to_all_nodes() {
    let mut fixture = Fixture::with_peers([2, 3]);
    let sent = recording(&mut fixture);
    let node = fixture.build();
    let answer = add(&node, "all").await.unwrap();
    assert_eq!((answer.verdict, answer.achieved), (Verdict::Success, 3));
    let held = node.held("k").unwrap();
    assert_eq!(answer.timestamp, Some(held.version.timestamp));
    let mut sent = sent.lock().clone();
    sent.sort();
    assert_eq!(sent, vec![(2, held.clone()), (3, held)]);
}

#[tokio::test(start_paused = true)]
async fn quorum_of_one_replies_before_replication() {
    let mut fixture = Fixture::with_peers([2, 3]);
    let sent = recording(&mut fixture);
    fixture.delays = [(2, SECOND), (3, SECOND)].into();
    let node = fixture.build();
    let began = Instant::now();
    let answer = add(&node, "1").await.unwrap();
    assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Success, 1, 1));
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert!(sent.lock().is_empty());
    node.node.finish().await;
    assert_eq!(sent.lock().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn write_queue_is_bounded_while_log_hangs() {
    let mut fixture = Fixture::with_peers([]);
    fixture.log_delays.writes = 3_600 * SECOND;
    let node = fixture.build();
    assert_eq!(add(&node, "1").await.unwrap().verdict, Verdict::Partial);
    let (client, long) = (node.client(), Value::new("x".repeat(1 << 20)));
    let tries = (0..300).map(|_| client.add(key("k"), long.clone(), options("1")).now_or_never());
    let refused = tries.flatten().next();
    assert!(matches!(refused, Some(Err(ClientError::Overloaded(_)))), "{refused:?}");
    assert_eq!(client.stats().queued_writes, 256);
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_share_append_and_only_first_delete_gets_value() {
    let (mut fixture, appends) = (Fixture::with_peers([]), Arc::new(Mutex::new(Vec::new())));
    let seen = Arc::clone(&appends);
    fixture.log.checkpoint();
    fixture.log.expect_stats().return_const(LogStats::default());
    fixture.log.expect_append().returning(move |records| {
        seen.lock().push(records.iter().filter_map(LogRecord::as_write).count());
        Ok(())
    });
    let node = fixture.build();
    let client = node.client();
    let remove = || client.remove(key("k"), options("1"));
    let (added, first, second) = tokio::join!(add(&node, "1"), remove(), remove());
    assert!(added.is_ok());
    assert_eq!((text(&first.unwrap()), text(&second.unwrap())), (Some("v"), None));
    // The first one is the bound of the clock.
    assert_eq!(*appends.lock(), [0, 3]);
}

#[tokio::test(start_paused = true)]
async fn write_continues_after_client_disconnects() {
    let mut fixture = Fixture::with_peers([2, 3]);
    let sent = recording(&mut fixture);
    fixture.delays = [(2, SECOND / 2), (3, SECOND / 2)].into();
    let node = fixture.build();
    let client = node.client();
    let request = client.add(key("k"), Value::new("v"), options("all"));
    assert!(tokio::time::timeout(SECOND / 4, request).await.is_err());
    node.node.finish().await;
    assert_eq!(sent.lock().len(), 2);
    assert!(node.held("k").is_some());
}

#[tokio::test(start_paused = true)]
async fn hung_peer_does_not_delay_met_quorum() {
    let mut fixture = Fixture::with_peers([2, 3]).all_acknowledge();
    fixture.delays = [(3, 100 * SECOND)].into();
    let node = fixture.build();
    let began = Instant::now();
    let answer = add(&node, "2").await.unwrap();
    assert_eq!((answer.verdict, answer.achieved), (Verdict::Success, 2));
    assert_eq!(began.elapsed(), Duration::ZERO);
    node.node.finish().await;
    assert_eq!((node.hints(2), node.hints(3)), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn answer_reports_log_and_peer_wait_times() {
    let ms = Duration::from_millis;
    for (quorum, log, peer, waited) in [
        ("1", 0, 50, WaitTimes::default()),
        ("1", 20, 50, WaitTimes { log: ms(20), ..WaitTimes::default() }),
        ("2", 0, 50, WaitTimes { peers: ms(50), ..WaitTimes::default() }),
        ("2", 20, 50, WaitTimes { log: ms(20), peers: ms(50), ..WaitTimes::default() }),
        // Until the deadline, a second later.
        ("2", 0, 100_000, WaitTimes { peers: SECOND, ..WaitTimes::default() }),
        ("1", 100_000, 100_000, WaitTimes { log: SECOND, peers: SECOND, ..WaitTimes::default() }),
    ] {
        let mut fixture = Fixture::with_peers([2]).all_acknowledge();
        fixture.log_delays.writes = ms(log);
        fixture.delays = [(2, ms(peer))].into();
        let node = fixture.build();
        let found = add(&node, quorum).await.unwrap().wait_times;
        // The timer of a paused clock is a millisecond late at most.
        let near = |found: Duration, waited: Duration| {
            waited <= found && found <= waited + ms(if waited.is_zero() { 0 } else { 2 })
        };
        let is_so = near(found.log, waited.log) && near(found.peers, waited.peers);
        assert!(is_so, "{quorum} {log} {peer}: {found:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn missed_quorum_returns_partial_at_deadline() {
    let mut fixture = Fixture::with_peers([2, 3]).all_acknowledge();
    fixture.delays = [(2, 100 * SECOND), (3, 100 * SECOND)].into();
    let node = fixture.build();
    let began = Instant::now();
    let answer = add(&node, "2").await.unwrap();
    assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Partial, 2, 1));
    assert_eq!(began.elapsed(), SECOND);
}

#[tokio::test(start_paused = true)]
async fn quorum_larger_than_cluster_is_partial_once_all_reply() {
    let node = Fixture::with_peers([2, 3]).all_acknowledge().build();
    let began = Instant::now();
    let answer = add(&node, "5").await.unwrap();
    assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Partial, 5, 3));
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn quorum_larger_than_cluster_does_not_wait_for_hung_peer() {
    let mut fixture = Fixture::with_peers([2, 3]).all_acknowledge();
    fixture.delays = [(3, 100 * SECOND)].into();
    let node = fixture.build();
    let began = Instant::now();
    let answer = add(&node, "5").await.unwrap();
    assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 2));
    assert_eq!(began.elapsed(), UNREACHABLE_GRACE);
}

#[tokio::test(start_paused = true)]
async fn down_peer_gets_hint_and_still_counts_in_quorum_size() {
    let mut fixture = Fixture::with_peers([2, 3]);
    let sent = recording(&mut fixture);
    fixture.down = vec![3];
    let node = fixture.build();
    let answer = add(&node, "majority").await.unwrap();
    assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Success, 2, 2));
    let answer = add(&node, "all").await.unwrap();
    assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Partial, 3, 2));
    assert!(sent.lock().iter().all(|(peer, _)| *peer == 2));
    assert_eq!(node.hints(3), 1);
}

#[tokio::test(start_paused = true)]
async fn longer_client_timeout_extends_peer_timeout() {
    let mut fixture = Fixture::with_peers([2]).all_acknowledge();
    fixture.delays = [(2, 3 * SECOND)].into();
    let node = fixture.build();
    for (timeout, verdict) in [(4, Verdict::Success), (1, Verdict::Partial)] {
        let options = RequestOptions { timeout: Some(timeout * SECOND), ..options("2") };
        let answer = node.client().add(key("k"), Value::new("v"), options).await.unwrap();
        assert_eq!(answer.verdict, verdict);
    }
}

/// The peers may acknowledge a write before this node's log has it.
#[tokio::test(start_paused = true)]
async fn write_is_readable_on_coordinator_after_reply() {
    for quorum in ["1", "2"] {
        let mut fixture = Fixture::with_peers([2, 3]).all_acknowledge();
        fixture.log_delays.writes = SECOND / 10;
        let node = fixture.build();
        let answer = add(&node, quorum).await.unwrap();
        assert_eq!(answer.verdict, Verdict::Success);
        assert!(node.held("k").is_some());
    }
}

/// A hung disk write blocks the whole thread, not only the task that waits for it.
#[tokio::test(start_paused = true)]
async fn write_is_sent_to_peers_before_local_append() {
    let mut fixture = Fixture::with_peers([2]);
    let (sent, log) = (recording(&mut fixture), &mut fixture.log);
    log.checkpoint();
    let there = Arc::clone(&sent);
    log.expect_append().returning(move |records| {
        let is_write = matches!(records, [LogRecord::Write(_)]);
        assert_eq!(there.lock().len(), usize::from(is_write));
        Ok(())
    });
    add(&fixture.build(), "2").await.unwrap();
    assert_eq!(sent.lock().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn failed_peer_write_becomes_hint() {
    for error in [
        PeerError::Unreachable("gone".into()),
        PeerError::TimedOut,
        PeerError::Rejected("disk full".into()),
    ] {
        let mut fixture = Fixture::with_peers([2]);
        fixture.transport.expect_write().returning(move |_, _, _| Err(error.clone()));
        let node = fixture.build();
        let answer = add(&node, "2").await.unwrap();
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 1));
        node.node.finish().await;
        assert_eq!(node.hints(2), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn joining_node_gets_write_but_does_not_count_for_quorum() {
    let mut fixture = Fixture::with_peers([2]);
    let sent = recording(&mut fixture);
    fixture.peers.push(node_info(3, Phase::Joining));
    let node = fixture.build();
    let answer = add(&node, "all").await.unwrap();
    assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Success, 2, 2));
    node.node.finish().await;
    assert_eq!(sent.lock().len(), 2);
}

/// A write may only be reported as failed if no node has it.
#[tokio::test(start_paused = true)]
async fn write_that_may_be_on_joining_node_is_partial_not_error() {
    for delay in [0, 5] {
        let mut fixture = Fixture::with_peers([]).all_acknowledge();
        fixture.log = failing_log(&LogError::DiskFull);
        fixture.log_delays.writes = Duration::from_millis(1);
        fixture.peers.push(node_info(3, Phase::Joining));
        fixture.delays = [(3, Duration::from_millis(delay))].into();
        let answer = add(&fixture.build(), "1").await.unwrap();
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn superseded_write_is_retried_with_later_timestamp() {
    let newer = NOW + 1_000_000;
    let mut fixture = Fixture::with_peers([2]);
    hold_newer(&mut fixture, newer);
    let node = fixture.build();
    let answer = add(&node, "2").await.unwrap();
    assert_eq!((answer.verdict, answer.achieved), (Verdict::Success, 2));
    assert!(answer.timestamp > Some(Timestamp::from_nanos(newer)));
    assert_eq!(node.held("k").map(|e| e.version.timestamp), answer.timestamp);
}

#[tokio::test(start_paused = true)]
async fn superseded_write_is_retried_even_if_reported_last() {
    let newer = NOW + 1_000_000;
    let mut fixture = Fixture::with_peers([2]);
    hold_newer(&mut fixture, newer);
    // This node has acknowledged it long before.
    fixture.delays = [(2, SECOND / 10)].into();
    let answer = add(&fixture.build(), "2").await.unwrap();
    assert_eq!((answer.verdict, answer.achieved), (Verdict::Success, 2));
    assert!(answer.timestamp > Some(Timestamp::from_nanos(newer)));
}

#[tokio::test(start_paused = true)]
async fn hung_log_does_not_delay_reply_past_deadline() {
    let hour = 3_600 * SECOND;
    let mut fixture = Fixture::with_peers([]);
    fixture.log_delays.clock_bounds = hour;
    let (node, began) = (fixture.build(), Instant::now());
    // The write did not even get a version, so nothing was done.
    let refused = add(&node, "1").await.unwrap_err();
    assert_eq!(refused, ClientError::Overloaded("the log cannot keep up"));
    assert_eq!(began.elapsed(), SECOND);

    let mut fixture = Fixture::with_peers([]);
    fixture.log_delays.writes = hour;
    let (node, began) = (fixture.build(), Instant::now());
    let answer = add(&node, "1").await.unwrap();
    assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 0));
    assert_eq!(began.elapsed(), SECOND);
}

#[tokio::test(start_paused = true)]
async fn always_superseded_write_succeeds_after_max_attempts() {
    let mut fixture = Fixture::with_peers([2]);
    let mut sends = 0;
    fixture.transport.expect_write().returning(move |_, write, _| {
        sends += 1;
        assert!(sends <= u32::from(MAX_ATTEMPTS));
        let by = version(write.entry.version.timestamp.as_nanos() + 10);
        Ok(WriteReply::Superseded { by })
    });
    let node = fixture.build();
    let answer = add(&node, "2").await.unwrap();
    assert_eq!((answer.verdict, answer.achieved), (Verdict::Success, 2));
}

#[tokio::test(start_paused = true)]
async fn far_future_version_is_ignored_and_its_peer_does_not_count() {
    let far = NOW + 3_600_000_000_000;
    let mut fixture = Fixture::with_peers([2]);
    fixture
        .transport
        .expect_write()
        .times(1)
        .returning(move |_, _, _| Ok(WriteReply::Superseded { by: version(far) }));
    let node = fixture.build();
    let answer = add(&node, "2").await.unwrap();
    assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 1));
    assert!(answer.timestamp < Some(Timestamp::from_nanos(far)));
}

#[tokio::test(start_paused = true)]
async fn delete_returns_newest_value_of_any_replica() {
    let mut fixture = Fixture::with_peers([2]);
    fixture.transport.expect_write().returning(|_, write, _| {
        assert!(write.entry.is_tombstone());
        Ok(WriteReply::Applied { previous: Some(live(20, "newer")) })
    });
    let node = fixture.build();
    node.hold("k", live(10, "older"));
    let answer = node.client().remove(key("k"), options("2")).await.unwrap();
    assert_eq!(text(&answer), Some("newer"));
    assert!(answer.timestamp.is_some());
    assert!(node.held("k").is_some_and(|e| e.is_tombstone()));
}

#[tokio::test(start_paused = true)]
async fn delete_of_missing_key_returns_nothing_and_leaves_tombstone() {
    let node = Fixture::with_peers([2]).all_acknowledge().build();
    for _ in 0..2 {
        let answer = node.client().remove(key("k"), options("2")).await.unwrap();
        assert_eq!((text(&answer), answer.timestamp), (None, None));
        assert_eq!(answer.verdict, Verdict::Success);
        assert!(node.held("k").is_some_and(|e| e.is_tombstone()));
    }
}

#[tokio::test(start_paused = true)]
async fn timestamps_increase_even_if_clock_stands_still() {
    let node = Fixture::with_peers([]).build();
    let mut last = None;
    for _ in 0..100 {
        let answer = add(&node, "1").await.unwrap();
        assert!(answer.timestamp > last);
        last = answer.timestamp;
    }
}

fn failing_log(error: &LogError) -> MockOpLog {
    let mut log = MockOpLog::new();
    let error = error.clone();
    log.expect_stats().return_const(LogStats::default());
    log.expect_append().returning(move |records| match records {
        [LogRecord::ClockBound(_)] => Ok(()),
        _ => Err(error.clone()),
    });
    log
}

#[tokio::test(start_paused = true)]
async fn write_rejected_by_log_returns_error_and_stores_nothing() {
    for (error, expected) in [
        (LogError::DiskFull, ClientError::DiskFull),
        (LogError::Overloaded, ClientError::Overloaded("the log cannot keep up")),
        (LogError::DurabilityLag, ClientError::DurabilityLag),
        (LogError::Closed, ClientError::ShuttingDown),
    ] {
        let mut fixture = Fixture::with_peers([]);
        fixture.log = failing_log(&error);
        let node = fixture.build();
        assert_eq!(add(&node, "1").await, Err(expected));
        assert_eq!(node.held("k"), None);
    }
}

#[tokio::test(start_paused = true)]
async fn log_io_failure_gives_partial_result() {
    let mut fixture = Fixture::with_peers([]);
    fixture.log = failing_log(&LogError::Failed("EIO".into()));
    let answer = add(&fixture.build(), "1").await.unwrap();
    assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 0));
}

#[tokio::test(start_paused = true)]
async fn write_accepted_only_by_peers_counts_only_peers() {
    let mut fixture = Fixture::with_peers([2, 3]).all_acknowledge();
    fixture.log = failing_log(&LogError::DiskFull);
    let node = fixture.build();
    let answer = add(&node, "3").await.unwrap();
    assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 2));
}

#[tokio::test(start_paused = true)]
async fn peer_write_with_future_timestamp_is_rejected() {
    let node = Fixture::with_peers([2]).build();
    let far = NOW + 501_000_000;
    let write = KeyedEntry::new(key("k"), live(far, "v"));
    let reply = node.node.replica_api().apply(vec![write], Origin::Replica.into()).await;
    let drift = ClockDrift { ahead_ns: 501_000_000, max_drift_ns: 500_000_000 };
    assert_eq!(reply, vec![Err(ApplyError::ClockDrift(drift))]);
    assert_eq!(node.held("k"), None);
    assert_eq!(node.client().stats().drift_refusals, 1);
}
