//! Limits the number of client connections, and sets the options of their sockets.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// The client connections of a server.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    /// One token per open connection. Closed when the server has been told to stop.
    pub(crate) open: TaskTracker,
    /// Connections that were closed because there were too many.
    pub(crate) refused: AtomicU64,
    /// Connections that could not be accepted, for example because there were no file descriptors.
    pub(crate) failures: AtomicU64,
}

impl Connections {
    /// Counts a connection until the token is dropped. Fails if there are more than `max`. A client that reads nothing
    /// for `write_timeout` is disconnected.
    pub(crate) fn accept(
        &self,
        stream: &TcpStream,
        max: usize,
        write_timeout: Duration,
    ) -> io::Result<TaskTrackerToken> {
        let counted = self.count(max)?;
        // A response is a single write, so there is nothing to wait for.
        stream.set_nodelay(true)?;
        give_up_after(write_timeout, stream)?;
        Ok(counted)
    }

    /// The same without the options of TCP.
    pub(crate) fn count(&self, max: usize) -> io::Result<TaskTrackerToken> {
        let counted = self.open.token();
        if self.open.len() > max {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Ok(counted)
    }

    /// Counts and logs an error of the listener. Without file descriptors, there are twenty per second, so only every
    /// doubling of the count is logged.
    pub(crate) fn report_failure(&self, error: &io::Error) {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed) + 1;
        if failures.is_power_of_two() {
            tracing::warn!(%error, failures, "cannot accept client connections");
        }
    }
}

/// Makes the kernel close a connection if its client has read nothing for this time (`TCP_USER_TIMEOUT`, RFC 5482).
/// Only the kernel can tell, because data waits in its buffers, or in those of TLS, long before the client reads it.
#[cfg(target_os = "linux")]
fn give_up_after(timeout: Duration, stream: &TcpStream) -> io::Result<()> {
    let ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    Ok(rustix::net::sockopt::set_tcp_user_timeout(stream, ms)?)
}

/// Other systems have no common option for this.
#[cfg(not(target_os = "linux"))]
#[expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
fn give_up_after(_: Duration, _: &TcpStream) -> io::Result<()> {
    Ok(())
}
