//! Pages: the parts in which bitmaps and `HyperLogLog`s change a string, without writing all of it.
//!
//! A page is a member of the key. Readers lay the pages over the value of the key, and a new value covers them. Each process
//! writes what it has added to a page into a share of its own, as in a [counter](super::counter). Readers combine the shares, so
//! both sides of a network partition keep what they have added. The entry of the member replaces the page and its older shares.
//!
//! A page or a share has its length, 2 bytes, and then its bytes. If that is shorter, it lists only the bytes that are not 0, each
//! after its offset of 2 bytes. Numbers are little-endian.

use std::ops::Range;

use crate::record::packed::block::Item;
use crate::record::packed::tree::Tree;
use crate::{Key, MAX_VALUE_BYTES, NodeId, Record, ShareId, Timestamp, Value, ValueKind};

use super::hyperloglog::DENSE_BYTES;

/// The most bytes or registers in a page. The longest value has 65,536 pages.
pub(crate) const PAGE_LEN: usize = 1_024;

/// The name of a page is this, its kind, and its number in 2 bytes, big-endian.
pub(crate) const PREFIX: &[u8] = b"\0pg";

/// The first name that is larger than those of all pages.
pub(crate) const BEHIND: &[u8] = b"\0ph";

/// A change of one page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageWrite {
    pub(crate) kind: ValueKind,
    pub(crate) number: usize,
    pub(crate) bytes: Vec<u8>,
    /// Whether the bytes replace the page. Otherwise they are added to it.
    pub replaces: bool,
}

/// The live pages of one kind.
#[derive(Clone)]
pub(crate) struct Pages {
    kind: ValueKind,
    members: Tree,
    ranks: Range<usize>,
}

impl PageWrite {
    /// The page as a member of this key. `None` if the pages up to it would be too long to send: each repeats the key.
    pub fn member(&self, key: &Key) -> Option<Key> {
        let name = name(self.kind, self.number)?;
        (self.number * key.as_bytes().len() <= MAX_VALUE_BYTES).then(|| key.part(Some(&name), None))
    }

    /// The value to write, and the existing share to write it to, if `node` has started one after `since`.
    pub fn into_value(
        mut self,
        record: Option<&Record>,
        node: NodeId,
        since: Timestamp,
        now: Timestamp,
    ) -> (Value, Option<ShareId>) {
        let is_mine = |share: ShareId| share.node == node && share.begun > since;
        let page = record.zip(name(self.kind, self.number)).filter(|_| !self.replaces);
        let share = page.and_then(|(record, name)| {
            let mine =
                record.live_value(Some(&name), now).find(|it| it.share.is_some_and(is_mine))?;
            add(self.kind, &mine.bytes, &mut self.bytes);
            mine.share
        });
        (Value::build(self.kind as u8, &encode(&self.bytes), None), share)
    }
}

impl Pages {
    /// The pages of this kind among these members, if there are any.
    pub(crate) fn of(members: &Tree, kind: ValueKind) -> Option<Self> {
        let rank = |kind: u8| members.rank(Some(&[PREFIX, &[kind]].concat()));
        let ranks = rank(kind as u8)..rank(kind as u8 + 1);
        (!ranks.is_empty()).then(|| Self { kind, members: members.clone(), ranks })
    }

    /// Where the last page ends.
    pub(crate) fn end(&self) -> usize {
        let end = |item: Item<'_>| {
            let cells = item.cells().filter(|cell| cell.kind() == self.kind);
            let len = cells.map(|cell| split(&cell.bytes).0).max()?;
            Some(number(&item.name()?)? * PAGE_LEN + len)
        };
        self.members.items(self.ranks.clone()).rev().find_map(end).unwrap_or(0)
    }

    /// When a page was last written.
    pub(crate) fn newest(&self) -> Option<Timestamp> {
        let cells = self.members.items(self.ranks.clone()).flat_map(|item| item.cells());
        cells.map(|cell| cell.version.timestamp).max()
    }

    /// Lays the page with this number over the bytes that the value of the key has in its place.
    pub(crate) fn overlay(&self, number: usize, page: &mut Vec<u8>) {
        let item = name(self.kind, number).and_then(|name| self.members.get(Some(&name)));
        for cell in item.iter().flat_map(Item::cells).filter(|cell| cell.kind() == self.kind) {
            if cell.share.is_none() {
                page.fill(0);
            }
            add(self.kind, &cell.bytes, page);
        }
    }
}

/// The minimum length of the string after this value is written to this key or page. A `HyperLogLog` counts with
/// its full size.
pub(crate) fn written_len(key: &Key, value: &Value) -> usize {
    match value.kind() {
        ValueKind::Bits => {
            key.member().and_then(number).unwrap_or(0) * PAGE_LEN + split(value.as_bytes()).0
        }
        ValueKind::Registers => DENSE_BYTES,
        _ => value.as_bytes().len(),
    }
}

/// Whether these bytes are a page.
pub(crate) fn is_valid(encoded: &[u8]) -> bool {
    let (len, rest) = split(encoded);
    let is_list = rest.len() < len && rest.len().is_multiple_of(3);
    (2..=2 + PAGE_LEN).contains(&encoded.len())
        && len <= PAGE_LEN
        && (rest.len() == len || (is_list && listed(rest).all(|(offset, _)| offset < len)))
}

fn name(kind: ValueKind, number: usize) -> Option<Vec<u8>> {
    Some([PREFIX, &[kind as u8], &u16::try_from(number).ok()?.to_be_bytes()].concat())
}

fn number(name: &[u8]) -> Option<usize> {
    let &[_, high, low] = name.strip_prefix(PREFIX)? else { return None };
    Some(u16::from_be_bytes([high, low]).into())
}

/// Splits an encoded page into its length and its body.
fn split(encoded: &[u8]) -> (usize, &[u8]) {
    let parts = encoded.split_first_chunk();
    parts.map(|(len, rest)| (u16::from_le_bytes(*len).into(), rest)).unwrap_or_default()
}

fn listed(list: &[u8]) -> impl Iterator<Item = (usize, u8)> {
    let triples = list.as_chunks::<3>().0.iter();
    triples.map(|&[low, high, byte]| (u16::from_le_bytes([low, high]).into(), byte))
}

fn encode(page: &[u8]) -> Vec<u8> {
    let [low, high, ..] = page.len().to_le_bytes();
    let mut out = vec![low, high];
    if 3 * page.iter().filter(|byte| **byte != 0).count() >= page.len() {
        out.extend_from_slice(page);
        return out;
    }
    for (offset, byte) in page.iter().enumerate().filter(|(_, byte)| **byte != 0) {
        let [low, high, ..] = offset.to_le_bytes();
        out.extend([low, high, *byte]);
    }
    out
}

/// Combines a share with a page: bits by OR, and registers by their maximum.
fn add(kind: ValueKind, encoded: &[u8], page: &mut Vec<u8>) {
    let (len, rest) = split(encoded);
    page.resize(len.max(page.len()), 0);
    let is_bits = kind == ValueKind::Bits;
    let combine = |old: &mut u8, new: u8| *old = if is_bits { *old | new } else { new.max(*old) };
    if rest.len() == len {
        page.iter_mut().zip(rest).for_each(|(old, new)| combine(old, *new));
        return;
    }
    for (offset, new) in listed(rest) {
        if let Some(old) = page.get_mut(offset) {
            combine(old, new);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_round_trips_and_sparse_page_is_short() {
        for (len, set, bytes) in
            [(0, 0, 2), (3, 1, 5), (4, 1, 5), (1_024, 2, 8), (1_024, 342, 1_026)]
        {
            let page = [vec![0; len - set], vec![7; set]].concat();
            let (encoded, mut read) = (encode(&page), Vec::new());
            add(ValueKind::Bits, &encoded, &mut read);
            assert_eq!((is_valid(&encoded), encoded.len(), read), (true, bytes, page));
        }
        for wrong in [&[][..], &[0], &[1, 4], &[1, 0, 1, 1], &[9, 0, 1], &[9, 0, 9, 0, 1]] {
            assert!(!is_valid(wrong), "{wrong:?}");
        }
    }
}
