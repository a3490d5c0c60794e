//! Keys: their format, their database and partition, and how many of them are selected and listed.

pub(crate) mod database;
pub(crate) mod internal_key;
pub(crate) mod key;
pub(crate) mod key_filter;
pub(crate) mod key_list;
pub(crate) mod listing;
pub(crate) mod partition;
