//! `SimTransport`: the `PeerTransport` for one run of a node, over the simulated network.
//!
//! A request that was sent is not affected by what happens to its caller. A lost reply leaves the caller waiting
//! until its timeout. A lost request is either reported as unreachable or not reported at all.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use lally::domain::{
    BucketSet, ClockReading, Digest, DigestLevel, Key, KeyState, KeyedEntry, NodeId, ReadTarget,
    RoleMessage, Summary,
};
use lally::ports::{
    Announcement, ApplyError, Caller, Certification, Channel, EntryStream, HandshakeError, Message,
    Origin, Packet, Peer, PeerCall, PeerError, PeerStats, PeerTransport, Relay, ReplicaApi,
    WriteReply,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::network::{Leg, Network};
use super::streams::SimStream;
use super::world::{Detail, Site, spawn};

/// The longest timeout that a node may use. The slowest call is a GC watermark proposal.
const LONGEST_WAIT: Duration = Duration::from_secs(10);

/// The limit on a node's calls in flight to one site. The simulated clients can cause about 300, and hints 64.
const MAX_CALLS: usize = 500;

/// A stream that does not begin within this time has timed out.
const PULL_TIMEOUT: Duration = Duration::from_secs(2);

/// The transport for one run of a node. Once that run has ended, nothing is sent and calls hang forever.
pub struct SimTransport {
    network: Network,
    from: Site,
    incarnation: CancellationToken,
    /// The calls in flight, by destination site.
    calls: Mutex<BTreeMap<Site, Arc<()>>>,
    channels: Mutex<BTreeMap<(Site, Channel), mpsc::Sender<Parcel>>>,
    /// The peers that were not listening when their last packet arrived.
    refused: Arc<Mutex<BTreeMap<NodeId, Site>>>,
}

/// A packet, its receiver, and when it can arrive.
type Parcel = (Packet, NodeId, Instant);

/// How long a stream of packets outlasts a cut. Until then, its packets arrive late.
const STREAM_TIMEOUT: Duration = Duration::from_secs(2);

/// The work that a request does on the peer. A duplicated request runs it twice.
type Work<T> =
    Arc<dyn Fn(Arc<dyn ReplicaApi>) -> BoxFuture<'static, Result<T, PeerError>> + Send + Sync>;

/// A request to a site.
struct Call<T> {
    what: &'static str,
    to: Site,
    /// The id that the node at `to` must have, if any.
    expected: Option<NodeId>,
    work: Work<T>,
}

impl<T> Clone for Call<T> {
    fn clone(&self) -> Self {
        Self { work: Arc::clone(&self.work), ..*self }
    }
}

impl SimTransport {
    pub fn new(network: &Network, from: Site, incarnation: &CancellationToken) -> Arc<Self> {
        let (calls, channels, refused) = Default::default();
        Arc::new(Self {
            network: network.clone(),
            from,
            incarnation: incarnation.clone(),
            calls,
            channels,
            refused,
        })
    }

    /// Counts one call in flight to `to`, until the returned guard is dropped.
    fn under_way(&self, to: Site) -> Arc<()> {
        let mut calls = self.calls.lock().unwrap();
        let call = Arc::clone(calls.entry(to).or_default());
        if Arc::strong_count(&call) > MAX_CALLS {
            self.network.world.overrun(format!("{} has more calls to {to} than it may", self.from));
        }
        call
    }

    async fn call<T: Send + 'static>(
        &self,
        call: Call<T>,
        detail: Detail,
        timeout: Duration,
    ) -> Result<T, PeerError> {
        if self.incarnation.is_cancelled() {
            std::future::pending::<()>().await;
        }
        self.network.world.note(call.what, self.from, call.to, detail);
        self.network.world.thawed(self.from).await;
        if timeout > LONGEST_WAIT {
            let what = format!("site {} waits {timeout:?} for {}", self.from, call.what);
            self.network.world.overrun(what);
        }
        let _under_way = self.under_way(call.to);
        let (reply, answered) = oneshot::channel();
        let began = Instant::now();
        let expected = call.expected;
        spawn(carry(self.network.clone(), self.from, call, reply));
        let answer = async {
            match answered.await {
                Ok(answer) => answer,
                Err(_lost) => std::future::pending().await,
            }
        };
        let answer =
            tokio::time::timeout(timeout, answer).await.unwrap_or(Err(PeerError::TimedOut));
        self.network.world.thawed(self.from).await;
        if self.incarnation.is_cancelled() {
            std::future::pending::<()>().await;
        }
        if let (Some(peer), true) = (expected, answer.is_ok()) {
            self.network.note_round_trip(self.from, peer, began.elapsed());
        }
        answer
    }

    /// Makes a call that opens a stream, and routes the stream over the simulated network.
    async fn stream<T: Clone + Send + 'static>(
        &self,
        call: Call<Box<dyn EntryStream<T>>>,
    ) -> Result<Box<dyn EntryStream<T>>, PeerError> {
        let to = call.to;
        let entries = self.call(call, Detail::Nothing, PULL_TIMEOUT).await?;
        Ok(Box::new(SimStream::new(&self.network, to, self.from, entries)))
    }

    fn to_peer<T>(what: &'static str, peer: &Peer, work: Work<T>) -> Call<T> {
        let to = Network::site(&peer.addr).expect("an address of this network");
        Call { what, to, expected: Some(peer.id), work }
    }
}

/// Brings a request to its site and the reply back. A reply that is not sent is a reply lost.
async fn carry<T: Send + 'static>(
    network: Network,
    from: Site,
    call: Call<T>,
    reply: oneshot::Sender<Result<T, PeerError>>,
) {
    let (world, noise, to) = (Arc::clone(&network.world), network.noise(), call.to);
    let sent_to = network.attached(to).map(|node| node.incarnation);
    let lost = world.chance(noise.lost_requests);
    if network.travel(from, to).await == Leg::Cut || lost {
        world.note("lost request", from, to, Detail::Text(call.what.into()));
        // The connection is known to be broken, or not yet.
        if lost || world.chance(500) {
            reply.send(Err(PeerError::Unreachable("no way there".into()))).ok();
        }
        return;
    }
    let Some(node) = network.attached(to) else {
        reply.send(Err(PeerError::Unreachable("nothing listens".into()))).ok();
        return;
    };
    if let Some(expected) = call.expected.filter(|expected| *expected != node.id) {
        let refusal = HandshakeError::WrongNode { expected, found: node.id };
        reply.send(Err(refusal.into())).ok();
        return;
    }
    if sent_to != Some(node.incarnation) {
        // The node has restarted, so the request was lost with the old connection.
        reply.send(Err(PeerError::TimedOut)).ok();
        return;
    }
    if world.chance(noise.duplicates) {
        spawn(repeat(network.clone(), from, call.clone()));
    }
    let served = world.held(to, (call.work)(Arc::clone(&node.replica))).await;
    if network.attached(to).map(|now| now.incarnation) != Some(node.incarnation) {
        reply.send(Err(PeerError::TimedOut)).ok();
        return;
    }
    let lost = world.chance(noise.lost_replies);
    if network.travel(to, from).await == Leg::Cut || lost {
        world.note("lost reply", to, from, Detail::Text(call.what.into()));
        if world.chance(300) {
            reply.send(Err(PeerError::TimedOut)).ok();
        }
        return;
    }
    reply.send(served).ok();
}

/// Brings the packets of one channel to their site, in order.
async fn carry_packets(
    (network, incarnation): (Network, CancellationToken),
    (from, to): (Site, Site),
    refused: Arc<Mutex<BTreeMap<NodeId, Site>>>,
    mut parcels: mpsc::Receiver<Parcel>,
) {
    let (world, mut control_stream) = (Arc::clone(&network.world), None);
    loop {
        let parcel = tokio::select! {
            biased;
            parcel = parcels.recv() => parcel,
            () = incarnation.cancelled() => None,
        };
        let Some((packet, expected, due)) = parcel else { break };
        tokio::time::sleep_until(due).await;
        network.wait_for(from).await;
        while network.is_cut(from, to) && Instant::now() < due + STREAM_TIMEOUT {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        network.wait_for(to).await;
        if network.is_cut(from, to) || world.chance(network.noise().lost_requests) {
            continue;
        }
        let Some(node) = network.attached(to).filter(|node| node.id == expected) else {
            refused.lock().unwrap().insert(expected, to);
            continue;
        };
        match &packet.message {
            Message::Role(RoleMessage::Beat(_) | RoleMessage::Answer(_)) | Message::Ack(_) => {}
            Message::Role(message) => {
                world.note("role", from, to, Detail::Text(format!("{message:?}")));
            }
            Message::Commit(commit) => {
                world.note("commit", from, to, Detail::Text(format!("{}", commit.number)));
            }
            _ => world.note_quietly(packet.channel as u64),
        }
        if packet.channel == Channel::Control && packet.relay == Relay::None {
            control_stream = Some(packet.from);
        }
        node.replica.receive(packet);
    }
    if let (Some(sender), Some(node)) =
        (control_stream, network.attached(to).filter(|_| !network.is_cut(from, to)))
    {
        node.replica.closed(sender);
    }
}

/// Delivers a duplicate of a request after a random delay.
async fn repeat<T: Send + 'static>(network: Network, from: Site, call: Call<T>) {
    tokio::time::sleep(network.world.millis(0..3_000)).await;
    let node = network
        .attached(call.to)
        .filter(|node| call.expected.is_none_or(|expected| expected == node.id));
    if let Some(node) = node {
        network.world.note("duplicate", from, call.to, Detail::Text(call.what.into()));
        drop(network.world.held(call.to, (call.work)(node.replica)).await);
    }
}

#[async_trait]
impl PeerTransport for SimTransport {
    async fn write(
        &self,
        peer: &Peer,
        write: KeyedEntry,
        call: PeerCall,
    ) -> Result<WriteReply, PeerError> {
        let detail = Detail::Entry(write.clone());
        let work: Work<WriteReply> = Arc::new(move |replica| {
            let writes = vec![write.clone()];
            Box::pin(async move {
                let replies = replica.apply(writes, Origin::Replica.into()).await;
                let reply = replies.into_iter().next().map(|reply| reply.map_err(rejected));
                reply.unwrap_or(Err(PeerError::TimedOut))
            })
        });
        self.call(Self::to_peer("write", peer, work), detail, call.timeout).await
    }

    async fn read(
        &self,
        peer: &Peer,
        target: ReadTarget,
        call: PeerCall,
    ) -> Result<KeyState, PeerError> {
        let detail = Detail::Key(target.key().clone());
        let work: Work<KeyState> = Arc::new(move |replica| {
            let copy = replica.read(
                &target,
                Caller { epoch: call.epoch, ..Caller::default() },
                call.trace,
            );
            let copy = copy.map_err(|refused| PeerError::Rejected(refused.to_string()));
            Box::pin(std::future::ready(copy))
        });
        self.call(Self::to_peer("read", peer, work), detail, call.timeout).await
    }

    fn send(&self, peers: &[Peer], packet: &Packet) -> Vec<NodeId> {
        let mut full = Vec::new();
        for peer in peers.iter().filter(|_| !self.incarnation.is_cancelled()) {
            let to = Network::site(&peer.addr).expect("an address of this network");
            let open = || {
                let ((sender, parcels), refused) =
                    (mpsc::channel(4_096), Arc::clone(&self.refused));
                spawn(carry_packets(
                    (self.network.clone(), self.incarnation.clone()),
                    (self.from, to),
                    refused,
                    parcels,
                ));
                sender
            };
            let parcel =
                (packet.clone(), peer.id, Instant::now() + self.network.delay(self.from, to));
            if self
                .channels
                .lock()
                .unwrap()
                .entry((to, packet.channel))
                .or_insert_with(open)
                .try_send(parcel)
                .is_err()
            {
                full.push(peer.id);
            }
        }
        full
    }

    fn is_unreachable(&self, peer: NodeId) -> bool {
        let site = self.refused.lock().unwrap().get(&peer).copied();
        site.is_some_and(|site| self.network.attached(site).is_none_or(|node| node.id != peer))
    }

    async fn announce(
        &self,
        addr: &str,
        announcement: Announcement,
        timeout: Duration,
    ) -> Result<Announcement, PeerError> {
        let Some(to) = Network::site(addr) else {
            return Err(PeerError::Unreachable("no such host".into()));
        };
        let me = &announcement.sender;
        let detail = Detail::Text(format!("{} {:?} {}", me.generation, me.phase, me.id));
        let work: Work<Announcement> = Arc::new(move |replica| {
            let announcement = announcement.clone();
            Box::pin(async move { Ok(replica.announce(announcement).await?) })
        });
        let call = Call { what: "announce", to, expected: None, work };
        self.call(call, detail, timeout).await
    }

    fn gossip(&self, addr: &str, packet: Vec<u8>) {
        let Some(to) = Network::site(addr) else { return };
        if self.incarnation.is_cancelled() {
            return;
        }
        let (network, from) = (self.network.clone(), self.from);
        self.network.world.note_quietly(packet.len() as u64);
        let noise = network.noise();
        let copies = 1 + u64::from(network.world.chance(noise.duplicates));
        for _ in 0..copies {
            let (network, packet) = (network.clone(), packet.clone());
            spawn(async move {
                let lost = network.world.chance(noise.lost_requests);
                if network.travel(from, to).await == Leg::Arrived
                    && !lost
                    && let Some(node) = network.attached(to)
                {
                    node.replica.gossip(&packet);
                }
            });
        }
    }

    async fn digest(&self, peer: &Peer, timeout: Duration) -> Result<Digest, PeerError> {
        let work: Work<Digest> =
            Arc::new(|replica| Box::pin(std::future::ready(Ok(replica.digest()))));
        self.call(Self::to_peer("digest", peer, work), Detail::Nothing, timeout).await
    }

    async fn clocks(&self, peer: &Peer, timeout: Duration) -> Result<ClockReading, PeerError> {
        let work: Work<ClockReading> =
            Arc::new(|replica| Box::pin(std::future::ready(Ok(replica.clocks()))));
        self.call(Self::to_peer("clocks", peer, work), Detail::Nothing, timeout).await
    }

    async fn level_digests(
        &self,
        peer: &Peer,
        level: DigestLevel,
        timeout: Duration,
    ) -> Result<Vec<u64>, PeerError> {
        let work: Work<Vec<u64>> = Arc::new(move |replica| {
            Box::pin(std::future::ready(Ok(replica.level_digests(&level))))
        });
        self.call(Self::to_peer("digests", peer, work), Detail::Nothing, timeout).await
    }

    async fn pull(
        &self,
        peer: &Peer,
        buckets: BucketSet,
    ) -> Result<Box<dyn EntryStream>, PeerError> {
        let work: Work<Box<dyn EntryStream>> = Arc::new(move |replica| {
            let buckets = buckets.clone();
            Box::pin(async move { Ok(replica.pull(buckets).await) })
        });
        self.stream(Self::to_peer("pull", peer, work)).await
    }

    async fn summaries(
        &self,
        peer: &Peer,
        buckets: BucketSet,
    ) -> Result<Box<dyn EntryStream<Summary>>, PeerError> {
        let work: Work<Box<dyn EntryStream<Summary>>> = Arc::new(move |replica| {
            let buckets = buckets.clone();
            Box::pin(async move { Ok(replica.summaries(buckets).await) })
        });
        self.stream(Self::to_peer("summaries", peer, work)).await
    }

    async fn fetch(&self, peer: &Peer, keys: Vec<Key>) -> Result<Box<dyn EntryStream>, PeerError> {
        let work: Work<Box<dyn EntryStream>> =
            Arc::new(move |replica| Box::pin(std::future::ready(Ok(replica.fetch(keys.clone())))));
        self.stream(Self::to_peer("fetch", peer, work)).await
    }

    async fn push(
        &self,
        peer: &Peer,
        writes: Vec<KeyedEntry>,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        let world = &self.network.world;
        let first = writes
            .iter()
            .take(5)
            .map(|write| format!("{} @{}", write.key, write.entry.version.timestamp.as_nanos()));
        let first = first.collect::<Vec<_>>().join(", ");
        let detail = Detail::Text(format!("{} entries: {first}", writes.len()));
        let (mut writes, mut broken) = (writes, false);
        if world.chance(self.network.noise().resets) {
            let kept = world.pick(0..writes.len() as u64 + 1);
            writes.truncate(usize::try_from(kept).unwrap());
            broken = true;
        }
        let work: Work<()> = Arc::new(move |replica| {
            let writes = writes.clone();
            Box::pin(async move {
                let replies = replica.apply(writes, Origin::Sync.into()).await;
                let failed = replies.into_iter().filter_map(Result::err);
                let mut failed = failed.filter(|e| !matches!(e, ApplyError::ClockDrift(_)));
                match failed.next() {
                    Some(error) => Err(PeerError::of_push(&error)),
                    None if broken => Err(PeerError::TimedOut),
                    None => Ok(()),
                }
            })
        });
        self.call(Self::to_peer("push", peer, work), detail, timeout).await
    }

    async fn fence(
        &self,
        peer: &Peer,
        certification: Certification,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        let detail = Detail::Text(format!("{}", certification.gc_watermark.as_nanos()));
        let work: Work<()> = Arc::new(move |replica| {
            Box::pin(async move {
                let certified = replica.fence(certification).await;
                certified.map_err(|refused| PeerError::Rejected(refused.to_string()))
            })
        });
        self.call(Self::to_peer("fence", peer, work), detail, timeout).await
    }

    fn release(&self, _: &Peer) {}

    fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        self.network.round_trip(self.from, peer)
    }

    fn stats(&self, _peer: NodeId) -> PeerStats {
        PeerStats::default()
    }

    async fn close(&self) {}
}

#[expect(clippy::needless_pass_by_value, reason = "handed to map_err")]
fn rejected(error: ApplyError) -> PeerError {
    PeerError::Rejected(error.to_string())
}
