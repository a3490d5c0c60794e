//! `Collection`: the members of a key that live, in the order of their names.

use std::borrow::Cow;
use std::ops::Range;

use crate::domain::{KeyType, Score, Timestamp, Value, ValueKind};

use super::block::{Cells, Item};
use super::cell::{Cell, Unpacked};
use super::counter;
use super::field_expiry::{Expiries, FieldLife, ended};
use super::parts::{Indexes, landmark};
use super::tree::Tree;

/// A scan returns a collection with at most so many members at once, as Redis does.
const SCANNED_AT_ONCE: usize = 128;

/// A snapshot of the members of a hash, a set, a sorted set, a list or a stream.
///
/// Its length costs O(1). A member by name or by rank costs O(log n), and the next one O(1).
#[derive(Clone, Default)]
pub struct Collection {
    pub(super) members: Tree,
    /// See [`Indexes`]. A small collection has none.
    pub(super) scores: Option<Tree>,
    landmarks: Option<Tree>,
    pub(super) pending: Option<Tree>,
    /// Only if a member has a lifetime.
    expiries: Option<Box<Tree>>,
}

/// A member of a collection.
#[derive(Clone)]
pub struct Element<'a> {
    name: Unpacked<'a>,
    first: Cell<'a>,
    shares: Cells<'a>,
}

impl Collection {
    pub(super) fn new(members: Tree, indexes: Option<&Indexes>) -> Self {
        let scores = indexes.map(|indexes| indexes.scores.clone());
        let expiring = indexes.filter(|_| members.totals().lifetimes > 0);
        let expiries = expiring.map(|indexes| Box::new(indexes.expiries.clone()));
        Self {
            members,
            scores,
            landmarks: indexes.map(|indexes| indexes.landmarks.clone()),
            pending: indexes.map(|indexes| indexes.pending.clone()),
            expiries,
        }
    }

    /// The number of members that have not expired by now.
    #[inline]
    pub(super) fn len_at(&self, now: Timestamp) -> usize {
        self.len()
            - Expiries::of(&self.members, self.expiries.as_deref()).map_or(0, |it| it.count(now))
    }

    /// Takes out the fields that have expired by now. Costs O(log n) for each.
    #[inline]
    pub(super) fn drop_expired(&mut self, now: Timestamp) {
        let Some(expiries) = Expiries::of(&self.members, self.expiries.as_deref()) else { return };
        for name in expiries.names(now) {
            for held in ended(&self.members, &name) {
                self.members.set(Some(&name), held.share, None);
            }
        }
    }

    /// What a key with these members is. After a network partition, they can be of several kinds. Then the first one counts.
    pub(super) fn key_type(&self) -> Option<KeyType> {
        let (name, cell, _) = self.members.items(0..1).next()?.first();
        Some(key_type_of(name, &cell))
    }

    /// No member has an earlier effective time, and no earlier life has a later one. `None` if there are no members.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        (!self.is_empty()).then(|| self.members.times().oldest)
    }

    pub(super) const fn checksum(&self) -> u64 {
        self.members.totals().checksum
    }

    /// The number of members.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether there are none.
    pub const fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The member with this name.
    pub fn get(&self, name: &[u8]) -> Option<Element<'_>> {
        self.members.get(Some(name)).map(Element::of)
    }

    /// Whether it has a member with this name.
    pub fn contains(&self, name: &[u8]) -> bool {
        self.members.get(Some(name)).is_some()
    }

    /// The number of members with smaller names.
    pub fn rank(&self, name: &[u8]) -> usize {
        self.members.rank(Some(name))
    }

    /// The member with this rank.
    pub fn at(&self, rank: usize) -> Option<Element<'_>> {
        self.range(rank..rank.saturating_add(1)).next()
    }

    /// The members with these ranks, as far as there are any.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Element<'_>> + ExactSizeIterator {
        self.members.items(ranks).map(Element::of)
    }

    /// All members.
    pub fn elements(&self) -> impl DoubleEndedIterator<Item = Element<'_>> + ExactSizeIterator {
        self.range(0..usize::MAX)
    }

    /// The fields with these ranks. Those of a small hash are in the order in which they were last set.
    pub fn fields(&self, ranks: Range<usize>) -> impl Iterator<Item = Element<'_>> {
        let (mut rest, mut sorted) = (self.range(ranks), Vec::new());
        if self.len() <= SCANNED_AT_ONCE {
            sorted.extend(&mut rest);
            sorted.sort_by_cached_key(|it| {
                it.cells(Timestamp::ZERO).map(|it| it.effective_time()).min()
            });
        }
        sorted.into_iter().chain(rest)
    }

    /// All members, in the order in which clients get those of this type.
    pub fn in_order(&self, key_type: KeyType) -> impl Iterator<Item = Element<'_>> {
        let fields = if key_type == KeyType::Map { self.len() } else { 0 };
        self.fields(0..fields).chain(self.range(fields..usize::MAX))
    }

    /// The names of all members.
    pub fn names(&self) -> impl ExactSizeIterator<Item = Unpacked<'_>> {
        self.members.items(0..usize::MAX).map(|item| item.name().unwrap_or(Unpacked::Held(&[])))
    }

    /// The ranks of a page of a scan, which has at least `count` members unless it is the last one, and the next cursor. The first
    /// and the last cursor are 0.
    ///
    /// A cursor is a hash of the member at which the scan goes on. So it means the same on every node, and a member that exists
    /// during the whole scan is returned, whatever happens to others. Only every eighth member or so is such a *landmark*, which
    /// keeps the index of them small. A landmark that was removed is still known while its tombstone is. After that, the scan begins
    /// again. Redis, too, may return a member several times.
    pub fn page(&self, cursor: u64, count: usize) -> (Range<usize>, u64) {
        let first = self.landmark(cursor).map_or(0, |name| self.rank(name));
        if self.len() <= SCANNED_AT_ONCE {
            return (first..self.len(), 0);
        }
        let behind = first.saturating_add(count);
        let next =
            self.range(behind..usize::MAX).zip(behind..self.len()).find_map(|(member, rank)| {
                let cursor = landmark(&member.name)?;
                // Another member may have the same hash.
                (self.landmark(cursor)? == &*member.name).then_some((first..rank, cursor))
            });
        next.unwrap_or((first..self.len(), 0))
    }

    /// The name that a cursor stands for.
    fn landmark(&self, cursor: u64) -> Option<&[u8]> {
        let (landmarks, cursor) =
            (self.landmarks.as_ref().filter(|_| cursor > 0)?, cursor.to_be_bytes());
        match landmarks.items(landmarks.rank(Some(&cursor))..usize::MAX).next()?.name()? {
            Unpacked::Held(name) => name.strip_prefix(&cursor),
            Unpacked::Word(_) | Unpacked::Position(_) => None,
        }
    }
}

/// The type of a key whose first live part is this.
pub(super) fn key_type_of(name: Option<Unpacked<'_>>, cell: &Cell<'_>) -> KeyType {
    name.map_or(KeyType::Value, |_| KeyType::of_kind(cell.kind()))
}

impl<'a> Element<'a> {
    #[inline]
    fn of(item: Item<'a>) -> Self {
        let (name, first, shares) = item.first();
        Self { name: name.unwrap_or(Unpacked::Held(&[])), first, shares }
    }

    /// Its name. In a list, that is its position.
    #[inline]
    pub const fn name(&self) -> Unpacked<'a> {
        self.name
    }

    /// The bytes of its value. A counter has its number as text.
    #[inline]
    pub fn value(&self) -> Cow<'a, [u8]> {
        self.value_at(Timestamp::ZERO).unwrap_or_default()
    }

    /// The same, unless it is a field that has expired by now.
    #[inline]
    pub(super) fn value_at(&self, now: Timestamp) -> Option<Cow<'a, [u8]>> {
        match self.first.bytes {
            Unpacked::Held(bytes) if self.first.share.is_none() && self.shares.is_empty() => {
                Some(bytes.into())
            }
            _ => {
                let mut cells = self.cells(now);
                Some(counter::value(&cells.next()?, cells))
            }
        }
    }

    /// A copy of its value, of the kind that it was written as.
    pub fn to_value(&self) -> Value {
        let mut cells = self.cells(Timestamp::ZERO);
        counter::found(&cells.next().unwrap_or(self.first), cells, None).value
    }

    /// When it expires, if it is a field that does.
    pub fn expires(&self) -> Option<Timestamp> {
        let life = self.life()?;
        self.cells(Timestamp::ZERO).find_map(|cell| life.expires(&cell))
    }

    fn life(&self) -> Option<FieldLife> {
        FieldLife::of(&self.first).or_else(|| FieldLife::of(&self.shares.clone().next()?))
    }

    /// Its entry and its shares, as far as they count now.
    fn cells(&self, now: Timestamp) -> impl Iterator<Item = Cell<'a>> + use<'a> {
        let start = self.life().unwrap_or_default().start(now);
        std::iter::once(self.first)
            .chain(self.shares.clone())
            .filter(move |it| it.counts_from(start))
    }

    /// The bytes of its value, if that has this kind.
    #[inline]
    pub(super) const fn bytes_of(&self, kind: ValueKind) -> Option<&'a [u8]> {
        self.first.bytes_of(kind)
    }

    /// Its score, if it has one.
    #[inline]
    pub fn score(&self) -> Option<Score> {
        self.first.score()
    }
}

/// A range by its first and its last index. Negative ones count from the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexRange(pub i64, pub i64);

impl IndexRange {
    /// The ranks that it selects among so many elements.
    pub fn within(self, len: usize) -> Range<usize> {
        let end = i64::try_from(len).unwrap_or(i64::MAX);
        let rank = |index: i64| if index < 0 { end + index } else { index };
        let clamped = |rank: i64| usize::try_from(rank.min(end)).unwrap_or(0);
        let (from, to) = (clamped(rank(self.0)), clamped(rank(self.1).saturating_add(1)));
        if from < to { from..to } else { 0..0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_select_what_they_do_in_redis() {
        for ((start, stop, len), expected) in [
            ((0, -1, 5), 0..5),
            ((1, 2, 5), 1..3),
            ((-2, -1, 5), 3..5),
            ((-100, 100, 5), 0..5),
            ((i64::MIN, i64::MAX, 5), 0..5),
            ((0, -6, 5), 0..0),
            ((5, 10, 5), 0..0),
            ((3, 1, 5), 0..0),
            ((0, -1, 0), 0..0),
        ] {
            assert_eq!(IndexRange(start, stop).within(len), expected, "{start} {stop} {len}");
        }
    }
}
