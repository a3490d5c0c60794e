//! What is known of each command: its name, arguments, keys, flags and permissions.

pub(crate) mod command;
pub(crate) mod flags;
pub(crate) mod permissions;
pub(crate) mod refused;
pub(crate) mod scope;
pub(crate) mod subcommands;
pub(crate) mod table;
