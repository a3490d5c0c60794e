//! `Metrics`: counters of requests and connections.
//!
//! They are fixed arrays of atomics, accessed by index, so a request does not look up names or take a lock.
//! `http/metrics/exporter.rs` renders them.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lally_ports::{Lookups, OpKind};

use crate::connections::Connections;
use crate::errors::Code;
use crate::reply_budget::ReplyBudget;

use super::activity::{CallTotals, NodeActivity, Sampler};
use super::command_stats::CommandStats;
use super::slow_log::SlowLog;

/// Upper limits of the latency buckets, from a read in memory to the longest timeout.
pub const BOUNDS: [Duration; 14] = [
    Duration::from_micros(50),
    Duration::from_micros(100),
    Duration::from_micros(250),
    Duration::from_micros(500),
    Duration::from_millis(1),
    Duration::from_micros(2_500),
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(25),
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_secs(2),
    Duration::from_secs(10),
];

/// The kind of a client request, as metrics count it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientCall {
    /// Reads a value.
    Get,
    /// Writes a value.
    Add,
    /// Removes a key or a member.
    Remove,
    /// Changes an expiry.
    Expire,
    /// Adds to a counter.
    Increment,
    /// Lists the members of a collection.
    Members,
    /// Runs several operations.
    Batch,
    /// Lists or scans keys.
    Keys,
    /// Counts keys.
    Count,
    /// Waits for changes.
    Watch,
    /// Shows what each node holds of a key.
    Copies,
    /// Lists the other nodes.
    Nodes,
    /// Any other path or method.
    Other,
}

impl From<OpKind> for ClientCall {
    fn from(kind: OpKind) -> Self {
        match kind {
            OpKind::Get => Self::Get,
            OpKind::Add => Self::Add,
            OpKind::Remove => Self::Remove,
            OpKind::Expire => Self::Expire,
            OpKind::Increment => Self::Increment,
        }
    }
}

impl ClientCall {
    /// All kinds, in the order of their declaration.
    pub const ALL: [Self; 13] = [
        Self::Get,
        Self::Add,
        Self::Remove,
        Self::Expire,
        Self::Increment,
        Self::Members,
        Self::Batch,
        Self::Keys,
        Self::Count,
        Self::Watch,
        Self::Copies,
        Self::Nodes,
        Self::Other,
    ];

    /// The name in metrics and logs, such as `get`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Add => "add",
            Self::Remove => "remove",
            Self::Expire => "expire",
            Self::Increment => "increment",
            Self::Members => "members",
            Self::Batch => "batch",
            Self::Keys => "keys",
            Self::Count => "count",
            Self::Watch => "watch",
            Self::Copies => "copies",
            Self::Nodes => "nodes",
            Self::Other => "other",
        }
    }
}

/// The result of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The request was executed and met its quorum.
    Success,
    /// The request missed its quorum. A write may have taken effect.
    Partial,
    /// The request was refused with this error code.
    Refused(Code),
}

impl Outcome {
    const COUNT: usize = 2 + Code::ALL.len();

    /// All outcomes, in the order of [`CallMetrics::outcomes`].
    pub fn all() -> impl Iterator<Item = Self> {
        [Self::Success, Self::Partial].into_iter().chain(Code::ALL.into_iter().map(Self::Refused))
    }

    const fn index(self) -> usize {
        match self {
            Self::Success => 0,
            Self::Partial => 1,
            Self::Refused(code) => 2 + code as usize,
        }
    }

    /// The `status` in the response.
    pub const fn status(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Partial => "partial",
            Self::Refused(_) => "error",
        }
    }

    /// The `code` in the response. Only errors have one.
    pub const fn code(self) -> Option<Code> {
        match self {
            Self::Success | Self::Partial => None,
            Self::Refused(code) => Some(code),
        }
    }
}

/// The counters that the HTTP and Redis servers of a node share.
#[derive(Debug, Default)]
pub struct Metrics {
    /// The counters of each kind of request, in the order of [`ClientCall::ALL`].
    pub calls: [CallMetrics; ClientCall::ALL.len()],
    /// Requests that are being processed.
    pub in_flight: AtomicUsize,
    /// Requests whose bodies have not arrived yet.
    pub bodies_awaited: AtomicUsize,
    /// Bytes of bodies that did not arrive together with their headers, until their responses are ready.
    pub pending_bytes: AtomicUsize,
    /// The memory of replies that wait to be sent.
    pub reply_budget: ReplyBudget,
    /// The open and the refused client connections.
    pub connections: Connections,
    /// The most recent slow requests.
    pub slow_log: SlowLog,
    /// Finds hot keys and busy tokens.
    pub sampler: Sampler,
    /// The counters of Redis commands. Set if the node serves Redis clients.
    pub commands: OnceLock<Arc<CommandStats>>,
    /// Set if the node makes backups on a schedule.
    pub backups: parking_lot::Mutex<Option<BackupTimes>>,
}

/// The backup schedule of a node, and its last success.
#[derive(Debug, Clone, Copy)]
pub struct BackupTimes {
    /// The time between two scheduled backups.
    pub interval: Duration,
    /// When the last successful backup began, or when the node started if there was none.
    pub last: jiff::Timestamp,
}

/// The counters of one kind of request.
#[derive(Debug, Default)]
pub struct CallMetrics {
    /// Requests by result, in the order of [`Outcome::all`].
    pub outcomes: [AtomicU64; Outcome::COUNT],
    /// Requests by latency, in the buckets of [`BOUNDS`]. The last bucket is for requests that took longer than all limits.
    pub latencies: [AtomicU64; BOUNDS.len() + 1],
    /// The total time of the requests, in nanoseconds.
    pub nanos: AtomicU64,
    /// Requests that exceeded the threshold of the slow log.
    pub slow: AtomicU64,
    by_http: HttpCounts,
}

/// The counters of a call for HTTP alone, without Redis commands.
#[derive(Debug, Default)]
struct HttpCounts {
    requests: AtomicU64,
    errors: AtomicU64,
    nanos: AtomicU64,
}

impl Metrics {
    /// Counts a request over HTTP.
    pub fn record(&self, call: ClientCall, outcome: Outcome, took: Duration) {
        self.record_command(call, outcome, took);
        if let Some(CallMetrics { by_http: HttpCounts { requests, errors, nanos }, .. }) =
            self.calls.get(call as usize)
        {
            requests.fetch_add(1, Ordering::Relaxed);
            nanos.fetch_add(u64::try_from(took.as_nanos()).unwrap_or(0), Ordering::Relaxed);
            if outcome != Outcome::Success {
                errors.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Counts a Redis command.
    pub fn record_command(&self, call: ClientCall, outcome: Outcome, took: Duration) {
        let Some(metrics) = self.calls.get(call as usize) else { return };
        if let Some(count) = metrics.outcomes.get(outcome.index()) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let bucket = BOUNDS.iter().position(|bound| took <= *bound).unwrap_or(BOUNDS.len());
        if let Some(count) = metrics.latencies.get(bucket) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        metrics.nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    /// The client activity of this node, without the connection counts.
    pub fn activity(&self, Lookups { hits, misses }: Lookups) -> NodeActivity {
        let redis = self.commands.get().into_iter().flat_map(|it| it.used());
        let redis = redis.map(|(name, totals)| CallTotals {
            name: name.to_owned(),
            calls: totals.requests(),
            errors: totals.errors(),
            nanos: totals.nanos,
        });
        let http = ClientCall::ALL.into_iter().zip(&self.calls).filter_map(|(call, of_call)| {
            let HttpCounts { requests, errors, nanos } = &of_call.by_http;
            let [calls, errors, nanos] =
                [requests, errors, nanos].map(|it| it.load(Ordering::Relaxed));
            (call != ClientCall::Other && calls > 0).then(|| CallTotals {
                name: format!("/{}", call.as_str()),
                calls,
                errors,
                nanos,
            })
        });
        NodeActivity { hits, misses, commands: redis.chain(http).collect(), ..self.sampler.rates() }
    }

    /// Counts a request that exceeded the threshold of the slow log.
    pub fn record_slow(&self, call: ClientCall) {
        if let Some(metrics) = self.calls.get(call as usize) {
            metrics.slow.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_and_outcome_indexes_match_their_lists() {
        for (index, call) in ClientCall::ALL.into_iter().enumerate() {
            assert_eq!(call as usize, index);
        }
        for (index, outcome) in Outcome::all().enumerate() {
            assert_eq!(outcome.index(), index);
        }
        assert_eq!(Outcome::all().count(), Outcome::COUNT);
    }

    #[test]
    fn latency_bucket_bounds_are_inclusive() {
        let metrics = Metrics::default();
        for took in [Duration::ZERO, Duration::from_micros(50), Duration::from_secs(11)] {
            metrics.record(ClientCall::Get, Outcome::Success, took);
        }
        let counts = |i: usize| metrics.calls[0].latencies[i].load(Ordering::Relaxed);
        assert_eq!((counts(0), counts(1), counts(BOUNDS.len())), (2, 0, 1));
    }

    #[test]
    fn bucket_bounds_are_sorted() {
        assert!(BOUNDS.is_sorted());
    }
}
