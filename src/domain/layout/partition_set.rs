//! `PartitionSet`: a set of partitions, as a bitmap.

use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::{KeyHash, PARTITIONS, Partition};

type Runs = Vec<(u16, u16)>;

/// A set of partitions. It is saved, sent and displayed as its [runs](Self::runs).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "Runs", try_from = "Runs")]
pub struct PartitionSet(Box<[u64; PARTITIONS / 64]>);

impl PartitionSet {
    /// Every partition.
    pub fn all() -> Self {
        Self(Box::new([u64::MAX; _]))
    }

    /// Adds a partition.
    pub fn insert(&mut self, partition: Partition) {
        if let Some(word) = self.0.get_mut(partition.index() / 64) {
            *word |= 1 << (partition.index() % 64);
        }
    }

    /// Whether it has this partition.
    pub fn contains(&self, partition: Partition) -> bool {
        self.0.get(partition.index() / 64).is_some_and(|it| it >> (partition.index() % 64) & 1 == 1)
    }

    /// The partitions, in order.
    pub fn iter(&self) -> impl Iterator<Item = Partition> {
        (0_u32..).zip(self.0.iter()).filter(|(_, word)| **word != 0).flat_map(|(place, word)| {
            let rests =
                std::iter::successors(Some(*word), |it| Some(it & (it - 1)).filter(|it| *it != 0));
            rests.filter_map(move |rest| Partition::new(place * 64 + rest.trailing_zeros()))
        })
    }

    /// The number of partitions.
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether the set has no partitions.
    pub fn is_empty(&self) -> bool {
        *self.0 == [0; PARTITIONS / 64]
    }

    /// Whether all partitions of this set are in the other set.
    pub fn is_subset(&self, other: &Self) -> bool {
        self.0.iter().zip(other.0.iter()).all(|(ours, theirs)| ours & !theirs == 0)
    }

    /// Whether the two sets have no partition in common.
    pub fn is_disjoint(&self, other: &Self) -> bool {
        self.0.iter().zip(other.0.iter()).all(|(ours, theirs)| ours & theirs == 0)
    }

    /// The partitions in either set.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        self.combined(other, |a, b| a | b)
    }

    /// The partitions in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.combined(other, |a, b| a & b)
    }

    /// The partitions of this set that are not in the other set.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.combined(other, |a, b| a & !b)
    }

    fn combined(&self, other: &Self, combine: fn(u64, u64) -> u64) -> Self {
        let mut result = self.clone();
        result.0.iter_mut().zip(other.0.iter()).for_each(|(a, b)| *a = combine(*a, *b));
        result
    }

    /// The key hashes of the partitions, as sorted ranges. Adjacent partitions share a range.
    pub fn hashes(&self) -> impl Iterator<Item = RangeInclusive<KeyHash>> + use<> {
        self.runs().into_iter().map(|(a, b)| {
            KeyHash::within(Partition(a), 0)..=KeyHash::within(Partition(b), u64::MAX)
        })
    }

    /// The numbers of the first and the last partition of each run of neighbours, in order.
    pub fn runs(&self) -> Vec<(u16, u16)> {
        // An edge differs from the partition before it. So runs begin and end at edges, in turn.
        let (mut edges, mut carry) = (self.clone(), 0);
        for word in edges.0.iter_mut() {
            (*word, carry) = (*word ^ (*word << 1 | carry), *word >> 63);
        }
        let mut edges = edges.iter().map(|it| it.0).chain([1 << Partition::BITS]);
        std::iter::from_fn(|| Some((edges.next()?, edges.next()? - 1))).collect()
    }
}

impl Default for PartitionSet {
    fn default() -> Self {
        Self(Box::new([0; _]))
    }
}

impl FromIterator<Partition> for PartitionSet {
    fn from_iter<I: IntoIterator<Item = Partition>>(partitions: I) -> Self {
        let mut set = Self::default();
        for partition in partitions {
            set.insert(partition);
        }
        set
    }
}

impl From<PartitionSet> for Runs {
    fn from(set: PartitionSet) -> Self {
        set.runs()
    }
}

impl TryFrom<Runs> for PartitionSet {
    type Error = &'static str;

    fn try_from(runs: Runs) -> Result<Self, Self::Error> {
        let is_sorted = runs.iter().flat_map(|(first, last)| [first, last]).is_sorted();
        let numbers = is_sorted.then(|| runs.iter().flat_map(|(first, last)| *first..=*last));
        let set = numbers.and_then(|all| all.map(|it| Partition::new(it.into())).collect());
        set.ok_or("partitions are numbers below 4096, in order")
    }
}

impl fmt::Display for PartitionSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |(a, b): (u16, u16)| if a == b { a.to_string() } else { format!("{a}-{b}") };
        f.write_str(&self.runs().into_iter().map(text).collect::<Vec<_>>().join(","))
    }
}

impl fmt::Debug for PartitionSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{self}]")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(runs: &[(u16, u16)]) -> PartitionSet {
        runs.to_vec().try_into().unwrap()
    }

    #[test]
    fn adjacent_partitions_form_one_run() {
        let set = set(&[(0, 0), (60, 63), (64, 130), (4095, 4095)]);
        assert_eq!((set.len(), set.to_string().as_str()), (73, "0,60-130,4095"));
        assert_eq!(
            [59, 60, 130, 131].map(|it| set.contains(Partition(it))),
            [false, true, true, false]
        );
        assert_eq!(Runs::from(PartitionSet::all()), [(0, 4095)]);
    }

    #[test]
    fn sets_combine_and_compare() {
        let (low, high) = (set(&[(0, 99)]), set(&[(50, 199)]));
        assert_eq!(low.union(&high), set(&[(0, 199)]));
        assert_eq!(low.intersection(&high), set(&[(50, 99)]));
        let rest = low.difference(&high);
        assert_eq!(rest, set(&[(0, 49)]));
        assert!(rest.is_subset(&low) && !low.is_subset(&rest));
        assert!(rest.is_disjoint(&high) && !low.is_disjoint(&high));
        assert!(rest.difference(&low).is_empty() && !rest.is_empty());
    }

    #[test]
    fn runs_out_of_order_or_range_are_refused() {
        for runs in [vec![(0, 4096)], vec![(2, 1)], vec![(0, 9), (5, 20)]] {
            assert!(PartitionSet::try_from(runs).is_err());
        }
    }
}
