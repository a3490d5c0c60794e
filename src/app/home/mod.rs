//! What the [write path](super::write) needs in a cluster: a home node, and ordered streams between the nodes.

pub(crate) mod confirm;
pub(crate) mod inbox;
pub(crate) mod mail;
pub(crate) mod role;
pub(crate) mod waiting;
