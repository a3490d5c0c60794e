//! Code that all client protocols share.
//!
//! * `access`: what the token of a client allows.
//! * `admission`, `connections`: limits for requests, their memory, and connections.
//! * `errors`: why a request was refused, with the code that clients see.
//! * `http_client`: outgoing HTTP connections, for the command line and webhooks.
//! * `metrics`, `command_stats`, `slow_log`, `activity`, `history`: what happened to requests.
//! * `options`: the limits, some of which can be changed while servers run.
//! * `outgoing`: sends small responses together.
//! * `redis_gateway`: Redis commands for clients of HTTP.
//! * `shutdown`: how servers stop without failing a request.
//!
//! `http` and `resp` are built on this, so both have the same limits, errors and metrics.

#![cfg_attr(test, allow(clippy::cast_possible_truncation, reason = "numbers in tests are small"))]
#![allow(clippy::missing_errors_doc, reason = "the docs say in prose when a function fails")]

pub mod access;
pub mod admission;
pub mod connections;
pub mod errors;
pub mod http_client;
pub mod options;
pub mod outgoing;
pub mod redis_gateway;
pub mod reply_budget;
pub mod shutdown;
pub mod stats;
