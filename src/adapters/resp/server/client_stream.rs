//! `ClientStream`: a client's socket, with its input buffer and the accounting of that memory.
//!
//! Many clients write a whole pipeline before they read a reply. If the node stopped reading until its replies
//! were read, the two would deadlock. So it reads ahead, up to a limit. Redis buffers replies instead, unbounded.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use lally_clients::admission::{BodyMemory, ReservedMemory};
use lally_clients::errors::ApiError;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// How much space is added for the next read.
const READ_BYTES: usize = 16 * 1_024;

/// Input up to this length does not count towards `max_pending_bytes`.
pub(crate) const UNCOUNTED_BYTES: usize = 64 * 1_024;

/// A buffer that grew beyond this size counts with its peak size. It is replaced once most of its input is gone.
const MAX_REUSED_BYTES: usize = 2 << 20;

pub(crate) struct ClientStream<'a, S> {
    stream: S,
    /// Input that has been received but not yet executed.
    pub(crate) input: BytesMut,
    /// The memory of the client's transaction, subscriptions and watched keys. It is counted as input.
    pub(crate) state_bytes: usize,
    /// How many bytes have arrived since this was last reset.
    pub(crate) received_bytes: usize,
    /// The longest input that this buffer has held.
    peak_bytes: usize,
    memory: BodyMemory<'a>,
    reserved: ReservedMemory<'a>,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> ClientStream<'a, S> {
    pub(crate) fn new(stream: S, memory: BodyMemory<'a>) -> Self {
        let (input, reserved) = (BytesMut::new(), memory.empty_reservation());
        Self { stream, input, state_bytes: 0, received_bytes: 0, peak_bytes: 0, memory, reserved }
    }

    /// Counts the input towards the limit for all clients. Fails if that is exceeded.
    pub(crate) fn count_input(&mut self) -> Result<(), ApiError> {
        self.peak_bytes = self.peak_bytes.max(self.input.len());
        let is_large = self.peak_bytes > MAX_REUSED_BYTES;
        let bytes = self.state_bytes + if is_large { self.peak_bytes } else { self.input.len() };
        self.memory.resize(&mut self.reserved, if bytes > UNCOUNTED_BYTES { bytes } else { 0 })
    }

    /// Frees a large buffer if little of it is used.
    pub(crate) fn shrink(&mut self) {
        if self.peak_bytes > MAX_REUSED_BYTES && self.input.len() < MAX_REUSED_BYTES / 2 {
            (self.input, self.peak_bytes) = (BytesMut::from(&*self.input), 0);
        }
    }

    /// Waits for more input. Returns `false` at the end of the stream. Cancel safe.
    pub(crate) async fn read(&mut self) -> io::Result<bool> {
        // An empty buffer is used again from its beginning, which is still in the processor's cache.
        let is_reused = self.input.is_empty() && self.input.try_reclaim(READ_BYTES);
        if !is_reused && self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        let bytes = self.stream.read_buf(&mut self.input).await?;
        self.received_bytes += bytes;
        Ok(bytes > 0)
    }

    /// Reads until the client closes the connection, the input reaches `max_bytes`, or the memory for all clients
    /// is exhausted. Cancel safe.
    pub(crate) async fn read_ahead(&mut self, max_bytes: usize) {
        while self.count_input().is_ok()
            && self.input.len() < max_bytes
            && matches!(self.read().await, Ok(true))
        {}
    }

    /// Sends all of `bytes`. While the write is blocked, reads up to `max_ahead` bytes of input.
    pub(crate) async fn send(&mut self, mut bytes: &[u8], max_ahead: usize) -> io::Result<()> {
        poll_fn(|context| {
            let sent = self.poll_send(context, &mut bytes);
            if sent.is_pending() {
                ready!(pin!(self.read_ahead(max_ahead)).poll(context));
            }
            sent
        })
        .await
    }

    fn poll_send(&mut self, context: &mut Context<'_>, rest: &mut &[u8]) -> Poll<io::Result<()>> {
        while !rest.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => *rest = rest.get(sent..).unwrap_or_default(),
            }
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    pub(crate) async fn shutdown(&mut self) -> io::Result<()> {
        self.stream.shutdown().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;
    use tokio::time::timeout;

    const MIB: usize = 1 << 20;

    /// How much a client can send before it reads anything, and how much of that is counted.
    async fn read_ahead(max_ahead: usize, max_of_all: usize) -> (usize, usize) {
        let counted = AtomicUsize::new(0);
        let (mut client, server) = tokio::io::duplex(4_096);
        let mut stream = ClientStream::new(server, BodyMemory::new(&counted, max_of_all));
        let bytes = vec![0; 4 * MIB];
        let both = async { tokio::join!(client.write_all(&bytes), stream.send(&bytes, max_ahead)) };
        timeout(Duration::from_secs(1), both).await.unwrap_err();
        let found = (stream.input.len() / MIB, counted.load(Ordering::Relaxed) / MIB);
        drop(stream);
        assert_eq!(counted.load(Ordering::Relaxed), 0);
        found
    }

    #[tokio::test(start_paused = true)]
    async fn read_ahead_stops_at_client_limit_or_global_limit() {
        assert_eq!(read_ahead(2 * MIB, 8 * MIB).await, (2, 2));
        assert_eq!(read_ahead(8 * MIB, MIB + MIB / 2).await, (1, 1));
        assert_eq!(read_ahead(0, 8 * MIB).await, (0, 0));
    }

    #[test]
    fn a_large_buffer_counts_until_it_is_freed() {
        let counted = AtomicUsize::new(0);
        let mut stream = ClientStream::new(tokio::io::empty(), BodyMemory::new(&counted, 8 * MIB));
        stream.input.resize(4 * MIB, 0);
        for (left, expected) in [(4 * MIB, 4 * MIB), (2 * MIB, 4 * MIB), (10, 0)] {
            stream.input.truncate(left);
            stream.shrink();
            stream.count_input().unwrap();
            assert_eq!(counted.load(Ordering::Relaxed), expected);
        }
        assert!(stream.input.len() == 10 && stream.input.capacity() < MIB);
    }
}
