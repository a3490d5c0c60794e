//! The `lally log` commands, which work on log files while no node uses them.

pub(crate) mod check;
pub(crate) mod command;
pub(crate) mod dump;
pub(crate) mod import;
pub(crate) mod repair;
