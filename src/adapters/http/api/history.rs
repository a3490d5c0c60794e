//! `GET /history`: adds up the samples of the members to the last hour of the cluster.

#![expect(clippy::cast_precision_loss, reason = "counts of a few seconds, for charts")]

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use crate::adapters::clients::errors::ApiError;
use crate::adapters::clients::history::{INTERVAL_MS, KEPT_MS, Sample};
use crate::adapters::clients::metrics::{BOUNDS, ClientCall};
use crate::adapters::http::json::render::success;

use super::call::{Call, Reply};
use super::watch::parameters;

/// A younger point is left out, because some members may not have taken their sample yet.
const MIN_AGE_MS: i64 = 1_000;

#[derive(Serialize, JsonSchema)]
pub(super) struct History<'a> {
    interval_ms: i64,
    /// The oldest first.
    points: Vec<HistoryPoint<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct HistoryPoint<'a> {
    /// The Unix time at which the interval ended.
    time_ms: i64,
    /// How many members have contributed.
    nodes: usize,
    /// Requests per second over Redis and HTTP, by the `call` of the metrics.
    calls: BTreeMap<&'a str, f64>,
    /// Redis commands per second: the eight most frequent of each node.
    commands: BTreeMap<&'a str, f64>,
    /// Requests on data per second that were refused or missed their quorum.
    errors: f64,
    /// Half of the requests on data took at most so long.
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    /// The sum over all nodes.
    memory_bytes: u64,
    garbage_bytes: u64,
    /// The part of the reads that found their key, from 0 to 1.
    hit_rate: Option<f64>,
    /// Keys per second.
    evicted: f64,
    expired: f64,
}

impl<'a> HistoryPoint<'a> {
    /// From the samples of one time. `copies` is 0 unless the cluster is partitioned.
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

/// The end of the bucket up to which there are so many percent of the requests, in milliseconds.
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
    use std::time::Duration;

    use super::*;

    #[test]
    fn requests_add_up_and_a_key_counts_once_whatever_its_copies() {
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
