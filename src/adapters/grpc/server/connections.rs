//! The connections of the server: their limit, retries when the listener fails, and timeouts for clients that stay
//! silent.

use std::collections::BTreeMap;
use std::future::{Future, ready};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{AbortHandle, Abortable, Aborted, BoxFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use lally_ports::ConnectionStats;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Sleep, sleep, timeout};
use tonic::transport::server::Connected;

use crate::client::dial::{ByteStream, Upgrade};

/// How long a new connection may take to send the HTTP/2 preface. After that, keep-alive detects silent connections.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Length of the HTTP/2 preface (RFC 9113, 3.4).
const HELLO_BYTES: usize = 24;

/// The timeout of an upgrade, such as a TLS handshake. The connecting side times out after one second.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay after a failed accept. Without free file descriptors, every attempt fails at once, and repeating them
/// would use a whole core.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(crate) struct Counts {
    open: AtomicUsize,
    refused: AtomicU64,
    cut_short: AtomicU64,
    failures: AtomicU64,
}

impl Counts {
    pub(crate) fn stats(&self) -> ConnectionStats {
        ConnectionStats {
            open: self.open.load(Ordering::Relaxed) as u64,
            refused: self.refused.load(Ordering::Relaxed),
            cut_short: self.cut_short.load(Ordering::Relaxed),
        }
    }

    fn refuse(&self, max: usize) {
        let refused = self.refused.fetch_add(1, Ordering::Relaxed) + 1;
        if refused.is_power_of_two() {
            tracing::warn!(refused, max, "max_peer_connections reached; refusing peer connections");
        }
    }

    fn cut_short(&self, max: usize) {
        let cut_short = self.cut_short.fetch_add(1, Ordering::Relaxed) + 1;
        if cut_short.is_power_of_two() {
            tracing::warn!(cut_short, max, "peer port flooded; dropping the oldest handshakes");
        }
    }
}

/// Accepts connections, up to `max` at a time. Further ones are closed at once. Errors of the listener do not end the
/// stream.
pub(crate) fn accepted(
    listener: TcpListener,
    max: usize,
    counts: Arc<Counts>,
) -> impl Stream<Item = io::Result<Accepted>> {
    incoming(listener, Arc::clone(&counts)).filter_map(move |stream| {
        let (accepted, before) = Accepted::count(stream, &counts);
        let admitted = before < max;
        if !admitted {
            counts.refuse(max);
        }
        ready(admitted.then_some(Ok(accepted)))
    })
}

/// Accepts connections and upgrades each one. An upgrade that fails or takes too long closes its connection. If there
/// are `max` connections, a new one replaces the one whose upgrade has lasted longest. Real peers finish their
/// upgrade within milliseconds, so a flood of other connections does not keep them out. Upgraded connections are never
/// replaced.
pub(crate) fn upgraded(
    listener: TcpListener,
    max: usize,
    counts: Arc<Counts>,
    upgrade: Upgrade,
) -> impl Stream<Item = io::Result<Box<dyn ByteStream>>> {
    let incoming = Box::pin(incoming(listener, Arc::clone(&counts)));
    let upgrades = Upgrades {
        max,
        counts,
        upgrade,
        in_flight: FuturesUnordered::new(),
        handles: BTreeMap::new(),
        begun: 0,
    };
    stream::unfold((incoming, upgrades), |(mut incoming, mut upgrades)| async move {
        loop {
            tokio::select! {
                biased; // Removes an aborted connection before the next one is accepted.
                Some(ended) = upgrades.in_flight.next() => {
                    if let Some(upgraded) = upgrades.end(ended) {
                        return Some((Ok(upgraded), (incoming, upgrades)));
                    }
                }
                Some(stream) = incoming.next() => upgrades.begin(stream),
                else => return None,
            }
        }
    })
}

/// All incoming connections. The stream never ends.
fn incoming(listener: TcpListener, counts: Arc<Counts>) -> impl Stream<Item = TcpStream> {
    stream::unfold((listener, counts), |(listener, counts)| async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => return Some((stream, (listener, counts))),
                Err(error) => {
                    let failures = counts.failures.fetch_add(1, Ordering::Relaxed) + 1;
                    if failures.is_power_of_two() {
                        tracing::warn!(%error, failures, "cannot accept peer connections");
                    }
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    })
}

type Upgraded = io::Result<Box<dyn ByteStream>>;

/// The number and the result of an upgrade. It was aborted if a newer connection replaced it.
type Ended = (u64, Result<Upgraded, Aborted>);

struct Upgrades {
    max: usize,
    counts: Arc<Counts>,
    upgrade: Upgrade,
    in_flight: FuturesUnordered<BoxFuture<'static, Ended>>,
    /// The abort handles of the running upgrades by number, so the oldest comes first.
    handles: BTreeMap<u64, AbortHandle>,
    begun: u64,
}

impl Upgrades {
    fn begin(&mut self, stream: TcpStream) {
        let (accepted, before) = Accepted::count(stream, &self.counts);
        if before >= self.max {
            let Some((_, oldest)) = self.handles.pop_first() else {
                return self.counts.refuse(self.max);
            };
            oldest.abort();
            self.counts.cut_short(self.max);
        }
        let number = self.begun;
        self.begun += 1;
        let (handle, registration) = AbortHandle::new_pair();
        self.handles.insert(number, handle);
        let upgrading = timeout(UPGRADE_TIMEOUT, self.upgrade.of(accepted))
            .map(|upgraded| upgraded.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())));
        let upgrading = Abortable::new(upgrading, registration);
        self.in_flight.push(upgrading.map(move |ended| (number, ended)).boxed());
    }

    /// Removes a finished upgrade. Returns the connection if the upgrade succeeded.
    fn end(&mut self, (number, ended): Ended) -> Option<Box<dyn ByteStream>> {
        self.handles.remove(&number);
        let upgraded = ended.ok()?;
        // Only at debug level, because anybody can cause this message as often as they like.
        let report = |error: &io::Error| {
            tracing::debug!(%error, "peer handshake failed");
        };
        upgraded.inspect_err(report).ok()
    }
}

/// An accepted connection. It is counted until it is dropped.
#[derive(Debug)]
pub(crate) struct Accepted {
    stream: TcpStream,
    /// Set until the HTTP/2 preface has arrived.
    hello: Option<Hello>,
    counts: Arc<Counts>,
}

#[derive(Debug)]
struct Hello {
    missing: usize,
    timer: Pin<Box<Sleep>>,
}

impl Accepted {
    /// Counts a connection. Also returns how many there were before.
    fn count(stream: TcpStream, counts: &Arc<Counts>) -> (Self, usize) {
        let before = counts.open.fetch_add(1, Ordering::Relaxed);
        // If the connection is closed already, reading from it will report that.
        stream.set_nodelay(true).ok();
        let hello = Hello { missing: HELLO_BYTES, timer: Box::pin(sleep(HELLO_TIMEOUT)) };
        (Self { stream, hello: Some(hello), counts: Arc::clone(counts) }, before)
    }
}

impl Drop for Accepted {
    fn drop(&mut self) {
        self.counts.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Connected for Accepted {
    type ConnectInfo = ();

    fn connect_info(&self) -> Self::ConnectInfo {}
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        let Some(hello) = &mut self.hello else { return read };
        let came = buf.filled().len() - before;
        hello.missing = hello.missing.saturating_sub(came);
        if hello.missing == 0 {
            self.hello = None;
        } else if hello.timer.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::StreamExt;
    use std::pin::pin;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::{Instant, timeout};

    async fn listener() -> (TcpListener, std::net::SocketAddr) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let addr = listener.local_addr().unwrap();
        (listener, addr)
    }

    #[tokio::test]
    async fn connection_above_limit_is_closed_immediately() {
        let (listener, addr) = listener().await;
        let mut incoming = pin!(accepted(listener, 2, Arc::default()));
        let _clients = [TcpStream::connect(addr).await, TcpStream::connect(addr).await];
        let one = incoming.next().await.unwrap().unwrap();
        let _two = incoming.next().await.unwrap().unwrap();
        let mut third = TcpStream::connect(addr).await.unwrap();
        let mut nothing = [0; 1];
        let none = timeout(Duration::from_secs(20), async {
            tokio::select! {
                _ = incoming.next() => panic!("a third is accepted"),
                ended = third.read(&mut nothing) => ended,
            }
        });
        assert!(matches!(none.await.unwrap(), Ok(0) | Err(_)));
        drop(one);
        let _fourth = TcpStream::connect(addr).await.unwrap();
        assert!(incoming.next().await.unwrap().is_ok(), "the place is given back");
    }

    #[tokio::test(start_paused = true)]
    async fn connection_times_out_only_without_http2_preface() {
        for (sent, is_cut) in [(0, true), (HELLO_BYTES - 1, true), (HELLO_BYTES, false)] {
            let (listener, addr) = listener().await;
            let mut incoming = pin!(accepted(listener, 1, Arc::default()));
            let mut client = TcpStream::connect(addr).await.unwrap();
            let mut server = incoming.next().await.unwrap().unwrap();
            client.write_all(&vec![b'x'; sent]).await.unwrap();
            let began = Instant::now();
            let reading = async {
                while server.read(&mut [0; 64]).await? > 0 {}
                io::Result::Ok(())
            };
            let outcome = timeout(10 * HELLO_TIMEOUT, reading).await;
            if is_cut {
                assert_eq!(outcome.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
                assert!(began.elapsed() <= HELLO_TIMEOUT + Duration::from_millis(10));
            } else {
                assert!(outcome.is_err(), "it waits on");
            }
        }
    }

    /// An upgrade that reads one byte first. It accepts only `y`.
    fn greeting() -> Upgrade {
        Upgrade::with(|mut connection| async move {
            let mut said = [0];
            connection.read_exact(&mut said).await?;
            if said == *b"y" { Ok(connection) } else { Err(io::ErrorKind::InvalidData.into()) }
        })
    }

    #[tokio::test]
    async fn a_new_connection_replaces_the_oldest_unfinished_handshake() {
        let (listener, addr) = listener().await;
        let counts = Arc::<Counts>::default();
        let mut incoming = pin!(upgraded(listener, 3, Arc::clone(&counts), greeting()));
        let mut node = TcpStream::connect(addr).await.unwrap();
        node.write_all(b"y").await.unwrap();
        let mut inside = incoming.next().await.unwrap().unwrap();
        let mut crowd = Vec::new();
        for _ in 0..10 {
            crowd.push(TcpStream::connect(addr).await.unwrap());
            // Connections are accepted only while the stream is polled.
            let waiting = timeout(Duration::from_millis(1), incoming.next());
            assert!(waiting.await.is_err(), "a stranger is let in");
        }
        let mut second = TcpStream::connect(addr).await.unwrap();
        second.write_all(b"y").await.unwrap();
        let second_inside = timeout(Duration::from_secs(20), incoming.next()).await.unwrap();
        assert!(second_inside.unwrap().is_ok());
        // There was room for two of these eleven connections. Each of the first nine was replaced by the second one
        // after it.
        let stats = counts.stats();
        assert_eq!((stats.cut_short, stats.refused), (9, 0), "{stats:?}");
        for gone in crowd.iter_mut().take(9) {
            let ended = timeout(Duration::from_secs(20), gone.read(&mut [0; 1])).await.unwrap();
            assert!(matches!(ended, Ok(0) | Err(_)));
        }
        node.write_all(b"?").await.unwrap();
        inside.read_exact(&mut [0]).await.unwrap();
    }

    #[tokio::test]
    async fn new_connection_is_rejected_when_all_slots_are_upgraded() {
        let (listener, addr) = listener().await;
        let counts = Arc::<Counts>::default();
        let mut incoming = pin!(upgraded(listener, 1, Arc::clone(&counts), greeting()));
        let mut node = TcpStream::connect(addr).await.unwrap();
        node.write_all(b"y").await.unwrap();
        let inside = incoming.next().await.unwrap().unwrap();
        let mut late = TcpStream::connect(addr).await.unwrap();
        late.write_all(b"y").await.unwrap();
        let mut byte = [0; 1];
        let ended = timeout(Duration::from_secs(20), async {
            tokio::select! {
                _ = incoming.next() => panic!("it is let in"),
                ended = late.read(&mut byte) => ended,
            }
        });
        assert!(matches!(ended.await.unwrap(), Ok(0) | Err(_)));
        assert_eq!(counts.stats(), ConnectionStats { open: 1, refused: 1, cut_short: 0 });
        drop(inside);
        assert_eq!(counts.stats().open, 0);
    }
}
