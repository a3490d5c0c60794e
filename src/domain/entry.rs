//! Entries and their order.
//!
//! An entry is a version of a last-writer-wins register (Shapiro et al., "A comprehensive study of convergent and commutative
//! replicated data types", 2011, LWW-Register): the entry with the larger [`Version`] stays. A removal is an
//! entry too, a tombstone. So it wins over the writes before it, wherever and whenever they arrive.
//!
//! Versions are unique by construction. If two entries share one anyway, for example because a data directory
//! was cloned, a fixed order of their contents decides. So replicas still end up equal.

use super::{Floor, InternalKey, Key, ShareId, Timestamp, Value, ValueKind, Version};

/// The register of a key that an entry belongs to. `data/merge.rs` explains how they work together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Part {
    /// The value, or its removal.
    Own,
    /// The lifetime that `/expire` gave the key.
    Lifetime,
}

/// The content of a version. The order only decides ties: a tombstone is larger than all values, because a removed
/// key must stay removed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum Content {
    /// The key has this value or this lifetime.
    Live(Value),
    /// The key was removed.
    Tombstone,
    /// A [floor](super::Floor) that reaches up to this time. It counts as a tombstone.
    Floor(Timestamp),
}

/// One version of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct Entry {
    /// Decides which entry stays. Compared first.
    pub version: Version,
    /// Decides only between equal versions.
    pub content: Content,
}

impl Content {
    /// The value, unless this is a tombstone.
    pub const fn value(&self) -> Option<&Value> {
        match self {
            Self::Live(value) => Some(value),
            Self::Tombstone | Self::Floor(_) => None,
        }
    }
}

impl Entry {
    /// A live value.
    pub const fn live(version: Version, value: Value) -> Self {
        Self { version, content: Content::Live(value) }
    }

    /// A removal.
    pub const fn tombstone(version: Version) -> Self {
        Self { version, content: Content::Tombstone }
    }

    /// An entry without a value, as logs and messages have it: a tombstone, or a floor if it has a time.
    pub fn removal(version: Version, through: Option<Timestamp>) -> Self {
        Self { version, content: through.map_or(Content::Tombstone, Content::Floor) }
    }

    /// The time that logs and messages have beside the value: when it expires, or how far a floor reaches.
    pub fn stated_time(&self) -> Option<Timestamp> {
        if let Content::Floor(through) = self.content { Some(through) } else { self.until() }
    }

    /// A lifetime that ends at this time, or never.
    pub fn lifetime(version: Version, until: Option<Timestamp>) -> Self {
        Self::live(version, Value::lifetime(until))
    }

    /// The value, which may have been freed, or the lifetime. `None` if this is a tombstone.
    pub const fn value(&self) -> Option<&Value> {
        self.content.value()
    }

    /// When it expires, if it does.
    pub fn until(&self) -> Option<Timestamp> {
        self.value().and_then(Value::until)
    }

    /// Whether its value was [freed](Value::freed).
    pub fn is_freed(&self) -> bool {
        self.value().is_some_and(Value::is_freed)
    }

    /// Whether it is a page of a string. To clients, that is a change of the key, and no member.
    pub fn is_page(&self) -> bool {
        self.value().is_some_and(|value| value.kind().is_page())
    }

    /// The register that it belongs to.
    pub fn part(&self) -> Part {
        let is_lifetime = self.value().is_some_and(|value| value.kind() == ValueKind::Lifetime);
        if is_lifetime { Part::Lifetime } else { Part::Own }
    }

    /// Whether this records a removal.
    pub const fn is_tombstone(&self) -> bool {
        self.value().is_none()
    }

    /// Bytes of the key and the value.
    pub fn payload_bytes(&self, key: &Key) -> usize {
        key.stored().len() + self.value().map_or(0, |value| value.as_bytes().len())
    }

    /// Whether a merge with `other` keeps this entry and drops `other`.
    pub fn supersedes(&self, other: &Self) -> bool {
        self > other
    }

    /// The entry that stays. This is commutative, associative and idempotent.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        self.max(other)
    }

    /// The same entry with an earlier timestamp. When the key expires moves by the same time.
    #[must_use]
    pub fn restamped(&self, timestamp: Timestamp) -> Self {
        let ahead_ns = self.version.timestamp.nanos_after(timestamp);
        self.with_times(timestamp, |end| {
            Timestamp::from_nanos(end.as_nanos().saturating_sub(ahead_ns))
        })
    }

    /// The same entry with an earlier timestamp. `moved` corrects the times at which lives of the key end.
    pub(super) fn with_times(
        &self,
        timestamp: Timestamp,
        moved: impl Fn(Timestamp) -> Timestamp,
    ) -> Self {
        let version = Version::new(timestamp, self.version.node);
        match (self.value(), self.until()) {
            (Some(value), until) if self.part() == Part::Lifetime => {
                // The life before may have ended before the clock was wrong.
                let after = value.after().map(|at| if at > timestamp { moved(at) } else { at });
                Self::live(version, Value::later_lifetime(after, until.map(moved)))
            }
            (Some(value), Some(until)) => Self::live(version, value.expiring(moved(until))),
            _ => Self { version, ..self.clone() },
        }
    }
}

/// See [`KeyedEntry::effective_time`].
pub fn effective_time(key: &Key, entry: &Entry) -> Timestamp {
    let share = key.share().filter(|it| !entry.is_tombstone() && *it != ShareId::LIFETIME);
    share.map_or(entry.version.timestamp, |share| share.begun)
}

/// An entry with its key, as sent between nodes and written to the log.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct KeyedEntry {
    /// The key.
    pub key: Key,
    /// Its version and content.
    pub entry: Entry,
}

impl KeyedEntry {
    /// `entry` of `key`.
    pub const fn new(key: Key, entry: Entry) -> Self {
        Self { key, entry }
    }

    /// The time that decides whether a removal of the key, or its expiry, concerns this entry. For a share of a counter,
    /// this is when the share was begun. Nobody knows which of the increments in it came later.
    pub fn effective_time(&self) -> Timestamp {
        effective_time(&self.key, &self.entry)
    }

    /// Whether it removes other keys or members than its own: it is a floor or a flush mark.
    pub fn covers_others(&self) -> bool {
        Floor::of(self).is_some() || InternalKey::flushed_by(self).is_some()
    }

    /// Bytes of the key and the value. Limits and batches count these.
    pub fn payload_bytes(&self) -> usize {
        self.entry.payload_bytes(&self.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{NodeId, Timestamp};
    use proptest::prelude::{
        Just, ProptestConfig, Strategy, prop_assert, prop_assert_eq, prop_oneof, proptest,
    };

    fn entries() -> impl Strategy<Value = Entry> {
        // Few timestamps, nodes and values, so that ties of every kind are common.
        (0u64..4, 0u64..3, prop_oneof![Just(None), "[ab]{0,2}".prop_map(Some)]).prop_map(
            |(time, node, value)| {
                let version = Version::new(Timestamp::from_nanos(time), NodeId::new(node));
                value.map_or_else(
                    || Entry::tombstone(version),
                    |v| Entry::live(version, Value::new(&v)),
                )
            },
        )
    }

    fn fold(entries: &[Entry]) -> Option<Entry> {
        entries.iter().cloned().reduce(Entry::merge)
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn merge_is_commutative(a in entries(), b in entries()) {
            prop_assert_eq!(a.clone().merge(b.clone()), b.merge(a));
        }

        #[test]
        fn merge_is_associative(a in entries(), b in entries(), c in entries()) {
            prop_assert_eq!(
                a.clone().merge(b.clone()).merge(c.clone()),
                a.merge(b.merge(c))
            );
        }

        #[test]
        fn merge_is_idempotent(a in entries()) {
            prop_assert_eq!(a.clone().merge(a.clone()), a);
        }

        #[test]
        fn any_order_with_any_duplicates_settles_on_the_same_entry(
            delivered in proptest::collection::vec(entries(), 1..12),
            order in proptest::collection::vec(0usize..12, 0..24),
        ) {
            let mut shuffled = delivered.clone();
            shuffled.reverse();
            shuffled.extend(order.iter().filter_map(|i| delivered.get(*i).cloned()));
            prop_assert_eq!(fold(&delivered), fold(&shuffled));
        }

        #[test]
        fn merge_never_invents_an_entry(a in entries(), b in entries()) {
            let merged = a.clone().merge(b.clone());
            prop_assert!(merged == a || merged == b);
        }

        #[test]
        fn an_entry_supersedes_exactly_what_it_replaces(a in entries(), b in entries()) {
            prop_assert_eq!(a.supersedes(&b), a != b && a.clone().merge(b) == a);
        }
    }

    #[test]
    fn a_late_old_write_does_not_bring_a_removed_key_back() {
        let at = |t| Version::new(Timestamp::from_nanos(t), NodeId::new(1));
        let removed = Entry::tombstone(at(2));
        let late = Entry::live(at(1), Value::new("old"));
        assert!(removed.clone().merge(late).is_tombstone());
    }

    #[test]
    fn of_equal_versions_the_removal_stays() {
        let v = Version::new(Timestamp::from_nanos(1), NodeId::new(1));
        let merged = Entry::live(v, Value::new("zzz")).merge(Entry::tombstone(v));
        assert!(merged.is_tombstone());
    }
}
