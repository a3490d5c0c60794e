//! Limits the number of client connections, and sets the options of their sockets.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// The client connections of a server.
#[derive(Debug, Default)]
pub struct Connections {
    /// One token per open connection. Closed when the server begins to stop.
    pub open: TaskTracker,
    /// Connections that were closed because there were too many.
    pub refused: AtomicU64,
    /// Connections that could not be accepted, for example because there were no file descriptors.
    pub failures: AtomicU64,
}

impl Connections {
    /// Counts a connection until the token is dropped. Fails if there are more than `max`. A client that reads nothing
    /// for `write_timeout` is disconnected.
    pub fn accept(
        &self,
        stream: &TcpStream,
        max: usize,
        write_timeout: Duration,
    ) -> io::Result<TaskTrackerToken> {
        let counted = self.count(max)?;
        // A response is a single write, so there is nothing to wait for.
        stream.set_nodelay(true)?;
        set_tcp_write_timeout(write_timeout, stream)?;
        Ok(counted)
    }

    /// Counts a connection until the token is dropped, without setting TCP options.
    /// Fails if there are more than `max`.
    pub fn count(&self, max: usize) -> io::Result<TaskTrackerToken> {
        let counted = self.open.token();
        if self.open.len() > max {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Ok(counted)
    }

    /// Counts and logs an accept error. When file descriptors run out there are twenty per second, so an error is
    /// only logged each time the count doubles.
    pub fn report_failure(&self, error: &io::Error) {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed) + 1;
        if failures.is_power_of_two() {
            tracing::warn!(%error, failures, "cannot accept client connections");
        }
    }
}

/// Makes the kernel close a connection if its client has read nothing for this time (`TCP_USER_TIMEOUT`, RFC 5482).
/// Only the kernel can tell, because data waits in its buffers, or in those of TLS, long before the client reads it.
#[cfg(target_os = "linux")]
fn set_tcp_write_timeout(timeout: Duration, stream: &TcpStream) -> io::Result<()> {
    let ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    Ok(rustix::net::sockopt::set_tcp_user_timeout(stream, ms)?)
}

/// Does nothing: other systems have no common equivalent of `TCP_USER_TIMEOUT`.
#[cfg(not(target_os = "linux"))]
#[expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
fn set_tcp_write_timeout(_: Duration, _: &TcpStream) -> io::Result<()> {
    Ok(())
}
