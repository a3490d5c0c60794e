//! The `ReplicaApi` driving port: what peers ask of this node.

use std::time::Duration;

use async_trait::async_trait;
use lally_domain::layout::Epoch;
use lally_domain::{
    Bucket, BucketSet, ClockDrift, ClockReading, Digest, DigestLevel, Entry, Key, KeyState,
    KeyedEntry, NodeId, ReadTarget, Summary, Timestamp, TraceContext, Version,
};

use crate::{Announcement, HandshakeError, Holdings, LogError, Origin, Packet, PeerError};

/// What peers ask of this node. The transport adapter calls it for the requests it receives.
///
/// Nodes of another cluster or protocol never get further than [`announce`](Self::announce) and the
/// transport's own handshake, which refuse them.
#[cfg_attr(feature = "testing", mockall::automock)]
#[async_trait]
pub trait ReplicaApi: Send + Sync + 'static {
    /// Merges these writes in: into the log, then into the store. The answers are in the order of the writes.
    /// Entries enter a node in no other way.
    ///
    /// Not cancel safe between log and store: call it from a task that is not aborted.
    async fn apply(
        &self,
        writes: Vec<KeyedEntry>,
        asked: ApplyContext,
    ) -> Vec<Result<WriteReply, ApplyError>>;

    /// Returns this node's copy of the read target, including tombstones.
    ///
    /// # Errors
    /// [`NotJoined`] while this node is missing data. A missing key would not prove that nothing was written.
    fn read(
        &self,
        target: &ReadTarget,
        caller: Caller,
        trace: Option<TraceContext>,
    ) -> Result<KeyState, NotJoined>;

    /// Handles a packet (see [`PeerTransport::send`](crate::PeerTransport::send)). Never blocks.
    fn receive(&self, packet: Packet);

    /// Reports that a peer's stream of [control packets](crate::Channel::Control) has closed. This is the first sign
    /// that the peer's process has ended.
    fn closed(&self, peer: NodeId);

    /// The digest of all entries.
    fn digest(&self) -> Digest;

    /// How much data this node holds, for display.
    fn holdings(&self) -> Holdings;

    /// The current readings of this node's clocks.
    fn clocks(&self) -> ClockReading;

    /// The digests of a level, exactly [`DigestLevel::len`] of them.
    fn level_digests(&self, level: &DigestLevel) -> Vec<u64>;

    /// Streams every entry of these buckets, ordered by bucket. The last chunk is complete through
    /// [`Bucket::LAST`]. A stream that ends without it was interrupted.
    async fn pull(&self, buckets: BucketSet) -> Box<dyn EntryStream>;

    /// Like [`pull`](Self::pull), with summaries instead of entries.
    async fn summaries(&self, buckets: BucketSet) -> Box<dyn EntryStream<Summary>>;

    /// Streams the entries of these keys, at most [`MAX_FETCHED_KEYS`] of them. Keys that are not held are left
    /// out. The stream ends like that of a [`pull`](Self::pull).
    fn fetch(&self, keys: Vec<Key>) -> Box<dyn EntryStream>;

    /// Handles a peer's announcement of itself and the nodes it knows. Returns this node's announcement.
    ///
    /// # Errors
    /// [`HandshakeError`] when the two nodes are incompatible.
    async fn announce(&self, announcement: Announcement) -> Result<Announcement, HandshakeError>;

    /// Certifies this node at a GC watermark. From now on, it refuses older entries that it does not hold. It
    /// drops its tombstones up to the GC watermark. Durable when it returns. A second call does nothing.
    ///
    /// # Errors
    /// [`NotCertified`] when the evidence does not match the present state of this node. Nothing was changed,
    /// and the caller has to compare again.
    async fn fence(&self, certification: Certification) -> Result<(), NotCertified>;

    /// Passes a packet to the failure detector. Never blocks. The packet may be dropped like any datagram.
    fn gossip(&self, packet: &[u8]);
}

/// Who sent a request, if known, and how long it has waited here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Caller {
    /// The id that the sender states.
    pub node: Option<NodeId>,
    /// The time from the arrival of the request to the call.
    pub waited: Duration,
    /// For reads: the epoch whose quorum the sender counts. A node only answers if it serves the key in that epoch.
    pub epoch: Epoch,
}

/// Where writes to be [applied](ReplicaApi::apply) come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyContext {
    /// How they came to this node.
    pub origin: Origin,
    /// Who sent them.
    pub caller: Caller,
    /// The traces that the writes belong to, each with the index of its write. Writes without a trace are left out.
    pub traces: Vec<(usize, TraceContext)>,
    /// If they are commits: their [term](crate::Commit::term). Other entries are repairs.
    pub term: Option<u64>,
}

impl From<Origin> for ApplyContext {
    /// Builds a context without a known sender.
    fn from(origin: Origin) -> Self {
        Self { origin, caller: Caller::default(), traces: Vec::new(), term: None }
    }
}

/// Evidence that a node holds everything up to a GC watermark. A peer found it by comparing data with the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Certification {
    /// The node holds every existing entry with a timestamp up to here.
    pub gc_watermark: Timestamp,
    /// The generation of the node that was compared.
    pub generation: u64,
    /// How long ago the oldest of the comparisons behind this began.
    pub age: Duration,
}

/// Why a node refused to be certified.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotCertified {
    /// The node has not joined, or has another generation than the one compared.
    #[error("the node has changed since the comparison: {0}")]
    Changed(&'static str),
    /// An entry has arrived late since the comparison. Other nodes may be missing it.
    #[error("an entry has arrived late since the comparison")]
    LateEntry,
    /// The GC watermark is not in the node's past, so one of the clocks is wrong.
    #[error("the GC watermark is ahead of this node's clock; check NTP on both nodes")]
    Clock,
    /// The log did not accept it.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// The reply of a replica that accepted a write or did not need it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteReply {
    /// The replica holds the entry, in its log and in memory.
    Applied {
        /// For removals only: the entry that was removed here, if the key was held. A tombstone if it had expired.
        previous: Option<Entry>,
    },
    /// The replica holds a newer entry and kept it.
    Superseded {
        /// The version of the newer entry.
        by: Version,
    },
}

/// The node does not have its data yet, or has left, so its copy does not count for a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the node is joining, leaving or no owner of the key, so its copy does not count")]
pub struct NotJoined;

/// Why a write was not applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The version is too far in the future. Nothing was changed. Retry once the clocks agree.
    #[error(transparent)]
    ClockDrift(#[from] ClockDrift),
    /// The log did not accept it. The store is unchanged.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The node is starting or stopping. Nothing was changed.
    #[error("the node does not accept writes: {0}")]
    NotReady(&'static str),
}

/// The maximum number of keys in one [`fetch`](ReplicaApi::fetch).
pub const MAX_FETCHED_KEYS: usize = 4_096;

/// The maximum total length of the keys in one [`fetch`](ReplicaApi::fetch). A single member may be longer.
pub const MAX_FETCHED_BYTES: usize = 256 * 1_024;

/// Entries, or summaries of them, in chunks.
#[async_trait]
pub trait EntryStream<T: Send + 'static = KeyedEntry>: Send {
    /// The next chunk; `None` at the end. After an error the stream has ended.
    ///
    /// Cancel safe: a chunk is either returned or comes with the next call.
    async fn next(&mut self) -> Option<Result<EntryChunk<T>, PeerError>>;
}

/// A part of a stream of entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryChunk<T = KeyedEntry> {
    /// About 256 KiB of entries, or one entry that is larger. A chunk may be empty, which means that
    /// more will follow.
    pub entries: Vec<T>,
    /// With this chunk, all requested buckets up to this one are complete.
    pub complete_through: Option<Bucket>,
}
