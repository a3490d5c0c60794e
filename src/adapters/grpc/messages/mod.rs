//! The messages between nodes, and their conversion from and to domain values. `wire` is generated.

pub(crate) mod convert;
pub(crate) mod convert_packets;
pub(crate) mod convert_reads;
pub(crate) mod fragments;
pub(crate) mod handshake;
pub(crate) mod node_lists;
pub mod wire;
