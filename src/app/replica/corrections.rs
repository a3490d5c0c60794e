//! Takes entries out of this node, or corrects their timestamps.

use crate::domain::{
    ClockError, Entry, Key, KeyChange, KeyState, KeyedEntry, ShareId, Timestamp, Version,
};
use crate::ports::{Clock, LogError, LogRecord};

use super::replica::Replica;

/// An entry from a clock that was ahead.
pub(crate) struct FutureEntry {
    key: Key,
    version: Version,
    /// See [`KeyState::earliest_time`].
    earliest: Timestamp,
}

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
            self.feed.note(key, || true);
        }
        Ok(())
    }

    /// Finds out how far an entry may move back, if timestamps up to `latest` stay.
    pub(crate) fn future_entry(&self, key: &Key, entry: Entry, latest: Timestamp) -> FutureEntry {
        let wrong = KeyedEntry::new(key.clone(), entry);
        let earliest = self.view(&key.cell().into()).earliest_time(&wrong, latest);
        FutureEntry { key: wrong.key, version: wrong.entry.version, earliest }
    }

    /// Corrects the timestamps of these entries, durably. An entry that is still in the future would cover corrected ones,
    /// so it must come before them.
    pub(crate) async fn restamp(
        &self,
        entries: &[FutureEntry],
        error: &ClockError,
    ) -> Result<(), LogError> {
        let _change = self.in_flight.begin();
        let mut records = Vec::new();
        for &FutureEntry { ref key, version, earliest } in entries {
            let (key, held) = (key.clone(), self.store.read(key));
            let Some(wrong) = held.entry_with(version) else { continue };
            let mut right = error.corrected_entry(wrong);
            let timestamp = right.version.timestamp.max(earliest);
            right.version.timestamp = timestamp;
            if !key.is_part() && right == wrong.restamped(timestamp) {
                records.push(LogRecord::Restamped { key, version, timestamp });
                continue;
            }
            // It enters again like an entry that has just arrived. If it is a part, its key may cover it now.
            records.push(LogRecord::Expunged { key: key.clone(), version });
            let key = match key.share().filter(|share| share.begun > timestamp) {
                None => key,
                // When a share was begun is a part of its key. If several nodes moved it, each by its own estimate, it
                // would count more than once. So the others get it from the node that counts in it.
                Some(share) if share.node != self.hlc.node() => continue,
                Some(share) => {
                    let begun = error.corrected(share.begun).max(earliest);
                    key.cell().with_share(ShareId { begun, ..share })
                }
            };
            records.push(LogRecord::Write(KeyedEntry::new(key, right)));
        }
        if records.is_empty() {
            return Ok(());
        }
        self.log.append(&records).await?;
        for record in records {
            self.apply_correction(record);
        }
        // Only this node has them with these timestamps.
        self.fence.invalidate_comparisons(self.hlc.time().uptime());
        Ok(())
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
