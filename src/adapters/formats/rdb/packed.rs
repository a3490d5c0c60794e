//! `Packed`: the sequences that Redis keeps in one string: listpacks, ziplists and intsets.

use std::borrow::Cow;

use bytes::Buf;
use lally_domain::parse_number;

const END: u8 = 0xff;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Item<'a> {
    Text(&'a [u8]),
    Number(i64),
}

#[derive(Debug, Clone, Copy)]
enum Encoding {
    Listpack,
    Ziplist,
    /// An intset, with the size of each number in bytes.
    Intset(usize),
}

/// A reader for the items of a listpack, ziplist or intset. Its methods return `None` if the bytes are invalid.
#[derive(Debug, Clone, Copy)]
pub(super) struct Packed<'a> {
    encoding: Encoding,
    rest: &'a [u8],
}

/// A listpack that is being written.
#[derive(Default)]
pub(super) struct Listpack {
    items: Vec<u8>,
    count: u16,
}

impl<'a> Item<'a> {
    /// A signed little-endian number of up to 8 bytes.
    pub(super) fn of_le(mut bytes: &[u8]) -> Self {
        Self::Number(bytes.try_get_int_le(bytes.len()).unwrap_or_default())
    }

    pub(super) fn bytes(self) -> Cow<'a, [u8]> {
        match self {
            Self::Text(bytes) => bytes.into(),
            Self::Number(number) => number.to_string().into_bytes().into(),
        }
    }
}

impl<'a> Packed<'a> {
    pub(super) fn listpack(bytes: &'a [u8]) -> Option<Self> {
        Self::behind_head(bytes, 6, Encoding::Listpack)
    }

    pub(super) fn ziplist(bytes: &'a [u8]) -> Option<Self> {
        Self::behind_head(bytes, 10, Encoding::Ziplist)
    }

    pub(super) fn intset(mut rest: &'a [u8]) -> Option<Self> {
        let (width, count) =
            (rest.try_get_u32_le().ok()? as usize, rest.try_get_u32_le().ok()? as usize);
        (matches!(width, 2 | 4 | 8) && width.checked_mul(count)? == rest.len())
            .then_some(Self { encoding: Encoding::Intset(width), rest })
    }

    fn behind_head(bytes: &'a [u8], head: usize, encoding: Encoding) -> Option<Self> {
        let rest = bytes.get(head..)?.strip_suffix(&[END])?;
        (u32::from_le_bytes(*bytes.first_chunk()?) as usize == bytes.len())
            .then_some(Self { encoding, rest })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(super) fn item(&mut self) -> Option<Item<'a>> {
        match self.encoding {
            Encoding::Listpack => self.listpack_item(),
            Encoding::Ziplist => self.ziplist_item(),
            Encoding::Intset(width) => self.integer(width),
        }
    }

    pub(super) fn number(&mut self) -> Option<i64> {
        match self.item()? {
            Item::Text(text) => parse_number(text),
            Item::Number(number) => Some(number),
        }
    }

    fn byte(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn integer(&mut self, width: usize) -> Option<Item<'a>> {
        self.rest.split_off(..width).map(Item::of_le)
    }

    fn text(&mut self, len: impl Into<u32>) -> Option<Item<'a>> {
        self.rest.split_off(..len.into() as usize).map(Item::Text)
    }

    fn listpack_item(&mut self) -> Option<Item<'a>> {
        let (before, first) = (self.rest.len(), self.byte()?);
        let item = match first {
            0..0x80 => Item::Number(first.into()),
            0x80..0xc0 => self.text(first & 0x3f)?,
            0xc0..0xe0 => {
                Item::Number((i16::from_be_bytes([first, self.byte()?]) << 3 >> 3).into())
            }
            0xe0..0xf0 => {
                self.byte().and_then(|low| self.text(u16::from_be_bytes([first & 0xf, low])))?
            }
            0xf0 => self.rest.try_get_u32_le().ok().and_then(|len| self.text(len))?,
            0xf1..=0xf3 => self.integer(usize::from(first - 0xef))?,
            0xf4 => self.integer(8)?,
            _ => return None,
        };
        // The length of the item follows, in digits of 7 bits. Some have a leading zero.
        let digits = (before - self.rest.len()).ilog2() as usize / 7 + 1;
        self.rest.split_off(..digits + usize::from(self.rest.first() == Some(&0)))?;
        Some(item)
    }

    fn ziplist_item(&mut self) -> Option<Item<'a>> {
        // The length of the item before.
        if self.byte()? == 0xfe {
            self.integer(4)?;
        }
        match self.byte()? {
            first @ 0..0x40 => self.text(first),
            first @ 0x40..0x80 => {
                self.byte().and_then(|low| self.text(u16::from_be_bytes([first & 0x3f, low])))
            }
            0x80 => self.rest.try_get_u32().ok().and_then(|len| self.text(len)),
            0xfe => self.integer(1),
            0xc0 => self.integer(2),
            0xf0 => self.integer(3),
            0xd0 => self.integer(4),
            0xe0 => self.integer(8),
            first @ 0xf1..=0xfd => Some(Item::Number((first - 0xf1).into())),
            _ => None,
        }
    }
}

impl Listpack {
    pub(super) fn push_number(&mut self, number: i64) {
        let bytes = number.to_le_bytes();
        match number {
            0..0x80 => self.push(&bytes[..1], &[]),
            -0x8000..0x8000 => self.push(&[0xf1], &bytes[..2]),
            -0x8000_0000..0x8000_0000 => self.push(&[0xf3], &bytes[..4]),
            _ => self.push(&[0xf4], &bytes),
        }
    }

    pub(super) fn push_text(&mut self, text: &[u8]) {
        let [a, b, c, d, ..] = text.len().to_le_bytes();
        match text.len() {
            0..0x40 => self.push(&[0x80 | a], text),
            0x40..0x1000 => self.push(&[0xe0 | b, a], text),
            _ => self.push(&[0xf0, a, b, c, d], text),
        }
    }

    fn push(&mut self, head: &[u8], rest: &[u8]) {
        self.items.extend_from_slice(head);
        self.items.extend_from_slice(rest);
        let len = head.len() + rest.len();
        // Redis takes another digit for the largest length that would fit, except for 127.
        let highest = (len + usize::from(len > 127)).ilog2() / 7;
        let digit = |place: u32| {
            (len >> (7 * place)).to_le_bytes()[0] | if place < highest { 0x80 } else { 0 }
        };
        self.items.extend((0..=highest).rev().map(digit));
        self.count = self.count.saturating_add(1);
    }

    pub(super) fn finish(self) -> Vec<u8> {
        let len = u32::try_from(self.items.len() + 7).unwrap_or(u32::MAX);
        [&len.to_le_bytes()[..], &self.count.to_le_bytes(), &self.items, &[END]].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listpack_round_trips_at_encoding_boundaries() {
        let numbers = [0, 127, 128, -1, -0x8000, 0x8000, -0x8000_0001, i64::MAX, i64::MIN];
        let texts =
            [0, 63, 64, 125, 126, 4_095, 4_096, 16_377, 16_378, 16_379].map(|len| vec![0; len]);
        let mut listpack = Listpack::default();
        for text in &texts {
            listpack.push_text(text);
        }
        for number in numbers {
            listpack.push_number(number);
        }
        let bytes = listpack.finish();
        let mut packed = Packed::listpack(&bytes).unwrap();
        let expected = texts.iter().map(|it| Item::Text(it)).chain(numbers.map(Item::Number));
        assert!(std::iter::from_fn(|| packed.item()).eq(expected));
    }
}
