//! The HTTP API: JSON in, JSON out, over the [`ClientApi`](lally_ports::ClientApi) port.
//!
//! * `server`: connections, timeouts and shutdown.
//! * `request`: access control, limits, and reading bodies.
//! * `api`: the routes and what they do.
//! * `json`: parsing requests, and writing responses and errors.
//! * `metrics`: counters, and `GET /metrics`.
//! * `client`: how commands call a node.
//! * `console`: the files of the web console.
//!
//! There is no stack of middleware, because each layer would cost an allocation per request. This module knows
//! nothing of quorums, replicas or the log. The port decides how long a value may be.

mod api;
mod client;
mod console;
mod json;
mod metrics;
pub mod request;
mod server;
pub use api::service::service;
pub use client::download::{Download, DownloadError};
pub use client::request::{NodeResponse, RequestError, send_request};
pub use json::layout::{LayoutMove, LayoutNode, LayoutResponse, LayoutShard};
pub use lally_clients::http_client::{HttpClient, Remote, RemoteStream};
pub use lally_clients::options::{ClientOptions, LiveOptions};
pub use lally_clients::shutdown::Shutdown;
pub use request::guard::Guard;
pub use request::origins::Origins;
pub use server::server::{HttpSecurity, serve};
