//! The `PeerTransport` port: how this node reaches its peers.

use std::time::Duration;

use async_trait::async_trait;
use lally_domain::layout::{Epoch, LayoutId};
use lally_domain::{
    BucketSet, ClockReading, Digest, DigestLevel, Key, KeyState, KeyedEntry, NodeId, NodeInfo,
    ReadTarget, Summary, Timestamp, TraceContext,
};

use crate::{ApplyError, Certification, EntryStream, LogError, Packet, PeerStats, WriteReply};

/// The version of the protocol between nodes.
pub const PROTOCOL_VERSION: u32 = 1;

/// The connections to the other nodes.
///
/// Contract (suite: `tests/it/contracts/transport.rs`):
/// * Every call MUST return within its timeout, or within a few seconds if it has none, whatever the peer or
///   the network does.
/// * [`PeerError::Unreachable`] MUST be returned only if the peer certainly did not see the request. If it
///   may have acted, the error is [`PeerError::TimedOut`].
/// * A request for a node id MUST NOT be served by a node with another id, cluster or protocol.
/// * A call to a peer that is known to be gone MUST fail at once, not after the timeout. The transport MUST
///   try to reconnect in the background, with backoff, so that a later call succeeds. After
///   [`release`](PeerTransport::release), it MUST NOT try until the next call.
/// * A host name SHOULD be resolved for every new connection. If that fails, the last address that
///   worked SHOULD be used.
/// * Dropping the future of a call does not take back a request that is already on its way. A request that
///   still waits for a connection may remain unsent.
/// * Packets MUST arrive at most once, and those of one channel in the order in which they were sent. They SHOULD only be lost
///   if a connection breaks, or cannot be opened after they were queued. Anything else may overtake each other.
/// * The trace of a `write` or `read` SHOULD reach the peer's [`ReplicaApi`](crate::ReplicaApi). No call
///   fails because of its trace.
#[cfg_attr(feature = "testing", mockall::automock)]
#[async_trait]
pub trait PeerTransport: Send + Sync + 'static {
    /// Sends a repair to the peer, which merges it in.
    async fn write(
        &self,
        peer: &Peer,
        write: KeyedEntry,
        call: PeerCall,
    ) -> Result<WriteReply, PeerError>;

    /// Returns the peer's copy of the read target, including tombstones.
    async fn read(
        &self,
        peer: &Peer,
        target: ReadTarget,
        call: PeerCall,
    ) -> Result<KeyState, PeerError>;

    /// Queues a packet for these peers, who get it in [`ReplicaApi::receive`](crate::ReplicaApi::receive). Never waits. Returns
    /// the peers whose queues are full.
    fn send(&self, peers: &[Peer], packet: &Packet) -> Vec<NodeId>;

    /// Whether the last attempt to connect to this peer has failed, so that a commit would be lost.
    fn is_unreachable(&self, peer: NodeId) -> bool;

    /// All current addresses of `HOST:PORT`. The host is an IPv4 address, an `[IPv6]` address or a DNS name,
    /// which several nodes may share. A name that does not resolve is returned unchanged, and a call to it
    /// reports the reason. Returns within a second, whatever the resolver does.
    async fn resolve(&self, addr: &str) -> Vec<String> {
        vec![addr.to_owned()]
    }

    /// Announces this node to the node at this address. Returns that node's own announcement.
    async fn announce(
        &self,
        addr: &str,
        announcement: Announcement,
        timeout: Duration,
    ) -> Result<Announcement, PeerError>;

    /// Sends a packet of the failure detector to this address. The packet may be lost, like any datagram.
    /// Never waits for more than a place in a bounded queue.
    fn gossip(&self, addr: &str, packet: Vec<u8>);

    /// The peer's digest of all entries.
    async fn digest(&self, peer: &Peer, timeout: Duration) -> Result<Digest, PeerError>;

    /// The readings of the peer's clocks when it answered.
    async fn clocks(&self, peer: &Peer, timeout: Duration) -> Result<ClockReading, PeerError>;

    /// The peer's digests of a level, exactly [`DigestLevel::len`] of them.
    async fn level_digests(
        &self,
        peer: &Peer,
        level: DigestLevel,
        timeout: Duration,
    ) -> Result<Vec<u64>, PeerError>;

    /// Streams the peer's entries in these buckets, ordered by bucket. The last chunk is complete through
    /// [`Bucket::LAST`](lally_domain::Bucket::LAST).
    async fn pull(
        &self,
        peer: &Peer,
        buckets: BucketSet,
    ) -> Result<Box<dyn EntryStream>, PeerError>;

    /// Like [`pull`](Self::pull), with summaries instead of entries.
    async fn summaries(
        &self,
        peer: &Peer,
        buckets: BucketSet,
    ) -> Result<Box<dyn EntryStream<Summary>>, PeerError>;

    /// Streams the peer's entries of these keys, at most [`MAX_FETCHED_KEYS`](crate::MAX_FETCHED_KEYS) of them. Keys
    /// that the peer does not hold are left out. The stream ends like that of a [`pull`](Self::pull).
    async fn fetch(&self, peer: &Peer, keys: Vec<Key>) -> Result<Box<dyn EntryStream>, PeerError>;

    /// Sends many entries to the peer, which merges them in. They do not share a connection with `write` and
    /// `read`. `Ok` means that the peer holds each of them or a newer one, except those that it refused
    /// because of their clock. After an error, it may hold some of them. After [`PeerError::DiskFull`], it
    /// holds all removals, if its reserve has lasted.
    async fn push(
        &self,
        peer: &Peer,
        writes: Vec<KeyedEntry>,
        timeout: Duration,
    ) -> Result<(), PeerError>;

    /// Certifies the peer at a GC watermark, like [`ReplicaApi::fence`](crate::ReplicaApi::fence). A refusal is
    /// [`PeerError::Rejected`].
    async fn fence(
        &self,
        peer: &Peer,
        certification: Certification,
        timeout: Duration,
    ) -> Result<(), PeerError>;

    /// The smoothed round-trip time of recent reads at this peer, or of writes if there were no reads. `None`
    /// if there were neither.
    fn round_trip(&self, peer: NodeId) -> Option<Duration>;

    /// Statistics of the reads and writes sent to this peer. Empty if the adapter does not count them.
    fn stats(&self, peer: NodeId) -> PeerStats;

    /// Disconnects from a peer that has left. A later call connects again. Never waits. Calls in flight continue.
    fn release(&self, peer: &Peer);

    /// Closes every connection, once the calls in flight have finished or timed out.
    async fn close(&self);
}

/// The timeout and the trace of a read or write at a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerCall {
    /// How long the call may take. See [`PeerTransport`].
    pub timeout: Duration,
    /// The trace of the client's request, if it has one.
    pub trace: Option<TraceContext>,
    /// For reads: see [`Caller::epoch`](crate::Caller::epoch). It MUST reach the peer.
    pub epoch: Epoch,
}

impl From<Duration> for PeerCall {
    /// Builds a call without a trace.
    fn from(timeout: Duration) -> Self {
        Self { timeout, trace: None, epoch: Epoch::default() }
    }
}

/// A node that is expected at an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The id of the expected node.
    pub id: NodeId,
    /// `HOST:PORT` of its peer port.
    pub addr: String,
}

impl From<&NodeInfo> for Peer {
    fn from(node: &NodeInfo) -> Self {
        Self { id: node.id, addr: node.grpc_addr.clone() }
    }
}

/// The protocol versions that a node speaks, both ends included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProtocolRange {
    /// The oldest supported version.
    pub min: u32,
    /// The newest supported version.
    pub max: u32,
}

impl ProtocolRange {
    /// The versions that this release speaks.
    pub const OURS: Self = Self { min: PROTOCOL_VERSION, max: PROTOCOL_VERSION };

    /// Whether two nodes have a version in common.
    pub const fn overlaps(self, other: Self) -> bool {
        self.min <= other.max && other.min <= self.max
    }
}

/// What a node announces about itself and the nodes it knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announcement {
    /// The name of its cluster.
    pub cluster: String,
    /// The protocol versions it speaks.
    pub protocol: ProtocolRange,
    /// The sender's own record.
    pub sender: NodeInfo,
    /// The other nodes it knows, including those that have left.
    pub nodes: Vec<NodeInfo>,
    /// The sender's GC watermark: it holds every entry with a timestamp up to here, and no tombstones that old.
    /// Zero if it has no GC watermark.
    pub gc_watermark: Timestamp,
    /// The release that the sender runs, for people to read. Empty if the sender does not say.
    pub version: String,
    /// The address that the sender called. Empty in an answer, and if the sender does not say.
    pub called: String,
    /// Whether the sender has every write that was acknowledged while it was away. That holds if it was never away,
    /// or has since compared its data with all nodes, or with one complete node.
    pub is_complete: bool,
    /// The memory limit of the sender, in bytes. 0 if it has none.
    pub max_memory: u64,
    /// The layout of the sender.
    pub layout: LayoutId,
}

/// Why two nodes are incompatible. Nothing was changed on either side. Retrying does not help until one
/// of them is configured differently.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The cluster names differ.
    #[error(
        "wrong cluster: this node belongs to {ours:?}, the other to {theirs:?}; set the same --cluster-name on both, or another --seed-node"
    )]
    WrongCluster {
        /// The cluster of the node that refuses.
        ours: String,
        /// The cluster of the node that was refused.
        theirs: String,
    },
    /// The nodes have no protocol version in common.
    #[error(
        "no common protocol: this node speaks {}..={}, the other {}..={}; upgrade the older one",
        ours.min, ours.max, theirs.min, theirs.max
    )]
    WrongProtocol {
        /// The versions of the node that refuses.
        ours: ProtocolRange,
        /// The versions of the node that was refused.
        theirs: ProtocolRange,
    },
    /// Another node than expected answered at the address.
    #[error("wrong node at this address: expected {expected}, found {found}")]
    WrongNode {
        /// The expected node.
        expected: NodeId,
        /// The node that answered.
        found: NodeId,
    },
    /// The node reached itself, because its own address is among its seed nodes.
    #[error("this address is the node's own")]
    Myself,
    /// Another process runs with the identity of this node.
    #[error(
        "the node at {addr} has the same node id as this one: one data directory is a copy of the other; remove node.json from the copy and start it with --fresh"
    )]
    SameIdentity {
        /// The address that the other process advertises.
        addr: String,
    },
    /// Another node advertises the address of this one.
    #[error("both nodes advertise the address {addr}; give each node its own --advertise-addr")]
    SameAddress {
        /// The address that both advertise.
        addr: String,
    },
}

/// Why a call to a peer failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The peer did not see the request. Retry once it is back.
    #[error("the peer is unreachable: {0}")]
    Unreachable(String),
    /// There was no answer in time, or the connection broke before it. The peer may have acted.
    #[error("the peer did not answer in time")]
    TimedOut,
    /// The two nodes are incompatible. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] HandshakeError),
    /// The peer saw the request and did not execute it, because of clock drift, a full disk, or
    /// because it is starting or stopping. Its state is unchanged. Exception: after a `push`, it may
    /// hold some of the entries.
    #[error("the peer rejected the request: {0}")]
    Rejected(String),
    /// The peer has no disk space for the pushed values.
    #[error("the peer's disk is full")]
    DiskFull,
    /// The peer sent something that is not part of the protocol. The connection was dropped.
    #[error("protocol error from the peer: {0}")]
    Protocol(String),
}

impl PeerError {
    /// The error of a push when the peer refuses one of its entries.
    pub fn of_push(refused: &ApplyError) -> Self {
        match refused {
            ApplyError::Log(LogError::DiskFull) => Self::DiskFull,
            other => Self::Rejected(other.to_string()),
        }
    }

    /// The kinds of errors, in the order of [`PeerStats::failures`].
    pub const REASONS: [&'static str; 5] =
        ["unreachable", "timed_out", "refused", "rejected", "protocol"];

    pub(crate) const fn place(&self) -> usize {
        match self {
            Self::Unreachable(_) => 0,
            Self::TimedOut => 1,
            Self::Refused(_) => 2,
            Self::Rejected(_) | Self::DiskFull => 3,
            Self::Protocol(_) => 4,
        }
    }
}
