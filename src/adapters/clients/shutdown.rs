//! `Shutdown`: how a server stops without failing a request.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The server counts as unused if no connection is open and none was accepted for this long.
const UNUSED_AFTER: Duration = Duration::from_secs(60);

/// How long the last accepted connections get to finish their requests.
const LAST_REQUESTS_TIMEOUT: Duration = Duration::from_millis(200);

/// Stops a server in two steps. Clones stop the same server.
///
/// A client that keeps its connection open sends its next request without checking whether the server has
/// closed it. So [`wind_down`](Self::wind_down) first tells clients to reconnect, and [`stop`](Self::stop)
/// closes what is left.
#[derive(Debug, Clone, Default)]
pub struct Shutdown {
    /// One token per open connection; closed once the server winds down.
    pub connections: TaskTracker,
    /// When the last connection was accepted.
    pub last_connected: Arc<watch::Sender<Option<Instant>>>,
    /// Cancelled when no more connections are accepted.
    pub refuse: CancellationToken,
    /// Cancelled when open connections are closed.
    pub close: CancellationToken,
}

impl Shutdown {
    /// Keeps serving for `delay`, but closes each connection after its next response. Then rejects new connections.
    /// There is no delay if the server is unused. Cancel safe: steps already taken stay in effect.
    pub async fn wind_down(&self, delay: Duration) {
        let last = *self.last_connected.borrow();
        let is_used =
            !self.connections.is_empty() || last.is_some_and(|at| at.elapsed() < UNUSED_AFTER);
        self.connections.close();
        if is_used {
            sleep(delay).await;
        }
        self.refuse.cancel();
        timeout(LAST_REQUESTS_TIMEOUT, self.connections.wait()).await.ok();
    }

    /// Refuses new connections, closes idle ones, and finishes running requests.
    pub fn stop(&self) {
        self.connections.close();
        self.refuse.cancel();
        self.close.cancel();
    }

    /// Resolves once the server is stopping and no connection is open. Cancel safe.
    pub async fn drained(&self) {
        self.connections.wait().await;
    }
}
