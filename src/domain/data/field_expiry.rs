//! The expiry of the fields of a hash.
//!
//! A field can have a *lifetime*: a register with the name of a [special share](ShareId::LIFETIME). So a new value or a removal of
//! the field covers it, and it brings nothing back. It ends what was written to the field before it, and nothing that came later.
//!
//! As for [keys](super::expiry), readers decide what has expired, and nodes send no messages about it. Each node soon moves an
//! expired field to [`Tier::Hidden`], where it costs readers nothing. A late extension still finds it there. A horizon drops it.

use std::borrow::Cow;

use crate::domain::{LATE_NS, ShareId, Timestamp, Value, ValueKind};

use super::block::Item;
use super::cell::Cell;
use super::parts::{Held, Parts, Tier};
use super::tree::Tree;

/// What the lifetime of a field says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::domain) struct FieldLife {
    written: Timestamp,
    /// What is older belongs to an earlier life.
    after: Timestamp,
    until: Option<Timestamp>,
}

/// The live fields that expire, by their [places](expiry_place).
pub(super) struct Expiries<'a>(Cow<'a, Tree>);

/// The first byte of a place in an index: whether all of the field ends, or it has a share that is newer than its lifetime.
const WHOLE: u8 = 0;
const PARTLY: u8 = 1;

impl FieldLife {
    #[inline]
    pub(in crate::domain) fn of(cell: &Cell<'_>) -> Option<Self> {
        let after = cell.word(ValueKind::FieldLifetime).filter(|_| cell.is_field_lifetime())?;
        let (written, after) =
            (cell.version.timestamp, Timestamp::from_nanos(u64::from_le_bytes(after)));
        Some(Self { written, after: after.min(written), until: cell.until })
    }

    /// The earliest effective time of a value or share that is alive now.
    pub(in crate::domain) fn start(self, now: Timestamp) -> Timestamp {
        if self.until.is_some_and(|until| until <= now) {
            self.written.plus_nanos(1)
        } else {
            self.after
        }
    }

    /// When the field expires, if this live value or share does.
    pub(in crate::domain) fn expires(self, cell: &Cell<'_>) -> Option<Timestamp> {
        self.until.filter(|_| cell.effective_time() <= self.written)
    }

    /// The lifetime that follows this one. An earlier life may have been forgotten here, and still be in a log or on another node.
    /// It ended before the horizon, and before the oldest value or share that lives.
    pub(super) fn next(
        self,
        until: Option<Timestamp>,
        oldest: Timestamp,
        now: Timestamp,
        horizon: Timestamp,
    ) -> Value {
        Value::field_lifetime(self.start(now).max(oldest.min(horizon)), until)
    }

    /// The first horizon at which all members have it, and no extension can be on its way.
    fn forgotten_at(self) -> Timestamp {
        self.written.max(self.until.map_or(Timestamp::ZERO, |until| until.plus_nanos(LATE_NS)))
    }
}

impl<'a> Expiries<'a> {
    /// Those of the live members. A small record has no index, and gets one here. `None` if no member has a lifetime.
    #[inline]
    pub(super) fn of(live: &Tree, index: Option<&'a Tree>) -> Option<Self> {
        let build = || Cow::Owned(expiry_index(live));
        (live.totals().lifetimes > 0).then(|| Self(index.map_or_else(build, Cow::Borrowed)))
    }

    /// How many fields are gone by now.
    pub(super) fn count(&self, now: Timestamp) -> usize {
        self.0.rank(Some(&place(WHOLE, now.plus_nanos(1), &[])))
    }

    /// The fields of which something has expired by now.
    pub(super) fn names(&self, now: Timestamp) -> impl Iterator<Item = Vec<u8>> {
        [WHOLE, PARTLY].into_iter().flat_map(move |class| due(&self.0, class, now))
    }

    /// When the first one expires.
    pub(super) fn first(&self) -> Option<Timestamp> {
        [WHOLE, PARTLY].into_iter().filter_map(|class| Some(places(&self.0, class).next()?.0)).min()
    }
}

impl Parts {
    #[inline]
    pub(super) fn expiries(&self) -> Option<Expiries<'_>> {
        Expiries::of(&self[Tier::Live], self.indexes.as_ref().map(|it| &it.expiries))
    }

    /// Hides what the lifetime of a live field ends.
    pub(super) fn hide(&mut self, name: &[u8]) {
        for held in ended(&self[Tier::Live], name) {
            self.relocate(&held, Tier::Hidden);
        }
    }

    /// Undoes that, because the field has changed. `start` is that of the key's life. If the field has still expired, it is hidden
    /// again soon.
    #[inline]
    pub(super) fn reveal(&mut self, name: &[u8], start: Timestamp) {
        if self[Tier::Hidden].is_empty() && self[Tier::Freed].totals().lifetimes == 0 {
            return;
        }
        for tier in [Tier::Hidden, Tier::Freed] {
            for held in copies(&self[tier], tier, name, Cell::has_value) {
                let lives = held.cell().effective_time() >= start;
                self.relocate(&held, if lives { Tier::Live } else { Tier::Ended });
            }
        }
    }

    /// The fields in a tier whose lifetimes are wanted. Costs a look at each field, if any has a lifetime.
    fn fields(
        &self,
        tier: Tier,
        is_wanted: impl Fn(FieldLife) -> bool,
    ) -> impl Iterator<Item = Vec<u8>> {
        let len = if self[tier].totals().lifetimes > 0 { usize::MAX } else { 0 };
        let wanted = self[tier].items(0..len).filter(move |it| it.life().is_some_and(&is_wanted));
        wanted.filter_map(|item| Some(item.name()?.to_vec()))
    }

    /// The hidden fields that have not expired by now.
    pub(super) fn hidden_early(&self, now: Timestamp) -> Vec<Vec<u8>> {
        self.fields(Tier::Hidden, |life| life.until > Some(now)).collect()
    }

    /// At most `limit` fields whose lifetimes can be forgotten at this horizon.
    pub(super) fn forgettable_fields(&self, horizon: Timestamp, limit: usize) -> Vec<Vec<u8>> {
        if let Some(indexes) = &self.indexes {
            return due(&indexes.lifetimes, WHOLE, horizon).take(limit).collect();
        }
        let of_tier = |tier| self.fields(tier, move |life| life.forgotten_at() <= horizon);
        Tier::ALL.into_iter().flat_map(of_tier).take(limit).collect()
    }

    /// The lifetime of a field and all that it has ended, if they can be forgotten at this horizon.
    pub(super) fn forgettable_of(&self, name: &[u8], horizon: Timestamp) -> Vec<Held> {
        let life =
            self.find(Some(name), Some(ShareId::LIFETIME)).and_then(|it| FieldLife::of(&it.1));
        let Some(life) = life.filter(|it| it.forgotten_at() <= horizon) else { return Vec::new() };
        let goes =
            |it: &Cell<'_>| it.is_field_lifetime() || it.effective_time() < life.start(horizon);
        Tier::ALL.into_iter().flat_map(|tier| copies(&self[tier], tier, name, goes)).collect()
    }
}

/// The lifetime of a live field, and what it ends.
pub(super) fn ended(members: &Tree, name: &[u8]) -> Vec<Held> {
    let life = members.get(Some(name)).and_then(|item| item.life()).unwrap_or_default();
    copies(members, Tier::Live, name, |cell| cell.effective_time() <= life.written)
}

/// Costs a look at each member.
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

/// The place of a live field among the [`Expiries`]. A lifetime whose value was removed, or has not arrived yet, is due at once.
pub(super) fn expiry_place(item: Item<'_>) -> Option<Vec<u8>> {
    let life = item.life()?;
    let mut times = item.cells().filter(|it| !it.is_field_lifetime()).map(|it| it.effective_time());
    let class = if times.clone().any(|time| time > life.written) { PARTLY } else { WHOLE };
    let has_value = times.any(|time| (life.after..=life.written).contains(&time));
    Some(place(class, if has_value { life.until? } else { Timestamp::ZERO }, &item.name()?))
}

/// The place of a lifetime in the order in which they are forgotten.
#[inline]
pub(super) fn lifetime_place(name: &[u8], cell: &Cell<'_>) -> Option<Vec<u8>> {
    Some(place(WHOLE, FieldLife::of(cell)?.forgotten_at(), name))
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
    use proptest::prelude::*;

    use super::super::fixture::{Side, key};
    use super::*;
    use crate::domain::{Key, KeyChange, KeyType};

    const END: Timestamp = Timestamp::from_nanos(5_000);
    const HORIZON: Timestamp = Timestamp::from_nanos(5_000 + LATE_NS);

    fn field(name: &str) -> Key {
        key().with_member(name).unwrap()
    }

    fn expire(side: &mut Side, name: &str, until: Option<Timestamp>, horizon: Timestamp) {
        let lifetime = side.record.field_lifetime(name.as_bytes(), until, side.now, horizon);
        side.write(Some(field(name).with_share(ShareId::LIFETIME)), Some(lifetime));
    }

    fn count_one(side: &mut Side, name: &str) {
        side.write(Some(field(name).with_share(side.new_share())), Some(Value::sum(1)));
    }

    /// So many fields with the value 10, which expire at the `END`.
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
            (record.hash(now).unwrap(), record.collection(KeyType::Map, now).unwrap());
        assert_eq!([hash.len(), all.len(), record.count(now)], [members.len(); 3]);
        assert_eq!(record.key_type(now), members.first().map(|_| KeyType::Map));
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
    fn expired_fields_stop_counting_and_go_with_a_horizon() {
        for fields in [1, 250] {
            let mut side = expiring(fields);
            assert_eq!((values(&side, side.now).len(), values(&side, END).len()), (fields, 0));
            assert_eq!(side.record.due(), Some(END));
            while !side.edit(|it| it.end_fields(END)).is_empty() {}
            assert_eq!((side.record.stats().keys, side.record.due()), (0, None));
            assert!(!side.record.may_forget(END) && side.record.may_forget(HORIZON));
            while !side.edit(|it| it.forget(HORIZON)).1 {}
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
        assert_eq!(both.edit(|it| it.forget(HORIZON)), (1, true));
        assert_eq!(values(&both, HORIZON), ["10"]);
        one.edit(|it| it.restore_fields(two.now));
        assert_eq!(values(&one, two.now), ["10"]);
    }

    #[test]
    fn an_extension_does_not_bring_back_what_the_other_side_has_removed() {
        for removed in [Some(field("0")), None] {
            let mut one = expiring(1);
            let mut two = one.split();
            one.write(removed, None);
            expire(&mut two, "0", None, Timestamp::ZERO);
            assert!(values(&one.merged(&two), two.now).is_empty());
        }
    }

    #[test]
    fn a_forgotten_life_stays_dead_where_it_is_still_held() {
        let behind = expiring(1);
        let mut side = behind.clone();
        side.edit(|it| it.forget(HORIZON));
        side.now = HORIZON.plus_nanos(1);
        count_one(&mut side, "0");
        assert_eq!(values(&behind.merged(&side), side.now), ["1"]);
        expire(&mut side, "0", Some(HORIZON.plus_nanos(99)), HORIZON);
        let both = behind.merged(&side);
        assert_eq!(values(&both, side.now), ["1"]);
        assert!(both.record.to_state().is_from_ended_life(&behind.log[0], side.now, HORIZON));
    }

    #[test]
    fn a_replay_does_not_extend_a_forgotten_field() {
        let mut replayed = expiring(1);
        let mut away = replayed.split();
        expire(&mut away, "0", None, Timestamp::ZERO);
        replayed.edit(|it| it.replay(away.log.last().unwrap(), HORIZON));
        assert!(values(&replayed, HORIZON).is_empty());
    }

    proptest! {
        #[test]
        fn neither_the_order_of_entries_nor_sweeps_change_what_is_read_and_forgotten(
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
                    _ => ordered.write(None, Some(ordered.record.lifetime(until, now, Timestamp::ZERO))),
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
            let horizon = now.plus_nanos(LATE_NS);
            let expected = values(&ordered, horizon);
            for side in [&mut ordered, &mut shuffled] {
                while !side.edit(|it| it.forget(horizon)).1 {}
                prop_assert_eq!(&values(side, horizon), &expected);
            }
            prop_assert_eq!(shuffled.record.to_state(), ordered.record.to_state());
        }
    }
}
