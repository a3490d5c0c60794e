//! The command line, and the commands, such as `lally get` and `lally log check`.
//!
//! [`CommandLine`] defines the arguments. Each command has an argument type next to its code, which `clap` fills.
//! The documentation of these types is the text of `--help`, where `clap` leaves out the last period.
//! [`main`] runs the commands. They connect to nodes through `remote`.

mod backup;
mod bench;
mod command;
mod command_error;
mod command_line;
mod config_command;
mod entry;
mod layout;
mod log;
mod manual;
mod names;
mod remote;
mod requests;
mod secrets;
mod transfer;
mod watch;

pub use command_line::{Command, CommandLine};
pub use entry::main;
