//! `lally bench`: puts nodes under load and measures throughput and latency.
//!
//! `args` has the arguments, `run` is the command. `workload` creates requests, `connection` sends them, `load` keeps
//! all connections busy and on time, `tally` counts, `report` and `plot` show the result.

pub(crate) mod args;
pub(crate) mod connection;
pub(crate) mod load;
pub(crate) mod plot;
pub(crate) mod redis;
pub(crate) mod report;
pub(crate) mod run;
pub(crate) mod tally;
pub(crate) mod workload;

pub(crate) use args::BenchArgs;
pub(crate) use run::bench;
