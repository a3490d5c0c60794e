//! What the [write path](crate::shard) needs in a cluster: a primary, and ordered streams between the nodes.

pub(crate) mod confirm;
pub(crate) mod inbox;
pub(crate) mod role;
pub(crate) mod waiting;
