//! Accepts connections, reads from them and writes to them. Also has the state that all connections share.

pub(crate) mod client_stream;
pub(crate) mod clients;
pub(crate) mod connection;
pub(crate) mod executor;
pub(crate) mod gateway;
pub(crate) mod server;
pub(crate) mod services;
pub(crate) mod shared;
pub(crate) mod unix_socket;
