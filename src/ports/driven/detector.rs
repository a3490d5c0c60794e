//! The `FailureDetector` port: which nodes are up.

use async_trait::async_trait;
use lally_domain::{Liveness, NodeId, NodeInfo};

/// Detects failed nodes. Its reports decide which nodes requests wait for. They never change the membership.
///
/// Contract (suite: `tests/it/contracts/detector.rs`):
/// * A node that stops answering MUST be reported down within a few seconds. One that answers again, or
///   comes back with a new generation, MUST be reported alive.
/// * Packets leave through [`PeerTransport::gossip`](crate::PeerTransport::gossip) and arrive through
///   [`receive`](Self::receive). Packets may be lost, repeated and reordered on both ways.
/// * A node that is no longer watched MUST NOT be sent anything, until it is watched again or heard of in a
///   later generation.
/// * `watch`, `unwatch`, `receive` and `reannounce` MUST NOT block. Except for `receive`, none of these calls
///   may be lost, however many packets arrive.
#[cfg_attr(feature = "testing", mockall::automock)]
#[async_trait]
pub trait FailureDetector: Send + Sync + 'static {
    /// Starts to watch this node. If it does not answer, it is reported down, also if it was reported so before.
    fn watch(&self, node: &NodeInfo);

    /// Stops watching a node that has left, up to the generation of this record. Nothing more is sent to it
    /// until it is watched again.
    fn unwatch(&self, node: &NodeInfo);

    /// Announces a new record of this node, with a higher generation.
    fn reannounce(&self, me: &NodeInfo);

    /// Handles a gossip packet from a peer. The packet may contain any bytes.
    fn receive(&self, packet: &[u8]);

    /// The next change; `None` once the detector has ended. Cancel safe.
    async fn next_change(&self) -> Option<LivenessChange>;

    /// Announces to the peers that this node is leaving, and stops the detector.
    async fn leave(&self);
}

/// A change of a node's liveness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LivenessChange {
    /// The node.
    pub id: NodeId,
    /// The generation of the node that the change applies to.
    pub generation: u64,
    /// Its peer address. With it, this node can ask for the record of a node it does not know yet.
    pub grpc_addr: String,
    /// The new liveness.
    pub liveness: Liveness,
}
