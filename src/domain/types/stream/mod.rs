//! Streams: entries in the order of their ids, and consumer groups.
//!
//! All of a stream is ordinary members of its key, so it needs no merge rule of its own. `names` says which members there are.
//! `stream` adds and trims entries, and `group` delivers them. Both only read a snapshot, and return the [`Changes`] to write.

pub(crate) mod entry;
pub(crate) mod group;
pub(crate) mod id;
pub(crate) mod names;
pub(crate) mod stream;

pub use entry::StreamEntry;
pub use group::{Claim, Claimed, Consumer, Group, MAX_NAME_BYTES, Pending};
pub use id::{NewId, StreamId};
pub use names::{Awaited, is_member};
pub use stream::{Changes, Stream, StreamError, StreamWriter, Totals, Trim};
