//! Lists: collections whose members are positions.
//!
//! The position of a pushed element is a number of 8 bytes and the id of the node. At the right end, the number is the time of the
//! push, and at the left end the negative of it. So elements that are added on both sides of a network partition get different
//! positions, and all of them stay. Between two elements there is always room for another position.

use std::ops::Range;

use crate::{Collection, NodeId, Version};

use super::collection::Element;

const SIGN: u64 = 1 << 63;

/// An end of a list, or of a sorted set: the left one has the lowest scores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The head of a list, or the lowest scores.
    Left,
    /// The tail of a list, or the highest scores.
    Right,
}

impl End {
    /// The ranks of the first `count` of `len` elements, seen from this end.
    pub fn take(self, count: usize, len: usize) -> Range<usize> {
        match self {
            Self::Left => 0..count.min(len),
            Self::Right => len.saturating_sub(count)..len,
        }
    }

    /// Iterates over `elements`, starting at this end.
    pub fn first<I: DoubleEndedIterator>(self, mut elements: I) -> impl Iterator<Item = I::Item> {
        std::iter::from_fn(
            move || if self == Self::Left { elements.next() } else { elements.next_back() },
        )
    }
}

/// The element at an index, which counts from the end if it is negative.
pub fn element_at(list: &Collection, index: i64) -> Option<Element<'_>> {
    let distance = usize::try_from(index.unsigned_abs()).ok()?;
    list.at(if index < 0 { list.len().checked_sub(distance)? } else { distance })
}

/// The positions for elements that are pushed one after the other, starting at the `next` version of this node.
/// They only run out if a client has written one of the last possible positions over HTTP.
pub fn free_positions(
    list: &Collection,
    end: End,
    next: Version,
) -> impl Iterator<Item = [u8; 16]> + use<> {
    let outer = end.first(list.elements()).next().map(|outer| number_of(&outer.name()));
    let now = next.timestamp.as_nanos().cast_signed();
    let (step, first) = match end {
        End::Right => (1, outer.map_or(Some(now), |outer| Some(now.max(outer.checked_add(1)?)))),
        End::Left => {
            (-1, outer.map_or(Some(-now), |outer| Some((-now).min(outer.checked_sub(1)?))))
        }
    };
    std::iter::successors(first, move |number: &i64| number.checked_add(step))
        .map(move |number| pushed_position(number, next.node))
}

/// The position for an element that is inserted now, so that it gets this rank.
pub fn position_at(list: &Collection, rank: usize, next: Version) -> Option<Vec<u8>> {
    let end = match (rank.checked_sub(1).and_then(|before| list.at(before)), list.at(rank)) {
        (Some(before), Some(after)) => return Some(between(&before.name(), &after.name())),
        (None, _) => End::Left,
        (_, None) => End::Right,
    };
    free_positions(list, end, next).next().map(Vec::from)
}

/// The elements with this value and their ranks, among the first `max_len` from an end.
pub fn find<'a>(
    list: &'a Collection,
    value: &[u8],
    end: End,
    max_len: usize,
) -> impl Iterator<Item = (usize, Element<'a>)> {
    let ranks = end.take(max_len, list.len());
    end.first(ranks.clone().zip(list.range(ranks))).filter(move |(_, it)| *it.value() == *value)
}

/// The position with this number. The bytes are in the order of the numbers.
pub const fn position(number: i64) -> [u8; 8] {
    (number.cast_unsigned() ^ SIGN).to_be_bytes()
}

/// The position of a push by this node.
#[inline]
pub(crate) fn pushed_position(number: i64, node: NodeId) -> [u8; 16] {
    (u128::from(u64::from_be_bytes(position(number))) << 64 | u128::from(node.as_u64()))
        .to_be_bytes()
}

/// The number in the first 8 bytes of a position. A position [`between`] others can be longer, or shorter.
#[inline]
pub(crate) fn number_of(position: &[u8]) -> i64 {
    let padded = || std::array::from_fn(|place| position.get(place).copied().unwrap_or_default());
    (u64::from_be_bytes(position.first_chunk().copied().unwrap_or_else(padded)) ^ SIGN)
        .cast_signed()
}

/// A position between two others. Positions are read as the digits of a fraction in base 256.
///
/// Halving the gap makes positions one bit longer each time. So if n elements were inserted at one spot, as a run of digits 0 or
/// 255 shows, this counts in as many further digits instead. Then they have O(log n) digits, as in Elias gamma coding.
fn between(before: &[u8], after: &[u8]) -> Vec<u8> {
    let digit = |digits: &[u8], place: usize| digits.get(place).copied().unwrap_or_default();
    let same = (0..after.len()).take_while(|at| digit(before, *at) == digit(after, *at)).count();
    let zeros = same.saturating_sub(before.len());
    let highest = before.iter().skip(same + 1).take_while(|digit| **digit == u8::MAX).count();
    let (from, more_digits, step) = match (zeros, highest) {
        (1.., _) if same < after.len() => (after, zeros, u8::MAX),
        (_, 1..) => (before, 2 * highest, 1),
        _ => return halfway(before, after),
    };
    let mut position: Vec<u8> = (0..=same + more_digits).map(|at| digit(from, at)).collect();
    // Adds or subtracts one, with a carry.
    while let Some(last) = position.pop() {
        if (step, last) != (1, u8::MAX) && (step, last) != (u8::MAX, 0) {
            position.push(last.wrapping_add(step));
            break;
        }
    }
    position.resize(same + more_digits + 1, if step == 1 { 0 } else { u8::MAX });
    position
}

/// The shortest fraction in the middle of two others.
fn halfway(before: &[u8], after: &[u8]) -> Vec<u8> {
    let (mut position, mut is_bounded) = (Vec::new(), true);
    for place in 0.. {
        let low = u16::from(before.get(place).copied().unwrap_or_default());
        let high = match after.get(place) {
            Some(high) if is_bounded => u16::from(*high),
            _ => 256,
        };
        let middle = u16::midpoint(low, high);
        let digit = if middle > low { middle } else { low };
        position.push(u8::try_from(digit).unwrap_or(u8::MAX));
        if middle > low {
            break;
        }
        is_bounded &= low == high;
    }
    position
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_in_the_order_of_their_numbers() {
        let numbers = [i64::MIN, -5, -1, 0, 1, i64::MAX];
        assert!(numbers.map(position).is_sorted());
        assert_eq!(numbers.map(|n| number_of(&position(n))), numbers);
    }

    #[test]
    fn there_is_room_on_both_sides_of_a_position_between_others() {
        for (low, high) in [(7, 8), (0, 4), (0, 1 << 20), (-(1 << 60), 1 << 60)] {
            let middle = between(&position(low), &position(high));
            let (left, right) =
                (position(number_of(&middle) - 1), position(number_of(&middle) + 1));
            assert!(*left.as_slice() < *middle && *middle < *right.as_slice(), "{low} {high}");
        }
    }

    #[test]
    fn there_is_always_room_between_two_positions() {
        insert_many_between(&position(7), &position(8));
    }

    #[test]
    fn there_is_always_room_between_two_pushed_elements() {
        let [first, last] = [7, 8].map(|it| pushed_position(it, NodeId::new(!0 << 9)));
        insert_many_between(&first, &last);
    }

    fn insert_many_between(first: &[u8], last: &[u8]) {
        for goes_left in [true, false] {
            let (mut before, mut after) = (first.to_vec(), last.to_vec());
            for _ in 0..100_000 {
                let middle = between(&before, &after);
                assert!(middle.len() < 2 * first.len());
                assert!(before < middle && middle < after, "{before:?} {middle:?} {after:?}");
                if goes_left { after = middle } else { before = middle }
            }
        }
        assert_eq!(between(&position(0), &position(4)), position(2));
    }

    #[test]
    fn there_is_always_room_when_inserts_alternate_sides() {
        for seed in 0..300_u64 {
            let (mut before, mut after) = (position(7).to_vec(), position(8).to_vec());
            for turn in 0..12_u64 {
                let random = xxhash_rust::xxh3::xxh3_64_with_seed(&turn.to_le_bytes(), seed);
                for _ in 0..=random % [3, 20, 600][(random >> 32) as usize % 3] {
                    let middle = between(&before, &after);
                    assert!(before < middle && middle < after, "{before:?} {middle:?} {after:?}");
                    if turn % 2 == 0 { after = middle } else { before = middle }
                }
            }
        }
    }
}
