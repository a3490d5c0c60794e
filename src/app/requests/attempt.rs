//! The parts of an attempt to write: what to write, which members must acknowledge it, and what a replica replies.

use tokio::time::Instant;

use crate::domain::{
    Content, Key, MemberView, NodeId, QuorumSpec, TraceContext, Version, WriteQuorum,
};
use crate::ports::{ApplyError, PeerError, WriteReply};

/// A write of a client.
pub(crate) struct Write {
    pub(crate) key: Key,
    pub(crate) content: Content,
    pub(crate) quorum: QuorumSpec,
    pub(crate) deadline: Instant,
    pub(crate) trace: Option<TraceContext>,
    /// If this node already holds it: its version.
    pub(crate) held: Option<Version>,
    /// Whether it fails if a replica holds something newer, instead of being written again with a later version.
    pub(crate) yields: bool,
}

impl Write {
    /// A write that this node does not hold yet, and that is repeated if a replica holds something newer.
    pub(crate) const fn new(
        key: Key,
        content: Content,
        quorum: QuorumSpec,
        deadline: Instant,
        trace: Option<TraceContext>,
    ) -> Self {
        Self { key, content, quorum, deadline, trace, held: None, yields: false }
    }
}

/// A reply to one attempt.
pub(crate) struct ReplicaReply {
    pub(crate) attempt: u8,
    pub(crate) node: NodeId,
    pub(crate) result: Result<WriteReply, Failure>,
    /// For a batched write: when the batch ended. The request may see the reply later.
    pub(crate) arrived: Option<Instant>,
}

/// Why a replica did not accept a write.
pub(crate) enum Failure {
    Here(ApplyError),
    There(PeerError),
}

/// The quorum of a write: the members that may acknowledge it, and how many of them must.
pub(crate) fn quorum(write: &Write, view: &MemberView) -> WriteQuorum {
    WriteQuorum::new(write.quorum.among(view.size()), view.replicas())
}
