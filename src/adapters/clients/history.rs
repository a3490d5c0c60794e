//! `History`: the main figures of this node during the last hour, in memory.
//!
//! All nodes take their samples at the same times of the wall clock, so that they can be added up. Nothing is sent until a client asks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::ports::{ClientApi, NodeStats};

use super::metrics::{BOUNDS, ClientCall, Metrics};

/// The time between two samples.
pub(crate) const INTERVAL_MS: i64 = 5_000;

/// How long they are kept.
pub(crate) const KEPT_MS: i64 = 3_600_000;

/// A sample has only the busiest Redis commands.
const MAX_COMMANDS: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct History(Mutex<Vec<Sample>>);

/// What has happened on one node since the sample before. Nodes send it to each other.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// Unix time. A multiple of the interval.
    pub(crate) time_ms: i64,
    /// The time since the sample before.
    pub(crate) length: Duration,
    /// Requests, in the order of [`ClientCall::ALL`].
    pub(crate) calls: Vec<u64>,
    pub(crate) commands: Vec<(String, u64)>,
    /// Requests on data, in the buckets of [`BOUNDS`], and those of them without success.
    pub(crate) latencies: Vec<u64>,
    pub(crate) errors: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) evicted: u64,
    pub(crate) expired: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) garbage_bytes: u64,
}

impl Sample {
    /// The counts since the start.
    fn totals(metrics: &Metrics, node: &NodeStats) -> Self {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        // The others include commands that wait on purpose.
        let on_data = || metrics.calls.iter().take(ClientCall::Watch as usize);
        let bucket = |at| on_data().filter_map(|it| it.latencies.get(at)).map(load).sum();
        let commands = metrics.commands.get().into_iter().flat_map(|it| it.used());
        Self {
            calls: metrics.calls.iter().map(|it| it.outcomes.iter().map(load).sum()).collect(),
            commands: commands.map(|(name, [calls, ..])| (name.to_owned(), calls)).collect(),
            latencies: (0..=BOUNDS.len()).map(bucket).collect(),
            errors: on_data().flat_map(|it| it.outcomes.iter().skip(1)).map(load).sum(),
            hits: node.lookups.hits,
            misses: node.lookups.misses,
            evicted: node.evicted,
            expired: node.expired,
            memory_bytes: node.store.memory_bytes,
            garbage_bytes: node.store.garbage_bytes,
            ..Self::default()
        }
    }

    /// The difference of two totals.
    fn since(&self, before: &Self) -> Self {
        let each = |now: &[u64], before: &[u64]| {
            now.iter().zip(before).map(|(now, before)| now.saturating_sub(*before)).collect()
        };
        let earlier: BTreeMap<_, _> = before.commands.iter().cloned().collect();
        let mut commands = self.commands.clone();
        commands.retain_mut(|(name, calls)| {
            *calls = calls.saturating_sub(earlier.get(name).copied().unwrap_or(0));
            *calls > 0
        });
        commands.sort_by_key(|(_, calls)| std::cmp::Reverse(*calls));
        commands.truncate(MAX_COMMANDS);
        commands.shrink_to_fit();
        Self {
            calls: each(&self.calls, &before.calls),
            commands,
            latencies: each(&self.latencies, &before.latencies),
            errors: self.errors.saturating_sub(before.errors),
            hits: self.hits.saturating_sub(before.hits),
            misses: self.misses.saturating_sub(before.misses),
            evicted: self.evicted.saturating_sub(before.evicted),
            expired: self.expired.saturating_sub(before.expired),
            ..*self
        }
    }
}

impl History {
    /// The samples after this time.
    pub(crate) fn after(&self, time_ms: i64) -> Vec<Sample> {
        self.0.lock().iter().filter(|it| it.time_ms > time_ms).cloned().collect()
    }

    fn push(&self, sample: Sample) {
        let mut samples = self.0.lock();
        // The clock may have been set back.
        samples.retain(|it| (1..=KEPT_MS).contains(&(sample.time_ms - it.time_ms)));
        samples.push(sample);
    }

    /// Takes the samples. Never returns.
    pub(crate) async fn keep_recording(&self, metrics: &Metrics, api: &dyn ClientApi) {
        let now_ms = || jiff::Timestamp::now().as_millisecond();
        let mut before = Sample::totals(metrics, &api.stats());
        loop {
            let (since, was_ready) = (Instant::now(), api.readiness().is_ok());
            // A little longer, because the two clocks may differ in speed.
            let wait_ms = INTERVAL_MS - now_ms() % INTERVAL_MS + 20;
            sleep(Duration::from_millis(wait_ms.unsigned_abs())).await;
            let totals = Sample::totals(metrics, &api.stats());
            if !was_ready {
                // The log and the other nodes bring counts of the past.
                (before.evicted, before.expired) = (totals.evicted, totals.expired);
            }
            let time_ms = now_ms() / INTERVAL_MS * INTERVAL_MS;
            self.push(Sample { time_ms, length: since.elapsed(), ..totals.since(&before) });
            metrics.sampler.age();
            before = totals;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_is_kept_in_order_also_if_the_clock_goes_back() {
        let history = History::default();
        for time_ms in (1..=1_000).chain([990]).map(|it| it * INTERVAL_MS) {
            history.push(Sample { time_ms, ..Sample::default() });
        }
        assert!(history.after(0).iter().map(|it| it.time_ms / INTERVAL_MS).eq(280..=990));
    }
}
