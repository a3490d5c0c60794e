//! `GrpcPeers`: calls other nodes over gRPC.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use bytes::Bytes;
use lally_domain::{
    BucketSet, ClockReading, Digest, DigestLevel, Key, KeyState, KeyedEntry, NodeId, ReadTarget,
    Summary,
};
use lally_ports::{
    Announcement, Certification, Channel, EntryStream, Holdings, Message, Packet, Peer, PeerCall,
    PeerError, PeerStats, PeerTransport, WriteReply,
};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rapidhash::fast::RandomState;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tonic::Status;
use tonic::transport::Channel as Connection;

use crate::messages::convert::{
    announcement_from_wire, announcement_to_wire, certification_to_wire, clocks_from_wire,
    digests_from_wire, keyed_to_wire, keys_to_wire, level_to_wire, reply_from_wire,
};
use crate::messages::convert_packets::encode_packet;
use crate::messages::convert_reads::{copy_from_wire, target_to_wire};
use crate::messages::fragments::{BATCH_BYTES, pack, split};
use crate::messages::handshake::{Handshake, error};
use crate::messages::node_lists::NodeLists;
use crate::messages::wire::{DigestReply, DigestRequest, GossipPacket, PullRequest, request};

use super::chunk_stream::ChunkStream;
use super::dial::{Dial, client};
use super::gossip::{GOSSIP_QUEUE, send_gossip};
use super::links::Links;
use super::options::GrpcOptions;
use super::packet_link::PacketLink;

/// How long to wait for a pull to start.
const PULL_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between idle checks. Data connections to a peer are closed if unused since the previous check.
const IDLE_AFTER: Duration = Duration::from_secs(150);

/// The connections to all peers.
pub struct GrpcPeers {
    handshake: Handshake,
    dial: Dial,
    /// The links to each peer. Read for every call, and replaced when a peer appears or changes its address.
    links: ArcSwap<HashMap<NodeId, Arc<Links>, RandomState>>,
    /// The channels of packets, each with the address of its peer.
    channels: Mutex<BTreeMap<(NodeId, Channel), (String, PacketLink)>>,
    pool: Mutex<ChannelPool>,
    /// How much data each peer holds, according to its last report.
    holdings: Mutex<HashMap<NodeId, Holdings>>,
    lists: NodeLists,
    /// The call statistics of links that were closed as idle.
    earlier_stats: Mutex<HashMap<NodeId, PeerStats>>,
    /// Calls in progress.
    calls: TaskTracker,
    tasks: TaskTracker,
    stop: CancellationToken,
}

struct ChannelPool {
    by_addr: HashMap<String, AddressChannels>,
    random: StdRng,
}

/// The connections to one address, except those of links. Each one connects on first use, and reconnects if it
/// breaks.
#[derive(Clone)]
struct AddressChannels {
    control: Connection,
    bulk: Connection,
    gossip: mpsc::Sender<GossipPacket>,
    /// The hash of the membership list in the last reply from this address.
    list: u64,
    /// When idle connections were last closed.
    last_idle_check: Instant,
}

impl GrpcPeers {
    /// Creates a transport without connections.
    pub fn new(options: GrpcOptions) -> Arc<Self> {
        let random = StdRng::seed_from_u64(options.random_seed);
        Arc::new(Self {
            handshake: Handshake { cluster: options.cluster, me: options.me },
            dial: options.dial,
            links: ArcSwap::default(),
            channels: Mutex::default(),
            pool: Mutex::new(ChannelPool { by_addr: HashMap::new(), random }),
            holdings: Mutex::default(),
            lists: NodeLists::default(),
            earlier_stats: Mutex::default(),
            calls: TaskTracker::new(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        })
    }

    /// Counts a call until the token is dropped. Fails if this node is stopping.
    fn begin(&self) -> Result<TaskTrackerToken, PeerError> {
        // The order matters: if `close` does not see the token, the call must not begin.
        let call = self.calls.token();
        if self.calls.is_closed() { Err(stopping()) } else { Ok(call) }
    }

    fn links(&self, peer: &Peer) -> Result<Arc<Links>, PeerError> {
        let links = match self.links.load().get(&peer.id) {
            Some(links) if links.connects_to(peer) => Arc::clone(links),
            _ => self.open_links(peer)?,
        };
        links.note_use();
        Ok(links)
    }

    /// Opens links to a peer that appeared, moved, or has not been called for a long time.
    fn open_links(&self, peer: &Peer) -> Result<Arc<Links>, PeerError> {
        let channel = self.dial.channel(&peer.addr)?;
        let mut pool = self.pool.lock();
        let open = self.links.load();
        if let Some(links) = open.get(&peer.id).filter(|links| links.connects_to(peer)) {
            return Ok(Arc::clone(links));
        }
        let (links, tasks) = Links::new(peer, &channel, &self.handshake, &mut pool.random);
        for task in tasks {
            self.spawn(task);
        }
        let links = Arc::new(links);
        let mut all = HashMap::clone(&open);
        // Links that this replaces end when their last caller drops them.
        all.insert(peer.id, Arc::clone(&links));
        self.links.store(Arc::new(all));
        drop(pool);
        Ok(links)
    }

    fn place(&self, addr: &str) -> Result<AddressChannels, PeerError> {
        if self.calls.is_closed() {
            return Err(stopping());
        }
        let mut pool = self.pool.lock();
        if let Some(place) = pool.by_addr.get(addr) {
            return Ok(place.clone());
        }
        let (gossip, packets) = mpsc::channel(GOSSIP_QUEUE);
        let (control, bulk) = (self.dial.channel(addr)?, self.dial.channel(addr)?);
        self.spawn(send_gossip(control.clone(), self.handshake.clone(), packets));
        let place =
            AddressChannels { control, bulk, gossip, list: 0, last_idle_check: Instant::now() };
        pool.by_addr.insert(addr.to_owned(), place.clone());
        drop(pool);
        Ok(place)
    }

    /// Queues a packet, on a new link if the peer has appeared or moved. Returns whether there was room.
    fn send_to(
        &self,
        peer: &Peer,
        channel: Channel,
        packet: Bytes,
        is_commit: bool,
    ) -> Result<bool, PeerError> {
        let mut channels = self.channels.lock();
        if let Some((_, link)) = channels
            .get(&(peer.id, channel))
            .filter(|(addr, link)| *addr == peer.addr && !link.has_ended())
        {
            return Ok(link.send(packet, is_commit));
        }
        let _call = self.begin()?;
        if channels.get(&(peer.id, channel)).is_some_and(|(_, link)| link.has_ended())
            && channel == Channel::Control
        {
            self.drop_channels(&peer.addr);
        }
        let connection = if channel == Channel::Control {
            self.place(&peer.addr)?.control
        } else {
            self.links(peer)?.channel.clone()
        };
        let (link, work) = PacketLink::new(peer.id, connection, self.handshake.clone());
        // It ends by itself, after its last packets.
        self.tasks.spawn(work);
        let is_queued = link.send(packet, is_commit);
        channels.insert((peer.id, channel), (peer.addr.clone(), link));
        Ok(is_queued)
    }

    /// Reconnects to a peer without further delay, because it has just replied at `addr`.
    fn reconnect_now(&self, peer: NodeId, addr: &str) {
        let mut channels = self.channels.lock();
        // A channel to its former address would make it look unreachable.
        channels.retain(|(id, _), (known, _)| *id != peer || known == addr);
        channels.range(channels_of(peer)).for_each(|(_, (_, link))| link.reconnect_now());
        if let Some(links) = self.links.load().get(&peer) {
            links.reconnect_now();
        }
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            stop.run_until_cancelled_owned(work).await;
        });
    }

    async fn digest_reply(&self, peer: &Peer, timeout: Duration) -> Result<DigestReply, PeerError> {
        let _call = self.begin()?;
        let mut client = client(self.place(&peer.addr)?.control);
        let request = self.handshake.request(DigestRequest {}, Some(peer.id));
        let reply = self.within(&peer.addr, timeout, client.digest(request)).await?;
        let held = Holdings { keys: reply.keys, memory_bytes: reply.memory_bytes };
        self.holdings.lock().insert(peer.id, held);
        self.reconnect_now(peer.id, &peer.addr);
        self.close_idle(peer);
        Ok(reply)
    }

    /// Closes the idle connections to a peer, except the control connection. The next call opens them again.
    fn close_idle(&self, peer: &Peer) {
        let (mut channels, mut pool) = (self.channels.lock(), self.pool.lock());
        let Some(place) = pool
            .by_addr
            .get_mut(&peer.addr)
            .filter(|it| it.last_idle_check.elapsed() >= IDLE_AFTER)
        else {
            return;
        };
        place.last_idle_check = Instant::now();
        // The old one stays open as long as a call uses it.
        if let Ok(bulk) = self.dial.channel(&peer.addr) {
            place.bulk = bulk;
        }
        let mut links = HashMap::clone(&self.links.load());
        let Some(own) = links.remove(&peer.id) else { return };
        let data_channels = (peer.id, Channel::Reads)..=(peer.id, Channel::Writes);
        if !channels
            .range(data_channels.clone())
            .fold(own.take_use(), |any, (_, (_, link))| any | link.take_use())
        {
            channels.retain(|channel, _| !data_channels.contains(channel));
            self.links.store(Arc::new(links));
            let mut earlier = self.earlier_stats.lock();
            let earlier = earlier.entry(peer.id).or_default();
            *earlier = earlier.and(&own.stats());
        }
    }

    /// Waits for the response to a call to this address.
    async fn within<T>(
        &self,
        addr: &str,
        timeout: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, PeerError> {
        let status = match tokio::time::timeout(timeout, call).await {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            Ok(Err(status)) => status,
            Err(_) => return Err(PeerError::TimedOut),
        };
        let error = error(&status);
        if let PeerError::Refused(_) = error {
            self.drop_channels(addr);
        }
        Err(error)
    }

    /// Closes the connections to this address, because they lead to another node. Perhaps a DNS entry is outdated.
    /// The next call opens new ones, which resolve the name again.
    fn drop_channels(&self, addr: &str) {
        self.pool.lock().by_addr.remove(addr);
    }
}

#[async_trait]
impl PeerTransport for GrpcPeers {
    async fn write(
        &self,
        peer: &Peer,
        write: KeyedEntry,
        call: PeerCall,
    ) -> Result<WriteReply, PeerError> {
        let _call = self.begin()?;
        let links = self.links(peer)?;
        let reply = links.writes.call(request::Kind::Write(keyed_to_wire(&write)), call);
        links.writes.counted(reply.await.and_then(reply_from_wire))
    }

    fn send(&self, peers: &[Peer], packet: &Packet) -> Vec<NodeId> {
        let (bytes, is_commit) = (
            encode_packet(packet),
            matches!(packet.message, Message::Commit(_) | Message::Deliver(..)),
        );
        // The peer would close the stream, with the packets of all other clients.
        let fits = bytes.len() <= Packet::MAX_BYTES + (BATCH_BYTES >> 1);
        let is_refused = |peer: &&Peer| {
            !fits || self.send_to(peer, packet.channel, bytes.clone(), is_commit) != Ok(true)
        };
        peers.iter().filter(is_refused).map(|peer| peer.id).collect()
    }

    fn is_unreachable(&self, peer: NodeId) -> bool {
        self.channels
            .lock()
            .get(&(peer, Channel::Writes))
            .is_some_and(|(_, link)| link.is_down() && !link.has_ended())
    }

    async fn read(
        &self,
        peer: &Peer,
        target: ReadTarget,
        call: PeerCall,
    ) -> Result<KeyState, PeerError> {
        let _call = self.begin()?;
        let links = self.links(peer)?;
        let reply =
            links.reads.call(request::Kind::Read(target_to_wire(&target, call.epoch)), call);
        links.reads.counted(reply.await.and_then(copy_from_wire))
    }

    async fn resolve(&self, addr: &str) -> Vec<String> {
        self.dial.resolve(addr).await
    }

    async fn announce(
        &self,
        addr: &str,
        announcement: Announcement,
        timeout: Duration,
    ) -> Result<Announcement, PeerError> {
        let _call = self.begin()?;
        let (open, base) =
            self.pool.lock().by_addr.get(addr).map(|it| (it.control.clone(), it.list)).unzip();
        // The node there may not belong to the cluster, so this connection is not kept.
        let channel = open.map_or_else(|| self.dial.channel(addr), Ok)?;
        let mut client = client(channel);
        let ours = announcement_to_wire(&announcement);
        let short = self.lists.shorten(ours.clone(), base.unwrap_or_default());
        let call = async {
            match client.announce(self.handshake.request(short, None)).await {
                Err(status) if status.code() == tonic::Code::NotFound => {
                    client.announce(self.handshake.request(ours.clone(), None)).await
                }
                answered => answered,
            }
        };
        let theirs = self.within(addr, timeout, call).await?;
        // Our list is the base of the reply.
        self.lists.remember(&ours);
        let theirs = self
            .lists
            .complete(theirs)
            .ok_or_else(|| PeerError::Protocol("unknown base".into()))?;
        let list = self.lists.remember(&theirs);
        if let Some(place) = self.pool.lock().by_addr.get_mut(addr) {
            place.list = list;
        }
        let theirs = announcement_from_wire(theirs)?;
        if theirs.sender.grpc_addr != addr {
            self.drop_channels(addr);
        }
        self.reconnect_now(theirs.sender.id, &theirs.sender.grpc_addr);
        Ok(theirs)
    }

    fn gossip(&self, addr: &str, packet: Vec<u8>) {
        if let Ok(place) = self.place(addr) {
            // If the queue is full, the packet is dropped. The detector can handle that, and old packets have little
            // value.
            place.gossip.try_send(GossipPacket { packet: packet.into() }).ok();
        }
    }

    async fn digest(&self, peer: &Peer, timeout: Duration) -> Result<Digest, PeerError> {
        Ok(Digest::from_u64(self.digest_reply(peer, timeout).await?.digest))
    }

    async fn clocks(&self, peer: &Peer, timeout: Duration) -> Result<ClockReading, PeerError> {
        Ok(clocks_from_wire(self.digest_reply(peer, timeout).await?.clocks)?)
    }

    async fn level_digests(
        &self,
        peer: &Peer,
        level: DigestLevel,
        timeout: Duration,
    ) -> Result<Vec<u64>, PeerError> {
        if level.is_empty() {
            return Ok(Vec::new());
        }
        let _call = self.begin()?;
        let mut client = client(self.place(&peer.addr)?.bulk);
        let request = level_to_wire(&level);
        let request = self.handshake.request(request, Some(peer.id));
        let reply = self.within(&peer.addr, timeout, client.level_digests(request)).await?;
        Ok(digests_from_wire(reply.digests, &level)?)
    }

    async fn pull(
        &self,
        peer: &Peer,
        buckets: BucketSet,
    ) -> Result<Box<dyn EntryStream>, PeerError> {
        let _call = self.begin()?;
        let mut client = client(self.place(&peer.addr)?.bulk);
        let request = PullRequest { buckets: buckets.to_bytes().into() };
        let request = self.handshake.request(request, Some(peer.id));
        let messages = self.within(&peer.addr, PULL_TIMEOUT, client.pull(request)).await?;
        Ok(Box::new(ChunkStream::entries(messages)))
    }

    async fn summaries(
        &self,
        peer: &Peer,
        buckets: BucketSet,
    ) -> Result<Box<dyn EntryStream<Summary>>, PeerError> {
        let _call = self.begin()?;
        let mut client = client(self.place(&peer.addr)?.bulk);
        let request = PullRequest { buckets: buckets.to_bytes().into() };
        let request = self.handshake.request(request, Some(peer.id));
        let messages = self.within(&peer.addr, PULL_TIMEOUT, client.summaries(request)).await?;
        Ok(Box::new(ChunkStream::summaries(messages)))
    }

    async fn fetch(&self, peer: &Peer, keys: Vec<Key>) -> Result<Box<dyn EntryStream>, PeerError> {
        let _call = self.begin()?;
        let mut client = client(self.place(&peer.addr)?.bulk);
        let request =
            self.handshake.request(tokio_stream::iter(split(keys_to_wire(&keys))), Some(peer.id));
        let messages = self.within(&peer.addr, PULL_TIMEOUT, client.fetch(request)).await?;
        Ok(Box::new(ChunkStream::entries(messages)))
    }

    async fn push(
        &self,
        peer: &Peer,
        writes: Vec<KeyedEntry>,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        let _call = self.begin()?;
        let mut client = client(self.place(&peer.addr)?.bulk);
        let parts = pack(writes.iter().map(keyed_to_wire));
        let request = self.handshake.request(tokio_stream::iter(parts), Some(peer.id));
        self.within(&peer.addr, timeout, client.push(request)).await.map(|_| ())
    }

    async fn fence(
        &self,
        peer: &Peer,
        certification: Certification,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        let _call = self.begin()?;
        let mut client = client(self.place(&peer.addr)?.control);
        let request = certification_to_wire(certification);
        let request = self.handshake.request(request, Some(peer.id));
        self.within(&peer.addr, timeout, client.fence(request)).await.map(|_| ())
    }

    fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        self.links.load().get(&peer)?.round_trip()
    }

    fn stats(&self, peer: NodeId) -> PeerStats {
        let links = self.links.load();
        let stats = links.get(&peer).map(|links| links.stats()).unwrap_or_default();
        let stats = self.earlier_stats.lock().get(&peer).map_or(stats, |it| stats.and(it));
        let packets: u64 =
            self.channels.lock().range(channels_of(peer)).map(|(_, (_, link))| link.queued()).sum();
        PeerStats {
            holdings: self.holdings.lock().get(&peer).copied(),
            queued: stats.queued + packets,
            ..stats
        }
    }

    fn release(&self, peer: &Peer) {
        self.channels.lock().retain(|(id, _), _| *id != peer.id);
        let mut pool = self.pool.lock();
        let mut links = HashMap::clone(&self.links.load());
        // The tasks end when the last caller drops the links.
        links.remove(&peer.id);
        self.holdings.lock().remove(&peer.id);
        self.earlier_stats.lock().remove(&peer.id);
        if links.values().all(|links| links.addr() != peer.addr) {
            pool.by_addr.remove(&peer.addr);
        }
        self.links.store(Arc::new(links));
    }

    async fn close(&self) {
        self.calls.close();
        self.channels.lock().clear();
        // The guard also stops the tasks if the caller is cancelled.
        let stop = self.stop.clone().drop_guard();
        self.calls.wait().await;
        drop(stop);
        self.tasks.close();
        self.tasks.wait().await;
        self.links.store(Arc::default());
        self.pool.lock().by_addr.clear();
    }
}

const fn channels_of(peer: NodeId) -> std::ops::RangeInclusive<(NodeId, Channel)> {
    (peer, Channel::Control)..=(peer, Channel::Writes)
}

fn stopping() -> PeerError {
    PeerError::Unreachable("this node is stopping".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ServerOptions, serve_connections};
    use lally_domain::layout::LayoutId;
    use lally_domain::{NodeInfo, Phase, Timestamp};
    use lally_ports::{MockReplicaApi, ProtocolRange};
    use tokio::io::{copy_bidirectional, duplex};
    use tokio_stream::wrappers::ReceiverStream;

    const SOON: Duration = Duration::from_secs(20);

    /// Serves a replica over pipes. Each open connection holds a clone of `open`.
    fn connected(replica: MockReplicaApi, open: &Arc<()>, tasks: &TaskTracker) -> Arc<GrpcPeers> {
        let ((accept, incoming), open, pumps) =
            (mpsc::channel::<std::io::Result<_>>(8), Arc::downgrade(open), tasks.clone());
        let dial = Dial::with(move |_| {
            let ((ours, mut near), (mut far, theirs), open) =
                (duplex(1 << 16), duplex(1 << 16), open.upgrade());
            pumps.spawn(async move {
                copy_bidirectional(&mut near, &mut far).await.ok();
                drop(open);
            });
            accept.try_send(Ok(theirs)).unwrap();
            std::future::ready(Ok(ours))
        });
        let options = ServerOptions::new("lally", NodeId::new(2));
        tasks.spawn(serve_connections(
            ReceiverStream::new(incoming),
            Arc::new(replica),
            options,
            CancellationToken::new(),
        ));
        GrpcPeers::new(GrpcOptions::new("lally", NodeId::new(1), 1).dialling(dial))
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_close_and_open_again() {
        let mut replica = MockReplicaApi::new();
        replica.expect_read().returning(|_, _, _| Ok(KeyState::default()));
        replica.expect_level_digests().returning(|level| vec![0; level.len()]);
        let (open, peer) = (Arc::new(()), Peer { id: NodeId::new(2), addr: "two:1".into() });
        let peers = connected(replica, &open, &TaskTracker::new());
        for _ in 0..2 {
            peers.read(&peer, Key::new("k").unwrap().into(), SOON.into()).await.unwrap();
            peers.level_digests(&peer, DigestLevel::Groups, SOON).await.unwrap();
            for connections in [2, 1, 0] {
                tokio::time::sleep(IDLE_AFTER).await;
                assert_eq!(Arc::strong_count(&open) - 1, connections);
                peers.close_idle(&peer);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn large_announcement_arrives_complete_even_with_unknown_base() {
        let announcement = |count| {
            let node_info = |id| NodeInfo {
                id: NodeId::new(id),
                generation: 1,
                phase: Phase::Joined,
                grpc_addr: "two:1".into(),
                http_addr: "two:2".into(),
            };
            Announcement {
                cluster: "lally".into(),
                protocol: ProtocolRange::OURS,
                sender: node_info(2),
                nodes: (3..count).map(node_info).collect(),
                gc_watermark: Timestamp::ZERO,
                version: String::new(),
                called: String::new(),
                is_complete: true,
                max_memory: 0,
                layout: LayoutId::default(),
            }
        };
        let mut replica = MockReplicaApi::new();
        replica.expect_announce().returning(Ok);
        let peers = connected(replica, &Arc::new(()), &TaskTracker::new());
        peers.place("two:1").unwrap();
        for count in [40, 40, 41, 50] {
            if count == 50 {
                let unknown = peers.lists.remember(&announcement_to_wire(&announcement(45)));
                peers.pool.lock().by_addr.get_mut("two:1").unwrap().list = unknown;
            }
            assert_eq!(
                peers.announce("two:1", announcement(count), SOON).await,
                Ok(announcement(count))
            );
        }
    }

    /// A link keeps reconnecting while it is held, so its task ends only after the peer is released.
    #[tokio::test]
    async fn released_peer_is_no_longer_contacted() {
        let peers = GrpcPeers::new(GrpcOptions::new("lally", NodeId::new(1), 1));
        // A port that is bound but not listening.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let addr = socket.local_addr().unwrap().to_string();
        let gone = Peer { id: NodeId::new(2), addr: addr.clone() };
        let newcomer = Peer { id: NodeId::new(3), addr };
        for peer in [&gone, &newcomer] {
            let outcome = peers.read(peer, Key::new("k").unwrap().into(), SOON.into()).await;
            assert!(matches!(outcome, Err(PeerError::Unreachable(_))), "{outcome:?}");
        }
        peers.gossip(&newcomer.addr, vec![1]);
        peers.release(&gone);
        assert_eq!(peers.pool.lock().by_addr.len(), 1, "somebody else is at its address");
        peers.release(&newcomer);
        assert_eq!(peers.pool.lock().by_addr.len(), 0);
        peers.tasks.close();
        tokio::time::timeout(SOON, peers.tasks.wait()).await.expect("somebody still calls");
    }
}
