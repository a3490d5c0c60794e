//! Communication between nodes over gRPC (`lally.v1`).
//!
//! [`GrpcPeers`] calls other nodes, and [`serve`] replies to them. No type of tonic or prost leaves this crate.

mod client;
mod messages;
mod server;

pub use client::dial::{ByteStream, Dial, Upgrade};
pub use client::options::GrpcOptions;
pub use client::peers::GrpcPeers;
pub use server::server::{ServerOptions, serve, serve_connections};
// For tests that send invalid messages.
#[doc(hidden)]
pub use messages::wire;
