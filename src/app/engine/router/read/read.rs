//! The read path: this node's copy, and the copies of as many peers as the quorum needs.
//!
//! [`ReadQuorum`] decides whom to ask, which entry wins, and which replicas need repair. If a peer is slow,
//! the next one is asked too. Replies that arrive after the answer still serve read repair. What a confirmed
//! read does before it answers is in `confirmed_read.rs`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use lally_domain::layout::Epoch;
use lally_domain::{
    ClusterView, Confirmation, Entry, Key, KeyState, Liveness, NodeId, Placement, Progress,
    QuorumSpec, ReadQuorum, ReadTarget, Required, TraceContext,
};
use lally_ports::{
    Answer, ClientError, MemberListing, MemberPage, Peer, PeerCall, PeerError, PeerTransport,
    Verdict, WaitTimes,
};
use tokio::time::Instant;

use crate::peers::membership::Membership;
use crate::repair::read_repair::ReadRepair;
use crate::runtime::settings::peer_call_timeout;
use crate::runtime::tasks::Tasks;
use crate::storage::clock::hybrid_clock::DurableHybridClock;
use crate::storage::replica::Replica;

use super::confirmed_read::WriteBack;
use super::hedge::Hedge;
use super::quorum_call::{QuorumCall, decide};

/// How long a read waits before it retries a key whose partition is moving.
const RETRY_AFTER: Duration = Duration::from_millis(10);

pub(crate) struct Reader {
    pub(crate) membership: Arc<Membership>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) hlc: Arc<DurableHybridClock>,
    pub(crate) transport: Arc<dyn PeerTransport>,
    pub(crate) hedge: Hedge,
    pub(crate) repair: Arc<ReadRepair>,
    pub(crate) tasks: Tasks,
    pub(crate) peer_timeout: Duration,
}

impl Reader {
    /// Reads a page of the members of a key.
    pub(crate) async fn members(
        self: &Arc<Self>,
        page: MemberListing,
        quorum: QuorumSpec,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> Result<MemberPage, ClientError> {
        let MemberListing { key, after, limit } = page;
        let target = ReadTarget::Members { key: key.clone(), after, limit };
        let (state, read) = self.newest(&target, quorum, deadline, trace).await;
        let now = self.hlc.now();
        let members = state.members(now);

        let expires = state.until().filter(|until| !members.is_empty() && *until > now);
        let answer = Answer { expires, ..read.into() };
        Ok(MemberPage { members, next: state.through, answer })
    }

    /// Reads `key`, at most until `deadline`.
    pub(crate) async fn read(
        self: &Arc<Self>,
        key: Key,
        quorum: QuorumSpec,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> Answer {
        let target = key.into();
        let (newest, read) = self.newest(&target, quorum, deadline, trace).await;
        self.answer(target.key(), &newest, read)
    }

    /// The newest entries among the answers of as many replicas as the quorum requires.
    pub(crate) async fn newest(
        self: &Arc<Self>,
        target: &ReadTarget,
        quorum: QuorumSpec,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> (KeyState, ReadResult) {
        if quorum == QuorumSpec::ONE
            && self.membership.view().has_joined()
            && self.membership.serves(target.key())
        {
            let own_copy = self.replica.view(target);
            let required = QuorumSpec::ONE.among(1);
            return (own_copy, ReadResult { required, achieved: 1, waited: Duration::ZERO });
        }
        // Boxed, so that the future of the short path above needs no room for timers.
        Box::pin(self.read_from_peers(target, quorum, deadline, trace)).await
    }

    /// Reads `key`. Before it answers, it makes sure that as many replicas hold the result as had to answer.
    /// See [`Required::to_confirm`] for their number.
    pub(crate) async fn read_confirmed(
        self: &Arc<Self>,
        key: Key,
        quorums: ConfirmedQuorums,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> Answer {
        let target = ReadTarget::from(key);
        let among = |replicas| Required::to_confirm(quorums.read, quorums.write, replicas);
        Box::pin(async move {
            let since = Instant::now();
            loop {
                let mut reading = self.ask_owners(&target, among, deadline, trace).await;
                // What counts here is what the replicas hold, not that they answered.
                let mut achieved = reading.quorum.holders().len();
                let newest = reading.quorum.newest().clone();
                if reading.quorum.progress() == Progress::Met && !newest.is_empty() {
                    let confirmation = Confirmation::of(&reading.quorum);
                    let mut write_back = WriteBack::new(
                        (Arc::clone(&self.repair), self.hedge.clone(), self.tasks.clone()),
                        (reading.target.key().whole(), newest),
                        confirmation,
                        trace,
                    );
                    decide(&mut write_back, deadline).await;
                    achieved = write_back.achieved();
                    // If one of them does not accept the entry, it becomes a hint.
                    for node in write_back.sent_to() {
                        reading.quorum.record_repaired(*node);
                    }
                    if !write_back.sent_to().is_empty() && self.membership.is_partitioned() {
                        // The key may have moved on without what was written back.
                        let again = self.ask_owners(&target, among, deadline, trace).await;
                        if again.epoch != reading.epoch {
                            continue;
                        }
                        achieved = achieved.min(again.quorum.achieved());
                    }
                }
                let key = reading.target.key().clone();
                let (newest, read) = reading.finished(achieved, since);
                return self.answer(&key, &newest, read);
            }
        })
        .await
    }

    /// Builds the client's answer from the newest state of a key.
    pub(crate) fn answer(&self, key: &Key, newest: &KeyState, read: ReadResult) -> Answer {
        let found = newest.found(key, || self.hlc.now());
        let expires = newest.until().filter(|_| found.is_some());
        // Parts may be newer than the key's expiry, and start a new incarnation.
        let expires = expires.filter(|until| newest.parts.is_empty() || *until > self.hlc.now());
        let expires = found.iter().filter_map(|field| field.expires).chain(expires).min();
        Answer {
            timestamp: found.as_ref().map(|found| found.timestamp),
            value: found.map(|found| found.value),
            expires,
            ..read.into()
        }
    }

    async fn read_from_peers(
        self: &Arc<Self>,
        target: &ReadTarget,
        quorum: QuorumSpec,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> (KeyState, ReadResult) {
        let since = Instant::now();
        let among = |replicas| quorum.among(replicas);
        let reading = self.ask_owners(target, among, deadline, trace).await;
        let achieved = reading.quorum.achieved();
        reading.finished(achieved, since)
    }

    /// Reads from the owners until the quorum is decided. Retries while the key's partition is moving.
    async fn ask_owners(
        self: &Arc<Self>,
        target: &ReadTarget,
        required: impl Fn(usize) -> Required,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> Reading {
        loop {
            let mut reading = self.begin(target, &required, deadline, trace);
            decide(&mut reading, deadline).await;
            let may_move = reading.was_refused && self.membership.is_partitioned();
            if !may_move
                || reading.quorum.progress() == Progress::Met
                || Instant::now() + RETRY_AFTER >= deadline
            {
                return reading;
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    fn begin(
        self: &Arc<Self>,
        target: &ReadTarget,
        required: impl FnOnce(usize) -> Required,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> Reading {
        let view = self.membership.view();
        let (ownership, own_copy) = (self.membership.ownership(), self.replica.view(target));
        let shard = ownership.layout().shard_of_key(target.key());
        let placement = Placement::among(&view, ownership.layout().owners(shard));
        let (required, peers) = (required(placement.size()), self.nearest_first(&view, placement));
        let is_served = ownership.epoch_of(target.key()).is_some();
        let was_refused = !is_served && placement.includes(view.me().id);
        let quorum = if view.has_joined() && is_served {
            ReadQuorum::new(required, view.me().id, own_copy, peers)
        } else {
            ReadQuorum::of_others(required, peers)
        };
        let (reader, replies) = (Arc::clone(self), FuturesUnordered::new());
        Reading {
            reader,
            view,
            epoch: ownership.layout().epoch(shard),
            was_refused,
            target: target.clone(),
            quorum,
            deadline,
            trace,
            replies,
            ahead: Vec::new(),
        }
    }

    /// The replicas worth asking: those not known to be down, ordered by their usual round-trip time.
    fn nearest_first(&self, view: &ClusterView, placement: Placement<'_>) -> Vec<NodeId> {
        let up = |id: &NodeId| view.liveness(*id) != Liveness::Down;
        let mut peers: Vec<_> = placement.other_owners().filter(up).collect();
        peers.sort_by_key(|id| {
            (view.liveness(*id) == Liveness::Suspect, self.hedge.round_trip(*id))
        });
        peers
    }
}

/// The quorums that a confirmed read must satisfy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConfirmedQuorums {
    /// The quorum of the request or, without one, the configured one.
    pub(crate) read: QuorumSpec,
    /// The configured write quorum.
    pub(crate) write: QuorumSpec,
}

/// The quorum outcome of a read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadResult {
    pub(crate) required: Required,
    /// The number of replicas that answered.
    pub(crate) achieved: usize,
    pub(crate) waited: Duration,
}

impl ReadResult {
    pub(crate) fn verdict(&self) -> Verdict {
        if self.required.is_met_by(self.achieved) { Verdict::Success } else { Verdict::Partial }
    }
}

impl From<ReadResult> for Answer {
    /// An answer without a value.
    fn from(read: ReadResult) -> Self {
        Self {
            verdict: read.verdict(),
            value: None,
            timestamp: None,
            expires: None,
            required: read.required.get(),
            achieved: u32::try_from(read.achieved).unwrap_or(u32::MAX),
            wait_times: WaitTimes { peers: read.waited, ..WaitTimes::default() },
        }
    }
}

type CopyReply = (NodeId, Result<KeyState, PeerError>);

/// The state of a running read.
struct Reading {
    reader: Arc<Reader>,
    view: Arc<ClusterView>,
    epoch: Epoch,
    /// Whether an owner rejected the read because it does not serve the key in this epoch.
    was_refused: bool,
    target: ReadTarget,
    quorum: ReadQuorum,
    deadline: Instant,
    trace: Option<TraceContext>,
    replies: FuturesUnordered<BoxFuture<'static, CopyReply>>,
    /// Copies with timestamps from the future, each of which only one replica has shown.
    ahead: Vec<(NodeId, KeyState)>,
}

impl Reading {
    /// Returns the result of a read that began at `since`. Late replies and read repair continue in a task.
    fn finished(self, achieved: usize, since: Instant) -> (KeyState, ReadResult) {
        let newest = self.quorum.newest().clone();
        let required = self.quorum.required();
        let read = ReadResult { required, achieved, waited: since.elapsed() };
        for entry in newest.entries() {
            // A later write of this client through this node must win over what it has read. A
            // version that is too far ahead to follow is refused here. The next write then finds
            // it as a newer one.
            self.reader.hlc.observe(entry.version.timestamp).ok();
        }
        if self.quorum.outstanding() > 0 || !self.quorum.behind().is_empty() {
            let tasks = self.reader.tasks.clone();
            tasks.spawn(self.finish());
        }
        (newest, read)
    }

    /// After the answer: waits for the replicas that were asked, then repairs those that are behind.
    async fn finish(mut self) {
        while let Some(reply) = self.replies.next().await {
            self.record(reply);
        }
        let (newest, behind) = (self.quorum.newest(), self.quorum.behind());
        // Of an expired key, some replicas have freed the value, and others have not.
        let is_freed = newest.own.as_ref().is_some_and(Entry::is_freed);
        let has_expired = is_freed || newest.has_expired(|| self.reader.hlc.now());
        // Pages of different replicas end at different members.
        let is_page = matches!(self.target, ReadTarget::Members { .. });
        if !newest.is_empty() && !behind.is_empty() && !has_expired && !is_page {
            let key = self.target.key().whole();
            self.reader.repair.repair((&key, newest), behind, self.trace).await;
        }
    }

    fn is_ahead(&self, copy: &KeyState) -> bool {
        copy.entries().any(|entry| self.reader.hlc.check(entry.version.timestamp).is_err())
    }

    /// Whether another replica has returned the same copy. If so, that replica's reply counts, too.
    fn is_held_elsewhere(&mut self, copy: &KeyState) -> bool {
        if let Some(at) = self.ahead.iter().position(|(_, held)| held == copy) {
            let (node, held) = self.ahead.swap_remove(at);
            self.quorum.record_reply(node, held);
        }
        self.quorum.newest() == copy
    }

    fn record(&mut self, (node, result): CopyReply) {
        match result {
            // The clock of the node that wrote this is wrong, or that of this node. In the first case, other replicas have
            // refused the write, and it must not hide what they have.
            Ok(copy) if self.is_ahead(&copy) && !self.is_held_elsewhere(&copy) => {
                tracing::debug!(peer = %node, "copy ignored: clock drift");
                self.quorum.record_failure(node);
                self.ahead.push((node, copy));
            }
            Ok(mut copy) => {
                let whole = self.target.key().whole();
                let is_served = self.reader.membership.serves(&whole);
                let is_old = |key: &Key, entry: &Entry| {
                    is_served && self.reader.replica.is_resurrected(key, entry)
                };
                copy.own.take_if(|own| is_old(&whole, own));
                copy.expiry.take_if(|expiry| is_old(&whole, expiry));
                copy.parts.retain(|part, entry| !is_old(part, entry));
                self.quorum.record_reply(node, copy);
            }
            Err(error) => {
                tracing::debug!(peer = %node, %error, "read from a peer failed");
                self.was_refused |= matches!(error, PeerError::Rejected(_));
                self.quorum.record_failure(node);
            }
        }
    }
}

impl QuorumCall for Reading {
    fn progress(&self) -> Progress {
        self.quorum.progress()
    }

    fn outstanding(&self) -> usize {
        self.quorum.outstanding()
    }

    fn next_to_ask(&mut self) -> Option<NodeId> {
        self.quorum.next_to_ask()
    }

    fn ask_one_more(&mut self) -> Option<NodeId> {
        self.quorum.ask_one_more()
    }

    fn ask(&mut self, id: NodeId) -> Option<Instant> {
        let Some(peer) = self.view.get(id).map(Peer::from) else {
            self.quorum.record_failure(id);
            return None;
        };
        let (transport, target) = (Arc::clone(&self.reader.transport), self.target.clone());
        let timeout = peer_call_timeout(self.deadline, self.reader.peer_timeout);
        let call = PeerCall { timeout, trace: self.trace, epoch: self.epoch };
        self.replies
            .push(Box::pin(async move { (peer.id, transport.read(&peer, target, call).await) }));
        Some(self.reader.hedge.at(id))
    }

    async fn take_reply(&mut self) -> bool {
        let Some(reply) = self.replies.next().await else { return false };
        self.record(reply);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Fixture, NOW, TestNode, key, live, text, version};
    use crate::router::read::hedge::HEDGE_AFTER_MAX;
    use lally_domain::{Timestamp, Value};
    use lally_ports::{Certification, Consistency, RequestOptions, WriteReply};
    use parking_lot::Mutex;

    const SECOND: Duration = Duration::from_secs(1);

    async fn get(node: &TestNode, quorum: &str) -> Answer {
        let quorum = Some(quorum.parse().unwrap());
        node.client()
            .get(key("k"), RequestOptions { quorum, ..RequestOptions::default() })
            .await
            .unwrap()
    }

    fn copies(fixture: &mut Fixture, copies: &[(u64, Option<Entry>)]) {
        let copies = copies.to_vec();
        fixture.transport.expect_read().returning(move |peer, _, _| {
            let copy = copies.iter().find(|(id, _)| *id == peer.id.as_u64());
            Ok(copy.and_then(|(_, entry)| entry.clone()).into())
        });
    }

    fn recorded_repairs(fixture: &mut Fixture) -> Arc<Mutex<Vec<(u64, Entry)>>> {
        let sent = Arc::new(Mutex::new(Vec::new()));
        let record = Arc::clone(&sent);
        fixture.transport.expect_write().returning(move |peer, write, _| {
            record.lock().push((peer.id.as_u64(), write.entry));
            Ok(WriteReply::Applied { previous: None })
        });
        sent
    }

    #[tokio::test(start_paused = true)]
    async fn answer_reports_time_spent_waiting_for_peers() {
        let mut fixture = Fixture::with_peers([2]);
        copies(&mut fixture, &[(2, None)]);
        fixture.delays = [(2, SECOND / 10)].into();
        let node = fixture.build();
        assert_eq!(get(&node, "1").await.wait_times, WaitTimes::default());
        let waited = get(&node, "2").await.wait_times.peers;
        assert!(waited >= SECOND / 10 && waited < SECOND / 5, "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn trace_propagates_to_peer_reads_writes_and_repairs() {
        let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let trace = TraceContext::parse(trace);
        assert!(trace.is_some());
        for (consistency, trace) in [
            (Consistency::Default, trace),
            (Consistency::Confirmed, trace),
            (Consistency::Default, None),
        ] {
            let mut fixture = Fixture::with_peers([2]);
            let seen = Arc::new(Mutex::new(Vec::new()));
            let (reads, writes) = (Arc::clone(&seen), Arc::clone(&seen));
            fixture.transport.expect_read().returning(move |_, _, call| {
                reads.lock().push(("read", call.trace));
                Ok(KeyState::default())
            });
            fixture.transport.expect_write().returning(move |_, _, call| {
                writes.lock().push(("write", call.trace));
                Ok(WriteReply::Applied { previous: None })
            });
            let node = fixture.build();
            let quorum = Some("2".parse().unwrap());
            let options =
                RequestOptions { quorum, consistency, trace, ..RequestOptions::default() };
            // The peer has lost the key when it is read, and is repaired.
            node.client().add(key("k"), Value::new("v"), options).await.unwrap();
            node.client().get(key("k"), options).await.unwrap();
            node.node.finish().await;
            let expected = [("write", trace), ("read", trace), ("write", trace)];
            assert_eq!(*seen.lock(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn quorum_of_one_reads_only_local_copy() {
        let node = Fixture::with_peers([2, 3]).build();
        node.hold("k", live(5, "here"));
        let answer = get(&node, "1").await;
        assert_eq!((text(&answer), answer.achieved), (Some("here"), 1));
    }

    #[tokio::test(start_paused = true)]
    async fn newest_copy_wins_and_stale_replicas_are_repaired() {
        let mut fixture = Fixture::with_peers([2, 3]);
        copies(&mut fixture, &[(2, Some(live(9, "newest"))), (3, None)]);
        let repairs = recorded_repairs(&mut fixture);
        let node = fixture.build();
        node.hold("k", live(5, "old"));
        let answer = get(&node, "all").await;
        assert_eq!((text(&answer), answer.achieved), (Some("newest"), 3));
        node.node.finish().await;
        assert_eq!(node.held("k"), Some(live(9, "newest")));
        assert_eq!(*repairs.lock(), vec![(3, live(9, "newest"))]);
        assert_eq!(node.client().stats().read_repairs, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn tombstone_is_repaired_and_reads_as_missing() {
        let removed = Entry::tombstone(version(9));
        let mut fixture = Fixture::with_peers([2, 3]);
        copies(&mut fixture, &[(2, Some(removed.clone())), (3, Some(live(4, "zombie")))]);
        let repairs = recorded_repairs(&mut fixture);
        let node = fixture.build();
        node.hold("k", live(5, "old"));
        let answer = get(&node, "all").await;
        assert_eq!((text(&answer), answer.timestamp), (None, None));
        assert_eq!(answer.verdict, Verdict::Success);
        node.node.finish().await;
        assert_eq!(node.held("k"), Some(removed.clone()));
        assert_eq!(*repairs.lock(), vec![(3, removed)]);
    }

    /// A node that was away for long may respond before it learns which keys were deleted meanwhile.
    #[tokio::test(start_paused = true)]
    async fn unknown_copy_older_than_gc_watermark_is_ignored() {
        const H: u64 = NOW / 2;
        let mut fixture = Fixture::with_peers([2]);
        copies(&mut fixture, &[(2, Some(live(H, "ghost")))]);
        let repairs = recorded_repairs(&mut fixture);
        let node = fixture.build();
        let gc_watermark = Timestamp::from_nanos(H);
        let certification = Certification { gc_watermark, generation: 1, age: Duration::ZERO };
        node.node.replica_api().fence(certification).await.unwrap();
        for consistency in [Consistency::Default, Consistency::Confirmed] {
            let quorum = Some("2".parse().unwrap());
            let options = RequestOptions { quorum, consistency, ..RequestOptions::default() };
            let answer = node.client().get(key("k"), options).await.unwrap();
            assert_eq!((text(&answer), answer.verdict), (None, Verdict::Success));
        }
        // For a key that this node holds, an entry that is older than the GC watermark and not held does
        // not count either.
        node.hold("k", live(H - 2, "held"));
        assert_eq!(text(&get(&node, "2").await), Some("held"));
        node.node.finish().await;
        assert_eq!(node.held("k"), Some(live(H - 2, "held")));
        assert_eq!(*repairs.lock(), vec![(2, live(H - 2, "held"))]);
    }

    #[tokio::test(start_paused = true)]
    async fn read_asks_only_as_many_peers_as_quorum_needs() {
        let mut fixture = Fixture::with_peers([2, 3, 4, 5]);
        fixture.transport.expect_read().times(2).returning(|_, _, _| Ok(KeyState::default()));
        let node = fixture.build();
        assert_eq!(get(&node, "majority").await.verdict, Verdict::Success);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_peer_is_hedged_and_repaired_after_late_reply() {
        let mut fixture = Fixture::with_peers([2, 3]);
        copies(&mut fixture, &[(2, Some(live(1, "late and old"))), (3, Some(live(9, "new")))]);
        let repairs = recorded_repairs(&mut fixture);
        fixture.delays = [(2, SECOND)].into();
        let node = fixture.build();
        node.hold("k", live(9, "new"));
        let began = Instant::now();
        assert_eq!(get(&node, "2").await.verdict, Verdict::Success);
        assert_eq!(began.elapsed(), HEDGE_AFTER_MAX);
        node.node.finish().await;
        assert_eq!(*repairs.lock(), vec![(2, live(9, "new"))]);
    }

    #[tokio::test(start_paused = true)]
    async fn failed_peer_is_replaced_immediately() {
        let mut fixture = Fixture::with_peers([2, 3]);
        fixture.transport.expect_read().returning(|peer, _, _| match peer.id.as_u64() {
            2 => Err(PeerError::Unreachable("gone".into())),
            _ => Ok(KeyState::default()),
        });
        let node = fixture.build();
        let began = Instant::now();
        assert_eq!(get(&node, "2").await.verdict, Verdict::Success);
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn missed_quorum_returns_partial_result_at_deadline() {
        let mut fixture = Fixture::with_peers([2, 3]);
        fixture.delays = [(2, 100 * SECOND), (3, 100 * SECOND)].into();
        let node = fixture.build();
        node.hold("k", live(5, "here"));
        let began = Instant::now();
        let answer = get(&node, "2").await;
        assert_eq!(began.elapsed(), SECOND);
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 1));
        assert_eq!(text(&answer), Some("here"));
    }

    #[tokio::test(start_paused = true)]
    async fn quorum_larger_than_cluster_is_partial_immediately() {
        let mut fixture = Fixture::with_peers([2, 3]);
        copies(&mut fixture, &[(2, None), (3, None)]);
        let node = fixture.build();
        let began = Instant::now();
        let answer = get(&node, "7").await;
        assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Partial, 7, 3));
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn read_skips_peer_that_is_down() {
        let mut fixture = Fixture::with_peers([2, 3]);
        copies(&mut fixture, &[(3, None)]);
        fixture.down = vec![2];
        let node = fixture.build();
        assert_eq!(get(&node, "2").await.verdict, Verdict::Success);
        let answer = get(&node, "all").await;
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_read_repair_becomes_hint() {
        let mut fixture = Fixture::with_peers([2]);
        copies(&mut fixture, &[(2, None)]);
        fixture.transport.expect_write().returning(|_, _, _| Err(PeerError::TimedOut));
        let node = fixture.build();
        node.hold("k", live(5, "here"));
        get(&node, "2").await;
        node.node.finish().await;
        assert_eq!(node.hints(2), 1);
    }
}
