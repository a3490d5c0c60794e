//! Nodes that can be crashed, restarted, wiped and cut off.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use lally::adapters::dash_store::DashStore;
use lally::adapters::memory::{
    MemoryLog, MemoryMetadata, MemoryNetwork, MemoryQuarantine, TrustingDetector,
};
use lally::adapters::raft::RaftConsensus;
use lally::app::{Identity, Node, NodeParts, NodeSettings};
use lally::app::{Keyspace, claim_identity};
use lally::domain::{
    Digest, Entry, Key, Liveness, LocalData, MemoryLimit, NodeId, NodeInfo, NodeState, Phase,
    QuorumSpec, Start, Timestamp, Value,
};
use lally::ports::{Answer, ClientApi, ClientError, Clock, MetadataStore, OpLog, RequestOptions};
use tokio::time::Instant;

/// Wall time of every node at the start.
pub const EPOCH: u64 = 1_700_000_000_000_000_000;

const DAY: Duration = Duration::from_secs(86_400);

/// What survives a crash of one node: its log and its metadata.
pub struct Disk {
    pub addr: String,
    /// The node's wall time at the instant `since`, in nanoseconds since 1970.
    pub wall: u64,
    /// The instant at which the clock showed `wall`. The clock advances with the test's time.
    since: Instant,
    /// How long tombstones are kept, and how long nodes may be down.
    grace: Duration,
    max_absence: Duration,
    /// The node's memory limit for data, in bytes.
    pub max_memory: Option<u64>,
    pub write_quorum: &'static str,
    id: u64,
    log: Arc<MemoryLog>,
    metadata: Arc<MemoryMetadata>,
}

/// A wall clock that advances with the test's paused time, and that can be given an offset.
pub struct Passing {
    epoch: u64,
    since: Instant,
    ahead_ns: AtomicI64,
}

impl Passing {
    /// Sets the clock's offset. A negative value puts it behind.
    pub fn set_ahead(&self, nanos: i64) {
        self.ahead_ns.store(nanos, Ordering::SeqCst);
    }
}

impl Passing {
    /// The true time, ignoring this clock's error.
    pub fn right(&self) -> Timestamp {
        Timestamp::from_nanos(EPOCH + u64::try_from(self.since.elapsed().as_nanos()).unwrap())
    }
}

impl Clock for Passing {
    fn now(&self) -> Timestamp {
        let passed = u64::try_from(self.since.elapsed().as_nanos()).unwrap();
        let right = self.epoch + passed;
        Timestamp::from_nanos(right.saturating_add_signed(self.ahead_ns.load(Ordering::SeqCst)))
    }

    fn uptime(&self) -> Duration {
        self.since.elapsed()
    }
}

/// A running node.
pub struct Running {
    pub node: Node,
    pub store: Arc<Keyspace>,
    pub detector: Arc<TrustingDetector>,
    pub quarantine: Arc<MemoryQuarantine>,
    pub clock: Arc<Passing>,
}

impl Disk {
    /// The disk of a node that never ran.
    pub fn new(id: u64) -> Self {
        let (log, metadata) = (Arc::new(MemoryLog::default()), Arc::new(MemoryMetadata::default()));
        Self {
            addr: format!("node-{id}:1"),
            wall: EPOCH,
            since: Instant::now(),
            grace: DAY,
            max_absence: DAY * 7,
            max_memory: None,
            write_quorum: "1",
            id,
            log,
            metadata,
        }
    }

    /// Not a disk, but a name that nodes share, to be used as a seed.
    pub fn shared_name(name: &str) -> Self {
        Self { addr: name.to_owned(), ..Self::new(0) }
    }

    /// The disk of a new node with the given tombstone grace period and maximum absence.
    pub fn forgetful(id: u64, grace: Duration, max_absence: Duration) -> Self {
        Self { grace, max_absence, ..Self::new(id) }
    }

    /// The disk of a node that never ran, at the address of this one.
    pub fn replaced_by(&self, id: u64) -> Self {
        Self { addr: self.addr.clone(), since: self.since, ..Self::new(id) }
    }

    /// Saves metadata as if this node had been in a cluster with `all` before a crash.
    pub async fn know(&self, all: &[Self]) {
        let node = |it: &Self| NodeInfo {
            id: NodeId::new(it.id),
            generation: 2,
            phase: Phase::Joined,
            grpc_addr: it.addr.clone(),
            http_addr: "none:1".into(),
        };
        let (mut saved, _) =
            claim_identity(self.metadata.as_ref(), "lally", NodeId::new(self.id)).await.unwrap();
        (saved.phase, saved.nodes) =
            (Phase::Joined, all.iter().filter(|it| it.id != self.id).map(node).collect());
        self.metadata.save(&saved).await.unwrap();
    }

    /// A copy of what is on the disk now.
    pub async fn backup(&self) -> Self {
        let metadata = Arc::new(MemoryMetadata::default());
        if let Some(now) = self.metadata.load().await.unwrap() {
            metadata.save(&now).await.unwrap();
        }
        let (log, (sender, records)) =
            (MemoryLog::default(), std::sync::mpsc::sync_channel(10_000));
        let visitor = Box::new(move |record| sender.send(record).unwrap());
        self.log.reopen().replay(visitor).await.unwrap();
        log.replay(Box::new(drop)).await.unwrap();
        log.append(&records.iter().collect::<Vec<_>>()).await.unwrap();
        let log = Arc::new(log);
        Self { addr: self.addr.clone(), log, metadata, ..*self }
    }

    /// Makes the disk full: it has no space for values until it is [freed](Self::free).
    pub fn fill(&self) {
        self.log.fill_disk();
    }

    pub fn free(&self) {
        self.log.free_disk();
    }

    /// Starts the node on this disk.
    pub async fn start(&self, network: &MemoryNetwork, seeds: &[&Self]) -> Running {
        self.start_as(network, "lally", seeds, LocalData::All).await
    }

    /// Starts the node with an empty log.
    pub async fn start_fresh(&mut self, network: &MemoryNetwork, seeds: &[&Self]) -> Running {
        self.log = Arc::new(MemoryLog::default());
        self.start_as(network, "lally", seeds, LocalData::None).await
    }

    /// Starts the node in a cluster of this name.
    pub async fn start_as(
        &self,
        network: &MemoryNetwork,
        cluster: &str,
        seeds: &[&Self],
        data: LocalData,
    ) -> Running {
        let identity = Identity::load(self.metadata.as_ref(), cluster, NodeId::new(self.id)).await;
        let claimed = identity.unwrap().claim(self.metadata.as_ref(), data).await;
        let (metadata, last_phase) = claimed.unwrap();
        let mut settings = NodeSettings::new(cluster, &self.addr, "none:1");
        settings.seeds = seeds.iter().map(|disk| disk.addr.clone()).collect();
        settings.request_timeout = Duration::from_secs(1);
        (settings.tombstone_grace, settings.max_absence) = (self.grace, self.max_absence);
        settings.max_memory = self.max_memory.map_or(settings.max_memory, MemoryLimit::bytes);
        settings.write_quorum = self.write_quorum.parse().unwrap();
        let knows_others = !settings.seeds.is_empty() || !metadata.nodes.is_empty();
        let start = Start::decide(last_phase, data, knows_others);
        let detector = Arc::new(TrustingDetector::new());
        let quarantine = Arc::new(MemoryQuarantine::default());
        let clock =
            Arc::new(Passing { epoch: self.wall, since: self.since, ahead_ns: AtomicI64::new(0) });
        let parts = NodeParts {
            store: Arc::new(DashStore::new()),
            log: Arc::new(self.log.reopen()),
            transport: network.transport(&self.addr, cluster),
            detector: Arc::clone(&detector) as _,
            metadata: Arc::clone(&self.metadata) as _,
            consensus: Arc::new(RaftConsensus::default()),
            quarantine: Arc::clone(&quarantine) as _,
            clock: Arc::clone(&clock) as _,
            hooks: Vec::new(),
        };
        let node = Node::new(parts, settings, &metadata, start);
        node.replay().await.unwrap();
        network.attach(&self.addr, metadata.id, cluster, node.replica_api());
        node.start();
        let store = Arc::clone(node.keyspace());
        Running { node, store, detector, quarantine, clock }
    }
}

impl Running {
    pub fn client(&self) -> Arc<dyn ClientApi> {
        self.node.client_api()
    }

    pub async fn add(&self, key: &str, value: &str, quorum: &str) -> Result<Answer, ClientError> {
        self.client().add(named(key), Value::new(value), with_quorum(quorum)).await
    }

    pub async fn remove(&self, key: &str, quorum: &str) -> Result<Answer, ClientError> {
        self.client().remove(named(key), with_quorum(quorum)).await
    }

    /// The value of this node's own copy.
    pub fn own(&self, key: &str) -> Option<String> {
        self.store
            .get(&named(key))
            .as_ref()
            .and_then(Entry::value)
            .and_then(Value::as_text)
            .map(str::to_owned)
    }

    pub fn digest(&self) -> Digest {
        self.store.digest()
    }

    /// The states in which this node sees the others.
    pub fn states(&self) -> Vec<NodeState> {
        self.client().cluster().nodes.iter().map(|node| node.state).collect()
    }

    /// Waits until the node is ready for clients.
    pub async fn ready(&self) {
        eventually("the node is ready", || self.client().readiness().is_ok()).await;
    }

    /// Makes this node's failure detector report `liveness` for `other`.
    pub fn believe(&self, other: &Self, liveness: Liveness) {
        self.detector.report(&other.client().cluster().node.node, liveness);
    }

    /// Stops gracefully.
    pub async fn leave(self, network: &MemoryNetwork) {
        let addr = self.client().cluster().node.node.grpc_addr;
        self.node.leave().await;
        network.detach(&addr);
        self.node.close().await.unwrap();
    }

    /// Stops the node without notifying its peers. Records already appended to the log survive.
    pub fn crash(self, network: &MemoryNetwork) {
        network.detach(&self.client().cluster().node.node.grpc_addr);
        self.node.abandon();
    }
}

/// Three joined nodes with quorums of one.
pub async fn three(network: &MemoryNetwork) -> ([Disk; 3], [Running; 3]) {
    three_on(network, [Disk::new(1), Disk::new(2), Disk::new(3)]).await
}

/// Starts a cluster of three nodes on `disks`, and waits until all see each other.
pub async fn three_on(network: &MemoryNetwork, disks: [Disk; 3]) -> ([Disk; 3], [Running; 3]) {
    let one = disks[0].start(network, &[]).await;
    one.ready().await;
    let two = disks[1].start(network, &[&disks[0]]).await;
    let three = disks[2].start(network, &[&disks[0]]).await;
    two.ready().await;
    three.ready().await;
    let all = [one, two, three];
    for node in &all {
        let alive = [NodeState::Alive, NodeState::Alive];
        eventually("everybody sees everybody", || node.states() == alive).await;
    }
    (disks, all)
}

/// Waits until all nodes have the same digest.
pub async fn equal(nodes: &[&Running]) {
    let same = || nodes.windows(2).all(|pair| pair[0].digest() == pair[1].digest());
    eventually("all hold the same", same).await;
}

/// Polls until `fact` is true, for up to a minute of paused time.
pub async fn eventually(what: &str, fact: impl Fn() -> bool) {
    for _ in 0..60_000 {
        if fact() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("not within a minute: {what}");
}

pub fn named(key: &str) -> Key {
    Key::new(key).unwrap()
}

pub fn with_quorum(quorum: &str) -> RequestOptions {
    RequestOptions {
        quorum: Some(quorum.parse::<QuorumSpec>().unwrap()),
        ..RequestOptions::default()
    }
}
