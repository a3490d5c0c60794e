//! Connections: accepting them, their state, and the commands that concern them or the node.

mod census;
pub(crate) mod client_calls;
mod client_stream;
mod clients;
mod cluster_port;
mod config;
mod connection;
mod info;
mod inspection;
mod listings;
pub(crate) mod messages;
pub(crate) mod monitor;
pub(crate) mod sentinel;
pub(crate) mod server;
mod session;
mod session_calls;
pub(crate) mod shared;
mod split;
mod stats;
mod subscriptions;
mod sync;
mod trackers;
mod tracking;
pub(crate) mod unix_socket;
mod waiting;
