//! The command line, and the commands, such as `lally get` and `lally log check`.
//!
//! [`CommandLine`] is what can be typed. The arguments of each command are a type beside its code, which `clap` fills.
//! The documentation of these types is the text of `--help`, where `clap` leaves out the last period. [`perform`] runs
//! the commands. They connect to nodes through `remote`.

mod ask;
mod backup;
mod bench;
mod command;
mod command_error;
mod command_line;
mod config_command;
mod layout;
mod log_check;
mod log_command;
mod log_dump;
mod log_import;
mod log_repair;
mod manual;
mod names;
mod remote;
mod secrets;
mod transfer;
mod watch;

pub use command::perform;
pub use command_line::{Command, CommandLine};
