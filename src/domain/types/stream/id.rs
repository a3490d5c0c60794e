//! The ids of the entries of a stream.

use std::fmt;

use crate::record::packed::varint;
use crate::record::packed::varint::Reader;

/// The id of an entry, written as `millis-sequence`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct StreamId {
    /// Milliseconds, usually since the Unix epoch.
    pub millis: u64,
    /// Orders the ids within one millisecond.
    pub sequence: u64,
}

/// The id that a client wants for a new entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NewId {
    /// An id generated from the clock.
    Generated,
    /// The next id with these milliseconds.
    Within(u64),
    /// Exactly this id.
    Exact(StreamId),
}

impl StreamId {
    /// The smallest id. No entry has it.
    pub const ZERO: Self = Self::new(0, 0);
    /// The largest id.
    pub const MAX: Self = Self::new(u64::MAX, u64::MAX);

    /// The id `millis-sequence`.
    pub const fn new(millis: u64, sequence: u64) -> Self {
        Self { millis, sequence }
    }

    /// Parses `5-1`, or `5` with this sequence number.
    pub fn parse(text: &[u8], default_sequence: u64) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        Some(match text.split_once('-') {
            Some((ms, sequence)) => Self::new(ms.parse().ok()?, sequence.parse().ok()?),
            None => Self::new(text.parse().ok()?, default_sequence),
        })
    }

    /// The next larger id.
    pub fn next(self) -> Option<Self> {
        self.number().checked_add(1).map(Self::of_number)
    }

    /// The next smaller id.
    pub fn previous(self) -> Option<Self> {
        self.number().checked_sub(1).map(Self::of_number)
    }

    fn number(self) -> u128 {
        u128::from(self.millis) << 64 | u128::from(self.sequence)
    }

    #[expect(clippy::cast_possible_truncation, reason = "it takes the two halves")]
    const fn of_number(number: u128) -> Self {
        Self::new((number >> 64) as u64, number as u64)
    }

    /// Encodes the id as bytes that sort in the same order as the ids.
    pub fn to_bytes(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    /// The reverse of [`to_bytes`](Self::to_bytes).
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self::of_number(u128::from_be_bytes(bytes))
    }

    /// The id at the end of a name.
    pub(crate) fn at_end_of(name: &[u8]) -> Self {
        Self::from_bytes(name.last_chunk().copied().unwrap_or_default())
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        varint::push(out, self.millis);
        varint::push(out, self.sequence);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Self {
        Self::new(reader.number(), reader.number())
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis, self.sequence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_parsed_and_counted_as_one_number() {
        assert_eq!(StreamId::parse(b"5", 7), Some(StreamId::new(5, 7)));
        assert_eq!(StreamId::parse(b"5-1", 7), Some(StreamId::new(5, 1)));
        for wrong in ["", "-", "5-", "-1", "1-2-3", "18446744073709551616"] {
            assert_eq!(StreamId::parse(wrong.as_bytes(), 0), None, "{wrong}");
        }
        assert_eq!(StreamId::new(5, u64::MAX).next(), Some(StreamId::new(6, 0)));
        assert_eq!(StreamId::new(6, 0).previous(), Some(StreamId::new(5, u64::MAX)));
        assert_eq!((StreamId::MAX.next(), StreamId::ZERO.previous()), (None, None));
    }
}
