//! The parts of a node that accept new settings while it runs: the limits of requests, and those of HTTP.
//!
//! These settings are marked `live` in `adapters/config/config.rs`. `docs/configuration.md` lists them for users.

use std::sync::Arc;
use std::time::Duration;

use lally_config::{Config, RedisReads};
use lally_domain::MemoryLimit;
use lally_engine::{LiveSettings, RequestLimits};
use lally_http::{ClientOptions, LiveOptions};

use crate::reload::{Prepared, Reloadable};

/// How long requests in flight may take after the node was asked to stop.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Quorums, the timeout, and limits for values and memory.
pub(crate) struct Requests(pub(crate) Arc<LiveSettings>);

impl Reloadable for Requests {
    fn prepare(&self, config: &Config) -> Result<Prepared, Vec<String>> {
        let (live, limits) = (Arc::clone(&self.0), request_limits(config));
        Ok(Prepared::of_keys(move || live.limit(limits)))
    }
}

/// Limits for requests, connections and bodies.
pub(crate) struct Http(pub(crate) LiveOptions);

impl Reloadable for Http {
    fn prepare(&self, config: &Config) -> Result<Prepared, Vec<String>> {
        let (live, options) = (self.0.clone(), http_options(config));
        Ok(Prepared::of_keys(move || live.change(&options)))
    }
}

pub(crate) fn request_limits(config: &Config) -> RequestLimits {
    RequestLimits {
        read_quorum: config.read_quorum,
        write_quorum: config.write_quorum,
        request_timeout: config.request_timeout,
        max_value_bytes: config.max_value_bytes,
        redis_max_value_bytes: config.redis_max_value_bytes,
        max_memory: config.max_memory.map_or(MemoryLimit::NONE, MemoryLimit::bytes),
        eviction: config.eviction,
    }
}

pub(crate) fn http_options(config: &Config) -> ClientOptions {
    ClientOptions {
        max_body_bytes: config.max_body_bytes,
        max_in_flight: config.max_in_flight,
        max_connections: config.max_connections,
        header_read_timeout: config.header_read_timeout,
        keep_alive_timeout: config.keep_alive_timeout,
        body_read_timeout: config.body_read_timeout,
        max_pending_bytes: config.max_pending_bytes,
        max_reply_memory: config.max_reply_memory,
        max_headers: config.max_headers,
        max_header_bytes: config.max_header_bytes,
        write_timeout: config.write_timeout,
        slow_log_threshold: config.slow_log_threshold,
        drain: DRAIN_TIMEOUT,
        console: config.console,
        local_reads: config.redis_reads == RedisReads::Local,
        batch_responses: config.worker_threads.get() == 1,
    }
}
