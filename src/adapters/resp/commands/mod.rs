//! The commands, and what they do with the data.
//!
//! `table` lists all of them, and `context` is what they work with. Each is a function that reads and writes within one
//! [`Transaction`](crate::ports::Transaction). It does not know on which node it runs, or whether a transaction or a script has
//! called it. What concerns a connection, such as `AUTH`, is in `server`.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]
#![expect(clippy::unnecessary_wraps, reason = "all commands have the same signature")]

pub(crate) mod batch;
mod bitmaps;
pub(crate) mod command;
pub(crate) mod context;
#[cfg(test)]
mod costs;
pub(crate) mod databases;
pub(crate) mod events;
mod execution;
mod field_expiry;
mod functions;
mod general;
mod geo;
mod hashes;
pub(crate) mod hyperloglogs;
pub(crate) mod import;
pub(crate) mod import_parts;
pub(crate) mod keys;
mod lcs;
pub(crate) mod listing;
mod lists;
mod members;
pub(crate) mod monitor_lines;
pub(crate) mod permissions;
pub(crate) mod refused;
pub(crate) mod report;
mod restore;
pub(crate) mod scope;
mod scripting;
mod sets;
mod sort;
mod sorted_set_algebra;
mod sorted_sets;
pub(crate) mod streams;
mod strings;
pub(crate) mod subcommands;
pub(crate) mod table;
pub(crate) mod watched;
