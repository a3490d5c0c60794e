//! `Calls`: the calls to one peer that wait to be sent, or for their reply.
//!
//! Queued calls are sent together. Each then waits for the reply with its number. The state is plain and behind one
//! lock. Nothing here waits for the network.

use std::collections::{HashMap, VecDeque};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use lally_domain::TraceContext;
use lally_ports::{PeerError, PeerStats};
use parking_lot::Mutex;
use prost::Message;
use rapidhash::fast::RandomState;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::messages::convert::trace_to_wire;
use crate::messages::fragments::BATCH_BYTES;
use crate::messages::wire::{ReplyBatch, Request, RequestBatch, reply, request};

/// Maximum number of queued calls.
const QUEUE_LENGTH: usize = 8_192;

/// Maximum size of the queued calls, in bytes.
const QUEUE_BYTES: usize = 64 << 20;

/// Maximum number of calls that wait for a reply.
const MAX_IN_FLIGHT: usize = 65_536;

pub(crate) type CallResult = Result<reply::Kind, PeerError>;

#[derive(Default)]
pub(crate) struct Calls(Mutex<State>);

#[derive(Default)]
struct State {
    queue: VecDeque<PendingCall>,
    queued_bytes: usize,
    in_flight: HashMap<u64, Waiting, RandomState>,
    /// When this many calls wait for a reply, abandoned ones are removed.
    sweep_at: usize,
    last_id: u64,
    /// The current stream, and whether it accepts calls.
    stream: StreamNumber,
    is_open: bool,
    /// Whether all calls are refused from now on.
    is_closed: bool,
    /// The task to wake when a call is queued or the stream has ended.
    waker: Option<Waker>,
    /// The smoothed round-trip time.
    round_trip: Option<Duration>,
    /// Statistics of the calls. The number of queued calls is not kept here.
    stats: PeerStats,
}

/// The number of a stream to this peer, counted from the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct StreamNumber(u64);

struct PendingCall {
    kind: request::Kind,
    trace: Option<TraceContext>,
    bytes: usize,
    reply: oneshot::Sender<CallResult>,
}

struct Waiting {
    reply: oneshot::Sender<CallResult>,
    sent: Instant,
}

impl Calls {
    /// Queues a call, unless the queue is full.
    pub(crate) fn queue(
        &self,
        kind: request::Kind,
        trace: Option<TraceContext>,
        reply: oneshot::Sender<CallResult>,
    ) -> Result<(), PeerError> {
        let bytes = size(&kind);
        self.change(|state| {
            if state.is_closed {
                return Err(gone());
            }
            if state.queue.len() >= QUEUE_LENGTH || state.queued_bytes > QUEUE_BYTES {
                return Err(full());
            }
            state.queued_bytes += bytes;
            state.queue.push_back(PendingCall { kind, trace, bytes, reply });
            Ok(())
        })
    }

    /// Replaces the stream by a new one. It accepts calls only after [`open_stream`](Self::open_stream).
    pub(crate) fn new_stream(&self) -> StreamNumber {
        self.change(|state| {
            state.is_open = false;
            state.stream.0 += 1;
            state.stream
        })
    }

    /// Lets the new stream accept calls.
    pub(crate) fn open_stream(&self) {
        self.change(|state| state.is_open = true);
    }

    /// Ends the stream. Calls in flight fail as timed out, since the peer may have executed them.
    pub(crate) fn close_stream(&self) {
        let in_flight = self.change(|state| {
            state.is_open = false;
            state.stream.0 += 1;
            std::mem::take(&mut state.in_flight)
        });
        for waiting in in_flight.into_values() {
            waiting.reply.send(Err(PeerError::TimedOut)).ok();
        }
    }

    /// Waits until this stream has something to send (`true`), or has ended (`false`).
    pub(crate) fn poll_any(&self, stream: StreamNumber, context: &Context<'_>) -> Poll<bool> {
        let mut state = self.0.lock();
        if state.stream != stream {
            return Poll::Ready(false);
        }
        if state.is_open && !state.queue.is_empty() {
            return Poll::Ready(true);
        }
        state.wait(context);
        Poll::Pending
    }

    /// Takes queued calls, up to the size of a batch.
    pub(crate) fn take_batch(&self, stream: StreamNumber) -> RequestBatch {
        let mut state = self.0.lock();
        if state.stream == stream && state.is_open { state.take_batch() } else { <_>::default() }
    }

    /// Refuses all queued calls. Wakes the task when there are new ones.
    pub(crate) fn refuse(&self, why: &PeerError, context: &Context<'_>) {
        let refused = {
            let mut state = self.0.lock();
            state.wait(context);
            state.drain()
        };
        for call in refused {
            call.reply.send(Err(why.clone())).ok();
        }
    }

    /// Passes replies to their callers.
    pub(crate) fn complete(&self, batch: ReplyBatch) {
        let mut answered = Vec::with_capacity(batch.replies.len());
        {
            let now = Instant::now();
            let mut state = self.0.lock();
            for reply in batch.replies {
                let Some(waiting) = state.in_flight.remove(&reply.id) else { continue };
                let took = now.duration_since(waiting.sent);
                state.smooth(took);
                state.stats.replies.record(took);
                answered.push((waiting.reply, reply.kind));
            }
        }
        // Not under the lock, because a caller that is woken may call again.
        for (caller, kind) in answered {
            let missing = || PeerError::Protocol("an empty reply".into());
            // A caller that no longer waits is ignored.
            caller.send(kind.ok_or_else(missing)).ok();
        }
    }

    /// Refuses all queued calls and all later ones.
    pub(crate) fn close(&self) {
        self.close_stream();
        let queued = self.change(|state| {
            state.is_closed = true;
            state.drain()
        });
        for call in queued {
            call.reply.send(Err(gone())).ok();
        }
    }

    /// How long the oldest call in flight has been waiting for its reply. Cancelled calls do not count.
    pub(crate) fn unanswered_for(&self) -> Option<Duration> {
        let state = self.0.lock();
        let waited_for = state.in_flight.values().filter(|waiting| !waiting.reply.is_closed());
        waited_for.map(|waiting| waiting.sent).min().map(|sent| sent.elapsed())
    }

    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.0.lock().round_trip
    }

    /// Counts a failed call.
    pub(crate) fn note_failure(&self, error: &PeerError) {
        self.0.lock().stats.note_failure(error);
    }

    pub(crate) fn stats(&self) -> PeerStats {
        let state = self.0.lock();
        PeerStats { queued: state.queue.len() as u64, ..state.stats }
    }

    /// Changes the state and wakes the waiting task.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let (outcome, waker) = {
            let mut state = self.0.lock();
            (change(&mut state), state.waker.take())
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        outcome
    }
}

impl State {
    fn wait(&mut self, context: &Context<'_>) {
        match &mut self.waker {
            Some(waker) => waker.clone_from(context.waker()),
            None => self.waker = Some(context.waker().clone()),
        }
    }

    fn take_batch(&mut self) -> RequestBatch {
        self.sweep();
        let mut batch =
            RequestBatch { requests: Vec::with_capacity(self.queue.len()), fragment: None };
        let (mut bytes, sent) = (0, Instant::now());
        while bytes < BATCH_BYTES {
            let Some(call) = self.queue.pop_front() else { break };
            bytes += call.bytes;
            self.queued_bytes -= call.bytes;
            if self.in_flight.len() >= MAX_IN_FLIGHT {
                call.reply.send(Err(full())).ok();
            } else if !call.reply.is_closed() {
                self.last_id += 1;
                let id = self.last_id;
                self.in_flight.insert(id, Waiting { reply: call.reply, sent });
                let trace = trace_to_wire(call.trace);
                batch.requests.push(Request { id, kind: Some(call.kind), trace });
            }
        }
        batch
    }

    fn drain(&mut self) -> VecDeque<PendingCall> {
        self.queued_bytes = 0;
        std::mem::take(&mut self.queue)
    }

    /// Removes calls in flight that their callers have cancelled.
    fn sweep(&mut self) {
        if self.in_flight.len() >= self.sweep_at {
            self.in_flight.retain(|_, waiting| !waiting.reply.is_closed());
            self.sweep_at = (self.in_flight.len() * 2).clamp(1_024, MAX_IN_FLIGHT);
        }
    }

    /// Updates the round-trip time. Weights a new sample by an eighth, as TCP does (RFC 6298).
    fn smooth(&mut self, sample: Duration) {
        self.round_trip = Some(self.round_trip.map_or(sample, |old| old * 7 / 8 + sample / 8));
    }
}

fn gone() -> PeerError {
    PeerError::Unreachable("this node closed its connection to the peer".into())
}

fn full() -> PeerError {
    PeerError::Unreachable("too many pending requests to this peer".into())
}

/// The approximate size of a request, in a message and in memory.
fn size(kind: &request::Kind) -> usize {
    const OVERHEAD: usize = 48;
    OVERHEAD
        + match kind {
            request::Kind::Write(entry) => entry.encoded_len(),
            request::Kind::Read(read) => read.key.len(),
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::wire::Read;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    fn read(key: impl Into<bytes::Bytes>) -> request::Kind {
        request::Kind::Read(Read { key: key.into(), members: None, epoch: 0 })
    }

    type Answer = oneshot::Receiver<CallResult>;

    fn queue(calls: &Calls, key: &str) -> Answer {
        let (reply, answer) = oneshot::channel();
        calls.queue(read(key.to_owned()), None, reply).unwrap();
        answer
    }

    fn open(calls: &Calls) -> StreamNumber {
        let stream = calls.new_stream();
        calls.open_stream();
        stream
    }

    fn ids(batch: &RequestBatch) -> Vec<u64> {
        batch.requests.iter().map(|request| request.id).collect()
    }

    fn replies(ids: &[u64]) -> ReplyBatch {
        let reply = |id: &u64| crate::messages::wire::Reply {
            id: *id,
            kind: Some(reply::Kind::Rejected(id.to_string())),
        };
        ReplyBatch { replies: ids.iter().map(reply).collect(), fragment: None }
    }

    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn queued_calls_are_batched_and_replies_matched_by_id() {
        let calls = Calls::default();
        let stream = open(&calls);
        let mut answers = ["a", "b", "c"].map(|key| queue(&calls, key));
        let sent = ids(&calls.take_batch(stream));
        assert_eq!(sent.len(), 3);
        assert!(ids(&calls.take_batch(stream)).is_empty());
        calls.complete(replies(&[sent[2], sent[0], sent[0], 0, 77]));
        let response = |id: u64| Ok(Ok(reply::Kind::Rejected(id.to_string())));
        assert_eq!(answers[0].try_recv(), response(sent[0]));
        assert_eq!(answers[2].try_recv(), response(sent[2]));
        assert!(answers[1].try_recv().is_err(), "answered without a reply");
        assert!(calls.round_trip().is_some());
    }

    #[test]
    fn sender_is_woken_by_first_call_and_by_stream_opening() {
        let calls = Calls::default();
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        let context = Context::from_waker(&waker);
        let stream = calls.new_stream();
        let _first = queue(&calls, "a");
        assert_eq!(calls.poll_any(stream, &context), Poll::Pending, "before it is open");
        calls.open_stream();
        assert_eq!(woken.0.load(Ordering::Relaxed), 1);
        assert_eq!(calls.poll_any(stream, &context), Poll::Ready(true));
        drop(calls.take_batch(stream));
        assert_eq!(calls.poll_any(stream, &context), Poll::Pending);
        let _more = ["b", "c"].map(|key| queue(&calls, key));
        assert_eq!(woken.0.load(Ordering::Relaxed), 2, "once for all that wait");
    }

    /// A stream may still be polled for a while after it was replaced.
    #[test]
    fn replaced_stream_takes_no_calls() {
        let calls = Calls::default();
        let old = open(&calls);
        let mut in_flight = queue(&calls, "a");
        assert_eq!(calls.take_batch(old).requests.len(), 1);
        calls.close_stream();
        assert_eq!(in_flight.try_recv(), Ok(Err(PeerError::TimedOut)), "it may have been sent");
        let _answer = queue(&calls, "b");
        let context = Context::from_waker(Waker::noop());
        for _ in 0..2 {
            assert_eq!(calls.poll_any(old, &context), Poll::Ready(false));
            assert!(ids(&calls.take_batch(old)).is_empty());
            open(&calls);
        }
    }

    /// A stream that is not woken would keep its connection open forever.
    #[test]
    fn idle_stream_is_woken_when_closed_or_replaced() {
        let replace = |calls: &Calls| {
            calls.new_stream();
        };
        for end in [Calls::close_stream, Calls::close, replace] {
            let calls = Calls::default();
            let woken = Arc::new(Woken::default());
            let waker = Waker::from(Arc::clone(&woken));
            let context = Context::from_waker(&waker);
            let stream = open(&calls);
            assert_eq!(calls.poll_any(stream, &context), Poll::Pending);
            end(&calls);
            assert_eq!(woken.0.load(Ordering::Relaxed), 1);
            assert_eq!(calls.poll_any(stream, &context), Poll::Ready(false));
        }
    }

    #[test]
    fn cancelled_calls_free_their_in_flight_slots() {
        let calls = Calls::default();
        let stream = open(&calls);
        let fill = || {
            let mut answers = Vec::new();
            while answers.len() < MAX_IN_FLIGHT {
                answers.extend((0..QUEUE_LENGTH).map(|_| queue(&calls, "k")));
                while !calls.take_batch(stream).requests.is_empty() {}
            }
            answers
        };
        drop(fill());
        assert!(fill().iter_mut().all(|answer| answer.try_recv().is_err()), "one was refused");
    }

    #[test]
    fn unsent_calls_fail_with_given_error() {
        let calls = Calls::default();
        let mut answer = queue(&calls, "a");
        let why = PeerError::Unreachable("gone".into());
        calls.refuse(&why, &Context::from_waker(Waker::noop()));
        assert_eq!(answer.try_recv(), Ok(Err(why)));
    }

    #[test]
    fn close_fails_pending_calls_and_rejects_new_ones() {
        let calls = Calls::default();
        let stream = open(&calls);
        let mut sent = queue(&calls, "a");
        assert_eq!(calls.take_batch(stream).requests.len(), 1);
        let mut queued = queue(&calls, "b");
        calls.close();
        assert_eq!(sent.try_recv(), Ok(Err(PeerError::TimedOut)));
        assert!(matches!(queued.try_recv(), Ok(Err(PeerError::Unreachable(_)))));
        let (reply, _answer) = oneshot::channel();
        let refused = calls.queue(read("c"), None, reply);
        assert!(matches!(refused, Err(PeerError::Unreachable(_))));
    }

    #[test]
    fn calls_are_bounded_in_number_and_bytes() {
        let long = |calls: &Calls, bytes: usize| {
            let (reply, answer) = oneshot::channel();
            calls.queue(read(vec![b'k'; bytes]), None, reply).map(|()| answer)
        };
        let calls = Calls::default();
        let answers: Vec<_> = (0..QUEUE_LENGTH).map(|_| long(&calls, 1)).collect();
        assert!(answers.iter().all(Result::is_ok) && long(&calls, 1).is_err());
        let calls = Calls::default();
        let answers: Vec<_> = (0..9).map(|_| long(&calls, QUEUE_BYTES / 8)).collect();
        assert!(answers.iter().take(8).all(Result::is_ok) && answers[8].is_err());
    }

    #[test]
    fn cancelled_calls_are_not_sent() {
        let calls = Calls::default();
        let stream = open(&calls);
        drop(queue(&calls, "a"));
        let _waits = queue(&calls, "b");
        assert_eq!(calls.take_batch(stream).requests.len(), 1);
    }
}
