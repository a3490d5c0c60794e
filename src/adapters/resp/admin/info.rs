//! `INFO`: facts about this node, in the sections and with the names of Redis, so that its tools can read them.
//!
//! A field is 0 if it counts something that never happens here, such as a fork. What Lally does not measure is left out.

use std::fmt::{Display, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lally_clients::stats::command_stats::CommandTotals;
use lally_ports::NodeStats;
use tokio::time::timeout;

use crate::cluster::listings::count_keys;
use crate::cluster::routing::Routing;
use crate::execution::batch::Caller;
use crate::execution::context::is;
use crate::protocol::reply::Reply;
use crate::pubsub::messages::Kind;
use crate::scripts::engine::REDIS_VERSION;
use crate::server::clients::ClientInfo;
use crate::server::services::Services;

/// How long the section `Keyspace` waits for other nodes. Clients send `INFO` when they connect.
const COUNT_TIMEOUT: Duration = Duration::from_millis(500);

type Section = fn(&Services, &NodeStats, &mut Fields);

const SECTIONS: [(&str, Section); 12] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Modules", |_, _, _| {}),
    ("Commandstats", commands),
    ("Errorstats", errors),
    ("Cluster", |_, _, _| {}),
    ("Keyspace", keyspace),
];

/// Builds the `name:value` lines of the `INFO` reply.
struct Fields(String);

impl Fields {
    fn add(&mut self, name: &str, value: impl Display) {
        // This cannot fail.
        write!(self.0, "{name}:{value}\r\n").ok();
    }

    fn add_zeros(&mut self, names: &str) {
        names.split(' ').for_each(|name| self.add(name, 0));
    }

    /// Adds a size in bytes, and a second field with the suffix `_human`.
    fn add_size(&mut self, name: &str, bytes: u64) {
        let unit = [(30, "G"), (20, "M"), (10, "K")].into_iter().find(|it| bytes >> it.0 > 0);
        let text = unit.map_or(format!("{bytes}B"), |(bits, unit)| ratio(bytes, 1 << bits) + unit);
        self.add(name, bytes);
        self.add(&format!("{name}_human"), text);
    }
}

/// Counters since the start, with their names in `INFO`.
fn totals(services: &Services, node: &NodeStats) -> [(&'static str, u64); 8] {
    let (own, load) = (&services.shared.stats, |count: &AtomicU64| count.load(Ordering::Relaxed));
    [
        ("total_connections_received", load(&own.connections)),
        ("rejected_connections", load(&services.metrics.connections.refused)),
        ("total_net_input_bytes", load(&own.input_bytes)),
        ("total_net_output_bytes", load(&own.output_bytes)),
        ("expired_keys", node.expired),
        ("evicted_keys", node.evicted),
        ("keyspace_hits", node.lookups.hits),
        ("keyspace_misses", node.lookups.misses),
    ]
}

/// Counters since the last `CONFIG RESETSTAT`, with their names in `INFO`.
fn counters(services: &Services, node: &NodeStats) -> impl Iterator<Item = (&'static str, u64)> {
    let totals = totals(services, node).into_iter().zip(*services.shared.stats.baseline.lock());
    totals.map(|((name, total), before)| (name, total.saturating_sub(before)))
}

pub(crate) fn reset_stats(services: &Services) {
    *services.shared.stats.baseline.lock() =
        totals(services, &services.api.stats()).map(|(_, total)| total);
    services.shared.stats.commands.reset();
}

/// Implements `INFO`.
pub(crate) async fn info(routing: &Routing, caller: Caller, args: &[&[u8]], reply: &mut Reply) {
    let services = &*routing.services;
    let has = |name: &str| args.iter().skip(1).any(|wanted| is(wanted, name));
    let (mut node, mut out) = (services.api.stats(), Fields(String::new()));
    for (name, section) in SECTIONS {
        let is_default = name != "Commandstats" && (args.len() < 2 || has("default"));
        if is_default || has(name) || has("all") || has("everything") {
            let gap = if out.0.is_empty() { "" } else { "\r\n" };
            out.0.extend([gap, "# ", name, "\r\n"]);
            if name == "Keyspace" && services.api.layout().is_partitioned() {
                match timeout(COUNT_TIMEOUT, count_keys(routing, caller.clone())).await {
                    Ok(Some(counts)) => replace_counts(&mut node, counts),
                    _ => out.add("lally_only_this_node", 1),
                }
            }
            section(services, &node, &mut out);
            match name {
                "Server" => out.add("redis_mode", routing.mode()),
                "Cluster" => out.add("cluster_enabled", u8::from(routing.is_cluster_client)),
                _ => {}
            }
        }
    }
    reply.verbatim(&out.0);
}

fn server(services: &Services, _: &NodeStats, out: &mut Fields) {
    let uptime = services.since.elapsed().as_secs();
    out.add("redis_version", REDIS_VERSION);
    out.add("lally_version", env!("CARGO_PKG_VERSION"));
    out.add("os", format!("{} {}", std::env::consts::OS, std::env::consts::ARCH));
    out.add("arch_bits", usize::BITS);
    out.add("process_id", std::process::id());
    out.add("run_id", services.api.cluster().node.node.id);
    out.add("tcp_port", services.port);
    out.add("server_time_usec", jiff::Timestamp::now().as_microsecond());
    out.add("uptime_in_seconds", uptime);
    out.add("uptime_in_days", uptime / 86_400);
}

fn clients(services: &Services, _: &NodeStats, out: &mut Fields) {
    let all = services.shared.clients.all();
    let sum = |of: fn(&ClientInfo) -> usize| all.iter().map(|it| of(it)).sum::<usize>();
    out.add("connected_clients", all.len());
    out.add("maxclients", services.options.max_connections());
    out.add("blocked_clients", sum(|it| it.is_blocked.load(Ordering::Relaxed).into()));
    out.add("tracking_clients", services.shared.trackers.counts().clients);
    out.add("pubsub_clients", sum(|it| it.is_subscribed.load(Ordering::Relaxed).into()));
    out.add("watching_clients", sum(|it| it.texts.lock().watched.min(1)));
    out.add("total_watched_keys", sum(|it| it.texts.lock().watched));
    out.add_zeros("cluster_connections");
}

fn memory(services: &Services, node: &NodeStats, out: &mut Fields) {
    let (used, garbage) = (node.store.memory_bytes, node.store.garbage_bytes);
    out.add_size("used_memory", used);
    out.add_size("used_memory_peak", services.shared.stats.note_memory(used));
    if let Some(pages) = process_field("statm", 1) {
        let resident = pages * rustix::param::page_size() as u64;
        out.add_size("used_memory_rss", resident);
        out.add("mem_fragmentation_ratio", ratio(resident, used));
        out.add("mem_fragmentation_bytes", resident.saturating_sub(used));
    }
    out.add_size("maxmemory", node.memory_limit.as_bytes().unwrap_or_default());
    let pending = services.metrics.pending_bytes.load(Ordering::Relaxed);
    out.add("maxmemory_policy", node.eviction);
    out.add("used_memory_dataset", used.saturating_sub(garbage));
    out.add("used_memory_overhead", garbage);
    out.add("mem_clients_normal", pending + services.shared.reply_budget.used());
    out.add("mem_aof_buffer", node.log.queued_bytes);
    out.add("lally_memory_state", node.memory_state.as_str());
    out.add("number_of_cached_scripts", services.shared.scripts.count());
    out.add_zeros("mem_clients_slaves mem_replication_backlog active_defrag_running");
}

fn persistence(services: &Services, node: &NodeStats, out: &mut Fields) {
    let unsynced = node.log.unsynced_for.unwrap_or_default().as_secs().cast_signed();
    out.add("loading", u8::from(services.api.readiness().is_err()));
    out.add("aof_enabled", 1);
    out.add("aof_last_write_status", if node.log.is_full { "err" } else { "ok" });
    out.add("aof_current_size", node.log.bytes);
    out.add("aof_buffer_length", node.log.queued_bytes);
    out.add("rdb_last_save_time", jiff::Timestamp::now().as_second() - unsynced);
    out.add("rdb_last_bgsave_status", "ok");
    out.add("rdb_last_bgsave_time_sec", -1);
    out.add("rdb_current_bgsave_time_sec", -1);
    out.add_zeros("rdb_bgsave_in_progress rdb_changes_since_last_save rdb_last_cow_size");
    out.add_zeros("aof_rewrite_in_progress aof_rewrite_scheduled aof_last_cow_size");
    out.add_zeros("module_fork_in_progress module_fork_last_cow_size");
}

fn stats(services: &Services, node: &NodeStats, out: &mut Fields) {
    let shared = &services.shared;
    let rates = *shared.stats.rates.lock();
    let tracked = shared.trackers.counts();
    counters(services, node).for_each(|(name, count)| out.add(name, count));
    out.add("total_commands_processed", shared.stats.calls());
    out.add("total_error_replies", shared.stats.commands.errors().values().sum::<u64>());
    out.add("instantaneous_ops_per_sec", rates.commands);
    out.add("instantaneous_input_kbps", ratio(rates.input_bytes, 1_024));
    out.add("instantaneous_output_kbps", ratio(rates.output_bytes, 1_024));
    out.add("pubsub_channels", shared.subscribers.channels(Kind::Channel).len());
    out.add("pubsub_patterns", shared.subscribers.patterns().len());
    out.add("pubsubshard_channels", shared.subscribers.channels(Kind::Shard).len());
    out.add("tracking_total_keys", tracked.keys);
    out.add("tracking_total_items", tracked.items);
    out.add("tracking_total_prefixes", tracked.prefixes);
    out.add_zeros("sync_full sync_partial_ok sync_partial_err total_forks latest_fork_usec");
    out.add_zeros("migrate_cached_sockets slave_expires_tracked_keys");
}

/// Writes the `Replication` section. Other nodes are not replicas in Redis's sense, since they also accept writes.
fn replication(services: &Services, _: &NodeStats, out: &mut Fields) {
    out.add("role", "master");
    out.add("lally_peers", services.api.cluster().nodes.len());
    out.add_zeros("connected_slaves master_repl_offset repl_backlog_active repl_backlog_histlen");
}

fn cpu(_: &Services, _: &NodeStats, out: &mut Fields) {
    let ticks = rustix::param::clock_ticks_per_second();
    for (name, place) in ["user", "sys", "user_children", "sys_children"].into_iter().zip(12..) {
        if let Some(used) = process_field("stat", place) {
            out.add(&format!("used_cpu_{name}"), ratio(used, ticks));
        }
    }
}

fn commands(services: &Services, _: &NodeStats, out: &mut Fields) {
    for (name, totals) in services.shared.stats.commands.used() {
        let CommandTotals { calls, nanos, rejected, failed } = totals;
        let time = format!("usec={},usec_per_call={}", nanos / 1_000, ratio(nanos / 1_000, calls));
        let text = format!("calls={calls},{time},rejected_calls={rejected},failed_calls={failed}");
        out.add(&format!("cmdstat_{name}"), text);
    }
}

fn errors(services: &Services, _: &NodeStats, out: &mut Fields) {
    for (code, count) in services.shared.stats.commands.errors() {
        out.add(&format!("errorstat_{code}"), format!("count={count}"));
    }
}

/// Writes the `Keyspace` section. Tools need the field `avg_ttl`. As in Redis, 0 means unknown.
fn keyspace(_: &Services, node: &NodeStats, out: &mut Fields) {
    for (db, it) in node.databases.iter().enumerate().filter(|(_, it)| it.keys > 0) {
        out.add(&format!("db{db}"), format!("keys={},expires={},avg_ttl=0", it.keys, it.expiring));
    }
}

/// Sets the number of keys in each database. Assumes the same fraction of expiring keys as on this node.
fn replace_counts(node: &mut NodeStats, counts: Vec<u64>) {
    for (it, count) in node.databases.iter_mut().zip(counts) {
        it.expiring = it.expiring.saturating_mul(count).checked_div(it.keys).unwrap_or_default();
        it.keys = count;
    }
}

/// Formats `part / whole` with two decimals. The result is 0 if `whole` is 0.
fn ratio(part: u64, whole: u64) -> String {
    let percent = (u128::from(part) * 100).checked_div(whole.into()).unwrap_or_default();
    format!("{}.{:02}", percent / 100, percent % 100)
}

/// Reads the number at index `place` of a file in `/proc/self`. `None` on systems without `/proc`.
fn process_field(file: &str, place: usize) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/self/{file}")).ok()?;
    // The name of the executable may come first. It can contain spaces, but is in parentheses.
    text.rsplit(')').next()?.split(' ').nth(place)?.parse().ok()
}
