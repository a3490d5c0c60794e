//! The data: what a node holds of a key, how entries merge, and the rules of each data type.
//!
//! * `record` is all that a node holds of one key. `merge` has the rules that change it, and `expiry` says when it lives.
//! * `collection` shows the members that live. `list`, `set`, `sorted_set`, `string` and `counter` have the rules of the
//!   types. A hash needs none of its own: its fields are strings and counters. `floor` removes many elements of a list.
//! * `parts`, `tree`, `block` and `cell` keep members in order and in little memory, each built of the next.

mod block;
mod cell;
mod collection;
pub mod counter;
mod expiry;
mod floor;
pub mod list;
mod merge;
mod parts;
mod record;
pub mod set;
pub mod sorted_set;
mod stats;
pub mod string;
mod tree;
pub mod work;

pub(super) use cell::Cell;
pub use cell::Unpacked;
pub use collection::{Collection, Element, IndexRange};
pub use expiry::{KEPT_NS, Life};
pub use floor::Floor;
pub use merge::{Editor, Effect, KeyChange, Merged};
pub use record::Record;
pub use sorted_set::Score;
pub use stats::StoreStats;
