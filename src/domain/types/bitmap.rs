//! Bitmaps: strings that are read and changed bit by bit, in pages (`pages.rs`). Bit 0 is the highest bit of the first byte.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use crate::{Record, Timestamp, ValueKind};

use super::hyperloglog::HyperLogLog;
use super::pages::{PAGE_LEN, PageWrite, Pages};

/// A string read as a bitmap: its base value with its pages laid over it. Reading a range costs only as much as
/// that range is long.
#[derive(Default)]
pub struct Bitmap<'a> {
    base: Cow<'a, [u8]>,
    pages: Option<Pages>,
    len: usize,
}

/// An integer field in a bitmap, as in `BITFIELD`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field {
    /// The offset of the first bit of the field.
    pub offset: usize,
    /// The width in bits: 1 to 64 if signed, 1 to 63 if unsigned.
    pub width: usize,
    /// Whether it is in two's complement.
    pub is_signed: bool,
}

/// How to handle a number that does not fit into its field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overflow {
    /// Drop the high bits.
    Wrap,
    /// Use the nearest number that fits.
    Saturate,
    /// Do not write the number.
    Fail,
}

/// Reads and changes the integer fields of a bitmap, and collects the changed pages.
pub struct Fields<'a> {
    bitmap: Bitmap<'a>,
    pages: BTreeMap<usize, OpenPage>,
}

struct OpenPage {
    before: Vec<u8>,
    bytes: Vec<u8>,
    /// Whether a bit was cleared or a number was changed. The OR of two such changes would be neither of them.
    replaces: bool,
}

impl<'a> Bitmap<'a> {
    /// The string in a record. It is empty if there is none.
    pub fn of(record: &'a Record, now: Timestamp) -> Self {
        let mut base = record.base_value(now);
        let [pages, registers] = record.pages(now);
        // If the value is not a HyperLogLog, the registers were written by a node that had not seen the value yet.
        if registers.is_some()
            && let Ok(sketch) = HyperLogLog::new(base.as_deref().map(Cow::from), registers)
        {
            base = Some(sketch.to_bytes().into());
        }
        let base = base.unwrap_or_default();
        Self { len: base.len().max(pages.as_ref().map_or(0, Pages::end)), base, pages }
    }

    /// Its length in bytes.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no bytes.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The bytes in a range, which must not extend beyond the end of the bitmap.
    pub fn bytes(&self, range: Range<usize>) -> Cow<'_, [u8]> {
        if self.pages.is_none() {
            return self.base.get(range).unwrap_or_default().into();
        }
        let mut bytes = Vec::with_capacity(range.len());
        self.pieces(range).for_each(|(_, piece)| bytes.extend(piece));
        bytes.into()
    }

    /// How many of these bits are set.
    pub fn count(&self, bits: Range<usize>) -> usize {
        let ones = |(_, mut piece): (usize, Vec<u8>)| {
            piece.resize(piece.len().next_multiple_of(8), 0);
            let words = piece.as_chunks().0.iter();
            words.map(|word| u64::from_ne_bytes(*word).count_ones() as usize).sum::<usize>()
        };
        self.matches(true, bits).map(ones).sum()
    }

    /// The first of these bits that has this value.
    pub fn position(&self, bit: bool, bits: Range<usize>) -> Option<usize> {
        self.matches(bit, bits).find_map(|(start, piece)| {
            let (index, byte) = piece.iter().enumerate().find(|(_, byte)| **byte != 0)?;
            Some(8 * (start + index) + byte.leading_zeros() as usize)
        })
    }

    /// Pieces in which exactly those bits are set that are in the range and have this value.
    fn matches(&self, bit: bool, bits: Range<usize>) -> impl Iterator<Item = (usize, Vec<u8>)> {
        let (first, end) = (bits.start / 8, bits.end.div_ceil(8));
        self.pieces(first..end).map(move |(start, mut piece)| {
            if !bit {
                invert(&mut piece);
            }
            let is_last = start + piece.len() == end;
            if let Some(byte) = piece.first_mut().filter(|_| start == first) {
                *byte &= 0xff >> (bits.start % 8);
            }
            if let Some(byte) = piece.last_mut().filter(|_| is_last) {
                *byte &= 0xff << (8 * end - bits.end);
            }
            (start, piece)
        })
    }

    /// The bytes in a range, page by page, each piece with its offset.
    fn pieces(&self, range: Range<usize>) -> impl Iterator<Item = (usize, Vec<u8>)> {
        (range.start / PAGE_LEN..range.end.div_ceil(PAGE_LEN)).map(move |number| {
            let (mut piece, start) = (self.page(number), number * PAGE_LEN);
            piece.truncate(range.end - start);
            piece.drain(..range.start.saturating_sub(start).min(piece.len()));
            (start.max(range.start), piece)
        })
    }

    fn page(&self, number: usize) -> Vec<u8> {
        let start = number * PAGE_LEN;
        let base = self.base.get(start..self.base.len().min(start + PAGE_LEN)).unwrap_or_default();
        let mut page = vec![0; self.len.saturating_sub(start).min(PAGE_LEN)];
        page.split_at_mut(base.len()).0.copy_from_slice(base);
        if let Some(pages) = &self.pages {
            pages.overlay(number, &mut page);
        }
        page
    }
}

/// Flips all bits.
pub fn invert(bytes: &mut [u8]) {
    for byte in bytes {
        *byte = !*byte;
    }
}

/// Combines a string with another one, byte by byte. Zeros make the shorter one as long as the other.
pub fn combine(bytes: &mut Vec<u8>, other: &[u8], operator: impl Fn(u8, u8) -> u8) {
    bytes.resize(bytes.len().max(other.len()), 0);
    let (both, rest) = bytes.split_at_mut(other.len());
    both.iter_mut().zip(other).for_each(|(byte, other)| *byte = operator(*byte, *other));
    for byte in rest {
        *byte = operator(*byte, 0);
    }
}

impl Field {
    /// The bytes that it is in.
    pub const fn bytes(self) -> Range<usize> {
        self.offset / 8..(self.offset + self.width).div_ceil(8)
    }

    /// The number of bits that follow it in its last byte.
    const fn shift(self) -> usize {
        8 * self.bytes().end - self.offset - self.width
    }

    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let count = 1_i128 << self.width;
        let min = if self.is_signed { -count / 2 } else { 0 };
        let fitted = match overflow {
            Overflow::Wrap => (number - min).rem_euclid(count) + min,
            Overflow::Saturate => number.clamp(min, min + count - 1),
            Overflow::Fail => Some(number).filter(|it| (min..min + count).contains(it))?,
        };
        fitted.try_into().ok()
    }
}

impl<'a> Fields<'a> {
    /// The fields of this bitmap.
    pub const fn new(bitmap: Bitmap<'a>) -> Self {
        Self { bitmap, pages: BTreeMap::new() }
    }

    /// The number in a field. Bits beyond the end are 0.
    pub fn get(&mut self, field: Field) -> i64 {
        field.fit(self.window(field) >> field.shift(), Overflow::Wrap).unwrap_or_default()
    }

    /// Writes a number, and returns the previous one. `None` if the write [fails](Overflow::Fail).
    pub fn set(&mut self, field: Field, number: i64, overflow: Overflow) -> Option<i64> {
        // As in Redis, a negative number is a very large one for a field without a sign.
        let number = if field.is_signed { number.into() } else { number.cast_unsigned().into() };
        let (old, new) = (self.get(field), field.fit(number, overflow));
        self.change(field, old, new.unwrap_or(old));
        new.and(Some(old))
    }

    /// Adds to a number, and returns the result. `None` if that [fails](Overflow::Fail).
    pub fn increment(&mut self, field: Field, by: i64, overflow: Overflow) -> Option<i64> {
        let old = self.get(field);
        let new = field.fit(i128::from(old) + i128::from(by), overflow);
        self.change(field, old, new.unwrap_or(old));
        new
    }

    /// The pages that have changed or grown.
    pub fn into_writes(self) -> Vec<PageWrite> {
        let write = |(number, OpenPage { before, mut bytes, replaces })| {
            if !replaces {
                combine(&mut bytes, &before, |new, old| new ^ old);
            }
            PageWrite { kind: ValueKind::Bits, number, bytes, replaces }
        };
        self.pages.into_iter().filter(|(_, page)| page.bytes != page.before).map(write).collect()
    }

    /// The bytes of a field as one number.
    fn window(&mut self, field: Field) -> i128 {
        field.bytes().fold(0, |all, at| {
            all << 8 | self.page_of(at).bytes.get(at % PAGE_LEN).map_or(0, |it| i128::from(*it))
        })
    }

    /// Changes a field from `old` to `new`, and extends the string if it is too short for the field.
    fn change(&mut self, field: Field, old: i64, new: i64) {
        let flipped = (i128::from(old ^ new) & ((1 << field.width) - 1)) << field.shift();
        for (at, flipped) in field.bytes().rev().zip(flipped.to_le_bytes()) {
            let (page, at) = (self.page_of(at), at % PAGE_LEN);
            page.bytes.resize(page.bytes.len().max(at + 1), 0);
            page.bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= flipped);
            page.replaces |= flipped != 0 && (field.width > 1 || new == 0);
        }
    }

    fn page_of(&mut self, byte: usize) -> &mut OpenPage {
        self.pages.entry(byte / PAGE_LEN).or_insert_with_key(|number| {
            let before = self.bitmap.page(*number);
            OpenPage { bytes: before.clone(), before, replaces: false }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Value;
    use crate::record::fixture::Side;
    use proptest::prelude::*;

    fn set(side: &mut Side, offset: usize, width: usize, number: i64) {
        let mut fields = Fields::new(Bitmap::of(&side.record, side.now));
        fields.set(Field { offset, width, is_signed: false }, number, Overflow::Wrap);
        let writes = fields.into_writes();
        side.write_pages(writes);
    }

    fn ones(side: &Side) -> Vec<usize> {
        let bytes = side.value().unwrap_or_default();
        (0..8 * bytes.len()).filter(|bit| bytes[bit / 8] & 0x80 >> (bit % 8) != 0).collect()
    }

    #[test]
    fn bits_set_on_both_sides_of_partition_are_merged() {
        let mut one = Side::new();
        one.write(None, Some(Value::binary(&[0x80])));
        set(&mut one, 1, 1, 1);
        let mut two = one.split();
        set(&mut one, 2, 1, 1);
        set(&mut two, 3, 1, 1);
        set(&mut two, 9_000, 1, 1);
        set(&mut two, 2, 1, 0);
        assert_eq!(ones(&one.merged(&two)), [0, 1, 2, 3, 9_000]);
    }

    #[test]
    fn later_field_write_replaces_only_its_own_page() {
        let mut one = Side::new();
        let mut two = one.split();
        set(&mut one, 0, 8, 1);
        set(&mut one, 9_000, 1, 1);
        set(&mut two, 0, 8, 2);
        assert_eq!(ones(&one.merged(&two)), [6, 9_000]);
    }

    #[test]
    fn concurrent_setbit_does_not_restore_deleted_bits() {
        let mut one = Side::new();
        set(&mut one, 1, 1, 1);
        let mut two = one.split();
        one.write(None, None);
        set(&mut two, 2, 1, 1);
        assert_eq!(ones(&one.merged(&two)), [2]);
    }

    #[test]
    fn numbers_that_do_not_fit_wrap_saturate_or_fail() {
        use Overflow::{Fail, Saturate, Wrap};
        for (width, is_signed, number, expected) in [
            (8, false, 255, [Some(255); 3]),
            (8, false, 256, [Some(0), Some(255), None]),
            (8, true, -129, [Some(127), Some(-128), None]),
            (64, true, 1 << 63, [Some(i64::MIN), Some(i64::MAX), None]),
        ] {
            let field = Field { offset: 0, width, is_signed };
            assert_eq!([Wrap, Saturate, Fail].map(|it| field.fit(number, it)), expected);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn pages_read_like_one_string(
            base in 0..1_100_usize,
            writes in prop::collection::vec((8_100..8_300_usize, prop_oneof![Just(1), 1..64_usize], any::<i64>()), 1..12),
            range in (8_000..8_300_usize, 0..300_usize),
        ) {
            let (mut side, mut bits) = (Side::new(), vec![true; 8 * base]);
            side.write(None, Some(Value::binary(&vec![0xff; base])));
            for (offset, width, number) in writes {
                set(&mut side, offset, width, number);
                bits.resize(bits.len().max((offset + width).next_multiple_of(8)), false);
                (0..width).for_each(|bit| bits[offset + width - 1 - bit] = number >> bit & 1 == 1);
            }
            let bitmap = Bitmap::of(&side.record, side.now);
            prop_assert_eq!(8 * bitmap.len(), bits.len());
            prop_assert!(ones(&side).into_iter().eq((0..bits.len()).filter(|it| bits[*it])));
            let range = range.0.min(bits.len())..(range.0 + range.1).min(bits.len());
            prop_assert_eq!(bitmap.count(range.clone()), range.clone().filter(|it| bits[*it]).count());
            for bit in [false, true] {
                prop_assert_eq!(bitmap.position(bit, range.clone()), range.clone().find(|it| bits[*it] == bit));
            }
        }
    }
}
