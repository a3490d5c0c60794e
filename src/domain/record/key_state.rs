//! `KeyState`: some entries of a key, as nodes send them to each other, and what a reader finds in them.
//!
//! It is a part of a [`Record`], and is [merged](KeyState::merge) as one.

use std::collections::BTreeMap;

use crate::types::counter;
use crate::{
    Entry, Found, Incarnation, Key, KeyedEntry, Part, Record, ShareId, Timestamp, Version,
};

use super::entry::effective_time;
use super::field_expiry::FieldExpiry;
use super::packed::cell::Cell;

/// The entries of one key, or some of them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyState {
    /// The value or its removal.
    pub own: Option<Entry>,
    /// The expiry, if it is newer than the own entry.
    pub expiry: Option<Entry>,
    /// The parts that were requested.
    pub parts: BTreeMap<Key, Entry>,
    /// If this is a page of the members, and not the last one: the last member in it.
    pub through: Option<Key>,
}

impl From<Entry> for KeyState {
    fn from(entry: Entry) -> Self {
        match entry.part() {
            Part::Own => Self { own: Some(entry), ..Self::default() },
            Part::Expiry => Self { expiry: Some(entry), ..Self::default() },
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
            Part::Expiry => self.expiry.as_ref(),
        }
    }

    /// The entry with exactly this version.
    pub fn entry_with(&self, version: Version) -> Option<&Entry> {
        self.entries().find(|entry| entry.version == version)
    }

    /// Whether nothing is held.
    pub fn is_empty(&self) -> bool {
        self.own.is_none() && self.expiry.is_none() && self.parts.is_empty()
    }

    /// The entries, in the order in which a node has to receive them: a value that was freed is lost when the
    /// expiry arrives, and only then replaced.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.expiry.iter().chain(&self.own).chain(self.parts.values())
    }

    /// The entries with their keys, in the order in which a node has to receive them.
    pub fn into_keyed(self, key: &Key) -> impl Iterator<Item = KeyedEntry> {
        let head = self.expiry.into_iter().chain(self.own);
        let head = head.map(|entry| KeyedEntry::new(key.clone(), entry));
        head.chain(self.parts.into_iter().map(|(key, entry)| KeyedEntry::new(key, entry)))
    }

    /// The current incarnation of the key: when it began and when it expires.
    pub fn incarnation(&self) -> Incarnation {
        Incarnation::of(self.own.as_ref(), self.expiry.as_ref())
    }

    /// When the key expires, if it does.
    pub fn until(&self) -> Option<Timestamp> {
        self.incarnation().until
    }

    /// Whether the key has expired. The clock is only read if the key expires at all.
    pub fn has_expired(&self, now: impl FnOnce() -> Timestamp) -> bool {
        self.until().is_some_and(|until| until <= now())
    }

    /// The own entry, if it has a value now.
    pub fn live(&self, now: impl FnOnce() -> Timestamp) -> Option<&Entry> {
        let own = self.own.as_ref().filter(|own| has_value(own))?;
        self.incarnation().includes_own(own.version.timestamp, now).then_some(own)
    }

    /// The expiry of the field that this part belongs to.
    pub(crate) fn expiry_of_field(&self, part: &Key) -> FieldExpiry {
        let entry = self.parts.get(&part.with_share(ShareId::EXPIRY));
        entry
            .and_then(|it| FieldExpiry::of(&Cell::of(it, Some(ShareId::EXPIRY))))
            .unwrap_or_default()
    }

    /// The parts that have a value now, in order.
    fn live_parts(&self, now: Timestamp) -> impl Iterator<Item = (&Key, &Entry)> {
        let incarnation = self.incarnation();
        self.parts.iter().filter(move |(key, entry)| {
            has_value(entry)
                && !entry.is_page()
                && incarnation.includes(effective_time(key, entry), now)
        })
    }

    /// What a reader of the key finds, or of this member. The clock is only read if the key expires, or has parts.
    pub fn found(&self, cell: &Key, now: impl FnOnce() -> Timestamp) -> Option<Found> {
        if self.parts.is_empty() {
            let own = self.live(now).filter(|_| !cell.is_part())?;
            return Some(counter::found(&Cell::of(own, None), std::iter::empty(), Some(own)));
        }
        let now = now();
        if !cell.is_part() && self.parts.values().any(Entry::is_page) {
            let mut record = Record::new(cell.as_bytes());
            record.merge_all(&self.clone().into_keyed(cell).collect::<Vec<_>>());
            return record.found(None, now);
        }
        let own = self.live(|| now).filter(|_| !cell.is_part()).map(|own| (cell, own));
        let parts = self.live_parts(now).filter(|(key, _)| key.member() == cell.member());
        found(&own.into_iter().chain(parts).collect::<Vec<_>>(), now)
    }

    /// The members that are live at `now`, in order, each with its value.
    pub fn members(&self, now: Timestamp) -> Vec<(Key, Found)> {
        let parts: Vec<_> =
            self.live_parts(now).filter(|(key, _)| key.member().is_some()).collect();
        let members = parts.chunk_by(|(a, _), (b, _)| a.member() == b.member());
        members.filter_map(|parts| Some((parts.first()?.0.cell(), found(parts, now)?))).collect()
    }
}

fn has_value(entry: &Entry) -> bool {
    entry.value().is_some_and(|value| !value.is_freed())
}

/// What a reader finds in the live entry and shares of a key or member.
fn found(entries: &[(&Key, &Entry)], now: Timestamp) -> Option<Found> {
    let cells = entries.iter().map(|(key, entry)| (Cell::of(entry, key.share()), *entry));
    let incarnation =
        cells.clone().find_map(|(cell, _)| FieldExpiry::of(&cell)).unwrap_or_default();
    let mut cells = cells.filter(|(cell, _)| cell.counts_from(incarnation.start(now)));
    let expires = cells.clone().find_map(|(cell, _)| incarnation.expires(&cell));
    let (first, entry) = cells.next()?;
    Some(Found { expires, ..counter::found(&first, cells.map(|(cell, _)| cell), Some(entry)) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KeyHash, NodeId, Record, Value};
    use proptest::prelude::{Just, ProptestConfig, Strategy, prop_assert_eq, prop_oneof, proptest};

    const SECOND: u64 = 1_000_000_000;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_nanos(seconds * SECOND)
    }

    fn version(seconds: u64, node: u64) -> Version {
        Version::new(at(seconds), NodeId::new(node))
    }

    impl KeyState {
        fn after_gc_watermark(self, gc_watermark: Timestamp) -> Self {
            let mut record = Record::new(&[]);
            record.merge_all(&self.into_keyed(&Key::default()).collect::<Vec<_>>());
            record.edit(KeyHash::of_bytes(&[]), |editor| editor.forget(gc_watermark));
            record.to_state()
        }
    }

    fn expiring(until: u64) -> Value {
        Value::new("v").expiring(at(until))
    }

    /// Few timestamps, so that ties and covered expiries are common.
    fn entries() -> impl Strategy<Value = Entry> {
        let until = || prop_oneof![Just(None), (0_u64..6).prop_map(|time| Some(at(time)))];
        let content = prop_oneof![
            Just(None),
            Just(Some(Value::new("a"))),
            (0_u64..6).prop_map(|time| Some(expiring(time))),
            (0_u64..6).prop_map(|time| Some(expiring(time).freed())),
            Just(Some(Value::new("a").lost())),
            until().prop_map(|until| Some(Value::expiry(until))),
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
        fn gc_does_not_change_reads_after_watermark(state in states(), gc_watermark in 0_u64..20) {
            let left = state.clone().after_gc_watermark(at(gc_watermark));
            for now in gc_watermark..22 {
                prop_assert_eq!(left.live(|| at(now)), state.live(|| at(now)));
                if left.live(|| at(now)).is_some() {
                    prop_assert_eq!(left.until(), state.until());
                }
            }
            prop_assert_eq!(left.clone().after_gc_watermark(at(gc_watermark)), left);
        }

        /// Without concurrency, a key has the value and the expiry that it has in Redis.
        #[test]
        fn key_expiry_matches_redis(steps in proptest::collection::vec((0_u8..5, 1_u64..5, 1_u64..3), 1..20)) {
            let (mut state, mut now) = (KeyState::default(), 10);
            // The time of the last write, and when it expires.
            let mut redis: Option<(u64, Option<u64>)> = None;
            for (step, ttl, pause) in steps {
                let end = now + ttl;
                let is_live = redis.is_some();
                let entry = match step {
                    0 => Some(Entry::live(version(now, 1), Value::new("v"))),
                    1 => Some(Entry::live(version(now, 1), expiring(end))),
                    2 => Some(Entry::tombstone(version(now, 1))),
                    3 => is_live.then(|| Entry::expiry(version(now, 1), Some(at(end)))),
                    _ => is_live.then(|| Entry::expiry(version(now, 1), None)),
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
    fn gc_drops_tombstones_at_watermark_and_expired_keys_ten_seconds_later() {
        let own = |value: Value| KeyState::from(Entry::live(version(1, 1), value));
        let expiry = |until: Option<u64>| Entry::expiry(version(2, 1), until.map(at));
        let with = |state: KeyState, expiry: Entry| state.merge(expiry.into());
        for (state, forgotten_at) in [
            (Entry::tombstone(version(1, 1)).into(), Some(1)),
            (own(Value::new("v").lost()), None),
            (own(expiring(5)), Some(15)),
            (own(expiring(5).freed()), Some(15)),
            (with(own(Value::new("v")), expiry(Some(5))), Some(15)),
            (with(own(expiring(5)), expiry(Some(7))), Some(17)),
            (with(own(expiring(5)), expiry(None)), None),
            (own(Value::new("v")), None),
        ] {
            let first = (0..30).find(|time| state.clone().after_gc_watermark(at(*time)).is_empty());
            assert_eq!(first, forgotten_at, "{state:?}");
        }
        // An expiry entry that has no effect is dropped on its own.
        let persistent = with(own(Value::new("v")), expiry(None));
        assert_eq!(persistent.after_gc_watermark(at(2)), own(Value::new("v")));
    }
}
