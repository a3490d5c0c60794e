//! What clients may ask about many keys: listings, and changes as they happen.

use async_trait::async_trait;
use lally_domain::{Cursor, Found, Key, Timestamp, Value};

use crate::Answer;

/// A request for one page of keys.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Listing {
    /// Only keys that begin with these bytes.
    pub prefix: Vec<u8>,
    /// Where the page begins.
    pub from: Cursor,
    /// The maximum number of keys. A few more are possible.
    pub limit: usize,
}

/// A request for one page of the members of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberListing {
    /// The key.
    pub key: Key,
    /// Only members after this one.
    pub after: Option<Key>,
    /// The maximum number of members.
    pub limit: usize,
}

/// One page of the members of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberPage {
    /// The members, in order, each with its value. There may be none although more follow.
    pub members: Vec<(Key, Found)>,
    /// The member after which the next page starts. `None` on the last page.
    pub next: Option<Key>,
    /// The outcome of the read, and the key's expiry.
    pub answer: Answer,
}

/// A request to watch keys for changes.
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
    /// Start with the next change.
    Now,
    /// Start with all existing keys.
    Beginning,
    /// After this [position](Changes::position). If the node does not know it any more, it sends a reset.
    After(String),
}

/// An event in a watch stream: a key change, or a change of the client's sync state.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Change {
    /// The client must discard all keys it knows. The existing keys follow.
    Reset,
    /// The client now knows all keys.
    Synced,
    /// The key or the member has this value.
    Added {
        /// The key, or the member of a hash or set.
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

/// A batch of changes from a watch stream.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Changes {
    /// The changes, in order. There may be none. The same state of a key may come twice.
    pub changes: Vec<Change>,
    /// If the connection breaks after these changes, the client continues from here.
    pub position: Option<String>,
}

/// Blocks one client until one of its keys changes, for example to pop an element from a list.
#[async_trait]
pub trait ChangeWaiter: Send + 'static {
    /// Returns when it is the turn of this client. The turn ends with the next call, or when this is dropped. Cancel safe.
    async fn next(&mut self);
}

/// Changes as they happen.
#[cfg_attr(feature = "testing", mockall::automock)]
#[async_trait]
pub trait ChangeStream: Send + 'static {
    /// The next changes; `None` when the node stops, or a partition has no owner. Returns within about a second, even if there are none. Cancel
    /// safe: no change is lost.
    async fn next(&mut self) -> Option<Changes>;
}
