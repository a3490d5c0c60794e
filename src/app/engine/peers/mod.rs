//! The other nodes: membership, reachability, and the messages from and to them.

pub(crate) mod announcement_result;
pub(crate) mod identity;
pub(crate) mod membership;
pub(crate) mod peer_rpc;
pub(crate) mod peer_service;
pub(crate) mod peer_state;
pub(crate) mod reachability;
