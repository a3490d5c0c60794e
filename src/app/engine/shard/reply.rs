//! Step 6: waits until the quorum of a command is met or missed. [`WriteQuorum`] makes the decision.

use std::sync::Arc;

use lally_domain::{
    Content, Entry, NodeId, Progress, QuorumSpec, Timestamp, TraceContext, WriteQuorum,
};
use lally_ports::{
    Answer, ApplyError, ClientError, Command, CommandResult, LogError, Refusal, Verdict, WriteReply,
};
use tokio::time::{Instant, timeout_at};

use crate::router::read::read::ReadResult;
use crate::runtime::settings::UNREACHABLE_GRACE;

use super::commit::Committed;
use super::replicate::Receipt;
use super::shard::{Failure, Request, Shard};

/// The maximum number of attempts for a plain write, if replicas hold something newer. Before each retry, the
/// clock moves past all versions seen. So a third attempt is only needed if another client writes the key
/// concurrently. In the last attempt, a replica with a newer entry counts as an acknowledgement.
pub(crate) const MAX_ATTEMPTS: u8 = 3;

/// What is known of a command from all its attempts.
#[derive(Default)]
pub(crate) struct Tally {
    /// The layout version with which the command began.
    layout: u64,
    attempts: u8,
    /// The timestamp of the first attempt.
    first: Option<Timestamp>,
    /// The newest entry that a plain removal has removed on any node, except the tombstones of its earlier attempts.
    removed: Option<Entry>,
    /// The answer if no other attempt can be made.
    partial: Option<CommandResult>,
}

impl Tally {
    pub(crate) fn new(layout: u64) -> Self {
        Self { layout, ..Self::default() }
    }

    /// The result after an attempt failed without effect: the partial result of an earlier attempt, or else the
    /// failure.
    pub(crate) fn after_failure(self, failure: Failure) -> Result<CommandResult, Failure> {
        self.partial.ok_or(failure)
    }
}

/// The quorum state of one attempt.
struct Count {
    quorum: WriteQuorum,
    /// Whether any node holds the write, or may hold it.
    is_in_doubt: bool,
    is_waiting_for_peers: bool,
}

impl Shard {
    /// Waits for the quorum and returns the client's result. `None` if a plain write needs a retry. `read` is the
    /// quorum read before the command.
    pub(crate) async fn reply(
        &self,
        request: &Request,
        (quorum, read): (QuorumSpec, Option<ReadResult>),
        committed: Committed,
        tally: &mut Tally,
    ) -> Option<Result<CommandResult, Failure>> {
        tally.attempts += 1;
        tally.first = tally.first.or(committed.result.answer.timestamp);
        let mut count = self.count(request, quorum, &committed, tally);
        let mut for_peers = None;
        if count.quorum.progress() != Progress::Met && committed.receipts.is_some() {
            count = Box::pin(self.wait_for_peers(request, quorum, &committed, tally)).await;
            for_peers = Some(committed.since.elapsed());
        }

        let Committed { mut result, range, here, since, receipts } = committed;
        let (answer, is_met) = (&mut result.answer, count.quorum.progress() == Progress::Met);
        answer.verdict = if is_met { Verdict::Success } else { Verdict::Partial };
        answer.required = count.quorum.required().get();
        answer.achieved = u32::try_from(count.quorum.achieved()).unwrap_or(u32::MAX);
        answer.wait_times.peers = for_peers.unwrap_or_default();
        answer.wait_times.log =
            here.as_ref().map_or_else(|| since.elapsed(), |(_, at)| at.duration_since(since));
        if let Some((Err(error), _)) = here {
            log_failure(&error, request.trace);
            if !count.is_in_doubt {
                return Some(std::mem::take(tally).after_failure(client_error(&error).into()));
            }
        }
        let is_superseded = !is_met && count.quorum.superseded_by().is_some();
        match &request.command {
            Command::Write(_, _, Some(_)) if is_superseded => {
                return Some(Err(Refusal::ConditionFailed.into()));
            }
            Command::Write(_, Content::Tombstone, None) => {
                answer.value = tally.removed.as_ref().and_then(Entry::value).cloned();
                answer.timestamp = answer.timestamp.filter(|_| answer.value.is_some());
            }
            // Without a primary, another node may have handed out the same number.
            Command::Increment(..)
                if answer.required > 1 && receipts.is_some_and(|it| it.is_plain()) =>
            {
                answer.verdict = Verdict::Partial;
            }
            _ => {}
        }
        if let Some(read) = read {
            answer.verdict = answer.verdict.and(read.verdict());
            if range.is_empty() {
                *answer = Answer { expires: answer.expires, ..read.into() };
            }
        }
        if is_superseded && Instant::now() < request.deadline.at {
            tally.partial = Some(result);
            return None;
        }
        Some(Ok(result))
    }

    async fn wait_for_peers(
        &self,
        request: &Request,
        quorum: QuorumSpec,
        committed: &Committed,
        tally: &mut Tally,
    ) -> Count {
        let mut hopeless_until = None;
        loop {
            let changed =
                committed.receipts.as_ref().map(Arc::as_ref).map(|it| it.changed.notified());
            let count = self.count(request, quorum, committed, tally);
            let is_over = match count.quorum.progress() {
                _ if request.command.is_plain() && count.quorum.superseded_by().is_some() => true,
                Progress::Met => true,
                Progress::Pending => false,
                Progress::Unreachable => {
                    hopeless_until.get_or_insert_with(|| {
                        request.deadline.at.min(Instant::now() + UNREACHABLE_GRACE)
                    });
                    count.quorum.outstanding() == 0
                }
            };
            let Some(changed) = changed.filter(|_| !is_over && count.is_waiting_for_peers) else {
                return count;
            };
            let changed = std::pin::pin!(changed);
            let in_time = match hopeless_until {
                Some(until) => timeout_at(until, changed).await.ok(),
                None => self.in_time(request, changed).await,
            };
            if in_time.is_none() {
                return self.count(request, quorum, committed, tally);
            }
        }
    }

    /// Counts the acknowledgements of this node and the peers so far.
    fn count(
        &self,
        request: &Request,
        quorum: QuorumSpec,
        committed: &Committed,
        tally: &mut Tally,
    ) -> Count {
        let quorum = self.placement(&self.membership.view()).write_quorum(quorum);
        let mut count = Count { quorum, is_in_doubt: false, is_waiting_for_peers: false };
        let me = self.rpc.me;
        match &committed.here {
            Some((Ok(reply), _)) => self.count_reply(request, (me, reply), &mut count, tally),
            failed => {
                // A log that has failed may still contain the write, and the next start may find it.
                count.is_in_doubt =
                    matches!(failed, None | Some((Err(ApplyError::Log(LogError::Failed(_))), _)));
                count.quorum.record_failure(me);
            }
        }
        let Some(receipts) = &committed.receipts else { return count };
        let state = receipts.state.lock();
        // They have joined since.
        count.quorum.retain(|id| id == me || state.peers.iter().any(|(peer, _)| *peer == id));
        for (peer, receipt) in &state.peers {
            match receipt {
                Receipt::Pending => (count.is_in_doubt, count.is_waiting_for_peers) = (true, true),
                Receipt::Unknown | Receipt::NotSent => {
                    count.is_in_doubt |= matches!(receipt, Receipt::Unknown);
                    count.quorum.record_failure(*peer);
                }
                // The keys may have moved on without this write.
                Receipt::Held(_, sealed) if *sealed > tally.layout => {
                    count.is_in_doubt = true;
                    count.quorum.record_failure(*peer);
                }
                Receipt::Held(exceptions, _) => {
                    let from = exceptions.partition_point(|it| it.index < committed.range.start);
                    let own = exceptions
                        .iter()
                        .skip(from)
                        .take_while(|it| it.index < committed.range.end);
                    match own.map(|it| it.reply.as_ref()).min_by_key(Option::is_some) {
                        Some(None) => count.quorum.record_failure(*peer),
                        reply => {
                            let reply =
                                reply.flatten().unwrap_or(&WriteReply::Applied { previous: None });
                            self.count_reply(request, (*peer, reply), &mut count, tally);
                        }
                    }
                }
            }
        }
        count
    }

    fn count_reply(
        &self,
        request: &Request,
        (node, reply): (NodeId, &WriteReply),
        count: &mut Count,
        tally: &mut Tally,
    ) {
        let me = self.rpc.me;
        match (reply, &request.command) {
            (WriteReply::Applied { previous }, _) => {
                let is_ours = |entry: &&Entry| {
                    entry.is_tombstone()
                        && entry.version.node == me
                        && Some(entry.version.timestamp) >= tally.first
                };
                tally.removed =
                    tally.removed.take().max(previous.as_ref().filter(|it| !is_ours(it)).cloned());
                // Also for a joining node, which does not count.
                count.is_in_doubt = true;
                count.quorum.record_ack(node);
            }
            // That version is further ahead than this clock may follow. Our write cannot win there, and must not count.
            (WriteReply::Superseded { by }, _)
                if self.replica.hlc.observe(by.timestamp).is_err() =>
            {
                count.quorum.record_failure(node);
            }
            (WriteReply::Superseded { by }, Command::Write(_, _, condition))
                if condition.map_or(tally.attempts < MAX_ATTEMPTS, |_| by.node != me) =>
            {
                count.quorum.record_superseded(node, *by);
            }
            // Another client has written at the same time, and counts as later.
            (WriteReply::Superseded { .. }, _) => count.quorum.record_ack(node),
        }
    }
}

fn client_error(error: &ApplyError) -> ClientError {
    match error {
        ApplyError::Log(error) => error.into(),
        other => ClientError::NotReady(other.to_string()),
    }
}

fn log_failure(error: &ApplyError, trace: Option<TraceContext>) {
    // The log reports these itself, once.
    if ![LogError::DiskFull, LogError::DurabilityLag].map(ApplyError::Log).contains(error) {
        let trace_id = trace.map(TraceContext::trace_id);
        tracing::warn!(%error, trace_id = trace_id.as_deref(), "write failed on this node");
    }
}
