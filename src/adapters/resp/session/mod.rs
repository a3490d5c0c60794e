//! The state of one connection, and the commands that change it.

pub(crate) mod blocking;
pub(crate) mod download;
pub(crate) mod handshake;
pub(crate) mod session;
pub(crate) mod transaction;
