//! The clock that gives versions to writes, and how nodes agree on the time.

pub(crate) mod clock_corrector;
pub(crate) mod clock_refusals;
pub(crate) mod clock_skew;
pub(crate) mod hybrid_clock;
pub(crate) mod node_clock;
