//! `Link`: sends reads or writes to one peer over a long-lived stream.
//!
//! Callers enqueue calls. The open stream sends all queued calls in its next message, so batches grow with the
//! load, and a single call does not wait for others. Replies come back in any order and are matched by number.
//! When the stream breaks, calls that were sent may have been executed (timed out). Calls that were not sent have
//! not (unreachable). A task reconnects with backoff, or as soon as the peer is heard from in another way. Until
//! then, calls fail at once.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::{Stream, StreamExt, stream};
use lally_domain::{NodeId, TraceContext};
use lally_ports::{PeerCall, PeerError, PeerStats, yield_to_ready_tasks};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::messages::fragments::{Reassembly, split};
use crate::messages::handshake::{Handshake, error};
use crate::messages::wire::{ReplyBatch, RequestBatch, request};

use super::calls::{CallResult, Calls, StreamNumber};
use super::dial::client;

/// The timeout for opening a stream.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(50);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// How long the link keeps reconnecting to an unreachable peer while there are no calls to it.
pub(crate) const UNUSED_PEER_TIMEOUT: Duration = Duration::from_secs(60);

/// A stream to a peer that reconnects when it breaks.
pub(crate) struct Link {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    calls: Calls,
    /// The error with which calls fail at once. `None` while connected, or while connecting for the first time.
    down: ArcSwapOption<PeerError>,
    /// Whether there was a call since the connection broke.
    is_called: AtomicBool,
    /// Whether the task has ended. Every call checks this.
    is_closed: AtomicBool,
    /// Ends the delay before the next connection attempt.
    reconnect: Notify,
    /// Notified when the link is dropped.
    released: Notify,
}

impl Link {
    /// Creates a link to the node with this id. Also returns the future that must be spawned as its task.
    pub(crate) fn new(
        id: NodeId,
        channel: Channel,
        handshake: Handshake,
        jitter: impl FnMut(Duration) -> Duration + Send + 'static,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let shared = Arc::<Shared>::default();
        let task = Task { shared: Arc::clone(&shared), id, channel, handshake };
        let work = {
            let shared = Arc::clone(&shared);
            async move {
                tokio::select! {
                    () = shared.released.notified() => {}
                    () = task.run(jitter) => {}
                }
            }
        };
        (Self { shared }, work)
    }

    /// Queues a request. The future waits for the reply. It does not hold the request, so that it stays small.
    pub(crate) fn call(
        &self,
        kind: request::Kind,
        call: PeerCall,
    ) -> impl Future<Output = CallResult> + use<> {
        let (queued, timeout) = (self.queue(kind, call.trace), call.timeout);
        async move {
            match tokio::time::timeout(timeout, queued?).await {
                Ok(Ok(reply)) => reply,
                // The task ended or is slow. The request may have been sent.
                Ok(Err(_)) | Err(_) => Err(PeerError::TimedOut),
            }
        }
    }

    fn queue(
        &self,
        kind: request::Kind,
        trace: Option<TraceContext>,
    ) -> Result<oneshot::Receiver<CallResult>, PeerError> {
        if let Some(down) = self.shared.down.load().as_deref() {
            self.shared.is_called.store(true, Ordering::Relaxed);
            return Err(down.clone());
        }
        let (reply, answered) = oneshot::channel();
        self.shared.calls.queue(kind, trace, reply)?;
        Ok(answered)
    }

    /// Counts a call if it failed.
    pub(crate) fn counted<T>(&self, outcome: Result<T, PeerError>) -> Result<T, PeerError> {
        outcome.inspect_err(|error| self.shared.calls.note_failure(error))
    }

    pub(crate) fn stats(&self) -> PeerStats {
        self.shared.calls.stats()
    }

    /// How long the oldest call in flight has been waiting for its reply. Cancelled calls do not count.
    pub(crate) fn unanswered_for(&self) -> Option<Duration> {
        self.shared.calls.unanswered_for()
    }

    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.shared.calls.round_trip()
    }

    /// Reconnects without further delay, because the peer answered on another connection.
    pub(crate) fn reconnect_now(&self) {
        if self.shared.down.load().is_some() {
            self.shared.reconnect.notify_one();
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.shared.is_closed.load(Ordering::Relaxed)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.shared.released.notify_one();
    }
}

/// The task of a link. Dropping it closes the link.
struct Task {
    shared: Arc<Shared>,
    id: NodeId,
    channel: Channel,
    handshake: Handshake,
}

impl Drop for Task {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::Relaxed);
        self.shared.calls.close();
    }
}

impl Task {
    async fn run(self, mut jitter: impl FnMut(Duration) -> Duration) {
        let (mut backoff, mut called) = (BACKOFF_MIN, Instant::now());
        loop {
            let reason = match self.connect().await {
                Ok(replies) => {
                    self.shared.down.store(None);
                    self.shared.calls.open_stream();
                    backoff = BACKOFF_MIN;
                    let reason = receive_all(&self.shared.calls, replies).await;
                    called = Instant::now();
                    reason
                }
                Err(reason) => reason,
            };
            tracing::debug!(peer = %self.id, %reason, "data stream down");
            let why = as_unreachable(reason);
            self.shared.down.store(Some(Arc::new(why.clone())));
            self.shared.calls.close_stream();
            if let PeerError::Refused(_) = why {
                // This is another node, perhaps because a DNS entry is outdated. The next call opens a new link,
                // which resolves the name again.
                return self.wait(jitter(BACKOFF_MAX), &why).await;
            }
            self.wait(jitter(backoff), &why).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
            if self.shared.is_called.swap(false, Ordering::Relaxed) {
                called = Instant::now();
            } else if called.elapsed() >= UNUSED_PEER_TIMEOUT {
                // The peer may have left, and its address may belong to another node now. The next call opens a new
                // link.
                return;
            }
        }
    }

    async fn connect(&self) -> Result<Streaming<ReplyBatch>, PeerError> {
        let requests = requests(Arc::clone(&self.shared), self.shared.calls.new_stream());
        let request = self.handshake.request(requests, Some(self.id));
        let mut client = client(self.channel.clone());
        match tokio::time::timeout(CONNECT_TIMEOUT, client.data(request)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(error(&status)),
            Err(_) => Err(PeerError::Unreachable("connection timed out".into())),
        }
    }

    /// Waits and refuses calls during that time. If the peer is heard from, the wait ends after the shortest backoff.
    async fn wait(&self, time: Duration, why: &PeerError) {
        let refusing = poll_fn(|context| {
            self.shared.calls.refuse(why, context);
            Poll::<()>::Pending
        });
        let reconnect = async {
            tokio::time::sleep(BACKOFF_MIN.min(time)).await;
            self.shared.reconnect.notified().await;
        };
        tokio::select! {
            () = refusing => {}
            () = tokio::time::sleep(time) => {}
            () = reconnect => {}
        }
    }
}

/// The messages of a stream. They contain all queued calls, in as few messages as possible. Ends when the stream is
/// replaced.
fn requests(shared: Arc<Shared>, number: StreamNumber) -> impl Stream<Item = RequestBatch> + Send {
    let batches = stream::unfold(shared, move |shared| async move {
        if !poll_fn(|context| shared.calls.poll_any(number, context)).await {
            return None;
        }
        // Lets other tasks that are ready queue their calls first.
        yield_to_ready_tasks().await;
        let batch = shared.calls.take_batch(number);
        // The batch is empty if all its calls were cancelled.
        let parts = if batch.requests.is_empty() { Vec::new() } else { split(batch) };
        Some((stream::iter(parts), shared))
    });
    batches.flatten()
}

async fn receive_all(calls: &Calls, mut replies: Streaming<ReplyBatch>) -> PeerError {
    let mut reassembly = Reassembly::default();
    loop {
        match replies.next().await {
            Some(Ok(part)) => match reassembly.accept(part) {
                Ok(Some(batch)) => calls.complete(batch),
                Ok(None) => {}
                Err(why) => return PeerError::Protocol(why),
            },
            Some(Err(status)) => return error(&status),
            None => return PeerError::Unreachable("the peer closed the stream".into()),
        }
    }
}

/// The error for calls that were not sent because the stream is down.
fn as_unreachable(reason: PeerError) -> PeerError {
    match reason {
        refused @ PeerError::Refused(_) => refused,
        PeerError::Unreachable(why) => PeerError::Unreachable(why),
        other => PeerError::Unreachable(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::wire::Read;
    use futures_util::future::join;
    use tokio_util::task::TaskTracker;
    use tonic::transport::Endpoint;

    const MILLI: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);

    /// Measures how long a link waits during a backoff of `time`, if its peer is heard from after `heard_of_after`.
    async fn waits(time: Duration, heard_of_after: Option<Duration>) -> Duration {
        let channel = Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
        let handshake = Handshake { cluster: "lally".into(), me: NodeId::new(1) };
        let shared = Arc::<Shared>::default();
        shared.down.store(Some(Arc::new(PeerError::TimedOut)));
        let link = Link { shared: Arc::clone(&shared) };
        let task = Task { shared, id: NodeId::new(2), channel, handshake };
        let hearing = async {
            if let Some(after) = heard_of_after {
                tokio::time::sleep(after).await;
                link.reconnect_now();
            }
        };
        let began = Instant::now();
        let waiting = async {
            task.wait(time, &PeerError::TimedOut).await;
            began.elapsed()
        };
        join(waiting, hearing).await.0
    }

    /// Reconnecting must stop eventually, for example for a peer that left just after a write to it had begun.
    #[tokio::test(start_paused = true)]
    async fn link_reconnects_only_while_peer_is_being_called() {
        let channel = Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
        let handshake = Handshake { cluster: "lally".into(), me: NodeId::new(1) };
        let (link, task) = Link::new(NodeId::new(2), channel, handshake, |time| time);
        let trying = TaskTracker::new().spawn(task);
        for _ in 0..3 {
            tokio::time::sleep(UNUSED_PEER_TIMEOUT * 9 / 10).await;
            let read = request::Kind::Read(Read { key: "k".into(), members: None, epoch: 0 });
            assert!(matches!(link.call(read, SECOND.into()).await, Err(PeerError::Unreachable(_))));
            assert!(!link.is_closed());
        }
        tokio::time::sleep(UNUSED_PEER_TIMEOUT + 2 * BACKOFF_MAX).await;
        assert!(trying.is_finished() && link.is_closed());
    }

    #[tokio::test(start_paused = true)]
    async fn backoff_ends_early_when_peer_is_heard_from() {
        assert_eq!(waits(BACKOFF_MAX, None).await, BACKOFF_MAX);
        assert_eq!(waits(BACKOFF_MAX, Some(300 * MILLI)).await, 300 * MILLI);
        // A peer that answers elsewhere but not here must not be tried without a delay.
        assert_eq!(waits(BACKOFF_MAX, Some(MILLI)).await, BACKOFF_MIN);
        assert_eq!(waits(20 * MILLI, Some(MILLI)).await, 20 * MILLI);
    }
}
