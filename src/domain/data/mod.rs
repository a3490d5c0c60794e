//! The data: what a node holds of a key, how entries merge, and the rules of each data type.
//!
//! * `record` is all that a node holds of one key. `merge` has the rules that change it, and `expiry` says when it lives.
//! * `collection` shows the members that live. `list`, `set`, `sorted_set`, `string` and `counter` have the rules of the
//!   types. The fields of a `hash` are strings and counters. `floor` removes many elements of a list.
//! * `bitmap` and `hyperloglog` change strings in `pages`. `field_expiry` says when a field lives.
//! * `stream` has streams and their consumer groups.
//! * `geo` finds places in a sorted set, and `subsequence` compares two strings.
//! * `parts`, `tree`, `block` and `cell` keep members in order and in little memory, each built of the next.

pub mod bitmap;
mod block;
mod cell;
mod collection;
pub mod counter;
mod expiry;
mod field_expiry;
#[cfg(test)]
mod fixture;
mod floor;
pub mod geo;
mod hash;
pub mod hyperloglog;
pub mod list;
mod merge;
pub(super) mod pages;
mod parts;
mod record;
pub mod set;
pub mod sorted_set;
mod stats;
pub mod stream;
pub mod string;
pub mod subsequence;
mod tree;
pub mod work;

pub(super) use cell::Cell;
pub use cell::Unpacked;
pub use collection::{Collection, Element, IndexRange};
pub use expiry::{KEPT_NS, Life};
pub(super) use field_expiry::FieldLife;
pub use floor::Floor;
pub use hash::Hash;
pub use merge::{Editor, Effect, KeyChange, Merged};
pub use pages::PageWrite;
pub use record::Record;
pub use sorted_set::Score;
pub use stats::StoreStats;
