//! `Group`: a consumer group, and the rules for delivering and claiming entries.
//!
//! One last id is not enough to say what was delivered: entries with smaller ids can still come from the other side of a network
//! partition, in any order. So a group has a *cursor* for each [run](super::stream), with the gaps that it has passed. This is a
//! version vector with exceptions (Malkhi and Terry, 2005). A cursor only covers entries that its writer has seen delivered. So
//! whichever version of it wins a merge, no entry is skipped.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::record::packed::varint;
use crate::record::packed::varint::Reader;
use crate::{Value, ValueKind};

use super::entry::StreamEntry;
use super::id::StreamId;
use super::names;
use super::names::{CONSUMERS, CURSORS, GROUPS, PENDING};
use super::stream::{Changes, Run, Stream, StreamWriter, Totals, state};

/// The longest name of a group or a consumer, in bytes. Each pending entry repeats both.
pub const MAX_NAME_BYTES: usize = 1_024;

/// A snapshot of a consumer group.
pub struct Group<'a> {
    stream: &'a Stream,
    /// Its name.
    pub name: Vec<u8>,
    prefix: Vec<u8>,
    base: Base,
}

/// The delivery position of a group, not counting its cursors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Base {
    /// No entry up to this id is delivered.
    start: StreamId,
    last_id: StreamId,
    entries_read: Option<i64>,
}

/// Which entries of one run were delivered: those up to an id, except for gaps.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Cursor {
    through: StreamId,
    count: i64,
    /// The ranges of ids that are not delivered yet, in order. Each has the id before it, and its last id.
    gaps: Vec<(StreamId, StreamId)>,
}

/// When a consumer last tried to get entries, and when it last got one. Times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Consumer {
    /// The last attempt.
    pub seen: i64,
    /// The last success.
    pub active: Option<i64>,
}

/// An entry that was delivered, and is not acknowledged yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pending<'a> {
    /// Its id.
    pub id: StreamId,
    /// The consumer that owns the entry.
    pub consumer: &'a [u8],
    /// When it was delivered last, in milliseconds since the Unix epoch.
    pub time: i64,
    /// How often it was delivered.
    pub deliveries: i64,
}

/// How a consumer takes over pending entries. Times are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim<'a> {
    /// The consumer that claims the entries.
    pub consumer: &'a [u8],
    /// Entries that were delivered after this time are not claimed.
    pub idle_since: i64,
    /// The time of this delivery.
    pub time: i64,
    /// The number of deliveries afterwards, if the client sets it.
    pub deliveries: Option<i64>,
    /// Whether the claim counts as a delivery. Ignored if `deliveries` is set.
    pub is_delivery: bool,
    /// Whether it also takes entries that are not pending.
    pub is_forced: bool,
}

/// What a claim does with one id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claimed<'a> {
    /// The consumer has this entry now.
    Entry(StreamEntry<'a>, Pending<'a>),
    /// The entry was deleted, and is no longer pending.
    Deleted,
    /// Nothing has changed.
    Nothing,
}

impl<'a> Group<'a> {
    /// A group that does not exist. [`seek`](Self::seek) creates it.
    pub fn new(stream: &'a Stream, name: Vec<u8>) -> Self {
        Self { stream, prefix: names::in_group(&name), name, base: Base::default() }
    }

    pub(crate) fn read(stream: &'a Stream, name: Vec<u8>, bytes: &[u8]) -> Self {
        let reader = &mut Reader(bytes);
        let (start, last_id) = (StreamId::read(reader), StreamId::read(reader));
        let entries_read = (!reader.0.is_empty()).then(|| reader.signed());
        Self { base: Base { start, last_id, entries_read }, ..Self::new(stream, name) }
    }

    fn write(&self, base: Base, changes: &mut Changes) {
        let value = state(|out| {
            base.start.write(out);
            base.last_id.write(out);
            base.entries_read.into_iter().for_each(|read| varint::push_signed(out, read));
        });
        changes.push(([GROUPS, &self.name].concat(), value));
    }

    fn member(&self, kind: &[u8], name: &[u8]) -> Vec<u8> {
        [&self.prefix, kind, name].concat()
    }

    fn cursors(&self) -> BTreeMap<u64, Cursor> {
        let cursors = self.stream.states(self.member(CURSORS, &[]));
        cursors.map(|(run, bytes)| (Reader(&run).word(), Cursor::read(bytes))).collect()
    }

    fn write_cursor(&self, run: u64, cursor: Option<&Cursor>, changes: &mut Changes) {
        changes.push((self.member(CURSORS, &run.to_le_bytes()), cursor.and_then(Cursor::to_value)));
    }

    /// The largest id that was delivered.
    pub fn last_id(&self) -> StreamId {
        self.base.with(&self.cursors()).last_id
    }

    /// How many of the entries that were ever added the group has read, if that is known.
    pub fn entries_read(&self) -> Option<i64> {
        self.base.with(&self.cursors()).entries_read
    }

    /// How many entries the group has yet to read, if that is known.
    pub fn lag(&self) -> Option<i64> {
        let Base { last_id, entries_read, .. } = self.base.with(&self.cursors());
        let Totals { added, max_deleted, .. } = self.stream.totals();
        if self.stream.first().is_none_or(|first| last_id.max(max_deleted) < first.id) {
            return Some(self.stream.signed_length());
        }
        let read = entries_read.filter(|_| !self.stream.has_holes_from(last_id));
        Some(added.saturating_sub(read.or_else(|| self.stream.added_through(last_id))?))
    }

    /// Moves the group's position to just after `id`. With `None`, to after all entries that this node knows.
    pub fn seek(&self, id: Option<StreamId>, entries_read: Option<i64>, changes: &mut Changes) {
        self.cursors().into_keys().for_each(|run| self.write_cursor(run, None, changes));
        for run in self.stream.runs.iter().filter(|_| id.is_none()) {
            let cursor = Cursor { through: run.last, ..Cursor::default() };
            self.write_cursor(run.id, Some(&cursor), changes);
        }
        let last_id = id.unwrap_or_else(|| self.stream.totals().last_id);
        self.write(Base { start: id.unwrap_or_default(), last_id, entries_read }, changes);
    }

    /// Removes its cursors, consumers and pending entries.
    pub fn clear(&self, changes: &mut Changes) {
        let members = self.stream.members.range(self.stream.ranks_with(&self.prefix));
        changes.extend(members.map(|member| (member.name().to_vec(), None)));
    }

    /// Removes the group with its cursors, consumers and pending entries.
    pub fn destroy(&self, changes: &mut Changes) {
        self.clear(changes);
        changes.push(([GROUPS, &self.name].concat(), None));
    }

    /// The first entries that were not delivered yet.
    pub fn undelivered(&self, count: usize) -> Vec<StreamEntry<'a>> {
        let cursors = self.cursors();
        let last_id = self.base.with(&cursors).last_id;
        let passed = |run: &Run| self.passed_by(run, cursors.get(&run.id), last_id).take(count);
        let mut entries: Vec<_> = self.stream.runs.iter().flat_map(passed).collect();
        entries.sort_by_key(|entry| entry.id);
        entries.truncate(count);
        entries.extend(self.stream.after(last_id, StreamId::MAX).take(count - entries.len()));
        entries
    }

    /// The entries of a run that were not delivered, although one with a larger id was.
    pub(crate) fn passed(&self, run: &Run) -> impl Iterator<Item = StreamEntry<'a>> + use<'a> {
        self.passed_by(run, self.cursors().get(&run.id), self.last_id())
    }

    fn passed_by(
        &self,
        run: &Run,
        cursor: Option<&Cursor>,
        last_id: StreamId,
    ) -> impl Iterator<Item = StreamEntry<'a>> + use<'a> {
        let Cursor { through, gaps, .. } = cursor.cloned().unwrap_or_default();
        let start = self.base.start.max(run.first.previous().unwrap_or_default());
        let (stream, id) = (self.stream, run.id);
        let ranges = gaps.into_iter().chain([(through, run.last.min(last_id))]);
        let entries = ranges.flat_map(move |(after, last)| stream.after(after.max(start), last));
        entries.filter(move |entry| entry.run == id)
    }

    /// Delivers the first entries that were not delivered yet. The caller [makes them pending](Self::set_pending).
    pub fn deliver(
        &self,
        count: usize,
        writer: &StreamWriter,
        changes: &mut Changes,
    ) -> Vec<StreamEntry<'a>> {
        let entries = self.undelivered(count);
        let Some(last) = entries.last() else { return entries };
        let (before, runs) = (self.cursors(), &self.stream.runs);
        let (mut cursors, mut reached) = (before.clone(), self.base.with(&before));
        cursors.retain(|id, _| {
            runs.iter().any(|run| run.id == *id)
                || *id > writer.gc_watermark.as_nanos()
                || entries.iter().any(|entry| entry.run == *id)
        });
        let first = self.stream.first().map_or(StreamId::ZERO, |first| first.id);
        for entry in &entries {
            cursors.entry(entry.run).or_default().pass(entry, self.base.start);
            let read = reached.entries_read.map(|read| read.saturating_add(1));
            // Otherwise, it may have missed entries that were trimmed or deleted.
            let read = read.filter(|_| {
                reached.last_id >= first && !self.stream.has_holes_from(reached.last_id)
            });
            reached.entries_read = read.or_else(|| self.stream.added_through(entry.id));
            reached.last_id = reached.last_id.max(entry.id);
        }
        // Entries of these runs that are missing below the last entry were removed, and will not arrive.
        let below = last.id.previous().unwrap_or_default();
        for run in runs.iter().filter(|run| run.is_held_by(writer) && run.first <= below) {
            cursors.entry(run.id).or_default().close_gaps(run.last.min(below));
        }
        let new = cursors.keys().filter(|run| !before.contains_key(run));
        for run in before.keys().chain(new).filter(|run| before.get(run) != cursors.get(run)) {
            self.write_cursor(*run, cursors.get(run), changes);
        }
        if self.base.with(&cursors) != reached {
            let without =
                |read| cursors.values().map(|it| it.count).fold(read, i64::saturating_sub);
            self.write(
                Base { entries_read: reached.entries_read.map(without), ..reached },
                changes,
            );
        }
        entries
    }

    /// The consumer with this name.
    pub fn consumer(&self, name: &[u8]) -> Option<Consumer> {
        self.stream.state(&self.member(CONSUMERS, name)).map(Consumer::read)
    }

    /// The number of consumers.
    pub fn count_consumers(&self) -> usize {
        self.stream.ranks_with(&self.member(CONSUMERS, &[])).len()
    }

    /// All consumers, by name.
    pub fn consumers(&self) -> impl Iterator<Item = (Vec<u8>, Consumer)> {
        let consumers = self.stream.states(self.member(CONSUMERS, &[]));
        consumers.map(|(name, bytes)| (name, Consumer::read(bytes)))
    }

    /// Records that a consumer asked for entries at the time `seen`. Returns whether the consumer is new.
    pub fn touch(&self, name: &[u8], seen: i64, got_any: bool, changes: &mut Changes) -> bool {
        let before = self.consumer(name);
        let active = if got_any { Some(seen) } else { before.and_then(|it| it.active) };
        if before != Some(Consumer { seen, active }) {
            self.set_consumer(name, Consumer { seen, active }, changes);
        }
        before.is_none()
    }

    /// Creates or replaces a consumer.
    pub fn set_consumer(&self, name: &[u8], consumer: Consumer, changes: &mut Changes) {
        let times = [consumer.seen].into_iter().chain(consumer.active);
        let value = state(|out| times.for_each(|time| varint::push_signed(out, time)));
        changes.push((self.member(CONSUMERS, name), value));
    }

    /// Removes a consumer, and acknowledges its pending entries.
    pub fn remove_consumer(&self, name: &[u8], changes: &mut Changes) {
        for pending in self.pending_in(StreamId::ZERO..=StreamId::MAX, Some(name)) {
            self.acknowledge(pending.id, changes);
        }
        changes.extend(self.consumer(name).map(|_| (self.member(CONSUMERS, name), None)));
    }

    /// The pending entry with this id.
    pub fn pending(&self, id: StreamId) -> Option<Pending<'a>> {
        self.stream.state(&self.member(PENDING, &id.to_bytes())).map(|it| Pending::read(id, it))
    }

    /// The number of pending entries, of one consumer or of all. Costs O(log n).
    pub fn count_pending(&self, consumer: Option<&[u8]>) -> usize {
        let all = self.member(PENDING, &[]);
        match (consumer, &self.stream.members.pending) {
            (None, _) => self.stream.ranks_with(&all).len(),
            (Some(consumer), Some(index)) => {
                let prefix = names::with_text(&all, consumer);
                index.rank(Some(&names::after_all(&prefix))) - index.rank(Some(&prefix))
            }
            _ => self.pending_in(StreamId::ZERO..=StreamId::MAX, consumer).count(),
        }
    }

    /// The pending entries with these ids, of one consumer or of all. Those of other consumers cost nothing.
    pub fn pending_in<'s>(
        &'s self,
        ids: RangeInclusive<StreamId>,
        consumer: Option<&'s [u8]>,
    ) -> Box<dyn DoubleEndedIterator<Item = Pending<'a>> + 's> {
        let (members, all) = (&self.stream.members, self.member(PENDING, &[]));
        let bounds = |prefix: &[u8]| {
            [
                [prefix, &ids.start().to_bytes()].concat(),
                [prefix, &ids.end().to_bytes(), &[0]].concat(),
            ]
        };
        // A small stream has no index.
        if let Some((consumer, index)) = consumer.zip(members.pending.as_ref()) {
            let [from, to] =
                bounds(&names::with_text(&all, consumer)).map(|it| index.rank(Some(&it)));
            let items = index.items(from..to.max(from));
            return Box::new(items.filter_map(|it| self.pending(StreamId::at_end_of(&it.name()?))));
        }
        let [from, to] = bounds(&all).map(|name| members.rank(&name));
        let found = members.range(from..to.max(from)).filter_map(|it| {
            Some(Pending::read(
                StreamId::at_end_of(&it.name()),
                it.bytes_of(ValueKind::StreamState)?,
            ))
        });
        Box::new(found.filter(move |it| consumer.is_none_or(|name| it.consumer == name)))
    }

    /// Makes an entry pending.
    pub fn set_pending(&self, pending: Pending<'_>, changes: &mut Changes) {
        let value = state(|out| {
            varint::push_signed(out, pending.time);
            varint::push_signed(out, pending.deliveries);
            out.extend_from_slice(pending.consumer);
        });
        changes.push((self.member(PENDING, &pending.id.to_bytes()), value));
    }

    /// Removes an entry from the pending ones.
    pub fn acknowledge(&self, id: StreamId, changes: &mut Changes) {
        changes.push((self.member(PENDING, &id.to_bytes()), None));
    }

    /// Claims the entry with this id, which is `pending` or not.
    pub fn claim(
        &self,
        id: StreamId,
        pending: Option<Pending<'_>>,
        claim: &Claim<'a>,
        changes: &mut Changes,
    ) -> Claimed<'a> {
        let (entry, before) = match (self.stream.get(id), pending) {
            (None, Some(_)) => {
                self.acknowledge(id, changes);
                return Claimed::Deleted;
            }
            (Some(entry), Some(it)) if it.time <= claim.idle_since => (entry, it.deliveries),
            (Some(entry), None) if claim.is_forced => (entry, 1),
            _ => return Claimed::Nothing,
        };
        let deliveries =
            claim.deliveries.unwrap_or(before.saturating_add(claim.is_delivery.into()));
        let pending = Pending { id, consumer: claim.consumer, time: claim.time, deliveries };
        self.set_pending(pending, changes);
        Claimed::Entry(entry, pending)
    }
}

impl Base {
    fn with(self, cursors: &BTreeMap<u64, Cursor>) -> Self {
        cursors.values().fold(self, |base, cursor| Self {
            last_id: base.last_id.max(cursor.through),
            entries_read: base.entries_read.map(|read| read.saturating_add(cursor.count)),
            ..base
        })
    }
}

impl Cursor {
    fn read(bytes: &[u8]) -> Self {
        let reader = &mut Reader(bytes);
        let (through, count) = (StreamId::read(reader), reader.signed());
        let gap =
            || (!reader.0.is_empty()).then(|| (StreamId::read(reader), StreamId::read(reader)));
        Self { through, count, gaps: std::iter::from_fn(gap).collect() }
    }

    fn to_value(&self) -> Option<Value> {
        state(|out| {
            self.through.write(out);
            varint::push_signed(out, self.count);
            self.gaps.iter().flat_map(|gap| [gap.0, gap.1]).for_each(|id| id.write(out));
        })
    }

    /// Marks an entry as delivered. Entries up to `start` need no delivery, and leave no gap.
    fn pass(&mut self, entry: &StreamEntry<'_>, start: StreamId) {
        if entry.id > self.through {
            self.gaps.push((self.through.max(start), entry.id));
            self.through = entry.id;
        }
        let place = self.gaps.partition_point(|(_, last)| *last < entry.id);
        if let Some(&(after, last)) = self.gaps.get(place) {
            let rest = [(after, entry.previous), (entry.id, last)];
            self.gaps.splice(place..=place, rest.into_iter().filter(|(after, last)| after < last));
        }
        self.count = self.count.saturating_add(1);
    }

    fn close_gaps(&mut self, through: StreamId) {
        self.gaps.retain(|(_, last)| *last > through);
        self.through = self.through.max(through);
    }
}

impl Consumer {
    fn read(bytes: &[u8]) -> Self {
        let mut reader = Reader(bytes);
        Self { seen: reader.signed(), active: (!reader.0.is_empty()).then(|| reader.signed()) }
    }
}

impl<'a> Pending<'a> {
    pub(crate) fn read(id: StreamId, bytes: &'a [u8]) -> Self {
        let mut reader = Reader(bytes);
        Self { id, time: reader.signed(), deliveries: reader.signed(), consumer: reader.rest() }
    }
}
