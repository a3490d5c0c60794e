//! Reads that cover all partitions: listings, counts, memory usage and exports. Each asks one owner of each partition.

pub(crate) mod exports;
pub(crate) mod listing;
pub(crate) mod sources;
pub(crate) mod usage;
