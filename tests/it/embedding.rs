//! The complete node on the adapters of another program.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use async_trait::async_trait;
use lally::Adapters;
use lally::adapters::config::{ConfigInputs, Flags};
use lally::adapters::memory::{MemoryLog, MemoryNetwork};
use lally::app::daemon::{self, PeerNetwork, Reloading, RunError, ServiceManager, Signal, Signals};
use lally::domain::{Key, KeyHash, LocalData, NodeInfo};
use lally::ports::{Hook, OpLog, Operation, PeerTransport, ReplicaApi, Store, Veto};
use tokio::sync::mpsc;

use crate::examples::custom_store::SortedStore;
use crate::process::client::Client;
use crate::process::node::free_port;
use crate::process::redis_client::{Redis, Reply};
use crate::process::wait::{TIMEOUT, eventually, is};

/// A network without sockets. No peer port is served, so a call over gRPC would time out.
struct InMemory(MemoryNetwork);

#[async_trait]
impl PeerNetwork for InMemory {
    fn transport(&self, cluster: &str, me: &NodeInfo) -> Arc<dyn PeerTransport> {
        self.0.transport(&me.grpc_addr, cluster)
    }

    async fn serve(
        &self,
        cluster: &str,
        me: &NodeInfo,
        _listener: TcpListener,
        replica: Arc<dyn ReplicaApi>,
    ) -> io::Result<()> {
        self.0.attach(&me.grpc_addr, me.id, cluster, replica);
        std::future::pending().await
    }
}

struct NoSecrets;

impl Hook for NoSecrets {
    fn name(&self) -> &'static str {
        "no-secrets"
    }

    fn may_veto(&self) -> bool {
        true
    }

    fn before(&self, operation: &Operation) -> Result<(), Veto> {
        if operation.key == Key::new("secret").unwrap() {
            Err(Veto { reason: "no secrets".into() })
        } else {
            Ok(())
        }
    }
}

/// Asks the node to stop once, when the sender is dropped.
struct StopOnDrop(Option<mpsc::Receiver<()>>);

#[async_trait]
impl Signals for StopOnDrop {
    async fn next(&mut self) -> Signal {
        let Some(receiver) = &mut self.0 else { return std::future::pending().await };
        receiver.recv().await;
        self.0 = None;
        Signal::Stop
    }
}

/// A node on a thread of this process.
struct Embedded {
    http: SocketAddr,
    redis: SocketAddr,
    peer: SocketAddr,
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Result<(), RunError>>,
}

impl Embedded {
    fn start(dir: &Path, more_flags: &str, adapters: Adapters) -> Self {
        let [http, redis, peer] =
            [(); 3].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
        let flags = format!(
            "--http-port {} --redis-port {} --grpc-port {} {more_flags} --data-dir",
            http.port(),
            redis.port(),
            peer.port()
        );
        let flags: Vec<_> = flags.split_whitespace().chain(dir.to_str()).collect();
        let origin = ConfigInputs::new(Flags::parse(&flags).unwrap(), []);
        let (config, settings) = origin.load().unwrap();
        let reloading = Reloading { origin, settings, set_log_level: Arc::new(|_| Ok(())) };
        let (stop, stopped) = mpsc::channel(1);
        let thread = std::thread::spawn(move || {
            let (mut signals, manager) = (StopOnDrop(Some(stopped)), ServiceManager::default());
            let running = daemon::run(config, reloading, adapters, &mut signals, &manager);
            tokio::runtime::Runtime::new().unwrap().block_on(running)
        });
        Self { http, redis, peer, stop, thread }
    }

    fn ready(self) -> Self {
        eventually("the node is ready", TIMEOUT, || {
            TcpStream::connect(self.http).map_err(|error| error.to_string())?;
            let reply = Client::new(self.http).ask("GET", "/readyz");
            is(reply.status == 200, reply.json())
        });
        self
    }

    fn stop(self) -> Result<(), RunError> {
        drop(self.stop);
        self.thread.join().unwrap()
    }
}

#[test]
fn cluster_runs_on_custom_store_log_network_and_hook() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let network = Arc::new(InMemory(MemoryNetwork::new()));
    let custom = |log: &Arc<MemoryLog>| {
        Adapters::default()
            .network(Arc::clone(&network) as _)
            .log(Arc::clone(log) as _, LocalData::None)
    };
    let (store, logs) = (Arc::new(SortedStore::default()), [(); 2].map(|()| Arc::default()));
    let adapters = custom(&logs[0]).hook(Arc::new(NoSecrets));
    let first = Embedded::start(dirs[0].path(), "", adapters).ready();
    let seed = format!("--seed-node {}", first.peer);
    let adapters = custom(&logs[1]).store(Arc::clone(&store) as _);
    let second = Embedded::start(dirs[1].path(), &seed, adapters).ready();

    let logged = logs[1].stats().appended;
    let mut client = Client::new(first.http);
    assert_eq!(client.add_to("k", "v", 2).succeeded().quorum(), (2, 2));
    assert_eq!(Redis::connect(second.redis).call("GET k"), Reply::text("v"));
    assert!(store.read(KeyHash::of_bytes(b"k"), b"k").is_some());
    assert!(logs[1].stats().appended > logged);
    client.add("secret", "v").failed(403, "vetoed");

    second.stop().unwrap();
    first.stop().unwrap();
}

#[test]
fn custom_log_is_replayed_at_the_next_start() {
    let (dir, log) = (tempfile::tempdir().unwrap(), Arc::new(MemoryLog::default()));
    let adapters = Adapters::default().log(Arc::clone(&log) as _, LocalData::None);
    let node = Embedded::start(dir.path(), "", adapters).ready();
    Client::new(node.http).add("k", "v").succeeded();
    node.stop().unwrap();

    let adapters = Adapters::default().log(Arc::new(log.reopen()), LocalData::All);
    let node = Embedded::start(dir.path(), "", adapters).ready();
    assert_eq!(Client::new(node.http).get("k").value().as_deref(), Some("v"));
    node.stop().unwrap();
}

#[test]
fn custom_log_rejects_log_files_and_their_settings() {
    let dir = tempfile::tempdir().unwrap();
    Embedded::start(dir.path(), "", Adapters::default()).ready().stop().unwrap();
    for (flags, advice) in [("", "choose another --data-dir"), ("--fresh", "start it without them")]
    {
        let adapters = Adapters::default().log(Arc::new(MemoryLog::default()), LocalData::None);
        let node = Embedded::start(dir.path(), flags, adapters);
        let error = node.thread.join().unwrap().unwrap_err();
        assert!(error.exit_code() == 2 && error.to_string().contains(advice), "{error}");
    }
}
