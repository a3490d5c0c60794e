//! Entries and their order.
//!
//! An entry is a version of a last-writer-wins register (Shapiro et al., "A comprehensive study of convergent and commutative
//! replicated data types", 2011, LWW-Register): the entry with the larger [`Version`] stays. A removal is an
//! entry too, a tombstone. So it wins over the writes before it, wherever and whenever they arrive.
//!
//! Versions are unique by construction. If two entries share one anyway, for example because a data directory
//! was cloned, a fixed order of their contents decides. So replicas still end up equal.

use crate::{InternalKey, Key, RangeTombstone, ShareId, Timestamp, Value, ValueKind, Version};

/// The register of a key that an entry belongs to. `record/merge.rs` explains how they work together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Part {
    /// The value, or its removal.
    Own,
    /// The expiry that `/expire` gave the key.
    Expiry,
}

/// The content of a version. The order only decides ties: a tombstone is larger than all values, because a removed
/// key must stay removed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum Content {
    /// The key has this value or this expiry.
    Live(Value),
    /// The key was removed.
    Tombstone,
    /// A [range tombstone](crate::RangeTombstone) that reaches up to this time. It counts as a tombstone.
    RangeTombstone(Timestamp),
}

/// One version of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct Entry {
    /// The version of the entry. The larger one wins a merge.
    pub version: Version,
    /// The value or tombstone. In a merge, it only breaks ties between equal versions.
    pub content: Content,
}

impl Content {
    /// The value, unless this is a tombstone.
    pub const fn value(&self) -> Option<&Value> {
        match self {
            Self::Live(value) => Some(value),
            Self::Tombstone | Self::RangeTombstone(_) => None,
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

    /// An entry without a value, as logs and messages have it: a tombstone, or a range tombstone if it has a time.
    pub fn removal(version: Version, through: Option<Timestamp>) -> Self {
        Self { version, content: through.map_or(Content::Tombstone, Content::RangeTombstone) }
    }

    /// The time that logs and messages store beside the value: its expiry, or the end of a range tombstone.
    pub fn stated_time(&self) -> Option<Timestamp> {
        if let Content::RangeTombstone(through) = self.content {
            Some(through)
        } else {
            self.until()
        }
    }

    /// An expiry entry: the key expires at `until`, or never.
    pub fn expiry(version: Version, until: Option<Timestamp>) -> Self {
        Self::live(version, Value::expiry(until))
    }

    /// The value, which may have been freed, or the expiry. `None` if this is a tombstone.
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

    /// Whether the entry is a page of a string. Clients see it as a change of the key, not of a member.
    pub fn is_page(&self) -> bool {
        self.value().is_some_and(|value| value.kind().is_page())
    }

    /// The register that it belongs to.
    pub fn part(&self) -> Part {
        let is_expiry = self.value().is_some_and(|value| value.kind() == ValueKind::Expiry);
        if is_expiry { Part::Expiry } else { Part::Own }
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

    /// Returns the entry that wins. This is commutative, associative and idempotent.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        self.max(other)
    }

    /// A copy of the entry with an earlier timestamp. Its expiry moves by the same amount.
    #[must_use]
    pub fn restamped(&self, timestamp: Timestamp) -> Self {
        let ahead_ns = self.version.timestamp.nanos_after(timestamp);
        self.with_times(timestamp, |end| {
            Timestamp::from_nanos(end.as_nanos().saturating_sub(ahead_ns))
        })
    }

    /// A copy of the entry with an earlier timestamp. `moved` corrects the times at which incarnations of the key end.
    pub(crate) fn with_times(
        &self,
        timestamp: Timestamp,
        moved: impl Fn(Timestamp) -> Timestamp,
    ) -> Self {
        let version = Version::new(timestamp, self.version.node);
        match (self.value(), self.until()) {
            (Some(value), until) if self.part() == Part::Expiry => {
                // The previous incarnation may have ended before the clock was wrong.
                let after = value.after().map(|at| if at > timestamp { moved(at) } else { at });
                Self::live(version, Value::later_expiry(after, until.map(moved)))
            }
            (Some(value), Some(until)) => Self::live(version, value.expiring(moved(until))),
            _ => Self { version, ..self.clone() },
        }
    }
}

/// See [`KeyedEntry::effective_time`].
pub fn effective_time(key: &Key, entry: &Entry) -> Timestamp {
    let share = key.share().filter(|it| !entry.is_tombstone() && *it != ShareId::EXPIRY);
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
    /// Pairs an entry with its key.
    pub const fn new(key: Key, entry: Entry) -> Self {
        Self { key, entry }
    }

    /// The time that decides whether a removal of the key, or its expiry, affects this entry. For a share of a
    /// counter, this is when the share was started, because it is unknown which of its increments came later.
    pub fn effective_time(&self) -> Timestamp {
        effective_time(&self.key, &self.entry)
    }

    /// Whether it removes other keys or members than its own: it is a range tombstone or a database tombstone.
    pub fn covers_others(&self) -> bool {
        RangeTombstone::of(self).is_some() || InternalKey::flushed_by(self).is_some()
    }

    /// Bytes of the key and the value. Limits and batches count these.
    pub fn payload_bytes(&self) -> usize {
        self.entry.payload_bytes(&self.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeId, Timestamp};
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
        fn merge_ignores_order_and_duplicates(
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
    fn tombstone_beats_older_write() {
        let at = |t| Version::new(Timestamp::from_nanos(t), NodeId::new(1));
        let removed = Entry::tombstone(at(2));
        let late = Entry::live(at(1), Value::new("old"));
        assert!(removed.clone().merge(late).is_tombstone());
    }

    #[test]
    fn tombstone_wins_version_tie() {
        let v = Version::new(Timestamp::from_nanos(1), NodeId::new(1));
        let merged = Entry::live(v, Value::new("zzz")).merge(Entry::tombstone(v));
        assert!(merged.is_tombstone());
    }
}
