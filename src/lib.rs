//! Lally: a distributed in-memory key-value database, as a library.
//!
//! This crate re-exports the crates of the workspace, so a program that embeds a node needs no other one. The engine and
//! the adapters know each other only through the ports:
//!
//! ```text
//! main --> app::cli --> app::daemon --> app (the engine) --> ports --> domain
//!                                   \-> adapters ---------/
//! ```
//!
//! [`main`] runs the complete node on your own [`Adapters`]. [`app::Node`] is a node without ports, settings or files.
//!
//! Start reading at [`domain`], then [`ports`]. `ARCHITECTURE.md` has the map.

#[cfg(not(unix))]
compile_error!("Lally runs on Linux and macOS. On Windows, use WSL or Docker.");

pub use lally_cli::main;
pub use lally_daemon::Adapters;
pub use lally_domain as domain;
pub use lally_ports as ports;

/// The implementations of the ports.
pub mod adapters {
    pub use lally_adapters::*;
    pub use lally_config as config;
    pub use lally_file_aof as file_aof;
    pub use lally_formats as formats;
    pub use lally_grpc as grpc;
    pub use lally_http as http;
    pub use lally_raft as raft;
    pub use lally_resp as resp;
}

/// The engine, the daemon that runs it as a process, and the command line.
pub mod app {
    pub use lally_cli as cli;
    pub use lally_daemon as daemon;
    pub use lally_engine::*;
}
