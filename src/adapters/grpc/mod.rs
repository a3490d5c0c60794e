//! Communication between nodes over gRPC (`lally.v1`).
//!
//! * `peers` calls other nodes. It has three connections to each: one for reads and writes (`links`), one for control
//!   calls, gossip and heartbeats, and one for bulk transfers, which therefore never delay the others.
//! * `server` answers other nodes. `data_server` handles their reads and writes.
//! * `dial` opens connections, by default over `tcp`. `connections` accepts them.
//! * `handshake`, `convert` and `fragments` define the messages. `wire` is generated.
//!
//! No type of tonic or prost leaves this module.

mod calls;
mod chunk_stream;
mod connections;
mod convert;
mod convert_packets;
mod convert_reads;
mod data_server;
mod dial;
mod fragments;
mod gossip;
mod handshake;
mod last_addresses;
mod link;
mod links;
mod member_lists;
mod options;
mod packet_link;
mod peers;
mod server;
mod streams;
mod tcp;
mod wire;

pub use dial::{ByteStream, Dial, Upgrade};
pub use options::GrpcOptions;
pub use peers::GrpcPeers;
pub use server::{ServerOptions, serve, serve_connections};
