//! Renders metrics in the text format of `OpenMetrics`, which Prometheus reads. They come from the request counters,
//! from the node through its port, and from the operating system. All are read at each scrape.
//!
//! `docs/metrics.md` lists them. A test compares the two.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lally_clients::stats::command_stats::CommandTotals;
use lally_clients::stats::metrics::{BOUNDS, ClientCall, Metrics, Outcome};
use lally_domain::{MemoryState, NodeState};
use lally_ports::{
    ClientApi, ClusterStatus, ComparisonStats, LogStats, NodeStats, PeerError, PeerStatus,
    ReloadStats, ReplyTimes, SyncTimes,
};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use crate::json::render_cluster::{STATES, state_name};

use super::process::ProcessCollector;
use super::{delivery_metrics, layout_metrics};

/// The media type of what [`Exporter::render`] returns.
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(crate) struct Exporter(Registry);

impl Exporter {
    pub(crate) fn new(metrics: Arc<Metrics>, api: Arc<dyn ClientApi>) -> Self {
        let mut registry = Registry::default();
        let node = Scrape { metrics, api, since: Instant::now() };
        registry.sub_registry_with_prefix("lally").register_collector(Box::new(node));
        registry.register_collector(Box::new(ProcessCollector));
        Self(registry)
    }

    pub(crate) fn render(&self) -> String {
        let mut text = String::with_capacity(16 * 1_024);
        // Writing to a `String` cannot fail.
        encode(&mut text, &self.0).unwrap_or_default();
        text
    }
}

struct Scrape {
    metrics: Arc<Metrics>,
    api: Arc<dyn ClientApi>,
    /// When the server started.
    since: Instant,
}

impl fmt::Debug for Scrape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scrape").field("metrics", &self.metrics).finish_non_exhaustive()
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.encode_requests(&mut encoder)?;
        self.encode_latencies(&mut encoder)?;
        self.encode_slow(&mut encoder)?;
        self.encode_commands(&mut encoder)?;
        self.encode_backups(&mut encoder)?;
        let cluster = self.api.cluster();
        Self::encode_primary(&cluster, &mut encoder)?;
        let nodes = cluster.nodes;
        Self::encode_peer_states(&nodes, &mut encoder)?;
        Self::encode_lags(&nodes, &mut encoder)?;
        Self::encode_peers(&nodes, &mut encoder)?;
        let stats = self.api.stats();
        self.encode_gauges(&stats, &mut encoder)?;
        Self::encode_disk(&stats.log, &mut encoder)?;
        Self::encode_reloads(stats.reloads, &mut encoder)?;
        self.encode_counters(&stats, &mut encoder)?;
        layout_metrics::encode(&self.api.layout(), cluster.node.node.id, &stats, &mut encoder)?;
        delivery_metrics::encode(&stats.deliveries, &mut encoder)
    }
}

impl Scrape {
    fn encode_requests(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Requests by call and status, errors by code";
        let mut family = encoder.encode_descriptor("requests", help, None, MetricType::Counter)?;
        for (call, metrics) in ClientCall::ALL.into_iter().zip(&self.metrics.calls) {
            for (outcome, count) in Outcome::all().zip(&metrics.outcomes) {
                let count = count.load(Ordering::Relaxed);
                let mut labels = vec![("call", call.as_str()), ("status", outcome.status())];
                labels.extend(outcome.code().map(|code| ("code", code.as_str())));
                // Most combinations never occur. Their counters appear with the first event.
                if count > 0 || (outcome == Outcome::Success && call != ClientCall::Other) {
                    family
                        .encode_family(&labels)?
                        .encode_counter::<NoLabelSet, _, u64>(&count, None)?;
                }
            }
        }
        Ok(())
    }

    fn encode_latencies(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let name = "request_duration_seconds";
        let help = "Time from the headers of a request to its response";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (call, metrics) in ClientCall::ALL.into_iter().zip(&self.metrics.calls) {
            let bounds = BOUNDS.iter().map(Duration::as_secs_f64).chain([f64::INFINITY]);
            let buckets: Vec<(f64, u64)> =
                bounds.zip(metrics.latencies.iter().map(|n| n.load(Ordering::Relaxed))).collect();
            let count = buckets.iter().map(|(_, n)| n).sum();
            let sum = Duration::from_nanos(metrics.nanos.load(Ordering::Relaxed)).as_secs_f64();
            family
                .encode_family(&[("call", call.as_str())])?
                .encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }

    fn encode_slow(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Requests that took longer than slow_log_threshold";
        let mut family =
            encoder.encode_descriptor("slow_requests", help, None, MetricType::Counter)?;
        for (call, metrics) in ClientCall::ALL.into_iter().zip(&self.metrics.calls) {
            family
                .encode_family(&[("call", call.as_str())])?
                .encode_counter::<NoLabelSet, _, u64>(
                    &metrics.slow.load(Ordering::Relaxed),
                    None,
                )?;
        }
        Ok(())
    }

    fn encode_commands(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        type Count = fn(CommandTotals) -> u64;
        let used = self.metrics.commands.get().map(|it| it.used()).unwrap_or_default();
        let counters: [(_, _, Count); 2] = [
            ("redis_commands", "Redis commands by name", CommandTotals::requests),
            ("redis_command_errors", "Redis commands that got an error", CommandTotals::errors),
        ];
        for (name, help, count) in counters {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (command, counts) in &used {
                family
                    .encode_family(&[("command", *command)])?
                    .encode_counter::<NoLabelSet, _, u64>(&count(*counts), None)?;
            }
        }
        let (name, help) = ("redis_command_seconds", "Time that Redis commands took");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (command, CommandTotals { nanos, .. }) in used {
            let seconds = Duration::from_nanos(nanos).as_secs_f64();
            family
                .encode_family(&[("command", command)])?
                .encode_counter::<NoLabelSet, _, u64>(&seconds, None)?;
        }
        Ok(())
    }

    fn encode_peer_states(
        nodes: &[PeerStatus],
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        let help = "Other nodes by state";
        let mut family = encoder.encode_descriptor("peers", help, None, MetricType::Gauge)?;
        for state in STATES {
            let count = nodes.iter().filter(|node| node.state == state).count();
            family.encode_family(&[("state", state_name(state))])?.encode_gauge(&count)?;
        }
        let hints: u64 = nodes.iter().map(|node| node.hints).sum();
        let help = "Hints pending for all nodes";
        encoder
            .encode_descriptor("hints_pending", help, None, MetricType::Gauge)?
            .encode_gauge(&hints)?;
        let help = "Hints pending for a node";
        let mut family = encoder.encode_descriptor("peer_hints", help, None, MetricType::Gauge)?;
        for node in present(nodes) {
            let id = node.id().to_string();
            family.encode_family(&[("peer", id.as_str())])?.encode_gauge(&node.hints)?;
        }
        Self::encode_clocks(encoder, nodes)
    }

    fn encode_backups(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let times = *self.metrics.backups.lock();
        let age = times.map(|it| jiff::Timestamp::now().duration_since(it.last).unsigned_abs());
        for (name, help, value) in [
            (
                "backup_age_seconds",
                "Age of the last good scheduled backup; 0 without a schedule",
                age,
            ),
            (
                "backup_interval_seconds",
                "Time between scheduled backups; 0 without a schedule",
                times.map(|it| it.interval),
            ),
        ] {
            encoder
                .encode_descriptor(name, help, None, MetricType::Gauge)?
                .encode_gauge(&value.unwrap_or_default().as_secs_f64())?;
        }
        Ok(())
    }

    fn encode_primary(cluster: &ClusterStatus, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let is_primary =
            cluster.primary.is_some_and(|primary| primary.node == cluster.node.node.id);
        for (name, help, value) in [
            ("primary", "1 if this node is the primary, else 0", u64::from(is_primary)),
            (
                "primary_known",
                "1 if this node is the primary or in contact with it, else 0",
                u64::from(cluster.primary.is_some()),
            ),
            ("primary_term", "The term of the primary", cluster.term),
        ] {
            encoder.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value)?;
        }
        Ok(())
    }

    fn encode_lags(nodes: &[PeerStatus], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        type Value = fn(&PeerStatus) -> Option<f64>;
        let gauges: [(_, _, Value); 3] = [
            ("peer_in_sync", "1 if a node is in sync, else 0", |node| {
                Some(f64::from(u8::from(node.in_sync)))
            }),
            ("peer_lag_seconds", "Time since a node was last in sync", |node| {
                node.lag.map(|lag| lag.as_secs_f64())
            }),
            ("peer_last_heard_seconds", "Time since a node last responded", |node| {
                node.last_heard.map(|heard| heard.as_secs_f64())
            }),
        ];
        for (name, help, value) in gauges {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for node in present(nodes) {
                let Some(value) = value(node) else { continue };
                let id = node.id().to_string();
                family.encode_family(&[("peer", id.as_str())])?.encode_gauge(&value)?;
            }
        }
        Ok(())
    }

    fn encode_peers(nodes: &[PeerStatus], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let (name, help) = ("peer_call_duration_seconds", "Response time of a peer");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for node in present(nodes) {
            let times = &node.calls.replies;
            let bounds =
                ReplyTimes::BOUNDS.iter().map(Duration::as_secs_f64).chain([f64::INFINITY]);
            let buckets: Vec<(f64, u64)> = bounds.zip(times.counts).collect();
            let (sum, count) = (times.total.as_secs_f64(), times.counts.iter().sum());
            let id = node.id().to_string();
            family
                .encode_family(&[("peer", id.as_str())])?
                .encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        let (name, help) = ("peer_call_failures", "Calls to a peer that failed");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for node in present(nodes) {
            let id = node.id().to_string();
            for (reason, count) in PeerError::REASONS.into_iter().zip(node.calls.failures) {
                family
                    .encode_family(&[("peer", id.as_str()), ("reason", reason)])?
                    .encode_counter::<NoLabelSet, _, u64>(&count, None)?;
            }
        }
        let help = "Calls waiting to be sent to a peer";
        let mut family =
            encoder.encode_descriptor("peer_calls_queued", help, None, MetricType::Gauge)?;
        for node in present(nodes) {
            let id = node.id().to_string();
            family.encode_family(&[("peer", id.as_str())])?.encode_gauge(&node.calls.queued)?;
        }
        Ok(())
    }

    fn encode_clocks(encoder: &mut DescriptorEncoder<'_>, nodes: &[PeerStatus]) -> fmt::Result {
        let (name, help) = ("clock_offset_seconds", "Clock of a node minus the clock of this node");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for node in nodes {
            let Some(ms) = node.clock_offset_ms else { continue };
            let id = node.id().to_string();
            // The conversion is exact for offsets below a hundred thousand years.
            #[expect(clippy::cast_precision_loss, reason = "a clock's offset, in milliseconds")]
            let seconds = ms as f64 / 1_000.0;
            family.encode_family(&[("peer", id.as_str())])?.encode_gauge(&seconds)?;
        }
        let help = "Entries refused for a timestamp in the future, by the node that set it";
        let mut family =
            encoder.encode_descriptor("clock_refusals", help, None, MetricType::Counter)?;
        for node in nodes {
            let id = node.id().to_string();
            family
                .encode_family(&[("peer", id.as_str())])?
                .encode_counter::<NoLabelSet, _, u64>(&node.clock_refusals, None)?;
        }
        Ok(())
    }

    fn encode_reloads(reloads: ReloadStats, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Reloads of the configuration";
        let mut family = encoder.encode_descriptor("reloads", help, None, MetricType::Counter)?;
        for (result, count) in [("ok", reloads.applied), ("failed", reloads.refused)] {
            let labels = [("result", result)];
            family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
        }
        Ok(())
    }

    fn encode_gauges(&self, stats: &NodeStats, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let NodeStats { store, log, memory_limit, gc_watermark_age, .. } = stats;
        let ready = u64::from(self.api.readiness().is_ok());
        let in_flight = self.metrics.in_flight.load(Ordering::Relaxed) as u64;
        let awaited = self.metrics.bodies_awaited.load(Ordering::Relaxed) as u64;
        let connections = self.metrics.connections.open.len() as u64;
        let replies = self.metrics.reply_budget.used() as u64;
        let is = |state| u64::from(stats.memory_state == state);
        for (name, help, value) in [
            ("ready", "1 if the node is ready, else 0", ready),
            ("keys", "Keys with a value", store.keys),
            ("tombstones", "Removed keys, and expired ones without their value", store.tombstones),
            ("expiring_keys", "Entries that set the expiry of a key", store.expiring),
            ("payload_bytes", "Bytes of all keys and values", store.payload_bytes),
            ("memory_bytes", "Bytes of memory used by the data", store.memory_bytes),
            (
                "memory_garbage_bytes",
                "Bytes of memory used by tombstones and expired keys",
                store.garbage_bytes,
            ),
            (
                "memory_full",
                "1 if writes that need more memory are refused, else 0",
                is(MemoryState::Full),
            ),
            (
                "memory_slowed",
                "1 if writes wait for tombstones to be dropped, else 0",
                is(MemoryState::Slowed),
            ),
            ("log_bytes", "Bytes of the log on disk", log.bytes),
            ("log_disk_full", "1 if the disk of the log is full, else 0", u64::from(log.is_full)),
            ("log_queue_bytes", "Bytes waiting to be written to the log", log.queued_bytes),
            ("http_requests_in_flight", "Requests in flight", in_flight),
            ("reply_bytes", "Bytes of long replies that wait to be sent", replies),
            ("http_connections", "Open connections", connections),
            ("http_bodies_awaited", "Requests whose bodies are still arriving", awaited),
            (
                "queued_writes",
                "Commands waiting for earlier commands to be logged",
                stats.queued_writes,
            ),
            ("peer_connections", "Open connections of peers", stats.peer_connections.open),
            ("uptime_seconds", "Time since this node started", self.since.elapsed().as_secs()),
        ] {
            encoder.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value)?;
        }
        encoder
            .encode_descriptor("build_info", "Version of this node", None, MetricType::Gauge)?
            .encode_family(&[("version", env!("CARGO_PKG_VERSION"))])?
            .encode_gauge(&1_u64)?;
        if let Some(age) = gc_watermark_age {
            let help = "Age of the GC watermark up to which tombstones are dropped";
            encoder
                .encode_descriptor("gc_watermark_age_seconds", help, None, MetricType::Gauge)?
                .encode_gauge(&age.as_secs())?;
        }
        if let Some(bytes) = memory_limit.as_bytes() {
            let help = "Maximum bytes of memory for the data (max_memory)";
            encoder
                .encode_descriptor("memory_limit_bytes", help, None, MetricType::Gauge)?
                .encode_gauge(&bytes)?;
        }
        Ok(())
    }

    fn encode_disk(log: &LogStats, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, times) in [
            ("log_sync_duration_seconds", "Duration of an fsync of the log", &log.syncs),
            ("log_write_duration_seconds", "Duration of a write to the log file", &log.writes),
        ] {
            let bounds = SyncTimes::BOUNDS.iter().map(Duration::as_secs_f64).chain([f64::INFINITY]);
            let buckets: Vec<(f64, u64)> = bounds.zip(times.counts).collect();
            encoder
                .encode_descriptor(name, help, None, MetricType::Histogram)?
                .encode_histogram::<NoLabelSet>(
                    times.total.as_secs_f64(),
                    times.count(),
                    &buckets,
                    None,
                )?;
        }
        let help = "Age of the oldest write that waits for an fsync";
        encoder
            .encode_descriptor("log_unsynced_seconds", help, None, MetricType::Gauge)?
            .encode_gauge(&log.unsynced_for.unwrap_or_default().as_secs_f64())
    }

    fn encode_counters(
        &self,
        stats: &NodeStats,
        encoder: &mut DescriptorEncoder<'_>,
    ) -> fmt::Result {
        let ComparisonStats {
            differing_buckets: differing,
            summaries,
            entries_pulled: pulled,
            entries_pushed: pushed,
            bytes_pushed: bytes,
            ..
        } = stats.comparison;
        let refused = self.metrics.connections.refused.load(Ordering::Relaxed);
        let failures = self.metrics.connections.failures.load(Ordering::Relaxed);
        let peers = stats.peer_connections;
        for (name, help, value) in [
            ("log_appended_records", "Records appended to the log", stats.log.appended),
            ("read_repairs", "Entries sent to stale replicas by read repair", stats.read_repairs),
            ("hints_delivered", "Hints delivered to nodes", stats.hints_delivered),
            ("entries_synced", "Entries updated by anti-entropy", stats.entries_synced),
            ("comparison_rounds", "Anti-entropy rounds with a peer", stats.comparison.rounds),
            ("comparison_differing_buckets", "Buckets exchanged by anti-entropy", differing),
            ("comparison_summaries", "Entry summaries received by anti-entropy", summaries),
            ("comparison_entries_pulled", "Entries received by anti-entropy", pulled),
            ("comparison_entries_pushed", "Entries sent by anti-entropy", pushed),
            ("comparison_bytes_pushed", "Bytes of keys and values sent by anti-entropy", bytes),
            ("digest_drift", "Buckets with a wrong digest, which was repaired", stats.digest_drift),
            (
                "drift_refusals",
                "Entries refused for a timestamp in the future",
                stats.drift_refusals,
            ),
            (
                "late_arrivals",
                "Entries that were more than 10 s old when they arrived",
                stats.late_arrivals,
            ),
            ("tombstones_dropped", "Tombstones dropped", stats.tombstones_dropped),
            ("expired", "Keys that have expired", stats.expired),
            ("evicted", "Keys that the cluster has evicted", stats.evicted),
            ("hits", "Reads that have found their key", stats.lookups.hits),
            ("misses", "Reads that have not found their key", stats.lookups.misses),
            ("memory_delays", "Requests that have waited for memory", stats.delayed_writes),
            ("entries_quarantined", "Entries put into quarantine", stats.quarantined),
            ("hook_drops", "Hook calls dropped because the hook was slow", stats.hook_drops),
            ("hook_panics", "Hook calls that panicked", stats.hook_panics),
            ("http_connections_refused", "Client connections refused above the limit", refused),
            ("http_accept_failures", "Client connections that could not be accepted", failures),
            ("peer_connections_refused", "Peer connections refused above the limit", peers.refused),
            (
                "peer_handshakes_dropped",
                "Unfinished peer handshakes dropped for newer ones",
                peers.cut_short,
            ),
        ] {
            encoder
                .encode_descriptor(name, help, None, MetricType::Counter)?
                .encode_counter::<NoLabelSet, _, u64>(&value, None)?;
        }
        Ok(())
    }
}

/// The peers that have not left the cluster.
fn present(nodes: &[PeerStatus]) -> impl Iterator<Item = &PeerStatus> {
    nodes.iter().filter(|node| node.state != NodeState::Left)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_clients::stats::command_stats::CommandStats;
    use lally_domain::{Digest, MemoryLimit, NodeId, NodeInfo, Phase, StoreStats};
    use lally_ports::{ClusterStatus, DeliveryStats, MockClientApi, NodeStatus, PeerStats};
    use std::collections::{BTreeMap, BTreeSet};

    /// The type and the labels of each metric. The names are those of the samples, without the suffixes of
    /// histograms.
    type Shown = BTreeMap<String, (String, BTreeSet<String>)>;

    fn node_info(id: u64) -> NodeInfo {
        let addr = format!("10.0.0.{id}:1");
        NodeInfo {
            id: NodeId::new(id),
            generation: 1,
            phase: Phase::Joined,
            grpc_addr: addr.clone(),
            http_addr: addr,
        }
    }

    /// A node that reports every possible value.
    fn fully_reporting_node() -> MockClientApi {
        let mut api = MockClientApi::new();
        api.expect_readiness().returning(|| Ok(None));
        api.expect_stats().returning(|| NodeStats {
            memory_limit: MemoryLimit::bytes(1),
            gc_watermark_age: Some(Duration::ZERO),
            deliveries: vec![DeliveryStats::default()],
            ..NodeStats::default()
        });
        api.expect_layout().returning(Arc::default);
        api.expect_cluster().returning(|| ClusterStatus {
            cluster: "lally".into(),
            primary: None,
            term: 0,
            node: NodeStatus { node: node_info(1), state: NodeState::Alive, version: "1".into() },
            nodes: vec![PeerStatus {
                node: node_info(2),
                state: NodeState::Alive,
                hints: 0,
                in_sync: true,
                lag: Some(Duration::ZERO),
                last_heard: Some(Duration::ZERO),
                version: Some("1".into()),
                calls: PeerStats::default(),
                clock_offset_ms: Some(0),
                clock_refusals: 0,
            }],
            store: StoreStats::default(),
            digest: Digest::default(),
            gc_watermark: None,
        });
        api
    }

    fn rendered() -> String {
        let metrics = Arc::new(Metrics::default());
        let refused = Outcome::Refused(lally_clients::errors::Code::NotFound);
        metrics.record(ClientCall::Other, refused, Duration::ZERO);
        let commands = CommandStats::new(["get"].into_iter());
        commands.of("get", None).unwrap().record(Duration::ZERO, None, true);
        metrics.commands.set(Arc::new(commands)).unwrap();
        Exporter::new(metrics, Arc::new(fully_reporting_node())).render()
    }

    fn shown(text: &str) -> Shown {
        let types: BTreeMap<_, _> =
            text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
        let mut found = Shown::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (sample, _) = line.rsplit_once(' ').unwrap();
            let (name, labels) = sample.split_once('{').unwrap_or((sample, ""));
            let family = ["_bucket", "_sum", "_count", "_total", ""].into_iter().find_map(|end| {
                let family = name.strip_suffix(end)?;
                types.contains_key(family).then_some(family)
            });
            let family = family.unwrap_or_else(|| panic!("{line} has no type"));
            let kind = types[family];
            let name = if kind == "counter" { name } else { family };
            let labels = labels.trim_end_matches('}').split(',').filter(|label| !label.is_empty());
            let labels = labels.map(|label| label.split('=').next().unwrap().to_owned());
            found
                .entry(name.to_owned())
                .or_insert_with(|| (kind.to_owned(), BTreeSet::new()))
                .1
                .extend(labels.filter(|label| label != "le"));
        }
        found
    }

    fn documented() -> Shown {
        let document = include_str!("../../../../docs/metrics.md");
        let cells = |line: &str| -> Vec<String> {
            line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()
        };
        let names = |cell: &str| -> BTreeSet<String> {
            let names = cell.split(',').map(|name| name.trim().trim_matches('`').to_owned());
            names.filter(|name| !name.is_empty()).collect()
        };
        let rows = document.lines().filter(|line| line.starts_with("| `")).map(cells);
        let mut found = Shown::new();
        for row in rows {
            let [name, kind, labels, ..] = row.as_slice() else { panic!("{row:?}") };
            // Name, type, labels, unit, meaning, alert.
            assert!(row.len() >= 5, "{row:?}");
            let name = name.trim_matches('`').to_owned();
            let before = found.insert(name.clone(), (kind.clone(), names(labels)));
            assert!(before.is_none(), "{name} stands there twice");
        }
        found
    }

    #[test]
    fn documented_metrics_match_exported_names_types_and_labels() {
        let (shown, documented) = (shown(&rendered()), documented());
        for (name, what) in &shown {
            assert_eq!(documented.get(name), Some(what), "{name} in docs/metrics.md");
        }
        for name in documented.keys() {
            let optional = name.starts_with("process_") && !cfg!(target_os = "linux");
            assert!(shown.contains_key(name) || optional, "{name} is in docs/metrics.md alone");
        }
    }

    /// The metrics in an expression.
    fn named_in(expression: &str) -> impl Iterator<Item = &str> {
        let words = expression.split(|c: char| c != '_' && !c.is_ascii_alphanumeric());
        words.filter(|word| word.starts_with("lally_") || word.starts_with("process_"))
    }

    #[track_caller]
    fn all_exist(expressions: &[String]) {
        let shown = shown(&rendered());
        let exists = |name: &str| {
            let of_histogram = ["_bucket", "_sum", "_count"].iter().any(|end| {
                let family = name.strip_suffix(end).and_then(|family| shown.get(family));
                family.is_some_and(|(kind, _)| kind == "histogram")
            });
            of_histogram || shown.get(name).is_some_and(|(kind, _)| kind != "histogram")
        };
        for expression in expressions {
            assert!(named_in(expression).next().is_some(), "no metric in {expression}");
            for name in named_in(expression) {
                let optional = name.starts_with("process_") && !cfg!(target_os = "linux");
                assert!(exists(name) || optional, "{name} in {expression}");
            }
        }
    }

    fn expressions_in(value: &serde_json::Value, found: &mut Vec<String>) {
        match value {
            serde_json::Value::Object(fields) => {
                for (name, field) in fields {
                    match field.as_str() {
                        Some(text) if ["expr", "definition"].contains(&name.as_str()) => {
                            found.push(text.to_owned());
                        }
                        _ => expressions_in(field, found),
                    }
                }
            }
            serde_json::Value::Array(items) => {
                for item in items {
                    expressions_in(item, found);
                }
            }
            _ => {}
        }
    }

    #[test]
    fn dashboard_uses_only_existing_metrics() {
        let dashboard = include_str!("../../../../docs/grafana/lally.json");
        let mut expressions = Vec::new();
        expressions_in(&serde_json::from_str(dashboard).unwrap(), &mut expressions);
        assert!(expressions.len() > 40, "{}", expressions.len());
        all_exist(&expressions);
    }

    #[test]
    fn alert_rules_use_only_existing_metrics() {
        let rules = include_str!("../../../../docs/prometheus/lally-alerts.yml");
        let rules: serde_yaml::Value = serde_yaml::from_str(rules).unwrap();
        let rules = rules["groups"][0]["rules"].as_sequence().unwrap();
        let expressions: Vec<_> =
            rules.iter().map(|rule| rule["expr"].as_str().unwrap().to_owned()).collect();
        assert!(expressions.len() > 15);
        all_exist(&expressions);
        for rule in rules {
            for field in ["alert", "labels", "annotations"] {
                assert!(rule.get(field).is_some(), "{rule:?}");
            }
        }
    }

    #[test]
    fn test_parser_extracts_metric_types_and_labels() {
        let text = "# TYPE a counter\na_total{x=\"1\",le=\"2\"} 1\n# TYPE b histogram\nb_bucket{le=\"1\"} 2\n";
        let shown = shown(text);
        assert_eq!(shown["a_total"], ("counter".into(), BTreeSet::from(["x".into()])));
        assert_eq!(shown["b"], ("histogram".into(), BTreeSet::new()));
    }
}
