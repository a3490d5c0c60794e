//! Reads a stream: its nodes with the entries, its totals, and its groups.

use std::collections::BTreeMap;
use std::io::Read;

use lally_domain::types::stream::StreamId;
use lally_domain::types::stream::{Changes, Stream, Totals};
use lally_domain::types::stream::{Consumer, Group, MAX_NAME_BYTES, Pending};

use crate::step::Step;

use super::codes;
use super::input::{Parsed, ReadError};
use super::packed::{Item, Packed};
use super::values::ValueReader;

/// A summary of the stream entries that have been read so far.
#[derive(Default)]
struct Entries {
    first: Option<StreamId>,
    last: StreamId,
    count: u64,
    /// How many earlier entries have the same id as the last. That happens in exports after a network partition.
    repeats: u64,
}

/// A stream node (one listpack of entries) whose header has been read.
struct Node<'a> {
    /// The base id. The ids of the entries are stored relative to it.
    base: StreamId,
    /// The names that entries can share.
    names: Packed<'a>,
    name_count: i64,
    rest: Packed<'a>,
}

impl<'a> Node<'a> {
    fn open(base: &[u8], bytes: &'a [u8]) -> Option<Self> {
        let (base, mut rest) =
            (StreamId::from_bytes(base.try_into().ok()?), Packed::listpack(bytes)?);
        let [_live, _deleted, count] = [rest.number()?, rest.number()?, rest.number()?];
        let names = rest;
        (0..count).try_for_each(|_| rest.item().map(drop))?;
        (rest.number()? == 0).then_some(Self { base, names, name_count: count, rest })
    }

    /// The id of the next entry, whether it was deleted, and its names and values.
    fn entry(&mut self) -> Option<(StreamId, bool, impl Iterator<Item = Item<'a>> + use<'a>)> {
        let [flags, ms, sequence] = [self.rest.number()?, self.rest.number()?, self.rest.number()?];
        let id = StreamId::new(
            self.base.millis.wrapping_add_signed(ms),
            self.base.sequence.wrapping_add_signed(sequence),
        );
        let shares_names = flags & codes::SAME_FIELDS != 0;
        let count = Some(if shares_names { self.name_count } else { self.rest.number()? })
            .filter(|it| *it > 0)?;
        let (mut names, mut own) = (self.names, self.rest);
        // The number of items ends the entry.
        (0..=count.checked_mul(if shares_names { 1 } else { 2 })?)
            .try_for_each(|_| self.rest.item().map(drop))?;
        let fields = (0..count)
            .flat_map(move |_| [if shares_names { names.item() } else { own.item() }, own.item()]);
        Some((id, flags & codes::DELETED != 0, fields.flatten()))
    }
}

impl<R: Read, E: From<ReadError>> ValueReader<'_, R, E> {
    pub(super) fn stream(&mut self, code: u8) -> Result<(), E> {
        let mut entries = Entries::default();
        (0..self.input.length()?).try_for_each(|_| self.node(&mut entries))?;
        let (length, last_id) = (self.input.length()?, self.id()?);
        if (length != entries.count && !self.input.has_skipped) || last_id < entries.last {
            return Err(self
                .input
                .invalid("the entries of a stream contradict its length or its last id")
                .into());
        }
        let mut totals =
            Totals { last_id, added: length.cast_signed(), max_deleted: StreamId::ZERO };
        if code >= codes::STREAM_2 {
            let _first = self.id()?;
            (totals.max_deleted, totals.added) = (self.id()?, self.input.length()?.cast_signed());
        }
        self.change(|changes| totals.restore(changes))?;
        let stream = Stream::default();
        for _ in 0..self.input.length()? {
            let (group, last_id) =
                (Group::new(&stream, self.input.string_up_to(MAX_NAME_BYTES)?), self.id()?);
            let read = if code >= codes::STREAM_2 {
                i64::try_from(self.input.length()?).ok()
            } else {
                totals.added_through(last_id, entries.first, length.cast_signed())
            };
            self.change(|changes| group.seek(Some(last_id), read, changes))?;
            self.consumers(code, &group)?;
        }
        if code >= codes::STREAM_4 {
            self.skip_producers()?;
        }
        Ok(())
    }

    fn node(&mut self, entries: &mut Entries) -> Result<(), E> {
        let (offset, base, bytes) =
            (self.input.offset(), self.input.string()?, self.input.string()?);
        if self.input.has_skipped {
            return Ok(());
        }
        let invalid = || ReadError::Invalid(offset, "invalid node of a stream".to_owned());
        let mut node = Node::open(&base, &bytes).ok_or_else(invalid)?;
        while !node.rest.is_empty() {
            let (id, is_deleted, fields) = node.entry().ok_or_else(invalid)?;
            if is_deleted {
                continue;
            }
            let before = id.previous().filter(|_| id >= entries.last).ok_or_else(invalid)?;
            let repeats = if id == entries.last { entries.repeats + 1 } else { 0 };
            let (name, value) = Stream::restored_entry(
                id,
                repeats,
                entries.last.min(before),
                fields.map(Item::bytes),
            );
            self.step(Step::Member(&name, value.kind(), value.as_bytes()))?;
            *entries = Entries {
                first: entries.first.or(Some(id)),
                last: id,
                count: entries.count + 1,
                repeats,
            };
        }
        Ok(())
    }

    fn consumers(&mut self, code: u8, group: &Group<'_>) -> Result<(), E> {
        let mut unowned = BTreeMap::new();
        for _ in 0..self.input.length()? {
            unowned.insert(
                StreamId::from_bytes(self.input.array()?),
                (self.input.millis()?, self.input.length()?.cast_signed()),
            );
        }
        for _ in 0..self.input.length()? {
            let (consumer, seen) =
                (&self.input.string_up_to(MAX_NAME_BYTES)?, self.input.millis()?);
            let active = if code >= codes::STREAM_3 { self.input.millis()? } else { seen };
            self.change(|changes| {
                group.set_consumer(
                    consumer,
                    Consumer { seen, active: Some(active).filter(|it| *it >= 0) },
                    changes,
                );
            })?;
            for _ in 0..self.input.length()? {
                let id = StreamId::from_bytes(self.input.array()?);
                let (time, deliveries) = unowned.remove(&id).ok_or_else(|| {
                    self.input.invalid("a consumer has an entry that is not pending")
                })?;
                self.change(|changes| {
                    group.set_pending(Pending { id, consumer, time, deliveries }, changes);
                })?;
            }
        }
        if code >= codes::STREAM_5 {
            let ids = self.input.length()?;
            self.input.skip(ids.saturating_mul(16))?;
        }
        // `XNACK` has released these. They go to a consumer without a name, from which others can claim them.
        if !unowned.is_empty() {
            self.change(|changes| {
                group.set_consumer(b"", Consumer { seen: 0, active: None }, changes);
            })?;
        }
        unowned.into_iter().try_for_each(|(id, (time, deliveries))| {
            self.change(|changes| {
                group.set_pending(Pending { id, consumer: b"", time, deliveries }, changes);
            })
        })
    }

    /// Skips the producer state of `XADD IDMP`. Lally does not support that option.
    fn skip_producers(&mut self) -> Parsed<()> {
        self.input.skip_lengths(2)?;
        for _ in 0..self.input.length()? {
            self.input.string()?;
            for _ in 0..self.input.length()? {
                self.input.string()?;
                self.id()?;
            }
        }
        self.input.skip_lengths(2)
    }

    fn id(&mut self) -> Parsed<StreamId> {
        Ok(StreamId::new(self.input.length()?, self.input.length()?))
    }

    fn change(&mut self, change: impl FnOnce(&mut Changes)) -> Result<(), E> {
        let mut changes = Changes::new();
        change(&mut changes);
        let mut members = changes.into_iter().filter_map(|(name, value)| Some((name, value?)));
        members.try_for_each(|(name, value)| {
            self.step(Step::Member(&name, value.kind(), value.as_bytes()))
        })
    }
}
