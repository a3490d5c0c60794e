//! `PeerService`: answers the requests of peers.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lally_domain::{
    Bucket, BucketSet, ClockReading, Digest, DigestLevel, Key, KeyList, KeyState, KeyedEntry,
    LATE_NS, NodeId, Phase, ReadTarget, Summary, TraceContext,
};
use lally_ports::{
    Announcement, ApplyContext, ApplyError, Caller, Certification, Clock, EntryChunk, EntryStream,
    FailureDetector, HandshakeError, Holdings, NotCertified, NotJoined, Packet, PeerError,
    ReplicaApi, WriteReply,
};

use crate::control::joining::announcer::Announcer;
use crate::router::shards::Shards;
use crate::runtime::store_scans::StoreScans;
use crate::storage::clock::node_clock::NodeClock;
use crate::storage::keyspace::Keyspace;
use crate::storage::replica::Replica;
use crate::storage::slow_calls::SlowCalls;

/// The maximum size of the keys and values in a chunk, unless a single entry is larger.
const CHUNK_BYTES: usize = 256 * 1_024;

/// The maximum number of entries in a chunk, so that many small ones do not hold up other work either.
const CHUNK_ENTRIES: usize = 4_096;

/// The approximate overhead of a key in a summary.
const SUMMARY_OVERHEAD: usize = 40;

/// How many hashed bytes count as one byte of a summary chunk. Summaries hash values instead of sending them.
/// A chunk of large values thus hashes 4 MiB before other tasks can run.
const HASHED_PER_BYTE: usize = 16;

pub(crate) struct PeerService {
    pub(crate) replica: Arc<Replica>,
    pub(crate) announcer: Arc<Announcer>,
    pub(crate) detector: Arc<dyn FailureDetector>,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) scans: StoreScans,
    pub(crate) slow_calls: SlowCalls,
}

#[async_trait]
impl ReplicaApi for PeerService {
    async fn apply(
        &self,
        writes: Vec<KeyedEntry>,
        asked: ApplyContext,
    ) -> Vec<Result<WriteReply, ApplyError>> {
        let (replies, took) = self.replica.apply_timed(writes, asked.origin, asked.term).await;
        self.slow_calls.note_writes(asked.caller, &asked.traces, took, &replies);
        replies
    }

    fn read(
        &self,
        target: &ReadTarget,
        caller: Caller,
        trace: Option<TraceContext>,
    ) -> Result<KeyState, NotJoined> {
        self.slow_calls.note_read(caller, trace);
        let membership = &self.announcer.membership;
        let counts = membership.view().has_joined()
            && membership.ownership().epoch_of(target.key()) == Some(caller.epoch);
        counts.then(|| self.replica.view(target)).ok_or(NotJoined)
    }

    fn receive(&self, packet: Packet) {
        self.shards.receive(packet);
    }

    fn closed(&self, peer: NodeId) {
        for path in self.shards.own_paths() {
            path.step_role(|role, situation| role.closed(situation, peer));
        }
    }

    fn digest(&self) -> Digest {
        self.replica.store().digest()
    }

    fn holdings(&self) -> Holdings {
        self.replica.store().stats().into()
    }

    fn clocks(&self) -> ClockReading {
        self.clock.reading()
    }

    fn level_digests(&self, level: &DigestLevel) -> Vec<u64> {
        self.replica.store().level_digests(level)
    }

    async fn pull(&self, buckets: BucketSet) -> Box<dyn EntryStream> {
        let store = Arc::clone(self.replica.store());
        let keys = self.scans.keys_in(&store, buckets).await.peekable();
        Box::new(StoreStream { store, keys, ended: false, weighed: whole })
    }

    async fn summaries(&self, buckets: BucketSet) -> Box<dyn EntryStream<Summary>> {
        let store = Arc::clone(self.replica.store());
        let keys = self.scans.keys_in(&store, buckets).await.peekable();
        Box::new(StoreStream { store, keys, ended: false, weighed: summary })
    }

    fn fetch(&self, mut keys: Vec<Key>) -> Box<dyn EntryStream> {
        keys.sort_by_cached_key(Bucket::of);
        let (store, keys) = (Arc::clone(self.replica.store()), KeyList::from_iter(keys).peekable());
        Box::new(StoreStream { store, keys, ended: false, weighed: whole })
    }

    async fn announce(&self, announcement: Announcement) -> Result<Announcement, HandshakeError> {
        self.announcer.receive(announcement).inspect_err(|refusal| match refusal {
            HandshakeError::Myself => {}
            other => tracing::warn!(reason = %other, "announcement refused"),
        })?;
        Ok(self.announcer.membership.announcement())
    }

    async fn fence(&self, certification: Certification) -> Result<(), NotCertified> {
        let membership = &self.announcer.membership;
        if membership.view().me().phase != Phase::Joined {
            return Err(NotCertified::Changed("it is joining or leaving"));
        }
        if membership.view().me().generation != certification.generation {
            return Err(NotCertified::Changed("it has restarted"));
        }
        let gc_watermark = certification.gc_watermark;
        if gc_watermark.plus_nanos(LATE_NS) > self.clock.now() {
            return Err(NotCertified::Clock);
        }
        // An entry that arrived late since the comparison may only be on this node.
        let window = certification.age.saturating_add(Duration::from_nanos(LATE_NS));
        let since = self.clock.uptime().saturating_sub(window);
        self.replica.certify(gc_watermark, since).await?;
        membership.reannounce();
        Ok(())
    }

    fn gossip(&self, packet: &[u8]) {
        self.detector.receive(packet);
    }
}

/// Streams the entries of some keys, or summaries of them. Each entry is read when its turn comes.
struct StoreStream<T> {
    store: Arc<Keyspace>,
    /// Ordered by bucket.
    keys: std::iter::Peekable<KeyList>,
    /// Whether the last chunk was sent. There is one even if there are no keys.
    ended: bool,
    /// Converts an entry to the item that is sent, and returns how many bytes of a chunk it takes.
    weighed: fn(KeyedEntry) -> (T, usize),
}

fn whole(keyed: KeyedEntry) -> (KeyedEntry, usize) {
    let bytes = keyed.payload_bytes();
    (keyed, bytes)
}

fn summary(KeyedEntry { key, entry }: KeyedEntry) -> (Summary, usize) {
    let hashed = entry.payload_bytes(&key) / HASHED_PER_BYTE;
    let summary = Summary::of(key, &entry);
    let bytes = summary.key.stored().len() + SUMMARY_OVERHEAD + hashed;
    (summary, bytes)
}

#[async_trait]
impl<T: Send + 'static> EntryStream<T> for StoreStream<T> {
    async fn next(&mut self) -> Option<Result<EntryChunk<T>, PeerError>> {
        if self.ended {
            return None;
        }
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let mut complete_through = None;
        while let Some(key) = self.keys.next() {
            let bucket = Bucket::of(&key);
            if self.keys.peek().is_some_and(|next| Bucket::of(next) > bucket) {
                complete_through = Some(bucket);
            }
            for keyed in self.store.read(&key).into_keyed(&key) {
                let (entry, weight) = (self.weighed)(keyed);
                bytes += weight;
                entries.push(entry);
            }
            if bytes >= CHUNK_BYTES || entries.len() >= CHUNK_ENTRIES {
                break;
            }
        }
        if self.keys.peek().is_none() {
            self.ended = true;
            complete_through = Some(Bucket::LAST);
        }
        Some(Ok(EntryChunk { entries, complete_through }))
    }
}
