//! Time: the hybrid logical clock, and what a node does when its system clock is wrong.

pub(crate) mod clock_discipline;
pub(crate) mod clock_error;
pub(crate) mod hybrid_clock;
