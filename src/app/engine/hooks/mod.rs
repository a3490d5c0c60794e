//! Calls hooks, and makes sure that a slow one does not delay operations.

pub(crate) mod chain;
pub(crate) mod queue;
