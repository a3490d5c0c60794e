//! The store of the binary: many hash tables.
//!
//! * `store` holds entries, digests and counts.
//! * `table` is one of the tables. `merge` puts entries into it, and `listing` finds its keys in order.
//! * `entry_map` is a hash table that leaves little memory empty.
//! * `group` has the parts of one key, in order.
//! * `fingerprint_cache` keeps the fingerprints of long values, so that they are not hashed twice.
//! * `table_number` says which table holds a key.

mod entry_map;
mod fingerprint_cache;
mod group;
mod listing;
mod merge;
mod store;
mod table;
mod table_number;

pub use store::TableStore;
