//! Lally: a distributed in-memory key-value database, as a library.
//!
//! The binary runs `app::daemon` with the production adapters. A program that embeds a node can choose others. Each
//! layer uses only those to its right:
//!
//! ```text
//! main --> app --> adapters --> ports --> domain
//! ```
//!
//! Start reading at [`domain`], then [`ports`]. `ARCHITECTURE.md` has the map.

#![cfg_attr(
    test,
    allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "numbers in tests are small"
    )
)]

#[cfg(not(unix))]
compile_error!("Lally runs on Linux and macOS. On Windows, use WSL or Docker.");

pub mod adapters;
pub mod app;
pub mod domain;
#[cfg(test)]
mod log_lines;
pub mod ports;
