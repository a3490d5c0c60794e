//! How the cluster looks to Redis clients: Sentinel, Redis Cluster, and commands that span shards.

pub(crate) mod address;
pub(crate) mod cluster_port;
pub(crate) mod listings;
pub(crate) mod routing;
pub(crate) mod sentinel;
pub(crate) mod slot_map;
pub(crate) mod split;
pub(crate) mod split_rounds;
