//! Anti-entropy traffic: it is small when nodes are in sync, and proportional to the differences otherwise.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use lally::adapters::dash_store::DashStore;
use lally::adapters::memory::{
    ManualClock, MemoryLog, MemoryMetadata, MemoryNetwork, MemoryQuarantine, TrustingDetector,
};
use lally::adapters::raft::RaftConsensus;
use lally::app::Keyspace;
use lally::app::{Identity, Node, NodeParts, NodeSettings};
use lally::domain::{
    Bucket, BucketSet, ClockReading, Digest, DigestLevel, Entry, Key, KeyState, KeyedEntry,
    LocalData, NodeId, ReadTarget, Start, Summary, Timestamp, Value, Version,
};
use lally::ports::{
    Announcement, Certification, EntryChunk, EntryStream, LogRecord, OpLog, Packet, Peer, PeerCall,
    PeerError, PeerStats, PeerTransport, WriteReply,
};

use super::nodes::{EPOCH, eventually};

/// Calls and bytes by kind of call. Bytes are those of keys, values, versions, digests and bitmaps,
/// without what frames them on a wire.
type Counts = BTreeMap<&'static str, (u64, u64)>;

#[derive(Default)]
struct Traffic(Mutex<Counts>);

impl Traffic {
    fn count(&self, call: &'static str, bytes: usize) {
        let mut counts = self.0.lock().unwrap();
        let count = counts.entry(call).or_default();
        *count = (count.0 + 1, count.1 + bytes as u64);
    }

    fn take(&self) -> Counts {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

/// The approximate size of an entry on the wire, in bytes.
fn bytes(write: &KeyedEntry) -> usize {
    write.payload_bytes() + 16
}

/// A transport wrapper that counts calls and bytes.
struct Counted {
    inner: Arc<dyn PeerTransport>,
    traffic: Arc<Traffic>,
}

#[async_trait]
impl PeerTransport for Counted {
    async fn write(
        &self,
        peer: &Peer,
        write: KeyedEntry,
        call: PeerCall,
    ) -> Result<WriteReply, PeerError> {
        self.traffic.count("write", bytes(&write));
        self.inner.write(peer, write, call).await
    }

    async fn read(
        &self,
        peer: &Peer,
        target: ReadTarget,
        call: PeerCall,
    ) -> Result<KeyState, PeerError> {
        self.traffic.count("read", target.key().stored().len());
        self.inner.read(peer, target, call).await
    }

    fn send(&self, peers: &[Peer], packet: &Packet) -> Vec<NodeId> {
        if let lally::ports::Message::Commit(commit) = &packet.message {
            let bytes = commit.entries.iter().map(KeyedEntry::payload_bytes).sum();
            for _ in peers {
                self.traffic.count("write", bytes);
            }
        }
        self.inner.send(peers, packet)
    }

    fn is_unreachable(&self, peer: NodeId) -> bool {
        self.inner.is_unreachable(peer)
    }

    async fn announce(
        &self,
        addr: &str,
        announcement: Announcement,
        timeout: Duration,
    ) -> Result<Announcement, PeerError> {
        self.traffic.count("announce", 0);
        self.inner.announce(addr, announcement, timeout).await
    }

    fn gossip(&self, addr: &str, packet: Vec<u8>) {
        self.inner.gossip(addr, packet);
    }

    async fn digest(&self, peer: &Peer, timeout: Duration) -> Result<Digest, PeerError> {
        self.traffic.count("digest", 8);
        self.inner.digest(peer, timeout).await
    }

    async fn clocks(&self, peer: &Peer, timeout: Duration) -> Result<ClockReading, PeerError> {
        // Not about data.
        self.inner.clocks(peer, timeout).await
    }

    async fn level_digests(
        &self,
        peer: &Peer,
        level: DigestLevel,
        timeout: Duration,
    ) -> Result<Vec<u64>, PeerError> {
        self.traffic.count("level_digests", 8 * level.len());
        self.inner.level_digests(peer, level, timeout).await
    }

    async fn fence(
        &self,
        peer: &Peer,
        certification: Certification,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        self.traffic.count("fence", 24);
        self.inner.fence(peer, certification, timeout).await
    }

    async fn pull(
        &self,
        peer: &Peer,
        buckets: BucketSet,
    ) -> Result<Box<dyn EntryStream>, PeerError> {
        self.traffic.count("pull", BucketSet::BYTES);
        let (inner, traffic) = (self.inner.pull(peer, buckets).await?, Arc::clone(&self.traffic));
        Ok(Box::new(CountedStream { inner, traffic, call: "pulled", bytes }))
    }

    async fn summaries(
        &self,
        peer: &Peer,
        buckets: BucketSet,
    ) -> Result<Box<dyn EntryStream<Summary>>, PeerError> {
        self.traffic.count("summaries", BucketSet::BYTES);
        let inner = self.inner.summaries(peer, buckets).await?;
        let traffic = Arc::clone(&self.traffic);
        let bytes = |summary: &Summary| summary.key.as_bytes().len() + 24;
        Ok(Box::new(CountedStream { inner, traffic, call: "summed up", bytes }))
    }

    async fn fetch(&self, peer: &Peer, keys: Vec<Key>) -> Result<Box<dyn EntryStream>, PeerError> {
        self.traffic.count("fetch", keys.iter().map(|key| key.as_bytes().len()).sum());
        let (inner, traffic) = (self.inner.fetch(peer, keys).await?, Arc::clone(&self.traffic));
        Ok(Box::new(CountedStream { inner, traffic, call: "fetched", bytes }))
    }

    async fn push(
        &self,
        peer: &Peer,
        writes: Vec<KeyedEntry>,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        self.traffic.count("push", writes.iter().map(bytes).sum());
        self.inner.push(peer, writes, timeout).await
    }

    fn release(&self, peer: &Peer) {
        self.inner.release(peer);
    }

    fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        self.inner.round_trip(peer)
    }

    fn stats(&self, peer: NodeId) -> PeerStats {
        self.inner.stats(peer)
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}

struct CountedStream<T> {
    inner: Box<dyn EntryStream<T>>,
    traffic: Arc<Traffic>,
    /// The name under which chunks are counted. `bytes` gives the size of each item in a chunk.
    call: &'static str,
    bytes: fn(&T) -> usize,
}

#[async_trait]
impl<T: Send + 'static> EntryStream<T> for CountedStream<T> {
    async fn next(&mut self) -> Option<Result<EntryChunk<T>, PeerError>> {
        let chunk = self.inner.next().await;
        if let Some(Ok(chunk)) = &chunk {
            self.traffic.count(self.call, chunk.entries.iter().map(self.bytes).sum());
        }
        chunk
    }
}

/// Starts a node whose log holds these entries.
async fn start(
    network: &MemoryNetwork,
    traffic: &Arc<Traffic>,
    id: u64,
    entries: impl Iterator<Item = KeyedEntry>,
) -> (Node, Arc<Keyspace>) {
    let addr = format!("node-{id}:1");
    let log = MemoryLog::default();
    log.replay(Box::new(drop)).await.unwrap();
    log.append(&entries.map(LogRecord::Write).collect::<Vec<_>>()).await.unwrap();
    let metadata = Arc::new(MemoryMetadata::default());
    let identity = Identity::load(metadata.as_ref(), "lally", NodeId::new(id)).await.unwrap();
    let (kept, last_phase) = identity.claim(metadata.as_ref(), LocalData::All).await.unwrap();
    let mut settings = NodeSettings::new("lally", &addr, "none:1");
    if id > 1 {
        settings.seeds = vec!["node-1:1".into()];
    }
    let start = Start::decide(last_phase, LocalData::All, id > 1);
    let inner = network.transport(&addr, "lally");
    let parts = NodeParts {
        store: Arc::new(DashStore::new()),
        log: Arc::new(log.reopen()),
        transport: Arc::new(Counted { inner, traffic: Arc::clone(traffic) }),
        detector: Arc::new(TrustingDetector::new()),
        metadata,
        consensus: Arc::new(RaftConsensus::default()),
        quarantine: Arc::new(MemoryQuarantine::default()),
        clock: Arc::new(ManualClock::new(Timestamp::from_nanos(EPOCH))),
        hooks: Vec::new(),
    };
    let node = Node::new(parts, settings, &kept, start);
    node.replay().await.unwrap();
    network.attach(&addr, kept.id, "lally", node.replica_api());
    node.start();
    let store = Arc::clone(node.keyspace());
    (node, store)
}

fn entry(number: u64, age: u64) -> KeyedEntry {
    let version = Version::new(Timestamp::from_nanos(EPOCH - age), NodeId::new(9));
    let value = Value::new(format!("{number:0100}"));
    KeyedEntry::new(Key::new(format!("key-{number:012}")).unwrap(), Entry::live(version, value))
}

const HOUR: u64 = 3_600_000_000_000;

#[tokio::test(start_paused = true)]
async fn synced_nodes_exchange_only_one_digest_per_round() {
    let (network, traffic) = (MemoryNetwork::new(), Arc::new(Traffic::default()));
    let (one, first) = start(&network, &traffic, 1, (0..1_000).map(|i| entry(i, HOUR))).await;
    let (two, second) = start(&network, &traffic, 2, std::iter::empty()).await;
    eventually("both hold the same", || first.digest() == second.digest()).await;
    for node in [&one, &two] {
        let in_sync = || node.client_api().cluster().nodes.iter().all(|peer| peer.in_sync);
        eventually("both know it", || node.client_api().readiness().is_ok() && in_sync()).await;
    }
    tokio::time::sleep(Duration::from_mins(5)).await;
    traffic.take();
    let hour = Duration::from_hours(1);
    tokio::time::sleep(hour).await;
    let counts = traffic.take();
    let (rounds, _) = counts["digest"];
    // Each node begins one every 30 s on average.
    assert!((200..280).contains(&rounds), "{counts:?}");
    assert!(counts.keys().all(|call| ["digest", "announce"].contains(call)), "{counts:?}");
}

/// No data is missing, but every anti-entropy round scans the bucket until the recount fixes its digest. The
/// recount takes about an hour to visit all buckets.
#[tokio::test(start_paused = true)]
#[ignore = "simulates more than two hours; run by make verify PARTS=long"]
async fn wrong_digest_is_repaired_and_extra_traffic_stops() {
    let (network, traffic) = (MemoryNetwork::new(), Arc::new(Traffic::default()));
    let (one, first) = start(&network, &traffic, 1, (0..1_000).map(|i| entry(i, HOUR))).await;
    let (two, second) = start(&network, &traffic, 2, std::iter::empty()).await;
    let ready = || one.client_api().readiness().is_ok() && two.client_api().readiness().is_ok();
    eventually("both hold the same", || ready() && first.digest() == second.digest()).await;
    let right = first.digest();
    first.damage(Bucket::of(&entry(1, 0).key), 1);
    assert_ne!(first.digest(), right);
    tokio::time::sleep(Duration::from_mins(1)).await;
    traffic.take();
    tokio::time::sleep(Duration::from_mins(70)).await;
    assert!(traffic.take().contains_key("summaries"), "the damage cost nothing");
    assert_eq!((first.digest(), second.digest()), (right, right));
    let drift = |node: &Node| node.client_api().stats().digest_drift;
    assert_eq!((drift(&one), drift(&two)), (1, 0));
    tokio::time::sleep(Duration::from_mins(70)).await;
    let counts = traffic.take();
    assert!(counts.keys().all(|call| ["digest", "announce"].contains(call)), "{counts:?}");
    assert_eq!((drift(&one), drift(&two)), (1, 0));
}

/// Measures the traffic until two nodes converge. They have `keys` entries, of which the first `differing`
/// differ: on the second node, a third of those are newer, a third older and a third missing.
async fn exchanged(keys: u64, differing: u64, entry: fn(u64, u64) -> KeyedEntry) -> Counts {
    let (network, traffic) = (MemoryNetwork::new(), Arc::new(Traffic::default()));
    let began = std::time::Instant::now();
    let (_one, first) = start(&network, &traffic, 1, (0..keys).map(|i| entry(i, HOUR))).await;
    let theirs = (0..keys).filter_map(|i| match (i < differing, i % 3) {
        (false, _) => Some(entry(i, HOUR)),
        (true, 0) => Some(entry(i, HOUR - 1)),
        (true, 1) => Some(entry(i, HOUR + 1)),
        (true, _) => None,
    });
    let (two, second) = start(&network, &traffic, 2, theirs).await;
    let loaded = began.elapsed();
    let ready = || two.client_api().readiness().is_ok();
    eventually("both hold the same", || ready() && first.digest() == second.digest()).await;
    let counts = traffic.take();
    eprintln!(
        "{keys} keys, {differing} of them differ: {} bytes in {} calls, {:.1} s after \
         {:.1} s of loading: {counts:?}",
        sent(&counts),
        calls(&counts),
        began.elapsed().saturating_sub(loaded).as_secs_f64(),
        loaded.as_secs_f64(),
    );
    counts
}

fn sent(counts: &Counts) -> u64 {
    counts.values().map(|(_, bytes)| bytes).sum()
}

fn calls(counts: &Counts) -> u64 {
    let answers = ["pulled", "summed up", "fetched"];
    let called = counts.iter().filter(|(call, _)| !answers.contains(call));
    called.map(|(_, (calls, _))| calls).sum()
}

/// With `LALLY_TEST_KEYS=1000000` (`make verify PARTS=traffic SIZE=full`), this produces the figures in `docs/protocol.md`.
#[tokio::test(start_paused = true)]
async fn anti_entropy_traffic_scales_with_differences_not_data_size() {
    const DIFFERING: u64 = 100;
    let keys = std::env::var("LALLY_TEST_KEYS").map_or(20_000, |keys| keys.parse().unwrap());
    let counts = exchanged(keys, DIFFERING, entry).await;
    // The bound covers group digests, the bucket digests of differing groups, bitmaps, the summaries of differing
    // buckets, and the differing entries.
    let a_bucket = (keys / 65_536 + 2) * 40;
    let rounds = 3;
    let digests = rounds * 8 * 256 * (1 + DIFFERING);
    let bound = digests + rounds * 2 * 8_192 + DIFFERING * (a_bucket + 16 + 140);
    assert!(sent(&counts) <= bound, "{} > {bound}: {counts:?}", sent(&counts));
    assert!(calls(&counts) <= 20, "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn large_hash_tag_is_compared_only_near_differences() {
    let tagged = |number, age| {
        let KeyedEntry { key, entry } = entry(number, age);
        KeyedEntry::new(Key::new(format!("{{tag}}{key}")).unwrap(), entry)
    };
    let counts = exchanged(17_000, 30, tagged).await;
    // All summaries of the 16 buckets would take 700 KB.
    assert!(sent(&counts) < 160_000, "{counts:?}");
}

/// Of the values in a bucket, about fifteen here, only the one that differs travels.
#[tokio::test(start_paused = true)]
#[ignore = "writes many large values; run by make verify PARTS=long"]
async fn identical_large_values_are_not_transferred() {
    const KEYS: u64 = 10_000;
    const DIFFERING: u64 = 20;
    const VALUE: u64 = 16 * 1_024;
    /// One value for all: the fingerprints differ by their keys.
    static LARGE: LazyLock<Value> =
        LazyLock::new(|| Value::new("v".repeat(usize::try_from(VALUE).unwrap())));
    /// Numbers of keys that fall into one in a hundred buckets.
    static CROWDED: LazyLock<Vec<u64>> = LazyLock::new(|| {
        let crowded = |number: &u64| Bucket::of(&entry(*number, 0).key).index().is_multiple_of(100);
        (0..).filter(crowded).take(usize::try_from(KEYS).unwrap()).collect()
    });
    let large = |number: u64, age: u64| {
        let small = entry(CROWDED[usize::try_from(number).unwrap()], age);
        KeyedEntry::new(small.key, Entry::live(small.entry.version, LARGE.clone()))
    };
    let counts = exchanged(KEYS, DIFFERING, large).await;
    let moved = ["pulled", "fetched", "push"].iter().filter_map(|call| counts.get(call));
    let values: u64 = moved.map(|(_, bytes)| bytes).sum();
    assert!((DIFFERING * VALUE..=DIFFERING * (VALUE + 40)).contains(&values), "{counts:?}");
    let rest = sent(&counts) - values;
    let digests = 3 * 8 * 256 * (1 + DIFFERING);
    let summaries = DIFFERING * 40 * 2 * KEYS / 655;
    assert!(rest <= digests + 3 * 2 * 8_192 + summaries + DIFFERING * 16, "{counts:?}");
}
