//! Preserves the deletes of a node that was marked for a full resync.
//!
//! The other nodes have dropped their tombstones without it, and reject all entries from before their GC
//! watermark. So a key that only this node has deleted would come back. The node writes such tombstones again,
//! with the first timestamp after the GC watermark.

use std::collections::BTreeSet;

use lally_domain::{BucketSet, Entry, KeyedEntry, Part, Timestamp, Version};
use lally_ports::{Peer, PeerError};

use super::exchange::{Chunks, ExchangeContext, FIRST_CHUNK_TIMEOUT};

/// How many removals are logged at a time.
const CHUNK_ENTRIES: usize = 4_096;

impl ExchangeContext {
    /// Rewrites the tombstones from before the peer's GC watermark whose keys the peer still has in these buckets.
    pub(crate) async fn renew_removals(
        &self,
        peer: &Peer,
        buckets: BucketSet,
        gc_watermark: Timestamp,
    ) -> Result<(), PeerError> {
        let (store, now) = (self.replica.store(), self.replica.hlc.now());
        if store.stats().tombstones == 0 {
            return Ok(());
        }
        let stream = self.transport.summaries(peer, buckets).await?;
        let mut chunks = Chunks::new(stream, FIRST_CHUNK_TIMEOUT, self.peer_timeout);
        // A later tombstone must not cover what was written after the removal.
        let (mut removed, mut in_use) = (BTreeSet::new(), BTreeSet::new());
        while let Some(chunk) = chunks.next().await? {
            for theirs in
                chunk.entries.into_iter().filter(|it| !it.is_tombstone && it.part == Part::Own)
            {
                let (key, cell) = (&theirs.key, theirs.key.cell());
                let Some(ours) = store.record(key) else { continue };
                let Some(removal) = ours.removal_of(key).filter(|it| it.timestamp <= gc_watermark)
                else {
                    continue;
                };
                let is_newer =
                    key.share().map_or(theirs.version.timestamp, |it| it.begun) > removal.timestamp;
                let is_written_here = if cell.is_part() {
                    ours.found(cell.member(), now).is_some()
                } else {
                    ours.key_type(now).is_some()
                };
                if is_newer || is_written_here {
                    in_use.extend([key.whole(), cell]);
                } else {
                    removed.insert(cell);
                }
            }
        }
        let renewed =
            Entry::tombstone(Version::new(gc_watermark.plus_nanos(1), self.replica.hlc.node()));
        let writes: Vec<_> = removed
            .difference(&in_use)
            .map(|key| KeyedEntry::new(key.clone(), renewed.clone()))
            .collect();
        for chunk in writes.chunks(CHUNK_ENTRIES) {
            let failure =
                self.replica.adopt(chunk.to_vec()).await.into_iter().find_map(Result::err);
            failure.map_or(Ok(()), |error| Err(PeerError::Rejected(error.to_string())))?;
        }
        Ok(())
    }
}
