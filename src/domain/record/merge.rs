//! The rules that change a [`Record`]: how entries merge, and what is freed and forgotten.
//!
//! A key has at least two registers. Its *own* entry is its value, or the removal of it. Its *expiry* says when it expires (see
//! `expiry`). The other registers are its *parts* (see [`Key`]): members, and shares of counters. Two rules decide what stays:
//!
//! 1. The larger [entry](Entry) of a register replaces the smaller one.
//! 2. An own entry *covers* the expiry and all parts whose effective time is not later. So a write or a removal of the key
//!    replaces everything that the key held. The entry of a member covers the shares of that member in the same way.
//!    So does a [range tombstone](RangeTombstone) for the elements in its range, and the database tombstone of a database for all entries in it.
//!
//! This is commutative, associative and idempotent. Stores, transactions and quorum reads all merge through this file.

use std::cmp::Ordering;

use crate::{
    Entry, Incarnation, Key, KeyHash, KeyState, KeyedEntry, LATE_NS, PARTITION_BUCKETS, Part,
    RangeTombstone, Record, ShareId, StoreStats, Timestamp, Version,
};

use super::packed::block::{Item, Name};
use super::packed::cell::Cell;
use super::packed::parts::{Held, Ledger, Parts, Tier, flip};
use super::packed::tree::Times;
use super::record::State;

/// How many parts are freed or forgotten in one step. That takes about a millisecond.
const STEP: usize = if cfg!(test) { 100 } else { 500 };

/// How many expiring fields are handled in one step. Each has several parts and index keys.
const FIELD_STEP: usize = STEP / 4;

const NEVER: Timestamp = Timestamp::from_nanos(u64::MAX);

/// The result of a merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merged {
    /// The entry was stored.
    Applied {
        /// The version that its register had before.
        replaced: Option<Version>,
        /// The incarnation of the key before the merge.
        incarnation_before: Incarnation,
    },
    /// The same entry was already held.
    Unchanged,
    /// A larger entry is held and stays.
    Superseded {
        /// The version of the held entry.
        by: Version,
    },
}

/// A local change to the record of a key, other than merging an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyChange {
    /// If the key has expired by now, it no longer counts. Nothing changes for readers or for the digest.
    End {
        /// The current time.
        now: Timestamp,
    },
    /// If the key expired at this time or before, its values are [freed](crate::Value::freed). The digest stays the same.
    /// This takes one step: repeat it until it changes nothing.
    Free {
        /// The latest expiry for which values are freed.
        through: Timestamp,
    },
    /// Marks values as [lost](crate::Value::lost) if they were freed although they are live at this time.
    Lose {
        /// The time at which the values must still be live.
        after: Timestamp,
    },
    /// The entry with exactly this version is removed, even if it is live.
    Expunge(Version),
    /// The entry with exactly this version gets an earlier timestamp. Its expiry moves by the same amount.
    Restamp(Version, Timestamp),
}

/// The result of one call of [`Editor::forget`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ForgetStep {
    /// How many entries were dropped.
    pub dropped: u64,
    /// Whether the record has no more garbage to drop.
    pub is_done: bool,
}

/// How an [edit](Record::edit) changes the totals and digests that the store keeps for all records.
#[derive(Default)]
pub struct Effect {
    pub(crate) ledger: Ledger,
    /// The statistics of the record before the edit.
    pub before: StoreStats,
    /// The statistics of the record after the edit.
    pub after: StoreStats,
    /// The change in the number of keys with an expiry: 1, -1 or 0.
    pub expiring_keys: i64,
    /// When the record has to be [ended](KeyChange::End) or [freed](KeyChange::Free), if that is earlier than before.
    pub due: Option<Timestamp>,
}

impl Effect {
    /// How the digests of the buckets of the key's partition change, by XOR.
    pub const fn digests(&self) -> &[u64; PARTITION_BUCKETS] {
        &self.ledger.digests
    }

    /// Adds the effect of the next edit of the same record.
    pub fn extend(&mut self, next: Self) {
        self.ledger.digests.iter_mut().zip(next.ledger.digests).for_each(|(all, one)| *all ^= one);
        self.ledger.garbage.extend(next.ledger.garbage);
        self.after = next.after;
        self.expiring_keys += next.expiring_keys;
        self.due = self.due.into_iter().chain(next.due).min();
    }

    /// The memory of the members that the edit dropped in bulk. Dropping this value frees it, which can take time.
    pub fn garbage_bytes(&self) -> u64 {
        self.ledger.garbage.iter().map(|tree| tree.totals().memory_bytes).sum()
    }
}

/// Changes a record.
pub struct Editor<'a> {
    pub(crate) key: KeyHash,
    pub(crate) state: &'a mut State,
    pub(crate) ledger: &'a mut Ledger,
    pub(crate) is_changed: bool,
    /// The latest timestamp of a value that was merged in.
    pub(crate) written: Option<Timestamp>,
}

/// Why an arriving entry does not replace the held one (rule 1). `None` if it does replace it.
fn refusal(held: Option<&Entry>, arriving: &Entry) -> Option<Merged> {
    let held = held?;
    match held.cmp(arriving) {
        Ordering::Less => None,
        Ordering::Equal => Some(Merged::Unchanged),
        Ordering::Greater => Some(Merged::Superseded { by: held.version }),
    }
}

/// Whether an entry with the version `covering` covers a part with this effective time (rule 2).
fn covers(covering: Version, effective: Timestamp) -> bool {
    effective <= covering.timestamp
}

impl Editor<'_> {
    /// Merges an entry of this key in.
    ///
    /// If a value was freed before its key was extended, it is lost now. Some node has it, since the extension was made there. It
    /// sends the value next, or when the two compare their data.
    pub fn merge(&mut self, write: &KeyedEntry) -> Merged {
        let KeyedEntry { key, entry } = write;
        let statement = self.state.expiry.as_ref().or(self.state.own.as_ref());
        let is_replaced = |held: &Entry| held.until().is_some() && held.version < entry.version;
        let extends = !key.is_part()
            && (entry.part() == Part::Expiry
                || statement.is_some_and(is_replaced) && !entry.is_freed());
        let merged = self.join(key, entry);
        let is_applied = matches!(merged, Merged::Applied { .. });
        if is_applied && !entry.is_tombstone() {
            self.written = self.written.max(Some(entry.version.timestamp));
        }
        if extends && is_applied {
            // Without a clock, only an earlier incarnation is known to be over.
            self.lose(Timestamp::ZERO);
        }
        merged
    }

    /// Merges an entry from the log of this node. `gc_watermark` is the latest one that was logged before it.
    ///
    /// A log still has what the node has [dropped](Self::forget). An expiry entry from a node that was away must not
    /// bring that back.
    pub fn replay(&mut self, write: &KeyedEntry, gc_watermark: Timestamp) -> Merged {
        let is_expiry = !write.key.is_part() && write.entry.part() == Part::Expiry;
        if is_expiry
            && refusal(self.state.expiry.as_ref(), &write.entry).is_none()
            && self.forgettable(gc_watermark).end > Timestamp::ZERO
        {
            while !self.forget(gc_watermark).is_done {}
        }
        if write.key.share() == Some(ShareId::EXPIRY)
            && let (Some(parts), Some(name)) = (&self.state.parts, write.key.member())
            && parts
                .find(Some(name), write.key.share())
                .is_some_and(|(_, held)| held.version < write.entry.version)
        {
            self.forget_field(name, gc_watermark);
        }
        self.merge(write)
    }

    /// Merges an entry by the two rules at the top of this file.
    fn join(&mut self, key: &Key, entry: &Entry) -> Merged {
        let incarnation_before = self.state.incarnation();
        let replaced = match entry.part() {
            _ if key.is_part() => self.join_part(key, entry, incarnation_before),
            Part::Own => self.join_own(entry),
            Part::Expiry => self.join_expiry(entry),
        };
        replaced.map_or_else(
            |refusal| refusal,
            |replaced| Merged::Applied { replaced, incarnation_before },
        )
    }

    fn join_own(&mut self, entry: &Entry) -> Result<Option<Version>, Merged> {
        refusal(self.state.own.as_ref(), entry).map_or(Ok(()), Err)?;
        let replaced = self.set_head(Part::Own, Some(entry.clone()));
        if self.state.expiry.as_ref().is_some_and(|it| covers(entry.version, it.version.timestamp))
        {
            self.set_head(Part::Expiry, None);
        }
        self.cover_parts(entry.version);
        self.restate();
        Ok(replaced)
    }

    fn join_expiry(&mut self, entry: &Entry) -> Result<Option<Version>, Merged> {
        refusal(self.state.expiry.as_ref(), entry).map_or(Ok(()), Err)?;
        let own = self.state.own.as_ref().map(|own| own.version);
        if let Some(by) = own.filter(|own| covers(*own, entry.version.timestamp)) {
            return Err(Merged::Superseded { by });
        }
        let replaced = self.set_head(Part::Expiry, Some(entry.clone()));
        self.restate();
        Ok(replaced)
    }

    fn join_part(
        &mut self,
        key: &Key,
        entry: &Entry,
        incarnation: Incarnation,
    ) -> Result<Option<Version>, Merged> {
        let (name, cell) = (key.member(), Cell::of(entry, key.share()));
        let (mut held, mut covered) = (None, Vec::new());
        let mut covering = self.state.own.as_ref().map(|own| own.version);
        if let Some(parts) = &self.state.parts {
            covering = covering.max(parts.range_tombstone_over(name, cell.share));
            for tier in Tier::ALL {
                for other in parts[tier].get(name).iter().flat_map(Item::cells) {
                    if other.share == cell.share {
                        held = Some((tier, other.to_entry()));
                    } else if other.share.is_none() {
                        covering = covering.max(Some(other.version));
                    } else if cell.share.is_none() && covers(cell.version, other.effective_time()) {
                        covered.push((tier, other.share, other.to_entry()));
                    }
                }
                // What is held is not covered, and only covers shares. Earlier incarnations may have many.
                if held.is_some() && (cell.share.is_some() || !parts.has_shares()) {
                    break;
                }
            }
        }
        refusal(held.as_ref().map(|(_, entry)| entry), entry).map_or(Ok(()), Err)?;
        if let Some(by) = covering.filter(|by| covers(*by, cell.effective_time())) {
            return Err(Merged::Superseded { by });
        }
        if let Some(range_tombstone) = RangeTombstone::of_cell(&cell).filter(|_| name.is_none()) {
            for held in self.parts().covered_by(range_tombstone, cell.version.timestamp) {
                self.set_held(&held, None);
            }
        }
        for (tier, share, entry) in &covered {
            self.set_part(name, Some((*tier, &Cell::of(entry, *share))), None);
        }
        let old = held.as_ref().map(|(tier, entry)| (*tier, Cell::of(entry, cell.share)));
        let newest = self.parts()[Tier::Live].times().newest.max(cell.effective_time());
        let start = self.known_start(incarnation, newest);
        let tier = match () {
            () if cell.is_tombstone() => Tier::Removed,
            () if cell.is_lost() => Tier::Hidden,
            () if cell.is_freed() => Tier::Freed,
            () if cell.effective_time() < start => Tier::Ended,
            () => Tier::Live,
        };
        match &old {
            // Remove the old entry first, since the parts of the previous incarnation move next.
            Some((from, old)) if self.parts()[Tier::Live].times().oldest < start => {
                self.set_part(name, Some((*from, old)), None);
                self.end_before(start);
                self.set_part(name, None, Some((tier, &cell)));
            }
            old => {
                self.end_before(start);
                self.set_part(
                    name,
                    old.as_ref().map(|(from, old)| (*from, old)),
                    Some((tier, &cell)),
                );
            }
        }
        if let Some(name) = name {
            self.parts().reveal(name, start);
        }
        Ok(old.map(|(_, old)| old.version))
    }

    /// Drops all that a database tombstone with this version covers.
    pub fn flush(&mut self, mark: Version) {
        for part in [Part::Own, Part::Expiry] {
            if self.state.head(part).as_ref().is_some_and(|it| covers(mark, it.version.timestamp)) {
                self.set_head(part, None);
            }
        }
        self.cover_parts(mark);
        self.restate();
        // Newer parts may have been freed because of an expiry that is covered now.
        self.lose(Timestamp::ZERO);
    }

    /// Drops the parts that an own entry covers. The cost depends only on those that stay, which are rarely any.
    fn cover_parts(&mut self, own: Version) {
        let Some(parts) = self.state.parts.as_mut().filter(|it| covers(own, it.times().oldest))
        else {
            return;
        };
        let (mut left, mut all) = (Vec::new(), usize::MAX);
        for tier in Tier::ALL {
            let may_stay = |times: Times| !covers(own, times.newest);
            left.extend(
                parts.search(tier, may_stay, &mut all, |cell| !covers(own, cell.effective_time())),
            );
        }
        parts.clear(self.key, self.ledger);
        for held in left {
            self.set_part(held.name.as_deref(), None, Some((held.tier, &held.cell())));
        }
    }

    /// Changes the record. `key` is the key itself, or the part that the change is about. Returns whether there was anything to
    /// change.
    pub fn change(&mut self, key: &Key, change: &KeyChange) -> bool {
        match *change {
            KeyChange::End { now } => self.end(now),
            KeyChange::Free { through } => self.free(through),
            KeyChange::Lose { after } => {
                // The clock may have been ahead.
                if self.state.has_expired && self.state.incarnation().until > Some(after) {
                    self.restate();
                }
                self.lose(after)
            }
            KeyChange::Expunge(version) => {
                let is_taken = self.expunge(key, version).is_some();
                // The removed entry may have expired the key, while the key is still live on the other nodes.
                if is_taken && !key.is_part() {
                    self.lose(Timestamp::ZERO);
                }
                is_taken
            }
            KeyChange::Restamp(version, timestamp) => {
                let wrong = self.expunge(key, version);
                wrong.map(|wrong| self.join(key, &wrong.restamped(timestamp))).is_some()
            }
        }
    }

    fn end(&mut self, now: Timestamp) -> bool {
        let incarnation = self.state.incarnation();
        if incarnation.until.is_none_or(|until| now < until) {
            return false;
        }
        self.is_changed = true;
        self.end_before(incarnation.start(now));
        !std::mem::replace(&mut self.state.has_expired, true)
    }

    /// Hides the fields that have expired by `now`. Nothing changes for readers or for the digest. Does one bounded
    /// step, and returns the names of the fields that it has hidden.
    pub fn end_fields(&mut self, now: Timestamp) -> Vec<Vec<u8>> {
        let expiries = self.state.parts.as_ref().and_then(|parts| parts.expiries());
        let names: Vec<_> =
            expiries.map(|it| it.names(now).take(FIELD_STEP).collect()).unwrap_or_default();
        for name in &names {
            self.parts().hide(name);
            self.is_changed = true;
        }
        names
    }

    /// Restores the fields that were hidden while the clock was ahead, and are live at `now`.
    pub fn restore_fields(&mut self, now: Timestamp) {
        for name in self.state.parts.as_ref().map(|it| it.hidden_early(now)).unwrap_or_default() {
            self.reveal(&name);
        }
    }

    fn reveal(&mut self, name: &[u8]) {
        let newest = self.parts()[Tier::Live].times().newest;
        let start = self.known_start(self.state.incarnation(), newest);
        self.parts().reveal(name, start);
        self.is_changed = true;
    }

    /// Drops the expiry entry of a field and what it has ended, if the GC watermark allows. Returns how many entries
    /// were dropped.
    fn forget_field(&mut self, name: &[u8], gc_watermark: Timestamp) -> u64 {
        let found = self.parts().forgettable_of(name, gc_watermark);
        for held in &found {
            self.set_held(held, None);
        }
        found.len() as u64
    }

    fn free(&mut self, through: Timestamp) -> bool {
        self.end(through);
        let incarnation = self.state.incarnation();
        let is_over = |own: &&Entry| {
            !own.is_freed() && !incarnation.includes_own(own.version.timestamp, || through)
        };
        let own = self.state.own.as_ref().filter(is_over);
        let freed = own.and_then(|own| Some(Entry::live(own.version, own.value()?.freed())));
        let is_own_freed =
            freed.is_some_and(|freed| self.set_head(Part::Own, Some(freed)).is_some());
        let (start, mut budget) = (incarnation.start(through), STEP);
        let is_over = |cell: &Cell<'_>| cell.effective_time() < start;
        for held in self.search(Tier::Ended, |times| times.oldest < start, &mut budget, is_over) {
            let freed =
                held.entry.value().map(|value| Entry::live(held.entry.version, value.freed()));
            self.set_held(&held, freed.as_ref().map(|freed| (Tier::Freed, freed)));
        }
        is_own_freed || budget < STEP
    }

    fn lose(&mut self, after: Timestamp) -> bool {
        let incarnation = self.state.incarnation();
        let lost = |entry: &Entry| Some(Entry::live(entry.version, entry.value()?.lost()));
        let is_lost = |own: &&Entry| {
            let is_freed = own.value().is_some_and(|value| value.is_freed() && !value.is_lost());
            is_freed && incarnation.includes_own(own.version.timestamp, || after)
        };
        let own = self.state.own.as_ref().filter(is_lost).and_then(lost);
        let is_own_lost = own.is_some_and(|own| self.set_head(Part::Own, Some(own)).is_some());
        let (start, mut all) = (incarnation.start(after), usize::MAX);
        let is_alive = |cell: &Cell<'_>| cell.effective_time() >= start;
        let found = self.search(Tier::Freed, |times| times.newest >= start, &mut all, is_alive);
        for held in &found {
            self.set_held(held, lost(&held.entry).as_ref().map(|lost| (Tier::Hidden, lost)));
        }
        is_own_lost || !found.is_empty()
    }

    /// Removes and returns the entry with this version.
    fn expunge(&mut self, key: &Key, version: Version) -> Option<Entry> {
        if !key.is_part() {
            let mut taken = None;
            for part in [Part::Own, Part::Expiry] {
                if let Some(entry) = self.state.head(part).take_if(|it| it.version == version) {
                    *self.state.head(part) = Some(entry.clone());
                    self.set_head(part, None);
                    self.restate();
                    taken = Some(entry);
                }
            }
            return taken;
        }
        let found = self.state.parts.as_ref()?.find(key.member(), key.share());
        let (tier, entry) = found
            .filter(|(_, it)| it.version == version)
            .map(|(tier, it)| (tier, it.to_entry()))?;
        self.set_part(key.member(), Some((tier, &Cell::of(&entry, key.share()))), None);
        if let Some(name) = key.member() {
            self.reveal(name);
        }
        // It may be from a clock that was ahead.
        if self.parts()[tier].times().newest == version.timestamp {
            self.parts().narrow(tier, |times| times.newest >= version.timestamp);
        }
        Some(entry)
    }

    /// Drops the garbage up to a GC watermark (see [`Evidence`](crate::Evidence)): tombstones, expired
    /// entries, and an expiry entry that has no effect. This depends only on the entries, so all nodes drop the same.
    ///
    /// Does one bounded step.
    pub fn forget(&mut self, gc_watermark: Timestamp) -> ForgetStep {
        let forgettable = self.forgettable(gc_watermark);
        let (mut dropped, mut budget) = (0, STEP);
        let fields =
            self.state.parts.as_ref().map(|it| it.forgettable_fields(gc_watermark, FIELD_STEP));
        for name in fields.unwrap_or_default() {
            dropped += self.forget_field(&name, gc_watermark);
            budget -= STEP / FIELD_STEP;
        }
        for tier in Tier::ALL {
            let may_match = |times: Times| forgettable.may_include(tier, times);
            let goes = |cell: &Cell<'_>| forgettable.includes_part(cell);
            for held in self.search(tier, may_match, &mut budget, goes) {
                self.set_held(&held, None);
                dropped += 1;
            }
        }
        // Until all parts are gone, the entries of the key say that they are dead.
        if budget == 0 {
            return ForgetStep { dropped, is_done: false };
        }
        if dropped > 0 {
            for tier in Tier::ALL {
                self.parts().narrow(tier, |times| forgettable.may_include(tier, times));
            }
        }
        let own = self.state.own.as_ref().map(|own| Cell::of(own, None));
        let (own_goes, expiry_goes) = forgettable.includes_head(own.as_ref());
        for (part, goes) in [(Part::Own, own_goes), (Part::Expiry, expiry_goes)] {
            if goes {
                self.set_head(part, None);
                self.restate();
                dropped += 1;
            }
        }
        ForgetStep { dropped, is_done: true }
    }

    fn forgettable(&self, gc_watermark: Timestamp) -> Forgettable {
        Forgettable::at(
            gc_watermark,
            self.state.incarnation(),
            self.state.expiry.as_ref().map(|it| it.version),
        )
    }

    /// The start of the current incarnation, as far as it is known without a clock. If a part was written after the
    /// key's expiry, its writer has seen the key expire. This only decides where parts are kept. Readers check it
    /// against their clocks.
    fn known_start(&self, incarnation: Incarnation, newest: Timestamp) -> Timestamp {
        incarnation.start(if self.state.has_expired { NEVER } else { newest })
    }

    /// Moves the parts to the right tiers after the expiry of the key has changed.
    fn restate(&mut self) {
        (self.state.has_expired, self.is_changed) = (false, true);
        let incarnation = self.state.incarnation();
        if let Some(parts) = &mut self.state.parts {
            parts.live_from(incarnation.start(parts[Tier::Live].times().newest), self.ledger);
        }
    }

    fn end_before(&mut self, start: Timestamp) {
        if let Some(parts) = &mut self.state.parts {
            parts.end_before(start, self.ledger);
        }
    }

    fn parts(&mut self) -> &mut Parts {
        self.state.parts.get_or_insert_default()
    }

    fn search(
        &mut self,
        tier: Tier,
        may_match: impl Fn(Times) -> bool,
        budget: &mut usize,
        is_wanted: impl Fn(&Cell<'_>) -> bool,
    ) -> Vec<Held> {
        let parts = self.state.parts.as_mut();
        parts.map(|parts| parts.search(tier, may_match, budget, is_wanted)).unwrap_or_default()
    }

    /// Replaces the own entry or the expiry. Returns the version before.
    fn set_head(&mut self, part: Part, entry: Option<Entry>) -> Option<Version> {
        let print =
            |entry: Option<&Entry>| entry.map_or(0, |it| Cell::of(it, None).fingerprint(self.key));
        let after = print(entry.as_ref());
        let known =
            if part == Part::Own { self.state.own_fingerprint.replace(after) } else { None };
        let old = std::mem::replace(self.state.head(part), entry);
        flip(
            &mut self.ledger.digests,
            self.key,
            known.unwrap_or_else(|| print(old.as_ref())) ^ after,
        );
        self.is_changed = true;
        old.map(|old| old.version)
    }

    fn set_part(
        &mut self,
        name: Name<'_>,
        old: Option<(Tier, &Cell<'_>)>,
        new: Option<(Tier, &Cell<'_>)>,
    ) {
        self.state.parts.get_or_insert_default().replace((self.key, name), old, new, self.ledger);
        self.is_changed = true;
    }

    fn set_held(&mut self, held: &Held, new: Option<(Tier, &Entry)>) {
        let new = new.map(|(tier, entry)| (tier, Cell::of(entry, held.share)));
        let new = new.as_ref().map(|(tier, cell)| (*tier, cell));
        self.set_part(held.name.as_deref(), Some((held.tier, &held.cell())), new);
    }
}

/// Decides which entries of a key may be dropped at a GC watermark.
pub(crate) struct Forgettable {
    gc_watermark: Timestamp,
    incarnation: Incarnation,
    /// Whether all nodes have the entry that sets the expiry of the key.
    is_known: bool,
    has_ended: bool,
    /// Parts before this time belong to incarnations that have ended for good.
    end: Timestamp,
}

impl Forgettable {
    pub(crate) fn at(
        gc_watermark: Timestamp,
        incarnation: Incarnation,
        expiry: Option<Version>,
    ) -> Self {
        let is_known = expiry.is_none_or(|expiry| expiry.timestamp <= gc_watermark);
        // An extension has a timestamp before the key's expiry, or just after it. So there is no extension that other
        // nodes do not know.
        let ended =
            incarnation.until.filter(|until| is_known && until.plus_nanos(LATE_NS) <= gc_watermark);
        let end = ended.max(incarnation.after.filter(|_| is_known)).unwrap_or_default();
        Self { gc_watermark, incarnation, is_known, has_ended: ended.is_some(), end }
    }

    pub(crate) fn may_include(&self, tier: Tier, times: Times) -> bool {
        times.oldest < self.end || (tier == Tier::Removed && times.oldest <= self.gc_watermark)
    }

    fn includes_part(&self, cell: &Cell<'_>) -> bool {
        cell.effective_time() < self.end
            || (cell.is_tombstone() && cell.version.timestamp <= self.gc_watermark)
    }

    /// Whether the own entry may be dropped, and whether the expiry entry may, once the parts are gone.
    pub(crate) fn includes_head(&self, own: Option<&Cell<'_>>) -> (bool, bool) {
        let Incarnation { after, until, has_expiry } = self.incarnation;
        let is_earlier = |own: &Cell<'_>| after.is_some_and(|after| own.version.timestamp < after);
        // A lost value stays, so that this node accepts it again.
        let own_goes = own.is_some_and(|own| {
            let is_over =
                own.is_tombstone() || self.has_ended || (self.is_known && is_earlier(own));
            own.version.timestamp <= self.gc_watermark && is_over
        });
        let states_end = |own: &Cell<'_>| own.until.is_some() || until.is_some() || is_earlier(own);
        // Also if the key is empty. A replay could not tell whether later members came before or after the GC watermark.
        let is_running = until.is_some() && !self.has_ended;
        let matters = is_running || own.filter(|_| !own_goes).is_some_and(states_end);
        (own_goes, has_expiry && self.is_known && !matters)
    }
}

impl KeyState {
    /// Merges two states of a key, as a node that received both would.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        // After that member, one of the two states may be incomplete.
        let through = self.through.iter().chain(&other.through).min().cloned();
        let mut merged = if other.is_empty() || self == other {
            self
        } else if self.is_empty() {
            other
        } else {
            let part = self.parts.keys().chain(other.parts.keys()).next();
            let key = part.map(Key::whole).unwrap_or_default();
            let mut record = Record::new(key.as_bytes());
            record.edit(KeyHash::of(&key), |editor| {
                for KeyedEntry { key, entry } in self.into_keyed(&key).chain(other.into_keyed(&key))
                {
                    editor.join(&key, &entry);
                }
            });
            record.to_state()
        };
        if let Some(through) = &through {
            merged.parts.retain(|key, _| key.member() <= through.member());
        }
        Self { through, ..merged }
    }
}
