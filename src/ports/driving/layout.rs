//! The `LayoutApi` driving port: what operators ask about partitions.

use async_trait::async_trait;
use lally_domain::NodeId;
use lally_domain::layout::{Layout, MoveId, NodeReport};
use serde::{Deserialize, Serialize};

/// The most copies of a key in a partitioned cluster.
pub const MAX_COPIES: u8 = 9;

/// Shows and changes the layout. Any node accepts these calls. Each returns within ten seconds and is cancel
/// safe, because changes are atomic.
#[async_trait]
pub trait LayoutApi: Send + Sync + 'static {
    /// Returns the layout and the progress of its moves. Also works without a majority, and with `copies: all`.
    async fn status(&self) -> LayoutStatus;

    /// Makes a change, or only checks it. Returns the status with the change. The moves follow in the background.
    ///
    /// # Errors
    /// [`LayoutError`].
    async fn change(
        &self,
        change: LayoutChange,
        is_dry_run: bool,
    ) -> Result<LayoutStatus, LayoutError>;
}

/// A layout change that an operator requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LayoutChange {
    /// Execute the plan now. This ends a pause.
    Apply,
    /// Begin no more moves.
    Pause,
    /// Set the number of copies of each partition.
    Copies(usize),
    /// Move all partitions away from this node.
    Remove(NodeId),
    /// Assign partitions again to a node that was removed.
    Add(NodeId),
    /// Begin a new era on this node, because most voters are permanently lost.
    Recover,
}

/// The layout, and how far it is from the plan.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LayoutStatus {
    /// The layout.
    pub layout: Layout,
    /// The leader of the voters, which changes the layout. `None` if there is no leader.
    pub leader: Option<NodeId>,
    /// The nodes of the cluster, and any other nodes that the layout names.
    pub nodes: Vec<NodeLayoutStatus>,
    /// How many partitions do not have the planned owners yet.
    pub to_move: usize,
    /// What each move of the layout waits for.
    pub moves: Vec<(MoveId, String)>,
    /// Why moves that are needed do not begin.
    pub waits_for: Option<String>,
}

/// A node in a [`LayoutStatus`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLayoutStatus {
    /// The node.
    pub id: NodeId,
    /// Whether it votes on changes.
    pub is_voter: bool,
    /// How many partitions the plan gives it.
    pub planned: usize,
    /// The node's report. `None` if the node does not respond.
    pub report: Option<NodeReport>,
}

/// Why the layout was not changed. The text says what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum LayoutError {
    /// The change is not possible in this cluster. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// No majority of the voters answers. Retry later. The text says if the change may still take effect.
    #[error("{0}")]
    Unavailable(String),
}
