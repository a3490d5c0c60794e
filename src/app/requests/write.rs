//! The write path: a write goes to this node and all others at once, and is answered when its quorum is met.
//!
//! [`WriteQuorum`] makes the decision. The code here only waits: for replies, for the deadline, and for what
//! follows the answer. Every failed delivery becomes a hint. The request waits for the replies itself. When
//! it is answered, or its client disconnects, the rest of the write moves into a task and continues there. So
//! neither stops a delivery.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::app::clock::hybrid_clock::DurableHybridClock;
use crate::app::membership::members::Members;
use crate::app::repair::hinted_handoff::HintedHandoff;
use crate::app::replica::replica::Replica;
use crate::app::runtime::lifecycle::Lifecycle;
use crate::app::runtime::settings::{UNREACHABLE_GRACE, peer_call_timeout};
use crate::app::runtime::tasks::Tasks;
use crate::domain::{
    Content, Entry, Key, KeyedEntry, Liveness, MemberView, NodeId, Progress, TraceContext, Value,
    Version, WriteQuorum,
};
use crate::ports::{
    Answer, ApplyError, ClientError, LogError, Peer, PeerCall, PeerError, PeerTransport, Verdict,
    WaitTimes, WriteReply,
};

use super::abandoned_writes::{AbandonedWrite, AbandonedWrites};
use super::attempt::{Failure, ReplicaReply, Write, quorum};
use super::detached::DetachOnDrop;
use super::replies::Replies;

/// The maximum number of attempts for a write, if replicas hold something newer. Before each new attempt, the
/// clock moves past all versions seen. So a third attempt is only needed if somebody else writes the key at
/// the same moment. In the last attempt, such an entry counts as ours.
const MAX_ATTEMPTS: u8 = 3;

pub(super) type Outcome = Result<Answer, ClientError>;

pub(crate) struct Writer {
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) members: Arc<Members>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) hlc: Arc<DurableHybridClock>,
    pub(crate) transport: Arc<dyn PeerTransport>,
    pub(crate) handoff: Arc<HintedHandoff>,
    pub(crate) tasks: Tasks,
    pub(crate) abandoned_writes: AbandonedWrites,
    pub(crate) peer_timeout: Duration,
    pub(crate) batch_writes: bool,
}

impl Writer {
    /// Writes, and waits until the quorum is met or missed, at most until the deadline. Dropping the future
    /// does not stop the write.
    pub(crate) async fn write(self: &Arc<Self>, write: Write) -> Outcome {
        // Without a version, nothing was sent to anybody.
        let version = self.hlc.stamp_before(write.deadline).await;
        let version = version.map_err(|error| ClientError::from(&error))?;
        // While it waited, this node may have left, or may have had to join again.
        self.lifecycle.check_joined_or_relaying(&self.members)?;
        let running = RunningWrite::begin(Arc::clone(self), write, version);
        DetachOnDrop(Some(running)).decide().await
    }
}

/// The state of a running write.
pub(super) struct RunningWrite {
    pub(super) writer: Arc<Writer>,
    write: Write,
    replies: Replies,
    /// Makes a stop of the node wait for this write.
    _token: TaskTrackerToken,
    attempt: u8,
    first_version: Version,
    /// The version of the current attempt.
    version: Version,
    pub(super) quorum: WriteQuorum,
    /// The newest entry that this removal has removed on any node, except the tombstones of its earlier attempts.
    removed: Option<Entry>,
    /// Members that did not accept the write. Their hints are queued after this node's own
    /// reply, because hints are delivered from its store.
    missed: Vec<NodeId>,
    /// Why this node did not accept the write.
    failed_here: Option<ApplyError>,
    /// Whether a member that has not acknowledged this attempt holds the write, or may hold it.
    in_doubt: bool,
    newer_at: Option<NodeId>,
    wait_times: WaitTimes,
}

impl RunningWrite {
    /// Sends a write to all replicas. This node has it already if [`Write::held`] says so.
    pub(super) fn begin(writer: Arc<Writer>, write: Write, version: Version) -> Self {
        let view = writer.members.view();
        // A quorum of one may be met before this node has reported what it removed itself.
        let removed = match write.content {
            Content::Tombstone if view.has_joined() && write.held.is_none() => {
                writer.replica.removable(&write.key)
            }
            Content::Tombstone | Content::Live(_) => None,
        };
        let mut running = Self {
            quorum: quorum(&write, &view),
            _token: writer.tasks.token(),
            writer,
            write,
            replies: Replies::default(),
            attempt: 1,
            first_version: version,
            version,
            removed,
            missed: Vec::new(),
            failed_here: None,
            in_doubt: false,
            newer_at: None,
            wait_times: WaitTimes::default(),
        };
        running.send_to_all(&view);
        running
    }

    /// Sends the write once more, with a version later than everything seen. Deliveries of the previous
    /// attempt continue, but no longer count.
    async fn retry(&mut self) -> Result<(), LogError> {
        self.version = self.writer.hlc.stamp_before(self.write.deadline).await?;
        self.attempt += 1;
        self.write.held = None;
        // However this attempt ends, the previous one may have taken effect.
        self.in_doubt |= self.quorum.achieved() > 0 || self.quorum.outstanding() > 0;
        let view = self.writer.members.view();
        self.quorum = quorum(&self.write, &view);
        self.send_to_all(&view);
        Ok(())
    }

    fn send_to_all(&mut self, view: &MemberView) {
        let (keyed, attempt) = (self.entry(), self.attempt);
        let timeout = peer_call_timeout(self.write.deadline, self.writer.peer_timeout);
        for member in view.peers() {
            if view.liveness(member.id) == Liveness::Down {
                self.quorum.record_failure(member.id);
                self.missed.push(member.id);
                continue;
            }
            let (peer, keyed) = (Peer::from(member), keyed.clone());
            let transport = Arc::clone(&self.writer.transport);
            let call = PeerCall { timeout, trace: self.write.trace };
            self.replies.await_other(async move {
                let result = transport.write(&peer, keyed, call).await;
                let result = result.map_err(Failure::There);
                ReplicaReply { attempt, node: peer.id, result, arrived: None }
            });
        }
        let me = view.me().id;
        if self.write.held.is_some() {
            self.in_doubt = true;
            self.quorum.record_ack(me);
            self.queue_hints();
            return;
        }
        let batch_tasks = self.writer.batch_writes.then_some(&self.writer.tasks);
        self.replies.apply_here(&self.writer.replica, batch_tasks, keyed, (attempt, me));
    }

    /// If a member holds something newer to which this write yields: the key or member, and that node.
    pub(super) fn superseded(&self) -> Option<(Key, NodeId)> {
        Some((self.write.key.cell(), self.newer_at?))
    }

    /// What the present attempt writes.
    fn entry(&self) -> KeyedEntry {
        let entry = Entry { version: self.version, content: self.write.content.clone() };
        KeyedEntry::new(self.write.key.clone(), entry)
    }

    /// Whether nothing is in flight, and nothing is left to decide.
    pub(super) fn is_settled(&self) -> bool {
        self.replies.all_received() && !self.needs_retry()
    }

    /// Whether the write needs another attempt.
    fn needs_retry(&self) -> bool {
        self.quorum.superseded_by().is_some()
            && self.attempt < MAX_ATTEMPTS
            && self.quorum.progress() != Progress::Met
    }

    /// Whether enough replicas have acknowledged the write, and this node has answered, too. Others may be
    /// faster than its log, and the client may read here next. If the log hangs, the deadline ends the wait.
    fn is_met(&self) -> bool {
        self.quorum.progress() == Progress::Met && !self.replies.own_pending()
    }

    /// Continues after the answer, or after the client has disconnected.
    pub(super) async fn finish(mut self: Box<Self>, unawaited: Option<AbandonedWrite>) {
        // Boxed, because nearly all writes that get here have met their quorum.
        if unawaited.is_some() && Box::pin(self.decide()).await.is_err() {
            tracing::debug!("write of a disconnected client failed");
        }
        drop(unawaited);
        while let Some(reply) = self.replies.next(false).await {
            self.record(reply);
        }
    }

    /// Collects replies until the client can be answered.
    pub(super) async fn decide(&mut self) -> Outcome {
        let deadline = self.write.deadline;
        // Without a batch, this node answers most writes with a quorum of one at once, without a timer.
        while self.quorum.required().is_met_by(1)
            && !self.replies.own_is_batched()
            && let Some(Some(reply)) = self.replies.next(false).now_or_never()
        {
            self.record(reply);
            if self.is_met() {
                return self.outcome();
            }
        }
        // The clock is only read if there is something to wait for.
        let since = Instant::now();
        // Boxed: a timer is large, and its alignment makes every future that contains one
        // expensive.
        let mut timer = Box::pin(tokio::time::sleep_until(deadline));
        let mut hopeless = false;
        loop {
            // This must come first. Until then, a replica that holds something newer
            // counts as failed.
            if self.needs_retry() {
                if let Err(error) = self.retry().await {
                    let trace_id = self.trace_id();
                    let trace_id = trace_id.as_deref();
                    tracing::warn!(%error, trace_id, "cannot retry a write that lost to a newer version");
                    return self.outcome();
                }
                hopeless = false;
                timer.as_mut().reset(deadline);
            }
            match self.quorum.progress() {
                Progress::Met if self.is_met() => return self.outcome(),
                Progress::Unreachable if self.quorum.outstanding() == 0 => return self.outcome(),
                Progress::Unreachable if !hopeless => {
                    hopeless = true;
                    timer.as_mut().reset(deadline.min(Instant::now() + UNREACHABLE_GRACE));
                }
                Progress::Met | Progress::Unreachable | Progress::Pending => {}
            }
            tokio::select! {
                biased; // What has arrived by the deadline counts.
                Some(reply) = self.replies.next(self.quorum.needs_two_answers()) => {
                    let waited = reply.arrived.unwrap_or_else(Instant::now).duration_since(since);
                    self.note_wait(waited, reply.node == self.version.node);
                    self.record(reply);
                }
                () = &mut timer => {
                    // For each of those that it still waits for.
                    if self.replies.own_pending() {
                        self.wait_times.log = since.elapsed();
                    }
                    if self.replies.others_pending() {
                        self.wait_times.peers = since.elapsed();
                    }
                    return self.outcome();
                }
            }
        }
    }

    /// Records how long it waited, for this node's log or for others.
    const fn note_wait(&mut self, waited: Duration, for_log: bool) {
        if for_log {
            self.wait_times.log = waited;
        } else {
            self.wait_times.peers = waited;
        }
    }

    fn record(&mut self, reply: ReplicaReply) {
        let current = reply.attempt == self.attempt;
        match reply.result {
            Ok(WriteReply::Applied { previous }) => {
                // Also for a joining member, which is not counted below.
                self.in_doubt = true;
                if current {
                    self.quorum.record_ack(reply.node);
                }
                let removed = previous.filter(|entry| !self.is_ours(entry));
                self.removed = self.removed.take().max(removed);
            }
            Ok(WriteReply::Superseded { by }) if current => self.record_superseded(reply.node, by),
            Ok(WriteReply::Superseded { .. }) => {}
            Err(failure) => {
                if current {
                    self.quorum.record_failure(reply.node);
                }
                self.record_failure(reply.node, failure);
            }
        }
        if !self.replies.own_pending() {
            self.queue_hints();
        }
    }

    fn queue_hints(&mut self) {
        for member in self.missed.drain(..) {
            self.writer.handoff.note(member, self.write.key.clone());
        }
    }

    /// Whether an entry is a tombstone that this removal wrote itself, in any attempt.
    fn is_ours(&self, entry: &Entry) -> bool {
        entry.is_tombstone()
            && entry.version.node == self.version.node
            && entry.version >= self.first_version
    }

    fn record_superseded(&mut self, node: NodeId, by: Version) {
        if self.writer.hlc.observe(by.timestamp).is_err() {
            // This version is further ahead than this clock may follow. Our write cannot win there,
            // and must not count.
            self.quorum.record_failure(node);
        } else if self.write.held.is_some() && by.node == self.version.node {
            // This node has written that later, and knew this write.
            self.quorum.record_ack(node);
        } else if self.write.yields {
            self.quorum.record_failure(node);
            self.newer_at = Some(node);
        } else if self.attempt < MAX_ATTEMPTS {
            self.quorum.record_superseded(node, by);
        } else {
            self.quorum.record_ack(node);
        }
    }

    fn record_failure(&mut self, node: NodeId, failure: Failure) {
        match failure {
            Failure::Here(error) => {
                // The log reports these itself, once.
                let known = [LogError::DiskFull, LogError::DurabilityLag].map(ApplyError::Log);
                if !known.contains(&error) {
                    let trace_id = self.trace_id();
                    let trace_id = trace_id.as_deref();
                    tracing::warn!(%error, trace_id, "write failed on this node");
                }
                // A log that failed may still contain the write, and the next start may find it.
                self.in_doubt |= matches!(error, ApplyError::Log(LogError::Failed(_)));
                self.failed_here = Some(error);
            }
            Failure::There(error) => {
                self.in_doubt |= matches!(error, PeerError::TimedOut | PeerError::Protocol(_));
                tracing::debug!(peer = %node, %error, "write not acknowledged");
                self.missed.push(node);
            }
        }
    }

    fn trace_id(&self) -> Option<String> {
        self.write.trace.map(TraceContext::trace_id)
    }

    fn outcome(&self) -> Outcome {
        let achieved = self.quorum.achieved();
        let open = !self.replies.all_received() || self.in_doubt;
        if let (0, false, Some(error)) = (achieved, open, &self.failed_here) {
            return Err(match error {
                ApplyError::Log(error) => error.into(),
                other => ClientError::NotReady(other.to_string()),
            });
        }
        let met = self.quorum.progress() == Progress::Met;
        let (value, timestamp) = match &self.write.content {
            Content::Live(value) => (Some(value.clone()), Some(self.version.timestamp)),
            Content::Tombstone => {
                let value = self.removed.as_ref().and_then(Entry::value).cloned();
                let timestamp = value.is_some().then_some(self.version.timestamp);
                (value, timestamp)
            }
        };
        Ok(Answer {
            verdict: if met { Verdict::Success } else { Verdict::Partial },
            value,
            timestamp,
            expires: self.write.content.value().and_then(Value::until),
            required: self.quorum.required().get(),
            achieved: u32::try_from(achieved).unwrap_or(u32::MAX),
            wait_times: self.wait_times,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::fixture::{Fixture, NOW, key, live, member, text, version};
    use crate::app::requests::abandoned_writes::MAX_ABANDONED_WRITES;
    use crate::domain::{ClockDrift, Phase, Timestamp, Value};
    use crate::ports::{LogRecord, MockOpLog, Origin, RequestOptions};
    use parking_lot::Mutex;

    const SECOND: Duration = Duration::from_secs(1);

    fn options(quorum: &str) -> RequestOptions {
        RequestOptions { quorum: Some(quorum.parse().unwrap()), ..RequestOptions::default() }
    }

    async fn add(node: &crate::app::fixture::TestNode, quorum: &str) -> Outcome {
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

    /// The peers hold a version with this timestamp.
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
    async fn a_write_goes_to_this_node_and_to_every_peer_as_the_same_entry() {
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
    async fn a_quorum_of_one_waits_for_no_peer_and_delivery_goes_on_after_the_answer() {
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
    async fn writes_whose_clients_are_gone_are_bounded_until_they_are_decided() {
        let mut fixture = Fixture::with_peers([2]).all_acknowledge();
        fixture.write_delays = [(2, Duration::from_secs(3_600))].into();
        let node = fixture.build();
        assert_eq!(add(&node, "1").await.unwrap().achieved, 1);
        for gone in 0..MAX_ABANDONED_WRITES {
            assert_eq!(node.client().stats().abandoned_writes, gone as u64);
            assert!(add(&node, "2").now_or_never().is_none());
        }
        let refused = add(&node, "1").await.unwrap_err();
        assert!(matches!(refused, ClientError::Overloaded(_)), "{refused:?}");
        assert!(node.client().remove(key("k"), options("1")).await.is_err());
        assert!(node.client().get(key("k"), options("1")).await.is_ok());
        // Their deadlines have passed, though they are still being delivered.
        tokio::time::sleep(SECOND + Duration::from_millis(1)).await;
        assert_eq!(node.client().stats().abandoned_writes, 0);
        add(&node, "1").await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_goes_away_does_not_stop_the_write() {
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
    async fn one_peer_that_hangs_costs_nothing_when_the_quorum_is_met_without_it() {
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
    async fn an_answer_says_what_it_waited_for() {
        let ms = Duration::from_millis;
        for (quorum, log, peer, waited) in [
            ("1", 0, 50, WaitTimes::default()),
            ("1", 20, 50, WaitTimes { log: ms(20), ..WaitTimes::default() }),
            ("2", 0, 50, WaitTimes { peers: ms(50), ..WaitTimes::default() }),
            ("2", 20, 50, WaitTimes { log: ms(20), peers: ms(50), ..WaitTimes::default() }),
            // Until the deadline, a second later.
            ("2", 0, 100_000, WaitTimes { peers: SECOND, ..WaitTimes::default() }),
            (
                "1",
                100_000,
                100_000,
                WaitTimes { log: SECOND, peers: SECOND, ..WaitTimes::default() },
            ),
        ] {
            let mut fixture = Fixture::with_peers([2]).all_acknowledge();
            fixture.log_delays.1 = ms(log);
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
    async fn a_missed_quorum_is_answered_partial_at_the_deadline() {
        let mut fixture = Fixture::with_peers([2, 3]).all_acknowledge();
        fixture.delays = [(2, 100 * SECOND), (3, 100 * SECOND)].into();
        let node = fixture.build();
        let began = Instant::now();
        let answer = add(&node, "2").await.unwrap();
        assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Partial, 2, 1));
        assert_eq!(began.elapsed(), SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn more_than_there_are_is_answered_partial_as_soon_as_all_have_answered() {
        let node = Fixture::with_peers([2, 3]).all_acknowledge().build();
        let began = Instant::now();
        let answer = add(&node, "5").await.unwrap();
        assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Partial, 5, 3));
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn more_than_there_are_is_answered_at_once_although_a_peer_hangs() {
        let mut fixture = Fixture::with_peers([2, 3]).all_acknowledge();
        fixture.delays = [(3, 100 * SECOND)].into();
        let node = fixture.build();
        let began = Instant::now();
        let answer = add(&node, "5").await.unwrap();
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 2));
        assert_eq!(began.elapsed(), UNREACHABLE_GRACE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_is_down_is_not_asked_but_gets_a_hint_and_still_counts_among_all() {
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
    async fn a_client_that_waits_longer_has_the_peers_take_longer() {
        let mut fixture = Fixture::with_peers([2]).all_acknowledge();
        fixture.delays = [(2, 3 * SECOND)].into();
        let node = fixture.build();
        for (timeout, verdict) in [(4, Verdict::Success), (1, Verdict::Partial)] {
            let options = RequestOptions { timeout: Some(timeout * SECOND), ..options("2") };
            let answer = node.client().add(key("k"), Value::new("v"), options).await.unwrap();
            assert_eq!(answer.verdict, verdict);
        }
    }

    /// Others may be faster than this node's log.
    #[tokio::test(start_paused = true)]
    async fn a_client_reads_what_it_wrote_where_it_wrote_it() {
        for quorum in ["1", "2"] {
            let mut fixture = Fixture::with_peers([2, 3]).all_acknowledge();
            fixture.log_delays.1 = SECOND / 10;
            let node = fixture.build();
            let answer = add(&node, quorum).await.unwrap();
            assert_eq!(answer.verdict, Verdict::Success);
            assert!(node.held("k").is_some());
        }
    }

    /// If a disk hangs in a write, it blocks the thread, not only a task that waits for it.
    #[tokio::test(start_paused = true)]
    async fn the_peers_are_sent_a_write_before_the_disk_here_can_hold_it_up() {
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
    async fn a_write_that_a_peer_refuses_or_does_not_answer_becomes_a_hint() {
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
            assert_eq!(node.hints(2), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_joining_member_gets_the_write_but_counts_for_no_quorum() {
        let mut fixture = Fixture::with_peers([2]);
        let sent = recording(&mut fixture);
        fixture.peers.push(member(3, Phase::Joining));
        let node = fixture.build();
        let answer = add(&node, "all").await.unwrap();
        assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Success, 2, 2));
        node.node.finish().await;
        assert_eq!(sent.lock().len(), 2);
    }

    /// A write that was reported as not done must be nowhere.
    #[tokio::test(start_paused = true)]
    async fn a_write_that_only_a_joining_member_took_or_may_take_is_no_error() {
        for delay in [0, 5] {
            let mut fixture = Fixture::with_peers([]).all_acknowledge();
            fixture.log = failing_log(&LogError::DiskFull);
            fixture.log_delays.1 = Duration::from_millis(1);
            fixture.peers.push(member(3, Phase::Joining));
            fixture.delays = [(3, Duration::from_millis(delay))].into();
            let answer = add(&fixture.build(), "1").await.unwrap();
            assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_superseded_write_is_stamped_past_the_newer_version_and_written_again() {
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
    async fn a_write_is_repeated_also_when_the_newer_version_is_reported_last() {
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
    async fn a_log_that_hangs_delays_no_answer_beyond_the_deadline() {
        let hour = 3_600 * SECOND;
        let mut fixture = Fixture::with_peers([]);
        fixture.log_delays = (hour, Duration::ZERO);
        let (node, began) = (fixture.build(), Instant::now());
        // The write did not even get a version, so nothing was done.
        let refused = add(&node, "1").await.unwrap_err();
        assert_eq!(refused, ClientError::Overloaded("the log cannot keep up"));
        assert_eq!(began.elapsed(), SECOND);

        let mut fixture = Fixture::with_peers([]);
        fixture.log_delays = (Duration::ZERO, hour);
        let (node, began) = (fixture.build(), Instant::now());
        let answer = add(&node, "1").await.unwrap();
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 0));
        assert_eq!(began.elapsed(), SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn a_rival_that_is_always_newer_does_not_keep_a_write_for_ever() {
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
    async fn a_version_from_too_far_ahead_is_not_followed_and_its_holder_does_not_count() {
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
    async fn a_removal_returns_the_newest_value_that_any_replica_removed() {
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
    async fn a_removal_of_an_absent_or_removed_key_returns_nothing_and_leaves_a_tombstone() {
        let node = Fixture::with_peers([2]).all_acknowledge().build();
        for _ in 0..2 {
            let answer = node.client().remove(key("k"), options("2")).await.unwrap();
            assert_eq!((text(&answer), answer.timestamp), (None, None));
            assert_eq!(answer.verdict, Verdict::Success);
            assert!(node.held("k").is_some_and(|e| e.is_tombstone()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn successive_writes_through_one_node_have_growing_timestamps_on_a_standing_clock() {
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
        log.expect_append().returning(move |records| match records {
            [LogRecord::ClockBound(_)] => Ok(()),
            _ => Err(error.clone()),
        });
        log
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_whose_log_fails_says_that_nothing_was_done_and_holds_nothing() {
        for (error, told) in [
            (LogError::DiskFull, ClientError::DiskFull),
            (LogError::Overloaded, ClientError::Overloaded("the log cannot keep up")),
            (LogError::DurabilityLag, ClientError::DurabilityLag),
            (LogError::Closed, ClientError::ShuttingDown),
        ] {
            let mut fixture = Fixture::with_peers([]);
            fixture.log = failing_log(&error);
            let node = fixture.build();
            assert_eq!(add(&node, "1").await, Err(told));
            assert_eq!(node.held("k"), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_into_a_log_that_failed_may_have_happened() {
        let mut fixture = Fixture::with_peers([]);
        fixture.log = failing_log(&LogError::Failed("EIO".into()));
        let answer = add(&fixture.build(), "1").await.unwrap();
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_only_peers_took_is_told_as_it_is() {
        let mut fixture = Fixture::with_peers([2, 3]).all_acknowledge();
        fixture.log = failing_log(&LogError::DiskFull);
        let node = fixture.build();
        let answer = add(&node, "3").await.unwrap();
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_version_from_the_future_is_refused_from_peers() {
        let node = Fixture::with_peers([2]).build();
        let far = NOW + 501_000_000;
        let write = KeyedEntry::new(key("k"), live(far, "v"));
        let reply = node.node.replica_api().apply(vec![write], Origin::Replica.into()).await;
        let drift = ClockDrift { ahead_ns: 501_000_000, max_drift_ns: 500_000_000 };
        assert_eq!(reply, vec![Err(ApplyError::ClockDrift(drift))]);
        assert_eq!(node.held("k"), None);
        assert_eq!(node.client().stats().drift_refusals, 1);
    }
}
