//! `Replica`: the only path by which entries enter this node.
//!
//! Writes of clients and peers, repairs, hints, comparisons and joining all end here. An entry first goes
//! to the log. Then the clock moves past it, so that a client that reads the value writes with a later
//! timestamp. Then it goes to the store and the hooks. A value is readable only once it is as durable as
//! the fsync policy says.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lally_domain::layout::PartitionSet;
use lally_domain::types::bitmap::Bitmap;
use lally_domain::{
    Arrival, ClockError, Cursor, DATABASES, Entry, EventClass, Events, Incarnation, InternalKey,
    Key, KeyChange, KeyHash, KeyPage, KeyState, KeyType, KeyedEntry, Merged, NodeId, Part,
    RangeTombstone, ReadTarget, Record, ShareId, Timestamp, Value, Version, effective_time,
    split_database,
};
use lally_ports::{
    ApplyError, Clock, LogError, LogRecord, OpKind, OpLog, Origin, Replayed, SnapshotTotals,
    WriteReply,
};
use tokio::time::Instant;

use crate::hooks::chain::HookChain;
use crate::router::watching::feed::ChangeFeed;
use crate::runtime::lifecycle::Lifecycle;
use crate::runtime::store_scans::StoreScans;

use super::clock::clock_refusals::ClockRefusals;
use super::clock::hybrid_clock::DurableHybridClock;
use super::fence::{Fence, GcWatermark};
use super::in_flight::InFlightChanges;
use super::keyspace::{Keyspace, Replacement};
use super::log_health::LogHealth;
use super::missed_entries::MissedEntries;
use super::replay::LogReplay;
use super::visibility::Visibility;

type OnRepair = Box<dyn Fn(&[&KeyedEntry]) + Send + Sync>;

/// The longest bitmap that hooks get when a bit changes. Otherwise each bit would cost a copy of all others.
const MAX_REPORTED_BYTES: usize = 16 * 1_024;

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
    /// The time until the writes were logged.
    pub(crate) log: Duration,
    /// The time to merge the writes into the store, after they were logged.
    pub(crate) store: Duration,
}

/// This node's copy of the data.
pub struct Replica {
    pub(crate) store: Arc<Keyspace>,
    pub(crate) log: Arc<dyn OpLog>,
    pub(crate) hlc: Arc<DurableHybridClock>,
    hooks: Arc<HookChain>,
    lifecycle: Arc<Lifecycle>,
    pub(crate) fence: Fence,
    /// Held while a GC watermark is made durable. Only one can be at a time.
    pub(crate) certifying: tokio::sync::Mutex<()>,
    pub(crate) in_flight: Arc<InFlightChanges>,
    pub(crate) visibility: Visibility,
    pub(crate) log_health: LogHealth,
    /// A callback for repaired entries, called before they can be read.
    pub(crate) on_repair: OnceLock<OnRepair>,
    /// Where scans for tombstones run.
    pub(crate) scans: StoreScans,
    pub(crate) expired_keys: AtomicU64,
    /// The feed of changes for watching clients.
    pub(crate) feed: ChangeFeed,
    entries_synced: AtomicU64,
    pub(crate) missed: MissedEntries,
    drift_refusals: ClockRefusals,
}

impl Replica {
    pub(crate) fn new(
        store: Arc<Keyspace>,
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
            fence: Fence::new(Arc::new(GcWatermark::default())),
            certifying: tokio::sync::Mutex::default(),
            in_flight: Arc::default(),
            visibility: Visibility::default(),
            log_health: LogHealth::default(),
            on_repair: OnceLock::new(),
            scans: StoreScans::default(),
            expired_keys: AtomicU64::new(0),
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
        let gc_watermark = Arc::clone(self.fence.gc_watermark());
        let restorer = LogReplay::new(Arc::clone(&self.store), gc_watermark)
            .with_hook_resumption(self.hlc.node(), self.hooks.resumption());
        let found = Arc::clone(restorer.found());
        let replayed = self.log.replay(Box::new(restorer)).await?;
        let marked = found.clock_bound().max(self.gc_watermark());
        let mut newest = found.write().max(marked);
        if self.hlc.check(newest).is_err() {
            // That write may have been removed since, or have another timestamp.
            newest = self.newest().await.max(marked);
        }
        self.hlc.resume(newest);
        self.scans.run(&self.store, Keyspace::sweep).await;
        // Only once, at the end. Until then, tombstones hide what they removed.
        self.drop_tombstones().await;
        Ok(replayed)
    }

    /// The latest timestamp in the store. Costs a scan of all keys.
    pub(crate) async fn newest(&self) -> Timestamp {
        let newest =
            |store: &Keyspace| store.records(KeyHash::ALL).map(|(_, it)| it.newest()).max();
        self.scans.run(&self.store, newest).await.unwrap_or_default()
    }

    /// Waits until the clock can give versions to a batch of commands. That may need the log.
    pub(crate) async fn prepare_versions(&self, deadline: Instant) -> Result<(), LogError> {
        self.log_health.watch((0, 0), self.hlc.prepare_before(deadline)).await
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

    /// Like `apply`, for entries from a peer. Also returns how long it took. `term` is set if the entries are commits.
    pub(crate) async fn apply_timed(
        &self,
        writes: Vec<KeyedEntry>,
        origin: Origin,
        term: Option<u64>,
    ) -> (Vec<Result<WriteReply, ApplyError>>, ApplyTimes) {
        let way = term
            .map_or(ApplyMode::Entering(origin), |term| ApplyMode::Commit { is_plain: term == 0 });
        self.enter(writes, way).await
    }

    /// Atomically applies a commit of this node. After an error, nothing is applied. `replacements` are records into
    /// which some of its entries were merged already. Returns the entries. Not cancel safe between log and store.
    pub(crate) async fn apply_whole(
        &self,
        writes: Vec<KeyedEntry>,
        replacements: Vec<Replacement>,
    ) -> Result<Vec<KeyedEntry>, LogError> {
        let Some(first) = writes.first() else { return Ok(writes) };
        let _change = self.in_flight.begin();
        if self.fence.refuses(first.entry.version.timestamp).is_some() {
            // The process was suspended after it had stamped them.
            return Err(LogError::Overloaded);
        }
        let records: Vec<_> =
            writes.into_iter().map(|write| LogRecord::Write(self.as_lost(write))).collect();
        self.append(&records).await?;
        let merging = self.visibility.merge().await;
        let logged: Vec<_> = records.iter().filter_map(LogRecord::as_write).collect();
        self.settle(&logged, ApplyMode::Whole, replacements, drop);
        drop(merging);
        let write = |record| if let LogRecord::Write(write) = record { Some(write) } else { None };
        Ok(records.into_iter().filter_map(write).collect())
    }

    async fn append(&self, records: &[LogRecord]) -> Result<(), LogError> {
        let bytes =
            records.iter().filter_map(LogRecord::as_write).map(KeyedEntry::payload_bytes).sum();
        self.log_health.watch((records.len(), bytes), self.log.append(records)).await
    }

    /// Merges in entries from a node with a later GC watermark than this node's. The fence does not apply to
    /// them. Otherwise the same as [`apply`](Self::apply).
    pub(crate) async fn adopt(
        &self,
        writes: Vec<KeyedEntry>,
    ) -> Vec<Result<WriteReply, ApplyError>> {
        self.enter(writes, ApplyMode::Adopted).await.0
    }

    /// Merges in the entries of a partition that moves here, bypassing the fence. They are old, but do not count as
    /// late arrivals, because the previous owners had them.
    pub(crate) async fn take_over(
        &self,
        writes: Vec<KeyedEntry>,
    ) -> Vec<Result<WriteReply, ApplyError>> {
        self.enter(writes, ApplyMode::Moved).await.0
    }

    async fn enter(
        &self,
        writes: Vec<KeyedEntry>,
        way: ApplyMode,
    ) -> (Vec<Result<WriteReply, ApplyError>>, ApplyTimes) {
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
        let logged = self.append(&records).await;
        let full = logged == Err(LogError::DiskFull);
        let rest = if full { self.log_removals(&records).await } else { logged.clone() };
        let log = begun.elapsed();
        let (mut entering, mut entering_places) = (Vec::with_capacity(records.len()), Vec::new());
        for (place, record) in places.into_iter().zip(&records) {
            let logged = if record.holds_value() { &logged } else { &rest };
            match (logged, record, replies.get_mut(place)) {
                (Ok(()), LogRecord::Write(write), _) => {
                    entering.push(write);
                    entering_places.push(place);
                }
                (Err(error), _, Some(reply)) => {
                    self.missed.note(error);
                    *reply = Err(error.clone().into());
                }
                _ => {}
            }
        }
        let mut places = entering_places.into_iter();
        let _merging = if way.is_atomic() { Some(self.visibility.merge().await) } else { None };
        if way.may_be_repair() && !entering.is_empty() {
            self.on_repair.get().into_iter().for_each(|tell| tell(&entering));
        }
        self.settle(&entering, way, Vec::new(), |reply| {
            if let Some(place) = places.next().and_then(|place| replies.get_mut(place)) {
                *place = Ok(reply);
            }
        });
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

    /// Returns one page of live keys with this prefix (see [`KeyPage::fill`]). Scans many keys, but not all of them.
    pub(crate) async fn list(
        &self,
        partitions: &PartitionSet,
        from: Cursor,
        prefix: &[u8],
        limit: usize,
    ) -> KeyPage {
        let (partitions, prefix, now) = (partitions.clone(), prefix.to_vec(), self.hlc.now());
        let list = move |store: &Keyspace| {
            KeyPage::fill(from, limit, |from, limit| {
                store.list_in(&partitions, None, from, &prefix, limit, now)
            })
        };
        self.scans.run(&self.store, list).await
    }

    /// The live keys with this prefix at one moment, and that moment. `None` if the runtime stops. Cancel safe.
    pub(crate) async fn snapshot(
        &self,
        partitions: PartitionSet,
        prefix: Vec<u8>,
    ) -> Option<(Timestamp, Vec<Record>, SnapshotTotals)> {
        let (turn, reading) =
            (Arc::clone(&self.store.freezing).lock_owned().await, self.visibility.read().await);
        let (now, frozen) = (self.hlc.now(), self.store.freeze(turn));
        drop(reading);
        let is_wanted = move |it: &Record| {
            it.key().starts_with(&prefix)
                && split_database(it.key()).0 < DATABASES
                && it.key_type(now).is_some()
        };
        self.scans
            .run(&self.store, move |_| {
                let records: Vec<_> = frozen.records(partitions).filter(is_wanted).collect();
                let totals = SnapshotTotals::of(&records, now);
                Some((now, records, totals))
            })
            .await
    }

    /// Whether the disk has no space for values.
    pub(crate) fn is_full(&self) -> bool {
        self.log.stats().is_full
    }

    /// The store, for scans. Entries enter it only through this type.
    pub(crate) fn store(&self) -> &Arc<Keyspace> {
        &self.store
    }

    /// The number of entries received by comparing data.
    pub(crate) fn entries_synced(&self) -> u64 {
        self.entries_synced.load(Ordering::Relaxed)
    }

    /// The number of entries refused because of their clock.
    pub(crate) fn drift_refusals(&self) -> u64 {
        self.drift_refusals.all()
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
        let refused = refused
            .filter(|_| !matches!(way, ApplyMode::Adopted | ApplyMode::Moved))
            .or(self.store.flush_over(write));
        if way.origin() == Origin::Client && refused.is_none() {
            // This node stamped it a moment ago, so it must be new.
            return Ok(None);
        }
        self.check_clock(write)?;
        if matches!(way, ApplyMode::Commit { .. }) && refused.is_none() {
            // Commits are nearly always new.
            return Ok(None);
        }
        Ok(match Arrival::of(&self.store.read(&write.key), write, refused) {
            Arrival::New => None,
            Arrival::Held => Some(WriteReply::Applied { previous: None }),
            Arrival::Superseded(by) => Some(WriteReply::Superseded { by }),
        })
    }

    /// Whether an entry would change the data.
    pub(crate) fn is_new(&self, write: &KeyedEntry) -> bool {
        matches!(Arrival::of(&self.store.read(&write.key), write, None), Arrival::New)
    }

    /// Whether an entry of another node belongs to a key that was removed and whose tombstone was dropped.
    pub(crate) fn is_resurrected(&self, key: &Key, theirs: &Entry) -> bool {
        let is_same = |held: &Entry| {
            (key.share().is_some() && !theirs.is_tombstone()) || held.version == theirs.version
        };
        self.fence.refuses(effective_time(key, theirs)).is_some()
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

    /// Makes logged writes readable, and reports the reply to each.
    fn settle(
        &self,
        writes: &[&KeyedEntry],
        way: ApplyMode,
        replacements: Vec<Replacement>,
        mut reply: impl FnMut(WriteReply),
    ) {
        // The timestamps were checked a moment ago, and are no further ahead now, so they are not refused any more.
        let stamps = writes.iter().map(|write| write.entry.version.timestamp);
        self.hlc.restore(stamps.max().unwrap_or_default());
        let (notifier, events) = (self.feed.notifier.get(), self.store.events());
        if events.has(EventClass::Expired) {
            self.end_overwritten(writes);
        }
        // Hooks and the replies to removals look at the key between two of its writes.
        let is_watched =
            |write: &KeyedEntry| self.feed.is_on() && RangeTombstone::of(write).is_some();
        let is_at_once =
            way.is_atomic() && self.hooks.is_empty() && !writes.iter().any(|it| is_watched(it));
        let mut known = vec![None; if replacements.is_empty() { 0 } else { writes.len() }];
        for (number, merged) in
            replacements.into_iter().filter(|_| is_at_once).flat_map(|it| self.store.replace(it))
        {
            known.get_mut(number).into_iter().for_each(|place| *place = Some(merged));
        }
        let of_one_key = writes.chunk_by(|a, b| a.key.as_bytes() == b.key.as_bytes());
        let (mut known, mut results, mut oldest) = (known.into_iter(), Vec::new(), None);
        for writes in
            of_one_key.flat_map(|writes| writes.chunks(if is_at_once { usize::MAX } else { 1 }))
        {
            let [first, ..] = writes else { continue };
            let is_asked = first.entry.is_tombstone() && !way.is_atomic();
            let mut removed = is_asked.then(|| self.removable(&first.key)).flatten();
            let is_observed = is_watched(first) || self.hooks.wants(OpKind::Remove, way.origin());
            let mut covered =
                (is_observed && first.covers_others()).then(|| self.store.covered_by(first));
            let plain_events =
                (events.is_on() && way.is_plain() && !first.key.is_internal()).then(|| {
                    Events::of_write(first, self.store.record(&first.key).as_ref(), self.hlc.now())
                });
            results.extend(known.by_ref().take(writes.len()).flatten());
            if results.is_empty() {
                self.store.merge_together(writes, &mut results);
            }
            for (write, merged) in writes.iter().zip(results.drain(..)) {
                reply(match merged {
                    Merged::Applied { replaced, incarnation_before } => {
                        let version = write.entry.version;
                        // Not if the value replaces what was left of it.
                        if replaced != Some(version) {
                            oldest = Some(
                                oldest.map_or(version.timestamp, |it| version.timestamp.min(it)),
                            );
                        }
                        if write.covers_others() {
                            self.report_covered(write, covered.take(), way.origin());
                        } else if !write.key.is_internal() {
                            self.report(write, way.origin(), incarnation_before);
                        }
                        if let Some((notifier, events)) = notifier.zip(plain_events.as_ref()) {
                            notifier.notify(events, &write.key);
                        }
                        WriteReply::Applied { previous: removed.take() }
                    }
                    Merged::Unchanged => WriteReply::Applied { previous: None },
                    Merged::Superseded { by } => WriteReply::Superseded { by },
                });
            }
        }
        if let Some(notifier) = notifier {
            notifier.note_writes(writes, way == ApplyMode::Whole);
        }
        // Also for a client's write, because the process may have been suspended since it was stamped.
        if let Some(oldest) = oldest.filter(|_| way != ApplyMode::Moved) {
            self.fence.note_arrival(oldest, self.hlc.time());
        }
    }

    /// Reports a range or database tombstone to hooks and watchers, as a removal of each element or key that it
    /// covers.
    fn report_covered(
        &self,
        write: &KeyedEntry,
        covered: Option<impl Iterator<Item = KeyedEntry>>,
        origin: Origin,
    ) {
        for removal in covered.into_iter().flatten() {
            self.hooks.after_write(&removal, origin, || None);
            if removal.key.is_part() {
                self.feed.note_write(&removal.key, || false);
            }
        }
        if write.key.is_internal() {
            self.feed.reset();
        }
        self.feed.wake(&write.key);
    }

    /// Drops what flushes have covered, for as long as the node runs. A node without peers drops the database tombstones, too.
    pub(crate) async fn run_sweeps(&self, is_alone: impl Fn() -> bool) {
        loop {
            self.store.flushed.notified().await;
            let began = Instant::now();
            self.scans.run(&self.store, Keyspace::sweep).await;
            if is_alone() {
                self.drop_database_tombstones().await;
            }
            // Flushes of a small database must not keep a core busy with scanning a large one.
            tokio::time::sleep(began.elapsed()).await;
        }
    }

    /// Drops the database tombstones. Only for a node that has no peers.
    pub(crate) async fn drop_database_tombstones(&self) {
        if let Err(error) = self.drop_internal_keys(InternalKey::flushes()).await {
            tracing::warn!(%error, "database tombstones not dropped");
        }
    }

    /// Removes internal keys from this node, durably. Those of one cluster must not flush or evict the keys of another one.
    pub(crate) async fn drop_internal_keys(
        &self,
        keys: impl Iterator<Item = InternalKey>,
    ) -> Result<(), LogError> {
        let keys = keys.map(InternalKey::key);
        let held: Vec<_> =
            keys.filter_map(|key| Some((key.clone(), self.store.get(&key)?.version))).collect();
        if held.is_empty() { Ok(()) } else { self.expunge(&held).await }
    }

    /// Notifies hooks and watchers of an entry that is new on this node.
    fn report(&self, write: &KeyedEntry, origin: Origin, incarnation_before: Incarnation) {
        let KeyedEntry { key, entry } = write;
        let string = entry.is_page().then(|| key.whole());
        let key = string.as_ref().unwrap_or(key);
        if entry.is_freed() {
            // The key may have been extended while this was written to the log.
            self.store.change(key, &KeyChange::Lose { after: self.hlc.now() });
        } else if !self.hooks.is_empty() {
            let value = || {
                let (record, now) = (self.store.record(key)?, self.hlc.now());
                let is_long =
                    entry.is_page() && Bitmap::of(&record, now).len() > MAX_REPORTED_BYTES;
                if is_long { None } else { Some(record.found(key.member(), now)?.value) }
            };
            self.hooks.after_write(write, origin, value);
        }
        if origin == Origin::Sync {
            self.entries_synced.fetch_add(1, Ordering::Relaxed);
        }
        // An expiry may only change when the key expires, and not which members it has.
        let incarnation =
            || self.store.record(key).map(|record| record.incarnation()).unwrap_or_default();
        let only_extends =
            || incarnation().continues(incarnation_before, self.hlc.now(), self.gc_watermark());
        self.feed.note_write(key, || entry.part() == Part::Own || !only_extends());
    }

    /// The type of a key on this node, if the key exists.
    pub(crate) fn key_type(&self, key: &Key) -> Option<KeyType> {
        self.store.record(key)?.key_type(self.hlc.now())
    }

    /// See [`KeyState::is_from_old_incarnation`].
    pub(crate) fn is_from_old_incarnation(&self, ours: &KeyedEntry) -> bool {
        let key = &ours.key;
        let held = if key.member().is_some() {
            self.view(&key.cell().into())
        } else {
            self.read(&key.whole())
        };
        held.is_from_old_incarnation(ours, self.hlc.now(), self.gc_watermark())
    }

    /// The entry that deleting this key or member would remove on this node.
    fn removable(&self, key: &Key) -> Option<Entry> {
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
        self.take_out(versions, true).await
    }

    /// Durably removes versions that still exist on other nodes. Watching clients are not notified.
    pub(crate) async fn discard(&self, versions: &[(Key, Version)]) -> Result<(), LogError> {
        self.take_out(versions, false).await
    }

    async fn take_out(&self, versions: &[(Key, Version)], is_news: bool) -> Result<(), LogError> {
        let record = |(key, version): &(Key, Version)| LogRecord::Expunged {
            key: key.clone(),
            version: *version,
        };
        if versions.iter().any(|(key, _)| key.is_internal()) {
            self.scans.run(&self.store, Keyspace::sweep).await;
        }
        let _change = self.in_flight.begin();
        self.log.append(&versions.iter().map(record).collect::<Vec<_>>()).await?;
        for (key, version) in versions {
            let string = self.store.get(key).filter(Entry::is_page).map(|_| key.whole());
            self.store.change(key, &KeyChange::Expunge(*version));
            if is_news && !key.is_internal() {
                self.feed.note(string.as_ref().unwrap_or(key), || true);
            }
        }
        Ok(())
    }

    /// Computes how far back an entry's timestamp may be corrected, if timestamps up to `latest` stay unchanged.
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
        self.scans.run(&self.store, Keyspace::sweep).await;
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
            // A range tombstone is about positions, which stay as they are.
            let key = match key.share().filter(|it| it.begun > timestamp && !right.is_tombstone()) {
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
        match record {
            LogRecord::Restamped { key, version, timestamp } => {
                self.store.change(&key, &KeyChange::Restamp(version, timestamp));
            }
            LogRecord::Expunged { key, version } => {
                self.store.change(&key, &KeyChange::Expunge(version));
            }
            LogRecord::Write(write) => _ = self.store.merge(&write),
            LogRecord::ClockBound(_) | LogRecord::GcWatermark(_) => {}
        }
    }
}

/// How an entry enters this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ApplyMode {
    /// An ordinary entry, checked by the fence.
    Entering(Origin),
    /// A commit of another node, checked by the fence.
    Commit { is_plain: bool },
    /// For a commit of this node that depends on the data. If the log does not accept all of it, nothing enters.
    Whole,
    /// From a node with a later GC watermark than this node's, without the fence.
    Adopted,
    /// From an owner of a partition that moves here, without the fence.
    Moved,
}

impl ApplyMode {
    /// Whether command batches must see all of the entries, or none.
    const fn is_atomic(self) -> bool {
        matches!(self, Self::Whole | Self::Commit { is_plain: false })
    }

    /// Whether the entries are new writes that the primary has not run.
    const fn is_plain(self) -> bool {
        matches!(self, Self::Commit { is_plain: true } | Self::Entering(Origin::Client))
    }

    /// Whether a primary has to pass the entries on. The other nodes get plain writes from their senders.
    const fn may_be_repair(self) -> bool {
        !matches!(
            self,
            Self::Whole | Self::Commit { is_plain: true } | Self::Entering(Origin::Client)
        )
    }

    const fn origin(self) -> Origin {
        match self {
            Self::Entering(origin) => origin,
            Self::Commit { .. } => Origin::Replica,
            Self::Whole => Origin::Client,
            Self::Adopted | Self::Moved => Origin::Sync,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Fixture, key, live, version};
    use lally_ports::MockOpLog;
    use parking_lot::Mutex;

    #[tokio::test]
    async fn full_disk_rejects_values_but_accepts_deletes_of_same_batch() {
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
    async fn single_write_is_not_retried_on_full_disk() {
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
}
