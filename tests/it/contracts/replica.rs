//! `FakeReplica`: a fake peer at the other end of a transport, which records the requests it receives.
//!
//! It replies from its own store. Calls that can block in a real node (applying writes, an announcement, the
//! start of a pull) block here on a gate that the test closes and opens.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use lally::adapters::dash_store::DashStore;
use lally::app::Keyspace;
use lally::domain::Merged;
use lally::domain::layout::LayoutId;
use lally::domain::{
    Bucket, BucketSet, ClockReading, Digest, DigestLevel, Key, KeyState, KeyedEntry, NodeId,
    NodeInfo, Phase, ReadTarget, Summary, Timestamp, TraceContext,
};
use lally::ports::{
    Announcement, ApplyContext, ApplyError, Caller, Certification, EntryChunk, EntryStream,
    HandshakeError, Holdings, NotCertified, NotJoined, Origin, Packet, PeerError, ProtocolRange,
    ReplicaApi, WriteReply,
};
use tokio::sync::watch;

/// The timeout for anything that a test waits for. Far longer than a passing test needs.
pub const DEADLINE: Duration = Duration::from_secs(30);

pub const HOLDINGS: Holdings = Holdings { keys: 7, memory_bytes: 700 };

/// The clock reading that every `FakeReplica` reports.
pub const CLOCKS: ClockReading = ClockReading {
    node: Timestamp::from_nanos(1_700_000_000_123_456_789),
    system: Timestamp::from_nanos(1_600_000_000_123_456_789),
    settled_for: Some(Duration::from_millis(7)),
};

pub type Packets = Box<dyn Fn(&[u8]) + Send + Sync>;

/// A passive node that only replies to requests.
pub struct FakeReplica {
    pub me: NodeInfo,
    pub cluster: String,
    pub store: Keyspace,
    pub seen: Mutex<Seen>,
    /// Whether the gate is open. While it is closed, calls block at it.
    open: watch::Sender<bool>,
    /// The number of calls that have reached the gate.
    begun: watch::Sender<usize>,
    /// If set, writes are rejected with this error.
    pub rejects: Mutex<Option<ApplyError>>,
    /// If true, reads fail with `NotJoined`.
    pub not_joined: AtomicBool,
    /// If set, announcements are rejected with this error.
    pub refuses: Mutex<Option<HandshakeError>>,
    /// If not empty, the next pull returns these chunks instead of the store's entries.
    pub stream: Mutex<Vec<Result<EntryChunk, PeerError>>>,
    /// An optional handler that also receives each gossip packet.
    pub hears: OnceLock<Packets>,
}

/// The requests that a `FakeReplica` has received.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Seen {
    /// The writes that were applied.
    pub applied: Vec<(KeyedEntry, Origin)>,
    pub reads: Vec<ReadTarget>,
    pub received: Vec<Packet>,
    pub closed: Vec<NodeId>,
    pub digests: usize,
    pub announced: Vec<Announcement>,
    pub pulled: Vec<BucketSet>,
    pub summed_up: Vec<BucketSet>,
    pub fetched: Vec<Vec<Key>>,
    pub fenced: Vec<Certification>,
    pub packets: Vec<Vec<u8>>,
    /// The trace contexts that arrived with reads and writes.
    pub traces: Vec<TraceContext>,
}

impl FakeReplica {
    pub fn new(id: u64, cluster: &str) -> Arc<Self> {
        Arc::new(Self {
            me: node_info(id, Phase::Joined),
            cluster: cluster.to_owned(),
            store: Keyspace::new(Arc::new(DashStore::new())),
            seen: Mutex::default(),
            open: watch::Sender::new(true),
            begun: watch::Sender::new(0),
            rejects: Mutex::default(),
            not_joined: AtomicBool::new(false),
            refuses: Mutex::default(),
            stream: Mutex::default(),
            hears: OnceLock::new(),
        })
    }

    /// Closes the gate, so that calls block at it.
    pub fn hang(&self) {
        self.open.send_replace(false);
    }

    /// Opens the gate, so that blocked calls continue.
    pub fn go_on(&self) {
        self.open.send_replace(true);
    }

    /// Waits until `count` calls in total have reached the gate.
    pub async fn begun(&self, count: usize) {
        let waiting =
            async { self.begun.subscribe().wait_for(|begun| *begun >= count).await.map(drop) };
        tokio::time::timeout(DEADLINE, waiting).await.expect("it never began").unwrap();
    }

    /// The number of calls that have reached the gate so far.
    pub fn waited_for(&self) -> usize {
        *self.begun.borrow()
    }

    pub fn seen(&self) -> Seen {
        self.seen.lock().unwrap().clone()
    }

    /// The writes that were applied, each with its origin.
    pub fn applied(&self) -> Vec<(KeyedEntry, Origin)> {
        self.seen.lock().unwrap().applied.clone()
    }

    async fn gate(&self) {
        self.begun.send_modify(|begun| *begun += 1);
        self.open.subscribe().wait_for(|open| *open).await.unwrap();
    }

    pub fn apply_one(&self, write: KeyedEntry, origin: Origin) -> Result<WriteReply, ApplyError> {
        if let Some(why) = self.rejects.lock().unwrap().clone() {
            return Err(why);
        }
        let previous = self.store.get(&write.key);
        let merged = self.store.merge(&write);
        self.seen.lock().unwrap().applied.push((write, origin));
        Ok(match merged {
            Merged::Applied { .. } => WriteReply::Applied { previous },
            Merged::Unchanged => WriteReply::Applied { previous: None },
            Merged::Superseded { by } => WriteReply::Superseded { by },
        })
    }
}

#[async_trait]
impl ReplicaApi for FakeReplica {
    async fn apply(
        &self,
        writes: Vec<KeyedEntry>,
        asked: ApplyContext,
    ) -> Vec<Result<WriteReply, ApplyError>> {
        self.gate().await;
        self.seen.lock().unwrap().traces.extend(asked.traces.iter().map(|(_, trace)| *trace));
        writes.into_iter().map(|write| self.apply_one(write, asked.origin)).collect()
    }

    fn read(
        &self,
        target: &ReadTarget,
        _: Caller,
        trace: Option<TraceContext>,
    ) -> Result<KeyState, NotJoined> {
        if self.not_joined.load(Ordering::Relaxed) {
            return Err(NotJoined);
        }
        let mut seen = self.seen.lock().unwrap();
        seen.reads.push(target.clone());
        seen.traces.extend(trace);
        Ok(self.store.view(target))
    }

    fn receive(&self, packet: Packet) {
        self.seen.lock().unwrap().received.push(packet);
    }

    fn closed(&self, peer: NodeId) {
        self.seen.lock().unwrap().closed.push(peer);
    }

    fn digest(&self) -> Digest {
        self.seen.lock().unwrap().digests += 1;
        self.store.digest()
    }

    fn holdings(&self) -> Holdings {
        HOLDINGS
    }

    fn clocks(&self) -> ClockReading {
        CLOCKS
    }

    fn level_digests(&self, level: &DigestLevel) -> Vec<u64> {
        self.seen.lock().unwrap().digests += 1;
        self.store.level_digests(level)
    }

    async fn pull(&self, buckets: BucketSet) -> Box<dyn EntryStream> {
        self.gate().await;
        self.seen.lock().unwrap().pulled.push(buckets.clone());
        let mut chunks = std::mem::take(&mut *self.stream.lock().unwrap());
        if chunks.is_empty() {
            chunks = chunks_of(&self.store, self.store.keys_in(&buckets).collect());
        }
        Box::new(Chunks(chunks.into_iter()))
    }

    async fn summaries(&self, buckets: BucketSet) -> Box<dyn EntryStream<Summary>> {
        self.gate().await;
        self.seen.lock().unwrap().summed_up.push(buckets.clone());
        let chunks = chunks_of(&self.store, self.store.keys_in(&buckets).collect());
        let summed_up = |chunk: EntryChunk| EntryChunk {
            entries: chunk.entries.into_iter().map(|e| Summary::of(e.key, &e.entry)).collect(),
            complete_through: chunk.complete_through,
        };
        let chunks: Vec<_> = chunks.into_iter().map(|chunk| chunk.map(summed_up)).collect();
        Box::new(Chunks(chunks.into_iter()))
    }

    fn fetch(&self, keys: Vec<Key>) -> Box<dyn EntryStream> {
        self.seen.lock().unwrap().fetched.push(keys.clone());
        let held = keys.into_iter().filter(|key| self.store.get(key).is_some()).collect();
        Box::new(Chunks(chunks_of(&self.store, held).into_iter()))
    }

    async fn announce(&self, announcement: Announcement) -> Result<Announcement, HandshakeError> {
        self.gate().await;
        if let Some(refusal) = self.refuses.lock().unwrap().clone() {
            return Err(refusal);
        }
        if announcement.cluster != self.cluster {
            let (ours, theirs) = (self.cluster.clone(), announcement.cluster);
            return Err(HandshakeError::WrongCluster { ours, theirs });
        }
        self.seen.lock().unwrap().announced.push(announcement);
        Ok(statement(&self.cluster, self.me.clone()))
    }

    async fn fence(&self, certification: Certification) -> Result<(), NotCertified> {
        self.gate().await;
        if certification.generation == 0 {
            return Err(NotCertified::LateEntry);
        }
        self.seen.lock().unwrap().fenced.push(certification);
        Ok(())
    }

    fn gossip(&self, packet: &[u8]) {
        self.seen.lock().unwrap().packets.push(packet.to_vec());
        if let Some(hears) = self.hears.get() {
            hears(packet);
        }
    }
}

/// An announcement from `sender` that lists one peer in each phase.
pub fn statement(cluster: &str, sender: NodeInfo) -> Announcement {
    Announcement {
        cluster: cluster.to_owned(),
        protocol: ProtocolRange::OURS,
        sender,
        nodes: [Phase::Joining, Phase::Joined, Phase::Left]
            .into_iter()
            .zip([70, 71, u64::MAX])
            .map(|(phase, id)| node_info(id, phase))
            .collect(),
        gc_watermark: Timestamp::from_nanos(1_234_567_890_123_456_789),
        version: "0.1.0-test".to_owned(),
        called: "node-1:1".to_owned(),
        is_complete: true,
        max_memory: 1 << 30,
        layout: LayoutId::default(),
    }
}

pub fn node_info(id: u64, phase: Phase) -> NodeInfo {
    NodeInfo {
        id: NodeId::new(id),
        generation: id % 1_000,
        phase,
        grpc_addr: format!("node-{id}:1"),
        http_addr: format!("[::1]:{}", id % 65_536),
    }
}

/// Splits the entries of `keys` into chunks of about 256 KiB or 100 entries, and marks completed buckets.
fn chunks_of(store: &Keyspace, keys: Vec<Key>) -> Vec<Result<EntryChunk, PeerError>> {
    let mut chunks = Vec::new();
    let (mut chunk, mut bytes) = (EntryChunk { entries: Vec::new(), complete_through: None }, 0);
    let mut keys = keys.into_iter().peekable();
    while let Some(key) = keys.next() {
        let bucket = Bucket::of(&key);
        if keys.peek().map(Bucket::of) != Some(bucket) {
            chunk.complete_through = Some(bucket);
        }
        for keyed in store.read(&key).into_keyed(&key) {
            bytes += keyed.payload_bytes();
            chunk.entries.push(keyed);
        }
        if bytes >= 256 * 1_024 || chunk.entries.len() >= 100 {
            let next = EntryChunk { entries: Vec::new(), complete_through: None };
            chunks.push(Ok(std::mem::replace(&mut chunk, next)));
            bytes = 0;
        }
    }
    chunk.complete_through = Some(Bucket::LAST);
    chunks.push(Ok(chunk));
    chunks
}

struct Chunks<T>(std::vec::IntoIter<Result<EntryChunk<T>, PeerError>>);

#[async_trait]
impl<T: Send + 'static> EntryStream<T> for Chunks<T> {
    async fn next(&mut self) -> Option<Result<EntryChunk<T>, PeerError>> {
        self.0.next()
    }
}
