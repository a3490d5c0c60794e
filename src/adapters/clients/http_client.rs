//! `HttpClient`: an HTTP/1.1 connection, with or without TLS. The command line and webhooks use it.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{self, HeaderValue, InvalidHeaderValue};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_util::either::Either;

/// A connection with or without TLS.
pub type RemoteStream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// A server, and how to connect to it.
#[derive(Debug, Clone)]
pub struct Remote {
    addr: Arc<str>,
    tls: Option<Arc<ClientConfig>>,
    /// The `Authorization` header. Hidden from `Debug`.
    authorization: Option<HeaderValue>,
}

impl Remote {
    /// The server at `addr` (`HOST:PORT`), without TLS and without a token.
    pub fn new(addr: &str) -> Self {
        Self { addr: addr.into(), tls: None, authorization: None }
    }

    /// Uses TLS with this configuration. `None` means plain HTTP.
    #[must_use]
    pub fn in_tls(self, tls: Option<Arc<ClientConfig>>) -> Self {
        Self { tls, ..self }
    }

    /// Adds a token.
    ///
    /// # Errors
    /// If the token has characters that are not allowed in a header.
    pub fn with_token(self, token: &str) -> Result<Self, InvalidHeaderValue> {
        let mut value = HeaderValue::try_from(format!("Bearer {token}"))?;
        value.set_sensitive(true);
        Ok(Self { authorization: Some(value), ..self })
    }

    /// The address of the server, as `HOST:PORT`.
    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// The token, if there is one.
    pub fn token(&self) -> Option<&[u8]> {
        self.authorization.as_ref()?.as_bytes().strip_prefix(b"Bearer ")
    }

    /// Connects to the server, with TLS if it is used. Cancel safe.
    ///
    /// # Errors
    /// An I/O error, or why the server's certificate was refused.
    pub async fn open(&self) -> io::Result<RemoteStream> {
        let stream = TcpStream::connect(self.addr()).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(Either::Left(stream)) };
        let name = ServerName::try_from(self.host().to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::clone(tls));
        Ok(Either::Right(Box::new(connector.connect(name, stream).await?)))
    }

    /// The host without the port. An IPv6 address has no brackets.
    pub fn host(&self) -> &str {
        let host = self.addr.rsplit_once(':').map_or(&*self.addr, |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }
}

/// A connection that is closed when dropped. It has no timeouts of its own.
#[derive(Debug)]
pub struct HttpClient {
    sender: SendRequest<Full<Bytes>>,
    authorization: Option<HeaderValue>,
    /// The task that drives the connection.
    _driving: JoinSet<()>,
}

impl HttpClient {
    /// Connects to a server. Cancel safe.
    ///
    /// # Errors
    /// An I/O error, or why the server's certificate was refused.
    pub async fn connect(remote: &Remote) -> io::Result<Self> {
        let stream = remote.open().await?;
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = handshake.map_err(io::Error::other)?;
        let mut driving = JoinSet::new();
        driving.spawn(async move {
            // Errors are reported to the caller that waits for the response.
            connection.await.ok();
        });
        Ok(Self { sender, authorization: remote.authorization.clone(), _driving: driving })
    }

    /// Sends a request and waits for the head of the response. The body of the previous response must have been read
    /// or dropped. Not cancel safe: drop the connection after cancelling.
    ///
    /// # Errors
    /// If the connection breaks.
    pub async fn send(
        &mut self,
        mut request: Request<Full<Bytes>>,
    ) -> io::Result<Response<Incoming>> {
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(header::AUTHORIZATION, authorization.clone());
        }
        self.sender.ready().await.map_err(io::Error::other)?;
        self.sender.send_request(request).await.map_err(io::Error::other)
    }

    /// Whether the connection is known to be closed.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }
}
