//! Replies to other nodes. `connections` accepts them, and `data_server` handles their reads and writes.

pub(crate) mod connections;
pub(crate) mod data_server;
pub(crate) mod server;
pub(crate) mod streams;
