//! `Cell`: the compact in-memory encoding of an entry in a record.
//!
//! All numbers are [varints](super::varint), unless they have 8 bytes. One after the other:
//!
//! 1. flags
//! 2. the name of the member with its length, if it is given as bytes
//! 3. the timestamp, as its difference from that of a base version, which many cells share
//! 4. the node, 8 bytes, unless it is that of the base
//! 5. the name, if it is the position of a push by that node: the difference of its time from the timestamp
//! 6. in a share: how long before the timestamp it was begun. Then its node, 8 bytes, unless that has written it
//! 7. when it expires, or how far a range tombstone reaches, 8 bytes, if it does
//! 8. the value: a number, or bytes. They have their length before them only if another cell follows
//!
//! So an element of a list takes about 5 bytes beside its value. This form is only for memory, and may change at any time.

use std::cmp::Ordering;
use std::ops::Deref;

use xxhash_rust::xxh3::xxh3_64;

use crate::record::value::{FREED_FORM, content_hash};
use crate::types::list::{number_of, pushed_position};
use crate::{Entry, KeyHash, NodeId, Score, ShareId, Timestamp, Value, ValueKind, Version};

use super::varint::Reader;
use super::{varint, work};

/// The mask of the lowest flags, which hold the [kind](ValueKind) of the value or mark a tombstone.
const KIND: u64 = 7;
const TOMBSTONE: u8 = 1;

/// The mask of the flags that say how the name is encoded. Positions at the left end of a list are negative.
const NAME: u64 = 3 << 3;
const NAME_BYTES: u64 = 0;
const NAME_NONE: u64 = 1 << 3;
const NAME_RIGHT: u64 = 2 << 3;
const NAME_LEFT: u64 = 3 << 3;

const IS_SHARE: u64 = 1 << 5;
const IS_NUMBER: u64 = 1 << 6;

/// These flags are rare, and take a second byte.
const IS_FREED: u64 = 1 << 7;
const EXPIRES: u64 = 1 << 8;
const HAS_NODE: u64 = 1 << 9;
const HAS_SHARE_NODE: u64 = 1 << 10;
const IS_FOLLOWED: u64 = 1 << 11;
/// The kind is 8 more than the lowest flags say.
const HIGH_KIND: u64 = 1 << 12;

/// Differences and scores below this take fewer than 8 bytes.
const SMALL: u64 = 1 << 48;

/// Bytes from a record: borrowed, or decoded from a number that the record stores instead.
#[derive(Debug, Clone, Copy)]
pub enum Unpacked<'a> {
    /// Borrowed from the record.
    Held(&'a [u8]),
    /// A score or a sum, decoded from a number.
    Word([u8; 8]),
    /// The position of a pushed list element, decoded from a number.
    Position([u8; 16]),
}

impl Deref for Unpacked<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Held(bytes) => bytes,
            Self::Word(word) => word,
            Self::Position(position) => position,
        }
    }
}

impl AsRef<[u8]> for Unpacked<'_> {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl PartialEq for Unpacked<'_> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Unpacked<'_> {}

impl Ord for Unpacked<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(&**other)
    }
}

impl PartialOrd for Unpacked<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// An entry whose bytes are borrowed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cell<'a> {
    pub(crate) version: Version,
    /// Which share of a counter it is, if it is one.
    pub(crate) share: Option<ShareId>,
    /// The [form](Value::form) of the value, or [`TOMBSTONE`].
    form: u8,
    pub(crate) until: Option<Timestamp>,
    pub(crate) bytes: Unpacked<'a>,
}

impl<'a> Cell<'a> {
    /// A cell without content, for the items of an index, which are only names.
    pub(crate) const BLANK: Self = Self {
        version: Version::new(Timestamp::ZERO, NodeId::new(0)),
        share: None,
        form: TOMBSTONE,
        until: None,
        bytes: Unpacked::Held(&[]),
    };

    #[inline]
    pub(crate) fn of(entry: &'a Entry, share: Option<ShareId>) -> Self {
        let cell = Self { version: entry.version, share, ..Self::BLANK };
        let Some(value) = entry.value() else { return Self { until: entry.stated_time(), ..cell } };
        let bytes = Unpacked::Held(value.as_bytes());
        Self { form: value.form(), until: value.until(), bytes, ..cell }
    }

    /// The entry, with a copy of the value.
    pub(crate) fn to_entry(self) -> Entry {
        if self.is_tombstone() {
            return Entry::removal(self.version, self.until);
        }
        Entry::live(self.version, self.to_value())
    }

    /// A copy of the value. Only for a cell that is not a tombstone.
    pub(crate) fn to_value(self) -> Value {
        Value::build(self.form, &self.bytes, self.until)
    }

    pub(crate) const fn is_tombstone(&self) -> bool {
        self.form == TOMBSTONE
    }

    pub(crate) const fn is_freed(&self) -> bool {
        self.form & FREED_FORM != 0
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.is_freed() && self.bytes.is_empty()
    }

    pub(crate) const fn has_value(&self) -> bool {
        !self.is_tombstone() && !self.is_freed()
    }

    /// The kind of the value. Only for a cell that is not a tombstone.
    pub(crate) const fn kind(&self) -> ValueKind {
        ValueKind::of_form(self.form)
    }

    /// The bytes of a value of this kind, unless they are kept as a number.
    #[inline]
    pub(crate) const fn bytes_of(&self, kind: ValueKind) -> Option<&'a [u8]> {
        match self.bytes {
            Unpacked::Held(bytes) if self.form == kind as u8 => Some(bytes),
            _ => None,
        }
    }

    #[inline]
    pub(crate) fn is_field_expiry(&self) -> bool {
        self.form == ValueKind::FieldExpiry as u8 && self.share == Some(ShareId::EXPIRY)
    }

    /// Whether the cell is a value or a share of the incarnation that began at `start`.
    #[inline]
    pub(crate) fn counts_from(&self, start: Timestamp) -> bool {
        self.effective_time() >= start && !self.is_field_expiry()
    }

    /// The eight bytes of a value of this kind.
    #[inline]
    pub(crate) fn word(&self, kind: ValueKind) -> Option<[u8; 8]> {
        self.bytes.first_chunk().copied().filter(|_| self.form == kind as u8)
    }

    #[inline]
    pub(crate) fn score(&self) -> Option<Score> {
        Score::new(f64::from_le_bytes(self.word(ValueKind::Score)?))
    }

    /// See [`KeyedEntry::effective_time`](crate::KeyedEntry::effective_time).
    #[inline]
    pub(crate) fn effective_time(&self) -> Timestamp {
        let share = self.share.filter(|it| !self.is_tombstone() && *it != ShareId::EXPIRY);
        share.map_or(self.version.timestamp, |share| share.begun)
    }

    /// See [`Fingerprint`](crate::Fingerprint). `key` is the hash of its key, or of its part.
    pub(crate) fn fingerprint(&self, key: KeyHash) -> u64 {
        let (kind, value) = match () {
            () if self.is_tombstone() => (1, 0),
            () if self.is_lost() => (3, 0),
            () => (self.kind() as u8, content_hash(self.is_freed(), &self.bytes)),
        };
        let Version { timestamp, node } = self.version;
        let mut input = [0_u8; 41];
        let fields = [key.as_u64(), timestamp.as_nanos(), node.as_u64(), value];
        for (slot, field) in input.chunks_exact_mut(8).zip(fields) {
            slot.copy_from_slice(&field.to_le_bytes());
        }
        if let Some([place, expiry @ ..]) = input.last_chunk_mut::<9>() {
            (*place, *expiry) = (kind, self.until.unwrap_or_default().as_nanos().to_le_bytes());
        }
        xxh3_64(input.get(..if self.until.is_some() { 41 } else { 33 }).unwrap_or_default())
    }

    /// The value as a number from which it can be restored exactly.
    fn as_number(&self) -> Option<i64> {
        if self.bytes.len() != 8 {
            return None;
        }
        if let Some(sum) = self.word(ValueKind::Sum) {
            return Some(i64::from_le_bytes(sum));
        }
        let word = self.word(ValueKind::Score)?;
        #[expect(clippy::cast_possible_truncation, reason = "the result is checked")]
        let whole = f64::from_le_bytes(word) as i64;
        (whole.unsigned_abs() < SMALL && score_bytes(whole) == word).then_some(whole)
    }

    /// Appends the cell to `out`. Of the cells of a member, only the first one has the name.
    pub(crate) fn write(
        &self,
        name: Option<&[u8]>,
        base: Version,
        is_followed: bool,
        out: &mut Vec<u8>,
    ) {
        let Version { timestamp, node } = self.version;
        let is_pushed = |name: &&[u8]| name.get(8..) == Some(&node.as_u64().to_be_bytes());
        let place = name.filter(is_pushed).map(number_of);
        let offset = place
            .map(|place| place.wrapping_abs().wrapping_sub(timestamp.as_nanos().cast_signed()));
        let offset = offset.filter(|offset| offset.unsigned_abs() < SMALL);
        let name_flags = match (name, offset) {
            (None, _) => NAME_NONE,
            (_, None) => NAME_BYTES,
            _ if place >= Some(0) => NAME_RIGHT,
            _ => NAME_LEFT,
        };
        let share_node = self.share.map(|share| share.node).filter(|other| *other != node);
        let number = self.as_number();
        let flag = |flag: u64, is_set: bool| if is_set { flag } else { 0 };
        let flags = u64::from(self.form) & KIND
            | name_flags
            | flag(IS_SHARE, self.share.is_some())
            | flag(IS_NUMBER, number.is_some())
            | flag(IS_FREED, self.is_freed())
            | flag(EXPIRES, self.until.is_some())
            | flag(HAS_NODE, node != base.node)
            | flag(HAS_SHARE_NODE, share_node.is_some())
            | flag(HIGH_KIND, self.form & 8 != 0)
            | flag(IS_FOLLOWED, is_followed);
        varint::push(out, flags);
        if let Some(name) = name.filter(|_| offset.is_none()) {
            varint::push_bytes(out, name);
        }
        varint::push_signed(out, timestamp.nanos_from(base.timestamp));
        if node != base.node {
            out.extend_from_slice(&node.as_u64().to_le_bytes());
        }
        if let Some(offset) = offset {
            varint::push_signed(out, offset);
        }
        if let Some(share) = self.share {
            varint::push_signed(out, timestamp.nanos_from(share.begun));
        }
        if let Some(node) = share_node {
            out.extend_from_slice(&node.as_u64().to_le_bytes());
        }
        if let Some(until) = self.until {
            out.extend_from_slice(&until.as_nanos().to_le_bytes());
        }
        match number {
            Some(number) => varint::push_signed(out, number),
            None if is_followed => varint::push_bytes(out, &self.bytes),
            None => out.extend_from_slice(&self.bytes),
        }
    }

    /// Whether the cells in these bytes may include the expiry of a field. Reads only the flags of the first one.
    #[inline]
    pub(crate) fn may_have_expiry(bytes: &[u8]) -> bool {
        Reader(bytes).number() & (HIGH_KIND | IS_FOLLOWED) != 0
    }

    /// Reads only the name of the cell at the beginning of these bytes.
    #[inline]
    pub(crate) fn read_name(bytes: &'a [u8], base: Version) -> Option<Unpacked<'a>> {
        work::step();
        let mut reader = Reader(bytes);
        let flags = reader.number();
        match flags & NAME {
            NAME_BYTES => Some(Unpacked::Held(reader.bytes())),
            NAME_NONE => None,
            _ => {
                let version = read_own_version(flags, base, &mut reader);
                Some(read_position(flags, version, &mut reader))
            }
        }
    }

    /// Reads the next cell and its name. After the last cell of a member, nothing is left to read.
    #[inline]
    pub(crate) fn read(reader: &mut Reader<'a>, base: Version) -> (Option<Unpacked<'a>>, Self) {
        work::step();
        let flags = reader.number();
        let has = |flag: u64| flags & flag != 0;
        let mut name = (flags & NAME == NAME_BYTES).then(|| Unpacked::Held(reader.bytes()));
        let version @ Version { timestamp, node } = read_own_version(flags, base, reader);
        if flags & NAME >= NAME_RIGHT {
            name = Some(read_position(flags, version, reader));
        }
        let share = has(IS_SHARE).then(|| {
            let begun = moved(timestamp, reader.signed().wrapping_neg());
            let node = if has(HAS_SHARE_NODE) { NodeId::new(reader.word()) } else { node };
            ShareId { node, begun }
        });
        let until = has(EXPIRES).then(|| Timestamp::from_nanos(reader.word()));
        let kind = (flags & KIND).to_le_bytes()[0] | u8::from(has(HIGH_KIND)) << 3;
        let form = kind | if has(IS_FREED) { FREED_FORM } else { 0 };
        let bytes = match (has(IS_NUMBER), form == ValueKind::Sum as u8) {
            (true, true) => Unpacked::Word(reader.signed().to_le_bytes()),
            (true, false) => Unpacked::Word(score_bytes(reader.signed())),
            _ if has(IS_FOLLOWED) => Unpacked::Held(reader.bytes()),
            _ => Unpacked::Held(reader.rest()),
        };
        (name, Self { version, share, form, until, bytes })
    }
}

/// Appends a base version to `out`, in [`VERSION_BYTES`].
pub(crate) fn write_version(version: Version, out: &mut Vec<u8>) {
    out.extend_from_slice(&version.timestamp.as_nanos().to_le_bytes());
    out.extend_from_slice(&version.node.as_u64().to_le_bytes());
}

pub(crate) const VERSION_BYTES: usize = 16;

#[inline]
pub(crate) fn read_version(reader: &mut Reader<'_>) -> Version {
    Version::new(Timestamp::from_nanos(reader.word()), NodeId::new(reader.word()))
}

#[inline]
fn read_own_version(flags: u64, base: Version, reader: &mut Reader<'_>) -> Version {
    let timestamp = moved(base.timestamp, reader.signed());
    Version::new(
        timestamp,
        if flags & HAS_NODE == 0 { base.node } else { NodeId::new(reader.word()) },
    )
}

#[inline]
fn read_position<'a>(flags: u64, version: Version, reader: &mut Reader<'_>) -> Unpacked<'a> {
    let distance = moved(version.timestamp, reader.signed()).as_nanos().cast_signed();
    let number = if flags & NAME == NAME_LEFT { distance.wrapping_neg() } else { distance };
    Unpacked::Position(pushed_position(number, version.node))
}

const fn moved(time: Timestamp, by_ns: i64) -> Timestamp {
    Timestamp::from_nanos(time.as_nanos().wrapping_add_signed(by_ns))
}

#[expect(clippy::cast_precision_loss, reason = "only small numbers are kept this way")]
const fn score_bytes(whole: i64) -> [u8; 8] {
    (whole as f64).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_cell_is_read_as_it_was_written() {
        let at = Timestamp::from_nanos;
        let scores = [0.0, -3.0, 0.5, 1e300, f64::NEG_INFINITY, 9.223_372_036_854_776e18];
        let mut values = scores.map(|score| Value::score(Score::new(score).unwrap())).to_vec();
        values.extend([
            Value::new(""),
            Value::binary(&[0; 8]),
            Value::nothing(),
            Value::sum(i64::MIN),
        ]);
        values.extend([Value::element(b"e").expiring(at(7)), Value::expiry(Some(at(u64::MAX)))]);
        values.extend([Value::sum(1).freed(), Value::new("v").lost()]);
        let positions = [0, 1, -1, 1_000, -1_000, i64::MAX, i64::MIN]
            .map(|it| pushed_position(it, NodeId::new(1)));
        let names = positions.iter().map(|name| &name[..]).chain([&b""[..], b"member"]);
        let names: Vec<_> = names.map(Some).chain([None]).collect();
        let versions = [(0, 1), (999, 2), (1 << 63, 1), (u64::MAX, u64::MAX)];
        let versions = versions.map(|(time, node)| Version::new(at(time), NodeId::new(node)));
        let shares = versions.map(|it| Some(ShareId { node: it.node, begun: it.timestamp }));
        for version in versions {
            let live = values.iter().map(|value| Entry::live(version, value.clone()));
            for entry in
                live.chain([Entry::tombstone(version), Entry::removal(version, Some(at(5)))])
            {
                for (name, share) in names
                    .iter()
                    .flat_map(|name| [None, shares[1], shares[3]].map(|share| (*name, share)))
                {
                    for (base, is_followed) in versions.into_iter().zip([true, false, true, false])
                    {
                        let mut out = Vec::new();
                        Cell::of(&entry, share).write(name, base, is_followed, &mut out);
                        let mut reader = Reader(&out);
                        let (read_name, cell) = Cell::read(&mut reader, base);
                        assert_eq!(
                            (read_name.as_deref(), cell.share, cell.to_entry()),
                            (name, share, entry.clone())
                        );
                        assert_eq!(
                            (Cell::read_name(&out, base), reader.rest()),
                            (read_name, &[][..])
                        );
                    }
                }
            }
        }
    }
}
