//! Calls other nodes.
//!
//! `peers` has three connections to each node: one for reads and writes (`links`), one for control calls, gossip and
//! heartbeats, and one for bulk transfers, which therefore never delay the others. `dial` opens them, by default over `tcp`.

pub(crate) mod calls;
pub(crate) mod chunk_stream;
pub(crate) mod dial;
pub(crate) mod gossip;
pub(crate) mod last_addresses;
pub(crate) mod link;
pub(crate) mod links;
pub(crate) mod options;
pub(crate) mod packet_link;
pub(crate) mod peers;
pub(crate) mod tcp;
