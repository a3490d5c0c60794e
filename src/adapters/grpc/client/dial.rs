//! `Dial` opens connections to peers. `Upgrade` wraps a connection before it is used, in TLS for example.
//!
//! Connections use the system's TCP. Simulated networks, and programs that embed a node, can bring a transport of
//! their own. The protocol, its timeouts and its keep-alive are the same.

use std::fmt;
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use lally_ports::PeerError;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint};

use crate::messages::fragments::MAX_MESSAGE_BYTES;
use crate::messages::wire::peer_client::PeerClient;

use super::last_addresses::LastAddresses;
use super::tcp::Tcp;

/// The timeout for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// An idle connection is pinged after this time, and must respond within `KEEP_ALIVE_TIMEOUT`.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A bidirectional byte stream, such as a TCP or TLS connection.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> ByteStream for C {}

/// Provides no information about the remote end of the connection.
impl Connected for Box<dyn ByteStream> {
    type ConnectInfo = ();

    fn connect_info(&self) -> Self::ConnectInfo {}
}

type Dialled = BoxFuture<'static, io::Result<TokioIo<Box<dyn ByteStream>>>>;

/// Opens connections to peers. Clones use the same transport.
#[derive(Clone)]
pub struct Dial {
    open: Arc<dyn Fn(String) -> Dialled + Send + Sync>,
    /// Resolves DNS names. `None` for other transports, which know only addresses.
    tcp: Option<Tcp>,
}

impl Dial {
    /// Connections over the system's TCP.
    pub fn tcp() -> Self {
        Self::over(Tcp::new(LastAddresses::default()))
    }

    /// Connections over the system's TCP. The last working address of each DNS name is saved in the file at `path`.
    pub fn tcp_remembering(path: PathBuf) -> Self {
        Self::over(Tcp::new(LastAddresses::kept_in(path)))
    }

    fn over(tcp: Tcp) -> Self {
        let names = tcp.clone();
        let open = move |addr: String| {
            let tcp = tcp.clone();
            async move { tcp.connect(&addr).await }
        };
        Self { tcp: Some(names), ..Self::with(open) }
    }

    /// Connections opened by this function, which is given `HOST:PORT`.
    pub fn with<C, F>(open: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        C: ByteStream,
        F: Future<Output = io::Result<C>> + Send + 'static,
    {
        let open = move |addr| -> Dialled {
            let opening = open(addr);
            Box::pin(async move {
                let connection: Box<dyn ByteStream> = Box::new(opening.await?);
                Ok(TokioIo::new(connection))
            })
        };
        Self { open: Arc::new(open), tcp: None }
    }

    /// Returns a dialer that wraps each new connection with `upgrade`.
    #[must_use]
    pub fn upgraded_by(self, upgrade: Upgrade) -> Self {
        let Self { open, tcp } = self;
        let open = move |addr| {
            let (opening, upgrade) = (open(addr), upgrade.clone());
            async move { upgrade.of(opening.await?.into_inner()).await }
        };
        Self { tcp, ..Self::with(open) }
    }

    /// A channel to `HOST:PORT` that connects on first use, and reconnects when the connection breaks.
    pub(crate) fn channel(&self, addr: &str) -> Result<Channel, PeerError> {
        let endpoint = Endpoint::from_shared(format!("http://{addr}"))
            .map_err(|error| PeerError::Unreachable(format!("{addr}: {error}")))?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true);
        Ok(endpoint.connect_with_connector_lazy(self.clone()))
    }

    /// Every address that `HOST:PORT` resolves to. `HOST:PORT` itself if it does not resolve.
    pub(crate) async fn resolve(&self, addr: &str) -> Vec<String> {
        if let Some(tcp) = &self.tcp
            && let Ok(addrs) = tcp.resolve(addr).await
        {
            return addrs.iter().map(ToString::to_string).collect();
        }
        vec![addr.to_owned()]
    }
}

impl fmt::Debug for Dial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dial")
    }
}

impl Service<Uri> for Dial {
    type Response = TokioIo<Box<dyn ByteStream>>;
    type Error = io::Error;
    type Future = Dialled;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, addr: Uri) -> Dialled {
        (self.open)(addr.authority().map(ToString::to_string).unwrap_or_default())
    }
}

/// A client of the protocol on this channel.
pub(crate) fn client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

type Upgraded = BoxFuture<'static, io::Result<Box<dyn ByteStream>>>;

/// Wraps connections, in TLS for example, or rejects them. Clones share the same function.
#[derive(Clone)]
pub struct Upgrade(Arc<dyn Fn(Box<dyn ByteStream>) -> Upgraded + Send + Sync>);

impl Upgrade {
    /// Wraps connections with this function.
    pub fn with<C, F>(upgrade: impl Fn(Box<dyn ByteStream>) -> F + Send + Sync + 'static) -> Self
    where
        C: ByteStream,
        F: Future<Output = io::Result<C>> + Send + 'static,
    {
        Self(Arc::new(move |connection| {
            let upgrading = upgrade(connection);
            Box::pin(async move { Ok(Box::new(upgrading.await?) as Box<dyn ByteStream>) })
        }))
    }

    pub(crate) fn of(&self, connection: impl ByteStream) -> Upgraded {
        (self.0)(Box::new(connection))
    }
}

impl fmt::Debug for Upgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Upgrade")
    }
}
