//! Frees the memory of expired keys.
//!
//! An expired value is never read, so expiry needs no message and no log record. Some seconds later, each node
//! frees the value on its own, and keeps a hash of it ([`Value::freed`](lally_domain::Value::freed)). The hash
//! keeps the digests of all nodes equal, whichever node frees first. A restart finds the value in its log and
//! frees it again. The rest of the key is dropped with the old tombstones.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lally_domain::{
    EventClass, KEPT_NS, Key, KeyChange, KeyHash, KeyedEntry, Part, Record, Timestamp,
};

use super::replica::Replica;

/// How often expired keys are looked for.
const INTERVAL: Duration = Duration::from_millis(500);

/// How many keys are dealt with before other tasks can run. A request that arrives meanwhile waits for them.
const CHUNK_KEYS: usize = 32;

/// How many steps of freeing a record run before a pause. The pause lets other threads take the record's lock,
/// which need not be fair.
const STEPS_WITHOUT_PAUSE: u32 = 8;

/// How long an expired value is kept while memory is short. Requests take less, unless their clients ask for more time.
const BRIEFLY_KEPT_NS: u64 = 3_000_000_000;

/// The minimum length of the expiry queue at which stale keys are removed from it.
const MIN_CLEANED_KEYS: usize = 100_000;

impl Replica {
    /// The number of keys that have expired since the start.
    pub(crate) fn expired(&self) -> u64 {
        self.expired_keys.load(Ordering::Relaxed)
    }

    /// Marks a freed value as lost if its key is still live. The sender may not know yet that the expiry was extended.
    pub(crate) fn as_lost(&self, write: KeyedEntry) -> KeyedEntry {
        if !write.entry.is_freed() {
            return write;
        }
        let whole = self.store.read(&write.key.whole());
        write.mark_lost_if_key_is_live(whole, self.hlc.now())
    }

    /// Frees the values of expired keys for as long as the node runs: sooner while memory `is_short`.
    pub(crate) async fn run_expiry(&self, is_short: impl Fn() -> bool) {
        let mut clean_len = 0;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let expiring = usize::try_from(self.store.stats().expiring).unwrap_or(usize::MAX);
            if self.store.due.lock().len() / 2 > clean_len.max(expiring).max(MIN_CLEANED_KEYS) {
                clean_len = self.clean_queue().await;
            }
            self.end_due(&is_short).await;
        }
    }

    /// Expires or frees the keys that are due.
    pub(crate) async fn end_due(&self, is_short: impl Fn() -> bool) {
        loop {
            let ended = self.end_some(CHUNK_KEYS);
            if ended.is_empty() {
                break;
            }
            let kept_ns = if is_short() { BRIEFLY_KEPT_NS } else { KEPT_NS };
            for key in ended {
                self.free(key, kept_ns).await;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Drops keys from the queue that were removed or queued again. Returns how many are left.
    async fn clean_queue(&self) -> usize {
        self.scans
            .run(&self.store, |store| {
                let mut queue = std::mem::take(&mut *store.due.lock());
                queue.retain_once(|key| {
                    store.record(key).is_some_and(|record| record.due().is_some())
                });
                let len = queue.len();
                // The few that were queued meanwhile are moved, and not all others.
                let mut due = store.due.lock();
                queue.append(std::mem::take(&mut due));
                *due = queue;
                len
            })
            .await
    }

    /// Dequeues up to `limit` due keys. Expired keys are removed from the key counts, and watchers are notified.
    fn end_some(&self, limit: usize) -> Vec<Key> {
        // Until the clock has been compared with those of other nodes, it may be far ahead.
        let Some(now) = self.hlc.time().settled_now() else { return Vec::new() };
        let due = self.store.due.lock().take(now, limit);
        for (key, queued_for) in &due {
            self.end_fields(key, now);
            let until = self.store.record(key).and_then(|record| record.incarnation().until());
            // Later, the key is only here to be freed.
            if until.is_some_and(|until| until <= now) {
                self.end(key, now);
                if Some(*queued_for) <= until {
                    self.feed.note(key, || true);
                }
            }
        }
        due.into_iter().map(|(key, _)| key).collect()
    }

    /// Expires some due fields of a key, and notifies watchers. Returns whether there were any.
    fn end_fields(&self, key: &Key, now: Timestamp) -> bool {
        let mut names = Vec::new();
        let record = self.store.record(key).filter(Record::has_field_expiries);
        let Some(due) = record.and_then(|record| record.due()) else { return false };
        self.store.edit(key, |editor| names = editor.end_fields(now));
        if let Some(notifier) = self.feed.notifier.get().filter(|_| !names.is_empty()) {
            notifier.note_expiry((EventClass::Hash, "hexpired"), key, due);
            if self.store.record(key).is_none_or(|record| record.stats().keys == 0) {
                notifier.note_expiry((EventClass::Generic, "del"), key, due);
            }
        }
        for field in names.iter().filter_map(|name| key.with_member(name).ok()) {
            self.feed.note(&field, || false);
        }
        !names.is_empty()
    }

    /// Marks a key as expired if its expiry has passed by `now`. The first call counts it and publishes the event.
    fn end(&self, key: &Key, now: Timestamp) {
        let expired = self.store.record(key).and_then(|record| {
            Some((
                record.incarnation().until().filter(|until| *until <= now)?,
                record.stats().keys > 0,
            ))
        });
        if let Some((until, had_data)) = expired
            && self.store.change(key, &KeyChange::End { now })
        {
            self.expired_keys.fetch_add(1, Ordering::Relaxed);
            if let Some(notifier) = self.feed.notifier.get().filter(|_| had_data) {
                notifier.note_expiry((EventClass::Expired, "expired"), key, until);
            }
        }
    }

    /// Marks the expired keys that these entries overwrite. Otherwise a key that is overwritten before the expiry
    /// task reaches it would get no event.
    pub(crate) fn end_overwritten(&self, writes: &[&KeyedEntry]) {
        let now = self.hlc.now();
        for writes in writes.chunk_by(|a, b| a.key.as_bytes() == b.key.as_bytes()) {
            if let Some(first) = writes.first().filter(|it| it.entry.part() == Part::Own) {
                self.end(&first.key.whole(), now.min(first.entry.version.timestamp));
            }
        }
    }

    /// Improves the accuracy of the key counts by processing some keys that have just expired.
    pub(crate) fn count_expired(&self) {
        for key in self.end_some(8 * CHUNK_KEYS) {
            self.queue_again(key, BRIEFLY_KEPT_NS);
        }
    }

    /// Frees the values of a key that has expired some time ago.
    async fn free(&self, key: Key, kept_ns: u64) {
        let mut steps = 0_u32;
        loop {
            // For each step, because the clock may have been corrected meanwhile.
            let now = self.hlc.now();
            let through = Timestamp::from_nanos(now.as_nanos().saturating_sub(kept_ns));
            let is_due = self.due(&key, now, kept_ns).is_some_and(|due| due <= now);
            let free = || self.store.change(&key, &KeyChange::Free { through });
            if !(is_due && (self.end_fields(&key, now) || free())) {
                break;
            }
            steps += 1;
            if steps.is_multiple_of(STEPS_WITHOUT_PAUSE) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            } else if self.store.record(&key).is_some_and(|record| record.has_parts()) {
                tokio::task::yield_now().await;
            }
        }
        self.queue_again(key, kept_ns);
    }

    /// When a key is due next, if its values are kept for `kept_ns` after it has expired.
    fn due(&self, key: &Key, now: Timestamp, kept_ns: u64) -> Option<Timestamp> {
        let record = self.store.record(key)?;
        let expired = record.incarnation().until().filter(|until| *until <= now);
        record.due().map(|due| expired.map_or(due, |at| due.min(at.plus_nanos(kept_ns))))
    }

    /// Enqueues a key again if its expiry was extended, or its values are still kept.
    fn queue_again(&self, key: Key, kept_ns: u64) {
        let now = self.hlc.now();
        if let Some(due) = self.due(&key, now, kept_ns) {
            self.store.due.lock().push(key, due.max(now));
        }
    }

    /// Notes which values were freed too early, because the clock was ahead until now. Other members may still have
    /// them. Returns in how many keys there are any.
    pub(crate) async fn note_lost_values(&self) -> u64 {
        let now = self.hlc.now();
        self.scans
            .run(&self.store, move |store| {
                let keys = store.records(KeyHash::ALL).map(|(_, record)| Key::of_record(&record));
                let has_lost = |key: &Key| {
                    store.edit(key, |editor| editor.restore_fields(now));
                    store.change(key, &KeyChange::Lose { after: now })
                };
                keys.filter(has_lost).count() as u64
            })
            .await
    }
}
