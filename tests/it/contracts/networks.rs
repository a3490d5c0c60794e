//! Networks for the transport suites: gRPC on loopback, and an in-memory network.

use std::collections::HashMap;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use lally::adapters::grpc::{GrpcOptions, GrpcPeers, ServerOptions, serve};
use lally::adapters::memory::MemoryNetwork;
use lally::domain::{Entry, Key, KeyedEntry, NodeId, Timestamp, Value, Version};
use lally::ports::{EntryChunk, EntryStream, PeerError, PeerTransport};
use tokio::net::TcpSocket;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::replica::{DEADLINE, FakeReplica};

/// The default cluster name. It is not ASCII, because any text is a valid name.
pub const BLUE: &str = "bläu";

/// A timeout short enough to expire during a test.
pub const SHORT: Duration = Duration::from_millis(300);

/// A timeout too long to expire during a test.
pub const LONG: Duration = Duration::from_secs(25);

/// The limit for something that should happen immediately, with slack for a busy machine.
pub const AT_ONCE: Duration = Duration::from_secs(5);

/// A test network: it serves nodes at addresses and creates transports that call them.
#[async_trait]
pub trait Network: Send + Sync {
    /// Serves `replica` at a new address, and returns that address.
    fn serve(&self, replica: &Arc<FakeReplica>) -> String;

    /// Serves `replica` at an address that was allocated earlier.
    fn serve_at(&self, addr: &str, replica: &Arc<FakeReplica>);

    /// Stops a node; nothing listens at its address then.
    async fn stop(&self, addr: &str);

    /// An address where nothing listens.
    fn closed(&self) -> String;

    /// An address that accepts connections but never replies.
    fn silent(&self) -> String;

    /// Creates a transport for a node of `cluster`.
    fn transport(&self, cluster: &str) -> Arc<dyn PeerTransport>;
}

/// gRPC on ports of this machine that the system picks.
#[derive(Default)]
pub struct Loopback {
    /// Sockets that are bound but not listening. They reserve their ports for this test and refuse connections.
    ports: Mutex<Vec<TcpSocket>>,
    servers: Mutex<HashMap<String, Server>>,
    silent: Mutex<Vec<TcpListener>>,
    tasks: TaskTracker,
}

struct Server {
    stop: CancellationToken,
    serving: JoinHandle<std::io::Result<()>>,
}

#[async_trait]
impl Network for Loopback {
    fn serve(&self, replica: &Arc<FakeReplica>) -> String {
        let addr = self.closed();
        self.serve_at(&addr, replica);
        addr
    }

    fn serve_at(&self, addr: &str, replica: &Arc<FakeReplica>) {
        let listener = TcpListener::bind(addr).unwrap();
        listener.set_nonblocking(true).unwrap();
        let options = ServerOptions::new(&replica.cluster, replica.me.id);
        let stop = CancellationToken::new();
        let serving = serve(listener, Arc::clone(replica) as _, options, stop.clone());
        let server = Server { stop, serving: self.tasks.spawn(serving) };
        self.servers.lock().unwrap().insert(addr.to_owned(), server);
    }

    async fn stop(&self, addr: &str) {
        let server = self.servers.lock().unwrap().remove(addr).unwrap();
        server.stop.cancel();
        server.serving.await.unwrap().unwrap();
    }

    fn closed(&self) -> String {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let addr = socket.local_addr().unwrap().to_string();
        self.ports.lock().unwrap().push(socket);
        addr
    }

    /// The kernel completes connections to this listener, but nothing ever accepts them.
    fn silent(&self) -> String {
        let addr = self.closed();
        self.silent.lock().unwrap().push(TcpListener::bind(&addr).unwrap());
        addr
    }

    fn transport(&self, cluster: &str) -> Arc<dyn PeerTransport> {
        GrpcPeers::new(GrpcOptions::new(cluster, NodeId::new(1), 1))
    }
}

/// The in-memory network, whose nodes all run in this process.
#[derive(Default)]
pub struct Switch {
    network: MemoryNetwork,
    nodes: Mutex<usize>,
}

impl Switch {
    fn new_addr(&self) -> String {
        let mut nodes = self.nodes.lock().unwrap();
        *nodes += 1;
        format!("node-{nodes}:1")
    }
}

#[async_trait]
impl Network for Switch {
    fn serve(&self, replica: &Arc<FakeReplica>) -> String {
        let addr = self.new_addr();
        self.serve_at(&addr, replica);
        addr
    }

    fn serve_at(&self, addr: &str, replica: &Arc<FakeReplica>) {
        self.network.attach(addr, replica.me.id, &replica.cluster, Arc::clone(replica) as _);
    }

    async fn stop(&self, addr: &str) {
        self.network.detach(addr);
    }

    fn closed(&self) -> String {
        self.new_addr()
    }

    fn silent(&self) -> String {
        let addr = self.serve(&FakeReplica::new(2, BLUE));
        self.network.cut_off(&addr);
        addr
    }

    fn transport(&self, cluster: &str) -> Arc<dyn PeerTransport> {
        self.network.transport("node-0:1", cluster)
    }
}

/// Polls until `fact` is true. Panics after `DEADLINE`.
pub async fn eventually(what: &str, mut fact: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !fact().await {
        assert!(Instant::now() < deadline, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub async fn next<T: Send + 'static>(
    stream: &mut dyn EntryStream<T>,
) -> Option<Result<EntryChunk<T>, PeerError>> {
    tokio::time::timeout(DEADLINE, stream.next()).await.expect("the stream stands still")
}

pub fn keyed(name: &str, time: u64, text: Option<&str>) -> KeyedEntry {
    let version = Version::new(Timestamp::from_nanos(time), NodeId::new(9));
    let value = text.map(Value::new);
    let entry = value.map_or_else(|| Entry::tombstone(version), |v| Entry::live(version, v));
    KeyedEntry::new(key(name), entry)
}

pub fn key(name: &str) -> Key {
    Key::new(name).unwrap()
}
