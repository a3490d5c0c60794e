//! A slow transport and a slow log, for tests of code that waits for them.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use lally_domain::{
    BucketSet, ClockReading, Digest, DigestLevel, Key, KeyState, KeyedEntry, NodeId, Position,
    ReadTarget, Summary,
};
use lally_ports::{
    Ack, Announcement, Certification, Compacted, EntryStream, Exception, LogError, LogRecord,
    LogStats, Message, MockOpLog, MockPeerTransport, OpLog, Packet, Peer, PeerCall, PeerError,
    PeerStats, PeerTransport, ReplayVisitor, Replayed, ReplicaApi, SnapshotSource, WriteReply,
};

/// A transport that delays the calls to some peers.
///
/// It turns each entry of a commit into a [`write`](PeerTransport::write), and the replies into an acknowledgement.
#[derive(Clone)]
pub(crate) struct Delayed {
    pub(crate) inner: Arc<MockPeerTransport>,
    pub(crate) node: Arc<OnceLock<Weak<dyn ReplicaApi>>>,
    pub(crate) delays: BTreeMap<u64, Duration>,
    pub(crate) write_delays: BTreeMap<u64, Duration>,
}

impl Delayed {
    /// Sleeps for the peer's delay. Fails if that exceeds the timeout.
    async fn delay(&self, peer: &Peer, timeout: Duration) -> Result<(), PeerError> {
        let delay = self.delays.get(&peer.id.as_u64()).copied().unwrap_or_default();
        Self::wait(delay, timeout).await
    }

    async fn acknowledge(self, peer: Peer, packet: Packet) {
        let Message::Commit(commit) = &packet.message else { return };
        let mut exceptions = Vec::new();
        for (index, write) in commit.entries.iter().enumerate() {
            let trace = commit.traces.iter().find(|(at, _)| *at == index).map(|(_, trace)| *trace);
            let call = PeerCall { trace, ..Duration::from_secs(10).into() };
            let reply = match self.write(&peer, write.clone(), call).await {
                Err(PeerError::Unreachable(_) | PeerError::TimedOut) => return,
                reply => reply.ok(),
            };
            exceptions.push(Exception { commit: commit.number, index, reply });
        }
        let last = Position { incarnation: packet.incarnation, number: commit.number };
        let message =
            Message::Ack(Ack { after: commit.number - 1, last, exceptions, ..Ack::default() });
        if let Some(node) = self.node.get().and_then(Weak::upgrade) {
            node.receive(Packet { from: peer.id, message, ..packet });
        }
    }

    async fn wait(delay: Duration, timeout: Duration) -> Result<(), PeerError> {
        tokio::time::sleep(delay.min(timeout)).await;
        if delay > timeout { Err(PeerError::TimedOut) } else { Ok(()) }
    }
}

#[async_trait]
impl PeerTransport for Delayed {
    async fn write(
        &self,
        peer: &Peer,
        write: KeyedEntry,
        call: PeerCall,
    ) -> Result<WriteReply, PeerError> {
        self.delay(peer, call.timeout).await?;
        let longer = self.write_delays.get(&peer.id.as_u64()).copied().unwrap_or_default();
        Self::wait(longer, call.timeout).await?;
        self.inner.write(peer, write, call).await
    }

    async fn read(
        &self,
        peer: &Peer,
        target: ReadTarget,
        call: PeerCall,
    ) -> Result<KeyState, PeerError> {
        self.delay(peer, call.timeout).await?;
        self.inner.read(peer, target, call).await
    }

    fn send(&self, peers: &[Peer], packet: &Packet) -> Vec<NodeId> {
        for peer in peers {
            #[expect(clippy::disallowed_methods, reason = "belongs to the peer")]
            tokio::spawn(self.clone().acknowledge(peer.clone(), packet.clone()));
        }
        Vec::new()
    }

    fn is_unreachable(&self, _peer: NodeId) -> bool {
        false
    }

    async fn announce(
        &self,
        addr: &str,
        announcement: Announcement,
        timeout: Duration,
    ) -> Result<Announcement, PeerError> {
        self.inner.announce(addr, announcement, timeout).await
    }

    fn gossip(&self, addr: &str, packet: Vec<u8>) {
        self.inner.gossip(addr, packet);
    }

    async fn digest(&self, peer: &Peer, timeout: Duration) -> Result<Digest, PeerError> {
        self.inner.digest(peer, timeout).await
    }

    async fn clocks(&self, peer: &Peer, timeout: Duration) -> Result<ClockReading, PeerError> {
        self.inner.clocks(peer, timeout).await
    }

    async fn level_digests(
        &self,
        peer: &Peer,
        level: DigestLevel,
        timeout: Duration,
    ) -> Result<Vec<u64>, PeerError> {
        self.inner.level_digests(peer, level, timeout).await
    }

    async fn pull(
        &self,
        peer: &Peer,
        buckets: BucketSet,
    ) -> Result<Box<dyn EntryStream>, PeerError> {
        self.inner.pull(peer, buckets).await
    }

    async fn summaries(
        &self,
        peer: &Peer,
        buckets: BucketSet,
    ) -> Result<Box<dyn EntryStream<Summary>>, PeerError> {
        self.inner.summaries(peer, buckets).await
    }

    async fn fetch(&self, peer: &Peer, keys: Vec<Key>) -> Result<Box<dyn EntryStream>, PeerError> {
        self.inner.fetch(peer, keys).await
    }

    async fn fence(
        &self,
        peer: &Peer,
        certification: Certification,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        self.inner.fence(peer, certification, timeout).await
    }

    async fn push(
        &self,
        peer: &Peer,
        writes: Vec<KeyedEntry>,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        self.inner.push(peer, writes, timeout).await
    }

    fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        self.inner.round_trip(peer)
    }

    fn stats(&self, peer: NodeId) -> PeerStats {
        self.inner.stats(peer)
    }

    fn release(&self, peer: &Peer) {
        self.inner.release(peer);
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}

/// How long a log takes to append each kind of record.
#[derive(Clone, Copy, Default)]
pub(crate) struct LogDelays {
    pub(crate) clock_bounds: Duration,
    pub(crate) writes: Duration,
}

/// A log that delays its appends.
pub(crate) struct DelayedLog {
    pub(crate) inner: MockOpLog,
    pub(crate) delays: LogDelays,
}

#[async_trait]
impl OpLog for DelayedLog {
    async fn replay(&self, visitor: Box<dyn ReplayVisitor>) -> Result<Replayed, LogError> {
        self.inner.replay(visitor).await
    }

    async fn append(&self, records: &[LogRecord]) -> Result<(), LogError> {
        let is_bound = matches!(records, [LogRecord::ClockBound(_)]);
        let delay = if is_bound { self.delays.clock_bounds } else { self.delays.writes };
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        self.inner.append(records).await
    }

    async fn compact(&self, source: Box<dyn SnapshotSource>) -> Result<Compacted, LogError> {
        self.inner.compact(source).await
    }

    fn stats(&self) -> LogStats {
        self.inner.stats()
    }

    async fn sync(&self) -> Result<(), LogError> {
        self.inner.sync().await
    }

    async fn close(&self) -> Result<(), LogError> {
        self.inner.close().await
    }
}
