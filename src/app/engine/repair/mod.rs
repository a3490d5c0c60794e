//! Makes replicas equal again: hinted handoff, read repair and anti-entropy. Also drops old tombstones.

pub(crate) mod anti_entropy;
pub(crate) mod digest_check;
pub(crate) mod exchange;
pub(crate) mod hinted_handoff;
pub(crate) mod late_removals;
pub(crate) mod read_repair;
pub(crate) mod replication_lag;
pub(crate) mod resurrected;
