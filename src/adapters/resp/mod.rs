//! The Redis protocol, over the [`ClientApi`](crate::ports::ClientApi) port.
//!
//! * `protocol`: parsing requests, and writing replies.
//! * `commands`: the commands, and what they do with the data.
//! * `scripts`: Lua.
//! * `server`: connections, and the commands that concern them.
//!
//! Commands on the data are a [`Program`](crate::ports::Program), which the node runs where it has to. So this module knows
//! nothing of quorums or replicas. In a partitioned cluster, it makes one program for each shard.
//! `docs/redis.md` is the reference for users.

pub(crate) mod commands;
pub(crate) mod protocol;
pub(crate) mod scripts;
pub(crate) mod server;

pub use commands::table::can_deny;
pub use server::programs::RedisPrograms;
pub use server::server::{Listeners, RedisSecurity, serve, serve_stream};
pub use server::unix_socket::UnixSocket;
