//! `Replica`: the only path by which entries enter this node.
//!
//! Writes of clients and peers, repairs, hints, comparisons and joining all end here. An entry first goes
//! to the log. Then the clock moves past it, so that whoever reads the value writes with a later
//! timestamp. Then it goes to the store and the hooks. A value is readable only once it is as durable as
//! the fsync policy says.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::app::clock::clock_refusals::ClockRefusals;
use crate::app::clock::hybrid_clock::DurableHybridClock;
use crate::app::hooks::chain::HookChain;
use crate::app::runtime::lifecycle::Lifecycle;
use crate::app::runtime::store_scans::StoreScans;
use crate::app::watching::feed::ChangeFeed;
use crate::domain::{
    Arrival, BucketSet, ClockError, Content, Cursor, Entry, Key, KeyChange, KeyPage, KeyState,
    KeyType, KeyedEntry, MemoryLimit, NodeId, Part, ReadTarget, ShareId, Timestamp, Value, Version,
};
use crate::ports::{
    ApplyError, ClientError, Clock, LogError, LogRecord, Merged, OpLog, Origin, Refusal, Replayed,
    Store, WriteReply,
};

use super::expiry::Expiries;
use super::fence::{Fence, Horizon};
use super::in_flight::InFlightChanges;
use super::missed_entries::MissedEntries;
use super::replay::LogReplay;
use super::write_batch::WriteBatch;

/// The maximum number of members of a key. While a key is removed or expires, the keys in its table wait. With so many
/// members, that takes about half a second.
const MAX_MEMBERS: usize = if cfg!(test) { 100 } else { 1_000_000 };

/// An entry from a clock that was ahead.
pub(crate) struct FutureEntry {
    key: Key,
    version: Version,
    /// See [`KeyState::earliest_time`].
    earliest: Timestamp,
}

/// How long it took to apply writes here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ApplyTimes {
    /// Until the log had them.
    pub(crate) log: Duration,
    /// After that.
    pub(crate) store: Duration,
}

/// This node's copy of the data.
pub struct Replica {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) log: Arc<dyn OpLog>,
    pub(crate) hlc: Arc<DurableHybridClock>,
    hooks: Arc<HookChain>,
    lifecycle: Arc<Lifecycle>,
    pub(crate) fence: Fence,
    /// Held while a horizon is made durable. Only one can be at a time.
    pub(crate) certifying: tokio::sync::Mutex<()>,
    pub(crate) in_flight: Arc<InFlightChanges>,
    pub(super) batch: WriteBatch,
    /// Where scans for tombstones run.
    pub(crate) scans: StoreScans,
    pub(super) expiries: Arc<Expiries>,
    /// For clients that watch.
    pub(crate) feed: ChangeFeed,
    entries_synced: AtomicU64,
    pub(crate) missed: MissedEntries,
    drift_refusals: ClockRefusals,
}

impl Replica {
    pub(crate) fn new(
        store: Arc<dyn Store>,
        log: Arc<dyn OpLog>,
        hlc: Arc<DurableHybridClock>,
        hooks: Arc<HookChain>,
        lifecycle: Arc<Lifecycle>,
    ) -> Self {
        Self {
            store,
            log,
            hlc,
            hooks,
            lifecycle,
            fence: Fence::new(Arc::new(Horizon::default())),
            certifying: tokio::sync::Mutex::default(),
            in_flight: Arc::default(),
            batch: WriteBatch::default(),
            scans: StoreScans::default(),
            expiries: Arc::default(),
            feed: ChangeFeed::default(),
            entries_synced: AtomicU64::new(0),
            missed: MissedEntries::default(),
            drift_refusals: ClockRefusals::default(),
        }
    }

    /// Sets where scans for tombstones run.
    pub(crate) fn with_scans(self, scans: StoreScans) -> Self {
        Self { scans, ..self }
    }

    /// Restores the store and the clock from the log.
    pub(crate) async fn replay(&self) -> Result<Replayed, LogError> {
        let horizon = Arc::clone(self.fence.horizon());
        let restorer = LogReplay::new(Arc::clone(&self.store), horizon, Arc::clone(&self.expiries))
            .with_hook_resumption(self.hlc.node(), self.hooks.resumption());
        let found = Arc::clone(restorer.found());
        let replayed = self.log.replay(Box::new(restorer)).await?;
        let marked = found.clock_bound().max(self.horizon());
        let mut newest = found.write().max(marked);
        if self.hlc.check(newest).is_err() {
            // That write may have been removed since, or have another timestamp.
            newest = self.newest_after(Timestamp::ZERO).await.max(marked);
        }
        self.hlc.resume(newest);
        // Only once, at the end. Until then, tombstones hide what they removed.
        self.drop_tombstones().await;
        Ok(replayed)
    }

    /// The latest timestamp in the store, if it is later than this one. Costs a scan of all keys.
    async fn newest_after(&self, time: Timestamp) -> Timestamp {
        let keys = self.scans.keys_in(&self.store, BucketSet::all()).await;
        let newest = |newest: Timestamp, key| {
            let state = self.store.read(key);
            state.entries().map(|entry| entry.version.timestamp).fold(newest, Timestamp::max)
        };
        keys.iter().fold(time, newest)
    }

    /// Merges one write in. Not cancel safe between log and store.
    pub(crate) async fn apply_one(
        &self,
        write: KeyedEntry,
        origin: Origin,
    ) -> Result<WriteReply, ApplyError> {
        let (write, _change) = (self.as_lost(write), self.in_flight.begin());
        if let Some(reply) = self.check_write(&write, ApplyMode::Entering(origin))? {
            return Ok(reply);
        }
        if let Err(error) = self.log.append(&[LogRecord::Write(write.clone())]).await {
            self.missed.note(&error);
            return Err(error.into());
        }
        Ok(self.settle(write, origin))
    }

    /// Merges many writes in, and waits for the log only once. The replies are in the order of the writes.
    /// Not cancel safe between log and store.
    pub(crate) async fn apply(
        &self,
        writes: Vec<KeyedEntry>,
        origin: Origin,
    ) -> Vec<Result<WriteReply, ApplyError>> {
        self.enter(writes, ApplyMode::Entering(origin)).await.0
    }

    /// Merges writes of this node in, all of them or, after an error, none.
    pub(crate) async fn apply_together(
        &self,
        writes: Vec<KeyedEntry>,
    ) -> Result<Vec<WriteReply>, ApplyError> {
        self.enter(writes, ApplyMode::Together).await.0.into_iter().collect()
    }

    /// Does the same, and returns how long it took.
    pub(crate) async fn apply_timed(
        &self,
        writes: Vec<KeyedEntry>,
        origin: Origin,
    ) -> (Vec<Result<WriteReply, ApplyError>>, ApplyTimes) {
        self.enter(writes, ApplyMode::Entering(origin)).await
    }

    /// Merges in entries from a member with a later horizon than this node's. The fence does not apply to
    /// them. Otherwise the same as [`apply`](Self::apply).
    pub(crate) async fn adopt(
        &self,
        writes: Vec<KeyedEntry>,
    ) -> Vec<Result<WriteReply, ApplyError>> {
        self.enter(writes, ApplyMode::Adopted).await.0
    }

    async fn enter(
        &self,
        writes: Vec<KeyedEntry>,
        way: ApplyMode,
    ) -> (Vec<Result<WriteReply, ApplyError>>, ApplyTimes) {
        let origin = way.origin();
        let _change = self.in_flight.begin();
        let mut replies = Vec::with_capacity(writes.len());
        let mut records = Vec::with_capacity(writes.len());
        let mut places = Vec::with_capacity(writes.len());
        for write in writes {
            let write = self.as_lost(write);
            match self.check_write(&write, way) {
                Ok(Some(reply)) => replies.push(Ok(reply)),
                Err(refused) => replies.push(Err(refused)),
                Ok(None) => {
                    places.push(replies.len());
                    replies.push(Err(ApplyError::Log(LogError::Closed)));
                    records.push(LogRecord::Write(write));
                }
            }
        }
        if records.is_empty() {
            return (replies, ApplyTimes::default());
        }
        let begun = Instant::now();
        let logged = self.log.append(&records).await;
        let full = logged == Err(LogError::DiskFull) && way != ApplyMode::Together;
        let rest = if full { self.log_removals(&records).await } else { logged.clone() };
        let log = begun.elapsed();
        for (place, record) in places.into_iter().zip(records) {
            let logged = if record.holds_value() { &logged } else { &rest };
            if let (Some(reply), LogRecord::Write(write)) = (replies.get_mut(place), record) {
                *reply = match logged {
                    Ok(()) => Ok(self.settle(write, origin)),
                    Err(error) => {
                        if way != ApplyMode::Together {
                            self.missed.note(error);
                        }
                        Err(error.clone().into())
                    }
                };
            }
        }
        (replies, ApplyTimes { log, store: begun.elapsed().saturating_sub(log) })
    }

    /// Appends only the removals, after the log had no space for all records. It has a reserve for removals.
    async fn log_removals(&self, records: &[LogRecord]) -> Result<(), LogError> {
        let is_removal = |record: &&LogRecord| !record.holds_value();
        let removals: Vec<_> = records.iter().filter(is_removal).cloned().collect();
        if removals.is_empty() || removals.len() == records.len() {
            // Nothing is left to try.
            return Err(LogError::DiskFull);
        }
        self.log.append(&removals).await
    }

    /// Waits until everything that is in the log by now is also in the store. Cancel safe.
    pub(crate) async fn settled(&self) {
        self.in_flight.settled().await;
    }

    /// This node's entries of a key, without its parts, or the entry of a part.
    pub(crate) fn read(&self, key: &Key) -> KeyState {
        self.store.read(key)
    }

    /// This node's copy of what a client reads.
    pub(crate) fn view(&self, target: &ReadTarget) -> KeyState {
        self.store.view(target)
    }

    /// Some live keys with this prefix (see [`Store::list`]). Looks at many keys, but not at all.
    pub(crate) async fn list(&self, from: Cursor, prefix: &[u8], limit: usize) -> KeyPage {
        let (prefix, now) = (prefix.to_vec(), self.hlc.now());
        self.scans.list(&self.store, from, prefix, (limit, now)).await
    }

    /// Whether the disk has no space for values.
    pub(crate) fn is_full(&self) -> bool {
        self.log.stats().is_full
    }

    /// Whether this node may lack entries that others have.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_full() || self.missed.any() || self.lifecycle.readiness().is_err()
    }

    /// The store, for scans. Entries enter it only through this type.
    pub(crate) fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// The number of entries received by comparing data, and of entries refused because of their clock.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.entries_synced.load(Ordering::Relaxed), self.drift_refusals.all())
    }

    /// The entries that one node stamped and that were refused because of their clock.
    pub(crate) fn clock_refusals(&self, stamped_by: NodeId) -> u64 {
        self.drift_refusals.of(stamped_by)
    }

    /// Checks a write. `Some` is the reply if this node already knows the write. The log has everything that
    /// the store holds, so the write is not logged again, and repeated deliveries cost nothing.
    fn check_write(
        &self,
        write: &KeyedEntry,
        way: ApplyMode,
    ) -> Result<Option<WriteReply>, ApplyError> {
        self.lifecycle.check_serves_peers().map_err(ApplyError::NotReady)?;
        let refused = self.fence.refuses(write.effective_time());
        let refused = refused.filter(|_| way != ApplyMode::Adopted);
        if way.origin() == Origin::Client && refused.is_none() {
            // This node stamped it a moment ago, so nobody has it already.
            return Ok(None);
        }
        self.check_clock(write)?;
        Ok(match Arrival::of(&self.store.read(&write.key), write, refused) {
            Arrival::New => None,
            Arrival::Held => Some(WriteReply::Applied { previous: None }),
            Arrival::Superseded(by) => Some(WriteReply::Superseded { by }),
        })
    }

    /// Whether an entry of another node belongs to a key that was removed and whose tombstone was dropped.
    pub(crate) fn is_resurrected(&self, key: &Key, theirs: &Entry) -> bool {
        let is_same = |held: &Entry| key.share().is_some() || held.version == theirs.version;
        let theirs_at = key.share().map_or(theirs.version.timestamp, |share| share.begun);
        self.fence.refuses(theirs_at).is_some()
            && !self.read(key).get(theirs.part()).is_some_and(is_same)
    }

    pub(crate) fn fence(&self) -> &Fence {
        &self.fence
    }

    fn check_clock(&self, write: &KeyedEntry) -> Result<(), ApplyError> {
        self.hlc.check(write.entry.version.timestamp).map_err(|drift| {
            self.drift_refusals.count(write.entry.version.node);
            tracing::warn!(from = %write.entry.version.node, %drift, "write refused: clock drift");
            drift.into()
        })
    }

    /// Puts a logged entry into the store that was there under another key.
    pub(super) fn put(&self, entry: KeyedEntry) {
        self.store.merge(entry);
    }

    /// Makes a logged write readable.
    fn settle(&self, write: KeyedEntry, origin: Origin) -> WriteReply {
        // The timestamp was checked a moment ago, and is no further ahead now, so it is not
        // refused any more.
        let stamp = write.entry.version.timestamp;
        self.hlc.restore(stamp);
        let (is_removal, is_freed) = (write.entry.is_tombstone(), write.entry.is_freed());
        let (key, expires) = (write.key.clone(), write.entry.until().is_some());
        let (part, version) = (write.entry.part(), write.entry.version);
        let removed = if is_removal { self.removable(&key) } else { None };
        let merged = if self.hooks.is_empty() {
            self.store.merge(write)
        } else {
            let merged = self.store.merge(write.clone());
            if matches!(merged, Merged::Applied { .. }) && !is_freed {
                self.hooks.after_write(&write, origin, || {
                    let cell = write.key.cell();
                    let state = self.view(&cell.clone().into());
                    state.found(&cell, || self.hlc.now()).map(|found| found.value)
                });
            }
            merged
        };
        match merged {
            Merged::Applied { previous } => {
                // Also for a client's write, because the process may have been suspended since it was stamped. But not
                // if the value replaces what was left of it.
                if previous.get(part).is_none_or(|held| held.version != version) {
                    self.fence.note_arrival(stamp, self.hlc.time());
                }
                if origin == Origin::Sync {
                    self.entries_synced.fetch_add(1, Ordering::Relaxed);
                }
                self.feed.note(&key, || part == Part::Own || !self.only_extends(&key, &previous));
                if expires || previous.lifetime.is_some() {
                    self.note_expiry(&key, &previous, is_freed);
                }
                WriteReply::Applied { previous: removed }
            }
            Merged::Unchanged => WriteReply::Applied { previous: None },
            Merged::Superseded { by } => WriteReply::Superseded { by },
        }
    }

    /// What a key is here, if it lives.
    pub(crate) fn key_type(&self, key: &Key) -> Option<KeyType> {
        self.key_type_at(key, self.hlc.now())
    }

    /// The same for this time.
    pub(crate) fn key_type_at(&self, key: &Key, now: Timestamp) -> Option<KeyType> {
        let key = key.whole();
        if self.view(&key.clone().into()).found(&key, || now).is_some() {
            return Some(KeyType::Value);
        }
        self.store().live_member(&key, now).map(|value| KeyType::of_member(&value))
    }

    /// Refuses a call for the value of a key that has members, and a call for a member of a key that holds something else,
    /// or members of another kind than `expected`.
    pub(crate) fn check_type(&self, cell: &Key, expected: Option<KeyType>) -> Result<(), Refusal> {
        let is_right = match self.key_type(cell) {
            None => true,
            Some(KeyType::Value) => !cell.is_part(),
            Some(found) => cell.is_part() && expected.is_none_or(|expected| expected == found),
        };
        if is_right { Ok(()) } else { Err(Refusal::WrongType) }
    }

    /// Refuses a new member if the key has as many as it may have.
    pub(crate) fn check_member_count(&self, member: &Key) -> Result<(), Refusal> {
        let is_full = || self.store().live_parts(&member.whole()) >= MAX_MEMBERS;
        let is_refused = member.is_part() && self.read(member).own.is_none() && is_full();
        if is_refused { Err(Refusal::TooManyMembers) } else { Ok(()) }
    }

    /// Checks whether the key may have another member, and whether there is memory for a value. Writes in flight are not
    /// counted, so together they may exceed the limit.
    pub(crate) fn check_memory(
        &self,
        key: &Key,
        content: &Content,
        limit: MemoryLimit,
    ) -> Result<(), ClientError> {
        self.check_member_count(key)?;
        if limit == MemoryLimit::NONE {
            return Ok(());
        }
        let used = self.store().stats().memory_bytes;
        let check = |held: Option<Entry>| limit.check_growth(used, key, held.as_ref(), content);
        // What the write replaces only matters near the limit.
        let admitted = check(None).or_else(|_| check(self.read(key).own));
        admitted.map_err(|full| ClientError::MemoryFull { max_memory: full.limit_bytes })
    }

    /// See [`KeyState::is_from_ended_life`].
    pub(crate) fn is_from_ended_life(&self, ours: &KeyedEntry) -> bool {
        self.read(&ours.key.whole()).is_from_ended_life(ours, self.hlc.now(), self.horizon())
    }

    /// See [`KeyState::life_before`]. `state` is what is held of the key.
    pub(crate) fn life_before(&self, key: &Key, state: &KeyState) -> Option<Timestamp> {
        let now = self.hlc.now();
        state.life_before(now, self.horizon(), || {
            let (mut oldest, mut after) = (state.oldest(now), None);
            loop {
                let key = key.clone();
                let page = self.view(&ReadTarget::Members { key, after, limit: usize::MAX });
                oldest = oldest.into_iter().chain(page.oldest(now)).min();
                after = page.through;
                if after.is_none() {
                    return oldest;
                }
            }
        })
    }

    /// If nothing in a key is alive: [`KeyState::new_life`]. `state` is what is held of the key or a member.
    pub(crate) fn new_lifetime(&self, key: &Key, state: &KeyState) -> Option<Value> {
        state.new_life(self.hlc.now()).filter(|_| self.key_type(key).is_none())
    }

    /// What a removal of this key or member removes here.
    pub(crate) fn removable(&self, key: &Key) -> Option<Entry> {
        let state = self.view(&key.clone().into());
        let newest = state.entries().map(|entry| entry.version).max();
        let version = newest.unwrap_or(Version::new(Timestamp::ZERO, self.hlc.node()));
        if let Some(found) = state.found(key, || self.hlc.now()) {
            return Some(Entry::live(version, found.value));
        }
        if !key.is_part() && self.key_type(key).is_some() {
            return Some(Entry::live(version, Value::nothing()));
        }
        newest.map(Entry::tombstone)
    }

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
                self.expiries.note(key, previous, &self.store, self.hlc.now());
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

/// How an entry enters this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ApplyMode {
    /// Through the fence.
    Entering(Origin),
    /// The same for writes that this node stamped for one call. If the log does not accept all of them, none enters.
    Together,
    /// From a member with a later horizon than this node's, without the fence.
    Adopted,
}

impl ApplyMode {
    const fn origin(self) -> Origin {
        match self {
            Self::Entering(origin) => origin,
            Self::Together => Origin::Client,
            Self::Adopted => Origin::Sync,
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::app::fixture::{Fixture, key, live, version};
    use crate::ports::{MockOpLog, RequestOptions};

    #[tokio::test]
    async fn the_removals_of_a_batch_are_taken_although_the_disk_has_no_space_for_its_values() {
        let logged = Arc::new(Mutex::new(Vec::new()));
        let mut log = MockOpLog::new();
        let takes = Arc::clone(&logged);
        log.expect_append().returning(move |records| {
            if records.iter().any(LogRecord::holds_value) {
                return Err(LogError::DiskFull);
            }
            takes.lock().extend_from_slice(records);
            Ok(())
        });
        let fixture = Fixture { log, ..Fixture::with_peers([2]) };
        let node = fixture.build();
        node.hold("removed", live(1, "old"));
        let removal = |name| KeyedEntry::new(key(name), Entry::tombstone(version(9)));
        let value = |name| KeyedEntry::new(key(name), live(9, "new"));
        let batch = vec![value("a"), removal("removed"), value("b"), removal("unknown")];
        let replies = node.node.replica_api().apply(batch, Origin::Replica.into()).await;
        let full = Err(ApplyError::Log(LogError::DiskFull));
        let previous = Some(live(1, "old"));
        let expected = [
            full.clone(),
            Ok(WriteReply::Applied { previous }),
            full.clone(),
            Ok(WriteReply::Applied { previous: None }),
        ];
        assert_eq!(replies, expected);
        assert_eq!((node.held("a"), node.held("b")), (None, None));
        assert!(node.held("removed").is_some_and(|entry| entry.is_tombstone()));
        let removals = [removal("removed"), removal("unknown")].map(LogRecord::Write);
        assert_eq!(*logged.lock(), removals);
    }

    #[tokio::test]
    async fn a_single_write_is_not_retried_when_the_disk_is_full() {
        for entry in [Entry::tombstone(version(9)), live(9, "new")] {
            let mut log = MockOpLog::new();
            log.expect_append().times(1).returning(|_| Err(LogError::DiskFull));
            let node = Fixture { log, ..Fixture::with_peers([2]) }.build();
            let write = KeyedEntry::new(key("k"), entry);
            let replies = node.node.replica_api().apply(vec![write], Origin::Replica.into()).await;
            assert_eq!(replies, [Err(ApplyError::Log(LogError::DiskFull))]);
            assert_eq!(node.held("k"), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_with_as_many_members_as_it_may_have_takes_changes_but_no_more_members() {
        let node = Fixture::with_peers([]).build();
        let (client, options) = (node.client(), RequestOptions::default());
        let member = |number: usize| key("set").with_member(number.to_string()).unwrap();
        let add = |number| client.add(member(number), Value::nothing(), options);
        for number in 0..100 {
            add(number).await.unwrap();
        }
        let refused = ClientError::Refused(Refusal::TooManyMembers);
        assert_eq!(add(100).await.unwrap_err(), refused);
        add(99).await.unwrap();
        client.remove(member(0), options).await.unwrap();
        add(100).await.unwrap();
    }
}
