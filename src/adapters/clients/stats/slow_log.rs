//! `SlowLog`: a line for each slow request on data, with what it waited for. The last ones can also be listed.
//!
//! A line has the length of the key, and a hash that shows which lines have the same key. Keys and values are never
//! logged. There are at most ten lines per second, because a node that is slow should not be busy with logging. The
//! rest are counted, here and in the metrics.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lally_domain::{Key, LogRateLimiter};
use lally_ports::WaitTimes;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::errors::Code;

use super::metrics::Outcome;

/// What is known about a request after it was processed.
#[derive(Debug, Default)]
pub struct RequestDetails {
    /// `None` if the body was not parsed.
    pub key: Option<Key>,
    /// How long the request waited for its body.
    pub body: Duration,
    /// What the request waited for inside the node. Zero if it was not executed.
    pub wait_times: WaitTimes,
}

/// How many slow requests can be listed.
pub const KEPT: usize = 50;

/// A slow request. Times are in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SlowRequest {
    /// The number of slow requests before this one.
    #[serde(skip)]
    pub id: u64,
    /// How long ago it ended.
    ago_ms: u64,
    call: &'static str,
    status: &'static str,
    code: Option<&'static str>,
    key_bytes: Option<usize>,
    key_hash: Option<String>,
    total_ms: u64,
    body_ms: u64,
    hooks_ms: u64,
    log_ms: u64,
    peers_ms: u64,
    local_ms: u64,
    request_id: Option<String>,
    trace_id: Option<String>,
}

/// Logs slow requests, and keeps the most recent ones.
#[derive(Debug)]
pub struct SlowLog {
    since: Instant,
    count: AtomicU64,
    budget: Mutex<LogRateLimiter>,
    /// The most recent slow requests, with the time at which each ended.
    recent: Mutex<VecDeque<(Instant, SlowRequest)>>,
}

impl Default for SlowLog {
    fn default() -> Self {
        Self {
            since: Instant::now(),
            count: AtomicU64::new(0),
            budget: Mutex::default(),
            recent: Mutex::default(),
        }
    }
}

impl SlowLog {
    /// Records a slow request, and logs it unless the rate limit is exceeded.
    pub fn note(
        &self,
        call: &'static str,
        outcome: Outcome,
        began: Instant,
        took: Duration,
        request_id: Option<&str>,
        trace_id: Option<&str>,
        found: &RequestDetails,
    ) {
        let RequestDetails { key, body, wait_times } = found;
        let elsewhere = *body + wait_times.hooks + wait_times.log.max(wait_times.peers);
        let request = SlowRequest {
            id: self.count.fetch_add(1, Ordering::Relaxed),
            ago_ms: 0,
            call,
            status: outcome.status(),
            code: outcome.code().map(Code::as_str),
            key_bytes: key.as_ref().map(|key| key.as_bytes().len()),
            key_hash: key.as_ref().map(hash),
            total_ms: millis(took),
            body_ms: millis(*body),
            hooks_ms: millis(wait_times.hooks),
            log_ms: millis(wait_times.log),
            peers_ms: millis(wait_times.peers),
            local_ms: millis(took.saturating_sub(elsewhere)),
            request_id: request_id.map(ToOwned::to_owned),
            trace_id: trace_id.map(ToOwned::to_owned),
        };
        let ended = began + took;
        let admitted = self.budget.lock().try_acquire(ended.saturating_duration_since(self.since));
        if let Some(suppressed) = admitted {
            request.log(suppressed);
        }
        let mut recent = self.recent.lock();
        recent.truncate(KEPT - 1);
        recent.push_front((ended, request));
    }

    /// Forgets the recent slow requests.
    pub fn clear(&self) {
        self.recent.lock().clear();
    }

    /// The most recent slow requests, newest first. Key hashes are only included with `with_keys`.
    pub fn recent(&self, with_keys: bool) -> Vec<SlowRequest> {
        let recent = self.recent.lock().clone();
        let with_age = |(ended, request): (Instant, SlowRequest)| SlowRequest {
            ago_ms: millis(ended.elapsed()),
            key_hash: request.key_hash.filter(|_| with_keys),
            ..request
        };
        recent.into_iter().map(with_age).collect()
    }
}

impl SlowRequest {
    /// The name of the HTTP call or the Redis command.
    pub const fn call(&self) -> &'static str {
        self.call
    }

    /// How long ago the request ended.
    pub const fn ago(&self) -> Duration {
        Duration::from_millis(self.ago_ms)
    }

    /// How long the request took.
    pub const fn took(&self) -> Duration {
        Duration::from_millis(self.total_ms)
    }

    fn log(&self, suppressed: u64) {
        tracing::warn!(
            call = self.call,
            status = self.status,
            code = self.code,
            key_bytes = self.key_bytes,
            key_hash = self.key_hash,
            total_ms = self.total_ms,
            body_ms = self.body_ms,
            hooks_ms = self.hooks_ms,
            log_ms = self.log_ms,
            peers_ms = self.peers_ms,
            local_ms = self.local_ms,
            request_id = self.request_id,
            trace_id = self.trace_id,
            suppressed,
            "slow request"
        );
    }
}

/// Hashes a key for the log.
/// It is the same hash as in anti-entropy (docs/protocol.md), so it is equal on all nodes.
fn hash(key: &Key) -> String {
    format!("{:016x}", xxh3_64(key.as_bytes()))
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
