//! The `LayoutApi` driving port: what operators ask about partitions.

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::domain::NodeId;
use crate::domain::layout::{Layout, MoveId, NodeReport};

/// The most copies of a key in a partitioned cluster.
pub const MAX_COPIES: u8 = 9;

/// Shows and changes the layout. Any node takes the calls. Each returns within ten seconds, and is cancel safe: a change happens
/// as a whole or not at all.
#[async_trait]
pub trait LayoutApi: Send + Sync + 'static {
    /// The layout, and how its moves go. Also works without a majority, and with `copies: all`.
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

/// What an operator wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LayoutChange {
    /// Carry out the plan now. This ends a pause.
    Apply,
    /// Begin no more moves.
    Pause,
    /// Keep so many copies of each partition.
    Copies(usize),
    /// Move all partitions away from this node.
    Remove(NodeId),
    /// Give a node that was removed its share again.
    Add(NodeId),
    /// Begin a new era on this node, because most voters are lost for good.
    Recover,
}

/// The layout, and how far it is from the plan.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LayoutStatus {
    /// The layout.
    pub layout: Layout,
    /// The voter that changes it, if there is one.
    pub leader: Option<NodeId>,
    /// The members, and other nodes that the layout names.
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
    /// What it says. `None` if it does not answer.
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
