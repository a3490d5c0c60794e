//! `DigestChecker`: checks the digests against the entries, slowly and for as long as the node runs.
//!
//! A bug or a flipped bit can make a digest wrong. Nodes that hold the same data would then compare and
//! search a bucket again and again. So the digests are computed again and repaired, one part
//! ([`PARTS`]) every two minutes, and all of them in about an hour. A part costs a scan of its
//! keys on a separate thread, while requests continue. If a scan takes long, the pauses are longer, so that scans
//! never use more than a hundredth of one core.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lally_domain::{PARTITIONS, Partition};
use tokio::time::Instant;

use crate::runtime::store_scans::StoreScans;
use crate::storage::keyspace::Keyspace;

/// The number of groups of partitions that are checked in turn.
const PARTS: usize = 32;

/// The minimum pause between two parts.
const PAUSE_MIN: Duration = Duration::from_secs(120);

/// How much longer the pause after a scan is than the scan.
const PAUSE_FACTOR: u32 = 100;

pub(crate) struct DigestChecker {
    store: Arc<Keyspace>,
    scans: StoreScans,
    drifted: AtomicU64,
}

impl DigestChecker {
    pub(crate) const fn new(store: Arc<Keyspace>, scans: StoreScans) -> Self {
        Self { store, scans, drifted: AtomicU64::new(0) }
    }

    /// Buckets whose digest was wrong and was repaired, since the start.
    pub(crate) fn drifted(&self) -> u64 {
        self.drifted.load(Ordering::Relaxed)
    }

    pub(crate) async fn run(&self) {
        let mut pause = PAUSE_MIN;
        for part in (0..PARTS).cycle() {
            tokio::time::sleep(pause).await;
            let began = Instant::now();
            self.verify(part).await;
            pause = PAUSE_MIN.max(began.elapsed().saturating_mul(PAUSE_FACTOR));
        }
    }

    async fn verify(&self, part: usize) {
        let partitions = Partition::all().filter(move |it| it.index() * PARTS / PARTITIONS == part);
        let buckets = self.scans.run(&self.store, |store| store.recount(partitions)).await;
        if buckets > 0 {
            self.drifted.fetch_add(buckets, Ordering::Relaxed);
            tracing::warn!(buckets, part, "digests did not match the data; repaired");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_adapters::dash_store::DashStore;
    use lally_domain::{Bucket, Digest};

    #[tokio::test(start_paused = true)]
    async fn all_drifted_digests_are_repaired_and_counted_in_one_cycle() {
        let store = Arc::new(Keyspace::new(Arc::new(DashStore::new())));
        for bucket in [0, 2_047, 2_048, u16::MAX] {
            store.damage(Bucket::new(bucket), u64::from(bucket) + 1);
        }
        let checker = DigestChecker::new(Arc::clone(&store), StoreScans::InPlace);
        for (parts, drifted) in [(1, 2), (31, 3), (32, 4)] {
            let time = PAUSE_MIN * parts + Duration::from_secs(1);
            assert!(tokio::time::timeout(time, checker.run()).await.is_err());
            assert_eq!(checker.drifted(), drifted);
        }
        assert_eq!(store.digest(), Digest::default());
    }
}
