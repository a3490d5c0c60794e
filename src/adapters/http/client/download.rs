//! `Download`: receives a backup from a running node.
//!
//! The node sends chunks and marks the last one. If the node stops, the connection breaks or nothing arrives for a
//! minute, that is an error and never the end of the backup.

use std::io;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::{HeaderName, Request, StatusCode, header};
use bytes::Bytes;
use futures_util::StreamExt;
use http_body_util::Full;
use lally_clients::http_client::{HttpClient, Remote};
use tokio::time::timeout;

/// The path for backups.
pub(crate) const BACKUP_PATH: &str = "/admin/backup";

/// The header with the approximate length of a backup.
pub(crate) const EXPECTED_BYTES: HeaderName = HeaderName::from_static("lally-expected-bytes");

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout for the next piece. The node may have to read from a slow disk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum length of an error message that is read.
const MAX_REFUSAL_BYTES: usize = 64 * 1_024;

/// A backup that is being received.
#[derive(Debug)]
pub struct Download {
    pieces: BodyDataStream,
    expected_bytes: Option<u64>,
    /// The connection. It stays open as long as this is held.
    _client: HttpClient,
}

/// Why a backup failed.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    /// The node could not be reached at this address.
    #[error("cannot reach a node at {addr}: {error}; check that it is running, or set --from")]
    Unreachable {
        /// The address.
        addr: String,
        /// The error.
        error: io::Error,
    },
    /// The node refused the request.
    #[error("the node at {addr} refused: {reason}")]
    Refused {
        /// The address.
        addr: String,
        /// The message of the node.
        reason: String,
    },
    /// The backup was interrupted.
    #[error(
        "the backup was interrupted: {reason}. A node stopped, the connection was lost, or the node cannot read its log; see the log messages of the node"
    )]
    BrokenOff {
        /// What is known about the reason.
        reason: String,
    },
}

impl Download {
    /// Requests a backup from a node.
    ///
    /// # Errors
    /// [`DownloadError`].
    pub async fn begin(remote: &Remote) -> Result<Self, DownloadError> {
        let addr = remote.addr();
        let unreachable = |error| DownloadError::Unreachable { addr: addr.to_owned(), error };
        let connecting = timeout(CONNECT_TIMEOUT, HttpClient::connect(remote)).await;
        let mut client = connecting.unwrap_or_else(|_| Err(timed_out())).map_err(unreachable)?;
        let request = Request::get(BACKUP_PATH).header(header::HOST, addr).body(Full::default());
        let request = request.map_err(io::Error::other).map_err(unreachable)?;
        let sent = timeout(RESPONSE_TIMEOUT, client.send(request)).await;
        let response = sent.unwrap_or_else(|_| Err(timed_out())).map_err(unreachable)?;
        let status = response.status();
        let expected = response.headers().get(EXPECTED_BYTES);
        let expected_bytes = expected.and_then(|bytes| bytes.to_str().ok()?.parse().ok());
        let body = Body::new(response.into_body());
        if status != StatusCode::OK {
            let text = axum::body::to_bytes(body, MAX_REFUSAL_BYTES).await.unwrap_or_default();
            let reason = reason(status, &text);
            return Err(DownloadError::Refused { addr: addr.to_owned(), reason });
        }
        let pieces = body.into_data_stream();
        Ok(Self { pieces, expected_bytes, _client: client })
    }

    /// The approximate length in bytes, if the node has sent it.
    pub const fn expected_bytes(&self) -> Option<u64> {
        self.expected_bytes
    }

    /// The next piece. `None` means that the backup is complete. Cancel safe.
    ///
    /// # Errors
    /// [`DownloadError::BrokenOff`].
    pub async fn next(&mut self) -> Result<Option<Bytes>, DownloadError> {
        let broken = |reason: String| DownloadError::BrokenOff { reason };
        match timeout(CHUNK_TIMEOUT, self.pieces.next()).await {
            Ok(Some(Ok(piece))) => Ok(Some(piece)),
            Ok(Some(Err(error))) => Err(broken(error.to_string())),
            Ok(None) => Ok(None),
            Err(_) => Err(broken("no data for a minute".into())),
        }
    }
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "timed out")
}

/// The message of an error response, or its text if it has none.
fn reason(status: StatusCode, text: &[u8]) -> String {
    let message = serde_json::from_slice::<serde_json::Value>(text)
        .ok()
        .and_then(|json| json.get("message")?.as_str().map(str::to_owned));
    message.unwrap_or_else(|| {
        format!("unexpected response: HTTP {status}; check that this is a Lally node")
    })
}
