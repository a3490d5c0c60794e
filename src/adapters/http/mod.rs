//! The HTTP API: JSON in, JSON out, over the [`ClientApi`](crate::ports::ClientApi) port.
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
pub(crate) mod request;
mod server;
pub use crate::adapters::clients::options::{ClientOptions, LiveOptions};
pub use crate::adapters::clients::shutdown::Shutdown;
pub use api::service::service;
pub use client::ask::{Answered, AskError, ask};
pub use client::client::{HttpClient, Remote, RemoteStream};
pub use client::download::{Download, DownloadError};
pub(crate) use json::layout::{LayoutAnswer, MoveAnswer, NodeAnswer};
pub use request::guard::Guard;
pub use request::origins::Origins;
pub use server::server::{HttpSecurity, serve};
