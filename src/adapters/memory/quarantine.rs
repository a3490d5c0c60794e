//! `MemoryQuarantine`: a quarantine in memory.

use async_trait::async_trait;
use lally_domain::{KeyedEntry, Timestamp};
use lally_ports::{Quarantine, QuarantineError};
use parking_lot::Mutex;

/// A quarantine in memory.
#[derive(Debug, Default)]
pub struct MemoryQuarantine(Mutex<Vec<KeyedEntry>>);

impl MemoryQuarantine {
    /// All entries, oldest first.
    pub fn kept(&self) -> Vec<KeyedEntry> {
        self.0.lock().clone()
    }
}

#[async_trait]
impl Quarantine for MemoryQuarantine {
    async fn keep(
        &self,
        entries: &[KeyedEntry],
        _now: Timestamp,
        _reason: &str,
    ) -> Result<String, QuarantineError> {
        let mut kept = self.0.lock();
        kept.extend_from_slice(entries);
        Ok("memory".to_owned())
    }
}
