//! What a node holds of one key, and how its entries merge.
//!
//! An `entry` is a `value` or a tombstone with a `version`. A `record` has all entries of a key, and `merge` has the rules
//! that change it. `expiry`, `field_expiry` and `range_tombstone` say which entries still count.

pub(crate) mod entry;
pub(crate) mod expiry;
pub(crate) mod expiry_queue;
pub(crate) mod field_expiry;
#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod found;
pub(crate) mod key_state;
pub(crate) mod merge;
pub(crate) mod packed;
pub(crate) mod range_tombstone;
pub(crate) mod record;
pub(crate) mod serialized;
pub(crate) mod value;
pub(crate) mod version;
