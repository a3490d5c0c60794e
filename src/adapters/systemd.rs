//! `ServiceManager`: reports the state of the node to systemd, or to another service manager with the same protocol.
//!
//! The protocol is that of `sd_notify(3)`. `NOTIFY_SOCKET` has the address: a path, or `@` and an abstract name.
//! Without that variable, nothing is sent. The sockets of virtual machines (`vsock:`) are not supported.
//!
//! `sd_notify` blocks while the service manager does not read. So each of the few messages is sent by a detached
//! thread, which neither the node nor its runtime waits for at the end.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

/// How long a caller waits if the service manager is slow to read.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum length of a status message. Longer ones are truncated, since `systemctl status` shows one line.
const MAX_STATUS_CHARS: usize = 512;

/// A state change that is reported to the service manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Milestone {
    /// The node is ready. It has read its log, and both servers are listening.
    Ready,
    /// The node has begun to stop.
    Stopping,
}

/// The service manager that started this process, if there is one. The default sends nothing.
#[derive(Debug, Clone, Default)]
pub struct ServiceManager {
    /// The value of `NOTIFY_SOCKET`.
    address: Option<OsString>,
    /// Held by the thread that sends. So messages keep their order, and at most one thread hangs.
    sending: Arc<Mutex<()>>,
}

impl ServiceManager {
    /// The service manager that `NOTIFY_SOCKET` names. There is none if the variable is missing or empty.
    pub fn from_env() -> Self {
        Self::at(std::env::var_os("NOTIFY_SOCKET"))
    }

    fn at(address: Option<OsString>) -> Self {
        Self { address: address.filter(|address| !address.is_empty()), ..Self::default() }
    }

    /// Sends a milestone, if there is a new one, and a status message. Takes a second at most. Errors are only
    /// logged, because a broken socket is no reason to stop the node.
    pub async fn tell(&self, milestone: Option<Milestone>, status: &str) {
        let Some(address) = &self.address else { return };
        let sent = timeout(SEND_TIMEOUT, async {
            let guard = Arc::clone(&self.sending).lock_owned().await;
            let (address, status) = (address.clone(), one_line(status));
            let (done, result) = oneshot::channel();
            std::thread::Builder::new().spawn(move || {
                done.send(send(&address, milestone, &status)).ok();
                drop(guard);
            })?;
            result.await.map_err(io::Error::other)?
        });
        if let Err(error) = sent.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            let socket = address.display();
            tracing::warn!(%socket, %error, ?milestone, "cannot notify the service manager");
        }
    }
}

/// Truncates a status, and replaces its control characters. A line break would begin another variable.
fn one_line(status: &str) -> String {
    status.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_STATUS_CHARS).collect()
}

fn send(address: &OsStr, milestone: Option<Milestone>, status: &str) -> io::Result<()> {
    let milestone = milestone.map(|milestone| match milestone {
        Milestone::Ready => NotifyState::Ready,
        Milestone::Stopping => NotifyState::Stopping,
    });
    let fields: Vec<_> = milestone.into_iter().chain([NotifyState::Status(status)]).collect();
    match address.as_bytes() {
        [b'/', ..] => sd_notify::notify(&fields),
        // `sd_notify` 0.5 takes every address for a path.
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => {
            use std::os::linux::net::SocketAddrExt;
            use std::os::unix::net::{SocketAddr, UnixDatagram};
            let message: String = fields.iter().map(|state| state.to_string() + "\n").collect();
            let address = SocketAddr::from_abstract_name(name)?;
            UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop)
        }
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "expected an absolute path, or @ and a name",
        )),
    }
}

/// A path can only be given in the environment, so the tests with real processes cover paths.
#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    use std::time::Instant;

    /// A new abstract socket, and a service manager with its address.
    fn listen() -> (UnixDatagram, ServiceManager) {
        let name = format!("lally-{}-{:016x}", std::process::id(), rand::random::<u64>());
        let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap());
        (socket.unwrap(), ServiceManager::at(Some(format!("@{name}").into())))
    }

    /// The datagram that a service manager receives for one notification.
    async fn received(milestone: Option<Milestone>, status: &str) -> String {
        let (socket, manager) = listen();
        manager.tell(milestone, status).await;
        let mut datagram = [0; 2_048];
        socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let length = socket.recv(&mut datagram).unwrap();
        String::from_utf8(datagram[..length].to_vec()).unwrap()
    }

    #[tokio::test]
    async fn notification_reaches_abstract_socket() {
        assert_eq!(received(Some(Milestone::Ready), "serves").await, "READY=1\nSTATUS=serves\n");
    }

    #[tokio::test]
    async fn status_is_one_line_of_bounded_length() {
        assert_eq!(
            received(Some(Milestone::Stopping), "a\nREADY=1\u{1b}").await,
            "STOPPING=1\nSTATUS=a READY=1 \n"
        );
        assert_eq!(received(None, "reads").await, "STATUS=reads\n");
        let long = received(None, &"ü".repeat(10_000)).await;
        assert_eq!(long.chars().count(), "STATUS=\n".len() + MAX_STATUS_CHARS);
    }

    #[tokio::test]
    async fn missing_or_empty_address_disables_notifications() {
        for address in [None, Some(OsString::new())] {
            let manager = ServiceManager::at(address);
            assert!(manager.address.is_none());
            manager.tell(Some(Milestone::Ready), "serves").await;
        }
    }

    #[test]
    fn unsupported_address_is_rejected() {
        for address in ["vsock:2:1234", "relative", "@"] {
            assert!(send(OsStr::new(address), None, "").is_err(), "{address}");
        }
    }

    #[tokio::test]
    async fn notification_times_out_if_manager_does_not_read() {
        let (silent, manager) = listen();
        // The queue of a Unix socket is short: `net.unix.max_dgram_qlen`.
        let other = UnixDatagram::unbound().unwrap();
        other.set_nonblocking(true).unwrap();
        while other.send_to_addr(b"STATUS=", &silent.local_addr().unwrap()).is_ok() {}
        let began = Instant::now();
        manager.tell(Some(Milestone::Ready), "serves").await;
        assert!(began.elapsed() < SEND_TIMEOUT + Duration::from_secs(5), "{:?}", began.elapsed());
    }
}
