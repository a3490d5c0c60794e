//! `Block`: a few members, packed in the order of their names.
//!
//! A block has a base version, the number of its items, where each item but the first begins (2 bytes each), and the items.
//! An *item* is the [cells](Cell) with one name: the entry of a member, and then its shares in order. The shares of the key's own
//! counter have no name, and come first.
//!
//! A block is never changed. A change makes a new one.

use std::cmp::Ordering;

use crate::record::field_expiry::FieldExpiry;
use crate::{ShareId, Version};

use super::cell::{Cell, Unpacked, VERSION_BYTES, read_version, write_version};
use super::varint::Reader;

/// The most items in a block.
pub(crate) const MAX_ITEMS: usize = 64;

/// A block with several items does not grow much beyond this length. A longer item has a block of its own.
pub(crate) const MAX_BYTES: usize = 1_024;

/// The name of a member. `None` stands for the value of the key.
pub(crate) type Name<'a> = Option<&'a [u8]>;

/// A block, ready to be read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Block<'a> {
    base: Version,
    starts: &'a [[u8; 2]],
    items: &'a [u8],
}

/// The cells with one name. There is at least one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Item<'a> {
    base: Version,
    bytes: &'a [u8],
}

/// An iterator over the remaining cells of an item.
#[derive(Debug, Clone)]
pub(crate) struct Cells<'a> {
    base: Version,
    reader: Reader<'a>,
}

impl<'a> Block<'a> {
    #[inline]
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        let mut reader = Reader(bytes);
        let base = read_version(&mut reader);
        let others = reader.length();
        let (starts, items) = reader.0.split_at_checked(2 * others).unwrap_or_default();
        Self { base, starts: starts.as_chunks().0, items }
    }

    /// The number of items. There is at least one.
    pub(crate) const fn len(&self) -> usize {
        self.starts.len() + 1
    }

    /// The offset of an item. For an index past the last item, the end of the items.
    #[inline]
    fn start(&self, index: usize) -> usize {
        let Some(before) = index.checked_sub(1) else { return 0 };
        self.starts.get(before).map_or(self.items.len(), |start| u16::from_le_bytes(*start).into())
    }

    #[inline]
    pub(crate) fn item(&self, index: usize) -> Item<'a> {
        let bytes = self.items.get(self.start(index)..self.start(index + 1)).unwrap_or_default();
        Item { base: self.base, bytes }
    }

    pub(crate) fn items(self) -> impl ExactSizeIterator<Item = Item<'a>> {
        (0..self.len()).map(move |index| self.item(index))
    }

    /// The index of the item with this name, or else the index that it would get.
    pub(crate) fn search(&self, name: Name<'_>) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.len());
        // The last item first, because names often arrive in order.
        let mut middle = high - 1;
        while low < high {
            let bytes = self.items.get(self.start(middle)..).unwrap_or_default();
            let order = match (Cell::read_name(bytes, self.base), name) {
                (Some(held), Some(name)) => compare(&held, name),
                (held, name) => held.is_some().cmp(&name.is_some()),
            };
            match order {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
            middle = usize::midpoint(low, high);
        }
        Err(low)
    }

    pub(crate) fn get(&self, name: Name<'_>) -> Option<Item<'a>> {
        self.search(name).ok().map(|index| self.item(index))
    }

    /// A block with one cell.
    pub(crate) fn single(name: Name<'_>, cell: &Cell<'_>) -> Vec<u8> {
        let mut out = begin(cell.version, 1, room_for(name, Some(cell)));
        cell.write(name, cell.version, false, &mut out);
        out
    }

    /// Builds a block from these sorted items. The version of the first one becomes the base version.
    pub(crate) fn of(items: &[Item<'_>]) -> Vec<u8> {
        let base = items.first().map_or(Cell::BLANK.version, |item| item.first().1.version);
        let room = items.iter().map(|item| item.bytes.len() + 8).sum();
        let mut out = begin(base, items.len(), room);
        let first = out.len();
        for (index, item) in items.iter().enumerate() {
            let start = out.len() - first;
            set_start(&mut out, index, start);
            write_item(item.name().as_deref(), item.cells(), base, &mut out);
        }
        out
    }

    /// A block whose items are only these names, which are in order.
    pub(crate) fn of_names(names: &[Vec<u8>]) -> Vec<u8> {
        let base = Cell::BLANK.version;
        let mut out = begin(base, names.len(), names.iter().map(|name| name.len() + 4).sum());
        let first = out.len();
        for (index, name) in names.iter().enumerate() {
            let start = out.len() - first;
            set_start(&mut out, index, start);
            Cell::BLANK.write(Some(name), base, false, &mut out);
        }
        out
    }

    /// Returns a copy of the block in which a share, or the entry of a member, is set to `cell` or removed. `place` is
    /// the result of a [search](Self::search) for the name. `None` if the block would be empty.
    pub(crate) fn with(
        &self,
        place: Result<usize, usize>,
        (name, share): (Name<'_>, Option<ShareId>),
        cell: Option<&Cell<'_>>,
    ) -> Option<Vec<u8>> {
        let (Ok(index) | Err(index)) = place;
        let behind = index + usize::from(place.is_ok());
        // Most items have one cell, and this allocates nothing for them.
        let mut cells: Vec<Cell<'_>> = Vec::new();
        if place.is_ok() {
            cells.extend(self.item(index).cells().filter(|held| held.share != share));
        }
        let remains = cell.is_some() || !cells.is_empty();
        let len = index + usize::from(remains) + self.len() - behind;
        if len == 0 {
            return None;
        }
        let mut out = begin(self.base, len, self.items.len() + room_for(name, cell));
        let (first, start, end) = (out.len(), self.start(index), self.start(behind));
        out.extend_from_slice(self.items.get(..start).unwrap_or_default());
        match cell {
            Some(cell) if cells.is_empty() => cell.write(name, self.base, false, &mut out),
            _ => {
                cells.extend(cell);
                cells.sort_by_key(|cell| cell.share);
                write_item(name, cells.into_iter(), self.base, &mut out);
            }
        }
        let moved_end = out.len() - first;
        out.extend_from_slice(self.items.get(end..).unwrap_or_default());
        let starts = out.get_mut(VERSION_BYTES + 1..first).unwrap_or_default().as_chunks_mut().0;
        let unmoved = index + usize::from(remains);
        // The first item has no start.
        let (before, after) = starts.split_at_mut(unmoved.saturating_sub(1).min(len - 1));
        let known = before.len().min(self.starts.len());
        before.iter_mut().zip(self.starts).for_each(|(new, old)| *new = *old);
        before.iter_mut().skip(known).for_each(|last| *last = start_bytes(start));
        let moved = behind + usize::from(unmoved == 0);
        let (first_moved, others) = after.split_at_mut(usize::from(moved == 0).min(after.len()));
        if let [first] = first_moved {
            *first = start_bytes(moved_end);
        }
        for (new, old) in
            others.iter_mut().zip(self.starts.get(moved.saturating_sub(1)..).unwrap_or_default())
        {
            *new = start_bytes(usize::from(u16::from_le_bytes(*old)) - end + moved_end);
        }
        Some(out)
    }
}

/// Compares two names. Most are short, and then this is faster than a call of `memcmp`.
#[inline]
pub(crate) fn compare(a: &[u8], b: &[u8]) -> Ordering {
    let len = a.len().min(b.len());
    if !(8..=32).contains(&len) {
        return a.cmp(b);
    }
    let word = |bytes: &[u8], at: usize| {
        bytes.get(at..).and_then(<[u8]>::first_chunk).map(|it| u64::from_be_bytes(*it))
    };
    // The last word may overlap the one before.
    let mut at = 0;
    while at + 8 < len && word(a, at) == word(b, at) {
        at += 8;
    }
    let at = at.min(len - 8);
    word(a, at).cmp(&word(b, at)).then(a.len().cmp(&b.len()))
}

/// Writes the header of a block with `len` items. The offsets of the items still have to be set.
fn begin(base: Version, len: usize, room: usize) -> Vec<u8> {
    let others = len.saturating_sub(1);
    let mut out = Vec::with_capacity(VERSION_BYTES + 1 + 2 * others + room);
    write_version(base, &mut out);
    out.push(others.to_le_bytes()[0]);
    out.resize(out.len() + 2 * others, 0);
    out
}

fn set_start(out: &mut [u8], index: usize, start: usize) {
    let starts = out.get_mut(VERSION_BYTES + 1..).unwrap_or_default().as_chunks_mut().0;
    if let Some(place) = index.checked_sub(1).and_then(|before| starts.get_mut(before)) {
        *place = start_bytes(start);
    }
}

#[inline]
fn start_bytes(start: usize) -> [u8; 2] {
    debug_assert!(u16::try_from(start).is_ok(), "a block with several items is short");
    let [low, high, ..] = start.to_le_bytes();
    [low, high]
}

/// Enough bytes for a cell.
fn room_for(name: Name<'_>, cell: Option<&Cell<'_>>) -> usize {
    cell.map_or(0, |cell| name.map_or(0, <[u8]>::len) + cell.bytes.len() + 64)
}

fn write_item<'a>(
    mut name: Name<'_>,
    cells: impl Iterator<Item = Cell<'a>>,
    base: Version,
    out: &mut Vec<u8>,
) {
    let mut cells = cells.peekable();
    while let Some(cell) = cells.next() {
        cell.write(name.take(), base, cells.peek().is_some(), out);
    }
}

impl<'a> Item<'a> {
    #[inline]
    pub(crate) fn name(&self) -> Option<Unpacked<'a>> {
        Cell::read_name(self.bytes, self.base)
    }

    /// The name, the first cell, and the others.
    #[inline]
    pub(crate) fn first(&self) -> (Option<Unpacked<'a>>, Cell<'a>, Cells<'a>) {
        let mut others = self.cells();
        let (name, cell) = Cell::read(&mut others.reader, self.base);
        (name, cell, others)
    }

    #[inline]
    pub(crate) const fn cells(&self) -> Cells<'a> {
        Cells { base: self.base, reader: Reader(self.bytes) }
    }

    /// The expiry of this hash field, if it has one.
    #[inline]
    pub(crate) fn incarnation(&self) -> Option<FieldExpiry> {
        if !Cell::may_have_expiry(self.bytes) {
            return None;
        }
        FieldExpiry::of(&self.cell(Some(ShareId::EXPIRY))?)
    }

    /// The cell of this share, or the entry of the member.
    pub(crate) fn cell(&self, share: Option<ShareId>) -> Option<Cell<'a>> {
        self.cells().find(|cell| cell.share >= share).filter(|cell| cell.share == share)
    }
}

impl Cells<'_> {
    pub(crate) const fn is_empty(&self) -> bool {
        self.reader.0.is_empty()
    }
}

impl<'a> Iterator for Cells<'a> {
    type Item = Cell<'a>;

    #[inline]
    fn next(&mut self) -> Option<Cell<'a>> {
        (!self.is_empty()).then(|| Cell::read(&mut self.reader, self.base).1)
    }
}
