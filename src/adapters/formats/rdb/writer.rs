//! Writes RDB files and `DUMP` payloads.
//!
//! They have the version of Redis 7.0, unless a field of a hash expires: that needs Redis 7.4. Values have their plain encodings.
//! Redis packs small ones when it loads them.

use std::collections::BTreeMap;
use std::io::{self, Write};

use crc::{Digest, Table};
use lally_domain::types::stream::Stream;
use lally_domain::types::stream::StreamEntry;
use lally_domain::types::stream::StreamId;
use lally_domain::types::stream::{Consumer, Group};
use lally_domain::{
    Collection, KeyType, Record, Score, Timestamp, Value, ValueKind, split_database,
};
use lally_ports::Snapshot;

use super::codes;
use super::packed::Listpack;

/// The most entries and bytes in one stream node, as in Redis.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4_096;

struct Writer<'a> {
    out: &'a mut dyn Write,
    checksum: Digest<'static, u64, Table<16>>,
    version: u16,
}

/// Writes a file. A backup always has the newer version, which also says when a consumer was last active.
pub fn write_file(snapshot: Snapshot, is_backup: bool, out: &mut dyn Write) -> io::Result<()> {
    let Snapshot { now, mut records, fetched, totals, libraries, turn: _turn } = snapshot;
    let database = |record: &Record| split_database(record.key()).0;
    records.sort_by_key(database);
    let mut sizes = BTreeMap::<u32, usize>::new();
    for record in &records {
        *sizes.entry(database(record)).or_default() += 1;
    }
    let mut writer = Writer::new(out, is_backup || totals.has_expiring_fields);
    writer.put(format!("REDIS{:04}", writer.version).as_bytes())?;
    writer.libraries(&libraries)?;
    let mut selected = None;
    for key in records.into_iter().map(|it| Ok((now, it))).chain(fetched) {
        let (now, record) = key.map_err(io::Error::other)?;
        let (db, name) = split_database(record.key());
        if selected.replace(db) != Some(db) {
            writer.put(&[codes::DATABASE])?;
            writer.length(db.into())?;
        }
        if let Some(keys) = sizes.remove(&db) {
            writer.put(&[codes::DATABASE_SIZES])?;
            writer.count(keys)?;
            writer.count(0)?;
        }
        if is_backup && let Some(marks) = binary_values(&record, now) {
            writer.put(&[codes::PROPERTY])?;
            writer.string(codes::BINARY_VALUES)?;
            writer.string(&marks)?;
        }
        if let Some(until) = record.expires(now) {
            writer.put(&[codes::EXPIRY_MS])?;
            writer.millis(until.as_millis())?;
        }
        writer.value(Some(name), &record, now)?;
    }
    writer.put(&[codes::END])?;
    writer.finish()
}

/// Writes the `DUMP` payload of a key, which must exist.
pub fn write_payload(record: &Record, now: Timestamp, out: &mut dyn Write) -> io::Result<()> {
    let mut writer = Writer::new(out, record.first_field_expiry(now).is_some());
    writer.value(None, record, now)?;
    writer.finish_payload()
}

/// What `FUNCTION DUMP` returns.
pub fn libraries_payload(libraries: &[Vec<u8>]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut writer = Writer::new(&mut out, false);
    // Writing to a vector cannot fail.
    writer.libraries(libraries).and_then(|()| writer.finish_payload()).ok();
    out
}

/// The value of [`codes::BINARY_VALUES`] for a key. `None` if it needs none.
fn binary_values(record: &Record, now: Timestamp) -> Option<Vec<u8>> {
    let mark = |it: Value| {
        u8::from(it.kind() == ValueKind::Binary && str::from_utf8(it.as_bytes()).is_ok())
    };
    let marks = match record.key_type(now)? {
        KeyType::String => vec![mark(record.found(None, now)?.value)],
        hash @ KeyType::Hash => {
            record.collection(hash, now)?.in_order(hash).map(|it| mark(it.to_value())).collect()
        }
        _ => return None,
    };
    marks.contains(&1).then_some(marks)
}

impl<'a> Writer<'a> {
    fn new(out: &'a mut dyn Write, is_new: bool) -> Self {
        Self {
            out,
            checksum: codes::CHECKSUM.digest(),
            version: if is_new { codes::REDIS_7_4 } else { codes::REDIS_7_0 },
        }
    }

    fn finish_payload(mut self) -> io::Result<()> {
        self.put(&self.version.to_le_bytes())?;
        self.finish()
    }

    fn finish(self) -> io::Result<()> {
        self.out.write_all(&self.checksum.finalize().to_le_bytes())
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum.update(bytes);
        self.out.write_all(bytes)
    }

    fn length(&mut self, len: u64) -> io::Result<()> {
        let [.., a, b, c, d] = len.to_be_bytes();
        match len {
            0..0x40 => self.put(&[d]),
            0x40..0x4000 => self.put(&[0x40 | c, d]),
            0x4000..0x1_0000_0000 => self.put(&[0x80, a, b, c, d]),
            _ => self.put(&[0x81]).and_then(|()| self.put(&len.to_be_bytes())),
        }
    }

    fn count(&mut self, count: usize) -> io::Result<()> {
        self.length(count as u64)
    }

    fn millis(&mut self, ms: i64) -> io::Result<()> {
        self.put(&ms.to_le_bytes())
    }

    fn string(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.count(bytes.len())?;
        self.put(bytes)
    }

    fn id(&mut self, id: StreamId) -> io::Result<()> {
        self.length(id.millis)?;
        self.length(id.sequence)
    }

    fn libraries(&mut self, libraries: &[Vec<u8>]) -> io::Result<()> {
        libraries
            .iter()
            .try_for_each(|code| self.put(&[codes::LIBRARY]).and_then(|()| self.string(code)))
    }

    /// Writes the type, the name if this is a file, and the value.
    fn value(&mut self, name: Option<&[u8]>, record: &Record, now: Timestamp) -> io::Result<()> {
        let Some(key_type) = record.key_type(now) else { return Ok(()) };
        let earliest = record.first_field_expiry(now).map(Timestamp::as_millis);
        self.put(&[match key_type {
            KeyType::String => codes::STRING,
            KeyType::List => codes::LIST,
            KeyType::Set => codes::SET,
            KeyType::SortedSet => codes::ZSET,
            KeyType::Hash if earliest.is_some() => codes::HASH_EXPIRING,
            KeyType::Hash => codes::HASH,
            KeyType::Stream if self.version == codes::REDIS_7_0 => codes::STREAM_2,
            KeyType::Stream => codes::STREAM_3,
        }])?;
        name.map_or(Ok(()), |name| self.string(name))?;
        let members = || record.collection(key_type, now).unwrap_or_default();
        match key_type {
            KeyType::String => self.string(&record.value(now).unwrap_or_default()),
            KeyType::Stream => self.stream(&Stream::new(members())),
            _ => self.members(key_type, &members(), earliest),
        }
    }

    fn members(
        &mut self,
        key_type: KeyType,
        members: &Collection,
        earliest: Option<i64>,
    ) -> io::Result<()> {
        earliest.map_or(Ok(()), |ms| self.millis(ms))?;
        self.count(members.len())?;
        for member in members.in_order(key_type) {
            if let Some(earliest) = earliest {
                self.length(
                    member.expires().map_or(0, |until| until.as_millis().abs_diff(earliest) + 1),
                )?;
            }
            if key_type != KeyType::List {
                self.string(&member.name())?;
            }
            match key_type {
                KeyType::Set => {}
                KeyType::SortedSet => {
                    self.put(&member.score().map_or(0.0, Score::as_f64).to_le_bytes())?;
                }
                _ => self.string(&member.value())?,
            }
        }
        Ok(())
    }

    fn stream(&mut self, stream: &Stream) -> io::Result<()> {
        let (totals, mut length) = (stream.totals(), 0);
        self.count(nodes(stream).count())?;
        for entries in nodes(stream) {
            length += entries.len();
            self.node(&entries)?;
        }
        self.count(length)?;
        self.id(totals.last_id.max(stream.last().map(|it| it.id).unwrap_or_default()))?;
        self.id(stream.first().map(|it| it.id).unwrap_or_default())?;
        self.id(totals.max_deleted)?;
        self.length(totals.added.cast_unsigned().max(length as u64))?;
        self.count(stream.groups().count())?;
        stream.groups().try_for_each(|group| self.group(&group))
    }

    fn node(&mut self, entries: &[StreamEntry<'_>]) -> io::Result<()> {
        let Some(first) = entries.first() else { return Ok(()) };
        let number = |count: usize| (count as u64).cast_signed();
        let (mut node, names) = (Listpack::default(), || first.fields().step_by(2));
        for count in [entries.len(), 0, names().count()] {
            node.push_number(number(count));
        }
        names().for_each(|name| node.push_text(name));
        node.push_number(0);
        for entry in entries {
            let (shares_names, count) =
                (entry.fields().step_by(2).eq(names()), number(entry.fields().count() / 2));
            node.push_number(if shares_names { codes::SAME_FIELDS } else { 0 });
            node.push_number(entry.id.millis.wrapping_sub(first.id.millis).cast_signed());
            node.push_number(entry.id.sequence.wrapping_sub(first.id.sequence).cast_signed());
            if shares_names {
                entry.fields().skip(1).step_by(2).for_each(|value| node.push_text(value));
            } else {
                node.push_number(count);
                entry.fields().for_each(|text| node.push_text(text));
            }
            node.push_number(if shares_names { count + 3 } else { 2 * count + 4 });
        }
        self.string(&first.id.to_bytes())?;
        self.string(&node.finish())
    }

    fn group(&mut self, group: &Group<'_>) -> io::Result<()> {
        self.string(&group.name)?;
        // After a network partition, an undelivered entry can be below the last id. Redis must deliver it, too.
        let before_next = group.undelivered(1).first().and_then(|next| next.id.previous());
        self.id(group.last_id().min(before_next.unwrap_or(StreamId::MAX)))?;
        self.length(group.entries_read().unwrap_or(-1).cast_unsigned())?;
        let mut consumers: BTreeMap<_, _> =
            group.consumers().map(|(name, it)| (name, (it, Vec::new()))).collect();
        let all = || group.pending_in(StreamId::ZERO..=StreamId::MAX, None);
        self.count(all().count())?;
        for pending in all() {
            self.put(&pending.id.to_bytes())?;
            self.millis(pending.time)?;
            self.length(pending.deliveries.cast_unsigned())?;
            let unknown = (Consumer { seen: pending.time, active: None }, Vec::new());
            consumers
                .entry(pending.consumer.to_vec())
                .or_insert(unknown)
                .1
                .push(pending.id.to_bytes());
        }
        self.count(consumers.len())?;
        for (name, (consumer, ids)) in consumers {
            self.string(&name)?;
            self.millis(consumer.seen)?;
            if self.version > codes::REDIS_7_0 {
                self.millis(consumer.active.unwrap_or(-1))?;
            }
            self.count(ids.len())?;
            self.put(ids.as_flattened())?;
        }
        Ok(())
    }
}

/// Groups the entries into stream nodes. Entries with the same id stay together, since no two nodes may begin
/// with the same id.
fn nodes(stream: &Stream) -> impl Iterator<Item = Vec<StreamEntry<'_>>> {
    let mut entries = stream.range(StreamId::ZERO..=StreamId::MAX).peekable();
    std::iter::from_fn(move || {
        let (mut node, mut bytes, mut last) = (Vec::new(), 0, None);
        while let Some(entry) = entries
            .next_if(|it| (node.len() < NODE_ENTRIES && bytes < NODE_BYTES) || Some(it.id) == last)
        {
            bytes += entry.fields().map(<[u8]>::len).sum::<usize>();
            last = Some(entry.id);
            node.push(entry);
        }
        last.map(|_| node)
    })
}
