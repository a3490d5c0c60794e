//! `HyperLogLog`: a string that estimates how many different elements were added to it (Flajolet et al., 2007).
//!
//! It has the hash, the estimator and the two string formats of Redis, so counts are equal and values can move between the two.
//! What is added goes into pages of registers (`pages.rs`). A reader of the string gets them merged with the value of the key.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::f64::consts::LOG2_E;

use crate::{Record, Timestamp, ValueKind};

use super::bitmap::combine;
use super::pages::{PAGE_LEN, PageWrite, Pages};

/// How many bits of a hash choose the register.
const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;

/// The largest rank that an element can have, and that a register can hold.
const MAX_RANK: usize = 65 - INDEX_BITS as usize;
const MAX_REGISTER: u8 = 63;

/// A header is `HYLL`, the format, 3 unused bytes and a cached count of 8 bytes. Its highest bit says that it is stale.
const HEADER_BYTES: usize = 16;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;

/// The dense format has 6 bits for each register, the lowest first.
pub(crate) const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS / 4 * 3;

/// The default of `hll-sparse-max-bytes` in Redis.
const MAX_SPARSE_BYTES: usize = 3_000;

/// Why a string is not a valid `HyperLogLog`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidSketch {
    /// Its header or its length is wrong.
    OtherString,
    /// It does not have the right number of registers.
    Corrupted,
}

/// The `HyperLogLog` in a key.
#[derive(Default)]
pub struct HyperLogLog<'a> {
    /// The string value of the key: a valid `HyperLogLog`, or empty.
    base: Cow<'a, [u8]>,
    pages: Option<Pages>,
    is_edited: bool,
}

/// The union of some `HyperLogLog`s.
#[derive(Default)]
pub struct Union(Vec<u8>);

impl<'a> HyperLogLog<'a> {
    /// The `HyperLogLog` in a record. It is empty if there is no string.
    ///
    /// # Errors
    /// [`InvalidSketch`].
    pub fn of(record: &'a Record, now: Timestamp) -> Result<Self, InvalidSketch> {
        match record.pages(now) {
            [None, registers] => Self::new(record.base_value(now), registers),
            // No format needs more than two bytes for a register.
            [Some(bits), _] if bits.end() > HEADER_BYTES + 2 * REGISTERS => {
                Err(InvalidSketch::OtherString)
            }
            _ => Ok(Self { is_edited: true, ..Self::new(record.value(now), None)? }),
        }
    }

    pub(crate) fn new(
        base: Option<Cow<'a, [u8]>>,
        pages: Option<Pages>,
    ) -> Result<Self, InvalidSketch> {
        match base.as_deref().map(format_of) {
            None => {}
            Some(Some((DENSE, body))) if HEADER_BYTES + body.len() == DENSE_BYTES => {}
            Some(Some((SPARSE, body))) => {
                let left = runs(body).try_fold(REGISTERS, |left, (_, len)| left.checked_sub(len));
                left.filter(|left| *left == 0).ok_or(InvalidSketch::Corrupted)?;
            }
            Some(_) => return Err(InvalidSketch::OtherString),
        }
        Ok(Self { base: base.unwrap_or_default(), pages, is_edited: false })
    }

    /// The whole string, if bit commands have changed it. It must be written as the value of the key before any page.
    pub fn edited(&self) -> Option<&[u8]> {
        self.is_edited.then_some(&self.base)
    }

    /// The writes that add these elements. Empty if the `HyperLogLog` exists and does not change.
    pub fn add(&self, elements: &[&[u8]]) -> Vec<PageWrite> {
        self.raise(elements.iter().map(|element| {
            let hash = murmur(element);
            let rank = (hash >> INDEX_BITS).trailing_zeros().min(64 - INDEX_BITS) + 1;
            let index = usize::try_from(hash % REGISTERS as u64).unwrap_or_default();
            (index, rank.to_le_bytes()[0])
        }))
    }

    /// The writes that add all elements of a union.
    pub fn add_union(&self, union: &Union) -> Vec<PageWrite> {
        self.raise(union.0.iter().copied().enumerate())
    }

    fn raise(&self, ranks: impl Iterator<Item = (usize, u8)>) -> Vec<PageWrite> {
        let (mut held, mut raised) = (BTreeMap::new(), BTreeMap::<usize, Vec<u8>>::new());
        for (index, rank) in ranks.filter(|(_, rank)| *rank > 0) {
            let (number, at) = (index / PAGE_LEN, index % PAGE_LEN);
            if held.entry(number).or_insert_with(|| self.page(number)).get(at) < Some(&rank) {
                let page = raised.entry(number).or_insert_with(|| vec![0; PAGE_LEN]);
                page.get_mut(at).into_iter().for_each(|it| *it = rank.max(*it));
            }
        }
        // An empty value would cover what the other side of a network partition has added.
        if raised.is_empty() && self.base.is_empty() && self.pages.is_none() {
            raised.insert(0, Vec::new());
        }
        let kind = ValueKind::Registers;
        raised
            .into_iter()
            .map(|(number, bytes)| PageWrite { kind, number, bytes, replaces: false })
            .collect()
    }

    fn page(&self, number: usize) -> Vec<u8> {
        let (mut page, first) = (vec![0; PAGE_LEN], number * PAGE_LEN);
        match format_of(&self.base) {
            Some((DENSE, body)) => {
                let groups = body.as_chunks::<3>().0.iter().skip(first / 4);
                for (four, &[a, b, c]) in page.as_chunks_mut().0.iter_mut().zip(groups) {
                    *four =
                        [a, a >> 6 | b << 2, b >> 4 | c << 4, c >> 2].map(|it| it & MAX_REGISTER);
                }
            }
            Some((_, body)) => {
                let place = |index: usize| index.saturating_sub(first).min(PAGE_LEN);
                let mut index = 0;
                for (rank, len) in runs(body) {
                    page.get_mut(place(index)..place(index + len)).unwrap_or_default().fill(rank);
                    index += len;
                }
            }
            None => {}
        }
        if let Some(pages) = &self.pages {
            pages.overlay(number, &mut page);
        }
        page
    }

    fn registers(&self) -> Vec<u8> {
        (0..REGISTERS / PAGE_LEN).map(|number| self.page(number)).collect::<Vec<_>>().concat()
    }

    /// Encodes the `HyperLogLog` in the string format of Redis.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let registers = self.registers();
        let dense = || {
            let groups = registers.as_chunks::<4>().0.iter();
            groups
                .flat_map(|&[a, b, c, d]| [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2])
                .collect()
        };
        let (format, body) = sparse(&registers).map_or_else(|| (DENSE, dense()), |it| (SPARSE, it));
        [&b"HYLL"[..], &[format], &[0; 10], &[0x80], &body].concat()
    }
}

impl Union {
    /// Adds all elements of a `HyperLogLog`.
    pub fn include(&mut self, sketch: &HyperLogLog<'_>) {
        combine(&mut self.0, &sketch.registers(), u8::max);
    }

    /// The estimated number of elements: algorithm 6 of Ertl, "New cardinality estimation algorithms for `HyperLogLog` sketches", 2017.
    #[expect(clippy::cast_possible_truncation, reason = "it is rounded, and saturates")]
    pub fn count(&self) -> i64 {
        let mut histogram = [0_u32; 256];
        for rank in &self.0 {
            if let Some(count) = histogram.get_mut(usize::from(*rank)) {
                *count += 1;
            }
        }
        let with_rank = |rank: usize| histogram.get(rank).map_or(0.0, |it| f64::from(*it));
        let all = f64::from(1_u32 << INDEX_BITS);
        if self.0.is_empty() || with_rank(0) >= all {
            return 0;
        }
        let full = all * tau(1.0 - with_rank(MAX_RANK) / all);
        let used = (1..MAX_RANK).rev().fold(full, |sum, rank| sum.midpoint(with_rank(rank)));
        (LOG2_E / 2.0 * all * all / (used + all * sigma(with_rank(0) / all))).round() as i64
    }
}

/// How many terms of the two series are summed. Further terms are below the precision of a double.
const TERMS: i32 = 64;

/// x + Σ x^(2^k) 2^(k-1), for k from 1.
fn sigma(x: f64) -> f64 {
    let powers = std::iter::successors(Some(x * x), |power| Some(power * power));
    powers.zip(0..TERMS).fold(x, |sum, (power, k)| sum + power * 2_f64.powi(k))
}

/// (1 - x - Σ (1 - x^(2^-k))² 2^-k) / 3, for k from 1.
fn tau(x: f64) -> f64 {
    let roots = std::iter::successors(Some(x.sqrt()), |root| Some(root.sqrt()));
    roots.zip(1..TERMS).fold(1.0 - x, |sum, (root, k)| sum - (1.0 - root).powi(2) / 2_f64.powi(k))
        / 3.0
}

/// Austin Appleby's `MurmurHash64A`, which is in the public domain, with the seed of Redis.
fn murmur(bytes: &[u8]) -> u64 {
    let times = |word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |word: u64| word ^ word >> 47;
    let (words, tail) = bytes.as_chunks();
    let words = words.iter().map(|word| times(fold(times(u64::from_le_bytes(*word)))));
    let tail = tail.iter().rev().map(|byte| u64::from(*byte)).reduce(|all, byte| all << 8 | byte);
    let start = 0xadc8_3b19 ^ times(bytes.len() as u64);
    fold(times(fold(words.chain(tail).fold(start, |hash, word| times(hash ^ word)))))
}

/// The format of a string, and what follows its header.
fn format_of(string: &[u8]) -> Option<(u8, &[u8])> {
    Some((*string.strip_prefix(b"HYLL")?.first()?, string.get(HEADER_BYTES..)?))
}

/// The runs of equal registers in the sparse format: their rank and their length. `00nnnnnn` and `01nnnnnn nnnnnnnn` are n + 1
/// zeros. `1rrrrrnn` is n + 1 times the rank r + 1.
fn runs(body: &[u8]) -> impl Iterator<Item = (u8, usize)> {
    let mut bytes = body.iter().copied();
    std::iter::from_fn(move || {
        let first = bytes.next()?;
        let (rank, more) = match first >> 6 {
            0 => (0, usize::from(first)),
            1 => (0, usize::from(first & 0x3f) << 8 | bytes.next().map_or(REGISTERS, usize::from)),
            _ => ((first >> 2 & 0x1f) + 1, usize::from(first & 3)),
        };
        Some((rank, more + 1))
    })
}

/// Encodes registers in the sparse format, the reverse of [`runs`]. `None` if Redis would use the dense format.
fn sparse(registers: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    for run in registers.chunk_by(u8::eq) {
        let rank = *run.first()?;
        for piece in run.chunks(if rank == 0 { REGISTERS } else { 4 }) {
            let [low, high, ..] = (piece.len() - 1).to_le_bytes();
            match rank {
                0 if piece.len() <= 64 => out.push(low),
                0 => out.extend([0x40 | high, low]),
                1..=32 => out.push(0x80 | (rank - 1) << 2 | low),
                _ => return None,
            }
        }
    }
    (HEADER_BYTES + out.len() <= MAX_SPARSE_BYTES).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Value;
    use crate::record::fixture::Side;
    use std::ops::Range;

    fn add(side: &mut Side, numbers: Range<u32>) {
        let elements: Vec<_> = numbers.map(|it| format!("user:{it}")).collect();
        let elements: Vec<_> = elements.iter().map(String::as_bytes).collect();
        let writes = HyperLogLog::of(&side.record, side.now).unwrap().add(&elements);
        side.write_pages(writes);
    }

    fn count(side: &Side) -> i64 {
        let mut union = Union::default();
        union.include(&HyperLogLog::of(&side.record, side.now).unwrap());
        union.count()
    }

    /// The numbers are the replies of redis-server to `PFCOUNT` and `STRLEN`.
    #[test]
    fn counts_and_lengths_match_redis_after_string_copy() {
        for (elements, expected, len) in
            [(0, 0, 18), (7, 7, 38), (1_000, 1_007, 1_910), (30_000, 29_778, 12_304)]
        {
            let mut side = Side::new();
            add(&mut side, 0..elements / 2);
            side.write(None, Some(Value::binary(&side.value().unwrap())));
            add(&mut side, elements / 2..elements);
            assert_eq!((count(&side), side.value().unwrap().len()), (expected, len));
        }
    }

    #[test]
    fn two_sides_merge_to_their_union() {
        for (shared, end) in [(0, 600), (0, 900), (300, 900)] {
            let (mut one, mut all) = (Side::new(), Side::new());
            if shared > 0 {
                add(&mut one, 0..shared);
            }
            let mut two = one.split();
            add(&mut one, shared..600);
            add(&mut two, 600..end);
            add(&mut all, 0..end);
            assert_eq!(one.merged(&two).value(), all.value());
        }
    }

    #[test]
    fn invalid_strings_are_rejected() {
        let empty = HyperLogLog::default().to_bytes();
        let error = |bytes: &[u8]| HyperLogLog::new(Some(bytes.into()), None).err();
        assert_eq!(error(&empty), None);
        for other in [&b""[..], &empty[..15], &empty[1..], &[&b"HYLL\0"[..], &empty[5..]].concat()]
        {
            assert_eq!(error(other), Some(InvalidSketch::OtherString));
        }
        for corrupted in [&empty[..16], &empty[..17], &[&empty[..], &[0x40]].concat()] {
            assert_eq!(error(corrupted), Some(InvalidSketch::Corrupted));
        }
    }
}
