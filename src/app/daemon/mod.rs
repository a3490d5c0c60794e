//! A node as a process, with the production adapters.
//!
//! [`run`] is the life of the process: listen, lock the data directory, replay the log, serve, stop. Errors
//! are found before anything is changed, if possible. Together with `cli`, this is the only part of the
//! application that names adapters.

mod addresses;
mod allocator;
mod backups;
mod descriptors;
pub(crate) mod errors;
mod hooks;
mod log_level;
pub(crate) mod named_files;
mod reload;
mod reloadables;
mod resources;
mod run;
mod security;
mod standby;
mod storage;
mod telemetry;

pub use errors::RunError;
pub use log_level::SetLogLevel;
pub use run::{Reloading, Signal, Signals, run};
pub use standby::ServingRuntime;

pub use crate::adapters::systemd::{NOTIFY_SOCKET, ServiceManager};
