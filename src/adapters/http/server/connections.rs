//! `ConnectionLimiter`: accepts connections up to a limit, and sets their options.

use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use arc_swap::ArcSwap;
use axum_server::accept::Accept;
use futures_util::future::{BoxFuture, Either, FutureExt};
use lally_clients::outgoing::{Outgoing, Socket};
use lally_clients::stats::metrics::Metrics;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;
use tokio_util::either;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::LiveOptions;

/// Accepts connections up to a limit. Further ones are closed at once, so that a flood of them has little effect on
/// those that are open.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionLimiter {
    options: LiveOptions,
    tls: Option<Arc<ArcSwap<ServerConfig>>>,
    metrics: Arc<Metrics>,
    last_connected: Arc<watch::Sender<Option<Instant>>>,
    outgoing: Arc<Outgoing>,
}

impl ConnectionLimiter {
    /// Creates a limiter. `tls` applies to new connections. A TLS handshake has the same timeout as the headers of the
    /// first request.
    pub(crate) const fn new(
        options: LiveOptions,
        tls: Option<Arc<ArcSwap<ServerConfig>>>,
        metrics: Arc<Metrics>,
        last_connected: Arc<watch::Sender<Option<Instant>>>,
        outgoing: Arc<Outgoing>,
    ) -> Self {
        Self { options, tls, metrics, last_connected, outgoing }
    }
}

impl<S: Send + 'static> Accept<TcpStream, S> for ConnectionLimiter {
    type Stream = ClientConnection;
    type Service = S;
    type Future = Either<
        Ready<io::Result<(ClientConnection, S)>>,
        BoxFuture<'static, io::Result<(ClientConnection, S)>>,
    >;

    fn accept(&self, stream: TcpStream, service: S) -> Self::Future {
        self.last_connected.send_replace(Some(Instant::now()));
        let (max, write_timeout) =
            (self.options.max_connections(), self.options.initial().write_timeout);
        let counted = match self.metrics.connections.accept(&stream, max, write_timeout) {
            Ok(counted) => counted,
            Err(refused) => return Either::Left(ready(Err(refused))),
        };
        let socket = Socket::new(stream, Arc::clone(&self.outgoing));
        let Some(tls) = &self.tls else {
            let connection = ClientConnection { stream: Stream::Left(socket), _counted: counted };
            return Either::Left(ready(Ok((connection, service))));
        };
        let handshake = TlsAcceptor::from(tls.load_full()).accept(socket);
        let handshake = timeout(self.options.initial().header_read_timeout, handshake);
        let accepting = async move {
            let stream = handshake.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
            let stream = Stream::Right(Box::new(stream));
            Ok((ClientConnection { stream, _counted: counted }, service))
        };
        Either::Right(accepting.boxed())
    }
}

/// An accepted connection. It is counted until it is dropped.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    stream: Stream,
    _counted: TaskTrackerToken,
}

/// A plain or a TLS stream. The TLS stream is boxed, because it contains its buffers.
type Stream = either::Either<Socket, Box<TlsStream<Socket>>>;

impl AsyncRead for ClientConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for ClientConnection {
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
