//! What happened to requests: counters, latencies, hot keys, the last hour and the slow log.

pub mod activity;
pub mod command_stats;
pub mod history;
pub mod metrics;
pub mod slow_log;
