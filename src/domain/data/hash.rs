//! `Hash`: the fields of a key, for readers of single fields.
//!
//! Many fields can [expire](super::field_expiry) at once. Until the node has hidden them, a [`Collection`] of the others costs
//! a step for each of them. This does not.

use std::borrow::Cow;

use crate::domain::Timestamp;

use super::collection::Collection;

/// A snapshot of a hash.
#[derive(Default)]
pub struct Hash {
    /// With the fields that have just expired.
    pub(super) fields: Collection,
    pub(super) len: usize,
    pub(super) now: Timestamp,
}

impl Hash {
    /// The number of fields.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether there are none.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of a field.
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<Cow<'_, [u8]>> {
        self.fields.get(name)?.value_at(self.now)
    }
}
