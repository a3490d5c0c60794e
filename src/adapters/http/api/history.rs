//! `GET /history`: sums up the samples of all nodes into the cluster's statistics for the last hour.

#![expect(clippy::cast_precision_loss, reason = "counts of a few seconds, for charts")]

use std::collections::BTreeMap;

use lally_clients::errors::ApiError;
use lally_clients::stats::history::{INTERVAL_MS, KEPT_MS, Sample};
use lally_clients::stats::metrics::{BOUNDS, ClientCall};
use schemars::JsonSchema;
use serde::Serialize;

use crate::json::render::success;

use super::call::{Call, Reply};
use super::watch::parameters;

/// Points younger than this are left out, because some nodes may not have taken their sample yet.
const MIN_AGE_MS: i64 = 1_000;

#[derive(Serialize, JsonSchema)]
pub(super) struct History<'a> {
    interval_ms: i64,
    /// One point per interval, oldest first.
    points: Vec<HistoryPoint<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct HistoryPoint<'a> {
    /// The Unix time at which the interval ended.
    time_ms: i64,
    /// How many nodes have contributed a sample.
    nodes: usize,
    /// Requests per second over Redis and HTTP, by the `call` of the metrics.
    calls: BTreeMap<&'a str, f64>,
    /// Redis commands per second: the eight most frequent of each node.
    commands: BTreeMap<&'a str, f64>,
    /// Data requests per second that were rejected or missed their quorum.
    errors: f64,
    /// The median latency of data requests.
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    /// The memory in use, summed over all nodes.
    memory_bytes: u64,
    garbage_bytes: u64,
    /// The fraction of reads that found their key, from 0 to 1.
    hit_rate: Option<f64>,
    /// Evicted keys per second.
    evicted: f64,
    expired: f64,
}

impl<'a> HistoryPoint<'a> {
    /// Sums up the samples that the nodes took at the same time. `copies` is 0 unless the cluster is partitioned.
    fn of(samples: &'a [Sample], copies: usize) -> Self {
        let per_second = |sample: &Sample, count: u64| count as f64 / sample.length.as_secs_f64();
        let sum = |count: fn(&Sample) -> u64| samples.iter().map(count).sum::<u64>();
        let rate = |count: fn(&Sample) -> u64| {
            samples.iter().map(|it| per_second(it, count(it))).sum::<f64>()
        };
        let (mut calls, mut commands) = (BTreeMap::new(), BTreeMap::new());
        for sample in samples {
            for (call, count) in ClientCall::ALL.iter().zip(&sample.calls).filter(|it| *it.1 > 0) {
                *calls.entry(call.as_str()).or_default() += per_second(sample, *count);
            }
            for (name, count) in &sample.commands {
                *commands.entry(name.as_str()).or_default() += per_second(sample, *count);
            }
        }
        // Each copy counts an expiry. Without partitions, each also counts an eviction.
        let (nodes, reads) = (samples.len(), sum(|it| it.hits + it.misses));
        let (expiring, evicting) =
            if copies == 0 { (nodes, nodes) } else { (copies.min(nodes), 1) };
        Self {
            time_ms: samples.first().map_or(0, |it| it.time_ms),
            nodes,
            calls,
            commands,
            errors: rate(|it| it.errors),
            p50_ms: percentile(samples, 50),
            p99_ms: percentile(samples, 99),
            memory_bytes: sum(|it| it.memory_bytes),
            garbage_bytes: sum(|it| it.garbage_bytes),
            hit_rate: (reads > 0).then(|| sum(|it| it.hits) as f64 / reads as f64),
            evicted: rate(|it| it.evicted) / evicting as f64,
            expired: rate(|it| it.expired) / expiring as f64,
        }
    }
}

/// A latency percentile in milliseconds: the upper bound of the histogram bucket that contains it.
fn percentile(samples: &[Sample], percent: u64) -> Option<f64> {
    let within =
        |buckets| samples.iter().flat_map(|it| it.latencies.iter().take(buckets)).sum::<u64>();
    let all = Some(within(usize::MAX)).filter(|all| *all > 0)?;
    let found = BOUNDS.iter().zip(1..).find(|(_, buckets)| 100 * within(*buckets) >= percent * all);
    Some(found.map(|(bound, _)| bound).or(BOUNDS.last())?.as_micros() as f64 / 1_000.0)
}

pub(super) async fn history(call: Call) -> Reply {
    let until = jiff::Timestamp::now().as_millisecond() - MIN_AGE_MS;
    let mut since = until - KEPT_MS;
    for (name, value) in parameters(&call.head.uri) {
        let wrong = || ApiError::bad_request("invalid query; expected since=UNIX_TIME_IN_MS");
        since = since.max(value.parse().ok().filter(|_| name == "since").ok_or_else(wrong)?);
    }
    let mut samples = call.http.options.redis_gateway()?.history(since).await;
    samples.retain(|it| it.time_ms <= until);
    samples.sort_by_key(|it| it.time_ms);
    let copies = call.http.api.layout().copies;
    let points =
        samples.chunk_by(|a, b| a.time_ms == b.time_ms).map(|it| HistoryPoint::of(it, copies));
    let response = success(&History { interval_ms: INTERVAL_MS, points: points.collect() });
    Ok(call.http.reserve(ClientCall::Get, response)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn requests_are_summed_and_replicated_keys_count_once() {
        let (length, calls, latencies) = (Duration::from_secs(5), vec![100], vec![60, 38, 2]);
        let samples =
            vec![
                Sample { length, calls, latencies, evicted: 5, expired: 15, ..Sample::default() };
                5
            ];
        let shown = |copies| {
            let it = HistoryPoint::of(&samples, copies);
            format!(
                "{:?}",
                (it.calls["get"], it.p50_ms, it.p99_ms, it.hit_rate, it.evicted, it.expired)
            )
        };
        assert_eq!(shown(0), "(100.0, Some(0.05), Some(0.25), None, 1.0, 3.0)");
        assert_eq!(shown(3), "(100.0, Some(0.05), Some(0.25), None, 5.0, 5.0)");
    }
}
