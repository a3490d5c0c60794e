//! Values: text or any other bytes, shared between the store, the log and the network.
//!
//! A value owns a copy of its bytes, so it never keeps the network frame alive that it came from. This type
//! does not limit the length. The adapters do, and none may allow more than [`MAX_VALUE_BYTES`], because
//! logs, messages and buffers have room for that much.
//!
//! After a key has expired, its value is *freed*: only a hash of it stays, so that digests do not change. If the
//! key's expiry then turns out to have been extended, the value is *lost* on this node, and peers have to resend
//! it.

use std::cmp::Ordering;
use std::fmt;
use std::sync::LazyLock;

use triomphe::{Arc, ThinArc};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Score, Timestamp};

use super::packed::shared_bytes::joined;

/// The largest limit for values that can be configured, in bytes.
pub const MAX_VALUE_BYTES: usize = 64 << 20;

/// What a value was written as. Clients get it back in the same form. The numbers are those of logs and messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ValueKind {
    /// UTF-8.
    Text = 0,
    /// Any bytes.
    Binary = 2,
    /// The element of a set, which has no value.
    Nothing = 3,
    /// A share of a counter: a number of 8 bytes.
    Sum = 4,
    /// An expiry entry, which `/expire` writes for a key. Not a value of a client.
    Expiry = 5,
    /// The [`Score`] of a member of a sorted set: 8 bytes.
    Score = 6,
    /// An element of a list. Its member is its position.
    Element = 7,
    /// An [entry of a stream](crate::types::stream::entry::StreamEntry).
    StreamEntry = 8,
    /// Any other member of a stream, such as a consumer group.
    StreamState = 9,
    /// A page of a bitmap, or a share of one.
    Bits = 10,
    /// A share of a page of a `HyperLogLog`.
    Registers = 11,
    /// The expiry entry of a hash field. Its 8 bytes are the end of the field's previous incarnation.
    FieldExpiry = 12,
}

impl ValueKind {
    /// Whether this is a kind that the members of streams have.
    pub const fn is_of_stream(self) -> bool {
        matches!(self, Self::StreamEntry | Self::StreamState)
    }

    /// Whether it is a page of a string.
    pub const fn is_page(self) -> bool {
        matches!(self, Self::Bits | Self::Registers)
    }

    /// The kind of a value with this [form](Value::form).
    pub(crate) const fn of_form(form: u8) -> Self {
        match form & !FREED_FORM {
            0 => Self::Text,
            3 => Self::Nothing,
            4 => Self::Sum,
            5 => Self::Expiry,
            6 => Self::Score,
            7 => Self::Element,
            8 => Self::StreamEntry,
            9 => Self::StreamState,
            10 => Self::Bits,
            11 => Self::Registers,
            12 => Self::FieldExpiry,
            _ => Self::Binary,
        }
    }
}

/// Set in the form of a value that was freed or lost.
pub(crate) const FREED_FORM: u8 = 0x40;

/// Set in the first byte if the last eight bytes say when the value expires.
const EXPIRES: u8 = 0x80;

const UNTIL_BYTES: usize = 8;

/// The value of a key. Clones share the bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct Value(
    /// The [form](Value::form), the bytes, and the time of expiry, if there is one. Fields for them would take space
    /// in every entry.
    ThinArc<(), u8>,
);

impl Value {
    /// A value with a copy of this text.
    pub fn new(text: impl AsRef<str>) -> Self {
        Self::build(ValueKind::Text as u8, text.as_ref().as_bytes(), None)
    }

    /// A text value from text that is still in its message. `quoted` is an opening quote and the text. This copies
    /// the text once instead of twice, because the form takes the place of the quote.
    pub fn after_quote(quoted: &str) -> Self {
        if !quoted.starts_with('"') {
            return Self::new(quoted);
        }
        let mut held = ThinArc::from_header_and_slice((), quoted.as_bytes());
        held.with_arc_mut(|held| {
            // It has no clones yet.
            if let Some(held) = Arc::get_mut(held)
                && let [form, ..] = held.slice_mut()
            {
                *form = ValueKind::Text as u8;
            }
        });
        Self(held)
    }

    /// A value with a copy of these bytes, whatever they are.
    pub fn binary(bytes: &[u8]) -> Self {
        Self::build(ValueKind::Binary as u8, bytes, None)
    }

    /// A value of a client, with a copy of these bytes. `None` if it is text that is not UTF-8.
    pub fn of_kind(kind: ValueKind, bytes: &[u8]) -> Option<Self> {
        Self::from_parts(kind as u32, bytes, None)
    }

    /// The empty value of a member of a set. All members of sets share it.
    pub fn nothing() -> Self {
        static NOTHING: LazyLock<Value> =
            LazyLock::new(|| Value::build(ValueKind::Nothing as u8, &[], None));
        NOTHING.clone()
    }

    /// A share of a counter.
    pub fn sum(sum: i64) -> Self {
        Self::build(ValueKind::Sum as u8, &sum.to_le_bytes(), None)
    }

    /// What a member of a sorted set has as its value.
    pub fn score(score: Score) -> Self {
        Self::build(ValueKind::Score as u8, &score.as_f64().to_le_bytes(), None)
    }

    /// An element of a list, with a copy of these bytes.
    pub fn element(bytes: &[u8]) -> Self {
        Self::build(ValueKind::Element as u8, bytes, None)
    }

    /// A member of a stream that is not an entry, with a copy of these bytes.
    pub fn stream_state(bytes: &[u8]) -> Self {
        Self::build(ValueKind::StreamState as u8, bytes, None)
    }

    /// The value of an expiry entry: the key expires at `until`, or never.
    pub fn expiry(until: Option<Timestamp>) -> Self {
        Self::later_expiry(None, until)
    }

    /// The value of an expiry entry for a key that has existed before. Members and shares from before the time
    /// `after` belong to an earlier incarnation, and stay expired.
    pub fn later_expiry(after: Option<Timestamp>, until: Option<Timestamp>) -> Self {
        let after = after.map(|after| after.as_nanos().to_le_bytes());
        let after = after.as_ref().map_or(&[][..], |after| after);
        Self::build(ValueKind::Expiry as u8, after, until)
    }

    /// The value of an expiry entry for a hash field. Anything before `after` belongs to an earlier incarnation.
    pub fn field_expiry(after: Timestamp, until: Option<Timestamp>) -> Self {
        Self::build(ValueKind::FieldExpiry as u8, &after.as_nanos().to_le_bytes(), until)
    }

    /// Rebuilds a value from its form, its bytes and its expiry. `None` if the form or the bytes are invalid.
    pub fn from_parts(form: u32, bytes: &[u8], until: Option<Timestamp>) -> Option<Self> {
        let form = u8::try_from(form).ok()?;
        let is_freed = form & FREED_FORM != 0;
        let is_valid = match form & !FREED_FORM {
            0 | 2..=4 | 6..=9 if is_freed => matches!(bytes.len(), 0 | 8),
            0 => std::str::from_utf8(bytes).is_ok(),
            2 | 7..=9 => true,
            3 => bytes.is_empty(),
            4 => bytes.len() == 8,
            6 => bytes
                .first_chunk()
                .and_then(|bytes| Score::new(f64::from_le_bytes(*bytes)))
                .is_some(),
            5 => !is_freed && matches!(bytes.len(), 0 | 8),
            10 | 11 if is_freed => matches!(bytes.len(), 0 | 8),
            10 | 11 => crate::types::pages::is_valid(bytes),
            12 => !is_freed && bytes.len() == 8,
            _ => false,
        };
        is_valid.then(|| Self::build(form, bytes, until))
    }

    pub(crate) fn build(form: u8, bytes: &[u8], until: Option<Timestamp>) -> Self {
        Self(match until {
            None => joined((), &[&[form], bytes]),
            Some(until) => joined((), &[&[form | EXPIRES], bytes, &until.as_nanos().to_le_bytes()]),
        })
    }

    /// The same value, with this time of expiry. Copies the bytes.
    #[must_use]
    pub fn expiring(&self, until: Timestamp) -> Self {
        self.with_expiry(Some(until))
    }

    /// The same value, with this time of expiry or with none. Copies the bytes.
    #[must_use]
    pub fn with_expiry(&self, until: Option<Timestamp>) -> Self {
        Self::build(self.form(), self.as_bytes(), until)
    }

    /// The freed form of the value, which keeps only a hash after its key has expired. An expiry entry is unchanged.
    #[must_use]
    pub fn freed(&self) -> Self {
        if self.is_expiry() {
            return self.clone();
        }
        Self::build(self.form() | FREED_FORM, &self.hash().to_le_bytes(), self.until())
    }

    /// The lost form of the value: it was freed, but its key is still live. Any copy that has the bytes replaces it.
    #[must_use]
    pub fn lost(&self) -> Self {
        if self.is_expiry() {
            return self.clone();
        }
        Self::build(self.form() | FREED_FORM, &[], self.until())
    }

    /// What it was written as.
    pub fn kind(&self) -> ValueKind {
        ValueKind::of_form(self.form())
    }

    /// The number for its kind, and for whether it was freed, in logs and messages.
    #[inline]
    pub fn form(&self) -> u8 {
        self.0.slice.first().map_or(0, |form| form & !EXPIRES)
    }

    /// Whether the bytes are gone, because the key has expired. [`as_bytes`](Self::as_bytes) is then a hash of them,
    /// or empty if the value is lost.
    #[inline]
    pub fn is_freed(&self) -> bool {
        self.form() & FREED_FORM != 0
    }

    /// Whether a client wrote this: text, other bytes, a score, an element of a list, or a member of a stream.
    pub fn is_written(&self) -> bool {
        use ValueKind::{Binary, Element, Score, Text};
        !self.is_freed()
            && (matches!(self.kind(), Text | Binary | Score | Element)
                || self.kind().is_of_stream())
    }

    /// Whether it is the expiry of a key or of a field.
    pub fn is_expiry(&self) -> bool {
        matches!(self.kind(), ValueKind::Expiry | ValueKind::FieldExpiry)
    }

    /// Whether the value was freed although its key is still live.
    pub fn is_lost(&self) -> bool {
        self.is_freed() && self.as_bytes().is_empty()
    }

    /// When it expires, if it does.
    #[inline]
    pub fn until(&self) -> Option<Timestamp> {
        let expires = self.0.slice.first().is_some_and(|form| form & EXPIRES != 0);
        let until = self.0.slice.last_chunk().filter(|_| expires)?;
        Some(Timestamp::from_nanos(u64::from_le_bytes(*until)))
    }

    /// The bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        let expires = self.0.slice.first().is_some_and(|form| form & EXPIRES != 0);
        let end = self.0.slice.len() - if expires { UNTIL_BYTES } else { 0 };
        self.0.slice.get(1..end).unwrap_or_default()
    }

    /// The text, if it was written as text.
    pub fn as_text(&self) -> Option<&str> {
        let text = std::str::from_utf8(self.as_bytes()).ok();
        text.filter(|_| self.form() == ValueKind::Text as u8)
    }

    /// The score, if it is that of a member of a sorted set and was not freed.
    pub fn as_score(&self) -> Option<Score> {
        let bytes = self.as_bytes().first_chunk();
        let is_score = self.form() == ValueKind::Score as u8;
        bytes.filter(|_| is_score).and_then(|bytes| Score::new(f64::from_le_bytes(*bytes)))
    }

    /// The number, if it is a share of a counter that was not freed.
    pub fn as_sum(&self) -> Option<i64> {
        let bytes = self.as_bytes().first_chunk();
        let is_sum = self.form() == ValueKind::Sum as u8;
        bytes.filter(|_| is_sum).map(|bytes| i64::from_le_bytes(*bytes))
    }

    /// The number, if it is one in decimal digits, as counters need it.
    pub fn as_number(&self) -> Option<i64> {
        parse_number(self.as_bytes()).filter(|_| !self.is_freed())
    }

    /// For an expiry entry: when the previous incarnation ended.
    pub fn after(&self) -> Option<Timestamp> {
        let bytes = self.as_bytes().first_chunk().filter(|_| self.is_expiry());
        bytes.map(|bytes| Timestamp::from_nanos(u64::from_le_bytes(*bytes)))
    }

    /// The number of bytes that it takes, including those for its form and its expiry.
    pub(crate) fn held_bytes(&self) -> usize {
        self.0.slice.len()
    }

    /// A hash of the bytes. It stays the same when the value is freed, and is 0 if it is lost.
    pub(crate) fn hash(&self) -> u64 {
        content_hash(self.is_freed(), self.as_bytes())
    }
}

/// A hash of the bytes of a value, or the hash that a freed value has kept. See [`Value::hash`].
pub(crate) fn content_hash(is_freed: bool, bytes: &[u8]) -> u64 {
    if is_freed {
        bytes.first_chunk().map_or(0, |hash| u64::from_le_bytes(*hash))
    } else {
        xxh3_64(bytes)
    }
}

/// Parses an integer in its shortest form, as Redis requires it: no plus sign, no leading zeros, no spaces.
pub fn parse_number(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        [b'0'] => return Some(0),
        [b'1'..=b'9', ..] => (1, text),
        [b'-', digits @ ..] if matches!(digits, [b'1'..=b'9', ..]) => (-1, digits),
        _ => return None,
    };
    digits.iter().try_fold(0_i64, |number, digit| {
        let digit = digit.is_ascii_digit().then(|| i64::from(digit - b'0'))?;
        number.checked_mul(10)?.checked_add(sign * digit)
    })
}

/// This order only matters for ties between versions. It is the same whether the values were freed or not. But a
/// value is larger than its own freed form, and a lost value is smaller than all others.
impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        if self == other {
            return Ordering::Equal;
        }
        let rank = |value: &Self| {
            let is_held = !value.is_freed();
            (!value.is_lost(), value.until(), value.kind(), value.hash(), is_held)
        };
        rank(self).cmp(&rank(other)).then_with(|| self.as_bytes().cmp(other.as_bytes()))
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Debug for Value {
    /// Shows only the length, because values belong to users and must stay out of logs and panic messages.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Value({} bytes)", self.as_bytes().len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_quote_strips_opening_quote() {
        for text in ["", "a", "\"ä"] {
            assert_eq!(Value::after_quote(&format!("\"{text}")), Value::new(text));
        }
        assert_eq!(Value::after_quote("ä"), Value::new("ä"));
    }

    #[test]
    fn debug_output_does_not_show_the_text() {
        assert_eq!(format!("{:?}", Value::new("secret")), "Value(6 bytes)");
    }

    #[test]
    fn text_and_binary_values_keep_their_kind() {
        for text in ["", "a", "🦀"] {
            let (written, binary) = (Value::new(text), Value::binary(text.as_bytes()));
            assert_eq!((written.kind(), written.as_text()), (ValueKind::Text, Some(text)));
            assert_eq!((binary.kind(), binary.as_text()), (ValueKind::Binary, None));
            assert_eq!(written.as_bytes(), binary.as_bytes());
            assert_ne!(written, binary);
        }
    }

    /// Every form, with and without expiry.
    fn every_form() -> Vec<Value> {
        let until = Timestamp::from_nanos(u64::MAX);
        let plain = [
            Value::new(""),
            Value::new("text"),
            Value::binary(&[0xff; 9]),
            Value::nothing(),
            Value::sum(-1),
        ];
        let expiring = plain.clone().map(|value| value.expiring(until));
        let live = [plain, expiring].concat();
        let expiry_entries = [None, Some(until)]
            .map(|end| [None, Some(until)].map(|after| Value::later_expiry(after, end)));
        let mut all = expiry_entries.concat();
        all.extend(live.iter().map(Value::freed));
        all.extend(live.iter().map(Value::lost));
        all.extend(live);
        all
    }

    #[test]
    fn every_form_round_trips_through_from_parts() {
        for value in every_form() {
            let again = Value::from_parts(value.form().into(), value.as_bytes(), value.until());
            assert_eq!(again, Some(value));
        }
        let invalid = [
            (0, &[0xff][..]),
            (3, b"v"),
            (4, b"1"),
            (5, b"v"),
            (64, b"v"),
            (69, b""),
            (1, b""),
            (256, b""),
        ];
        for (form, bytes) in invalid {
            assert_eq!(Value::from_parts(form, bytes, None), None, "{form}");
        }
    }

    #[test]
    fn a_freed_value_keeps_its_kind_hash_and_expiry_and_is_smaller_than_the_value() {
        let until = Timestamp::from_nanos(7);
        for value in [Value::new("text"), Value::binary(b"text"), Value::new("")] {
            for value in [value.expiring(until), value] {
                let (freed, lost) = (value.freed(), value.lost());
                assert_eq!((freed.kind(), freed.hash()), (value.kind(), value.hash()));
                assert_eq!((freed.until(), lost.until()), (value.until(), value.until()));
                assert!(freed.is_freed() && lost.is_lost() && !freed.is_lost());
                assert!(lost < freed && freed < value);
                assert_eq!(freed.as_text(), None);
            }
        }
    }

    /// Replicas have to agree, whether they have freed a value or not.
    #[test]
    fn freeing_values_does_not_change_their_order() {
        for a in every_form().iter().filter(|value| !value.is_freed()) {
            for b in every_form().iter().filter(|value| !value.is_freed() && value != &a) {
                for freed in [a.freed().cmp(b), a.cmp(&b.freed()), a.freed().cmp(&b.freed())] {
                    assert_eq!(freed, a.cmp(b), "{a:?} {b:?}");
                }
            }
        }
    }

    #[test]
    fn a_value_takes_one_pointer() {
        assert_eq!(size_of::<Option<Value>>(), size_of::<usize>());
    }
}
