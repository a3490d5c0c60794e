//! `MemoryLog`: a log in memory.

use std::sync::Arc;

use async_trait::async_trait;
use lally_ports::{
    Compacted, LogError, LogRecord, LogStats, OpLog, ReplayVisitor, Replayed, SnapshotSource,
};
use parking_lot::Mutex;

/// A log in memory. Its records can outlive it: [`reopen`](Self::reopen) simulates a restart.
#[derive(Debug, Default)]
pub struct MemoryLog {
    disk: Arc<Mutex<Disk>>,
    session: Mutex<Session>,
}

#[derive(Debug, Default)]
struct Disk {
    records: Vec<LogRecord>,
    is_full: bool,
}

#[derive(Debug, Default)]
struct Session {
    replayed: bool,
    appended: u64,
    ended: Option<LogError>,
    compacting: bool,
}

impl MemoryLog {
    /// The log after a restart, with the same records.
    #[must_use]
    pub fn reopen(&self) -> Self {
        Self { disk: Arc::clone(&self.disk), session: Mutex::default() }
    }

    /// Makes every append fail with this error from now on.
    pub fn fail(&self, error: LogError) {
        self.session.lock().ended = Some(error);
    }

    /// Simulates a full disk. Values are refused, removals are still accepted.
    pub fn fill_disk(&self) {
        self.disk.lock().is_full = true;
    }

    /// Ends the simulation of a full disk.
    pub fn free_disk(&self) {
        self.disk.lock().is_full = false;
    }

    async fn compact_alone(
        &self,
        mut source: Box<dyn SnapshotSource>,
    ) -> Result<Compacted, LogError> {
        let before = self.disk.lock().records.len();
        let mut entries = source.settle().await?;
        let mut snapshot = Vec::new();
        while let Some(chunk) = entries.next() {
            snapshot.extend(chunk.into_iter().map(LogRecord::Write));
        }
        let mut disk = self.disk.lock();
        let since = disk.records.split_off(before);
        // Only the highest clock bound and the highest GC watermark matter.
        let is_mark = |record: &LogRecord| {
            matches!(record, LogRecord::ClockBound(_) | LogRecord::GcWatermark(_))
        };
        disk.records.retain(is_mark);
        disk.records.extend(snapshot);
        let records = disk.records.len() as u64;
        disk.records.extend(since);
        Ok(Compacted { records, ..Compacted::default() })
    }
}

#[async_trait]
impl OpLog for MemoryLog {
    async fn replay(&self, mut visitor: Box<dyn ReplayVisitor>) -> Result<Replayed, LogError> {
        self.session.lock().replayed = true;
        let records = self.disk.lock().records.clone();
        let replayed = Replayed { records: records.len() as u64, ..Replayed::default() };
        for record in records {
            visitor.visit(record);
        }
        Ok(replayed)
    }

    async fn append(&self, records: &[LogRecord]) -> Result<(), LogError> {
        let mut session = self.session.lock();
        if let Some(error) = &session.ended {
            return Err(error.clone());
        }
        if !session.replayed {
            return Err(LogError::Failed("append before replay".into()));
        }
        let mut disk = self.disk.lock();
        if disk.is_full && records.iter().any(LogRecord::holds_value) {
            return Err(LogError::DiskFull);
        }
        session.appended += records.len() as u64;
        disk.records.extend_from_slice(records);
        Ok(())
    }

    async fn compact(&self, source: Box<dyn SnapshotSource>) -> Result<Compacted, LogError> {
        {
            let mut session = self.session.lock();
            if let Some(error) = &session.ended {
                return Err(error.clone());
            }
            if !session.replayed {
                return Err(LogError::Failed("compaction before replay".into()));
            }
            if std::mem::replace(&mut session.compacting, true) {
                return Err(LogError::Overloaded);
            }
        }
        let compacted = self.compact_alone(source).await;
        self.session.lock().compacting = false;
        compacted
    }

    fn stats(&self) -> LogStats {
        let (appended, is_full) = (self.session.lock().appended, self.disk.lock().is_full);
        LogStats { appended, is_full, ..LogStats::default() }
    }

    async fn sync(&self) -> Result<(), LogError> {
        Ok(())
    }

    async fn close(&self) -> Result<(), LogError> {
        self.session.lock().ended.get_or_insert(LogError::Closed);
        Ok(())
    }
}
