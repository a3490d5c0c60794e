//! `lally layout`: shows and changes which nodes hold which partitions.
//!
//! `args` has the arguments, `run` talks to the node and the operator, and `output` formats the answers.

mod args;
mod output;
mod run;

pub(crate) use args::LayoutArgs;
pub(crate) use run::layout;
