//! The identity of this node. It is read from the metadata, and its generation rises by one before the node serves.

use lally_domain::{LocalData, NodeId, Phase};
use lally_ports::{LayoutMetadata, MetadataError, MetadataStore, NodeMetadata};

/// A node as it was when it last ran. Reading it changes nothing. [`claim`](Self::claim) begins the next generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    metadata: NodeMetadata,
    last_phase: Option<Phase>,
}

impl Identity {
    /// The node saved in `metadata`, or a new one with the id `new_id`.
    ///
    /// # Errors
    /// [`IdentityError`] when the metadata cannot be read or belongs to another cluster.
    pub async fn load(
        metadata: &dyn MetadataStore,
        cluster: &str,
        new_id: NodeId,
    ) -> Result<Self, IdentityError> {
        let last = metadata.load().await?;
        if let Some(last) = &last
            && last.cluster != cluster
        {
            let (ours, theirs) = (cluster.to_owned(), last.cluster.clone());
            return Err(IdentityError::OtherCluster { ours, theirs });
        }
        let last_phase = last.as_ref().map(|last| last.phase);
        let metadata = last.unwrap_or_else(|| NodeMetadata {
            id: new_id,
            generation: 0,
            phase: Phase::Joining,
            cluster: cluster.to_owned(),
            nodes: Vec::new(),
            term: 0,
            replacements: Vec::new(),
            layout: LayoutMetadata::default(),
        });
        Ok(Self { metadata, last_phase })
    }

    /// The id of the node.
    pub const fn id(&self) -> NodeId {
        self.metadata.id
    }

    /// Whether it knows any other node.
    pub const fn knows_peers(&self) -> bool {
        !self.metadata.nodes.is_empty()
    }

    /// Begins the next generation, which is durable when this returns. If the node continues without the data
    /// it had, the metadata says that it has to join again. So this must be called before the data is changed.
    /// Otherwise, a crash in between would leave an empty node that counts for quorums.
    ///
    /// Returns the metadata, and the phase that the node had reached before; `None` if this is its first start.
    ///
    /// # Errors
    /// [`IdentityError`]. The metadata is unchanged then.
    pub async fn claim(
        self,
        metadata: &dyn MetadataStore,
        data: LocalData,
    ) -> Result<(NodeMetadata, Option<Phase>), IdentityError> {
        let mut claimed = self.metadata;
        claimed.generation += 1;
        if data != LocalData::All {
            claimed.phase = Phase::Joining;
        }
        metadata.save(&claimed).await?;
        Ok((claimed, self.last_phase))
    }
}

/// Combines [`Identity::load`] and [`Identity::claim`] for a node that keeps all its data.
///
/// # Errors
/// The errors of `load` and `claim`.
pub async fn claim_identity(
    metadata: &dyn MetadataStore,
    cluster: &str,
    new_id: NodeId,
) -> Result<(NodeMetadata, Option<Phase>), IdentityError> {
    Identity::load(metadata, cluster, new_id).await?.claim(metadata, LocalData::All).await
}

/// The node cannot determine its identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The metadata cannot be read or written.
    #[error(transparent)]
    NodeMetadata(#[from] MetadataError),
    /// The data belongs to another cluster.
    #[error(
        "the data directory belongs to the cluster {theirs:?}, not to {ours:?}; start with --cluster-name {theirs} or another --data-dir"
    )]
    OtherCluster {
        /// The configured name.
        ours: String,
        /// The name in the data directory.
        theirs: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_ports::MockMetadataStore;

    /// The metadata of a node that had joined in its third generation.
    fn kept(cluster: &str) -> MockMetadataStore {
        let last = NodeMetadata {
            id: NodeId::new(7),
            generation: 3,
            phase: Phase::Joined,
            cluster: cluster.into(),
            nodes: Vec::new(),
            term: 0,
            replacements: Vec::new(),
            layout: LayoutMetadata::default(),
        };
        let mut metadata = MockMetadataStore::new();
        metadata.expect_load().returning(move || Ok(Some(last.clone())));
        metadata
    }

    #[tokio::test]
    async fn restart_increments_generation_and_keeps_id() {
        let mut metadata = kept("lally");
        metadata
            .expect_save()
            .times(1)
            .withf(|metadata| metadata.generation == 4)
            .returning(|_| Ok(()));
        let (claimed, last) = claim_identity(&metadata, "lally", NodeId::new(9)).await.unwrap();
        assert_eq!((claimed.id, claimed.generation), (NodeId::new(7), 4));
        assert_eq!(last, Some(Phase::Joined));
    }

    #[tokio::test]
    async fn node_without_its_data_is_saved_as_joining() {
        for (data, phase) in [
            (LocalData::All, Phase::Joined),
            (LocalData::None, Phase::Joining),
            (LocalData::Replaced, Phase::Joining),
            (LocalData::Incomplete, Phase::Joining),
        ] {
            let mut metadata = kept("lally");
            metadata.expect_save().times(1).withf(move |b| b.phase == phase).returning(|_| Ok(()));
            let identity = Identity::load(&metadata, "lally", NodeId::new(9)).await.unwrap();
            let (_, last) = identity.claim(&metadata, data).await.unwrap();
            assert_eq!(last, Some(Phase::Joined));
        }
    }

    #[tokio::test]
    async fn metadata_of_other_cluster_is_rejected_and_unchanged() {
        let mut metadata = kept("blue");
        metadata.expect_save().times(0);
        let refused = claim_identity(&metadata, "green", NodeId::new(9)).await.unwrap_err();
        assert!(refused.to_string().contains("--cluster-name blue"), "{refused}");
    }
}
