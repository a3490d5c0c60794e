//! What every protocol for clients needs, whatever its requests look like.
//!
//! * `access`: what the token of a client allows.
//! * `admission`, `connections`: limits for requests, their memory, and connections.
//! * `errors`: why a request was refused, with the code that clients see.
//! * `metrics`, `command_stats`, `slow_log`, `activity`, `history`: what happened to requests.
//! * `options`: the limits, some of which can be changed while servers run.
//! * `outgoing`: sends small responses together.
//! * `redis_gateway`: Redis commands for clients of HTTP.
//! * `shutdown`: how servers stop without failing a request.
//!
//! `http` and `resp` are built on this, so both have the same limits, errors and metrics.

pub(crate) mod access;
pub(crate) mod activity;
pub(crate) mod admission;
pub(crate) mod command_stats;
pub(crate) mod connections;
pub(crate) mod errors;
pub(crate) mod history;
pub(crate) mod metrics;
pub(crate) mod options;
pub(crate) mod outgoing;
pub(crate) mod redis_gateway;
pub(crate) mod reply_budget;
pub(crate) mod shutdown;
pub(crate) mod slow_log;
