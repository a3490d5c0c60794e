//! How the replicas of a key agree: quorums, read repair, hints, digests, and garbage collection of tombstones.

pub(crate) mod arrival;
pub(crate) mod completeness;
pub(crate) mod confirmation;
pub(crate) mod digest;
pub(crate) mod gc_watermark;
pub(crate) mod hints;
pub(crate) mod quorum;
pub(crate) mod read_quorum;
pub(crate) mod summary;
pub(crate) mod write_quorum;
