//! `DataServer`: answers the reads and writes of peers.
//!
//! The replies to a stream of requests are a stream too, and sending them drives the work. An incoming message is
//! processed and answered without a task or a queue between the connection and the replica. Only writes that wait for
//! the log run in a task, since the stream may break and an apply must not be interrupted.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use std::vec;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use lally_domain::layout::Epoch;
use lally_domain::{NodeId, ReadTarget, TraceContext};
use lally_ports::{ApplyContext, Caller, Origin, ReplicaApi};
use prost::Message;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tokio_util::task::TaskTracker;
use tonic::{Status, Streaming};

use crate::messages::convert::{keyed_from_wire, reply_to_wire};
use crate::messages::convert_reads::{copy_to_wire, target_from_wire};
use crate::messages::fragments::{BATCH_BYTES, Reassembly, split};
use crate::messages::wire::{Reply, ReplyBatch, RequestBatch, reply, request};

/// How many batches of a stream may wait for the log at a time. The stream is not read further until one is done.
const MAX_BATCHES_IN_FLIGHT: usize = 64;

/// The requests of one stream, and their replies.
pub(crate) struct DataServer {
    replica: Arc<dyn ReplicaApi>,
    /// The node that sends the requests, if it identified itself.
    caller: Option<NodeId>,
    /// The incoming requests. `None` when there are no more.
    requests: Option<Streaming<RequestBatch>>,
    reassembly: Reassembly,
    /// Runs writes that wait for the log.
    tasks: TaskTracker,
    /// Resolves when no more requests may be read.
    stop: Pin<Box<WaitForCancellationFutureOwned>>,
    applying: FuturesUnordered<JoinHandle<Vec<Reply>>>,
    /// Replies to send. `next` goes first.
    next: Option<Reply>,
    replies: VecDeque<Reply>,
    /// Reads that are executed only when their reply is about to be sent. Reading many large values at once would
    /// take many times the size limit of a message.
    asked: VecDeque<PendingRead>,
    /// The remaining parts of a large message.
    parts: vec::IntoIter<ReplyBatch>,
}

/// A request that does not need the log.
struct PendingRead {
    id: u64,
    kind: Kind,
    trace: Option<TraceContext>,
    received: Instant,
}

enum Kind {
    Read(ReadTarget, Epoch),
    Malformed(String),
}

impl DataServer {
    pub(crate) fn new(
        replica: Arc<dyn ReplicaApi>,
        caller: Option<NodeId>,
        requests: Streaming<RequestBatch>,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        Self {
            replica,
            caller,
            requests: Some(requests),
            reassembly: Reassembly::default(),
            tasks,
            stop: Box::pin(stop.cancelled_owned()),
            applying: FuturesUnordered::new(),
            next: None,
            replies: VecDeque::new(),
            asked: VecDeque::new(),
            parts: Vec::new().into_iter(),
        }
    }

    /// The stream of replies. It ends after the last reply when there are no more requests, or when the server stops.
    /// An invalid request ends it with an error.
    pub(crate) fn into_stream(self) -> impl Stream<Item = Result<ReplyBatch, Status>> + Send {
        stream::unfold(Box::new(self), |mut answers| async move {
            let next = answers.next().await?;
            Some((next, answers))
        })
    }

    async fn next(&mut self) -> Option<Result<ReplyBatch, Status>> {
        loop {
            if let Some(part) = self.parts.next() {
                return Some(Ok(part));
            }
            if let Some(batch) = self.fill_batch() {
                self.parts = split(batch).into_iter();
                continue;
            }
            let has_room = self.applying.len() < MAX_BATCHES_IN_FLIGHT;
            let takes_more = self.requests.is_some() && has_room;
            tokio::select! {
                biased;
                Some(applied) = self.applying.next() => {
                    self.replies.extend(applied.into_iter().flatten());
                }
                // Requests that were already read are still answered.
                () = &mut self.stop, if self.requests.is_some() => self.requests = None,
                received = receive(&mut self.requests), if takes_more => match received {
                    Some(part) => if let Err(why) = self.take(part) {
                        self.requests = None;
                        return Some(Err(Status::invalid_argument(why)));
                    },
                    None => self.requests = None,
                },
                else => return None,
            }
        }
    }

    /// The next replies to send: as many as fit into a batch, but at least one.
    fn fill_batch(&mut self) -> Option<ReplyBatch> {
        let (mut batch, mut bytes) = (ReplyBatch::default(), 0);
        // Read the clock once for all reads in this batch.
        let now = if self.asked.is_empty() { None } else { Some(Instant::now()) };
        while let Some(reply) = self.next_reply(now) {
            bytes += reply.encoded_len();
            if bytes > BATCH_BYTES && !batch.replies.is_empty() {
                self.next = Some(reply);
                break;
            }
            batch.replies.push(reply);
        }
        Some(batch).filter(|batch| !batch.replies.is_empty())
    }

    fn next_reply(&mut self, now: Option<Instant>) -> Option<Reply> {
        let known = self.next.take().or_else(|| self.replies.pop_front());
        known.or_else(|| self.asked.pop_front().map(|request| self.answer(request, now)))
    }

    fn answer(&self, request: PendingRead, now: Option<Instant>) -> Reply {
        let PendingRead { id, kind, trace, received } = request;
        let waited = now.map_or(Duration::ZERO, |now| now.saturating_duration_since(received));
        let caller = |epoch| Caller { node: self.caller, waited, epoch };
        let kind = match kind {
            Kind::Read(target, epoch) => match self.replica.read(&target, caller(epoch), trace) {
                Ok(copy) => copy_to_wire(&copy),
                Err(refused) => reply::Kind::Rejected(refused.to_string()),
            },
            Kind::Malformed(why) => reply::Kind::Rejected(why),
        };
        Reply { id, kind: Some(kind) }
    }

    /// Starts processing a message.
    fn take(&mut self, part: RequestBatch) -> Result<(), String> {
        // A stop of the server also waits for requests that are processed here.
        let _token = self.tasks.token();
        let Some(batch) = self.reassembly.accept(part)? else { return Ok(()) };
        let received = Instant::now();
        let count = batch.requests.len();
        let (mut ids, mut writes) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let mut traces = Vec::new();
        for request in batch.requests {
            let (id, trace) = (request.id, TraceContext::from_bytes(&request.trace));
            let kind = match request.kind {
                Some(request::Kind::Write(entry)) => match keyed_from_wire(&entry) {
                    Ok(write) => {
                        traces.extend(trace.map(|trace| (writes.len(), trace)));
                        ids.push(id);
                        writes.push(write);
                        continue;
                    }
                    Err(malformed) => Kind::Malformed(malformed.0),
                },
                Some(request::Kind::Read(read)) => match target_from_wire(&read) {
                    Ok(target) => Kind::Read(target, Epoch(read.epoch)),
                    Err(malformed) => Kind::Malformed(malformed.0),
                },
                None => Kind::Malformed("unknown request type".into()),
            };
            self.asked.push_back(PendingRead { id, kind, trace, received });
        }
        if writes.is_empty() {
            return Ok(());
        }
        let (replica, caller) = (Arc::clone(&self.replica), self.caller);
        let applying = AssertUnwindSafe(async move {
            let caller = Caller { node: caller, waited: received.elapsed(), ..Caller::default() };
            let asked = ApplyContext { origin: Origin::Replica, caller, traces, term: None };
            let replies = replica.apply(writes, asked).await;
            let numbered = ids.into_iter().zip(replies);
            numbered.map(|(id, reply)| Reply { id, kind: Some(reply_to_wire(reply)) }).collect()
        });
        // If a write panics, this batch of writes gets no replies. Others are not affected.
        let mut applying = Box::pin(applying.catch_unwind().map(Result::unwrap_or_default));
        // Most logs take a batch at once. But if there are reads too, they must not wait for the disk.
        let at_once = if self.asked.is_empty() { (&mut applying).now_or_never() } else { None };
        match at_once {
            Some(replies) => self.replies.extend(replies),
            None => self.applying.push(self.tasks.spawn(applying)),
        }
        Ok(())
    }
}

async fn receive(requests: &mut Option<Streaming<RequestBatch>>) -> Option<RequestBatch> {
    requests.as_mut()?.next().await?.ok()
}
