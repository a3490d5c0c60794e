//! The primary of a shard: which node it is, and how its commits reach the other nodes.

pub(crate) mod blocked_clients;
pub(crate) mod commit_stream;
pub(crate) mod late_calls;
pub(crate) mod placement;
pub(crate) mod primary_role;
pub(crate) mod role_messages;
