//! Streams: entries in the order of their ids, and consumer groups.
//!
//! All of a stream is ordinary members of its key, so it needs no merge rule of its own. `names` says which members there are.
//! `stream` adds and trims entries, and `group` delivers them. Both only read a snapshot, and return the [`Changes`] to write.

mod entry;
mod group;
mod id;
mod names;
mod stream;

pub use entry::StreamEntry;
pub use group::{Claim, Claimed, Consumer, Group, MAX_NAME_BYTES, Pending};
pub use id::{NewId, StreamId};
pub(super) use names::pending_index_name;
pub use names::{Awaited, is_member};
pub use stream::{Changes, Stream, StreamError, StreamWriter, Totals, Trim};
