//! The commands on data.
//!
//! Each is a function that reads and writes within one [`Transaction`](lally_ports::Transaction). It does not know on
//! which node it runs, or whether a transaction or a script has called it.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]
#![expect(clippy::unnecessary_wraps, reason = "all commands have the same signature")]

pub(crate) mod collections;
pub(crate) mod functions;
pub(crate) mod general;
pub(crate) mod keys;
pub(crate) mod listing;
pub(crate) mod restore;
pub(crate) mod scripting;
pub(crate) mod sort;
pub(crate) mod streams;
pub(crate) mod strings;
