//! `Collection`: the live members of a key, ordered by name.

use std::borrow::Cow;
use std::ops::Range;

use crate::record::field_expiry::{Expiries, FieldExpiry, ended};
use crate::record::packed::block::{Cells, Item};
use crate::record::packed::cell::{Cell, Unpacked};
use crate::record::packed::parts::{Indexes, landmark};
use crate::record::packed::tree::Tree;
use crate::{KeyType, Score, Timestamp, Value, ValueKind};

use super::counter;

/// A collection with at most this many members is returned in one page of a scan, as in Redis.
const SCANNED_AT_ONCE: usize = 128;

/// A snapshot of the members of a hash, a set, a sorted set, a list or a stream.
///
/// Its length costs O(1). A member by name or by rank costs O(log n), and the next one O(1).
#[derive(Clone, Default)]
pub struct Collection {
    pub(crate) members: Tree,
    /// The index by score: see [`Indexes`]. A small collection has no indexes.
    pub(crate) scores: Option<Tree>,
    landmarks: Option<Tree>,
    pub(crate) pending: Option<Tree>,
    /// The index of field expiries. Only present if a member has an expiry.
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
    pub(crate) fn new(members: Tree, indexes: Option<&Indexes>) -> Self {
        let scores = indexes.map(|indexes| indexes.scores.clone());
        let expiring = indexes.filter(|_| members.totals().expiry_entries > 0);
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
    pub(crate) fn len_at(&self, now: Timestamp) -> usize {
        self.len()
            - Expiries::of(&self.members, self.expiries.as_deref()).map_or(0, |it| it.count(now))
    }

    /// Removes the fields that have expired by `now`. Costs O(log n) for each.
    #[inline]
    pub(crate) fn drop_expired(&mut self, now: Timestamp) {
        let Some(expiries) = Expiries::of(&self.members, self.expiries.as_deref()) else { return };
        for name in expiries.names(now) {
            for held in ended(&self.members, &name) {
                self.members.set(Some(&name), held.share, None);
            }
        }
    }

    /// The type of a key with these members. After a network partition, they can be of several kinds. Then the first
    /// member decides.
    pub(crate) fn key_type(&self) -> Option<KeyType> {
        let (name, cell, _) = self.members.items(0..1).next()?.first();
        Some(key_type_of(name, &cell))
    }

    /// A lower bound for the effective times of the members. No earlier incarnation has a later effective time.
    /// `None` if there are no members.
    pub(crate) fn oldest(&self) -> Option<Timestamp> {
        (!self.is_empty()).then(|| self.members.times().oldest)
    }

    pub(crate) const fn checksum(&self) -> u64 {
        self.members.totals().checksum
    }

    /// The number of members.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether the collection has no members.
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

    /// The members with these ranks. Ranks beyond the end are ignored.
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
        let fields = if key_type == KeyType::Hash { self.len() } else { 0 };
        self.fields(0..fields).chain(self.range(fields..usize::MAX))
    }

    /// The names of all members.
    pub fn names(&self) -> impl ExactSizeIterator<Item = Unpacked<'_>> {
        self.members.items(0..usize::MAX).map(|item| item.name().unwrap_or(Unpacked::Held(&[])))
    }

    /// The ranks of a page of a scan, which has at least `count` members unless it is the last one, and the next cursor. The first
    /// and the last cursor are 0.
    ///
    /// A cursor is a hash of the member at which the scan continues. So it means the same on every node, and a member
    /// that exists during the whole scan is returned, whatever happens to others. Only about every eighth member is
    /// such a *landmark*, which keeps their index small. A removed landmark is still known while its tombstone exists.
    /// After that, the scan begins again. Redis, too, may return a member several times.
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

/// The type of a key, given the name and the cell of its first live part.
pub(crate) fn key_type_of(name: Option<Unpacked<'_>>, cell: &Cell<'_>) -> KeyType {
    name.map_or(KeyType::String, |_| KeyType::of_kind(cell.kind()))
}

impl<'a> Element<'a> {
    #[inline]
    fn of(item: Item<'a>) -> Self {
        let (name, first, shares) = item.first();
        Self { name: name.unwrap_or(Unpacked::Held(&[])), first, shares }
    }

    /// The name of the member. In a list, that is its position.
    #[inline]
    pub const fn name(&self) -> Unpacked<'a> {
        self.name
    }

    /// The bytes of its value. A counter has its number as text.
    #[inline]
    pub fn value(&self) -> Cow<'a, [u8]> {
        self.value_at(Timestamp::ZERO).unwrap_or_default()
    }

    /// The bytes of the value. `None` if the member is a field that has expired by `now`.
    #[inline]
    pub(crate) fn value_at(&self, now: Timestamp) -> Option<Cow<'a, [u8]>> {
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

    /// When the member expires, if it is a hash field with an expiry.
    pub fn expires(&self) -> Option<Timestamp> {
        let incarnation = self.incarnation()?;
        self.cells(Timestamp::ZERO).find_map(|cell| incarnation.expires(&cell))
    }

    fn incarnation(&self) -> Option<FieldExpiry> {
        FieldExpiry::of(&self.first).or_else(|| FieldExpiry::of(&self.shares.clone().next()?))
    }

    /// The entry and the shares of the member that are live at `now`.
    fn cells(&self, now: Timestamp) -> impl Iterator<Item = Cell<'a>> + use<'a> {
        let start = self.incarnation().unwrap_or_default().start(now);
        std::iter::once(self.first)
            .chain(self.shares.clone())
            .filter(move |it| it.counts_from(start))
    }

    /// The bytes of its value, if that has this kind.
    #[inline]
    pub(crate) const fn bytes_of(&self, kind: ValueKind) -> Option<&'a [u8]> {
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
    /// The ranks that the range selects among `len` elements.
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
    fn index_ranges_match_redis() {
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
