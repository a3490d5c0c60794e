//! `History`: the key metrics of this node for the last hour, kept in memory.
//!
//! All nodes take their samples at the same times of the wall clock, so that they can be added up. Nothing is sent until a client requests them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lally_ports::{ClientApi, NodeStats};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::metrics::{BOUNDS, ClientCall, Metrics};

/// The time between two samples.
pub const INTERVAL_MS: i64 = 5_000;

/// How long samples are kept.
pub const KEPT_MS: i64 = 3_600_000;

/// How many Redis commands a sample lists. Only the busiest are kept.
const MAX_COMMANDS: usize = 8;

/// The samples of the last hour, oldest first.
#[derive(Debug, Default)]
pub struct History(Mutex<Vec<Sample>>);

/// One node's metrics for the interval since the previous sample. Nodes send samples to each other.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Sample {
    /// Unix time. A multiple of the interval.
    pub time_ms: i64,
    /// The time since the sample before.
    pub length: Duration,
    /// Requests, in the order of [`ClientCall::ALL`].
    pub calls: Vec<u64>,
    /// The busiest Redis commands, each with its number of calls.
    pub commands: Vec<(String, u64)>,
    /// The number of data requests in each latency bucket of [`BOUNDS`].
    pub latencies: Vec<u64>,
    /// Data requests that failed or missed their quorum.
    pub errors: u64,
    /// Lookups that found their key.
    pub hits: u64,
    /// Lookups that did not find their key.
    pub misses: u64,
    /// Keys that were evicted.
    pub evicted: u64,
    /// Keys that expired.
    pub expired: u64,
    /// The memory of the store at the end of the interval.
    pub memory_bytes: u64,
    /// The part of `memory_bytes` that is not live data.
    pub garbage_bytes: u64,
}

impl Sample {
    /// The counts since the start.
    fn totals(metrics: &Metrics, node: &NodeStats) -> Self {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        // Skip the other calls, which include commands that block on purpose.
        let on_data = || metrics.calls.iter().take(ClientCall::Watch as usize);
        let bucket = |at| on_data().filter_map(|it| it.latencies.get(at)).map(load).sum();
        let commands = metrics.commands.get().into_iter().flat_map(|it| it.used());
        Self {
            calls: metrics.calls.iter().map(|it| it.outcomes.iter().map(load).sum()).collect(),
            commands: commands.map(|(name, totals)| (name.to_owned(), totals.calls)).collect(),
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
    pub fn after(&self, time_ms: i64) -> Vec<Sample> {
        self.0.lock().iter().filter(|it| it.time_ms > time_ms).cloned().collect()
    }

    fn push(&self, sample: Sample) {
        let mut samples = self.0.lock();
        // The clock may have been set back.
        samples.retain(|it| (1..=KEPT_MS).contains(&(sample.time_ms - it.time_ms)));
        samples.push(sample);
    }

    /// Takes the samples. Never returns.
    pub async fn keep_recording(&self, metrics: &Metrics, api: &dyn ClientApi) {
        let now_ms = || jiff::Timestamp::now().as_millisecond();
        let mut before = Sample::totals(metrics, &api.stats());
        loop {
            let (since, was_ready) = (Instant::now(), api.readiness().is_ok());
            // A little longer, because the two clocks may differ in speed.
            let wait_ms = INTERVAL_MS - now_ms() % INTERVAL_MS + 20;
            sleep(Duration::from_millis(wait_ms.unsigned_abs())).await;
            let totals = Sample::totals(metrics, &api.stats());
            if !was_ready {
                // Log replay and syncing with other nodes count past evictions and expiries. Ignore them.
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
    fn keeps_one_hour_in_order_even_if_clock_goes_back() {
        let history = History::default();
        for time_ms in (1..=1_000).chain([990]).map(|it| it * INTERVAL_MS) {
            history.push(Sample { time_ms, ..Sample::default() });
        }
        assert!(history.after(0).iter().map(|it| it.time_ms / INTERVAL_MS).eq(280..=990));
    }
}
