//! `send_request`: sends one request to a node and returns the whole response.

use std::io;
use std::time::Duration;

use axum::http::{Method, Request, StatusCode, header};
use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full, Limited};
use lally_clients::http_client::{HttpClient, Remote};
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for the beginning of the response. The node waits up to ten seconds for the body, and processes the
/// request for up to ten more.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(25);

/// The timeout for each chunk of the response body.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum size of a response. It fits the longest value with every character escaped, and the other fields.
const MAX_RESPONSE_BYTES: usize = 128 * 1_024 * 1_024;

/// The response of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeResponse {
    /// The status.
    pub status: StatusCode,
    /// The body.
    pub body: Bytes,
}

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The connection to the address failed. Nothing was sent.
    #[error(
        "cannot reach a node at {addr}: {error}; check that it is running, or set --addr or LALLY_ADDR"
    )]
    Unreachable {
        /// The address.
        addr: String,
        /// The error.
        error: io::Error,
    },
    /// There is no plain HTTP API at this address. The request was not executed.
    #[error(
        "no plain HTTP response from {addr}. If the node uses TLS, set --ca or LALLY_CA to the CA of its certificate. If this is its gRPC port, use its http_port. Otherwise the node may be stopping"
    )]
    NotPlain {
        /// The address.
        addr: String,
    },
    /// The server at this address does not use TLS. The request was not executed.
    #[error(
        "{addr} does not use TLS; for plain HTTP, unset --ca, LALLY_CA and the http_tls settings"
    )]
    NotTls {
        /// The address.
        addr: String,
    },
    /// There was no response. The request may have been executed.
    #[error("no response from {addr}: {error}; a requested change may or may not have been made")]
    BrokenOff {
        /// The address.
        addr: String,
        /// The error.
        error: io::Error,
    },
}

/// Sends a request to a node on a new connection. Waits up to half a minute for the response to begin, and then as
/// long as data arrives.
///
/// # Errors
/// [`RequestError`]. An error response of the node is not an error here.
pub async fn send_request(
    remote: &Remote,
    method: Method,
    path: &str,
    body: Bytes,
) -> Result<NodeResponse, RequestError> {
    let addr = remote.addr();
    let to = || addr.to_owned();
    let unreachable = |error| {
        if is_not_tls(&error) {
            RequestError::NotTls { addr: to() }
        } else {
            RequestError::Unreachable { addr: to(), error }
        }
    };
    let late = || io::Error::new(io::ErrorKind::TimedOut, "timed out");
    let connecting = timeout(CONNECT_TIMEOUT, HttpClient::connect(remote)).await;
    let mut client = connecting.unwrap_or_else(|_| Err(late())).map_err(unreachable)?;
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, addr)
        .header(header::CONTENT_TYPE, "application/json")
        .body(Full::new(body));
    let request = request.map_err(io::Error::other).map_err(unreachable)?;
    let broken = |error| {
        if is_not_http(&error) {
            RequestError::NotPlain { addr: to() }
        } else {
            RequestError::BrokenOff { addr: to(), error }
        }
    };
    let sent = timeout(RESPONSE_TIMEOUT, client.send(request)).await;
    let response = sent.unwrap_or_else(|_| Err(late())).map_err(broken)?;
    let status = response.status();
    let mut pieces = Limited::new(response.into_body(), MAX_RESPONSE_BYTES);
    let mut body = BytesMut::new();
    loop {
        let piece = timeout(CHUNK_TIMEOUT, pieces.frame()).await.map_err(|_| broken(late()))?;
        let Some(piece) = piece else { break };
        let piece = piece.map_err(io::Error::other).map_err(broken)?;
        body.extend_from_slice(&piece.into_data().unwrap_or_default());
    }
    Ok(NodeResponse { status, body: body.freeze() })
}

/// Whether the response was not HTTP, or the connection was closed before the request was sent.
fn is_not_http(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|error| error.downcast_ref::<hyper::Error>());
    error.is_some_and(|error| error.is_parse() || error.is_closed() || error.is_canceled())
}

/// Whether the other side did not respond with TLS.
fn is_not_tls(error: &io::Error) -> bool {
    use tokio_rustls::rustls::Error;
    let error = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
    matches!(error, Some(Error::InvalidMessage(_)))
}
