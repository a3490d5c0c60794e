//! What a reader asks for, and what it finds: a value, a map, a set, or nothing any more.

use super::{Entry, Key, Timestamp, Value, ValueKind};

/// What a reader asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadTarget {
    /// The value of a key or a member, with its shares if it is a counter.
    Value(Key),
    /// Members of a key.
    Members {
        /// The key.
        key: Key,
        /// Only members behind this one.
        after: Option<Key>,
        /// The maximum number of members. Removed ones do not count, but they are there, too. If they are long, it may
        /// be fewer.
        limit: usize,
    },
}

impl KeyType {
    /// The type of a key with this member.
    pub fn of_member(value: &Value) -> Self {
        match value.kind() {
            ValueKind::Nothing => Self::Set,
            ValueKind::Score => Self::SortedSet,
            ValueKind::Element => Self::List,
            _ => Self::Map,
        }
    }
}

impl From<Key> for ReadTarget {
    fn from(key: Key) -> Self {
        Self::Value(key)
    }
}

impl ReadTarget {
    /// The key, or the member.
    pub const fn key(&self) -> &Key {
        match self {
            Self::Value(key) | Self::Members { key, .. } => key,
        }
    }
}

/// What a key is, from what it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyType {
    /// It has a value. A counter is one.
    Value,
    /// Its members have values.
    Map,
    /// Its members have none.
    Set,
    /// Its members have scores.
    SortedSet,
    /// Its members are positions, and have elements.
    List,
}

/// A value that a reader finds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The value. For a counter, its number as text.
    pub value: Value,
    /// When it was last changed.
    pub timestamp: Timestamp,
}

/// When a key lives: what the newest statement about it says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Life {
    /// The end of the life before.
    pub(super) after: Option<Timestamp>,
    /// The end of this one.
    pub(super) until: Option<Timestamp>,
}

impl Life {
    /// The life of a key with these entries.
    pub fn of(own: Option<&Entry>, lifetime: Option<&Entry>) -> Self {
        let after = lifetime.and_then(Entry::value).and_then(Value::after);
        Self { after, until: lifetime.or(own).and_then(Entry::until) }
    }

    /// Whether a part with this [effective time](super::KeyedEntry::effective_time) is alive. If the key has ended, parts from
    /// that moment on are its next life.
    pub fn includes(&self, effective: Timestamp, now: impl FnOnce() -> Timestamp) -> bool {
        self.is_later(effective)
            && self.until.is_none_or(|until| effective >= until || now() < until)
    }

    /// Whether all parts from this time on are alive.
    pub fn includes_all_since(&self, first: Timestamp, now: Timestamp) -> bool {
        self.is_later(first) && self.until.is_none_or(|until| now < until)
    }

    /// Whether the own entry with this timestamp is alive, if it has a value.
    pub(super) fn includes_own(&self, written: Timestamp, now: impl FnOnce() -> Timestamp) -> bool {
        self.is_later(written) && self.until.is_none_or(|until| now() < until)
    }

    /// If another statement follows at this time: the end of the life before it.
    pub fn end_before(&self, now: Timestamp) -> Option<Timestamp> {
        self.until.filter(|until| *until <= now).or(self.after)
    }

    /// Whether this follows the life `before` without a gap, so that the same parts are alive. A lifetime can name the
    /// horizon as the end of an earlier life although there was none (see [`KeyState::life_before`](super::KeyState::life_before)).
    pub fn continues(&self, before: Self, now: Timestamp, horizon: Timestamp) -> bool {
        let is_same_life =
            self.after == before.after || self.after.max(before.after) <= Some(horizon);
        is_same_life && before.until.is_none_or(|until| now < until)
    }

    /// Whether this is not from an earlier life.
    fn is_later(&self, time: Timestamp) -> bool {
        self.after.is_none_or(|after| time >= after)
    }
}

impl Found {
    pub(super) fn of(entry: &Entry) -> Option<Self> {
        Some(Self { value: entry.value()?.clone(), timestamp: entry.version.timestamp })
    }

    /// The number in the base plus all shares. If the base is no number, the shares do not count: they are from somebody
    /// who did not know it yet.
    pub(super) fn total<'a>(
        base: Option<&Entry>,
        shares: impl Iterator<Item = &'a Entry>,
    ) -> Option<Self> {
        let mut shares = shares.peekable();
        let number = base.and_then(Entry::value).map_or(Some(0), Value::as_number);
        let Some(mut total) = number.map(i128::from).filter(|_| shares.peek().is_some()) else {
            return base.and_then(Self::of);
        };
        let mut timestamp = base.map_or(Timestamp::ZERO, |base| base.version.timestamp);
        for share in shares {
            total += i128::from(share.value().and_then(Value::as_sum).unwrap_or_default());
            timestamp = timestamp.max(share.version.timestamp);
        }
        Some(Self { value: Value::new(total.to_string()), timestamp })
    }
}
