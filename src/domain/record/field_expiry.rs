//! The expiry of the fields of a hash.
//!
//! A field can have an *expiry entry*: a register with the name of a [special share](ShareId::EXPIRY). So a new
//! value or a removal of the field covers it, and it brings nothing back. It expires what was written to the field
//! before it, and nothing that came later.
//!
//! As for [keys](super::expiry), readers decide what has expired, and nodes send no messages about it. Each node
//! soon moves an expired field to [`Tier::Hidden`], where it costs readers nothing. A late extension still finds
//! it there. It is dropped once the GC watermark passes it.

use std::borrow::Cow;

use crate::{LATE_NS, ShareId, Timestamp, Value, ValueKind};

use super::packed::block::Item;
use super::packed::cell::Cell;
use super::packed::parts::{Held, Parts, Tier};
use super::packed::tree::Tree;

/// The decoded expiry entry of a hash field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct FieldExpiry {
    written: Timestamp,
    /// Anything older than this belongs to an earlier incarnation of the field.
    after: Timestamp,
    until: Option<Timestamp>,
}

/// An index of the live fields that expire, ordered by their [index keys](expiry_place).
pub(crate) struct Expiries<'a>(Cow<'a, Tree>);

/// The first byte of an index key: the whole field expires, or it has a share that is newer than its expiry entry.
const WHOLE: u8 = 0;
const PARTLY: u8 = 1;

impl FieldExpiry {
    #[inline]
    pub(crate) fn of(cell: &Cell<'_>) -> Option<Self> {
        let after = cell.word(ValueKind::FieldExpiry).filter(|_| cell.is_field_expiry())?;
        let (written, after) =
            (cell.version.timestamp, Timestamp::from_nanos(u64::from_le_bytes(after)));
        Some(Self { written, after: after.min(written), until: cell.until })
    }

    /// The earliest effective time of a value or share that is alive now.
    pub(crate) fn start(self, now: Timestamp) -> Timestamp {
        if self.until.is_some_and(|until| until <= now) {
            self.written.plus_nanos(1)
        } else {
            self.after
        }
    }

    /// When this live value or share of the field expires, if it does.
    pub(crate) fn expires(self, cell: &Cell<'_>) -> Option<Timestamp> {
        self.until.filter(|_| cell.effective_time() <= self.written)
    }

    /// The expiry entry that replaces this one. An earlier incarnation may have been dropped here, and still be in a
    /// log or on another node. It ended before the GC watermark, and before the oldest live value or share.
    pub(crate) fn next(
        self,
        until: Option<Timestamp>,
        oldest: Timestamp,
        now: Timestamp,
        gc_watermark: Timestamp,
    ) -> Value {
        Value::field_expiry(self.start(now).max(oldest.min(gc_watermark)), until)
    }

    /// The first GC watermark at which all nodes have this expiry entry, and no extension can be in flight.
    fn forgotten_at(self) -> Timestamp {
        self.written.max(self.until.map_or(Timestamp::ZERO, |until| until.plus_nanos(LATE_NS)))
    }
}

impl<'a> Expiries<'a> {
    /// The expiry index of the live members. A small record has none, so it is built here. `None` if no member has an
    /// expiry entry.
    #[inline]
    pub(crate) fn of(live: &Tree, index: Option<&'a Tree>) -> Option<Self> {
        let build = || Cow::Owned(expiry_index(live));
        (live.totals().expiry_entries > 0).then(|| Self(index.map_or_else(build, Cow::Borrowed)))
    }

    /// How many fields have fully expired by `now`.
    pub(crate) fn count(&self, now: Timestamp) -> usize {
        self.0.rank(Some(&place(WHOLE, now.plus_nanos(1), &[])))
    }

    /// The names of the fields that have fully or partly expired by `now`.
    pub(crate) fn names(&self, now: Timestamp) -> impl Iterator<Item = Vec<u8>> {
        [WHOLE, PARTLY].into_iter().flat_map(move |class| due(&self.0, class, now))
    }

    /// The earliest expiry of any field.
    pub(crate) fn first(&self) -> Option<Timestamp> {
        [WHOLE, PARTLY].into_iter().filter_map(|class| Some(places(&self.0, class).next()?.0)).min()
    }
}

impl Parts {
    #[inline]
    pub(crate) fn expiries(&self) -> Option<Expiries<'_>> {
        Expiries::of(&self[Tier::Live], self.indexes.as_ref().map(|it| &it.expiries))
    }

    /// Moves the entries of a live field that its expiry entry ends to the hidden tier.
    pub(crate) fn hide(&mut self, name: &[u8]) {
        for held in ended(&self[Tier::Live], name) {
            self.relocate(&held, Tier::Hidden);
        }
    }

    /// Moves the hidden entries of a field back, because the field has changed. `start` is the start of the key's
    /// incarnation. If the field is still expired, it is hidden again soon.
    #[inline]
    pub(crate) fn reveal(&mut self, name: &[u8], start: Timestamp) {
        if self[Tier::Hidden].is_empty() && self[Tier::Freed].totals().expiry_entries == 0 {
            return;
        }
        for tier in [Tier::Hidden, Tier::Freed] {
            for held in copies(&self[tier], tier, name, Cell::has_value) {
                let is_live = held.cell().effective_time() >= start;
                self.relocate(&held, if is_live { Tier::Live } else { Tier::Ended });
            }
        }
    }

    /// The fields in a tier whose expiry matches `is_wanted`. Scans all fields, if any has an expiry.
    fn fields(
        &self,
        tier: Tier,
        is_wanted: impl Fn(FieldExpiry) -> bool,
    ) -> impl Iterator<Item = Vec<u8>> {
        let len = if self[tier].totals().expiry_entries > 0 { usize::MAX } else { 0 };
        let wanted =
            self[tier].items(0..len).filter(move |it| it.incarnation().is_some_and(&is_wanted));
        wanted.filter_map(|item| Some(item.name()?.to_vec()))
    }

    /// The hidden fields that have not expired by now.
    pub(crate) fn hidden_early(&self, now: Timestamp) -> Vec<Vec<u8>> {
        self.fields(Tier::Hidden, |incarnation| incarnation.until > Some(now)).collect()
    }

    /// At most `limit` fields whose expiry entries can be dropped at this GC watermark.
    pub(crate) fn forgettable_fields(&self, gc_watermark: Timestamp, limit: usize) -> Vec<Vec<u8>> {
        if let Some(indexes) = &self.indexes {
            return due(&indexes.expiry_entries, WHOLE, gc_watermark).take(limit).collect();
        }
        let of_tier =
            |tier| self.fields(tier, move |incarnation| incarnation.forgotten_at() <= gc_watermark);
        Tier::ALL.into_iter().flat_map(of_tier).take(limit).collect()
    }

    /// The expiry entry of a field and the entries that it has ended, if they can be dropped at this GC watermark.
    pub(crate) fn forgettable_of(&self, name: &[u8], gc_watermark: Timestamp) -> Vec<Held> {
        let incarnation =
            self.find(Some(name), Some(ShareId::EXPIRY)).and_then(|it| FieldExpiry::of(&it.1));
        let Some(incarnation) = incarnation.filter(|it| it.forgotten_at() <= gc_watermark) else {
            return Vec::new();
        };
        let goes = |it: &Cell<'_>| {
            it.is_field_expiry() || it.effective_time() < incarnation.start(gc_watermark)
        };
        Tier::ALL.into_iter().flat_map(|tier| copies(&self[tier], tier, name, goes)).collect()
    }
}

/// The expiry entry of a live field, and the entries that expire with it.
pub(crate) fn ended(members: &Tree, name: &[u8]) -> Vec<Held> {
    let incarnation =
        members.get(Some(name)).and_then(|item| item.incarnation()).unwrap_or_default();
    copies(members, Tier::Live, name, |cell| cell.effective_time() <= incarnation.written)
}

/// Builds the expiry index of the live members. Scans all of them.
fn expiry_index(live: &Tree) -> Tree {
    let mut places: Vec<_> = live.items(0..usize::MAX).filter_map(expiry_place).collect();
    places.sort_unstable();
    if live.as_block().is_some() {
        return Tree::of_names(&places);
    }
    let mut index = Tree::default();
    for place in places {
        index.set(Some(&place), None, Some(&Cell::BLANK));
    }
    index
}

/// The index key of a live field in [`Expiries`]. An expiry entry whose value was removed, or has not arrived yet,
/// is due at once.
pub(crate) fn expiry_place(item: Item<'_>) -> Option<Vec<u8>> {
    let incarnation = item.incarnation()?;
    let mut times = item.cells().filter(|it| !it.is_field_expiry()).map(|it| it.effective_time());
    let class = if times.clone().any(|time| time > incarnation.written) { PARTLY } else { WHOLE };
    let has_value = times.any(|time| (incarnation.after..=incarnation.written).contains(&time));
    Some(place(class, if has_value { incarnation.until? } else { Timestamp::ZERO }, &item.name()?))
}

/// The index key of an expiry entry, which sorts by when the entry can be dropped.
#[inline]
pub(crate) fn expiry_entry_place(name: &[u8], cell: &Cell<'_>) -> Option<Vec<u8>> {
    Some(place(WHOLE, FieldExpiry::of(cell)?.forgotten_at(), name))
}

fn place(class: u8, time: Timestamp, name: &[u8]) -> Vec<u8> {
    [&[class][..], &time.as_nanos().to_be_bytes(), name].concat()
}

/// The times and fields of one class in an index.
fn places(index: &Tree, class: u8) -> impl Iterator<Item = (Timestamp, Vec<u8>)> {
    index.items(index.rank(Some(&[class]))..usize::MAX).map_while(move |item| {
        let place = item.name()?;
        let (time, name) = place.strip_prefix(&[class])?.split_first_chunk()?;
        Some((Timestamp::from_nanos(u64::from_be_bytes(*time)), name.to_vec()))
    })
}

fn due(index: &Tree, class: u8, now: Timestamp) -> impl Iterator<Item = Vec<u8>> {
    places(index, class).map_while(move |(time, name)| (time <= now).then_some(name))
}

fn copies<'a>(
    tree: &'a Tree,
    tier: Tier,
    name: &[u8],
    is_wanted: impl Fn(&Cell<'a>) -> bool,
) -> Vec<Held> {
    let cells = tree.get(Some(name)).into_iter().flat_map(|item| item.cells());
    let copy = |cell: Cell<'_>| Held {
        tier,
        name: Some(name.to_vec()),
        share: cell.share,
        entry: cell.to_entry(),
    };
    cells.filter(|cell| is_wanted(cell)).map(copy).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::fixture::{Side, key};
    use crate::{Key, KeyChange, KeyType};
    use proptest::prelude::*;

    const END: Timestamp = Timestamp::from_nanos(5_000);
    const GC_WATERMARK: Timestamp = Timestamp::from_nanos(5_000 + LATE_NS);

    fn field(name: &str) -> Key {
        key().with_member(name).unwrap()
    }

    fn expire(side: &mut Side, name: &str, until: Option<Timestamp>, gc_watermark: Timestamp) {
        let expiry = side.record.field_expiry(name.as_bytes(), until, side.now, gc_watermark);
        side.write(Some(field(name).with_share(ShareId::EXPIRY)), Some(expiry));
    }

    fn count_one(side: &mut Side, name: &str) {
        side.write(Some(field(name).with_share(side.new_share())), Some(Value::sum(1)));
    }

    /// A hash with this many fields, which have the value 10 and expire at `END`.
    fn expiring(fields: usize) -> Side {
        let mut side = Side::new();
        for name in (0..fields).map(|it| it.to_string()) {
            side.write(Some(field(&name)), Some(Value::new("10")));
            expire(&mut side, &name, Some(END), Timestamp::ZERO);
        }
        side
    }

    /// The values of the fields. All ways to read them must agree.
    fn values(side: &Side, now: Timestamp) -> Vec<String> {
        let (record, members) = (&side.record, side.record.to_state().members(now));
        let (hash, all) =
            (record.hash(now).unwrap(), record.collection(KeyType::Hash, now).unwrap());
        assert_eq!([hash.len(), all.len(), record.count(now)], [members.len(); 3]);
        assert_eq!(record.key_type(now), members.first().map(|_| KeyType::Hash));
        for part in side.log.iter().map(|it| it.key.cell()).filter(Key::is_part) {
            let found = members.iter().find(|it| it.0 == part).map(|it| &it.1);
            let (name, bytes) = (part.member().unwrap(), found.map(|it| it.value.as_bytes()));
            assert_eq!(record.found(Some(name), now).as_ref(), found);
            assert_eq!(hash.get(name).as_deref(), bytes);
            assert_eq!(all.get(name).map(|it| it.value()).as_deref(), bytes);
        }
        members.iter().map(|it| it.1.value.as_text().unwrap().to_owned()).collect()
    }

    #[test]
    fn expired_fields_stop_counting_and_are_dropped_at_gc_watermark() {
        for fields in [1, 250] {
            let mut side = expiring(fields);
            assert_eq!((values(&side, side.now).len(), values(&side, END).len()), (fields, 0));
            assert_eq!(side.record.due(), Some(END));
            while !side.edit(|it| it.end_fields(END)).is_empty() {}
            assert_eq!((side.record.stats().keys, side.record.due()), (0, None));
            assert!(!side.record.may_forget(END) && side.record.may_forget(GC_WATERMARK));
            while !side.edit(|it| it.forget(GC_WATERMARK)).is_done {}
            assert!(side.record.is_empty());
        }
    }

    #[test]
    fn a_late_extension_and_a_corrected_clock_restore_a_field() {
        let mut one = expiring(1);
        let mut two = one.split();
        expire(&mut two, "0", None, Timestamp::ZERO);
        one.edit(|it| it.end_fields(END));
        let mut both = one.merged(&two);
        assert_eq!(
            both.edit(|it| it.forget(GC_WATERMARK)),
            crate::ForgetStep { dropped: 1, is_done: true }
        );
        assert_eq!(values(&both, GC_WATERMARK), ["10"]);
        one.edit(|it| it.restore_fields(two.now));
        assert_eq!(values(&one, two.now), ["10"]);
    }

    #[test]
    fn concurrent_extension_does_not_restore_deleted_field() {
        for removed in [Some(field("0")), None] {
            let mut one = expiring(1);
            let mut two = one.split();
            one.write(removed, None);
            expire(&mut two, "0", None, Timestamp::ZERO);
            assert!(values(&one.merged(&two), two.now).is_empty());
        }
    }

    #[test]
    fn collected_incarnation_stays_expired_on_lagging_replica() {
        let behind = expiring(1);
        let mut side = behind.clone();
        side.edit(|it| it.forget(GC_WATERMARK));
        side.now = GC_WATERMARK.plus_nanos(1);
        count_one(&mut side, "0");
        assert_eq!(values(&behind.merged(&side), side.now), ["1"]);
        expire(&mut side, "0", Some(GC_WATERMARK.plus_nanos(99)), GC_WATERMARK);
        let both = behind.merged(&side);
        assert_eq!(values(&both, side.now), ["1"]);
        assert!(both.record.to_state().is_from_old_incarnation(
            &behind.log[0],
            side.now,
            GC_WATERMARK
        ));
    }

    #[test]
    fn replay_does_not_extend_collected_field() {
        let mut replayed = expiring(1);
        let mut away = replayed.split();
        expire(&mut away, "0", None, Timestamp::ZERO);
        replayed.edit(|it| it.replay(away.log.last().unwrap(), GC_WATERMARK));
        assert!(values(&replayed, GC_WATERMARK).is_empty());
    }

    proptest! {
        #[test]
        fn reads_and_gc_are_independent_of_entry_order_and_sweeps(
            steps in prop::collection::vec((0..12_u8, 0..3_u8, 0..40_u64, any::<u8>()), 1..24),
            is_large in any::<bool>(),
        ) {
            let mut ordered = Side::new();
            for &(step, name, ttl, _) in &steps {
                let name = name.to_string().repeat(if is_large { 600 } else { 1 });
                let (now, until) = (ordered.now, (ttl < 30).then(|| ordered.now.plus_nanos(ttl + 1)));
                match step {
                    0..=2 => ordered.write(Some(field(&name)), Some(Value::new("10"))),
                    3 | 4 => count_one(&mut ordered, &name),
                    5..=8 => expire(&mut ordered, &name, until, Timestamp::ZERO),
                    9 => ordered.write((ttl > 9).then(|| field(&name)), None),
                    _ => ordered.write(None, Some(ordered.record.expiry(until, now, Timestamp::ZERO))),
                }
                values(&ordered, ordered.now);
            }
            let (mut shuffled, now) = (Side::new(), ordered.now);
            let mut log: Vec<_> = steps.iter().map(|it| it.3).zip(&ordered.log).collect();
            log.sort_by_key(|it| it.0);
            for (random, write) in log {
                shuffled.log.push(write.clone());
                shuffled.record.merge_all([write]);
                match random % 4 {
                    0 | 1 => _ = shuffled.edit(|it| it.end_fields(now)),
                    2 => _ = shuffled.edit(|it| it.change(&key(), &KeyChange::Free { through: now })),
                    _ => {}
                }
                values(&shuffled, now);
            }
            // A repair brings the values that were freed.
            shuffled.record.merge_all(&ordered.log);
            prop_assert_eq!(values(&shuffled, now), values(&ordered, now));
            let gc_watermark = now.plus_nanos(LATE_NS);
            let expected = values(&ordered, gc_watermark);
            for side in [&mut ordered, &mut shuffled] {
                while !side.edit(|it| it.forget(gc_watermark)).is_done {}
                prop_assert_eq!(&values(side, gc_watermark), &expected);
            }
            prop_assert_eq!(shuffled.record.to_state(), ordered.record.to_state());
        }
    }
}
