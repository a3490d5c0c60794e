//! Connections: accepting them, their state, and the commands that concern them or the node.

mod census;
pub(crate) mod client_calls;
mod client_stream;
mod clients;
mod connection;
mod info;
pub(crate) mod messages;
pub(crate) mod server;
mod session;
mod session_calls;
pub(crate) mod shared;
mod subscriptions;
mod waiting;
