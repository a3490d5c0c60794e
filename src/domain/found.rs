//! What a reader asks for, and what it finds: a value, a map, a set, or nothing any more.

use super::{Key, Timestamp, Value, ValueKind};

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
        Self::of_kind(value.kind())
    }

    /// The type of a key with a member of this kind.
    pub(super) const fn of_kind(kind: ValueKind) -> Self {
        match kind {
            ValueKind::Bits | ValueKind::Registers => Self::Value,
            ValueKind::Nothing => Self::Set,
            ValueKind::Score => Self::SortedSet,
            ValueKind::Element => Self::List,
            ValueKind::StreamEntry | ValueKind::StreamState => Self::Stream,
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
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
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
    /// Its members are entries and consumer groups.
    Stream,
}

impl KeyType {
    /// Its name in Redis.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Value => "string",
            Self::Map => "hash",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::List => "list",
            Self::Stream => "stream",
        }
    }
}

/// A value that a reader finds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The value. For a counter, its number as text.
    pub value: Value,
    /// When it was last changed.
    pub timestamp: Timestamp,
    /// When it expires, if it is a field with an expiry of its own.
    pub expires: Option<Timestamp>,
}
