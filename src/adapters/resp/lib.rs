//! The Redis protocol, over the [`ClientApi`](lally_ports::ClientApi) port.
//!
//! A command passes these folders in order:
//!
//! * `server` accepts connections, and `protocol` parses requests and writes replies.
//! * `table` says what is known of each command.
//! * `session` has the state of a connection, and collects commands into batches.
//! * `execution` runs a batch at the primary, by calling `commands` and `scripts`.
//!
//! `pubsub`, `cluster` and `admin` have the commands that do not work on keys. This crate knows nothing of quorums or
//! replicas. `docs/redis.md` is the reference for users.

mod admin;
mod cluster;
mod commands;
mod execution;
mod protocol;
mod pubsub;
mod scripts;
mod server;
mod session;
mod table;

pub use scripts::library::library_name;
pub use server::executor::RedisExecutor;
pub use server::server::{Listeners, RedisSecurity, serve, serve_stream};
pub use server::unix_socket::UnixSocket;
pub use table::command::Command;
pub use table::table::can_deny;
