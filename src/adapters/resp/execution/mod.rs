//! Executes batches of commands in a transaction, and reports what they did.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

pub(crate) mod batch;
pub(crate) mod context;
#[cfg(test)]
pub(crate) mod costs;
pub(crate) mod databases;
pub(crate) mod events;
pub(crate) mod execute;
pub(crate) mod import;
pub(crate) mod import_parts;
pub(crate) mod monitor_lines;
pub(crate) mod report;
pub(crate) mod watched;
