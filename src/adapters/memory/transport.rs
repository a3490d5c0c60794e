//! `MemoryNetwork`: a network between nodes of one process.
//!
//! Calls are function calls. Faults can be simulated: a node that is cut off, where calls hang until their timeout,
//! as with an unplugged cable; a node that is gone, where calls fail at once, as with a closed port; and slow streams
//! of entries. Faults also affect streams that have already begun.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use lally_domain::{
    BucketSet, ClockReading, Digest, DigestLevel, Key, KeyState, KeyedEntry, NodeId, ReadTarget,
    Summary,
};
use lally_ports::{
    Announcement, ApplyContext, ApplyError, Caller, Certification, EntryChunk, EntryStream,
    HandshakeError, Origin, Packet, Peer, PeerCall, PeerError, PeerStats, PeerTransport,
    ReplicaApi, WriteReply,
};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The timeout for the beginning of a stream.
const PULL_TIMEOUT: Duration = Duration::from_secs(2);

/// How many packets may be in flight from one node to another.
const MAX_PACKETS: usize = 65_536;

/// The nodes of one process, by address. All clones are the same network.
#[derive(Clone, Default)]
pub struct MemoryNetwork(Arc<Mutex<Topology>>);

#[derive(Default)]
struct Topology {
    nodes: BTreeMap<String, Attached>,
    /// The addresses that each name resolves to.
    names: BTreeMap<String, Vec<String>>,
    cut_off: BTreeSet<String>,
    /// The delay of each chunk of a stream.
    chunk_time: Duration,
    /// The delay of each call.
    latency: Duration,
    /// How many of the next replies to a GC watermark proposal are dropped.
    lost_fences: usize,
}

#[derive(Clone)]
struct Attached {
    id: NodeId,
    cluster: String,
    replica: Arc<dyn ReplicaApi>,
}

impl MemoryNetwork {
    /// A network without nodes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes a node reachable at this address.
    pub fn attach(&self, addr: &str, id: NodeId, cluster: &str, replica: Arc<dyn ReplicaApi>) {
        let node = Attached { id, cluster: cluster.to_owned(), replica };
        self.0.lock().nodes.insert(addr.to_owned(), node);
    }

    /// Stops listening at this address. Calls to it fail at once.
    pub fn detach(&self, addr: &str) {
        let (gone, others) = {
            let mut topology = self.0.lock();
            (topology.nodes.remove(addr), topology.nodes.values().cloned().collect::<Vec<_>>())
        };
        if let Some(gone) = gone {
            for other in &others {
                other.replica.closed(gone.id);
            }
        }
    }

    /// Makes a name resolve to these addresses.
    pub fn name(&self, name: &str, addrs: &[&str]) {
        let addrs = addrs.iter().map(ToString::to_string).collect();
        self.0.lock().names.insert(name.to_owned(), addrs);
    }

    /// Makes all calls to and from this address hang.
    pub fn cut_off(&self, addr: &str) {
        self.0.lock().cut_off.insert(addr.to_owned());
    }

    /// Ends all [cut-offs](Self::cut_off).
    pub fn heal(&self) {
        self.0.lock().cut_off.clear();
    }

    /// Delays each chunk of a stream of entries.
    pub fn slow_streams(&self, chunk_time: Duration) {
        self.0.lock().chunk_time = chunk_time;
    }

    /// Delays each call.
    pub fn slow_calls(&self, latency: Duration) {
        self.0.lock().latency = latency;
    }

    /// Drops the replies to the next `count` GC watermark proposals. The proposals still take effect.
    pub fn lose_fence_answers(&self, count: usize) {
        self.0.lock().lost_fences = count;
    }

    /// The network as seen by the node at this address, in the cluster with this name.
    pub fn transport(&self, addr: &str, cluster: &str) -> Arc<dyn PeerTransport> {
        let (from, cluster) = (addr.to_owned(), cluster.to_owned());
        Arc::new(MemoryTransport { network: self.clone(), from, cluster, packets: Arc::default() })
    }
}

/// The network as seen by one node.
#[derive(Clone)]
struct MemoryTransport {
    network: MemoryNetwork,
    from: String,
    cluster: String,
    /// The packets in flight to each address. An entry exists while a task delivers them.
    packets: Arc<Mutex<BTreeMap<String, VecDeque<InFlight>>>>,
}

/// A packet in flight.
struct InFlight {
    receiver: NodeId,
    packet: Packet,
    /// When it arrives.
    due: Instant,
}

impl MemoryTransport {
    /// The node at an address. Times out if the connection is cut off.
    async fn reach(&self, addr: &str, timeout: Duration) -> Result<Attached, PeerError> {
        if self.is_cut(addr) {
            tokio::time::sleep(timeout).await;
            return Err(PeerError::TimedOut);
        }
        let latency = self.network.0.lock().latency;
        if !latency.is_zero() {
            tokio::time::sleep(latency).await;
        }
        let node = self.network.0.lock().nodes.get(addr).cloned();
        node.ok_or_else(|| PeerError::Unreachable(format!("nothing listens at {addr}")))
    }

    /// Connects to a peer. Fails if the node at its address has another id or belongs to another cluster.
    async fn reach_peer(
        &self,
        peer: &Peer,
        timeout: Duration,
    ) -> Result<Arc<dyn ReplicaApi>, PeerError> {
        let node = self.reach(&peer.addr, timeout).await?;
        if node.cluster != self.cluster {
            let (ours, theirs) = (node.cluster, self.cluster.clone());
            return Err(HandshakeError::WrongCluster { ours, theirs }.into());
        }
        if node.id != peer.id {
            return Err(HandshakeError::WrongNode { expected: peer.id, found: node.id }.into());
        }
        Ok(node.replica)
    }

    /// Identifies this node as the caller. The id is only set if this node is attached to the network.
    fn caller(&self) -> Caller {
        let node = self.network.0.lock().nodes.get(&self.from).map(|node| node.id);
        Caller { node, ..Caller::default() }
    }

    /// Starts a stream from another node.
    fn stream<T: Send + 'static>(
        &self,
        peer: &Peer,
        replica: Arc<dyn ReplicaApi>,
        entries: Entries<T>,
    ) -> Box<dyn EntryStream<T>> {
        Box::new(Pulled { way: self.clone(), addr: peer.addr.clone(), replica, entries })
    }

    /// Delivers the packets to an address in order, until there are none.
    async fn deliver(self, addr: String) {
        loop {
            let InFlight { receiver: id, packet, due } = {
                let mut all = self.packets.lock();
                let Some(next) = all.get_mut(&addr).and_then(VecDeque::pop_front) else {
                    all.remove(&addr);
                    return;
                };
                next
            };
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            let node = self.network.0.lock().nodes.get(&addr).cloned();
            if let Some(node) =
                node.filter(|it| it.id == id && it.cluster == self.cluster && !self.is_cut(&addr))
            {
                node.replica.receive(packet);
            }
        }
    }

    fn is_cut(&self, addr: &str) -> bool {
        let topology = self.network.0.lock();
        [addr, &self.from].iter().any(|end| topology.cut_off.contains(*end))
    }
}

#[async_trait]
impl PeerTransport for MemoryTransport {
    async fn write(
        &self,
        peer: &Peer,
        write: KeyedEntry,
        call: PeerCall,
    ) -> Result<WriteReply, PeerError> {
        let replica = self.reach_peer(peer, call.timeout).await?;
        let traces = call.trace.map(|trace| (0, trace)).into_iter().collect();
        let asked =
            ApplyContext { origin: Origin::Replica, caller: self.caller(), traces, term: None };
        let replies = apply(replica, vec![write], asked, call.timeout).await?;
        let reply = replies.into_iter().next().map(|reply| reply.map_err(rejected));
        let reply = reply.unwrap_or(Err(PeerError::TimedOut));
        if self.is_cut(&peer.addr) { Err(PeerError::TimedOut) } else { reply }
    }

    async fn read(
        &self,
        peer: &Peer,
        target: ReadTarget,
        call: PeerCall,
    ) -> Result<KeyState, PeerError> {
        let replica = self.reach_peer(peer, call.timeout).await?;
        let copy = replica.read(&target, Caller { epoch: call.epoch, ..self.caller() }, call.trace);
        copy.map_err(|refused| PeerError::Rejected(refused.to_string()))
    }

    fn send(&self, peers: &[Peer], packet: &Packet) -> Vec<NodeId> {
        let due = Instant::now() + self.network.0.lock().latency;
        let (mut all, mut full) = (self.packets.lock(), Vec::new());
        for peer in peers {
            let queue = all.entry(peer.addr.clone()).or_insert_with(|| {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "belongs to the network, not to a node"
                )]
                tokio::spawn(self.clone().deliver(peer.addr.clone()));
                VecDeque::new()
            });
            if queue.len() < MAX_PACKETS {
                queue.push_back(InFlight { receiver: peer.id, packet: packet.clone(), due });
            } else {
                full.push(peer.id);
            }
        }
        full
    }

    fn is_unreachable(&self, peer: NodeId) -> bool {
        self.network.0.lock().nodes.values().all(|node| node.id != peer)
    }

    async fn resolve(&self, addr: &str) -> Vec<String> {
        let addrs = self.network.0.lock().names.get(addr).cloned();
        addrs.unwrap_or_else(|| vec![addr.to_owned()])
    }

    async fn announce(
        &self,
        addr: &str,
        announcement: Announcement,
        timeout: Duration,
    ) -> Result<Announcement, PeerError> {
        let replica = self.reach(addr, timeout).await?.replica;
        let call = async move { replica.announce(announcement).await };
        Ok(serve(call, timeout).await??)
    }

    fn gossip(&self, addr: &str, packet: Vec<u8>) {
        if !self.is_cut(addr) {
            let node = self.network.0.lock().nodes.get(addr).cloned();
            if let Some(node) = node.filter(|node| node.cluster == self.cluster) {
                node.replica.gossip(&packet);
            }
        }
    }

    async fn digest(&self, peer: &Peer, timeout: Duration) -> Result<Digest, PeerError> {
        Ok(self.reach_peer(peer, timeout).await?.digest())
    }

    async fn clocks(&self, peer: &Peer, timeout: Duration) -> Result<ClockReading, PeerError> {
        Ok(self.reach_peer(peer, timeout).await?.clocks())
    }

    async fn level_digests(
        &self,
        peer: &Peer,
        level: DigestLevel,
        timeout: Duration,
    ) -> Result<Vec<u64>, PeerError> {
        Ok(self.reach_peer(peer, timeout).await?.level_digests(&level))
    }

    async fn pull(
        &self,
        peer: &Peer,
        buckets: BucketSet,
    ) -> Result<Box<dyn EntryStream>, PeerError> {
        let replica = self.reach_peer(peer, PULL_TIMEOUT).await?;
        let donor = Arc::clone(&replica);
        let beginning = async move { donor.pull(buckets).await };
        Ok(self.stream(peer, replica, Entries::Begin(Box::pin(beginning))))
    }

    async fn summaries(
        &self,
        peer: &Peer,
        buckets: BucketSet,
    ) -> Result<Box<dyn EntryStream<Summary>>, PeerError> {
        let replica = self.reach_peer(peer, PULL_TIMEOUT).await?;
        let donor = Arc::clone(&replica);
        let beginning = async move { donor.summaries(buckets).await };
        Ok(self.stream(peer, replica, Entries::Begin(Box::pin(beginning))))
    }

    async fn fetch(&self, peer: &Peer, keys: Vec<Key>) -> Result<Box<dyn EntryStream>, PeerError> {
        let replica = self.reach_peer(peer, PULL_TIMEOUT).await?;
        let entries = replica.fetch(keys);
        Ok(self.stream(peer, replica, Entries::Streaming(entries)))
    }

    async fn push(
        &self,
        peer: &Peer,
        writes: Vec<KeyedEntry>,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        let replica = self.reach_peer(peer, timeout).await?;
        let replies = apply(replica, writes, Origin::Sync.into(), timeout).await?;
        let failed = replies.into_iter().filter_map(Result::err);
        let mut failed = failed.filter(|error| !matches!(error, ApplyError::ClockDrift(_)));
        failed.next().map_or(Ok(()), |error| Err(PeerError::of_push(&error)))
    }

    async fn fence(
        &self,
        peer: &Peer,
        certification: Certification,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        let replica = self.reach_peer(peer, timeout).await?;
        let certified = serve(async move { replica.fence(certification).await }, timeout).await?;
        let lost = &mut self.network.0.lock().lost_fences;
        if let Some(left) = lost.checked_sub(1) {
            *lost = left;
            return Err(PeerError::TimedOut);
        }
        certified.map_err(|refused| PeerError::Rejected(refused.to_string()))
    }

    fn round_trip(&self, _peer: NodeId) -> Option<Duration> {
        None
    }

    fn stats(&self, _peer: NodeId) -> PeerStats {
        PeerStats::default()
    }

    fn release(&self, _peer: &Peer) {}

    async fn close(&self) {}
}

/// A stream of entries from another node.
struct Pulled<T> {
    way: MemoryTransport,
    addr: String,
    /// The sending node. If it restarts at the same address, the stream does not continue.
    replica: Arc<dyn ReplicaApi>,
    entries: Entries<T>,
}

/// The state of a stream of entries. The sending node searches for its entries before it sends the first one.
enum Entries<T> {
    Begin(BoxFuture<'static, Box<dyn EntryStream<T>>>),
    Streaming(Box<dyn EntryStream<T>>),
    End,
}

#[async_trait]
impl<T: Send + 'static> EntryStream<T> for Pulled<T> {
    async fn next(&mut self) -> Option<Result<EntryChunk<T>, PeerError>> {
        if let Entries::Begin(beginning) = &mut self.entries {
            let entries = beginning.as_mut().await;
            self.entries = Entries::Streaming(entries);
        }
        let Entries::Streaming(entries) = &mut self.entries else { return None };
        let chunk_time = self.way.network.0.lock().chunk_time;
        if chunk_time > Duration::ZERO {
            tokio::time::sleep(chunk_time).await;
        }
        if self.way.is_cut(&self.addr) {
            std::future::pending::<()>().await;
        }
        let at_the_end = self.way.network.0.lock().nodes.get(&self.addr).cloned();
        if !at_the_end.is_some_and(|node| Arc::ptr_eq(&node.replica, &self.replica)) {
            self.entries = Entries::End;
            return Some(Err(PeerError::TimedOut));
        }
        entries.next().await
    }
}

async fn apply(
    replica: Arc<dyn ReplicaApi>,
    writes: Vec<KeyedEntry>,
    asked: ApplyContext,
    timeout: Duration,
) -> Result<Vec<Result<WriteReply, ApplyError>>, PeerError> {
    serve(async move { replica.apply(writes, asked).await }, timeout).await
}

/// Runs a call in a separate task, because a replica must not be interrupted. The caller waits only until the
/// timeout.
async fn serve<T: Send + 'static>(
    call: impl Future<Output = T> + Send + 'static,
    timeout: Duration,
) -> Result<T, PeerError> {
    #[expect(clippy::disallowed_methods, reason = "belongs to the peer, not to the calling node")]
    let serving = tokio::spawn(call);
    match tokio::time::timeout(timeout, serving).await {
        Ok(Ok(served)) => Ok(served),
        Ok(Err(_)) | Err(_) => Err(PeerError::TimedOut),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "handed to map_err")]
fn rejected(error: ApplyError) -> PeerError {
    PeerError::Rejected(error.to_string())
}
