//! `StoreTransaction`: what a batch of commands reads, and what it writes.
//!
//! Nothing is written until the commands have ended. Until then, reads see what this node holds, together with what was
//! written here.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lally_domain::layout::PartitionSet;
use lally_domain::types::bitmap::Bitmap;
use lally_domain::types::counter::{Increment, IncrementFailure};
use lally_domain::types::stream::StreamWriter;
use lally_domain::{
    Content, Cursor, DATABASES, Entry, EventClass, Events, Eviction, Found, InternalKey, Key,
    KeyHash, KeyPage, KeyType, KeyedEntry, OpKind, PageWrite, Record, ShareId, Timestamp, Unpacked,
    Value, ValueKind, Version, split_database,
};
use lally_ports::{CallerHooks, ClientError, KeyScope, Listing, Lookups, Refusal, Transaction};

use crate::hooks::chain::check_policy;
use crate::runtime::settings::RequestLimits;
use crate::storage::keyspace::Replacement;
use crate::storage::replica::Replica;

use super::key_locks::HeldKeys;
use super::savepoint::Savepoint;
use super::shard::Shard;
use super::write_buffer::{Needs, WriteBuffer};

/// The most that commands may write together, in bytes. Each member repeats its key, so this can be far more than was sent.
const MAX_WRITTEN_BYTES: u64 = 2 << 30;

/// A key length, and a weight. In a write of a member, each key byte beyond that length counts with that weight.
/// So a short command with a long key cannot take much memory.
const LONG_KEY: (usize, usize) = (1_024, 32);

/// The reads and buffered writes of commands that execute atomically.
pub(crate) struct StoreTransaction<'a, 'l> {
    pub(crate) replica: &'a Replica,
    pub(crate) path: &'a Shard,
    limits: RequestLimits,
    pub(crate) now: Timestamp,
    /// The key locks of the batch. `None` if the transaction is read-only.
    locks: Option<&'a mut HeldKeys<'l>>,
    /// What was written, in order.
    pub(crate) written: Vec<KeyedEntry>,
    pub(crate) buffer: WriteBuffer,
    /// The index in `written` at which the current command begins.
    begun: usize,
    /// The memory that the writes will take, and the length of their keys and values, in bytes.
    pub(crate) written_bytes: (u64, u64),
    /// Whether the primary executes the transaction. `has_flushed` is whether it has flushed all keys. Either may make
    /// room for its writes.
    is_primary: bool,
    has_flushed: bool,
    pub(crate) messages: Vec<Bytes>,
    /// The open savepoints, the innermost last.
    pub(crate) parts: Vec<Savepoint>,
    /// Whether the clock could not issue a version. Then the command has to be repeated.
    needs_more_versions: bool,
    /// The hooks for the current command, if it is a command batch. For other commands, they were called before.
    pub(crate) hooks: Option<Arc<CallerHooks>>,
    /// The keys that the current command has read and whether each existed, if hooks need them.
    reads: BTreeMap<Key, bool>,
    pub(crate) lookups: Lookups,
    /// The key scope of the current command.
    pub(crate) key_scope: Option<Arc<KeyScope>>,
    /// The first rejected write that has not been reported to the command yet.
    veto: Option<ClientError>,
}

impl<'a, 'l> StoreTransaction<'a, 'l> {
    pub(crate) fn new(path: &'a Shard, locks: Option<&'a mut HeldKeys<'l>>) -> Self {
        Self {
            replica: &path.replica,
            path,
            limits: path.live.limits(),
            now: path.replica.hlc.now(),
            is_primary: false,
            has_flushed: false,
            locks,
            written: Vec::new(),
            buffer: WriteBuffer::default(),
            begun: 0,
            written_bytes: (0, 0),
            messages: Vec::new(),
            parts: Vec::new(),
            needs_more_versions: false,
            hooks: None,
            reads: BTreeMap::new(),
            lookups: Lookups::default(),
            key_scope: None,
            veto: None,
        }
    }

    /// Evicts keys if the live data takes too much memory. The primary calls this before the first command. After a
    /// failure, it only retries if `is_asked`.
    pub(crate) fn evict(&mut self, is_asked: bool) {
        self.is_primary = true;
        let (guard, store) = (&self.path.memory, self.replica.store());
        let policy = guard.eviction();
        // A full disk would refuse the count, and with it the removals of clients.
        if policy == Eviction::None || self.replica.is_full() {
            return;
        }
        let (ownership, memory) = (self.path.membership.ownership(), &self.path.state.memory);
        let Some(partitions) = ownership.served().get(&self.path.shard) else { return };
        let is_partitioned = ownership.layout().is_partitioned();
        let (evictor, excess) = if is_partitioned {
            self.is_primary = !memory.evictor.is_stuck();
            (&memory.evictor, memory.take_excess(guard.own()))
        } else {
            (&guard.evictor, guard.shared().excess())
        };
        if excess == 0 && guard.shared().excess() == 0 {
            evictor.set_stuck(false);
        }
        // The lock of the count keeps other threads from evicting for the same excess.
        if excess == 0
            || (evictor.is_stuck() && !is_asked)
            || !self.try_lock(&InternalKey::Evicted.key())
        {
            return;
        }
        let rules = &self.path.hooks.own().policy;
        let count = evictor.choose(store, partitions, (policy, self.now), excess, |key| {
            let goes = rules.refusal(OpKind::Remove, key, None).is_none()
                && self.try_lock(key)
                && self.key_type(key).is_some();
            if goes {
                self.write(key.clone(), Content::Tombstone);
                self.notify(EventClass::Evicted, "evicted", key);
            }
            goes
        });
        if is_partitioned {
            guard.count_evicted(count);
        } else if count > 0 {
            self.increment(&InternalKey::Evicted.key(), count.into()).ok();
        }
        self.end_command();
    }

    /// Ends a command. The next one sees what it has written. Returns the range of its entries, and the keys that it has read and
    /// whether each existed, if hooks want to know.
    pub(crate) fn end_command(&mut self) -> (Range<usize>, Vec<(Key, bool)>) {
        let begun = std::mem::replace(&mut self.begun, self.written.len());
        (self.hooks, self.veto) = (None, None);
        (begun..self.begun, std::mem::take(&mut self.reads).into_iter().collect())
    }

    /// Whether the current command failed to get a key lock or a version. It must then be undone, and retried in a
    /// later batch.
    pub(crate) fn must_repeat(&self) -> bool {
        self.needs_more_versions || self.locks.as_ref().is_some_and(|locks| locks.has_conflict)
    }

    /// Returns the entries, the records into which some of them are merged already, and the messages.
    pub(crate) fn finish(self) -> (Vec<KeyedEntry>, Vec<Replacement>, Vec<Bytes>) {
        let replacements = self.buffer.finish(&self.written);
        (self.written, replacements, self.messages)
    }

    fn lock(&mut self, key: &Key) {
        if let Some(locks) = &mut self.locks {
            locks.lock(key);
        }
    }

    fn try_lock(&mut self, key: &Key) -> bool {
        self.locks.as_mut().is_some_and(|locks| locks.try_lock(key))
    }

    /// The partitions that listings and counts cover. `None` means all data of this node.
    fn partitions(&self) -> Option<&PartitionSet> {
        if let Some(KeyScope::Keys(partitions)) = self.key_scope.as_deref() {
            Some(partitions)
        } else {
            None
        }
    }

    fn lock_all(&mut self) -> bool {
        self.locks.as_mut().is_none_or(|locks| locks.lock_all())
    }

    /// Checks a write against the policy, and records the first veto.
    fn note_write(&mut self, kind: OpKind, key: &Key, value: Option<&Value>) {
        if let Some(hooks) =
            self.hooks.as_ref().filter(|_| self.veto.is_none() && !key.is_internal())
        {
            self.veto = check_policy(&hooks.policy, kind, key, value).err();
        }
    }

    fn buffered(&mut self, key: &Key, needs: Needs<'_>) -> Option<Record> {
        self.lock(key);
        self.buffer.record(self.replica.store(), &self.written, key, needs)
    }

    /// The record of a key, with the buffered writes needed to read this key or member.
    fn buffered_for(&mut self, cell: &Key) -> Option<Record> {
        self.buffered(cell, if cell.is_part() { Needs::Member(cell) } else { Needs::All })
    }

    /// The record of a key, with the buffered writes needed to determine its type and incarnation.
    fn buffered_for_type(&mut self, key: &Key) -> Option<Record> {
        let now = self.now;
        self.buffered(key, Needs::Type(&|record| record.count(now)))
    }

    /// Starts a new incarnation of a key that has no live data, before a write to it. This clears its old expiry.
    fn begin_incarnation(&mut self, cell: &Key, key_type: KeyType) {
        let is_alive = |last: &KeyedEntry| last.key.is_part() && !last.entry.is_tombstone();
        if self
            .written
            .last()
            .is_some_and(|last| is_alive(last) && last.key.as_bytes() == cell.as_bytes())
        {
            return;
        }
        let Some(record) = self.buffered_for_type(cell) else { return };
        // Fields that have just expired would still decide the type of the key.
        if key_type != KeyType::Hash
            && record.key_type(self.now).is_none()
            && record.has_field_expiries()
        {
            return self.write(cell.whole(), Content::Tombstone);
        }
        if let Some(expiry) = record.incarnation().next(self.now)
            && record.key_type(self.now).is_none()
        {
            self.write(cell.whole(), Content::Live(expiry));
        }
    }

    /// Fails if too much was written.
    fn check_length(&self) -> Result<(), Refusal> {
        if self.written_bytes.1 > MAX_WRITTEN_BYTES { Err(Refusal::TooLong) } else { Ok(()) }
    }

    /// Writes an entry.
    fn write(&mut self, key: Key, content: Content) {
        self.lock(&key);
        if self.events().has(EventClass::New)
            && self.hooks.is_some()
            && content.value().is_some_and(|value| value.kind() != ValueKind::Expiry)
            && self.key_type(&key).is_none()
        {
            self.notify(EventClass::New, "new", &key);
        }
        let Some(version) = self.replica.hlc.stamp_at(self.now) else {
            self.needs_more_versions = true;
            return;
        };
        self.written_bytes.0 += content.memory_bytes(&key) as u64;
        let write = KeyedEntry::new(key, Entry { version, content });
        let repeated = if write.key.is_part() { write.key.as_bytes().len() } else { 0 };
        self.written_bytes.1 +=
            (write.payload_bytes() + repeated.saturating_sub(LONG_KEY.0) * LONG_KEY.1) as u64;
        let (len, part) = (self.written.len(), self.parts.last_mut());
        let is_in_command = self.written.len() > self.begun;
        match self.written.last_mut().filter(|_| is_in_command) {
            // The previous one is no longer needed.
            Some(last) if last.key == write.key && last.entry.part() == write.entry.part() => {
                let was = std::mem::replace(last, write);
                if let Some(part) = part.filter(|part| part.written == len) {
                    part.replaced.get_or_insert(was);
                }
                self.buffer.forget_from(self.written.len() - 1);
            }
            _ => self.written.push(write),
        }
    }

    /// Writes a share of this process, or begins one.
    fn write_share(&mut self, cell: &Key, share: Option<ShareId>, content: Content) {
        let hlc = &self.replica.hlc;
        let begin = || Some(ShareId { node: hlc.node(), begun: hlc.stamp_at(self.now)?.timestamp });
        match share.or_else(begin) {
            Some(share) => self.write(cell.with_share(share), content),
            None => self.needs_more_versions = true,
        }
    }

    fn expire_field(&mut self, field: &Key, until: Option<Timestamp>) {
        let Some((record, name)) = self.buffered_for(field).zip(field.member()) else { return };
        let expiry = record.field_expiry(name, until, self.now, self.replica.gc_watermark());
        match self.check_length() {
            Ok(()) => self.write(field.with_share(ShareId::EXPIRY), Content::Live(expiry)),
            Err(too_long) => self.veto = Some(too_long.into()),
        }
    }

    /// The timestamp of the current command's last write.
    pub(crate) fn last_written(&self) -> Option<Timestamp> {
        Some(self.written.get(self.begun..)?.last()?.entry.version.timestamp)
    }

    /// The expiry time for a time to live that starts now.
    pub(crate) fn time_after(&self, ttl: Duration) -> Timestamp {
        self.replica.hlc.time_after(ttl)
    }

    /// Checks that the key's type fits the operation. Rejects a string operation on a key with members, and a member
    /// operation on a string or on a key with another kind of members.
    pub(crate) fn check_type(
        &mut self,
        cell: &Key,
        members: Option<KeyType>,
    ) -> Result<(), Refusal> {
        let is_right = match self.key_type(&cell.whole()) {
            None => true,
            Some(KeyType::String) => !cell.is_part(),
            Some(found) => cell.is_part() && members.is_none_or(|members| members == found),
        };
        if is_right { Ok(()) } else { Err(Refusal::WrongType(None)) }
    }

    /// Fails if memory is full. `fits` gets the bytes of live data, and returns whether the write fits beside them.
    fn check_memory(&self, fits: impl Fn(u64) -> bool) -> Result<(), ClientError> {
        if let Some(max_memory) =
            self.key_scope.as_ref().and_then(|_| self.path.state.memory.full_owner())
            && !self.limits.max_memory.as_bytes().is_some_and(&fits)
        {
            return Err(ClientError::MemoryFull { max_memory });
        }
        let Some(max_memory) = self.limits.max_memory.as_bytes() else { return Ok(()) };
        let fits = || {
            let occupied = self.path.memory.occupied(self.is_primary);
            let occupied = occupied.map(|live| if self.has_flushed { 0 } else { live });
            fits(occupied.map_or(0, |live| live.saturating_add(self.written_bytes.0)))
        };
        if fits() {
            return Ok(());
        }
        // Keys may have expired a moment ago.
        self.replica.count_expired();
        if fits() {
            return Ok(());
        }
        self.path.memory.note_refusal();
        Err(ClientError::MemoryFull { max_memory })
    }

    fn check_growth(&self, key: &Key, content: &Content) -> Result<(), ClientError> {
        self.check_length()?;
        let limit = self.limits.max_memory;
        self.check_memory(|used| {
            limit.check_growth(used, key, None, content).is_ok()
                // It may replace something longer.
                || limit.check_growth(used, key, self.replica.read(key).own.as_ref(), content).is_ok()
                // Eviction must be turned on when the memory is full.
                || key.is_internal()
        })
    }

    /// The writer id under which this process writes range tombstones in this term.
    fn range_tombstone_writer(&mut self) -> Option<ShareId> {
        let begun = self.path.share_epoch(self.now);
        self.needs_more_versions |= begun.is_none();
        Some(ShareId { node: self.replica.hlc.node(), begun: begun? })
    }
}

impl Transaction for StoreTransaction<'_, '_> {
    fn begin(&mut self) {
        self.begin_savepoint();
    }

    fn end(&mut self, is_kept: bool) {
        self.end_savepoint(is_kept);
    }

    fn now(&self) -> Timestamp {
        self.now
    }

    fn is_partitioned(&self) -> bool {
        self.key_scope.is_some()
    }

    fn has_hooks(&self) -> bool {
        self.hooks.as_deref().is_some_and(|hooks| *hooks != CallerHooks::default())
    }

    fn declare(&mut self, kind: OpKind, key: &Key) -> Result<(), ClientError> {
        let Some(hooks) = &self.hooks else { return Ok(()) };
        check_policy(&hooks.policy, kind, key, None)?;
        if kind == OpKind::Get && (hooks.watches_reads || !hooks.vetoers.is_empty()) {
            let is_found = self.key_type(key).is_some();
            *self.reads.entry(key.clone()).or_default() |= is_found;
        }
        Ok(())
    }

    fn check_writes(&mut self) -> Result<(), ClientError> {
        self.veto.take().map_or(Ok(()), Err)
    }

    fn record(&mut self, key: &Key) -> Option<Record> {
        self.buffered(key, Needs::All)
    }

    fn note_read(&mut self, found: Option<&Record>) {
        let Some(record) = found else { return self.lookups.misses += 1 };
        self.lookups.hits += 1;
        self.path.memory.note_read(record, self.now, || self.path.role.view().is_me);
    }

    fn note_lookup(&mut self, is_found: bool) {
        *if is_found { &mut self.lookups.hits } else { &mut self.lookups.misses } += 1;
    }

    fn next_version(&mut self) -> Version {
        // A range tombstone only covers pushes after its writer has begun.
        self.range_tombstone_writer();
        let next = self.now.max(self.replica.hlc.last().plus_nanos(1));
        Version::new(next, self.replica.hlc.node())
    }

    fn stream_writer(&mut self) -> StreamWriter {
        let Version { timestamp: now, node } = self.next_version();
        StreamWriter {
            id: self.range_tombstone_writer().unwrap_or(ShareId { node, begun: now }),
            now,
            gc_watermark: self.gc_watermark(),
            is_alone: self.path.membership.view().peers().next().is_none(),
        }
    }

    fn get(&mut self, cell: &Key) -> Option<Found> {
        self.buffered_for(cell)?.found(cell.member(), self.now)
    }

    fn key_type(&mut self, key: &Key) -> Option<KeyType> {
        self.buffered_for_type(key)?.key_type(self.now)
    }

    fn expires(&mut self, key: &Key) -> Option<Timestamp> {
        self.buffered_for_type(key)?.expires(self.now)
    }

    fn waiting_for(&self, key: &Key) -> usize {
        self.path.state.waiters.waiting_for(key)
    }

    fn gc_watermark(&self) -> Timestamp {
        self.replica.gc_watermark()
    }

    fn count_keys(&mut self, database: u32) -> u64 {
        self.lock_all();
        self.replica.count_expired();
        let store = self.replica.store();
        let stored = self
            .partitions()
            .map_or_else(|| store.keys_of(database), |it| store.keys_within(database, it));
        self.buffer.count_keys(store, &self.written, database, stored, self.now)
    }

    fn longest_value(&self) -> usize {
        self.limits.redis_max_value_bytes
    }

    fn written(&self) -> usize {
        self.written.len()
    }

    fn random_place(&self, database: u32, random: u64) -> Cursor {
        self.replica.store().random_place(
            self.partitions().unwrap_or(&PartitionSet::all()),
            database,
            random,
        )
    }

    fn list(&mut self, database: u32, listing: &Listing) -> KeyPage {
        if !self.lock_all() {
            return KeyPage::default();
        }
        let Listing { prefix, from, limit } = listing;
        let partitions = self.partitions().cloned().unwrap_or_else(PartitionSet::all);
        let mut page = self.replica.store().list_in(
            &partitions,
            Some(database),
            *from,
            prefix,
            *limit,
            self.now,
        );
        if self.written.is_empty() {
            return page;
        }
        let mut written = self.buffer.keys(&self.written);
        written.retain(|key| {
            let place = Cursor::of(KeyHash::of(key));
            let is_on_page = place >= *from && page.next.is_none_or(|next| place < next);
            is_on_page
                && partitions.contains(KeyHash::of(key).partition())
                && key.as_bytes().starts_with(prefix)
                && split_database(key.as_bytes()).0 == database
        });
        page.keys.extend(written);
        page.keys.sort_by_cached_key(|key| (KeyHash::of(key), key.clone()));
        page.keys.dedup();
        page.keys.retain(|key| self.key_type(key).is_some());
        page
    }

    fn set(&mut self, cell: &Key, value: Value) -> Result<(), ClientError> {
        let bytes = value.as_bytes().len().max(cell.member().map_or(0, <[u8]>::len));
        let max_bytes = self.longest_value();
        // Other commands were checked at the node that the client has called.
        if bytes > max_bytes && self.hooks.is_some() {
            return Err(ClientError::TooLarge { bytes, max_bytes });
        }
        self.note_write(OpKind::Add, cell, Some(&value));
        let content = Content::Live(value);
        self.check_growth(cell, &content)?;
        if let Some(value) = content.value().filter(|_| cell.is_part()) {
            self.begin_incarnation(cell, KeyType::of_member(value));
        }
        self.write(cell.clone(), content);
        Ok(())
    }

    fn free_position(&mut self, member: &Key) -> Key {
        let is_covered =
            self.buffered_for(member).is_some_and(|it| it.range_tombstone_over(member).is_some());
        let behind = member.member().filter(|_| is_covered).map(|name| [name, &[0]].concat());
        behind.and_then(|name| member.with_member(name).ok()).unwrap_or_else(|| member.clone())
    }

    fn remove(&mut self, cell: &Key) {
        self.note_write(OpKind::Remove, cell, None);
        match self.check_length() {
            Ok(()) => self.write(cell.clone(), Content::Tombstone),
            Err(too_long) => self.veto = Some(too_long.into()),
        }
    }

    fn remove_elements(
        &mut self,
        key: &Key,
        positions: &[Unpacked<'_>],
    ) -> Result<(), ClientError> {
        if positions.is_empty() {
            return Ok(());
        }
        let (record, writer) = (self.record(key), self.range_tombstone_writer());
        let range_tombstone = record.zip(writer).and_then(|(record, writer)| {
            let of_type = |wanted| record.collection(wanted, self.now);
            let list = of_type(KeyType::List).or_else(|| of_type(KeyType::Stream))?;
            record.range_tombstone(writer).raised(&list, positions, self.replica.hlc.last())
        });
        self.note_write(OpKind::Remove, key, None);
        for position in positions.iter().filter(|it| {
            range_tombstone.is_none_or(|range_tombstone| !range_tombstone.includes(it))
        }) {
            self.check_length()?;
            key.with_member(position).into_iter().for_each(|it| self.write(it, Content::Tombstone));
        }
        if let Some(range_tombstone) = range_tombstone {
            self.write(
                key.with_share(range_tombstone.writer),
                Content::RangeTombstone(range_tombstone.through),
            );
        }
        Ok(())
    }

    fn flush(&mut self, database: Option<u32>) {
        if !self.lock_all() {
            return;
        }
        let may_refuse = |hooks: &Arc<CallerHooks>| {
            !hooks.vetoers.is_empty()
                || hooks.policy.rules.iter().any(|it| it.operations.contains(&OpKind::Remove))
        };
        if self.is_partitioned() && self.hooks.as_ref().is_some_and(may_refuse) {
            let reason = "removals may be refused, and a flush cannot check the keys of other nodes; use SCAN and DEL".to_owned();
            self.veto = Some(ClientError::Vetoed { hook: "policy", reason });
            return;
        }
        let has_rules = self.hooks.as_ref().is_some_and(|hooks| !hooks.policy.rules.is_empty());
        for database in database.map_or(0..DATABASES, |only| only..only + 1) {
            self.write(InternalKey::Flush(database).key(), Content::Tombstone);
            if let Some(mark) = self.written.last().filter(|_| has_rules) {
                let covered = self.replica.store().covered_by(mark);
                covered.for_each(|removal| self.note_write(OpKind::Remove, &removal.key, None));
            }
        }
        let store = self.replica.store();
        self.has_flushed |= self.veto.is_none()
            && database.is_none_or(|only| store.keys_of(only) == store.stats().keys);
    }

    fn increment(&mut self, cell: &Key, by: i64) -> Result<i64, ClientError> {
        self.note_write(OpKind::Increment, cell, None);
        let (now, node) = (self.now, self.replica.hlc.node());
        let mut record = self.buffered_for(cell);
        // Shares add to the value of the key, so its pages have to become a part of that.
        if let Some(paged) = record.as_ref().filter(|it| !cell.is_part() && it.has_pages(now)) {
            let is_short = Bitmap::of(paged, now).len() <= i64::MIN.to_string().len();
            let found = is_short.then(|| paged.found(None, now)).flatten();
            let number = found.filter(|it| it.value.as_number().is_some());
            let value = number.ok_or(Refusal::NotANumber)?.value.with_expiry(paged.expires(now));
            self.write(cell.clone(), Content::Live(value));
            record = self.buffered_for(cell);
        }
        let epoch = self.path.share_epoch(now);
        self.needs_more_versions |= epoch.is_none();
        let increment =
            Increment::of(record.as_ref(), cell.member(), by, node, epoch.unwrap_or(now), now);
        let Increment { total, is_new, share, sum } = increment.map_err(|error| match error {
            IncrementFailure::NotANumber => Refusal::NotANumber,
            IncrementFailure::OutOfRange => Refusal::OutOfRange,
        })?;
        let content = Content::Live(Value::sum(sum));
        self.check_growth(cell, &content)?;
        if is_new && record.is_some() {
            self.begin_incarnation(
                cell,
                if cell.is_part() { KeyType::Hash } else { KeyType::String },
            );
        }
        let field = record.as_ref().zip(cell.member());
        let expiring =
            field.filter(|(record, name)| share.is_none() && record.has_field_expiry(name));
        if is_new && expiring.is_some() {
            // Otherwise, a field that keeps expiring would collect the shares of all its incarnations.
            self.write(cell.clone(), Content::Tombstone);
        }
        self.write_share(cell, share, content);
        // An expiry only ends the shares before it.
        if let Some(until) = expiring.and_then(|(it, name)| it.found(Some(name), now)?.expires) {
            self.expire_field(cell, Some(until));
        }
        Ok(total)
    }

    fn write_pages(&mut self, key: &Key, pages: Vec<PageWrite>) -> Result<(), ClientError> {
        let Some(ShareId { node, begun }) = self.range_tombstone_writer() else { return Ok(()) };
        let record = self.record(key);
        self.begin_incarnation(key, KeyType::String);
        for page in pages {
            let (member, replaces) = (page.member(key).ok_or(Refusal::TooLong)?, page.replaces);
            let (value, share) = page.into_value(record.as_ref(), node, begun, self.now);
            self.note_write(OpKind::Add, &member, Some(&value));
            let content = Content::Live(value);
            self.check_growth(&member, &content)?;
            if replaces {
                self.write(member, content);
            } else {
                self.write_share(&member, share, content);
            }
        }
        Ok(())
    }

    fn expire(&mut self, key: &Key, until: Option<Timestamp>) {
        self.note_write(OpKind::Expire, key, None);
        if key.is_part() {
            return self.expire_field(key, until);
        }
        let Some(record) = self.buffered_for_type(key) else { return };
        let expiry = record.expiry(until, self.now, self.replica.gc_watermark());
        self.write(key.clone(), Content::Live(expiry));
    }

    fn publish(&mut self, message: Bytes) {
        self.written_bytes.1 += message.len() as u64;
        match self.check_length() {
            Ok(()) => self.messages.push(message),
            Err(too_long) => self.veto = Some(too_long.into()),
        }
    }

    fn events(&self) -> Events {
        self.replica.store().events()
    }

    fn notify(&mut self, class: EventClass, name: &str, key: &Key) {
        let events = self.events();
        if events.has(class)
            && !key.is_internal()
            && let Some(executor) = self.path.state.executor.get()
        {
            self.publish(executor.event_message(events, name, key));
        }
    }

    fn check_room(&self) -> Result<(), ClientError> {
        self.check_memory(|used| Some(used) < self.limits.max_memory.as_bytes())
    }
}
