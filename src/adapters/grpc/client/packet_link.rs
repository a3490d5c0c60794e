//! `PacketLink`: one channel of packets to one peer, over a long-lived stream.
//!
//! The open stream sends all queued packets in its next message, so messages grow with the load, and a single packet does not
//! wait. While there is no stream, packets wait for the next attempt to open one. They are dropped if that fails.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use lally_domain::NodeId;
use lally_ports::{Packet, PeerError, yield_to_ready_tasks};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use crate::messages::fragments::{BATCH_BYTES, split};
use crate::messages::handshake::{Handshake, error};
use crate::messages::wire::Packets;

use super::dial::client;
use super::link::{BACKOFF_MAX, BACKOFF_MIN, CONNECT_TIMEOUT, UNUSED_PEER_TIMEOUT};

/// Commits are rejected once this many bytes are queued. Other packets may use [`Packet::MAX_BYTES`] more.
const QUEUE_BYTES: usize = 64 << 20;

/// The memory overhead of a queued packet, in addition to its content.
const OVERHEAD_BYTES: usize = 64;

/// How long to wait for the queued packets to be sent when a link is closed.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(300);

pub(crate) struct PacketLink(Arc<Shared>);

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    /// Whether the last attempt to connect has failed, and whether the task has ended.
    is_down: AtomicBool,
    has_ended: AtomicBool,
    /// Ends the delay before the next attempt.
    reconnect: Notify,
    closed: Notify,
}

#[derive(Default)]
struct Queue {
    packets: VecDeque<Bytes>,
    bytes: usize,
    /// The number of the stream that may take packets.
    stream: u64,
    is_open: bool,
    is_used: bool,
    /// Whether the stream ends once the queued packets are sent.
    is_closing: bool,
    waker: Option<Waker>,
}

impl Queue {
    fn pop(&mut self) -> Option<Bytes> {
        self.packets.pop_front().inspect(|packet| self.bytes -= packet.len() + OVERHEAD_BYTES)
    }
}

impl Shared {
    fn change<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = self.queue.lock();
        let (outcome, waker) = (change(&mut queue), queue.waker.take());
        drop(queue);
        waker.into_iter().for_each(Waker::wake);
        outcome
    }
}

impl PacketLink {
    /// Creates a link to the node with this id. Also returns the future that must be spawned as its task.
    pub(crate) fn new(
        id: NodeId,
        channel: Channel,
        handshake: Handshake,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let shared = Arc::<Shared>::default();
        let link = Self(Arc::clone(&shared));
        let work = async move {
            let closed = async {
                shared.closed.notified().await;
                // The stream ends by itself when the peer has everything.
                sleep(if shared.queue.lock().is_open { FLUSH_TIMEOUT } else { Duration::ZERO })
                    .await;
            };
            tokio::select! {
                biased;
                () = closed => {}
                () = run(&shared, id, channel, &handshake) => {}
            }
            shared.change(|queue| queue.stream += 1);
            shared.has_ended.store(true, Ordering::Relaxed);
        };
        (link, work)
    }

    /// Enqueues a packet. Returns `false` if the queue is full.
    pub(crate) fn send(&self, packet: Bytes, is_commit: bool) -> bool {
        let limit = if is_commit { QUEUE_BYTES } else { QUEUE_BYTES + Packet::MAX_BYTES };
        self.0.change(|queue| {
            queue.is_used = true;
            let has_room = queue.bytes < limit;
            if has_room {
                queue.bytes += packet.len() + OVERHEAD_BYTES;
                queue.packets.push_back(packet);
            }
            has_room
        })
    }

    /// Whether the link has queued packets, or was given any since the last call of this method.
    pub(crate) fn take_use(&self) -> bool {
        let mut queue = self.0.queue.lock();
        std::mem::take(&mut queue.is_used) || !queue.packets.is_empty()
    }

    pub(crate) fn is_down(&self) -> bool {
        self.0.is_down.load(Ordering::Relaxed)
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.has_ended.load(Ordering::Relaxed)
    }

    pub(crate) fn queued(&self) -> u64 {
        self.0.queue.lock().packets.len() as u64
    }

    /// Reconnects without further delay, because the peer answered on another connection.
    pub(crate) fn reconnect_now(&self) {
        if self.0.is_down.swap(false, Ordering::Relaxed) {
            self.0.reconnect.notify_one();
        }
    }

    /// Ends the task once the queued packets have arrived.
    fn close(&self) {
        self.0.change(|queue| queue.is_closing = true);
        self.0.closed.notify_one();
    }
}

impl Drop for PacketLink {
    fn drop(&mut self) {
        self.close();
    }
}

async fn run(shared: &Arc<Shared>, id: NodeId, channel: Channel, handshake: &Handshake) {
    let (mut backoff, mut used) = (BACKOFF_MIN, Instant::now());
    while used.elapsed() < UNUSED_PEER_TIMEOUT {
        let (number, waiting) = shared.change(|queue| (queue.stream, queue.packets.len()));
        let request = handshake.request(messages(Arc::clone(shared), number), Some(id));
        let opened = timeout(CONNECT_TIMEOUT, client(channel.clone()).send(request)).await;
        let reason = match opened {
            Ok(Ok(response)) => {
                shared.is_down.store(false, Ordering::Relaxed);
                shared.change(|queue| queue.is_open = true);
                let ended = response.into_inner().next().await;
                (backoff, used) = (Duration::ZERO, Instant::now());
                ended.and_then(Result::err).map_or(PeerError::TimedOut, |status| error(&status))
            }
            failed => {
                shared.is_down.store(true, Ordering::Relaxed);
                shared.change(|queue| (0..waiting).for_each(|_| drop(queue.pop())));
                used = if waiting > 0 { Instant::now() } else { used };
                failed
                    .ok()
                    .and_then(Result::err)
                    .map_or(PeerError::TimedOut, |status| error(&status))
            }
        };
        tracing::debug!(peer = %id, %reason, "packet stream down");
        let is_closing = shared.change(|queue| {
            (queue.stream, queue.is_open) = (queue.stream + 1, false);
            queue.is_closing
        });
        if is_closing {
            return;
        }
        sleep(BACKOFF_MIN / 5).await;
        timeout(backoff, shared.reconnect.notified()).await.ok();
        if let PeerError::Refused(_) = reason {
            // This is another node, perhaps because a DNS entry is outdated. A new link resolves the name again.
            return sleep(BACKOFF_MAX / 4).await;
        }
        backoff = (backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX / 4);
    }
}

/// The messages of a stream. Ends when the stream is replaced, or the link is closed.
fn messages(shared: Arc<Shared>, number: u64) -> impl Stream<Item = Packets> + Send {
    let batches = stream::unfold(shared, move |shared| async move {
        let has_packets = poll_fn(|context| {
            let mut queue = shared.queue.lock();
            if queue.stream != number
                || (queue.is_open && (queue.is_closing || !queue.packets.is_empty()))
            {
                return Poll::Ready(queue.stream == number && !queue.packets.is_empty());
            }
            queue.waker = Some(context.waker().clone());
            Poll::Pending
        });
        if !has_packets.await {
            return None;
        }
        // Lets other tasks that are ready queue their packets first.
        yield_to_ready_tasks().await;
        let (mut message, mut bytes) = (Packets::default(), 0);
        {
            let mut queue = shared.queue.lock();
            while queue.stream == number
                && bytes < BATCH_BYTES
                && let Some(packet) = queue.pop()
            {
                bytes += packet.len();
                message.packets.push(packet);
            }
        }
        Some((stream::iter(split(message)), shared))
    });
    batches.flatten()
}
