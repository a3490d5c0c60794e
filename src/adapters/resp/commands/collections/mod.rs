//! Commands for hashes, lists, sets and sorted sets.

pub(crate) mod field_expiry;
pub(crate) mod geo;
pub(crate) mod hashes;
pub(crate) mod lists;
pub(crate) mod members;
pub(crate) mod sets;
pub(crate) mod sorted_set_algebra;
pub(crate) mod sorted_sets;
