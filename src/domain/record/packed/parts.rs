//! `Parts`: the members and shares of a key, with or without a value.
//!
//! They are kept in five [trees](Tree), by [`Tier`]. Each is in exactly one. Readers only look at the live ones, so what was
//! removed costs them nothing. This module keeps the trees, the indexes and the digests in step. It decides nothing: `merge`
//! does.

use std::ops::{Index, IndexMut};

use xxhash_rust::xxh3::xxh3_64;

use crate::record::field_expiry::{expiry_entry_place, expiry_place};
use crate::types::sorted_set::index_name;
use crate::types::stream::names::pending_index_name;
use crate::{Entry, KeyHash, PARTITION_BUCKETS, ShareId, Timestamp, ValueKind};

use super::block::Name;
use super::cell::Cell;
use super::tree::{Times, Tree};

/// On average, one in this many members is a landmark.
const LANDMARK_EVERY: u64 = 8;

/// Where a part is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tier {
    /// The part is live and has a value.
    Live,
    /// The part still has its value, but belongs to an incarnation that is known to be over.
    Ended,
    /// The part is a tombstone.
    Removed,
    /// Its value was [freed](crate::Value::freed).
    Freed,
    /// Its value is [lost](crate::Value::lost), or it belongs to a field that has [expired](crate::record::field_expiry).
    Hidden,
}

impl Tier {
    pub(crate) const ALL: [Self; 5] =
        [Self::Live, Self::Ended, Self::Removed, Self::Freed, Self::Hidden];
}

/// A digest, or a change of it, for each bucket of a partition.
pub(crate) type Digests = [u64; PARTITION_BUCKETS];

#[derive(Clone, Default)]
pub(crate) struct Parts {
    tiers: [Tree; Tier::ALL.len()],
    /// The indexes of a large record. A packed record has none, and scans its few cells instead.
    pub(crate) indexes: Option<Box<Indexes>>,
}

#[derive(Clone, Default)]
pub(crate) struct Indexes {
    /// The live members that have a score, by [score and name](index_name).
    pub(crate) scores: Tree,
    /// Some members by their [cursor](landmark) and name. They stay as long as any tier has them.
    pub(crate) landmarks: Tree,
    /// The pending entries of a stream, by [group, consumer and id](pending_index_name).
    pub(crate) pending: Tree,
    /// The live fields that expire, by [time and name](expiry_place).
    pub(crate) expiries: Tree,
    /// The expiry entries of fields in all tiers, by [when they can be dropped](expiry_entry_place).
    pub(crate) expiry_entries: Tree,
    digests: Digests,
}

/// An owned copy of a part, with the tier that it is in.
pub(crate) struct Held {
    pub(crate) tier: Tier,
    pub(crate) name: Option<Vec<u8>>,
    pub(crate) share: Option<ShareId>,
    pub(crate) entry: Entry,
}

impl Held {
    pub(crate) fn cell(&self) -> Cell<'_> {
        Cell::of(&self.entry, self.share)
    }
}

/// The side effects of an edit of the parts: changed digests, and trees to free.
#[derive(Default)]
pub(crate) struct Ledger {
    /// How the digests of the buckets change.
    pub(crate) digests: Digests,
    /// Trees that are no longer needed. They may be large.
    pub(crate) garbage: Vec<Tree>,
}

impl Index<Tier> for Parts {
    type Output = Tree;

    #[expect(clippy::indexing_slicing, reason = "there is a tree for each tier")]
    fn index(&self, tier: Tier) -> &Tree {
        &self.tiers[tier as usize]
    }
}

impl IndexMut<Tier> for Parts {
    #[expect(clippy::indexing_slicing, reason = "there is a tree for each tier")]
    fn index_mut(&mut self, tier: Tier) -> &mut Tree {
        &mut self.tiers[tier as usize]
    }
}

impl Parts {
    pub(crate) fn is_empty(&self) -> bool {
        self.tiers.iter().all(Tree::is_empty)
    }

    pub(crate) fn has_shares(&self) -> bool {
        self.tiers.iter().any(|tree| tree.totals().shares > 0)
    }

    pub(crate) fn times(&self) -> Times {
        self.tiers.iter().fold(Times::NONE, |times, tree| times.and(tree.times()))
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        let indexes = self.indexes.iter().flat_map(|it| {
            [&it.scores, &it.landmarks, &it.pending, &it.expiries, &it.expiry_entries]
        });
        let trees: u64 =
            self.tiers.iter().chain(indexes).map(|tree| tree.totals().memory_bytes).sum();
        trees + (size_of::<Self>() + size_of::<Indexes>()) as u64
    }

    /// About how much memory the indexes take for members that are not live.
    pub(crate) fn dead_index_bytes(&self) -> u64 {
        let all: usize = self.tiers.iter().map(Tree::len).sum();
        let bytes = self.indexes.as_ref().map_or(0, |it| {
            it.landmarks.totals().memory_bytes + it.expiry_entries.totals().memory_bytes
        });
        let dead = (all - self[Tier::Live].len()) as u64;
        bytes.saturating_mul(dead).checked_div(all as u64).unwrap_or(0)
    }

    /// Finds the entry or a share of a member in any tier.
    pub(crate) fn find(&self, name: Name<'_>, share: Option<ShareId>) -> Option<(Tier, Cell<'_>)> {
        Tier::ALL.into_iter().find_map(|tier| Some((tier, self[tier].get(name)?.cell(share)?)))
    }

    /// Calls `visit` for every cell, in no particular order.
    pub(crate) fn visit(&self, mut visit: impl FnMut(Tier, Name<'_>, Cell<'_>)) {
        for tier in Tier::ALL {
            for item in self[tier].items(0..usize::MAX) {
                let (name, first, others) = item.first();
                std::iter::once(first)
                    .chain(others)
                    .for_each(|cell| visit(tier, name.as_deref(), cell));
            }
        }
    }

    /// Copies of the cells in a tier that match `is_wanted`. See [`Tree::search`].
    pub(crate) fn search(
        &mut self,
        tier: Tier,
        may_match: impl Fn(Times) -> bool,
        budget: &mut usize,
        is_wanted: impl Fn(&Cell<'_>) -> bool,
    ) -> Vec<Held> {
        let mut found = Vec::new();
        self[tier].search(&may_match, budget, &mut |name, cell| {
            let is_wanted = is_wanted(&cell);
            if is_wanted {
                let (name, share) = (name.map(<[u8]>::to_vec), cell.share);
                found.push(Held { tier, name, share, entry: cell.to_entry() });
            }
            is_wanted
        });
        found
    }

    /// Replaces the entry or a share of a member. `old` and `new` are the cells before and after, each with its tier.
    pub(crate) fn replace(
        &mut self,
        (key, name): (KeyHash, Name<'_>),
        old: Option<(Tier, &Cell<'_>)>,
        new: Option<(Tier, &Cell<'_>)>,
        ledger: &mut Ledger,
    ) {
        let Some(share) = new.or(old).map(|(_, cell)| cell.share) else { return };
        self.place(name, share, old.map(|(tier, _)| tier), new);
        let part = key.of_part(name, share);
        let change = old.iter().chain(&new).fold(0, |all, (_, cell)| all ^ cell.fingerprint(part));
        flip(&mut ledger.digests, part, change);
        let Some(indexes) = &mut self.indexes else { return };
        flip(&mut indexes.digests, part, change);
        let Some(name) = name else { return };
        let is_gone = || self.tiers.iter().all(|tree| tree.get(Some(name)).is_none());
        indexes.replace(name, old, new, is_gone);
    }

    /// Takes a cell out of one tier, and puts one into the same or another.
    #[inline]
    fn place(
        &mut self,
        name: Name<'_>,
        share: Option<ShareId>,
        from: Option<Tier>,
        to: Option<(Tier, &Cell<'_>)>,
    ) {
        let expiry = |parts: &Self| {
            let is_indexed =
                parts[Tier::Live].totals().expiry_entries > 0 && parts.indexes.is_some();
            if is_indexed { expiry_place(parts[Tier::Live].get(name)?) } else { None }
        };
        let before = expiry(self);
        if let Some(tier) = from.filter(|tier| Some(*tier) != to.map(|(tier, _)| tier)) {
            self[tier].set(name, share, None);
        }
        if let Some((tier, cell)) = to {
            self[tier].set(name, share, Some(cell));
        }
        let after = expiry(self);
        if let Some(indexes) = &mut self.indexes {
            reindex(&mut indexes.expiries, before.as_deref(), after.as_deref());
        }
    }

    /// Moves a cell to another tier. The digests stay the same.
    pub(crate) fn relocate(&mut self, held: &Held, to: Tier) {
        let (name, cell) = (held.name.as_deref(), held.cell());
        self.place(name, held.share, Some(held.tier), Some((to, &cell)));
        if let (Some(indexes), Some(name)) = (&mut self.indexes, name) {
            indexes.replace(name, Some((held.tier, &cell)), Some((to, &cell)), || false);
        }
    }

    /// Drops all parts, in O(1).
    pub(crate) fn clear(&mut self, key: KeyHash, ledger: &mut Ledger) {
        let digests =
            self.indexes.as_ref().map_or_else(|| self.count_digests(key), |it| it.digests);
        ledger.digests.iter_mut().zip(digests).for_each(|(all, one)| *all ^= one);
        let Self { tiers, indexes } = std::mem::take(self);
        let indexes = indexes
            .into_iter()
            .flat_map(|it| [it.scores, it.landmarks, it.pending, it.expiries, it.expiry_entries]);
        ledger
            .garbage
            .extend(tiers.into_iter().chain(indexes).filter(|it| it.as_block().is_none()));
    }

    /// The digests of all parts. Costs a hash of each.
    pub(crate) fn count_digests(&self, key: KeyHash) -> Digests {
        let mut digests = Digests::default();
        self.visit(|_, name, cell| {
            let part = key.of_part(name, cell.share);
            flip(&mut digests, part, cell.fingerprint(part));
        });
        digests
    }

    /// Builds the indexes, unless they exist.
    pub(crate) fn index(&mut self, key: KeyHash) {
        if self.indexes.is_some() {
            return;
        }
        let mut indexes = Indexes { digests: self.count_digests(key), ..Indexes::default() };
        self.visit(|tier, name, cell| {
            if let Some(name) = name {
                indexes.replace(name, None, Some((tier, &cell)), || false);
            }
        });
        for place in self[Tier::Live].items(0..usize::MAX).filter_map(expiry_place) {
            reindex(&mut indexes.expiries, None, Some(&place));
        }
        self.indexes = Some(Box::new(indexes));
    }

    /// Moves the live parts with an earlier effective time to [`Tier::Ended`]. If that is all of them, as it is when a key
    /// expires, they move together.
    pub(crate) fn end_before(&mut self, start: Timestamp, ledger: &mut Ledger) {
        let live = self[Tier::Live].times();
        if live.oldest >= start {
            return;
        }
        if live.newest >= start || self[Tier::Live].len() < self[Tier::Ended].len() {
            self.shift(Tier::Live, Tier::Ended, |it| it.oldest < start, |time| time < start);
            return;
        }
        let indexes = self.indexes.iter_mut().flat_map(|it| [&mut it.scores, &mut it.pending]);
        ledger.garbage.extend(indexes.map(std::mem::take));
        ledger.garbage.extend(self.indexes.as_mut().map(|it| std::mem::take(&mut it.expiries)));
        let live = std::mem::take(&mut self[Tier::Live]);
        let earlier = std::mem::replace(&mut self[Tier::Ended], live);
        for item in earlier.items(0..usize::MAX) {
            let name = item.name();
            item.cells()
                .for_each(|cell| self[Tier::Ended].set(name.as_deref(), cell.share, Some(&cell)));
        }
    }

    /// Moves parts between tiers, so that exactly those with a value and an effective time from `start` on are live.
    pub(crate) fn live_from(&mut self, start: Timestamp, ledger: &mut Ledger) {
        self.end_before(start, ledger);
        let revived =
            self.shift(Tier::Ended, Tier::Live, |it| it.newest >= start, |time| time >= start);
        for name in revived.into_iter().filter_map(|held| held.name) {
            self.reveal(&name, start);
        }
    }

    /// Moves the parts whose effective time satisfies `moves` to another tier, and returns them.
    fn shift(
        &mut self,
        from: Tier,
        to: Tier,
        may_match: impl Fn(Times) -> bool,
        moves: impl Fn(Timestamp) -> bool,
    ) -> Vec<Held> {
        let mut all = usize::MAX;
        let found = self.search(from, &may_match, &mut all, |cell| moves(cell.effective_time()));
        for held in &found {
            self.relocate(held, to);
        }
        if !found.is_empty() {
            self.narrow(from, may_match);
        }
        found
    }

    /// Recomputes the time bounds of those subtrees of a tier whose bounds `may_match`.
    pub(crate) fn narrow(&mut self, tier: Tier, may_match: impl Fn(Times) -> bool) {
        let mut all = usize::MAX;
        self.search(tier, may_match, &mut all, |_| false);
    }
}

impl Indexes {
    /// Updates the indexes for [`Parts::replace`]. `is_gone` says whether no tier has the name any more.
    fn replace(
        &mut self,
        name: &[u8],
        old: Option<(Tier, &Cell<'_>)>,
        new: Option<(Tier, &Cell<'_>)>,
        is_gone: impl FnOnce() -> bool,
    ) {
        let score = |(tier, cell): (Tier, &Cell<'_>)| {
            cell.score().filter(|_| tier == Tier::Live && cell.share.is_none())
        };
        let (old_score, new_score) = (old.and_then(score), new.and_then(score));
        for (score, cell) in [(old_score, None), (new_score, Some(&Cell::BLANK))] {
            if let Some(score) = score.filter(|_| old_score != new_score) {
                self.scores.set(Some(&index_name(score, name)), None, cell);
            }
        }
        let place = |(_, cell): (Tier, &Cell<'_>)| expiry_entry_place(name, cell);
        reindex(
            &mut self.expiry_entries,
            old.and_then(place).as_deref(),
            new.and_then(place).as_deref(),
        );
        for (part, blank) in [(old, None), (new, Some(&Cell::BLANK))] {
            if let Some((Tier::Live, cell)) = part
                && let Some(name) = pending_index_name(name, cell)
            {
                self.pending.set(Some(&name), None, blank);
            }
        }
        // Lists and streams are not scanned.
        let is_scanned = |(_, cell): (Tier, &Cell<'_>)| {
            cell.has_value() && cell.kind() != ValueKind::Element && !cell.kind().is_of_stream()
        };
        let comes = new.is_some_and(is_scanned) && !old.is_some_and(is_scanned);
        let may_go = new.is_none() && !self.landmarks.is_empty();
        if (comes || may_go)
            && let Some(cursor) = landmark(name)
            && (comes || is_gone())
        {
            let name = [&cursor.to_be_bytes(), name].concat();
            self.landmarks.set(Some(&name), None, comes.then_some(&Cell::BLANK));
        }
    }
}

/// Replaces a name in an index.
#[inline]
fn reindex(index: &mut Tree, old: Name<'_>, new: Name<'_>) {
    for (name, cell) in [(old, None), (new, Some(&Cell::BLANK))] {
        if name.is_some() && old != new {
            index.set(name, None, cell);
        }
    }
}

/// The cursor of a scan that continues at this member, if it is a landmark. It is not 0 and has at most 48 bits,
/// so that clients which handle numbers as floating point keep it exactly.
pub(crate) fn landmark(name: &[u8]) -> Option<u64> {
    let hash = xxh3_64(name);
    hash.is_multiple_of(LANDMARK_EVERY).then_some((hash >> 16).max(1))
}

pub(crate) fn flip(digests: &mut Digests, hash: KeyHash, by: u64) {
    if let Some(digest) = digests.get_mut(hash.bucket().index() % PARTITION_BUCKETS) {
        *digest ^= by;
    }
}
