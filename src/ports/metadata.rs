//! The `MetadataStore` port: what a node remembers of itself and the other members across restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use crate::domain::layout::{Layout, ShardId};
use crate::domain::{Member, NodeId, Phase};

/// Stores a [`NodeMetadata`].
///
/// Contract (suite: `tests/it/contracts/metadata.rs`): after `save` has returned `Ok`, every later `load`
/// returns that metadata or a newer one, even after a power cut. A crash during `save` leaves the old
/// metadata or the new one.
#[cfg_attr(test, mockall::automock)]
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
    /// The last [generation](Member::generation) that it used.
    pub generation: u64,
    /// The phase it had reached. A node that never had all the data must join before it serves.
    pub phase: Phase,
    /// The latest term of a home node that it has agreed to.
    pub term: u64,
    /// The name of its cluster.
    pub cluster: String,
    /// The other members it knew, including those that have left.
    pub members: Vec<Member>,
    /// Those of them that are [about to replace](crate::domain::MemberView::replacements) another one.
    pub replacements: Vec<NodeId>,
    /// What it knows of partitions.
    pub layout: LayoutMetadata,
}

/// What a node of a partitioned cluster remembers. With `copies: all`, it is the default.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LayoutMetadata {
    /// The latest layout that it knows.
    pub layout: Arc<Layout>,
    /// [`NodeMetadata::term`] for its other shards.
    pub terms: BTreeMap<ShardId, u64>,
    /// Its state as a voter.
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
