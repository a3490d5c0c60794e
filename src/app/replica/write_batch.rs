//! `WriteBatch`: writes of clients that go to the log together.
//!
//! Each append to the log costs a system call. So a write waits until all other ready requests have run, and shares that
//! call with them. On an idle node, it does not wait. The batch runs in a task of its own, so it does not depend on
//! any client. `docs/performance.md` has the figures.

use std::sync::Arc;

use futures_util::future::join;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::app::runtime::tasks::Tasks;
use crate::domain::KeyedEntry;
use crate::ports::{ApplyError, LogError, Origin, WriteReply, yield_to_ready_tasks};

use super::in_flight::Change;
use super::replica::Replica;

/// Larger writes go to the log by themselves, because copying them costs more than the system call.
const MAX_WRITE_BYTES: usize = 2 * 1_024;

/// How many writes may wait for the other ready requests. More would save little, and they count towards
/// `max_in_flight` meanwhile.
pub(crate) const MAX_BATCH_WRITES: usize = 128;

/// The result of a write, and when it was known.
type TimedResult = (Result<WriteReply, ApplyError>, Instant);

type Writes = Vec<(KeyedEntry, oneshot::Sender<TimedResult>)>;

/// The next batch.
#[derive(Default)]
pub(super) struct WriteBatch(Mutex<State>);

#[derive(Default)]
struct State {
    writes: Writes,
    /// The number of writes that have joined since the last task ran. Some may have been applied already.
    joined: usize,
}

impl Replica {
    /// Merges a write of a client in, together with those of all other requests that are ready. The write is applied
    /// even if the future is never polled.
    ///
    /// # Errors
    /// Returns the write if it does not fit into the batch. Removals never do: of two clients that remove a key at the
    /// same time, both would be told that they have removed its value.
    pub(crate) fn apply_batched(
        self: &Arc<Self>,
        write: KeyedEntry,
        tasks: &Tasks,
    ) -> Result<impl Future<Output = TimedResult> + use<>, KeyedEntry> {
        if write.entry.is_tombstone() || write.payload_bytes() > MAX_WRITE_BYTES {
            return Err(write);
        }
        let mut batch = self.batch.0.lock();
        if batch.joined >= MAX_BATCH_WRITES {
            return Err(write);
        }
        // From the first write on, so that a correction of the clock waits for all that were stamped before it.
        let change = (batch.joined == 0).then(|| Change::begin(&self.in_flight));
        let (reply, result) = oneshot::channel();
        batch.writes.push((write, reply));
        batch.joined += 1;
        drop(batch);
        if let Some(change) = change {
            let replica = Arc::clone(self);
            tasks.spawn(async move {
                yield_to_ready_tasks().await;
                let batch = std::mem::take(&mut *replica.batch.0.lock());
                replica.apply_batch(batch.writes).await;
                drop(change);
            });
        }
        // If the task panics, the log may have the write.
        let lost = |_| (Err(LogError::Failed("a write panicked".into()).into()), Instant::now());
        Ok(async move { result.await.unwrap_or_else(lost) })
    }

    /// Merges a write of a client in at once, but after those that wait in the batch. If it overtook a write of its key,
    /// that one would be written again, and a value that was just removed would come back. Not cancel safe.
    pub(crate) async fn apply_unbatched(
        &self,
        write: KeyedEntry,
    ) -> Result<WriteReply, ApplyError> {
        let earlier = std::mem::take(&mut self.batch.0.lock().writes);
        if earlier.is_empty() {
            return self.apply_one(write, Origin::Client).await;
        }
        // Boxed, so that the future of the usual case stays small.
        Box::pin(join(self.apply_batch(earlier), self.apply_one(write, Origin::Client))).await.1
    }

    async fn apply_batch(&self, batch: Writes) {
        let (writes, replies): (_, Vec<_>) = batch.into_iter().unzip();
        let results = self.apply(writes, Origin::Client).await;
        let now = Instant::now();
        for (reply, result) in replies.into_iter().zip(results) {
            // The node may be stopping.
            reply.send((result, now)).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;
    use crate::app::fixture::{Fixture, TestNode, key, text};
    use crate::domain::Value;
    use crate::ports::{Answer, ClientError, LogRecord, RequestOptions, Verdict, WriteCondition};

    const MILLI: Duration = Duration::from_millis(1);

    /// A node that batches, and the number of writes in each of its appends. These end with this result.
    fn batching(
        mut fixture: Fixture,
        result: Result<(), LogError>,
    ) -> (TestNode, Arc<Mutex<Vec<usize>>>) {
        let appends = Arc::new(Mutex::new(Vec::new()));
        let noted = Arc::clone(&appends);
        fixture.settings.batch_writes = true;
        fixture.log.checkpoint();
        fixture.log.expect_stats().returning(Default::default);
        fixture.log.expect_append().returning(move |records| {
            if matches!(records, [LogRecord::ClockBound(_)]) {
                return Ok(());
            }
            noted.lock().push(records.len());
            result.clone()
        });
        (fixture.build(), appends)
    }

    async fn add(node: &TestNode, number: usize, quorum: &str) -> Result<Answer, ClientError> {
        let quorum = Some(quorum.parse().unwrap());
        let options = RequestOptions { quorum, ..RequestOptions::default() };
        node.client().add(key(&number.to_string()), Value::new("v"), options).await
    }

    #[tokio::test(start_paused = true)]
    async fn writes_that_are_ready_share_an_append_and_can_be_read_after_their_answers() {
        let (node, appends) = batching(Fixture::with_peers([]), Ok(()));
        let node = &node;
        let write = |number: usize| async move {
            assert_eq!(add(node, number, "1").await.unwrap().verdict, Verdict::Success);
            assert!(node.held(&number.to_string()).is_some());
        };
        join_all((0..10).map(write)).await;
        write(10).await;
        assert_eq!(*appends.lock(), [10, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_bounded_in_the_number_and_size_of_its_writes() {
        let (node, appends) = batching(Fixture::with_peers([]), Ok(()));
        let (client, large) = (node.client(), Value::new("x".repeat(MAX_WRITE_BYTES)));
        let large = client.add(key("large"), large, RequestOptions::default());
        assert!(large.now_or_never().is_some());
        for number in 0..MAX_BATCH_WRITES + 2 {
            let is_answered = add(&node, number, "1").now_or_never().is_some();
            assert_eq!(is_answered, number >= MAX_BATCH_WRITES);
        }
        assert_eq!(*appends.lock(), [1, MAX_BATCH_WRITES, 1, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_removal_does_not_overtake_a_write_that_waits() {
        let (node, appends) = batching(Fixture::with_peers([]), Ok(()));
        let client = node.client();
        let removal = client.remove(key("0"), RequestOptions::default());
        let (added, removed) = join(add(&node, 0, "1"), removal).await;
        assert_eq!(
            (added.unwrap().verdict, text(&removed.unwrap())),
            (Verdict::Success, Some("v"))
        );
        assert!(node.held("0").unwrap().is_tombstone());
        assert_eq!(*appends.lock(), [1, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn conditional_writes_share_an_append_in_a_bounded_batch() {
        let (node, appends) = batching(Fixture::with_peers([]), Ok(()));
        let (client, condition) = (node.client(), Some(WriteCondition::Absent));
        let options = RequestOptions { condition, ..RequestOptions::default() };
        let add = |number: usize| client.add(key(&number.to_string()), Value::new("v"), options);
        assert!(join_all((0..10).map(add)).await.iter().all(Result::is_ok));
        let mut more: Vec<_> = (10..MAX_BATCH_WRITES + 12).map(add).collect();
        let is_pending = more.iter_mut().map(|call| call.now_or_never().is_none());
        assert_eq!(is_pending.filter(|is_pending| *is_pending).count(), MAX_BATCH_WRITES);
        assert_eq!(*appends.lock(), [10, MAX_BATCH_WRITES + 1, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn each_write_of_a_batch_gets_the_error_of_the_log() {
        let (node, _) = batching(Fixture::with_peers([]), Err(LogError::DiskFull));
        let answers = join_all((0..3).map(|number| add(&node, number, "1"))).await;
        assert_eq!(answers, vec![Err(ClientError::DiskFull); 3]);
        assert_eq!(node.node.keyspace().stats().memory_bytes, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn only_one_of_two_removals_at_the_same_time_returns_the_value() {
        let (node, _) = batching(Fixture::with_peers([]), Ok(()));
        add(&node, 0, "1").await.unwrap();
        let client = node.client();
        let remove = |_| client.remove(key("0"), RequestOptions::default());
        let answers: Vec<_> = join_all((0..2).map(remove)).await.into_iter().flatten().collect();
        assert_eq!(answers.iter().map(text).collect::<Vec<_>>(), [Some("v"), None]);
    }

    /// The end of the batch does not wake a request that needs another node anyway.
    #[tokio::test(start_paused = true)]
    async fn a_quorum_is_met_when_both_the_log_and_a_peer_have_answered() {
        for (log, peer) in [(20 * MILLI, 50 * MILLI), (50 * MILLI, 20 * MILLI)] {
            let mut fixture = Fixture::with_peers([2, 3]).all_acknowledge();
            fixture.log_delays.1 = log;
            fixture.delays = [(2, peer), (3, 100_000 * MILLI)].into();
            let ((node, _), began) = (batching(fixture, Ok(())), Instant::now());
            let answer = add(&node, 0, "2").await.unwrap();
            assert_eq!((answer.verdict, began.elapsed()), (Verdict::Success, 50 * MILLI));
            assert_eq!((answer.wait_times.log, answer.wait_times.peers), (log, peer));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_can_be_read_here_while_all_peers_hang() {
        let mut fixture = Fixture::with_peers([2, 3]).all_acknowledge();
        fixture.delays = [(2, 100_000 * MILLI), (3, 100_000 * MILLI)].into();
        let (node, _) = batching(fixture, Ok(()));
        let (answer, held) = tokio::join!(add(&node, 0, "2"), async {
            tokio::time::sleep(MILLI).await;
            node.held("0")
        });
        assert!(held.is_some());
        assert_eq!(
            answer.map(|answer| (answer.verdict, answer.achieved)),
            Ok((Verdict::Partial, 1))
        );
        node.node.finish().await;
        assert_eq!((node.hints(2), node.hints(3)), (1, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_counts_as_a_change_in_flight() {
        let (node, _) = batching(Fixture::with_peers([]), Ok(()));
        assert!(add(&node, 0, "1").now_or_never().is_none());
        node.node.replica().settled().await;
        assert!(node.held("0").is_some());
    }
}
