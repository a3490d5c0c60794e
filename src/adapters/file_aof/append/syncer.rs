//! `Syncer`: syncs the file to disk, one sync at a time.
//!
//! No sync is attempted after one has failed. The kernel reports an error only once, and the next sync would seem
//! to succeed.
//!
//! After a large sync, the data is dropped from the page cache. Only a backup reads it before the next start. And
//! large values are then copied into pages that were used a moment ago, not into new ones each time.

use std::time::{Duration, Instant};

use lally_ports::LogError;
use parking_lot::Mutex;

use crate::files::files::sync_failed;

use super::rotation::OpenSegment;
use super::sync_meter::SyncMeter;

/// The page cache is dropped if one sync covers at least this much. Below that rate, new pages cost less than
/// dropping the old ones.
const PAGE_CACHE_DROP_BYTES: u64 = 16 << 20;

#[derive(Default)]
pub(crate) struct Syncer {
    done: Mutex<SyncResult>,
    pub(crate) syncs: SyncMeter,
}

#[derive(Default)]
struct SyncResult {
    /// The error of the first failed sync.
    failure: Option<LogError>,
    /// The segment of the last sync, and how far it was synced.
    synced: u64,
    segment: u64,
}

impl Syncer {
    /// Syncs a segment. `bytes` is its length before this call. Returns how long the sync took.
    pub(crate) fn force(&self, segment: &OpenSegment, bytes: u64) -> Result<Duration, LogError> {
        let mut done = self.done.lock();
        if let Some(failure) = &done.failure {
            return Err(failure.clone());
        }
        let began = Instant::now();
        let synced = segment.disk.sync();
        let took = began.elapsed();
        self.syncs.record(took);
        if let Err(error) = synced {
            let failure = sync_failed(&segment.path, &error);
            done.failure = Some(failure.clone());
            return Err(failure);
        }
        if done.segment != segment.number {
            (done.segment, done.synced) = (segment.number, 0);
        }
        if bytes >= done.synced + PAGE_CACHE_DROP_BYTES {
            segment.disk.drop_page_cache(done.synced, bytes);
        }
        done.synced = bytes;
        Ok(took)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::disk::Disk;
    use std::io;
    use std::sync::Arc;

    /// A fake disk that records the calls to sync and to drop the page cache.
    #[derive(Default)]
    struct RecordingDisk {
        fails: bool,
        asked: Mutex<Vec<(u64, u64)>>,
    }

    impl Disk for Arc<RecordingDisk> {
        fn append(&self, _: &[u8]) -> io::Result<()> {
            Ok(())
        }

        fn sync(&self) -> io::Result<()> {
            self.asked.lock().push((0, 0));
            if self.fails { Err(io::ErrorKind::Other.into()) } else { Ok(()) }
        }

        fn truncate(&self, _: u64) -> io::Result<()> {
            Ok(())
        }

        fn allocate(&self, _: u64, _: u64) -> io::Result<()> {
            Ok(())
        }

        fn drop_page_cache(&self, from: u64, to: u64) {
            self.asked.lock().push((from, to));
        }
    }

    fn segment(number: u64, disk: &Arc<RecordingDisk>) -> OpenSegment {
        OpenSegment { number, path: "7.log".into(), disk: Box::new(Arc::clone(disk)), salt: 7 }
    }

    #[test]
    fn page_cache_is_dropped_only_after_large_sync() {
        let (disk, forcing) = (Arc::new(RecordingDisk::default()), Syncer::default());
        for (number, bytes) in [
            (1, 10),
            (1, PAGE_CACHE_DROP_BYTES + 9),
            (1, 2 * PAGE_CACHE_DROP_BYTES + 9),
            (1, 3 * PAGE_CACHE_DROP_BYTES),
            (2, PAGE_CACHE_DROP_BYTES),
        ] {
            forcing.force(&segment(number, &disk), bytes).unwrap();
        }
        let sync = (0, 0);
        let expected = [
            sync,
            sync,
            sync,
            (PAGE_CACHE_DROP_BYTES + 9, 2 * PAGE_CACHE_DROP_BYTES + 9),
            sync,
            sync,
            (0, PAGE_CACHE_DROP_BYTES),
        ];
        assert_eq!(*disk.asked.lock(), expected);
        assert_eq!(forcing.syncs.times().count(), 5);
    }

    #[test]
    fn failed_sync_is_not_retried_and_keeps_page_cache() {
        let (disk, forcing) = (
            Arc::new(RecordingDisk { fails: true, ..RecordingDisk::default() }),
            Syncer::default(),
        );
        let first = forcing.force(&segment(1, &disk), PAGE_CACHE_DROP_BYTES).unwrap_err();
        let second = forcing.force(&segment(2, &disk), PAGE_CACHE_DROP_BYTES).unwrap_err();
        assert_eq!(first, second);
        assert_eq!(*disk.asked.lock(), [(0, 0)]);
    }
}
