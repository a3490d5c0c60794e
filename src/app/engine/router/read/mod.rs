//! Plain reads across the replicas, until their quorum is met.

pub(crate) mod confirmed_read;
pub(crate) mod copies;
pub(crate) mod hedge;
pub(crate) mod quorum_call;
pub(crate) mod read;
