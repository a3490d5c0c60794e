//! Counters, and `GET /metrics`.

pub(crate) mod delivery_metrics;
pub(crate) mod exporter;
mod layout_metrics;
pub(crate) mod process;
