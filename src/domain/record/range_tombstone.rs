//! Range tombstones: one entry that removes many elements of a list or a stream, so that a queue does not leave a
//! tombstone for each.
//!
//! A pushed element has the time of its push and the id of its node in its [position](crate::types::list). A range
//! tombstone covers the positions that one process has given out up to some time. Only that process writes it, and
//! only extends it over elements that it has seen removed. So elements from the other side of a network partition
//! stay. Cassandra and `RocksDB` have range tombstones too. Here, each writer has one range.
//!
//! A range tombstone is a part of its key. It is named like a share of a counter, and is otherwise a normal
//! removal.

use std::ops::Range;

use crate::types::list::{number_of, position};
use crate::{Collection, Content, KeyedEntry, ShareId, Timestamp, Version};

use super::packed::block::Name;
use super::packed::cell::{Cell, Unpacked};
use super::packed::parts::{Held, Parts, Tier};

/// A range tombstone: removes the elements that one process has pushed up to some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RangeTombstone {
    /// The node, and since when its process has all elements that it has pushed.
    pub writer: ShareId,
    /// The time of the last push that is covered.
    pub through: Timestamp,
}

impl RangeTombstone {
    /// The range tombstone in an entry, if the entry is one.
    pub fn of(write: &KeyedEntry) -> Option<Self> {
        let Content::RangeTombstone(through) = write.entry.content else { return None };
        Some(Self { writer: write.key.share().filter(|_| write.key.member().is_none())?, through })
    }

    pub(crate) fn of_cell(cell: &Cell<'_>) -> Option<Self> {
        Some(Self { writer: cell.share?, through: cell.until.filter(|_| cell.is_tombstone())? })
    }

    /// Whether it covers this position. It only removes entries there that are not newer than its own.
    pub fn includes(&self, position: &[u8]) -> bool {
        position.get(8..) == Some(&self.writer.node.as_u64().to_be_bytes())
            && (self.writer.begun..=self.through).contains(&pushed_at(position))
    }

    /// Extends the range tombstone after the elements at these sorted positions were removed from a list. It then ends
    /// just below the oldest element that stays, or at `latest`, the latest timestamp of its node. `None` if it would
    /// cover none of the removed elements.
    ///
    /// Costs O(log n) and a step for each removed element.
    pub fn raised(
        self,
        list: &Collection,
        removed: &[Unpacked<'_>],
        latest: Timestamp,
    ) -> Option<Self> {
        let [left, right] = sides(self.writer.begun, Timestamp::from_nanos(u64::MAX));
        let stays = |name: &Unpacked<'_>| removed.binary_search(name).is_err();
        let on_left = list.range(0..list.rank(&left.end)).rev().map(|it| it.name()).find(stays);
        let on_right = list.range(list.rank(&right.start)..usize::MAX).map(|it| it.name());
        let oldest = on_right.filter(stays).take(1).chain(on_left).map(|it| pushed_at(&it)).min();
        let below = |oldest: Timestamp| Timestamp::from_nanos(oldest.as_nanos().saturating_sub(1));
        let raised = Self { through: oldest.map_or(latest.max(self.through), below), ..self };
        // An element that was written below the range tombstone again keeps it from rising.
        (raised.through >= self.through && removed.iter().any(|name| raised.includes(name)))
            .then_some(raised)
    }
}

impl Parts {
    /// The range tombstones, each with its cell.
    pub(crate) fn range_tombstones(&self) -> impl Iterator<Item = (RangeTombstone, Cell<'_>)> {
        let removed = Some(&self[Tier::Removed]).filter(|tree| tree.totals().shares > 0);
        let cells = removed.and_then(|tree| tree.get(None)).into_iter().flat_map(|it| it.cells());
        cells.filter_map(|cell| Some((RangeTombstone::of_cell(&cell)?, cell)))
    }

    /// The version of the newest range tombstone that covers the position with this name. No range tombstone covers shares.
    pub(crate) fn range_tombstone_over(
        &self,
        name: Name<'_>,
        share: Option<ShareId>,
    ) -> Option<Version> {
        let name = name.filter(|name| name.len() == 16 && share.is_none())?;
        self.range_tombstones()
            .filter(|(range_tombstone, _)| range_tombstone.includes(name))
            .map(|(_, cell)| cell.version)
            .max()
    }

    /// Copies of the entries that a range tombstone covers if it is written at this time.
    pub(crate) fn covered_by(
        &self,
        range_tombstone: RangeTombstone,
        written: Timestamp,
    ) -> Vec<Held> {
        let held = self.range_tombstones().find(|(held, _)| held.writer == range_tombstone.writer);
        let (reached, since) =
            held.map(|(it, cell)| (it.through, cell.version.timestamp)).unwrap_or_default();
        // The range tombstone that is held has left only newer entries in its range. So positions of other writers are not read again.
        let below = (range_tombstone.writer.begun, reached.min(range_tombstone.through), since);
        let above = (
            range_tombstone.writer.begun.max(reached.plus_nanos(1)),
            range_tombstone.through,
            Timestamp::ZERO,
        );
        let mut covered = Vec::new();
        for (from, through, newer_than) in [below, above] {
            for tier in Tier::ALL.into_iter().filter(|_| from <= through) {
                for side in sides(from, through) {
                    self[tier].visit_newer(&side, newer_than, &mut |name, cell| {
                        let is_covered = cell.share.is_none()
                            && cell.version.timestamp <= written
                            && range_tombstone.includes(name);
                        if is_covered {
                            let (name, entry) = (Some(name.to_vec()), cell.to_entry());
                            covered.push(Held { tier, name, share: None, entry });
                        }
                    });
                }
            }
        }
        covered
    }
}

/// When the element at this position was pushed. Only meaningful for a pushed element.
fn pushed_at(position: &[u8]) -> Timestamp {
    Timestamp::from_nanos(number_of(position).unsigned_abs())
}

/// The positions of the pushes between two times, at the left end and at the right end.
fn sides(from: Timestamp, through: Timestamp) -> [Range<[u8; 8]>; 2] {
    let number = |time: Timestamp| time.as_nanos().min(u64::MAX / 2 - 1).cast_signed();
    let (from, through) = (number(from).max(1), number(through));
    [position(-through)..position(1 - from), position(from)..position(through + 1)]
}
