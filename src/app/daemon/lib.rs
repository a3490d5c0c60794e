//! A node as a process, with the built-in adapters or your own [`Adapters`].
//!
//! [`run`] is the lifecycle of the process: listen, lock the data directory, replay the log, serve, stop. Errors
//! are found before anything is changed, if possible. Only this crate and `lally_cli` connect the engine with
//! adapters.

mod adapters;
mod addresses;
mod allocator;
mod backups;
mod descriptors;
mod errors;
mod hooks;
mod log_level;
mod named_files;
mod process;
mod reload;
mod reloadables;
mod resources;
mod run;
mod security;
mod standby;
mod storage;
mod telemetry;

pub use adapters::{Adapters, PeerNetwork};
pub use errors::{RunError, refuse_missing};
pub use log_level::SetLogLevel;
pub use named_files::check_files;
pub use process::{RUNTIME_SHUTDOWN_TIMEOUT, serve};
pub use run::{Reloading, Signal, Signals, run};
pub use standby::ServingRuntime;

pub use lally_adapters::systemd::ServiceManager;
