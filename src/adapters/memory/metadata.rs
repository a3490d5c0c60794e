//! `MemoryMetadata`: metadata in memory.

use async_trait::async_trait;
use lally_ports::{MetadataError, MetadataStore, NodeMetadata};
use parking_lot::Mutex;

/// Holds the last saved metadata.
#[derive(Debug, Default)]
pub struct MemoryMetadata(Mutex<Option<NodeMetadata>>);

#[async_trait]
impl MetadataStore for MemoryMetadata {
    async fn load(&self) -> Result<Option<NodeMetadata>, MetadataError> {
        Ok(self.0.lock().clone())
    }

    async fn save(&self, metadata: &NodeMetadata) -> Result<(), MetadataError> {
        *self.0.lock() = Some(metadata.clone());
        Ok(())
    }
}
