//! The rules of each data type, one module per type.
//!
//! `collection` is the base of lists, sets and hashes. `bitmap` and `hyperloglog` change strings in `pages`. `geo` finds
//! places in a sorted set, and `subsequence` compares two strings.

pub mod bitmap;
pub(crate) mod collection;
pub mod counter;
pub mod geo;
pub(crate) mod hash;
pub mod hyperloglog;
pub mod list;
pub(crate) mod pages;
pub mod set;
pub mod sorted_set;
pub mod stream;
pub mod string;
pub mod subsequence;
