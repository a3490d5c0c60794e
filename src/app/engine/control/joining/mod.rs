//! How a node finds its cluster, gets the data and starts to count for quorums.

pub(crate) mod announcer;
pub(crate) mod join;
pub(crate) mod round;
