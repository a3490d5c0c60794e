//! The `FailureDetector` port: which members are up.

use async_trait::async_trait;

use crate::domain::{Liveness, Member, NodeId};

/// Watches the members. Its reports decide who is waited for, never who is a member.
///
/// Contract (suite: `tests/it/contracts/detector.rs`):
/// * A member that stops answering MUST be reported down within a few seconds. One that answers again, or
///   comes back with a new generation, MUST be reported alive.
/// * Packets leave through [`PeerTransport::gossip`](super::PeerTransport::gossip) and arrive through
///   [`receive`](Self::receive). Packets may be lost, repeated and reordered on both ways.
/// * A member that is no longer watched MUST NOT be sent anything, until it is watched again or heard of in a
///   later generation.
/// * `watch`, `unwatch`, `receive` and `reannounce` MUST NOT block. Except for `receive`, none of these calls
///   may be lost, however many packets arrive.
#[cfg_attr(test, mockall::automock)]
#[async_trait]
pub trait FailureDetector: Send + Sync + 'static {
    /// Starts to watch this member. If it does not answer, it is reported down, also if it was reported so before.
    fn watch(&self, member: &Member);

    /// Stops watching a member that has left, up to the generation of this record. Nothing more is sent to it
    /// until it is watched again.
    fn unwatch(&self, member: &Member);

    /// Announces a new record of this node, with a higher generation.
    fn reannounce(&self, me: &Member);

    /// Takes in a packet from a peer. It may contain any bytes.
    fn receive(&self, packet: &[u8]);

    /// The next change; `None` once the detector has ended. Cancel safe.
    async fn next_change(&self) -> Option<LivenessChange>;

    /// Tells the others that this node is leaving, and ends.
    async fn leave(&self);
}

/// A change of a member's liveness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LivenessChange {
    /// The member.
    pub id: NodeId,
    /// The generation that this is about.
    pub generation: u64,
    /// Its peer address. With it, this node can ask for the record of a member it does not know yet.
    pub grpc_addr: String,
    /// The new liveness.
    pub liveness: Liveness,
}
