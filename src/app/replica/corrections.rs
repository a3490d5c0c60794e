//! Takes entries out of this node, or corrects their timestamps.

use crate::domain::{ClockError, Entry, Key, KeyChange, KeyedEntry, ShareId, Version};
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

    /// Corrects the timestamps of these versions, durably. They come from a clock that was ahead.
    pub(crate) async fn restamp(
        &self,
        versions: Vec<(Key, Version)>,
        error: &ClockError,
    ) -> Result<(), LogError> {
        if versions.is_empty() {
            return Ok(());
        }
        let right = |version: &Version| error.corrected(version.timestamp);
        let record = |(key, version): &(Key, Version)| LogRecord::Restamped {
            key: key.clone(),
            version: *version,
            timestamp: right(version),
        };
        let _change = self.in_flight.begin();
        // A part gets in again like one that has just arrived, because its key may cover it now.
        let (parts, versions): (Vec<_>, Vec<_>) =
            versions.into_iter().partition(|(key, _)| key.is_part());
        let moved = |(key, version): &(Key, Version)| {
            let (entry, right) = (self.store.read(key).own?, right(version));
            let entry = Entry { version: Version::new(right, version.node), ..entry };
            let share = key.share().filter(|share| share.begun > right);
            let Some(share) = share else { return Some(KeyedEntry::new(key.clone(), entry)) };
            // When it was begun is a part of its key, so it moves to another one. If several nodes did that, each with its
            // own idea of the time, it would count more than once. The others get it from the node that counts in it.
            let begun = error.corrected(share.begun);
            let key = key.cell().with_share(ShareId { begun, ..share });
            (share.node == self.hlc.node()).then(|| KeyedEntry::new(key, entry))
        };
        let moved: Vec<_> = parts.iter().filter_map(moved).collect();
        let records = versions.iter().map(record);
        let records = records.chain(
            parts
                .iter()
                .map(|(key, version)| LogRecord::Expunged { key: key.clone(), version: *version }),
        );
        let records = records.chain(moved.iter().cloned().map(LogRecord::Write));
        self.log.append(&records.collect::<Vec<_>>()).await?;
        for (key, version) in versions {
            let previous = self.store.read(&key);
            self.store.change(&key, &KeyChange::Restamp(version, right(&version)));
            self.expiries.note(&key, &previous, (&self.store, self.hlc.now()));
        }
        for (key, version) in parts {
            self.store.change(&key, &KeyChange::Expunge(version));
        }
        for part in moved {
            self.put(part);
        }
        // Only this node has them with these timestamps.
        self.fence.invalidate_comparisons(self.hlc.time().uptime());
        Ok(())
    }
}
