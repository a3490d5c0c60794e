//! `ClientStream`: the bytes that a client sends and receives, and the memory for those that wait.
//!
//! Many clients write a whole pipeline before they read a reply. If the node stopped reading until its replies were taken,
//! each side would wait for the other. So it reads ahead, up to a limit. Redis keeps the replies instead, without a limit.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::adapters::clients::admission::{BodyMemory, ReservedMemory};
use crate::adapters::clients::errors::ApiError;

/// How much space is added for the next read.
const READ_BYTES: usize = 16 * 1_024;

/// Input up to this length does not count towards `max_pending_bytes`.
pub(super) const UNCOUNTED_BYTES: usize = 64 * 1_024;

/// A buffer that has held more input counts with that length, until most of the input is gone. Then it is replaced.
const MAX_REUSED_BYTES: usize = 2 << 20;

pub(super) struct ClientStream<'a, S> {
    stream: S,
    /// What has arrived and was not carried out yet.
    pub(super) input: BytesMut,
    /// The memory of the client's transaction, subscriptions and watched keys. It counts like input.
    pub(super) state_bytes: usize,
    /// How many bytes have arrived since this was last reset.
    pub(super) received_bytes: usize,
    /// The longest input that this buffer has held.
    peak_bytes: usize,
    memory: BodyMemory<'a>,
    reserved: ReservedMemory<'a>,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> ClientStream<'a, S> {
    pub(super) fn new(stream: S, memory: BodyMemory<'a>) -> Self {
        let (input, reserved) = (BytesMut::new(), memory.take_nothing());
        Self { stream, input, state_bytes: 0, received_bytes: 0, peak_bytes: 0, memory, reserved }
    }

    /// Counts the input towards the limit for all clients. Fails if that is exceeded.
    pub(super) fn count_input(&mut self) -> Result<(), ApiError> {
        self.peak_bytes = self.peak_bytes.max(self.input.len());
        let is_large = self.peak_bytes > MAX_REUSED_BYTES;
        let bytes = self.state_bytes + if is_large { self.peak_bytes } else { self.input.len() };
        self.memory.resize(&mut self.reserved, if bytes > UNCOUNTED_BYTES { bytes } else { 0 })
    }

    /// Frees a large buffer if little of it is used.
    pub(super) fn shrink(&mut self) {
        if self.peak_bytes > MAX_REUSED_BYTES && self.input.len() < MAX_REUSED_BYTES / 2 {
            (self.input, self.peak_bytes) = (BytesMut::from(&*self.input), 0);
        }
    }

    /// Waits for more input. Returns `false` if the client sends no more. Cancel safe.
    pub(super) async fn read(&mut self) -> io::Result<bool> {
        // An empty buffer is used again from its beginning, which is still in the processor's cache.
        let is_reused = self.input.is_empty() && self.input.try_reclaim(READ_BYTES);
        if !is_reused && self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        let bytes = self.stream.read_buf(&mut self.input).await?;
        self.received_bytes += bytes;
        Ok(bytes > 0)
    }

    /// Reads until the client has closed the connection, or until there is no room for more than `max_bytes` of input. Cancel
    /// safe.
    pub(super) async fn read_ahead(&mut self, max_bytes: usize) {
        while self.count_input().is_ok()
            && self.input.len() < max_bytes
            && matches!(self.read().await, Ok(true))
        {}
    }

    /// Sends all of this. While the client does not take it, up to `max_ahead` bytes of input are read.
    pub(super) async fn send(&mut self, mut bytes: &[u8], max_ahead: usize) -> io::Result<()> {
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

    pub(super) async fn shutdown(&mut self) -> io::Result<()> {
        self.stream.shutdown().await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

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
    async fn reading_ahead_ends_at_the_limit_of_the_client_or_at_that_of_all_clients() {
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
