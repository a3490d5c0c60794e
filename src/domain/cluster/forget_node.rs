//! The results of forgetting a node ([`ClusterView::forget`](crate::ClusterView::forget)).

use crate::{NodeId, NodeInfo};

/// The result of forgetting a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Forgotten {
    /// The node no longer counts. This is its new record.
    Now(NodeInfo),
    /// The node had already been forgotten.
    Before,
}

/// Why a node was not forgotten. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CannotForget {
    /// This node knows no node with this id.
    #[error("no node with the id {0} is known here")]
    Unknown(NodeId),
    /// The id is that of this node.
    #[error("{0} is this node; to remove it, stop it")]
    ThisNode(NodeId),
    /// The node is not known to be down.
    #[error("the node {0} is not down; to remove a node that is up, stop it")]
    NotDown(NodeId),
}
