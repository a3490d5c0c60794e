//! The notifications that a node sends to systemd, tested with a real Unix datagram socket.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

use super::node::{Setup, file_with, free_port};
use super::wait::TIMEOUT;

/// A notification socket that stands in for systemd's.
pub(super) struct Listener(UnixDatagram);

impl Listener {
    pub(super) fn at(path: &Path) -> Self {
        Self::of(UnixDatagram::bind(path).unwrap())
    }

    /// Listens on an abstract socket name, which has no file.
    pub(super) fn at_name(name: &str) -> Self {
        Self::of(UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name).unwrap()).unwrap())
    }

    fn of(socket: UnixDatagram) -> Self {
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self(socket)
    }

    /// The next message, as its lines.
    fn next(&self) -> Vec<String> {
        let mut datagram = [0; 4_096];
        let length = self.0.recv(&mut datagram).expect("the node says nothing");
        let text = std::str::from_utf8(&datagram[..length]).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    /// Reads messages until one contains `line`, and returns all lines read.
    pub(super) fn wait_for(&self, line: &str) -> Vec<String> {
        let mut lines = Vec::new();
        while !lines.iter().any(|heard| heard == line) {
            lines.extend(self.next());
        }
        lines
    }

    /// Whether no further message is pending.
    fn is_silent(&self) -> bool {
        self.0.set_nonblocking(true).unwrap();
        self.0.recv(&mut [0; 16]).is_err()
    }
}

/// How often `line` occurs in `lines`.
fn count(lines: &[String], line: &str) -> usize {
    lines.iter().filter(|heard| *heard == line).count()
}

#[test]
fn node_notifies_systemd_of_ready_status_and_stopping() {
    let setup = Setup::new();
    let path = setup.dir().join("notify");
    let listener = Listener::at(&path);
    let mut node = setup.env("NOTIFY_SOCKET", path.to_str().unwrap()).start();
    let mut lines = listener.wait_for("STATUS=ready");
    assert_eq!(lines[0], "STATUS=reading the log");
    assert_eq!(node.terminate(), Some(0));
    lines.extend(listener.wait_for("STOPPING=1"));
    for once in ["READY=1", "STOPPING=1"] {
        assert_eq!(count(&lines, once), 1, "{lines:?}");
    }
    assert!(listener.is_silent());
    assert!(!node.log().contains("WARN"), "{}", node.log());
}

#[test]
fn abstract_notify_socket_is_supported() {
    let setup = Setup::new();
    // The directory's name makes the socket name unique.
    let name = format!("lally{}", setup.dir().display());
    let listener = Listener::at_name(&name);
    let _node = setup.env("NOTIFY_SOCKET", &format!("@{name}")).start();
    listener.wait_for("READY=1");
}

/// Otherwise all nodes would wait for each other when a cluster's machines boot at the same time.
#[test]
fn node_waiting_for_peers_notifies_ready_and_reports_reason() {
    let nobody = free_port();
    let setup = Setup::new().seed(format!("127.0.0.1:{nobody}"));
    let path = setup.dir().join("notify");
    let listener = Listener::at(&path);
    let node = setup.env("NOTIFY_SOCKET", path.to_str().unwrap()).start();
    let mut heard = listener.wait_for("READY=1");
    assert_eq!(node.client().ask("GET", "/healthz").status, 200);
    assert!(node.readiness().is_err());
    let waits = |line: &String| line.contains("no node answered") && line.contains("127.0.0.1");
    while !heard.iter().any(waits) {
        heard = listener.next();
    }
}

#[test]
fn node_that_fails_to_start_never_notifies_ready() {
    let mut node = Setup::new().start_ready();
    for i in 0..400 {
        node.client().add(&format!("key-{i}"), &format!("value-{i:04}-end")).succeeded();
    }
    node.kill9();
    let (log, at) = file_with(&node.setup().data_dir(), "value-0200-end");
    let mut bytes = fs::read(&log).unwrap();
    bytes[at] ^= 0x20;
    fs::write(&log, &bytes).unwrap();
    let path = node.setup().dir().join("notify");
    let listener = Listener::at(&path);
    let refused = node.setup().clone().env("NOTIFY_SOCKET", path.to_str().unwrap()).run();
    refused.refused(65, &["error"]);
    assert_eq!(listener.next(), ["STATUS=reading the log"]);
    assert!(listener.is_silent());
}

#[test]
fn unreachable_notify_socket_is_logged_and_node_still_serves() {
    for nowhere in ["/nonexistent/notify", "vsock:2:9999"] {
        let mut node = Setup::new().env("NOTIFY_SOCKET", nowhere).start_ready();
        node.client().add("k", "v").succeeded();
        node.wait_for_log(&["WARN", "cannot notify the service manager", nowhere]);
        assert_eq!(node.terminate(), Some(0));
    }
}
