//! `Metrics`: counters of requests and connections.
//!
//! They are fixed arrays of atomics, accessed by index, so a request does not look up names or take a lock.
//! `http/metrics/exporter.rs` renders them.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::ports::{Lookups, OpKind};

use super::activity::{NodeActivity, Sampler};
use super::command_stats::CommandStats;
use super::connections::Connections;
use super::errors::Code;
use super::reply_budget::ReplyBudget;
use super::slow_log::SlowLog;

/// Upper limits of the latency buckets, from a read in memory to the longest timeout.
pub(crate) const BOUNDS: [Duration; 14] = [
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

/// The call that a request is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientCall {
    Get,
    Add,
    Remove,
    Expire,
    Increment,
    Members,
    Batch,
    Keys,
    Count,
    Watch,
    Copies,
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
    pub(crate) const ALL: [Self; 13] = [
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

    pub(crate) const fn as_str(self) -> &'static str {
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
pub(crate) enum Outcome {
    Success,
    Partial,
    Refused(Code),
}

impl Outcome {
    const COUNT: usize = 2 + Code::ALL.len();

    pub(crate) fn all() -> impl Iterator<Item = Self> {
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
    pub(crate) const fn status(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Partial => "partial",
            Self::Refused(_) => "error",
        }
    }

    /// The `code` in the response. Only errors have one.
    pub(crate) const fn code(self) -> Option<Code> {
        match self {
            Self::Success | Self::Partial => None,
            Self::Refused(code) => Some(code),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) calls: [CallMetrics; ClientCall::ALL.len()],
    /// Requests that are being processed.
    pub(crate) in_flight: AtomicUsize,
    /// Requests whose bodies have not arrived yet.
    pub(crate) bodies_awaited: AtomicUsize,
    /// Bytes of bodies that did not arrive together with their headers, until their requests are answered.
    pub(crate) pending_bytes: AtomicUsize,
    pub(crate) reply_budget: ReplyBudget,
    pub(crate) connections: Connections,
    pub(crate) slow_log: SlowLog,
    pub(crate) sampler: Sampler,
    /// Set if the node serves Redis clients.
    pub(crate) commands: OnceLock<Arc<CommandStats>>,
    /// Set if the node makes backups on a schedule.
    pub(crate) backups: parking_lot::Mutex<Option<BackupTimes>>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct BackupTimes {
    pub(crate) interval: Duration,
    /// When the last good one began. Without one, when the node started.
    pub(crate) last: jiff::Timestamp,
}

#[derive(Debug, Default)]
pub(crate) struct CallMetrics {
    pub(crate) outcomes: [AtomicU64; Outcome::COUNT],
    // The last bucket is for requests that took longer than all limits.
    pub(crate) latencies: [AtomicU64; BOUNDS.len() + 1],
    pub(crate) nanos: AtomicU64,
    /// Requests that exceeded the threshold of the slow log.
    pub(crate) slow: AtomicU64,
    /// The requests, errors and nanoseconds of HTTP alone.
    pub(crate) by_http: [AtomicU64; 3],
}

impl Metrics {
    /// Counts a request over HTTP.
    pub(crate) fn record(&self, call: ClientCall, outcome: Outcome, took: Duration) {
        self.record_command(call, outcome, took);
        if let Some(CallMetrics { by_http: [requests, errors, nanos], .. }) =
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
    pub(crate) fn record_command(&self, call: ClientCall, outcome: Outcome, took: Duration) {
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

    /// What the clients of this node do, without their connections.
    pub(crate) fn activity(&self, Lookups { hits, misses }: Lookups) -> NodeActivity {
        let redis = self.commands.get().into_iter().flat_map(|it| it.used());
        let redis = redis.map(|(name, [calls, nanos, rejected, failed])| {
            (name.to_owned(), [calls + rejected, rejected + failed, nanos])
        });
        let http = ClientCall::ALL.into_iter().zip(&self.calls).filter_map(|(call, of_call)| {
            let counts = of_call.by_http.each_ref().map(|it| it.load(Ordering::Relaxed));
            (call != ClientCall::Other && counts != [0; 3])
                .then(|| (format!("/{}", call.as_str()), counts))
        });
        NodeActivity { hits, misses, commands: redis.chain(http).collect(), ..self.sampler.rates() }
    }

    /// Counts a request that exceeded the threshold of the slow log.
    pub(crate) fn record_slow(&self, call: ClientCall) {
        if let Some(metrics) = self.calls.get(call as usize) {
            metrics.slow.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_outcomes_are_counted_where_they_are_shown() {
        for (index, call) in ClientCall::ALL.into_iter().enumerate() {
            assert_eq!(call as usize, index);
        }
        for (index, outcome) in Outcome::all().enumerate() {
            assert_eq!(outcome.index(), index);
        }
        assert_eq!(Outcome::all().count(), Outcome::COUNT);
    }

    #[test]
    fn latencies_fall_into_the_bucket_that_ends_at_or_after_them() {
        let metrics = Metrics::default();
        for took in [Duration::ZERO, Duration::from_micros(50), Duration::from_secs(11)] {
            metrics.record(ClientCall::Get, Outcome::Success, took);
        }
        let counts = |i: usize| metrics.calls[0].latencies[i].load(Ordering::Relaxed);
        assert_eq!((counts(0), counts(1), counts(BOUNDS.len())), (2, 0, 1));
    }

    #[test]
    fn bounds_rise() {
        assert!(BOUNDS.is_sorted());
    }
}
