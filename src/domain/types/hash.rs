//! `Hash`: the fields of a key, for readers of single fields.
//!
//! Many fields can [expire](crate::record::field_expiry) at once. Until the node has hidden them, building a
//! [`Collection`] costs a step for each expired field. A `Hash` avoids that cost.

use std::borrow::Cow;

use crate::{Collection, Timestamp};

/// A snapshot of a hash.
#[derive(Default)]
pub struct Hash {
    /// The fields, including those that have expired but are not hidden yet.
    pub(crate) fields: Collection,
    pub(crate) len: usize,
    pub(crate) now: Timestamp,
}

impl Hash {
    /// The number of fields.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether the hash has no fields.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of a field.
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<Cow<'_, [u8]>> {
        self.fields.get(name)?.value_at(self.now)
    }
}
