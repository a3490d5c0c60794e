//! `Outgoing`: sends small responses together, at the end of the runtime's turn (one pass over its ready tasks).
//!
//! Sending wakes the receiver. Waking a sleeping receiver costs the sender more than the rest of a small request.
//! A client with many connections, such as a pool or a proxy, is woken once for responses that are sent back to
//! back, but each time if they are sent separately. So a connection's writes are buffered until all other work of
//! this turn is done. Redis does the same: it writes its replies before it polls for new events. A single response
//! is not delayed, since its turn ends at once.
//!
//! With 64 connections and one serving thread, `/add` took 20 to 25 us instead of 29 to 44 (`docs/performance.md`).

use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use lally_ports::yield_to_ready_tasks;
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::Shutdown;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

/// Larger writes are not delayed, because copying them costs as much as it saves.
const WAITING_BYTES: usize = 4 * 1_024;

/// If a turn has lasted this long, the next connection that writes sends everything that is waiting.
const LONG_TURN: Duration = Duration::from_millis(1);

/// Buffered data is sent after this time at the latest. If a disk blocks the thread, the turn does not end, and
/// perhaps no other connection writes.
const MAX_DELAY: Duration = Duration::from_millis(100);

/// Connections with data to send at the end of the turn.
#[derive(Debug, Default)]
pub struct Outgoing {
    /// How many bytes a connection may buffer.
    waiting_bytes: usize,
    waiting: Mutex<Waiting>,
    /// Notified when a turn has something to send.
    begun: Notify,
    /// Wakes [`watch`](Self::watch) when a turn has something to send, in case the turn does not end.
    watched: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    outlets: Vec<Arc<Outlet>>,
    /// When the first data of this turn was written.
    since: Option<Instant>,
}

impl Outgoing {
    /// Creates the sender. If `gathers` is false, nothing is delayed.
    pub fn new(gathers: bool) -> Arc<Self> {
        let waiting_bytes = if gathers { WAITING_BYTES } else { 0 };
        Arc::new(Self { waiting_bytes, ..Self::default() })
    }

    /// Starts a task that sends waiting data at the end of each turn. Dropping the handle stops it.
    pub fn start(self: &Arc<Self>) -> AbortOnDropHandle<()> {
        let outgoing = Arc::clone(self);
        // This must be a separate task. Otherwise it could be next in the queue of a blocked thread, where no other
        // thread can run it.
        AbortOnDropHandle::new(TaskTracker::new().spawn(async move {
            loop {
                outgoing.begun.notified().await;
                yield_to_ready_tasks().await;
                outgoing.waiting.lock().since = None;
                outgoing.send();
            }
        }))
    }

    /// Sends data that has waited too long. Never returns. Cancel safe.
    pub async fn watch(&self) -> Infallible {
        loop {
            self.watched.notified().await;
            sleep(MAX_DELAY).await;
            self.send();
        }
    }

    fn add(&self, outlet: Arc<Outlet>) {
        let (now, mut waiting) = (Instant::now(), self.waiting.lock());
        waiting.outlets.push(outlet);
        let is_first = waiting.since.is_none();
        let since = *waiting.since.get_or_insert(now);
        drop(waiting);
        if is_first {
            self.begun.notify_one();
            self.watched.notify_one();
        } else if now - since >= LONG_TURN {
            self.send();
        }
    }

    fn send(&self) {
        let outlets = std::mem::take(&mut self.waiting.lock().outlets);
        for outlet in outlets {
            outlet.send();
        }
    }
}

/// The sending side of a connection.
#[derive(Debug)]
struct Outlet {
    stream: OwnedWriteHalf,
    unsent: Mutex<Unsent>,
}

/// Data that a connection has written but not sent yet.
#[derive(Debug, Default)]
struct Unsent {
    bytes: Vec<u8>,
    /// Whether the data is sent at the end of the turn. Otherwise the connection sends it itself.
    waits: bool,
    /// Whether the system has not accepted all data, because the client is slow. Then the next write is not delayed.
    /// The connection must know when its response was sent, or it would consider the client idle.
    refused: bool,
    /// The task of the connection.
    task: Option<Waker>,
}

impl Outlet {
    /// Sends the waiting data. If the system does not accept all of it, the connection must send the rest.
    fn send(&self) {
        let mut unsent = self.unsent.lock();
        unsent.waits = false;
        if self.try_send(&mut unsent).is_err()
            && let Some(task) = &unsent.task
        {
            task.wake_by_ref();
        }
    }

    fn try_send(&self, unsent: &mut Unsent) -> io::Result<()> {
        while !unsent.bytes.is_empty() {
            let sent = self.stream.try_write(&unsent.bytes)?;
            if sent == unsent.bytes.len() {
                // Frees the memory, because the connection may be idle from now on.
                unsent.bytes = Vec::new();
            } else {
                unsent.bytes.drain(..sent);
            }
        }
        Ok(())
    }

    /// Runs `work`, and retries it each time the socket becomes writable until it no longer blocks.
    fn poll_when_writable<T>(
        &self,
        context: &mut Context<'_>,
        mut work: impl FnMut() -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            match work() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.unsent.lock().refused = true;
                    ready!(self.stream.as_ref().poll_write_ready(context))?;
                }
                done => return Poll::Ready(done),
            }
        }
    }

    /// Whether the system has not accepted all data at the end of a turn.
    fn has_refused_data(&self) -> bool {
        let unsent = self.unsent.lock();
        !unsent.waits && !unsent.bytes.is_empty()
    }

    fn poll_send(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_when_writable(context, || self.try_send(&mut self.unsent.lock()))
    }
}

/// A TCP connection whose small writes are delayed until the end of the turn.
#[derive(Debug)]
pub struct Socket {
    stream: OwnedReadHalf,
    outlet: Arc<Outlet>,
    outgoing: Arc<Outgoing>,
}

impl Socket {
    /// A connection whose small writes are sent together with those of others.
    pub fn new(stream: TcpStream, outgoing: Arc<Outgoing>) -> Self {
        let (stream, writing) = stream.into_split();
        let outlet = Arc::new(Outlet { stream: writing, unsent: Mutex::default() });
        Self { stream, outlet, outgoing }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Keep sending while reading. The connection may only be reading while the client awaits the rest of a response.
        if self.outlet.has_refused_data()
            && let Poll::Ready(Err(error)) = self.outlet.poll_send(context)
        {
            return Poll::Ready(Err(error));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = slices.iter().map(|slice| slice.len()).sum();
        let mut unsent = self.outlet.unsent.lock();
        if unsent.bytes.len() + length > self.outgoing.waiting_bytes
            || std::mem::take(&mut unsent.refused)
        {
            drop(unsent);
            ready!(self.outlet.poll_send(context))?;
            let write = || self.outlet.stream.try_write_vectored(slices);
            let written = ready!(self.outlet.poll_when_writable(context, write))?;
            if written < length {
                self.outlet.unsent.lock().refused = true;
            }
            return Poll::Ready(Ok(written));
        }
        unsent.bytes.reserve(length);
        for slice in slices {
            unsent.bytes.extend_from_slice(slice);
        }
        match &mut unsent.task {
            Some(task) => task.clone_from(context.waker()),
            none => *none = Some(context.waker().clone()),
        }
        if !std::mem::replace(&mut unsent.waits, true) {
            drop(unsent);
            self.outgoing.add(Arc::clone(&self.outlet));
        }
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Flushes the socket. Data that is buffered for the end of the turn counts as sent, like data in kernel buffers.
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.outlet.unsent.lock().waits {
            return Poll::Ready(Ok(()));
        }
        self.outlet.poll_send(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.outlet.poll_send(context))?;
        let stream: &TcpStream = self.outlet.stream.as_ref();
        match rustix::net::shutdown(stream, Shutdown::Write) {
            // The client has closed the connection already.
            Ok(()) | Err(Errno::NOTCONN) => Poll::Ready(Ok(())),
            Err(error) => Poll::Ready(Err(error.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// The timeout for each step of these tests. Only a bug can exceed it.
    const TIMEOUT: Duration = Duration::from_secs(20);

    async fn connected(outgoing: &Arc<Outgoing>) -> (Socket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        (Socket::new(stream, Arc::clone(outgoing)), client)
    }

    async fn received(client: &mut TcpStream, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        tokio::time::timeout(TIMEOUT, client.read_exact(&mut bytes)).await.unwrap().unwrap();
        bytes
    }

    /// Whether a client has received nothing yet. Over loopback, sent data arrives at once.
    fn has_nothing(client: &TcpStream) -> bool {
        rustix::net::recv(client, &mut [0; 1], rustix::net::RecvFlags::PEEK) == Err(Errno::AGAIN)
    }

    #[tokio::test]
    async fn small_writes_are_sent_together_at_end_of_turn() {
        let outgoing = Outgoing::new(true);
        let _sending = outgoing.start();
        let (mut first, mut to_first) = connected(&outgoing).await;
        let (mut second, mut to_second) = connected(&outgoing).await;
        for _ in 0..3 {
            // A turn may take long on a busy machine. Then data would not wait.
            tokio::time::pause();
            first.write_all(b"one").await.unwrap();
            second.write_all(b"two").await.unwrap();
            first.write_all(b", and more").await.unwrap();
            first.flush().await.unwrap();
            assert!(has_nothing(&to_first) && has_nothing(&to_second));
            tokio::time::resume();
            assert_eq!(received(&mut to_first, 13).await, b"one, and more");
            assert!(!has_nothing(&to_second));
            assert_eq!(received(&mut to_second, 3).await, b"two");
        }
        assert_eq!(first.outlet.unsent.lock().bytes.capacity(), 0);
    }

    /// The turn never ends here, as if a disk blocked the thread.
    #[tokio::test(start_paused = true)]
    async fn write_during_long_turn_flushes_all_connections() {
        let outgoing = Outgoing::new(true);
        let mut all = Vec::new();
        for _ in 0..4 {
            all.push(connected(&outgoing).await);
        }
        all[0].0.write_all(b"x").await.unwrap();
        tokio::time::advance(LONG_TURN / 2).await;
        all[1].0.write_all(b"x").await.unwrap();
        assert!(all.iter().all(|(_, client)| has_nothing(client)));
        tokio::time::advance(LONG_TURN / 2).await;
        all[2].0.write_all(b"x").await.unwrap();
        assert!(all[..3].iter().all(|(_, client)| !has_nothing(client)));
        all[3].0.write_all(b"x").await.unwrap();
        assert!(!has_nothing(&all[3].1));
    }

    #[tokio::test]
    async fn writes_are_immediate_when_batching_is_off() {
        let (mut socket, client) = connected(&Outgoing::new(false)).await;
        socket.write_all(b"x").await.unwrap();
        assert!(!has_nothing(&client));
    }

    #[tokio::test(start_paused = true)]
    async fn single_response_is_sent_after_max_delay() {
        let outgoing = Outgoing::new(true);
        let (mut socket, client) = connected(&outgoing).await;
        socket.write_all(b"x").await.unwrap();
        let watching = tokio::time::timeout(MAX_DELAY + LONG_TURN, outgoing.watch());
        assert!(watching.await.is_err() && !has_nothing(&client));
    }

    #[tokio::test]
    async fn short_and_long_writes_keep_their_order() {
        for gathers in [true, false] {
            short_and_long_writes(&Outgoing::new(gathers)).await;
        }
    }

    async fn short_and_long_writes(outgoing: &Arc<Outgoing>) {
        let (mut socket, mut client) = connected(outgoing).await;
        let mut expected = Vec::new();
        let writing = async {
            for length in [1, WAITING_BYTES - 1, 1, WAITING_BYTES + 1, 7, 1 << 20, 9] {
                socket.write_all(&vec![b'0' + (length % 64) as u8; length]).await.unwrap();
            }
            socket.shutdown().await.unwrap();
        };
        for length in [1, WAITING_BYTES - 1, 1, WAITING_BYTES + 1, 7, 1 << 20, 9] {
            expected.extend(vec![b'0' + (length % 64) as u8; length]);
        }
        let mut bytes = Vec::new();
        let reading = tokio::time::timeout(TIMEOUT, client.read_to_end(&mut bytes));
        let ((), read) = futures_util::future::join(writing, reading).await;
        assert_eq!(read.unwrap().unwrap(), expected.len());
        assert!(bytes == expected);
    }

    /// A client that sends requests but reads no responses.
    #[tokio::test]
    async fn slow_client_has_bounded_buffer_and_gets_all_data() {
        let outgoing = Outgoing::new(true);
        let (mut socket, mut client) = connected(&outgoing).await;
        let piece = [b'x'; 1_000];
        let mut written = 0;
        // When the system's buffers are full, no more data is accepted.
        while let Some(sent) = socket.write(&piece).now_or_never() {
            written += sent.unwrap();
            outgoing.send();
            assert!(socket.outlet.unsent.lock().bytes.len() <= WAITING_BYTES);
        }
        assert!(socket.flush().now_or_never().is_none());
        let flushing = async { socket.flush().await.unwrap() };
        let reading = received(&mut client, written);
        let ((), bytes) = futures_util::future::join(flushing, reading).await;
        assert!(bytes.iter().all(|byte| *byte == b'x'));
    }

    #[tokio::test]
    async fn unsent_data_is_sent_while_connection_only_reads() {
        let outgoing = Outgoing::new(true);
        let (mut socket, mut client) = connected(&outgoing).await;
        let (piece, mut written) = ([b'x'; 1_000], 0);
        while !socket.outlet.has_refused_data() {
            written += socket.write(&piece).await.unwrap();
            outgoing.send();
        }
        let mut next = [0];
        let reading = socket.read(&mut next);
        let receiving = async { received(&mut client, written).await.len() };
        tokio::select! {
            read = reading => panic!("{read:?}"),
            length = receiving => assert_eq!(length, written),
        }
    }

    /// If the write were buffered, the connection would count as idle before the client has received everything.
    #[tokio::test]
    async fn write_after_partial_write_is_not_buffered() {
        let outgoing = Outgoing::new(true);
        let (mut socket, _client) = connected(&outgoing).await;
        let response = vec![b'x'; 64 << 20];
        let written = socket.write(&response).await.unwrap();
        assert!(written < response.len(), "the system has taken all of it");
        drop(socket.write(b"x").now_or_never());
        assert!(
            socket.outlet.unsent.lock().bytes.is_empty()
                && outgoing.waiting.lock().outlets.is_empty()
        );
    }

    #[tokio::test]
    async fn buffered_data_is_sent_after_connection_closes() {
        let outgoing = Outgoing::new(true);
        for shuts in [true, false] {
            let (mut socket, mut client) = connected(&outgoing).await;
            socket.write_all(b"bye").await.unwrap();
            if shuts {
                socket.shutdown().await.unwrap();
            }
            drop(socket);
            outgoing.send();
            let mut bytes = Vec::new();
            tokio::time::timeout(TIMEOUT, client.read_to_end(&mut bytes)).await.unwrap().unwrap();
            assert_eq!(bytes, b"bye");
        }
    }
}
