//! Takes entries out of this node, or corrects their timestamps.

use crate::domain::{
    ClockError, Key, KeyChange, KeyState, KeyedEntry, ShareId, Timestamp, Version,
};
use crate::ports::{Clock, LogError, LogRecord};

use super::replica::Replica;

impl Replica {
    /// Removes these versions, durably.
    pub(crate) async fn expunge(&self, versions: &[(Key, Version)]) -> Result<(), LogError> {
        let record = |(key, version): &(Key, Version)| LogRecord::Expunged {
            key: key.clone(),
            version: *version,
        };
        let _change = self.in_flight.begin();
        self.log.append(&versions.iter().map(record).collect::<Vec<_>>()).await?;
        for (key, version) in versions {
            self.store.change(key, &KeyChange::Expunge(*version));
            self.feed.note(key);
        }
        Ok(())
    }

    /// Corrects the timestamps of these versions, durably. They come from a clock that was ahead. An entry that is still
    /// in the future would cover corrected ones, so it must come before them.
    pub(crate) async fn restamp(
        &self,
        versions: Vec<(Key, Version)>,
        error: &ClockError,
    ) -> Result<(), LogError> {
        if versions.is_empty() {
            return Ok(());
        }
        let _change = self.in_flight.begin();
        let mut records = Vec::new();
        for (key, version) in versions {
            let held = self.store.read(&key);
            let Some(wrong) = held.entry_with(version) else { continue };
            let right = error.corrected_entry(wrong);
            let timestamp = right.version.timestamp;
            if !key.is_part() && right == wrong.restamped(timestamp) {
                records.push(LogRecord::Restamped { key, version, timestamp });
                continue;
            }
            // It enters again like an entry that has just arrived. If it is a part, its key may cover it now.
            let moved = self.corrected_key(&key, timestamp, error);
            records.push(LogRecord::Expunged { key, version });
            records.extend(moved.map(|key| LogRecord::Write(KeyedEntry::new(key, right))));
        }
        self.log.append(&records).await?;
        for record in records {
            self.apply_correction(record);
        }
        // Only this node has them with these timestamps.
        self.fence.invalidate_comparisons(self.hlc.time().uptime());
        Ok(())
    }

    /// The key of a share says when the share was begun, so it may change, too. `None` for such a share of another node. If
    /// several nodes moved it, each by its own estimate, it would count more than once.
    fn corrected_key(&self, key: &Key, right: Timestamp, error: &ClockError) -> Option<Key> {
        let Some(share) = key.share().filter(|share| share.begun > right) else {
            return Some(key.clone());
        };
        let moved = ShareId { begun: error.corrected(share.begun), ..share };
        (share.node == self.hlc.node()).then(|| key.cell().with_share(moved))
    }

    /// Changes the store as a replay of this record would.
    fn apply_correction(&self, record: LogRecord) {
        let note_expiry = |key: &Key, previous: &KeyState| {
            if !key.is_part() {
                self.expiries.note(key, previous, (&self.store, self.hlc.now()));
            }
        };
        match record {
            LogRecord::Restamped { key, version, timestamp } => {
                let previous = self.store.read(&key);
                self.store.change(&key, &KeyChange::Restamp(version, timestamp));
                note_expiry(&key, &previous);
            }
            LogRecord::Expunged { key, version } => {
                self.store.change(&key, &KeyChange::Expunge(version));
            }
            LogRecord::Write(write) => {
                let (key, previous) = (write.key.clone(), self.store.read(&write.key));
                self.put(write);
                note_expiry(&key, &previous);
            }
            LogRecord::ClockBound(_) | LogRecord::Horizon(_) => {}
        }
    }
}
