//! The `Consensus` port: a replicated register that holds the layout.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use lally_domain::NodeId;
use lally_domain::layout::{Layout, LayoutId};

/// Lets a few nodes, the *voters*, agree on each version of the layout. Each [era](LayoutId::era) has its own voters.
///
/// Contract:
/// * Two different layouts MUST NOT be committed with one id.
/// * A node MUST take part only in the era of [its layout](ConsensusHost::layout_id). Nothing runs until it founds an era, or a
///   leader makes it a voter.
/// * Every call MUST end by itself, and be cancel safe.
#[async_trait]
pub trait Consensus: Send + Sync + 'static {
    /// Attaches consensus to its node. All randomness comes from `seed`, which differs for each process.
    fn start(&self, me: NodeId, seed: u64, host: Arc<dyn ConsensusHost>);

    /// Stops sending and saving, and drops the host.
    fn stop(&self);

    /// Resumes voting after a start or a failed save. Call it about once a second.
    async fn tick(&self);

    /// Saves a state in which this node is the only voter and `layout` is committed. Returns whether that succeeded.
    /// The era begins with the first tick after the host has the layout.
    async fn found(&self, layout: Layout) -> bool;

    /// The latest layout that this voter knows to be committed, unless the host has it.
    fn committed(&self) -> Option<Layout>;

    /// Commits the successor of a committed layout, unless its version is taken.
    ///
    /// # Errors
    /// [`ConsensusError`].
    async fn commit(&self, layout: Layout) -> Result<(), ConsensusError>;

    /// Whether this node is the leader and has recently heard from a majority.
    fn is_leader(&self) -> bool;

    /// The voters, if this node is one.
    fn voters(&self) -> BTreeSet<NodeId>;

    /// On the leader, tries to make these nodes the voters. Call it periodically, since a voter may lose its state.
    async fn set_voters(&self, nodes: &BTreeSet<NodeId>);

    /// Asks these nodes whether a majority of the voters is among them.
    async fn has_majority(&self, nodes: &BTreeSet<NodeId>) -> bool;

    /// Handles a message that another node has [sent](ConsensusHost::send). The message may contain any bytes.
    async fn answer(&self, message: &[u8]) -> Option<Vec<u8>>;
}

/// What [`Consensus`] needs from its node.
#[async_trait]
pub trait ConsensusHost: Send + Sync + 'static {
    /// The id of the layout that the node uses.
    fn layout_id(&self) -> LayoutId;

    /// Whether the node has learned that it was started on an old copy of its disk.
    fn is_old_copy(&self) -> bool;

    /// The state that was set last, or that was saved before the start. Empty at first.
    fn state(&self) -> Bytes;

    /// Replaces the state. It may reach the disk at any time from now on.
    fn set_state(&self, state: Bytes);

    /// Makes the state durable. Returns `false` after an error or a timeout.
    async fn save(&self) -> bool;

    /// Sends a message to a node, which may be this one, and returns its [answer](Consensus::answer).
    async fn send(&self, to: NodeId, message: Vec<u8>, timeout: Duration) -> Option<Vec<u8>>;
}

/// Why a layout is not known to be committed. Retry with the latest layout, at the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ConsensusError {
    /// This node does not lead a majority, or the version is already in use. Nothing was changed.
    #[error("the layout was not committed")]
    Rejected,
    /// The voters did not confirm in time. The layout may still be committed.
    #[error("the voters did not confirm the layout in time")]
    TimedOut,
}
