//! The `MetadataStore` port: what a node remembers of itself and the other nodes across restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use lally_domain::layout::{Layout, ShardId};
use lally_domain::{NodeId, NodeInfo, Phase};

/// Stores a [`NodeMetadata`].
///
/// Contract (suite: `tests/it/contracts/metadata.rs`): after `save` has returned `Ok`, every later `load`
/// returns that metadata or a newer one, even after a power cut. A crash during `save` leaves the old
/// metadata or the new one.
#[cfg_attr(feature = "testing", mockall::automock)]
#[async_trait]
pub trait MetadataStore: Send + Sync + 'static {
    /// The metadata as last saved; `None` if there is none.
    async fn load(&self) -> Result<Option<NodeMetadata>, MetadataError>;

    /// Replaces the metadata.
    async fn save(&self, metadata: &NodeMetadata) -> Result<(), MetadataError>;
}

/// What a node remembers of itself and its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeMetadata {
    /// Its id, which stays the same as long as the data directory exists.
    pub id: NodeId,
    /// The last [generation](NodeInfo::generation) that it used.
    pub generation: u64,
    /// The phase that the node had reached. A node that never had all the data must join before it serves.
    pub phase: Phase,
    /// The latest primary term that this node has accepted.
    pub term: u64,
    /// The name of its cluster.
    pub cluster: String,
    /// The other nodes it knew, including those that have left.
    pub nodes: Vec<NodeInfo>,
    /// The known nodes that are [about to replace](lally_domain::ClusterView::replacements) another node.
    pub replacements: Vec<NodeId>,
    /// The node's saved state about partitions.
    pub layout: LayoutMetadata,
}

/// What a node of a partitioned cluster remembers. With `copies: all`, it is the default.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LayoutMetadata {
    /// The latest layout that it knows.
    pub layout: Arc<Layout>,
    /// The equivalent of [`NodeMetadata::term`] for each of the node's other shards.
    pub terms: BTreeMap<ShardId, u64>,
    /// The node's consensus state as a voter.
    pub consensus: Bytes,
}

/// The metadata could not be read or written. The saved metadata is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {reason}")]
pub struct MetadataError {
    /// The file.
    pub file: String,
    /// What went wrong, and what to do.
    pub reason: String,
}
