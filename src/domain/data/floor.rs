//! Floors: one entry that removes many elements of a list or entries of a stream, so that a queue leaves no tombstones.
//!
//! A pushed element has the time of its push and the id of its node in its [position](super::list). A floor covers the positions
//! that one process has given out up to some time. Only that process writes the floor, and only raises it over elements that it
//! has seen removed. So elements from the other side of a network partition stay. This is a range tombstone, as in Cassandra
//! and `RocksDB`, with one range for each writer.
//!
//! A floor is a part of its key. It is named like a share of a counter, and is a removal in every other respect.

use std::ops::Range;

use crate::domain::{Content, KeyedEntry, ShareId, Timestamp, Version};

use super::block::Name;
use super::cell::{Cell, Unpacked};
use super::collection::Collection;
use super::list::{number_of, position};
use super::parts::{Held, Parts, Tier};

/// The elements that a process has pushed up to some time are removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Floor {
    /// The node, and since when its process has all elements that it has pushed.
    pub writer: ShareId,
    /// The time of the last push that is covered.
    pub through: Timestamp,
}

impl Floor {
    /// The floor that an entry states, if it is one.
    pub fn of(write: &KeyedEntry) -> Option<Self> {
        let Content::Floor(through) = write.entry.content else { return None };
        Some(Self { writer: write.key.share().filter(|_| write.key.member().is_none())?, through })
    }

    pub(super) fn of_cell(cell: &Cell<'_>) -> Option<Self> {
        Some(Self { writer: cell.share?, through: cell.until.filter(|_| cell.is_tombstone())? })
    }

    /// Whether it covers this position. It only removes entries there that are not newer than its own.
    pub fn includes(&self, position: &[u8]) -> bool {
        position.get(8..) == Some(&self.writer.node.as_u64().to_be_bytes())
            && (self.writer.begun..=self.through).contains(&pushed_at(position))
    }

    /// The floor after the elements at these positions, which are in order, have left a list. It rises to just below the oldest
    /// element that stays, or to `latest`, the latest timestamp of its node. `None` if it would cover none of them.
    ///
    /// Costs O(log n) and a step for each of them.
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
        // An element that was written below the floor again keeps it from rising.
        (raised.through >= self.through && removed.iter().any(|name| raised.includes(name)))
            .then_some(raised)
    }
}

impl Parts {
    /// The floors, each with its cell.
    pub(super) fn floors(&self) -> impl Iterator<Item = (Floor, Cell<'_>)> {
        let removed = Some(&self[Tier::Removed]).filter(|tree| tree.totals().shares > 0);
        let cells = removed.and_then(|tree| tree.get(None)).into_iter().flat_map(|it| it.cells());
        cells.filter_map(|cell| Some((Floor::of_cell(&cell)?, cell)))
    }

    /// The version of the newest floor that covers the position with this name. No floor covers shares.
    pub(super) fn floor_over(&self, name: Name<'_>, share: Option<ShareId>) -> Option<Version> {
        let name = name.filter(|name| name.len() == 16 && share.is_none())?;
        self.floors().filter(|(floor, _)| floor.includes(name)).map(|(_, cell)| cell.version).max()
    }

    /// Copies of the entries that a floor covers if it is written at this time.
    pub(super) fn covered_by(&self, floor: Floor, written: Timestamp) -> Vec<Held> {
        let held = self.floors().find(|(held, _)| held.writer == floor.writer);
        let (reached, since) =
            held.map(|(it, cell)| (it.through, cell.version.timestamp)).unwrap_or_default();
        // The floor that is held has left only newer entries in its range. So positions of other writers are not read again.
        let below = (floor.writer.begun, reached.min(floor.through), since);
        let above = (floor.writer.begun.max(reached.plus_nanos(1)), floor.through, Timestamp::ZERO);
        let mut covered = Vec::new();
        for (from, through, newer_than) in [below, above] {
            for tier in Tier::ALL.into_iter().filter(|_| from <= through) {
                for side in sides(from, through) {
                    self[tier].visit_newer(&side, newer_than, &mut |name, cell| {
                        let is_covered = cell.share.is_none()
                            && cell.version.timestamp <= written
                            && floor.includes(name);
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

/// When the element at this position was pushed, if it was.
fn pushed_at(position: &[u8]) -> Timestamp {
    Timestamp::from_nanos(number_of(position).unsigned_abs())
}

/// The positions of the pushes between two times, at the left end and at the right end.
fn sides(from: Timestamp, through: Timestamp) -> [Range<[u8; 8]>; 2] {
    let number = |time: Timestamp| time.as_nanos().min(u64::MAX / 2 - 1).cast_signed();
    let (from, through) = (number(from).max(1), number(through));
    [position(-through)..position(1 - from), position(from)..position(through + 1)]
}
