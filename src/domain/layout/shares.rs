//! `Share`: how many partitions a node should hold, by its weight and its zone.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::PARTITIONS;

use super::LayoutNode;

/// One whole partition as a share. Shares are fixed-point numbers, so that all machines compute the same.
const ONE: u128 = 1 << 24;
const ALL: u128 = ONE * PARTITIONS as u128;

/// A number of partitions, with a fraction.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Share(u128);

impl Share {
    /// `partitions / parts`.
    pub(crate) const fn ratio(partitions: usize, parts: usize) -> Self {
        Self((partitions as u128 * ONE).div_ceil(parts as u128))
    }

    pub(crate) const fn plus(self, other: Self) -> Self {
        Self(self.0 + other.0)
    }

    pub(crate) fn floor(self) -> usize {
        usize::try_from(self.0 / ONE).unwrap_or(usize::MAX)
    }

    pub(crate) fn ceil(self) -> usize {
        Self(self.0 + ONE - 1).floor()
    }
}

/// How many copies of a partition one zone may hold: as few as possible. `None` if there are fewer nodes than copies.
///
/// The nodes must be sorted by zone.
pub(crate) fn zone_limit(nodes: &[&LayoutNode], copies: usize) -> Option<usize> {
    let zones = || nodes.chunk_by(|a, b| a.zone == b.zone);
    (1..=nodes.len()).find(|limit| zones().map(|it| it.len().min(*limit)).sum::<usize>() >= copies)
}

/// The share of each node. What a node or a zone cannot hold goes to the others.
pub(crate) fn shares(nodes: &[&LayoutNode], copies: usize, zone_limit: usize) -> Vec<Share> {
    let largest = nodes.iter().map(|it| it.weight).fold(1, u64::max);
    let weight =
        |node: &LayoutNode| u128::from(if node.weight == 0 { largest } else { node.weight });
    let mut shares = BTreeMap::new();
    // Returns the sum of each zone. The heaviest nodes come first, since they are full first.
    let mut divide = |mut rest: u128, among: &[(usize, &LayoutNode)]| {
        let mut weights: u128 = among.iter().map(|(_, node)| weight(node)).sum();
        let mut zones = BTreeMap::<String, u128>::new();
        for (place, node) in among {
            let share = (rest * weight(node)).div_ceil(weights).min(ALL);
            (rest, weights) = (rest - share, weights - weight(node));
            shares.insert(*place, Share(share));
            *zones.entry(node.zone.clone()).or_default() += share;
        }
        zones
    };
    let mut open: Vec<_> = nodes.iter().copied().enumerate().collect();
    open.sort_by_key(|(_, node)| Reverse(weight(node)));
    let (mut rest, most) = (ALL * copies as u128, ALL * zone_limit as u128);
    while let Some((full, _)) = divide(rest, &open).into_iter().find(|(_, sum)| *sum > most) {
        divide(most, &open.extract_if(.., |(_, node)| node.zone == full).collect::<Vec<_>>());
        rest -= most;
    }
    shares.into_values().collect()
}
