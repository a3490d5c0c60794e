//! How a record keeps its members in order and in little memory.
//!
//! `parts`, `tree`, `block` and `cell` are each built of the next one.

pub(crate) mod block;
pub(crate) mod cell;
pub(crate) mod parts;
pub(crate) mod shared_bytes;
pub(crate) mod stats;
pub(crate) mod tree;
pub(crate) mod varint;
pub mod work;
