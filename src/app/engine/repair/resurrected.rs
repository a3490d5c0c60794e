//! `ResurrectedEntries`: removes entries that must not come back.
//!
//! While a node was away, others may have removed keys and dropped the tombstones. The node still holds these
//! keys when it returns. A comparison with a node that was there finds them, and they are removed here in
//! three steps. First they go into the quarantine, where a person can look at them. Then the log records that
//! they were expunged. Then they leave the store. Tombstones and expired keys contain nothing that could be
//! missed, so they skip the quarantine.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lally_domain::{KeyedEntry, Part};
use lally_ports::{Clock, PeerError, Quarantine};

use crate::storage::replica::Replica;

const REASON: &str = "key removed and tombstone dropped while this node was away";

pub(crate) struct ResurrectedEntries {
    replica: Arc<Replica>,
    quarantine: Arc<dyn Quarantine>,
    clock: Arc<dyn Clock>,
    quarantined: AtomicU64,
}

impl ResurrectedEntries {
    pub(crate) fn new(
        replica: Arc<Replica>,
        quarantine: Arc<dyn Quarantine>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { replica, quarantine, clock, quarantined: AtomicU64::new(0) }
    }

    /// Removes these entries, if they still have exactly these versions.
    pub(crate) async fn take_out(&self, resurrected: Vec<KeyedEntry>) -> Result<(), PeerError> {
        if resurrected.is_empty() {
            return Ok(());
        }
        let rejected = |error: &dyn ToString| PeerError::Rejected(error.to_string());
        let now = self.clock.now();
        let is_live = |ghost: &&KeyedEntry| {
            let held = self.replica.view(&ghost.key.clone().into());
            let entry =
                if ghost.key.is_part() { held.parts.get(&ghost.key) } else { held.live(|| now) };
            let is_live = held.incarnation().includes(ghost.effective_time(), now);
            ghost.entry.part() == Part::Own && entry == Some(&ghost.entry) && is_live
        };
        let live: Vec<KeyedEntry> = resurrected.iter().filter(is_live).cloned().collect();
        if !live.is_empty() {
            let kept = self.quarantine.keep(&live, now, REASON).await;
            let place = kept.map_err(|error| rejected(&error))?;
            self.quarantined.fetch_add(live.len() as u64, Ordering::Relaxed);
            tracing::warn!(
                entries = live.len(),
                place,
                "quarantined keys that were removed while this node was away"
            );
        }
        let versions: Vec<_> = resurrected.into_iter().map(|g| (g.key, g.entry.version)).collect();
        self.replica.expunge(&versions).await.map_err(|error| rejected(&error))
    }

    /// Entries moved to the quarantine.
    pub(crate) fn count(&self) -> u64 {
        self.quarantined.load(Ordering::Relaxed)
    }
}
