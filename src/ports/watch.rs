//! What clients may ask about many keys: listings, and changes as they happen.

use async_trait::async_trait;

use crate::domain::{Cursor, Found, Key, Timestamp, Value};

use super::Answer;

/// A request for some of the keys.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Listing {
    /// Only keys that begin with these bytes.
    pub prefix: Vec<u8>,
    /// Where the page begins.
    pub from: Cursor,
    /// The maximum number of keys. A few more are possible.
    pub limit: usize,
}

/// A request for some members of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberListing {
    /// The key.
    pub key: Key,
    /// Only members behind this one.
    pub after: Option<Key>,
    /// The maximum number of members.
    pub limit: usize,
}

/// Some members of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberPage {
    /// The members, in order, each with its value. There may be none although more follow.
    pub members: Vec<(Key, Found)>,
    /// If more follow: the member behind which they do.
    pub next: Option<Key>,
    /// How the read went, and when the key expires.
    pub answer: Answer,
}

/// A request for changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    /// Only keys that begin with these bytes.
    pub prefix: Vec<u8>,
    /// Where the changes begin.
    pub from: WatchStart,
}

/// Where the changes begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchStart {
    /// With the next one.
    Now,
    /// With all keys that exist.
    Beginning,
    /// After this [position](Changes::position). If the node does not know it any more, it sends a reset.
    After(String),
}

/// A change of a key, or of what the client knows.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Change {
    /// The client must forget all keys. Those that exist follow.
    Reset,
    /// The client now knows all keys.
    Synced,
    /// The key or the member has this value.
    Added {
        /// The key, or the member of a map or set.
        key: Key,
        /// Its value.
        value: Value,
        /// The version of the value.
        timestamp: Timestamp,
        /// When it expires, if it does.
        expires: Option<Timestamp>,
    },
    /// The key was removed, with all its members, or this member.
    Removed {
        /// The key or the member.
        key: Key,
    },
    /// The key has expired.
    Expired {
        /// The key.
        key: Key,
    },
}

/// Some changes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Changes {
    /// The changes, in order. There may be none. The same state of a key may come twice.
    pub changes: Vec<Change>,
    /// If the connection breaks after these changes, the client continues from here.
    pub position: Option<String>,
}

/// Waits for changes of some keys, for one client that wants to do something with them, such as to take an element from a
/// list.
#[async_trait]
pub trait ChangeWaiter: Send + 'static {
    /// Returns when it is the turn of this client. The turn ends with the next call, or when this is dropped. Cancel safe.
    async fn next(&mut self);
}

/// Changes as they happen.
#[cfg_attr(test, mockall::automock)]
#[async_trait]
pub trait ChangeStream: Send + 'static {
    /// The next changes; `None` when the node stops, or a partition has no owner. Returns within about a second, even if there are none. Cancel
    /// safe: no change is lost.
    async fn next(&mut self) -> Option<Changes>;
}
