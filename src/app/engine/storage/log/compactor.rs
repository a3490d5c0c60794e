//! `Compactor`: compacts the log when that is worthwhile, and on request.
//!
//! Writes continue meanwhile. The log needs two things from the store. First, everything logged before must
//! be in it (`in_flight`). Then the log gets its entries, a few at a time.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lally_domain::{BucketSet, Key, KeyList, KeyedEntry};
use lally_ports::{ClientError, Compacted, LogError, OpLog, SnapshotEntries, SnapshotSource};

use crate::storage::keyspace::Keyspace;
use crate::storage::replica::Replica;

/// How often the length of the log is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long after a failed compaction the next one starts.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// How long logged changes may take to reach the store.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How much is passed to the log at a time.
const CHUNK_ENTRIES: usize = 256;
const CHUNK_BYTES: usize = 1 << 20;

pub(crate) struct Compactor {
    pub(crate) replica: Arc<Replica>,
    pub(crate) log: Arc<dyn OpLog>,
}

impl Compactor {
    /// Compacts the log whenever that is worthwhile, until dropped.
    pub(crate) async fn run(&self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let log_sizes = self.log.stats().log_sizes(&self.replica.store().stats());
            if log_sizes.is_compaction_due() && self.compact().await.is_err() {
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
    }

    /// Compacts the log now. Cancel safety: dropping the future may leave the compaction unfinished. Nothing is lost.
    ///
    /// # Errors
    /// Those of [`OpLog::compact`], as a client sees them. The log is unchanged then.
    pub(crate) async fn compact(&self) -> Result<Compacted, ClientError> {
        let source = StoreSnapshot { replica: Arc::clone(&self.replica) };
        match self.log.compact(Box::new(source)).await {
            Ok(compacted) => {
                let Compacted { records, bytes_before, bytes_after } = compacted;
                tracing::info!(records, bytes_before, bytes_after, "log compacted");
                Ok(compacted)
            }
            Err(LogError::Overloaded) => Err(ClientError::Overloaded(BUSY)),
            // The copy has failed. If the log itself fails, the node ends.
            Err(LogError::Failed(reason)) => {
                tracing::warn!(%reason, "log compaction failed");
                Err(ClientError::LogFailed(format!("log compaction failed: {reason}")))
            }
            Err(error) => {
                tracing::warn!(%error, "log compaction failed");
                Err(ClientError::from(&error))
            }
        }
    }
}

const BUSY: &str = "a log compaction is already running";

struct StoreSnapshot {
    replica: Arc<Replica>,
}

#[async_trait]
impl SnapshotSource for StoreSnapshot {
    async fn settle(&mut self) -> Result<Box<dyn SnapshotEntries>, LogError> {
        let settled = self.replica.settled();
        if tokio::time::timeout(SETTLE_TIMEOUT, settled).await.is_err() {
            return Err(LogError::Failed(
                "timed out waiting for logged writes to reach memory".into(),
            ));
        }
        Ok(Box::new(Entries { store: Arc::clone(self.replica.store()), left: None }))
    }
}

struct Entries {
    store: Arc<Keyspace>,
    /// The keys that are left, once all keys have been scanned.
    left: Option<KeyList>,
}

impl SnapshotEntries for Entries {
    fn next(&mut self) -> Option<Vec<KeyedEntry>> {
        let store = &self.store;
        let left = self.left.get_or_insert_with(|| store.keys_in(&BucketSet::all()));
        if left.len() == 0 {
            return None;
        }
        // A key that is gone by now was expunged. The log says so after the snapshot.
        let entries = |key: Key| store.read(&key).into_keyed(&key).collect::<Vec<_>>();
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while chunk.len() < CHUNK_ENTRIES
            && bytes < CHUNK_BYTES
            && let Some(key) = left.next()
        {
            let entries = entries(key);
            bytes += entries.iter().map(KeyedEntry::payload_bytes).sum::<usize>();
            chunk.extend(entries);
        }
        Some(chunk)
    }
}
