//! `Stream`: a snapshot of a stream, and the rules for adding and removing entries.
//!
//! A *run* is the entries that one process has added in a row. Each run has a member with its last id and its count, and only
//! that process writes it. So both sides of a network partition can add entries, and [groups](Group) find all of them later.

use std::ops::{Range, RangeInclusive};

use xxhash_rust::xxh3::xxh3_64;

use crate::record::packed::cell::Unpacked;
use crate::record::packed::varint;
use crate::record::packed::varint::Reader;
use crate::{Collection, KeyType, LATE_NS, NodeId, Record, ShareId, Timestamp, Value, ValueKind};

use super::entry::StreamEntry;
use super::group::Group;
use super::id::{NewId, StreamId};
use super::names;
use super::names::{ENTRIES, GROUPS, HEAD, MAX_DELETED, NS_PER_MS, RUNS};

/// A run ends after a pause of one day. So others can tell that it is over, and drop its member.
const MAX_PAUSE_NS: u64 = 86_400_000_000_000;

/// The most entries and bytes in a block. An approximate trim removes only whole blocks, as in Redis.
const BLOCK_ENTRIES: usize = 100;
const BLOCK_BYTES: usize = 4_096;

/// Members to write, in order. One without a value is removed.
pub type Changes = Vec<(Vec<u8>, Option<Value>)>;

/// The process that changes a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamWriter {
    /// The node of the process, and the time since which the process has all entries that it has added.
    pub id: ShareId,
    /// The current time. No earlier write of the process had the same.
    pub now: Timestamp,
    /// The GC watermark: the process has everything that was written up to this time.
    pub gc_watermark: Timestamp,
    /// Whether this is the only node of the cluster.
    pub is_alone: bool,
}

/// Why a stream was not changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamError {
    /// The last id is the largest possible one.
    IdsExhausted,
    /// The id of a new entry is not larger than the last id.
    IdNotRising,
    /// The last id would be smaller than that of a deleted entry.
    BelowDeleted,
    /// The last id would be smaller than that of the last entry.
    BelowLastEntry,
    /// The count of added entries would be smaller than the length of the stream.
    TooFewAdded,
}

/// Which entries a trim keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trim {
    /// Keep at most this many of the newest entries.
    MaxLen(usize),
    /// Keep the entries from this id on.
    MinId(StreamId),
}

/// What a stream remembers of all entries that it has had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Totals {
    /// The last id that was used. New entries get larger ids.
    pub last_id: StreamId,
    /// How many entries were ever added.
    pub added: i64,
    /// The largest id that was deleted, not counting trims.
    pub max_deleted: StreamId,
}

/// A snapshot of a stream. A key that does not exist is an empty one.
#[derive(Clone, Default)]
pub struct Stream {
    pub(crate) members: Collection,
    /// The totals of the runs that have no member any more.
    head: Totals,
    pub(crate) runs: Vec<Run>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Run {
    /// The id of the run: about when it began, in nanoseconds.
    pub(crate) id: u64,
    writer: ShareId,
    updated: Timestamp,
    pub(crate) first: StreamId,
    pub(crate) last: StreamId,
    count: i64,
}

impl Stream {
    /// The stream with these members. Costs a step for each run.
    pub fn new(members: Collection) -> Self {
        let (mut head, mut runs) = (Totals::default(), Vec::new());
        for member in members.elements().take_while(|it| *it.name() < *GROUPS) {
            let Some(bytes) = member.bytes_of(ValueKind::StreamState) else { continue };
            let reader = &mut Reader(bytes);
            match &*member.name() {
                HEAD => (head.last_id, head.added) = (StreamId::read(reader), reader.signed()),
                MAX_DELETED => head.max_deleted = StreamId::read(reader),
                name => runs.extend(name.strip_prefix(RUNS).map(|id| Run::read(id, reader))),
            }
        }
        Self { members, head, runs }
    }

    /// The stream in a record. `None` if the key has another type.
    pub fn of(record: &Record, now: Timestamp) -> Option<Self> {
        record.collection(KeyType::Stream, now).map(Self::new)
    }

    /// Whether the key exists. A stream can exist without entries.
    pub const fn exists(&self) -> bool {
        !self.members.is_empty()
    }

    /// The number of entries.
    pub fn length(&self) -> usize {
        self.members.len() - self.members.rank(ENTRIES)
    }

    /// The last id, the number of entries ever added, and the largest deleted id.
    pub fn totals(&self) -> Totals {
        let totals = self.runs.iter().fold(self.head, Totals::with);
        // An import can write an older state of a run.
        let beyond = self.last().filter(|last| last.id > totals.last_id);
        beyond.map_or(totals, |last| Totals {
            last_id: last.id,
            added: totals.added.max(self.signed_length()),
            ..totals
        })
    }

    /// The entries with these ids. Two have the same id if both sides of a network partition have used it.
    pub fn range(
        &self,
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = StreamEntry<'_>> {
        let members = self.members.range(self.ranks(ids));
        members.filter_map(|it| it.bytes_of(ValueKind::StreamEntry)).map(StreamEntry::read)
    }

    /// The entries with larger ids than `after`, up to `last`.
    pub fn after(&self, after: StreamId, last: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        after.next().filter(|_| after < last).into_iter().flat_map(move |it| self.range(it..=last))
    }

    /// The entry with this id.
    pub fn get(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        self.range(id..=StreamId::MAX).next().filter(|entry| entry.id == id)
    }

    /// The entry with the smallest id.
    pub fn first(&self) -> Option<StreamEntry<'_>> {
        self.range(StreamId::ZERO..=StreamId::MAX).next()
    }

    /// The entry with the largest id.
    pub fn last(&self) -> Option<StreamEntry<'_>> {
        let last = self
            .members
            .elements()
            .rev()
            .take_while(|it| *it.name() >= *ENTRIES)
            .find_map(|it| it.bytes_of(ValueKind::StreamEntry));
        last.map(StreamEntry::read)
    }

    fn ranks(&self, ids: RangeInclusive<StreamId>) -> Range<usize> {
        let rank = |id| self.members.rank(&names::of_id(id));
        let start = rank(*ids.start());
        start..ids.end().next().map_or(self.members.len(), rank).max(start)
    }

    /// The ranks of the members whose names have this prefix.
    pub(crate) fn ranks_with(&self, prefix: &[u8]) -> Range<usize> {
        self.members.rank(prefix)..self.members.rank(&names::after_all(prefix))
    }

    /// The members other than entries whose names have this prefix: the rest of the name, and the value.
    pub(crate) fn states(&self, prefix: Vec<u8>) -> impl Iterator<Item = (Vec<u8>, &[u8])> {
        let members = self.members.range(self.members.rank(&prefix)..usize::MAX);
        let members = members.map_while(move |it| {
            Some((it.name().strip_prefix(&*prefix)?.to_vec(), it.bytes_of(ValueKind::StreamState)))
        });
        members.filter_map(|(name, bytes)| Some((name, bytes?)))
    }

    pub(crate) fn state(&self, name: &[u8]) -> Option<&[u8]> {
        self.members.get(name)?.bytes_of(ValueKind::StreamState)
    }

    /// The group with this name.
    pub fn group(&self, name: &[u8]) -> Option<Group<'_>> {
        self.state(&[GROUPS, name].concat()).map(|bytes| Group::read(self, name.to_vec(), bytes))
    }

    /// All groups, by name.
    pub fn groups(&self) -> impl Iterator<Item = Group<'_>> {
        self.states(GROUPS.to_vec()).map(|(name, bytes)| Group::read(self, name, bytes))
    }

    /// Makes the key exist, also after its last group is gone.
    pub fn create(&self, changes: &mut Changes) {
        if !self.exists() {
            changes.push(self.head.to_head());
        }
    }

    /// Adds an entry, and returns its id.
    ///
    /// # Errors
    /// [`StreamError::IdsExhausted`] and [`StreamError::IdNotRising`].
    pub fn add(
        &self,
        id: NewId,
        fields: &[&[u8]],
        writer: &StreamWriter,
        changes: &mut Changes,
    ) -> Result<StreamId, StreamError> {
        let next = self.totals().last_id.next().ok_or(StreamError::IdsExhausted)?;
        let id = match id {
            NewId::Generated => writer.generate(next),
            NewId::Within(ms) if ms >= next.millis => next.max(StreamId::new(ms, 0)),
            NewId::Exact(id) if id >= next => id,
            _ => return Err(StreamError::IdNotRising),
        };
        let own = self.runs.iter().find(|run| run.writer == writer.id && writer.now < run.end());
        let run = own.copied().unwrap_or_else(|| {
            self.drop_old_runs(writer.gc_watermark, changes);
            Run::new(id, writer)
        });
        let count = run.count.saturating_add(1);
        changes.push(Run { updated: writer.now, last: id, count, ..run }.to_member());
        let value = StreamEntry::value(id, run.id, run.last, fields);
        changes.push((names::of_entry(id, writer.id.node), Some(value)));
        Ok(id)
    }

    /// Builds the member for an imported entry. It is the same on every node, so a repeated import adds nothing twice.
    /// `copy` distinguishes entries with the same id. The entry's run has no member, like a run that has ended.
    pub fn restored_entry(
        id: StreamId,
        copy: u64,
        previous: StreamId,
        fields: impl Iterator<Item = impl AsRef<[u8]>>,
    ) -> (Vec<u8>, Value) {
        (names::of_entry(id, NodeId::new(copy)), StreamEntry::value(id, 0, previous, fields))
    }

    /// Drops the runs that ended before the GC watermark, unless a group has skipped one of their entries. Every
    /// node has all entries of such a run, so groups find them by their ids alone.
    fn drop_old_runs(&self, gc_watermark: Timestamp, changes: &mut Changes) {
        let is_old = |run: &&Run| {
            run.end() <= gc_watermark
                && self.groups().all(|group| group.passed(run).next().is_none())
        };
        let old: Vec<_> = self.runs.iter().filter(is_old).collect();
        if !old.is_empty() {
            changes.push(old.iter().copied().fold(self.head, Totals::with).to_head());
            changes.extend(old.iter().map(|run| (run.name(), None)));
        }
    }

    /// The names of the entries that a trim removes, in order. With a `limit`, the trim is approximate: it removes
    /// whole blocks, and at most `limit` entries.
    pub fn trimmed(&self, trim: Trim, limit: Option<usize>) -> Vec<Unpacked<'_>> {
        let first = self.members.rank(ENTRIES);
        let length = self.members.len() - first;
        let mut count = match trim {
            Trim::MaxLen(kept) => length.saturating_sub(kept),
            Trim::MinId(id) => self.members.rank(&names::of_id(id)) - first,
        };
        count = count.min(limit.unwrap_or(count));
        if limit.is_some() && (1..length).contains(&count) {
            let bytes = self.first().map_or(0, |entry| entry.fields.len());
            let block = (BLOCK_BYTES / bytes.max(1)).clamp(1, BLOCK_ENTRIES);
            let gone = usize::try_from(self.totals().added).unwrap_or(0).saturating_sub(length);
            count = count.saturating_sub((gone % block + count) % block);
        }
        self.members.range(first..first + count).map(|entry| entry.name()).collect()
    }

    /// The names of the entries with these ids, in order. The caller removes them.
    pub fn delete(&self, mut ids: Vec<StreamId>, changes: &mut Changes) -> Vec<Unpacked<'_>> {
        ids.sort_unstable();
        ids.dedup();
        let (mut names, mut max) = (Vec::new(), StreamId::ZERO);
        for id in ids {
            for entry in self.members.range(self.ranks(id..=id)) {
                names.push(entry.name());
                max = id;
            }
        }
        if max > self.head.max_deleted {
            changes.push((MAX_DELETED.to_vec(), state(|out| max.write(out))));
        }
        names
    }

    /// Replaces the totals, as `XSETID` does.
    ///
    /// # Errors
    /// [`StreamError`] if they contradict the entries.
    pub fn set_totals(&self, totals: Totals, changes: &mut Changes) -> Result<(), StreamError> {
        let before = self.totals();
        if totals.last_id < before.max_deleted {
            return Err(StreamError::BelowDeleted);
        }
        if self.last().is_some_and(|last| totals.last_id < last.id) {
            return Err(StreamError::BelowLastEntry);
        }
        if totals.added != before.added && totals.added < self.signed_length() {
            return Err(StreamError::TooFewAdded);
        }
        let mut head = totals;
        for run in &self.runs {
            if run.last > totals.last_id {
                changes.push((run.name(), None));
            } else {
                head.added = head.added.saturating_sub(run.count);
            }
        }
        // New entries below the last id of a group would look like those from the other side of a network partition.
        for group in self.groups().filter(|group| group.last_id() > totals.last_id) {
            group.seek(Some(group.last_id()), group.entries_read(), changes);
        }
        changes.push(head.to_head());
        if totals.max_deleted != before.max_deleted {
            changes.push(totals.to_max_deleted());
        }
        Ok(())
    }

    pub(crate) fn signed_length(&self) -> i64 {
        i64::try_from(self.length()).unwrap_or(i64::MAX)
    }

    /// Whether an entry with this id or a larger one was deleted.
    pub(crate) fn has_holes_from(&self, id: StreamId) -> bool {
        self.head.max_deleted > StreamId::ZERO && id <= self.head.max_deleted
    }

    /// See [`Totals::added_through`].
    pub(crate) fn added_through(&self, id: StreamId) -> Option<i64> {
        self.totals().added_through(id, self.first().map(|it| it.id), self.signed_length())
    }
}

impl StreamWriter {
    fn hash(&self) -> u64 {
        xxh3_64(&self.id.node.as_u64().to_le_bytes())
    }

    /// An id from the clock that is at least `next`. In a cluster, it has the microseconds and three digits for the node. So both
    /// sides of a network partition get different ids.
    fn generate(&self, next: StreamId) -> StreamId {
        let now = self.now.as_nanos();
        if self.is_alone {
            return next.max(StreamId::new(now / NS_PER_MS, 0));
        }
        let StreamId { millis: ms, sequence: least } =
            next.max(StreamId::new(now / NS_PER_MS, now % NS_PER_MS));
        let digits = self.hash() % 999;
        match least.saturating_sub(digits).div_ceil(1_000) {
            micros @ ..1_000 => StreamId::new(ms, micros * 1_000 + digits),
            _ => ms.checked_add(1).map_or(next, |ms| StreamId::new(ms, digits)),
        }
    }
}

impl Totals {
    /// How many entries were added up to an id, in a stream with this first id and length. As in Redis, that is only known at both
    /// ends.
    pub fn added_through(self, id: StreamId, first: Option<StreamId>, length: i64) -> Option<i64> {
        let Self { last_id, added, max_deleted } = self;
        match first {
            _ if added == 0 || id == last_id => Some(added),
            None => (id < last_id).then_some(added),
            Some(first) => (max_deleted < first && id <= first)
                .then(|| added.saturating_sub(length - i64::from(id == first))),
        }
    }

    /// Writes the totals of a stream that has only [restored entries](Stream::restored_entry).
    pub fn restore(self, changes: &mut Changes) {
        changes.push(self.to_head());
        changes.extend((self.max_deleted > StreamId::ZERO).then(|| self.to_max_deleted()));
    }

    fn to_max_deleted(self) -> (Vec<u8>, Option<Value>) {
        (MAX_DELETED.to_vec(), state(|out| self.max_deleted.write(out)))
    }

    fn with(self, run: &Run) -> Self {
        let added = self.added.saturating_add(run.count);
        Self { last_id: self.last_id.max(run.last), added, ..self }
    }

    fn to_head(self) -> (Vec<u8>, Option<Value>) {
        let value = state(|out| {
            self.last_id.write(out);
            varint::push_signed(out, self.added);
        });
        (HEAD.to_vec(), value)
    }
}

impl Run {
    fn new(first: StreamId, writer: &StreamWriter) -> Self {
        // Two nodes may begin at the same time.
        let id = writer.now.as_nanos().wrapping_add(writer.hash() >> 34);
        Self { id, writer: writer.id, updated: writer.now, first, last: StreamId::ZERO, count: 0 }
    }

    fn read(id: &[u8], reader: &mut Reader<'_>) -> Self {
        let node = NodeId::new(reader.word());
        let [begun, updated] = [reader.word(), reader.word()].map(Timestamp::from_nanos);
        Self {
            id: Reader(id).word(),
            writer: ShareId { node, begun },
            updated,
            first: StreamId::read(reader),
            last: StreamId::read(reader),
            count: reader.signed(),
        }
    }

    fn name(&self) -> Vec<u8> {
        [RUNS, &self.id.to_le_bytes()].concat()
    }

    fn to_member(self) -> (Vec<u8>, Option<Value>) {
        let ShareId { node, begun } = self.writer;
        let value = state(|out| {
            for word in [node.as_u64(), begun.as_nanos(), self.updated.as_nanos()] {
                out.extend_from_slice(&word.to_le_bytes());
            }
            self.first.write(out);
            self.last.write(out);
            varint::push_signed(out, self.count);
        });
        (self.name(), value)
    }

    /// When the run ends, unless it gets another entry before.
    const fn end(&self) -> Timestamp {
        self.updated.plus_nanos(MAX_PAUSE_NS)
    }

    /// Whether a process has all entries of this run.
    pub(crate) fn is_held_by(&self, process: &StreamWriter) -> bool {
        self.writer == process.id || self.updated.plus_nanos(LATE_NS) <= process.gc_watermark
    }
}

/// The value of a member that is not an entry.
#[expect(clippy::unnecessary_wraps, reason = "as changes have it")]
pub(crate) fn state(write: impl FnOnce(&mut Vec<u8>)) -> Option<Value> {
    let mut bytes = Vec::with_capacity(64);
    write(&mut bytes);
    Some(Value::stream_state(&bytes))
}
