//! `KeyState`: what one node holds of a key, and whether the key lives.
//!
//! A key has at least two registers. Its *own* entry is its value, or the removal of it. A write may state in it when the
//! value expires. The *lifetime* states the same without writing the value again, as `/expire` does. The newest of
//! the two statements counts.
//!
//! The other registers are the *parts* of the key (see [`Key`]): members of maps and sets, and shares of counters. The
//! value of a counter is the number in the own entry plus all its shares.
//!
//! Three rules decide what counts:
//!
//! 1. The newer entry of a register replaces the older one.
//! 2. An own entry *covers* the lifetime and all parts that are not newer. So a write or a removal of the key replaces
//!    everything that the key held. An entry of a member covers the shares of that member in the same way.
//! 3. When a key expires, everything that was written to it before expires too. A later write creates the key again: it
//!    begins a new *life*.
//!
//! No merge reads a clock. Expiry is decided when somebody reads the key, from entries that all replicas have. So
//! replicas never disagree about it for longer than their clocks do, and an extension that arrives late still counts.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::entry::effective_time;
use super::{Entry, Found, Key, KeyedEntry, LATE_NS, Life, Part, Timestamp, Version};

/// A change of what a node holds of a key, other than an entry that arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyChange {
    /// If the key expired at this time or before, its values are [freed](super::Value::freed). The digest stays the same.
    Free {
        /// The time.
        through: Timestamp,
    },
    /// Values that were freed although they live at this time are [lost](super::Value::lost).
    Lose {
        /// The time.
        after: Timestamp,
    },
    /// The entry with exactly this version is removed, even if it is live.
    Expunge(Version),
    /// The entry with exactly this version gets an earlier timestamp. When the key expires moves by the same time.
    Restamp(Version, Timestamp),
}

impl KeyChange {
    /// The own entry of a key with this life, or the entry of this part, after its value was freed or lost. `None` if that
    /// changes nothing.
    pub fn free_or_mark_lost(
        &self,
        life: Life,
        part: Option<&Key>,
        entry: &Entry,
    ) -> Option<Entry> {
        let (at, frees) = match self {
            Self::Free { through } => (*through, true),
            Self::Lose { after } => (*after, false),
            Self::Expunge(_) | Self::Restamp(..) => return None,
        };
        let value = entry.value().filter(|value| frees != value.is_freed())?;
        let is_alive = match part {
            Some(part) => life.includes(effective_time(part, entry), || at),
            None => life.includes_own(entry.version.timestamp, || at),
        };
        let value = if frees {
            (!is_alive).then(|| value.freed())
        } else {
            (is_alive && !value.is_lost()).then(|| value.lost())
        };
        Some(Entry::live(entry.version, value?))
    }
}

/// The entries of one key, or some of them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyState {
    /// The value or its removal.
    pub own: Option<Entry>,
    /// The lifetime, if it is newer than the own entry.
    pub lifetime: Option<Entry>,
    /// The parts that somebody has asked for.
    pub parts: BTreeMap<Key, Entry>,
    /// If this is a page of the members, and not the last one: the last member in it.
    pub through: Option<Key>,
}

impl From<Entry> for KeyState {
    fn from(entry: Entry) -> Self {
        match entry.part() {
            Part::Own => Self { own: Some(entry), ..Self::default() },
            Part::Lifetime => Self { lifetime: Some(entry), ..Self::default() },
        }
    }
}

impl From<Option<Entry>> for KeyState {
    fn from(entry: Option<Entry>) -> Self {
        entry.map_or_else(Self::default, Self::from)
    }
}

impl From<KeyedEntry> for KeyState {
    fn from(KeyedEntry { key, entry }: KeyedEntry) -> Self {
        if key.is_part() {
            return Self { parts: BTreeMap::from([(key, entry)]), ..Self::default() };
        }
        entry.into()
    }
}

impl KeyState {
    /// The entry of this register.
    pub const fn get(&self, part: Part) -> Option<&Entry> {
        match part {
            Part::Own => self.own.as_ref(),
            Part::Lifetime => self.lifetime.as_ref(),
        }
    }

    /// The entry with exactly this version.
    pub fn entry_with(&self, version: Version) -> Option<&Entry> {
        self.entries().find(|entry| entry.version == version)
    }

    /// Whether nothing is held.
    pub fn is_empty(&self) -> bool {
        self.own.is_none() && self.lifetime.is_none() && self.parts.is_empty()
    }

    /// The entries, in the order in which a node has to receive them (see [`after`](Self::after)).
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.lifetime.iter().chain(&self.own).chain(self.parts.values())
    }

    /// The same, each with its key.
    pub fn into_keyed(self, key: &Key) -> impl Iterator<Item = KeyedEntry> {
        let head = self.lifetime.into_iter().chain(self.own);
        let head = head.map(|entry| KeyedEntry::new(key.clone(), entry));
        head.chain(self.parts.into_iter().map(|(key, entry)| KeyedEntry::new(key, entry)))
    }

    /// Whether a lifetime is older than this own entry, and no longer counts.
    pub fn is_covered(own: &Entry, lifetime: &Entry) -> bool {
        lifetime.version.timestamp <= own.version.timestamp
    }

    /// What a node holds that has both. This is commutative, associative and idempotent.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let own = self.own.max(other.own);
        let is_current =
            |lifetime: &Entry| own.as_ref().is_none_or(|own| !Self::is_covered(own, lifetime));
        let lifetime = self.lifetime.max(other.lifetime).filter(is_current);
        let mut merged = Self { own, lifetime, parts: self.parts, through: None };
        if merged.parts.is_empty() && other.parts.is_empty() {
            merged.through = earlier_page_end(self.through, other.through);
            return merged;
        }
        for (key, entry) in other.parts {
            let held = merged.parts.remove(&key);
            merged.parts.insert(key, held.map_or(entry.clone(), |held| held.merge(entry)));
        }
        merged.drop_covered_parts();
        // Behind that member, one of the two may lack something.
        if let Some(through) = earlier_page_end(self.through, other.through) {
            merged.parts.retain(|key, _| *key <= through || key.is_share_of(&through));
            merged.through = Some(through);
        }
        merged
    }

    fn drop_covered_parts(&mut self) {
        let own = self.own.as_ref().map(|own| own.version.timestamp);
        let mut member: Option<(Key, Timestamp)> = None;
        // Each member comes directly before its shares.
        self.parts.retain(|key, entry| {
            let effective = effective_time(key, entry);
            if own.is_some_and(|own| effective <= own) {
                return false;
            }
            let covering = member.as_ref().filter(|(member, _)| key.is_share_of(member));
            if let Some((_, at)) = covering {
                return effective > *at;
            }
            member = Some((key.clone(), entry.version.timestamp));
            true
        });
    }

    /// What a node holds after this entry has arrived. If a value was freed before its key was extended, it is
    /// lost. Some node has it, since the extension was made there. It sends the value next, or when the two compare
    /// their data.
    #[must_use]
    pub fn after(self, arrived: impl Into<Self>) -> Self {
        let before =
            Self { own: self.own.clone(), lifetime: self.lifetime.clone(), ..Self::default() };
        let after = self.merge(arrived.into());
        let is_extended = (after.lifetime.is_some() && after.lifetime != before.lifetime)
            || after.own.as_ref().is_some_and(|own| before.is_extended_by(own));
        // Without a clock, only an earlier life is known to be over.
        let lose = KeyChange::Lose { after: Timestamp::ZERO };
        let extended = is_extended.then(|| after.free_or_mark_lost(&lose));
        extended.flatten().unwrap_or(after)
    }

    /// Whether this own entry replaces the expiry of the key. Parts that are newer than it can live longer then.
    pub fn is_extended_by(&self, own: &Entry) -> bool {
        let statement = self.lifetime.as_ref().or(self.own.as_ref());
        let is_replaced = |held: &Entry| held.until().is_some() && held.version < own.version;
        statement.is_some_and(is_replaced) && !own.is_freed()
    }

    /// The state after this change. `None` if it changes nothing.
    pub fn changed(&self, change: &KeyChange) -> Option<Self> {
        match *change {
            KeyChange::Free { .. } | KeyChange::Lose { .. } => self.free_or_mark_lost(change),
            KeyChange::Expunge(version) => self.without(version),
            KeyChange::Restamp(version, timestamp) => {
                let entry = self.entry_with(version)?.restamped(timestamp);
                Some(self.without(version)?.merge(entry.into()))
            }
        }
    }

    /// When the key lives.
    pub fn life(&self) -> Life {
        Life::of(self.own.as_ref(), self.lifetime.as_ref())
    }

    /// Frees or loses the values of the own entry and the parts. `None` if none changes.
    fn free_or_mark_lost(&self, change: &KeyChange) -> Option<Self> {
        let (life, mut after) = (self.life(), self.clone());
        let mut is_changed = false;
        let own = after.own.iter_mut().map(|own| (None, own));
        for (part, entry) in
            own.chain(after.parts.iter_mut().map(|(key, entry)| (Some(key), entry)))
        {
            if let Some(now) = change.free_or_mark_lost(life, part, entry) {
                (*entry, is_changed) = (now, true);
            }
        }
        is_changed.then_some(after)
    }

    /// The same without the entry that has this version. `None` if there is none.
    fn without(&self, version: Version) -> Option<Self> {
        let mut rest = self.clone();
        let has_version = |entry: &mut Entry| entry.version == version;
        rest.own.take_if(has_version);
        rest.lifetime.take_if(has_version);
        (rest != *self).then_some(rest)
    }

    /// When the key expires, if it does.
    pub fn until(&self) -> Option<Timestamp> {
        self.life().until
    }

    /// Whether the key has expired. The clock is only read if the key expires at all.
    pub fn has_expired(&self, now: impl FnOnce() -> Timestamp) -> bool {
        self.until().is_some_and(|until| until <= now())
    }

    /// The own entry, if it has a value now.
    pub fn live(&self, now: impl FnOnce() -> Timestamp) -> Option<&Entry> {
        self.own.as_ref().filter(|own| Self::is_live(own, self.lifetime.as_ref(), now))
    }

    /// Whether a key with these entries has a value now.
    pub fn is_live(own: &Entry, lifetime: Option<&Entry>, now: impl FnOnce() -> Timestamp) -> bool {
        let has_value = own.value().is_some_and(|value| !value.is_freed());
        has_value && Life::of(Some(own), lifetime).includes_own(own.version.timestamp, now)
    }

    /// What a reader of the key finds, or of this member. The clock is only read if the key expires, or has parts.
    pub fn found(&self, cell: &Key, now: impl FnOnce() -> Timestamp) -> Option<Found> {
        if self.parts.is_empty() {
            return self.live(now).filter(|_| !cell.is_part()).and_then(Found::of);
        }
        let (now, life) = (now(), self.life());
        let base = if cell.is_part() { self.parts.get(cell) } else { self.live(|| now) };
        let shares = self.shares_of(cell);
        let is_alive = |key: &Key, entry: &Entry| {
            let has_value = entry.value().is_some_and(|value| !value.is_freed());
            has_value && life.includes(effective_time(key, entry), || now)
        };
        let base = base.filter(|entry| !cell.is_part() || is_alive(cell, entry));
        Found::total(base, shares.filter(|(key, entry)| is_alive(key, entry)).map(|(_, e)| e))
    }

    /// What concerns this key or member, without other parts.
    #[must_use]
    pub fn of_cell(&self, cell: &Key) -> Self {
        // Each member comes directly before its shares, and the shares of the value come first.
        let from = if cell.is_part() { Bound::Included(cell) } else { Bound::Unbounded };
        let concerns_cell = |(part, _): &(&Key, &Entry)| {
            if cell.is_part() {
                *part == cell || part.is_share_of(cell)
            } else {
                part.member().is_none()
            }
        };
        let parts = self.parts.range((from, Bound::Unbounded)).take_while(concerns_cell);
        let parts = parts.map(|(key, entry)| (key.clone(), entry.clone())).collect();
        Self { own: self.own.clone(), lifetime: self.lifetime.clone(), parts, through: None }
    }

    /// Adds an entry that is newer than all others. This has the same result as [`merge`](Self::merge), but does not look
    /// at all parts.
    pub fn put(&mut self, KeyedEntry { key, entry }: KeyedEntry) {
        if key.is_part() {
            if key.share().is_none() {
                let covered = self.of_cell(&key).parts.into_keys();
                covered.for_each(|share| drop(self.parts.remove(&share)));
            }
            self.parts.insert(key, entry);
        } else if entry.part() == Part::Lifetime {
            self.lifetime = Some(entry);
        } else {
            *self = entry.into();
        }
    }

    /// The shares of a counter.
    pub(super) fn shares_of<'a>(
        &'a self,
        cell: &Key,
    ) -> impl Iterator<Item = (&'a Key, &'a Entry)> {
        self.parts.iter().filter(|(key, _)| {
            if cell.is_part() { key.is_share_of(cell) } else { key.member().is_none() }
        })
    }

    /// The members that live now, in order, each with its value.
    pub fn members(&self, now: Timestamp) -> Vec<(Key, Found)> {
        let life = self.life();
        let is_alive = |key: &Key, entry: &Entry| {
            let has_value = entry.value().is_some_and(|value| !value.is_freed());
            has_value && life.includes(effective_time(key, entry), || now)
        };
        let parts = self.parts.iter().filter(|(key, entry)| is_alive(key, entry));
        let mut parts = parts.filter(|(key, _)| key.member().is_some()).peekable();
        let mut members = Vec::new();
        while let Some((key, entry)) = parts.next() {
            let (cell, is_share) = (key.cell(), key.share().is_some());
            let base = Some(entry).filter(|_| !is_share);
            let mut shares: Vec<_> = Some(entry).filter(|_| is_share).into_iter().collect();
            while let Some((_, share)) = parts.next_if(|(next, _)| next.is_share_of(&cell)) {
                shares.push(share);
            }
            members.extend(Found::total(base, shares.into_iter()).map(|found| (cell, found)));
        }
        members
    }

    /// What is left when everything up to a horizon may be forgotten (see [`Evidence`](super::Evidence)): no
    /// tombstone, no expired key, and no lifetime that changes nothing. This depends only on the entries, so all
    /// members forget the same. It needs all parts.
    #[must_use]
    pub fn after_horizon(mut self, horizon: Timestamp) -> Self {
        let is_old = |entry: &Entry| entry.version.timestamp <= horizon;
        // An extension has a timestamp before the end of the key, or hardly after it. So there is none that other
        // members do not know.
        let ended = |until: Timestamp| until.plus_nanos(LATE_NS) <= horizon;
        let is_known = self.lifetime.as_ref().is_none_or(is_old);
        let Life { after, until } = self.life();
        let end = until.filter(|until| is_known && ended(*until)).max(after.filter(|_| is_known));
        self.parts.retain(|key, entry| {
            let is_dead = end.is_some_and(|end| effective_time(key, entry) < end);
            !(is_dead || (is_old(entry) && entry.is_tombstone()))
        });
        let has_ended = is_known && until.is_some_and(ended);
        let is_earlier = |own: &Entry| after.is_some_and(|after| own.version.timestamp < after);
        // A lost value stays, too, so that this node accepts it again.
        self.own.take_if(|own| {
            is_old(own) && (own.is_tombstone() || has_ended || (is_known && is_earlier(own)))
        });
        let states_end = |own: &Entry| own.until().is_some() || until.is_some() || is_earlier(own);
        let concerns_value = self.own.as_ref().is_some_and(states_end);
        let concerns_part = |(key, entry): (&Key, &Entry)| {
            let effective = effective_time(key, entry);
            until.max(after).is_some_and(|end| effective < end)
        };
        // Also if the key is empty. A replay could not tell whether later members came before or after the horizon.
        let is_running = until.is_some() && !has_ended;
        let matters = is_running || concerns_value || self.parts.iter().any(concerns_part);
        self.lifetime.take_if(|lifetime| is_old(lifetime) && !matters);
        self
    }
}

/// The page that ends first; `None` if both are complete.
fn earlier_page_end(a: Option<Key>, b: Option<Key>) -> Option<Key> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{NodeId, ShareId, Value};
    use proptest::prelude::{Just, ProptestConfig, Strategy, prop_assert_eq, prop_oneof, proptest};

    const SECOND: u64 = 1_000_000_000;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_nanos(seconds * SECOND)
    }

    fn version(seconds: u64, node: u64) -> Version {
        Version::new(at(seconds), NodeId::new(node))
    }

    fn expiring(until: u64) -> Value {
        Value::new("v").expiring(at(until))
    }

    /// Few timestamps, so that ties and covered lifetimes are common.
    fn entries() -> impl Strategy<Value = Entry> {
        let until = || prop_oneof![Just(None), (0_u64..6).prop_map(|time| Some(at(time)))];
        let content = prop_oneof![
            Just(None),
            Just(Some(Value::new("a"))),
            (0_u64..6).prop_map(|time| Some(expiring(time))),
            (0_u64..6).prop_map(|time| Some(expiring(time).freed())),
            Just(Some(Value::new("a").lost())),
            until().prop_map(|until| Some(Value::lifetime(until))),
        ];
        (0_u64..4, 0_u64..2, content).prop_map(|(time, node, value)| {
            let version = version(time, node);
            value.map_or_else(|| Entry::tombstone(version), |value| Entry::live(version, value))
        })
    }

    fn states() -> impl Strategy<Value = KeyState> {
        proptest::collection::vec(entries(), 0..4).prop_map(|entries| {
            entries.into_iter().map(KeyState::from).fold(KeyState::default(), KeyState::merge)
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, cases: 2_000, ..ProptestConfig::default() })]

        #[test]
        fn merge_is_commutative_associative_and_idempotent(a in states(), b in states(), c in states()) {
            let merge = |a: &KeyState, b: &KeyState| a.clone().merge(b.clone());
            prop_assert_eq!(merge(&a, &b), merge(&b, &a));
            prop_assert_eq!(merge(&merge(&a, &b), &c), merge(&a, &merge(&b, &c)));
            prop_assert_eq!(merge(&a, &a), a);
        }

        #[test]
        fn an_entry_that_is_newer_than_all_others_is_put_in_as_it_is_merged(
            steps in proptest::collection::vec((0_u8..6, 0_u8..3), 1..20),
        ) {
            let whole = Key::new("k").unwrap();
            let (mut put, mut merged) = (KeyState::default(), KeyState::default());
            for (time, (kind, name)) in (1..).zip(steps) {
                let (member, version) = (whole.with_member([name]).unwrap(), version(time, 1));
                let share = ShareId { node: version.node, begun: version.timestamp };
                let (key, value) = match kind {
                    0 => (whole.clone(), Some(Value::new("v"))),
                    1 => (whole.clone(), Some(Value::lifetime(None))),
                    2 => (whole.with_share(share), Some(Value::sum(1))),
                    3 => (member.with_share(share), Some(Value::sum(1))),
                    4 => (member, None),
                    _ => (member, Some(Value::new("v"))),
                };
                let entry = value.map_or_else(|| Entry::tombstone(version), |v| Entry::live(version, v));
                let newest = KeyedEntry::new(key, entry);
                put.put(newest.clone());
                merged = merged.merge(newest.into());
                prop_assert_eq!(&put, &merged);
            }
        }

        #[test]
        fn nobody_who_reads_after_a_horizon_notices_what_was_forgotten(state in states(), horizon in 0_u64..20) {
            let left = state.clone().after_horizon(at(horizon));
            for now in horizon..22 {
                prop_assert_eq!(left.live(|| at(now)), state.live(|| at(now)));
                if left.live(|| at(now)).is_some() {
                    prop_assert_eq!(left.until(), state.until());
                }
            }
            prop_assert_eq!(left.clone().after_horizon(at(horizon)), left);
        }

        /// Without concurrency, a key has the value and the expiry that it has in Redis.
        #[test]
        fn a_key_lives_as_it_does_in_redis(steps in proptest::collection::vec((0_u8..5, 1_u64..5, 1_u64..3), 1..20)) {
            let (mut state, mut now) = (KeyState::default(), 10);
            // The time of the last write, and when it expires.
            let mut redis: Option<(u64, Option<u64>)> = None;
            for (step, ttl, pause) in steps {
                let end = now + ttl;
                let lives = redis.is_some();
                let entry = match step {
                    0 => Some(Entry::live(version(now, 1), Value::new("v"))),
                    1 => Some(Entry::live(version(now, 1), expiring(end))),
                    2 => Some(Entry::tombstone(version(now, 1))),
                    3 => lives.then(|| Entry::lifetime(version(now, 1), Some(at(end)))),
                    _ => lives.then(|| Entry::lifetime(version(now, 1), None)),
                };
                redis = match step {
                    0 => Some((now, None)),
                    1 => Some((now, Some(end))),
                    2 => None,
                    3 => redis.map(|(written, _)| (written, Some(end))),
                    _ => redis.map(|(written, _)| (written, None)),
                };
                state = state.merge(entry.into());
                now += pause;
                redis = redis.filter(|(_, end)| end.is_none_or(|end| now < end));
                let live = state.live(|| at(now)).map(|own| own.version.timestamp);
                prop_assert_eq!(live, redis.map(|(written, _)| at(written)));
                if let Some((_, end)) = redis {
                    prop_assert_eq!(state.until(), end.map(at));
                }
            }
        }
    }

    #[test]
    fn what_ended_or_was_removed_is_forgotten_once_that_is_ten_seconds_before_the_horizon() {
        let own = |value: Value| KeyState::from(Entry::live(version(1, 1), value));
        let lifetime = |until: Option<u64>| Entry::lifetime(version(2, 1), until.map(at));
        let with = |state: KeyState, lifetime: Entry| state.merge(lifetime.into());
        for (state, forgotten_at) in [
            (Entry::tombstone(version(1, 1)).into(), Some(1)),
            (own(Value::new("v").lost()), None),
            (own(expiring(5)), Some(15)),
            (own(expiring(5).freed()), Some(15)),
            (with(own(Value::new("v")), lifetime(Some(5))), Some(15)),
            (with(own(expiring(5)), lifetime(Some(7))), Some(17)),
            (with(own(expiring(5)), lifetime(None)), None),
            (own(Value::new("v")), None),
        ] {
            let first = (0..30).find(|time| state.clone().after_horizon(at(*time)).is_empty());
            assert_eq!(first, forgotten_at, "{state:?}");
        }
        // A lifetime that changes nothing goes alone.
        let persistent = with(own(Value::new("v")), lifetime(None));
        assert_eq!(persistent.after_horizon(at(2)), own(Value::new("v")));
    }
}
