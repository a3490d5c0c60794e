//! The `Store` port: the records of this node, in memory.

use std::ops::RangeInclusive;

use lally_domain::{KeyHash, Record};

/// A map from keys to [records](Record). It knows nothing of what is in them.
///
/// Contract (suite: [`store_contract`](crate::store_contract)):
/// * `update` MUST call `change` exactly once, and atomically: no other call for that key runs meanwhile.
/// * A `read` or `scan` that begins after an `update` has returned MUST see its result, or a later one.
/// * Different keys may have the same hash.
/// * No method may block on anything but its own locks. Callers never call the store from `change` or `visit`.
pub trait Store: Send + Sync + 'static {
    /// The record of the key with this hash and these bytes. Cloning a record costs O(1).
    fn read(&self, hash: KeyHash, key: &[u8]) -> Option<Record>;

    /// Changes the record of a key. If there is none, `change` gets a [new](Record::new) one. A record that
    /// [is empty](Record::is_empty) afterwards is removed.
    fn update(&self, hash: KeyHash, key: &[u8], change: &mut ChangeRecord<'_>);

    /// Passes the records in a hash range to `visit`, in hash order, until it returns `false`. A record that exists
    /// throughout is visited exactly once. The cost should depend on the records visited, not on the size of the
    /// store.
    fn scan(&self, range: RangeInclusive<KeyHash>, visit: &mut VisitRecord<'_>);
}

/// See [`Store::update`].
pub type ChangeRecord<'a> = dyn FnMut(&mut Record) + 'a;

/// See [`Store::scan`].
pub type VisitRecord<'a> = dyn FnMut(KeyHash, &Record) -> bool + 'a;
