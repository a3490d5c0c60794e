//! The target of a read, the types of keys, and the value that a read finds.

use crate::{Key, Timestamp, Value, ValueKind};

/// What a reader asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadTarget {
    /// The value of a key or a member, with its shares if it is a counter.
    Value(Key),
    /// Members of a key.
    Members {
        /// The key.
        key: Key,
        /// If set, only members after this one are read.
        after: Option<Key>,
        /// The maximum number of members. Removed members are returned too, but do not count. If the members are
        /// long, there may be fewer.
        limit: usize,
    },
}

impl KeyType {
    /// The type of a key with this member.
    pub fn of_member(value: &Value) -> Self {
        Self::of_kind(value.kind())
    }

    /// The type of a key with a member of this kind.
    pub(crate) const fn of_kind(kind: ValueKind) -> Self {
        match kind {
            ValueKind::Bits | ValueKind::Registers => Self::String,
            ValueKind::Nothing => Self::Set,
            ValueKind::Score => Self::SortedSet,
            ValueKind::Element => Self::List,
            ValueKind::StreamEntry | ValueKind::StreamState => Self::Stream,
            _ => Self::Hash,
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

/// The data type of a key, derived from what it holds.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum KeyType {
    /// A string. A counter is a string, too.
    String,
    /// A hash: its members have values.
    Hash,
    /// A set: its members have no values.
    Set,
    /// A sorted set: its members have scores.
    SortedSet,
    /// A list: its members are positions, and their values are the elements.
    List,
    /// A stream: its members are entries and consumer groups.
    Stream,
}

impl KeyType {
    /// Its name in Redis.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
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
