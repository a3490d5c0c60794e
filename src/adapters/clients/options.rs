//! The limits for clients. Every size has a limit, and every wait has a timeout.
//!
//! Some can be changed while the server runs ([`LiveOptions`]). They are read for each request, at the cost of a load
//! from memory.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use crate::connections::Connections;
use crate::errors::{ApiError, Code};
use crate::redis_gateway::RedisGateway;
use crate::reply_budget::ReplyBudget;
use crate::shutdown::Shutdown;
use crate::stats::metrics::Metrics;

/// Limits for clients, whatever their protocol. Those for bodies, headers and the console concern HTTP only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientOptions {
    /// Maximum length of a request body in bytes. A longer one gets 413. JSON may take six bytes for one byte of a
    /// value (`\u0001`), so seven times the longest value is always enough.
    pub max_body_bytes: usize,
    /// How many requests are processed at a time. Further ones get 503 before their bodies are read. If this is too
    /// low, the node refuses bursts that it could handle. If it is too high, requests queue up during an overload.
    pub max_in_flight: usize,
    /// Maximum size of all bodies that did not arrive together with their headers, until their responses are ready.
    /// A request that would exceed it gets 503. It must be at least `max_body_bytes`, or the longest bodies are never
    /// accepted.
    pub max_pending_bytes: usize,
    /// Maximum size of all replies of more than 64 KiB that wait to be sent, in bytes. A read that would exceed it is
    /// refused.
    pub max_reply_memory: usize,
    /// Maximum number of open connections. Further ones are closed at once.
    pub max_connections: usize,
    /// Maximum number of headers per request.
    pub max_headers: usize,
    /// Maximum size of a request's headers in bytes, and of the buffer for its body. At least 8 KiB.
    pub max_header_bytes: usize,
    /// How long a new connection may take to send the headers of its first request.
    pub header_read_timeout: Duration,
    /// How long a connection may take from one response to the end of the next request's headers. Clients keep idle
    /// connections in pools, and get an error if the server closes one just as they use it. So this is longer than
    /// nginx (60 s), Go and reqwest (90 s) keep them.
    pub keep_alive_timeout: Duration,
    /// How long the body of a request may take to arrive. A slower one gets 408.
    pub body_read_timeout: Duration,
    /// Requests on data that take longer are logged, with what they waited for. `None` turns this off.
    pub slow_log_threshold: Option<Duration>,
    /// How long a client may stop reading its response before the connection is closed. Otherwise the response
    /// could stay in memory forever.
    pub write_timeout: Duration,
    /// How long the server waits for running requests when it stops.
    pub drain: Duration,
    /// Whether small responses are sent together, at the end of the runtime's turn. With a single worker thread, this
    /// saves work, because a client with several connections is woken only once. With more threads, it would wake an
    /// idle one.
    pub batch_responses: bool,
    /// Whether the web console is served.
    pub console: bool,
    /// Whether Redis clients read the data of this node, as after `READONLY`.
    pub local_reads: bool,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            max_body_bytes: 7 * 1_024 * 1_024,
            max_in_flight: 1_024,
            max_pending_bytes: 256 * 1_024 * 1_024,
            max_reply_memory: 256 * 1_024 * 1_024,
            max_connections: 4_096,
            max_headers: 64,
            max_header_bytes: 16 * 1_024,
            header_read_timeout: Duration::from_secs(5),
            keep_alive_timeout: Duration::from_secs(120),
            body_read_timeout: Duration::from_secs(10),
            slow_log_threshold: Some(Duration::from_millis(250)),
            write_timeout: Duration::from_secs(30),
            drain: Duration::from_secs(5),
            batch_responses: true,
            console: true,
            local_reads: false,
        }
    }
}

/// The [`ClientOptions`] of a running server. All clones share them.
#[derive(Debug, Clone)]
pub struct LiveOptions(Arc<Live>);

#[derive(Debug)]
struct Live {
    /// The options at the start. Those without a field below never change.
    initial: ClientOptions,
    /// The metrics that all servers with these options share.
    metrics: OnceLock<Arc<Metrics>>,
    redis_gateway: OnceLock<Weak<dyn RedisGateway>>,
    max_body_bytes: AtomicUsize,
    max_in_flight: AtomicUsize,
    max_pending_bytes: AtomicUsize,
    reply_budget: ReplyBudget,
    max_connections: AtomicUsize,
    body_read_timeout_ms: AtomicU64,
}

impl From<ClientOptions> for LiveOptions {
    fn from(initial: ClientOptions) -> Self {
        let live = Self(Arc::new(Live {
            initial,
            metrics: OnceLock::new(),
            redis_gateway: OnceLock::new(),
            max_body_bytes: AtomicUsize::default(),
            max_in_flight: AtomicUsize::default(),
            max_pending_bytes: AtomicUsize::default(),
            reply_budget: ReplyBudget::default(),
            max_connections: AtomicUsize::default(),
            body_read_timeout_ms: AtomicU64::default(),
        }));
        live.change(&initial);
        live
    }
}

impl LiveOptions {
    /// Changes `max_body_bytes`, `max_in_flight`, `max_pending_bytes`, `max_reply_memory`, `max_connections` and
    /// `body_read_timeout` (rounded down to milliseconds) for new requests and connections. Existing ones continue, even
    /// if they exceed the new limits.
    pub fn change(&self, to: &ClientOptions) {
        let timeout_ms = u64::try_from(to.body_read_timeout.as_millis()).unwrap_or(u64::MAX);
        self.0.max_body_bytes.store(to.max_body_bytes, Ordering::Relaxed);
        self.0.max_in_flight.store(to.max_in_flight, Ordering::Relaxed);
        self.0.max_pending_bytes.store(to.max_pending_bytes, Ordering::Relaxed);
        self.0.reply_budget.set_max(to.max_reply_memory);
        self.0.max_connections.store(to.max_connections, Ordering::Relaxed);
        self.0.body_read_timeout_ms.store(timeout_ms, Ordering::Relaxed);
    }

    /// The counters that all servers with these options share. Their open connections are those of `shutdown`.
    pub fn metrics(&self, shutdown: &Shutdown) -> Arc<Metrics> {
        let begin = || {
            let open = shutdown.connections.clone();
            let connections = Connections { open, ..Connections::default() };
            Arc::new(Metrics {
                connections,
                reply_budget: self.reply_budget().clone(),
                ..Metrics::default()
            })
        };
        Arc::clone(self.0.metrics.get_or_init(begin))
    }

    /// Registers the Redis server that executes commands for HTTP clients. Only the first call has an effect.
    pub fn set_redis_gateway(&self, gateway: Weak<dyn RedisGateway>) {
        self.0.redis_gateway.get_or_init(|| gateway);
    }

    /// The Redis server that runs with these options.
    pub fn redis_gateway(&self) -> Result<Arc<dyn RedisGateway>, ApiError> {
        let message = "the node is starting or stopping, or is embedded without a Redis server";
        let gateway = self.0.redis_gateway.get().and_then(Weak::upgrade);
        gateway.ok_or_else(|| ApiError::new(Code::NotReady, message))
    }

    /// The options that the server started with.
    pub fn initial(&self) -> &ClientOptions {
        &self.0.initial
    }

    /// The current value of [`ClientOptions::max_body_bytes`].
    pub fn max_body_bytes(&self) -> usize {
        self.0.max_body_bytes.load(Ordering::Relaxed)
    }

    /// The current value of [`ClientOptions::max_in_flight`].
    pub fn max_in_flight(&self) -> usize {
        self.0.max_in_flight.load(Ordering::Relaxed)
    }

    /// The current value of [`ClientOptions::max_pending_bytes`].
    pub fn max_pending_bytes(&self) -> usize {
        self.0.max_pending_bytes.load(Ordering::Relaxed)
    }

    /// The memory for replies that wait to be sent.
    pub fn reply_budget(&self) -> &ReplyBudget {
        &self.0.reply_budget
    }

    /// The current value of [`ClientOptions::max_connections`].
    pub fn max_connections(&self) -> usize {
        self.0.max_connections.load(Ordering::Relaxed)
    }

    /// The current value of [`ClientOptions::body_read_timeout`].
    pub fn body_read_timeout(&self) -> Duration {
        Duration::from_millis(self.0.body_read_timeout_ms.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_applies_to_all_clones_and_keeps_initial_options() {
        let options = ClientOptions::default();
        let live = LiveOptions::from(options);
        assert_eq!(live.max_in_flight(), options.max_in_flight);
        let changed = ClientOptions {
            max_body_bytes: 1,
            max_in_flight: 2,
            max_pending_bytes: 5,
            max_connections: 3,
            body_read_timeout: Duration::from_millis(4),
            ..options
        };
        live.clone().change(&changed);
        assert_eq!(
            (live.max_body_bytes(), live.max_in_flight(), live.max_connections()),
            (1, 2, 3)
        );
        assert_eq!(live.max_pending_bytes(), 5);
        assert_eq!(live.body_read_timeout(), Duration::from_millis(4));
        assert_eq!(live.initial(), &options);
    }
}
