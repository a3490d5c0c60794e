//! The write-back of a confirmed read: the result must reach a quorum before it is returned.
//!
//! [`Confirmation`] makes the decisions. The code here only sends and waits. Each write runs in a task of its
//! own, so neither the answer nor a client that disconnects can interrupt it. This node's copy goes through
//! its log like any other, and what a peer does not accept becomes a hint.

use std::sync::Arc;

use lally_domain::{Confirmation, Key, KeyState, NodeId, Progress, TraceContext};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::repair::read_repair::ReadRepair;
use crate::runtime::tasks::Tasks;

use super::hedge::Hedge;
use super::quorum_call::QuorumCall;

/// The number of replies that can wait to be counted. Further senders wait for a place.
const REPLY_QUEUE: usize = 16;

/// The state of a running write-back.
pub(crate) struct WriteBack {
    repair: Arc<ReadRepair>,
    hedge: Hedge,
    tasks: Tasks,
    key: Key,
    newest: KeyState,
    confirmation: Confirmation,
    trace: Option<TraceContext>,
    /// The replicas that were sent the entry, whatever the result.
    sent_to: Vec<NodeId>,
    /// The channel on which the write tasks report each replica, and whether it now holds the entry.
    answer: mpsc::Sender<(NodeId, bool)>,
    replies: mpsc::Receiver<(NodeId, bool)>,
}

impl WriteBack {
    pub(crate) fn new(
        (repair, hedge, tasks): (Arc<ReadRepair>, Hedge, Tasks),
        (key, newest): (Key, KeyState),
        confirmation: Confirmation,
        trace: Option<TraceContext>,
    ) -> Self {
        let (answer, replies) = mpsc::channel(REPLY_QUEUE);
        let sent_to = Vec::new();
        Self { repair, hedge, tasks, key, newest, confirmation, trace, sent_to, answer, replies }
    }

    /// The replicas that were sent the entry.
    pub(crate) fn sent_to(&self) -> &[NodeId] {
        &self.sent_to
    }

    /// The number of replicas known to hold the entry.
    pub(crate) fn achieved(&self) -> usize {
        self.confirmation.achieved()
    }
}

impl QuorumCall for WriteBack {
    fn progress(&self) -> Progress {
        self.confirmation.progress()
    }

    fn outstanding(&self) -> usize {
        self.confirmation.outstanding()
    }

    fn next_to_ask(&mut self) -> Option<NodeId> {
        self.confirmation.next_to_ask()
    }

    fn ask_one_more(&mut self) -> Option<NodeId> {
        self.confirmation.ask_one_more()
    }

    fn ask(&mut self, node: NodeId) -> Option<Instant> {
        self.sent_to.push(node);
        let repair = Arc::clone(&self.repair);
        let (key, newest) = (self.key.clone(), self.newest.clone());
        let (answer, trace) = (self.answer.clone(), self.trace);
        self.tasks.spawn(async move {
            let held = repair.repair_one((&key, newest), node, trace).await;
            // The read may be over by now.
            answer.send((node, held)).await.ok();
        });
        Some(self.hedge.at(node))
    }

    async fn take_reply(&mut self) -> bool {
        let Some((node, held)) = self.replies.recv().await else { return false };
        if held {
            self.confirmation.record_held(node);
        } else {
            self.confirmation.record_failure(node);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Fixture, NOW, TestNode, key, live, text, version};
    use lally_domain::{Entry, QuorumSpec, Timestamp};
    use lally_ports::{Answer, Consistency, PeerError, RequestOptions, Verdict, WriteReply};
    use parking_lot::Mutex;
    use std::time::Duration;

    const SECOND: Duration = Duration::from_secs(1);

    type Sent = Arc<Mutex<Vec<(u64, Entry)>>>;

    async fn confirmed(node: &TestNode, quorum: Option<&str>) -> Answer {
        let quorum = quorum.map(|text| text.parse().unwrap());
        let options = RequestOptions {
            quorum,
            consistency: Consistency::Confirmed,
            ..RequestOptions::default()
        };
        node.client().get(key("k"), options).await.unwrap()
    }

    /// Builds a node whose peers hold these copies and answer writes with `reply`. Also returns the writes sent.
    fn fixture(
        copies: &[(u64, Option<Entry>)],
        reply: impl Fn(u64) -> Result<WriteReply, PeerError> + Send + Sync + 'static,
    ) -> (Fixture, Sent) {
        let mut fixture = Fixture::with_peers(copies.iter().map(|(id, _)| *id));
        let copies = copies.to_vec();
        fixture.transport.expect_read().returning(move |peer, _, _| {
            let copy = copies.iter().find(|(id, _)| *id == peer.id.as_u64());
            Ok(copy.and_then(|(_, entry)| entry.clone()).into())
        });
        let sent = Sent::default();
        let record = Arc::clone(&sent);
        fixture.transport.expect_write().returning(move |peer, write, _| {
            record.lock().push((peer.id.as_u64(), write.entry));
            reply(peer.id.as_u64())
        });
        (fixture, sent)
    }

    /// The peer with this id refuses what it is sent. All others accept it.
    fn all_but(refusing: u64) -> impl Fn(u64) -> Result<WriteReply, PeerError> {
        move |peer| {
            if peer == refusing {
                return Err(PeerError::Rejected("clock drift".into()));
            }
            Ok(WriteReply::Applied { previous: None })
        }
    }

    fn sent_to(sent: &Sent) -> Vec<u64> {
        sent.lock().iter().map(|(peer, _)| *peer).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn agreeing_majority_needs_no_write_back() {
        let new = live(9, "new");
        let (fixture, sent) = fixture(&[(2, Some(new.clone())), (3, None)], all_but(0));
        let node = fixture.build();
        node.hold("k", new);
        let answer = confirmed(&node, None).await;
        assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Success, 2, 2));
        node.node.finish().await;
        assert!(sent_to(&sent).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn local_only_entry_reaches_majority_before_reply() {
        let (fixture, sent) = fixture(&[(2, Some(live(5, "old"))), (3, None)], all_but(0));
        let node = fixture.build();
        node.hold("k", live(9, "new"));
        let answer = confirmed(&node, None).await;
        assert_eq!(*sent.lock(), [(2, live(9, "new"))]);
        assert_eq!((text(&answer), answer.achieved), (Some("new"), 2));
        node.node.finish().await;
        assert_eq!(sent_to(&sent), [2], "it is not repaired a second time");
    }

    #[tokio::test(start_paused = true)]
    async fn peer_only_entry_is_stored_locally_before_reply() {
        let (fixture, sent) = fixture(&[(2, Some(live(9, "new"))), (3, None)], all_but(0));
        let node = fixture.build();
        node.hold("k", live(5, "old"));
        let answer = confirmed(&node, None).await;
        assert_eq!(node.held("k"), Some(live(9, "new")));
        assert_eq!((text(&answer), answer.achieved), (Some("new"), 2));
        assert!(sent_to(&sent).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn quorum_is_raised_to_at_least_majority() {
        let new = live(9, "new");
        let (fixture, sent) = fixture(&[(2, None), (3, None), (4, None), (5, None)], all_but(0));
        let node = fixture.build();
        node.hold("k", new);
        assert_eq!(confirmed(&node, Some("1")).await.required, 3);
        assert_eq!(sent.lock().len(), 2);
        let all = confirmed(&node, Some("all")).await;
        assert_eq!((all.verdict, all.required, all.achieved), (Verdict::Success, 5, 5));
    }

    #[tokio::test(start_paused = true)]
    async fn confirmed_read_also_meets_write_quorum() {
        let (mut fixture, sent) = fixture(&[(2, None), (3, None)], all_but(0));
        fixture.settings.write_quorum = QuorumSpec::All;
        let node = fixture.build();
        node.hold("k", live(9, "new"));
        let answer = confirmed(&node, None).await;
        assert_eq!((answer.required, answer.achieved), (3, 3));
        let mut written = sent_to(&sent);
        written.sort_unstable();
        assert_eq!(written, [2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn tombstone_is_written_back_and_reads_as_missing() {
        let removed = Entry::tombstone(version(9));
        let (fixture, sent) = fixture(&[(2, Some(live(5, "zombie"))), (3, None)], all_but(0));
        let node = fixture.build();
        node.hold("k", removed.clone());
        let answer = confirmed(&node, None).await;
        assert_eq!((text(&answer), answer.timestamp, answer.achieved), (None, None, 2));
        assert_eq!(*sent.lock(), [(2, removed)]);
    }

    #[tokio::test(start_paused = true)]
    async fn missing_key_needs_no_write_back() {
        let (fixture, sent) = fixture(&[(2, None), (3, None)], all_but(0));
        let node = fixture.build();
        let answer = confirmed(&node, None).await;
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Success, 2));
        node.node.finish().await;
        assert!(sent_to(&sent).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn peer_that_rejects_write_back_is_replaced_and_gets_hint() {
        let (fixture, sent) = fixture(&[(2, None), (3, None)], all_but(2));
        let node = fixture.build();
        node.hold("k", live(9, "new"));
        let began = Instant::now();
        let answer = confirmed(&node, None).await;
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Success, 2));
        assert_eq!((sent_to(&sent), began.elapsed()), (vec![2, 3], Duration::ZERO));
        node.node.finish().await;
        assert_eq!((node.hints(2), node.hints(3)), (1, 0));
    }

    /// A copy with a future timestamp means that this node's clock is behind, or that one writer's clock is wrong.
    #[tokio::test(start_paused = true)]
    async fn future_timestamp_counts_only_if_two_replicas_hold_it() {
        let at = lally_domain::Version::new(Timestamp::from_nanos(2 * NOW), NodeId::new(99));
        let ahead = Entry::live(at, lally_domain::Value::new("ahead"));
        for (three, shown) in [(None, "held"), (Some(ahead.clone()), "ahead")] {
            let (fixture, _) = fixture(&[(2, Some(ahead.clone())), (3, three)], all_but(0));
            let node = fixture.build();
            node.hold("k", live(9, "held"));
            let answer = confirmed(&node, None).await;
            assert_eq!((answer.verdict, answer.achieved), (Verdict::Success, 2));
            assert_eq!(text(&answer), Some(shown));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn replica_with_newer_entry_counts_as_confirmed() {
        let superseded = |_| Ok(WriteReply::Superseded { by: version(10) });
        let (fixture, _) = fixture(&[(2, None), (3, None)], superseded);
        let node = fixture.build();
        node.hold("k", live(9, "new"));
        let answer = confirmed(&node, None).await;
        assert_eq!((answer.verdict, text(&answer)), (Verdict::Success, Some("new")));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_peer_is_skipped_if_another_can_confirm() {
        let (mut fixture, sent) = fixture(&[(2, None), (3, None)], all_but(0));
        // The read is hedged at 100 ms. The third node answers it, and is sent the write at once.
        fixture.delays = [(2, 10 * SECOND)].into();
        let node = fixture.build();
        node.hold("k", live(9, "new"));
        let began = Instant::now();
        let answer = confirmed(&node, None).await;
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Success, 2));
        assert_eq!((sent_to(&sent), began.elapsed()), (vec![3], SECOND / 10));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_write_back_is_hedged_with_next_peer() {
        let (mut fixture, sent) = fixture(&[(2, None), (3, None)], all_but(0));
        fixture.write_delays = [(2, 10 * SECOND)].into();
        let node = fixture.build();
        node.hold("k", live(9, "new"));
        let began = Instant::now();
        let answer = confirmed(&node, None).await;
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Success, 2));
        assert_eq!((sent_to(&sent), began.elapsed()), (vec![3], SECOND / 10));
        node.node.finish().await;
        assert_eq!(node.hints(2), 1, "what it did not take in time");
    }

    #[tokio::test(start_paused = true)]
    async fn write_back_timeout_gives_partial_result() {
        let (mut fixture, _) = fixture(&[(2, None), (3, None)], all_but(0));
        fixture.write_delays = [(2, 10 * SECOND), (3, 10 * SECOND)].into();
        let node = fixture.build();
        node.hold("k", live(9, "new"));
        let began = Instant::now();
        let answer = confirmed(&node, None).await;
        assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Partial, 2, 1));
        assert_eq!((text(&answer), began.elapsed()), (Some("new"), SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn read_without_majority_skips_write_back() {
        let (mut fixture, sent) = fixture(&[(2, None), (3, None)], all_but(0));
        fixture.down = vec![2, 3];
        let node = fixture.build();
        node.hold("k", live(9, "new"));
        let answer = confirmed(&node, None).await;
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Partial, 1));
        assert!(sent_to(&sent).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn write_back_continues_after_client_disconnects() {
        let (mut fixture, sent) = fixture(&[(2, Some(live(9, "new"))), (3, None)], all_but(0));
        fixture.log_delays.writes = SECOND / 2;
        let node = fixture.build();
        let reading = confirmed(&node, Some("all"));
        assert!(tokio::time::timeout(SECOND / 4, reading).await.is_err());
        node.node.finish().await;
        assert_eq!(node.held("k"), Some(live(9, "new")));
        assert_eq!(sent_to(&sent), [3]);
    }

    #[tokio::test(start_paused = true)]
    async fn single_node_confirms_its_own_copy() {
        let node = Fixture::with_peers([]).build();
        node.hold("k", live(9, "v"));
        let answer = confirmed(&node, None).await;
        assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Success, 1, 1));
    }
}
