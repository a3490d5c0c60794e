//! Sorted sets: collections whose members have scores, in the order of score and name.

use std::cmp::Ordering;
use std::fmt;
use std::ops::{Bound, Range};

use crate::Collection;
use crate::record::packed::cell::{Cell, Unpacked};
use crate::record::packed::tree::Tree;

use super::list::End;
use super::set::Combination;

const SIGN: u64 = 1 << 63;

/// The score of a member of a sorted set: any floating-point number except NaN. It may be infinite.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Score(f64);

impl Score {
    /// The lowest score: negative infinity.
    pub const MIN: Self = Self(f64::NEG_INFINITY);

    /// Creates a score. `None` for NaN.
    #[inline]
    pub fn new(score: f64) -> Option<Self> {
        // Adding zero turns -0.0 into 0.0.
        (!score.is_nan()).then_some(Self(score + 0.0))
    }

    /// The number.
    pub const fn as_f64(self) -> f64 {
        self.0
    }

    /// The next larger score; `None` after the largest one.
    pub fn next(self) -> Option<Self> {
        (self.0 < f64::INFINITY).then(|| Self(self.0.next_up() + 0.0))
    }
}

/// Formats the score in the shortest form that parses to the same number. Infinities are `inf` and `-inf`.
impl fmt::Display for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Eq for Score {}

impl Ord for Score {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Score {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The name of a member in the index of scores. These names are in the order of the scores, and then of the members.
pub(crate) fn index_name(score: Score, member: &[u8]) -> Vec<u8> {
    let bits = score.0.to_bits();
    let ordered = if bits & SIGN == 0 { bits | SIGN } else { !bits };
    [&ordered.to_be_bytes(), member].concat()
}

/// The reverse of [`index_name`].
#[inline]
fn from_index_name(name: Unpacked<'_>) -> Scored<'_> {
    let ordered = u64::from_be_bytes(name.first_chunk().copied().unwrap_or_default());
    let bits = if ordered & SIGN == 0 { !ordered } else { ordered ^ SIGN };
    let member =
        if let Unpacked::Held(name) = name { name.get(8..).unwrap_or_default() } else { &[] };
    (Unpacked::Held(member), Score(f64::from_bits(bits)))
}

/// A member and its score.
pub type Scored<'a> = (Unpacked<'a>, Score);

/// A snapshot of a sorted set. A rank, or the member with a rank, costs O(log n), and the next member O(1).
pub struct SortedSet {
    members: Collection,
    by_score: Tree,
}

/// A range of a sorted set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScoreRange<'a> {
    /// The members with scores between these.
    Scores(Bound<Score>, Bound<Score>),
    /// The members with names between these. As in Redis, this is meant for members that all have the same score.
    Names(Bound<&'a [u8]>, Bound<&'a [u8]>),
    /// No member.
    Empty,
}

impl SortedSet {
    /// The sorted set with these members. A small one keeps no index, and is sorted now.
    pub fn new(mut members: Collection) -> Self {
        let by_score = members.scores.take().unwrap_or_else(|| {
            let names =
                members.elements().filter_map(|it| Some(index_name(it.score()?, &it.name())));
            let mut names: Vec<_> = names.collect();
            names.sort_unstable();
            Tree::of_names(&names)
        });
        Self { members, by_score }
    }

    /// The number of members.
    pub fn len(&self) -> usize {
        self.by_score.len()
    }

    /// Whether the set has no members.
    pub const fn is_empty(&self) -> bool {
        self.by_score.is_empty()
    }

    /// The rank and the score of a member.
    pub fn rank(&self, member: &[u8]) -> Option<(usize, Score)> {
        let score = self.members.get(member)?.score()?;
        Some((self.by_score.rank(Some(&index_name(score, member))), score))
    }

    /// The ranks of the members in a range.
    pub fn ranks(&self, range: ScoreRange<'_>) -> Range<usize> {
        let rank =
            |score: Score, member: &[u8]| self.by_score.rank(Some(&index_name(score, member)));
        let (from, to) = match range {
            ScoreRange::Scores(min, max) => {
                let behind = |score: Score| score.next().map_or(self.len(), |next| rank(next, &[]));
                self.between(min, max, |score| rank(score, &[]), behind)
            }
            ScoreRange::Names(min, max) => {
                // The first name that is larger than another one has a zero byte more.
                let behind = |name: &[u8]| self.rank_of_name(&[name, &[0]].concat());
                self.between(min, max, |name| self.rank_of_name(name), behind)
            }
            ScoreRange::Empty => (0, 0),
        };
        from..to.max(from)
    }

    /// How many members have smaller names, if the names rise with the scores.
    fn rank_of_name(&self, name: &[u8]) -> usize {
        let at = |rank: usize| self.range(rank..rank + 1).next();
        let (mut from, mut to) = (0, self.len());
        if let (Some((_, first)), Some((_, last))) = (at(0), at(to.saturating_sub(1)))
            && first == last
        {
            return self.by_score.rank(Some(&index_name(first, name)));
        }
        while from < to {
            let middle = from.midpoint(to);
            if at(middle).is_some_and(|(member, _)| *member < *name) {
                from = middle + 1;
            } else {
                to = middle;
            }
        }
        from
    }

    fn between<T>(
        &self,
        min: Bound<T>,
        max: Bound<T>,
        before: impl Fn(T) -> usize,
        behind: impl Fn(T) -> usize,
    ) -> (usize, usize) {
        let from = match min {
            Bound::Included(min) => before(min),
            Bound::Excluded(min) => behind(min),
            Bound::Unbounded => 0,
        };
        let to = match max {
            Bound::Included(max) => behind(max),
            Bound::Excluded(max) => before(max),
            Bound::Unbounded => self.len(),
        };
        (from, to)
    }

    /// The members with these ranks. Ranks beyond the end are ignored.
    pub fn range(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Scored<'_>> + ExactSizeIterator {
        self.by_score
            .items(ranks)
            .map(|item| from_index_name(item.name().unwrap_or(Cell::BLANK.bytes)))
    }
}

/// Applies a `LIMIT` to a range of ranks: skips `skip` ranks from one end, and keeps at most `limit`.
pub fn limited(ranks: Range<usize>, end: End, skip: usize, limit: usize) -> Range<usize> {
    let (skip, len) = (skip.min(ranks.len()), ranks.len().saturating_sub(skip).min(limit));
    let first = if end == End::Left { ranks.start + skip } else { ranks.end - skip - len };
    first..first + len
}

/// The items that have these ranks in the order of their weights, counted from an end. Items of equal weight keep their order.
/// Costs O(n + m log m) for m ranks.
pub fn select<W: Ord, T>(
    weighted: impl IntoIterator<Item = (W, T)>,
    end: End,
    ranks: Range<usize>,
) -> Vec<T> {
    let mut items: Vec<_> = weighted.into_iter().enumerate().collect();
    let order = |(a_place, (a, _)): &(usize, (W, T)), (b_place, (b, _)): &(usize, (W, T))| {
        let by_weight = if end == End::Left { a.cmp(b) } else { b.cmp(a) };
        by_weight.then(a_place.cmp(b_place))
    };
    if ranks.end < items.len() {
        items.select_nth_unstable_by(ranks.end, order);
        items.truncate(ranks.end);
    }
    if (1..items.len()).contains(&ranks.start) {
        items.select_nth_unstable_by(ranks.start, order);
    }
    items.drain(..ranks.start.min(items.len()));
    items.sort_unstable_by(order);
    items.into_iter().map(|(_, (_, item))| item).collect()
}

/// When `ZADD` changes a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AddCondition {
    /// Whether the member must exist (`XX`), or must not (`NX`).
    pub exists: Option<bool>,
    /// How the new score must compare with the old one (`GT`, `LT`). This does not keep new members out.
    pub change: Option<Ordering>,
}

impl AddCondition {
    /// Whether a member with the `old` score, or without one, gets the `new` one.
    pub fn allows(self, old: Option<Score>, new: Score) -> bool {
        self.exists.is_none_or(|exists| exists == old.is_some())
            && self.change.zip(old).is_none_or(|(change, old)| new.cmp(&old) == change)
    }
}

/// How the scores that a member has in several sets are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Aggregate {
    /// The sum of the scores.
    Sum,
    /// The smallest score.
    Min,
    /// The largest score.
    Max,
}

impl Aggregate {
    fn of(self, a: Score, b: Score) -> Score {
        match self {
            Self::Sum => or_zero(a.0 + b.0),
            Self::Min => a.min(b),
            Self::Max => a.max(b),
        }
    }
}

/// Turns NaN into the score 0. In Redis, infinity minus infinity and infinity times 0 are 0.
fn or_zero(number: f64) -> Score {
    Score::new(number).unwrap_or(Score(0.0))
}

/// Combines sets, each with a weight for its scores. Members of plain sets have the score 1. The result is in the order of names.
pub fn combine<'a>(
    sets: &'a [Collection],
    weights: &[f64],
    how: Combination,
    aggregate: Aggregate,
) -> Vec<Scored<'a>> {
    let mut result: Vec<Scored<'a>> = Vec::new();
    how.visit(sets, |found| {
        let mut scores = found.iter().map(|(set, member)| {
            let score = member.score().map_or(1.0, Score::as_f64);
            (member.name(), or_zero(score * weights.get(*set).copied().unwrap_or(1.0)))
        });
        let first = scores.next();
        result.extend(first.map(|(name, first)| {
            (name, scores.fold(first, |all, (_, one)| aggregate.of(all, one)))
        }));
        true
    });
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn score(score: f64) -> Score {
        Score::new(score).unwrap()
    }

    #[test]
    fn scores_are_in_the_order_of_numbers_and_have_one_zero() {
        let numbers =
            [f64::NEG_INFINITY, -1.5, -5e-324, 0.0, 5e-324, 2.0, f64::INFINITY].map(score);
        assert!(numbers.is_sorted() && numbers.map(|it| index_name(it, b"m")).is_sorted());
        for number in numbers {
            let name = index_name(number, b"m");
            assert_eq!(from_index_name(Unpacked::Held(&name)), (Unpacked::Held(b"m"), number));
        }
        assert_eq!(score(-0.0).cmp(&score(0.0)), Ordering::Equal);
        assert_eq!(Score::new(f64::NAN), None);
        assert_eq!(score(-5e-324).next(), Some(score(0.0)));
        assert_eq!(score(f64::INFINITY).next(), None);
    }

    #[test]
    fn limit_counts_from_requested_end() {
        for (skip, limit) in
            (0..7).flat_map(|skip| [0, 1, 3, usize::MAX].map(|limit| (skip, limit)))
        {
            for end in [End::Left, End::Right] {
                let expected = end.first(10..15).skip(skip).take(limit);
                assert!(end.first(limited(10..15, end, skip, limit)).eq(expected));
            }
        }
    }

    #[test]
    fn select_matches_slice_of_stable_sort() {
        let weighted: Vec<_> = (0..40).map(|place| (place * 7 % 11, place)).collect();
        for (end, sign) in [(End::Left, 1), (End::Right, -1)] {
            let mut sorted = weighted.clone();
            sorted.sort_by_key(|(weight, _)| sign * weight);
            for ranks in [0..0, 0..1, 0..40, 1..39, 20..25, 39..99, 40..41, 50..60] {
                let expected = sorted.iter().skip(ranks.start).take(ranks.len()).map(|it| it.1);
                assert!(expected.eq(select(weighted.clone(), end, ranks)));
            }
        }
    }

    #[test]
    fn gt_and_lt_conditions_allow_new_members() {
        let allowed = |exists, change| {
            let olds = [None, Some(score(1.0)), Some(score(2.0)), Some(score(3.0))];
            olds.map(|old| AddCondition { exists, change }.allows(old, score(2.0)))
        };
        assert_eq!(allowed(None, None), [true; 4]);
        assert_eq!(allowed(Some(false), None), [true, false, false, false]);
        assert_eq!(allowed(None, Some(Ordering::Greater)), [true, true, false, false]);
        assert_eq!(allowed(Some(true), Some(Ordering::Less)), [false, false, false, true]);
    }
}
