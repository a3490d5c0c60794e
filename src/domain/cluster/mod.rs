//! Membership: which nodes form the cluster, and how a node joins, restarts, stops and is forgotten.

pub(crate) mod clock;
pub(crate) mod cluster_relation;
#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod forget_node;
pub(crate) mod membership;
pub(crate) mod primary;
pub(crate) mod restart;
pub(crate) mod seeds;
pub(crate) mod start;
pub(crate) mod stopping;
