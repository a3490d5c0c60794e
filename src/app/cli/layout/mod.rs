//! `lally layout`: shows and changes which nodes hold which partitions.
//!
//! `args` has the arguments, `run` talks to the node and the operator, and `output` formats the responses.

pub(crate) mod args;
pub(crate) mod output;
pub(crate) mod run;

pub(crate) use args::LayoutArgs;
pub(crate) use run::layout;
