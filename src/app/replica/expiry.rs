//! Frees the memory of expired keys.
//!
//! Nobody reads a value after its key has expired, so its end needs no message and no log record. Some seconds later,
//! each node frees the value on its own, and keeps a hash of it ([`Value::freed`](crate::domain::Value::freed)). The
//! hash keeps the digests of all nodes equal, whoever frees first. A restart finds the value in its log and frees it
//! again. What is left of the key goes with the old tombstones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::domain::{
    BucketSet, Entry, ExpiryQueue, Key, KeyChange, KeyState, KeyedEntry, Timestamp,
};
use crate::ports::Store;

use super::replica::Replica;

/// How long a value is kept after its key has expired. No request takes that long. So a node that has acknowledged an
/// extension in time still has the value.
const KEPT_NS: u64 = 15_000_000_000;

/// How often expired keys are looked for.
const INTERVAL: Duration = Duration::from_millis(500);

/// How many keys are taken from the queue at once.
const TAKEN_KEYS: usize = 1_000;

/// How many keys are freed before other tasks can run. A request that arrives meanwhile waits for them.
const CHUNK_KEYS: usize = 32;

/// Shorter queues are not cleaned.
const MIN_CLEANED_KEYS: usize = 100_000;

/// The keys that will expire, and how many have.
#[derive(Debug, Default)]
pub(crate) struct Expiries {
    queue: Mutex<ExpiryQueue>,
    freed: AtomicU64,
}

impl Expiries {
    /// Queues a key after a change of it or of a part, unless it is queued already. `previous` is what was held before.
    pub(crate) fn note(
        &self,
        key: &Key,
        previous: &KeyState,
        store: &Arc<dyn Store>,
        now: Timestamp,
    ) {
        let whole = key.whole();
        let Some(until) = store.read(&whole).until() else { return };
        let is_queued_by = |was: Timestamp| now < was && was <= until;
        let was_freed = previous.own.as_ref().is_some_and(Entry::is_freed);
        let was_queued = if key.is_part() {
            // It does not change when the key expires. But if it is from a life that has ended, it has to be freed, too.
            let part = store.read(key).own.map(|part| KeyedEntry::new(key.clone(), part));
            now < until || part.is_none_or(|part| part.effective_time() >= until)
        } else {
            !was_freed && previous.until().is_some_and(is_queued_by)
        };
        if !was_queued {
            self.queue.lock().push(whole, until);
        }
    }

    /// The values freed since the start.
    pub(crate) fn freed(&self) -> u64 {
        self.freed.load(Ordering::Relaxed)
    }
}

impl Replica {
    /// The values of expired keys that were freed since the start.
    pub(crate) fn expired(&self) -> u64 {
        self.expiries.freed()
    }

    /// A freed value becomes a lost one if its key lives. Its sender may not know yet that the key was extended.
    pub(super) fn as_lost(&self, write: KeyedEntry) -> KeyedEntry {
        if !write.entry.is_freed() {
            return write;
        }
        let whole = self.store().read(&write.key.whole());
        write.mark_lost_if_key_is_live(whole, self.hlc.now())
    }

    /// Whether a lifetime that has arrived only changes when the key expires, and not which members it has.
    pub(super) fn only_extends(&self, key: &Key, previous: &KeyState) -> bool {
        self.store().read(key).life().continues(previous.life(), self.hlc.now(), self.horizon())
    }

    /// Notes when a key expires, after an entry of it has arrived.
    pub(super) fn note_expiry(&self, key: &Key, previous: &KeyState, is_freed: bool) {
        let now = self.hlc.now();
        if is_freed {
            // The key may have been extended while this was written to the log.
            self.store().change(&key.whole(), &KeyChange::Lose { after: now });
        }
        self.expiries.note(key, previous, self.store(), now);
    }

    /// Frees the values of expired keys for as long as the node runs.
    pub(crate) async fn run_expiry(&self) {
        let mut clean_len = 0;
        loop {
            tokio::time::sleep(INTERVAL).await;
            if self.expiries.queue.lock().len() > 2 * clean_len.max(MIN_CLEANED_KEYS) {
                clean_len = self.clean_queue().await;
            }
            // Until the clock has been compared with those of other nodes, it may be far ahead.
            if self.hlc.time().settled_now().is_some() {
                while self.free_some().await {}
            }
        }
    }

    /// Drops keys from the queue that were removed or queued again. Returns how many are left.
    async fn clean_queue(&self) -> usize {
        let mut queue = std::mem::take(&mut *self.expiries.queue.lock());
        let store = Arc::clone(self.store());
        let cleaning = tokio::task::spawn_blocking(move || {
            queue.retain_once(|key| store.read(key).until().is_some());
            queue
        });
        let cleaned = cleaning.await.unwrap_or_default();
        let len = cleaned.len();
        self.expiries.queue.lock().append(cleaned);
        len
    }

    /// Frees the values of some keys. Returns whether there may be more.
    async fn free_some(&self) -> bool {
        let mut due = self.expiries.queue.lock().take(self.hlc.now(), TAKEN_KEYS);
        let is_full = due.len() == TAKEN_KEYS;
        // Each part that arrives late queues its key.
        due.sort_unstable();
        due.dedup_by(|next, first| next.0 == first.0);
        for chunk in due.chunks(CHUNK_KEYS) {
            // For each chunk, because the clock may have been corrected meanwhile.
            let now = self.hlc.now();
            for (key, queued_for) in chunk {
                self.free_or_queue_again(key, *queued_for, now);
            }
            tokio::task::yield_now().await;
        }
        is_full
    }

    /// Frees the values of a key whose turn has come, and reports it if it has just expired.
    fn free_or_queue_again(&self, key: &Key, queued_for: Timestamp, now: Timestamp) {
        let Some(until) = self.store().read(key).until() else { return };
        let has_expired = until <= now;
        // Later, the key is only here to be freed.
        if has_expired && queued_for <= until {
            self.feed.note(key, || true);
        }
        let through = Timestamp::from_nanos(now.as_nanos().saturating_sub(KEPT_NS));
        if self.store().change(key, &KeyChange::Free { through }) {
            self.expiries.freed.fetch_add(1, Ordering::Relaxed);
        } else if until > through {
            // Either it was extended, or its value is still kept.
            let next = if has_expired { until.plus_nanos(KEPT_NS) } else { until };
            self.expiries.queue.lock().push(key.clone(), next);
        }
    }

    /// Notes which values were freed too early, because the clock was ahead until now. Other members may still have
    /// them. Returns how many there are.
    pub(crate) async fn note_lost_values(&self) -> u64 {
        let keys = self.scans.keys_in(self.store(), BucketSet::all()).await;
        let mut lost = 0;
        for chunk in keys.chunks(CHUNK_KEYS) {
            let change = KeyChange::Lose { after: self.hlc.now() };
            lost += chunk.iter().filter(|key| self.store().change(key, &change)).count() as u64;
            tokio::task::yield_now().await;
        }
        lost
    }
}
