//! `Config`: every setting of a node, with its name, type, help, range and default.
//!
//! Flags, environment variables, `lally config`, `/admin/config` and reloading are all derived from this list.

use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use bytesize::{GIB, KIB, MIB};
use figment::value::Dict;
use lally_domain::{Eviction, MAX_VALUE_BYTES, QuorumSpec};

use crate::forms::{Fsync, LogFormat, RedisPort, RedisReads};
use crate::hooks::{PolicyRuleConfig, WebhookConfig};
use crate::memory::default_max_memory;
use crate::setting::{
    KeySpec, Kind, Setting, choice, count, duration, path, settings, size, switch,
};
use crate::value_parsers::{AdvertiseAddr, SeedAddr};
use crate::{forms, hooks, value_parsers};

settings! {
    /// The settings of a node. Sizes are in bytes. `copies` is 0 for `all`.
    struct Config, KEYS

    "Data and log" {
        /// Start with an empty log; the old one is moved aside, never deleted
        fresh: bool = switch().or("false");
        /// Replace the node's log with this one and replay it; the old log is moved aside
        replay_log: Option<PathBuf> = path("a log").optional();
        /// If the log is damaged, move it aside and get the data from the other nodes
        recover_from_peers: bool = switch().or("false");
        /// Directory of the log and the node's identity; created if it is missing
        data_dir: PathBuf = path("a directory").or("./lally-data");
        /// When to fsync the log: 'always' (before each acknowledgement), 'everysec' or 'never'
        fsync: Fsync = choice("POLICY", "an fsync policy", &[(Fsync::Always, "always"), (Fsync::EverySec, "everysec"), (Fsync::Never, "never")]).or("everysec");
        /// Directory for scheduled backups [default: no scheduled backups]
        backup_dir: Option<PathBuf> = path("a directory").optional();
        /// Time between two backups into `backup_dir`
        backup_interval: Duration = duration("1s", "8760h").or("1h");
        /// How many backups of this node are kept in `backup_dir`
        backup_keep: usize = count(1, 100_000).or("24");
    }

    "Addresses and cluster" {
        /// gRPC address of any node of the cluster to join; can be repeated, or a comma-separated list
        seed_node: Vec<SeedAddr> = forms::seeds().or_default();
        /// Port of the HTTP API; 0 = any free port
        http_port: u16 = forms::port().or("3000");
        /// Port of the gRPC server, for other nodes; 0 = any free port
        grpc_port: u16 = forms::port().or("50071");
        /// Port for Redis clients; 0 = any free port, 'off' = none [default: 6379, unless it is taken]
        redis_port: RedisPort = forms::port_or_off().or_default();
        /// Port for Redis Cluster clients; 0 = any free port [default: none]
        redis_cluster_port: Option<u16> = forms::port().optional();
        /// Unix socket for Redis clients, in addition to the port
        redis_socket: Option<PathBuf> = path("a Unix socket").optional();
        /// Where clients that use Sentinel reach this node [default: the advertised host, and the Redis port]
        redis_advertise_addr: Option<AdvertiseAddr> = forms::advertised("clients").optional();
        /// Address both servers listen on; 0.0.0.0 or :: for every interface
        bind: IpAddr = forms::ip().or("127.0.0.1");
        /// Where peers reach this node's gRPC server, when that is not the bind address and port
        advertise_addr: Option<AdvertiseAddr> = forms::advertised("peers").optional();
        /// Name of the cluster; nodes of different clusters refuse each other
        cluster_name: String = forms::name().or("lally");
    }

    "Requests" {
        /// Replies needed for a read: a number >= 1, 'majority' or 'all'
        read_quorum: QuorumSpec = forms::quorum().or("1").live();
        /// Acknowledgements needed for a write, this node's own included: a number >= 1, 'majority' or 'all'
        write_quorum: QuorumSpec = forms::quorum().or("1").live();
        /// Timeout of a client request
        request_timeout: Duration = duration("1ms", "10s").or("2s").live();
        /// Where Redis clients read: 'primary' sees every earlier write, 'local' can be a moment old
        redis_reads: RedisReads = choice("PLACE", "a place to read", &[(RedisReads::Primary, "primary"), (RedisReads::Local, "local")]).or("primary");
    }

    "Partitions" {
        /// How many nodes hold each key, if this node founds a cluster; later, use 'lally layout copies'
        copies: usize = forms::copies().or("all");
        /// Rack or data center of this node; the copies of a key are spread over the zones
        zone: String = forms::name().or_default();
        /// How long a node may be down before its partitions move to others; use the same on all nodes
        replace_after: Duration = duration("1s", "8760h").or("15m");
        /// How much data this node copies per second when partitions move to it
        transfer_rate: usize = size(KIB, 64 * GIB).or("32MiB");
    }

    "Logging" {
        /// What is logged: off, error, warn, info, debug, trace, or a filter such as info,lally=debug
        log_level: String = forms::log_filter().or("info").live();
        /// Format of the log messages: 'text' or 'json'
        log_format: LogFormat = choice("FORMAT", "a log format", &[(LogFormat::Text, "text"), (LogFormat::Json, "json")]).or("text");
        /// Log requests that take longer, and what they waited for; 0ms turns this off
        slow_log_threshold: Option<Duration> = duration("0ms", "1h").map(|it| (!it.is_zero()).then_some(it)).or("250ms");
    }

    "Limits" {
        /// Maximum size of a value that is written over HTTP
        max_value_bytes: usize = size(1, 16 * MIB).or("1MiB").live();
        /// Maximum size of an HTTP request body [default: seven times `max_value_bytes`, at least `2MiB`]
        max_body_bytes: usize = size(KIB, 128 * MIB).or_derived(default_body_bytes).live();
        /// Maximum memory for the data of this node; above it, writes that make it grow are refused [default: 60 % of the available memory]
        max_memory: Option<u64> = size(MIB, u64::MAX).optional().or_derived(|_| default_max_memory()).live();
        /// Which keys a full cache evicts, such as 'allkeys-lru'; CONFIG SET maxmemory-policy wins over this
        eviction: Eviction = forms::eviction().or("noeviction").live();
        /// Maximum number of client requests in flight; more are refused immediately
        max_in_flight: usize = count(1, 1_000_000).or("1024").live();
        /// Maximum number of client connections; more are closed immediately
        max_connections: usize = count(1, 1_000_000).or("4096").live();
        /// Timeout for the headers of the first request on a connection
        header_read_timeout: Duration = duration("10ms", "10m").or("5s");
        /// Timeout for the body of a request
        body_read_timeout: Duration = duration("10ms", "10m").or("10s").live();
        /// Timeout of an idle connection between two requests; should be longer than that of proxies and clients
        keep_alive_timeout: Duration = duration("10ms", "24h").or("2m");
        /// How long a stopping node keeps serving, so that clients and load balancers can switch to another one
        shutdown_delay: Duration = duration("0ms", "10m").or("1s");
        /// Maximum memory for request bodies that are still arriving; above it, requests get 503
        max_pending_bytes: usize = size(MIB, 64 * GIB).or("256MiB").live();
        /// Maximum memory for long replies that wait to be sent; above it, reads with such replies are refused [default: a quarter of `max_memory`, at least `128MiB`]
        max_reply_memory: usize = size(MIB, 64 * GIB).or_derived(|others| Some(default_reply_memory(others))).live();
        /// Maximum number of headers of an HTTP request
        max_headers: usize = count(8, 1_024).or("64");
        /// Maximum size of the request line and headers of an HTTP request
        max_header_bytes: usize = size(8 * KIB, MIB).or("16KiB");
        /// How long a client may stop reading its response before the connection is closed
        write_timeout: Duration = duration("10ms", "1h").or("30s");
        /// Maximum size of the write queue of the log; when it is full, writes wait, and get 503 after a second
        max_log_queue: usize = size(MIB, 64 * GIB).or("64MiB");
        /// Maximum size of the hints for one node that is down; above it, all its data is compared
        max_hints: usize = size(64 * KIB, 64 * GIB).or("64MiB");
        /// Maximum number of peer connections; a peer uses three, more are closed immediately
        max_peer_connections: usize = count(1, 1_000_000).or("1024");
        /// Maximum number of concurrent calls on one peer connection
        max_peer_streams: u32 = count(16, 65_536).or("256");
        /// Timeout of a call to a peer
        peer_timeout: Duration = duration("100ms", "1m").or("2s");
    }

    "Between nodes" {
        /// Maximum clock drift between nodes; versions further in the future are refused
        max_clock_drift: Duration = duration("1ms", "1h").or("500ms");
        /// How long the primary may be silent before another node takes over; use the same on all nodes
        failover_timeout: Duration = duration("100ms", "60s").or("1s");
        /// How often nodes compare their data
        anti_entropy_interval: Duration = duration("10ms", "24h").or("30s");
        /// Minimum time to keep the tombstone of a removed key, unless memory is short
        tombstone_grace: Duration = duration("1m", "8760h").or("1m");
        /// How long a node may be down before the others drop tombstones without waiting for it
        max_absence: Duration = duration("1m", "8760h").or("168h");
        /// How long to wait for a node that is down while tombstones fill the memory
        min_absence: Duration = duration("1s", "8760h").or("1m");
    }

    "Security" {
        /// Token file, created with 'lally token new'; clients then need a token [default: clients need none]
        tokens: Option<PathBuf> = path("a token file").optional().restricts_access();
        /// Require a token for GET /metrics, too
        metrics_need_token: bool = switch().or("false").restricts_access();
        /// Origins of web pages that may call this node (CORS); can be repeated, or a comma-separated list
        allowed_origins: Vec<String> = forms::origins().or_default();
        /// Serve the web console at /console
        console: bool = switch().or("true");
        /// Certificate for clients, in PEM; clients must then use TLS
        http_tls_cert: Option<PathBuf> = path("a certificate in PEM").optional().restricts_access();
        /// Private key of the certificate for clients, in PEM
        http_tls_key: Option<PathBuf> = path("a private key in PEM").optional().restricts_access();
        /// CA of the nodes' certificates, in PEM; nodes must then use mutual TLS between each other
        peer_tls_ca: Option<PathBuf> = path("a certificate in PEM").optional().restricts_access();
        /// This node's certificate for other nodes, in PEM, created with 'lally tls node'
        peer_tls_cert: Option<PathBuf> = path("a certificate in PEM").optional().restricts_access();
        /// Private key of the certificate for other nodes, in PEM
        peer_tls_key: Option<PathBuf> = path("a private key in PEM").optional().restricts_access();
        /// Allow other hosts to connect without tokens and certificates; everybody on the network is trusted
        insecure: bool = switch().or("false");
    }

    "Other settings" {
        /// Maximum size of a value or member that a Redis client writes
        redis_max_value_bytes: usize = size(1, MAX_VALUE_BYTES as u64).or("64MiB").live();
        /// Hooks to turn on: 'audit'; can be repeated, or a comma-separated list
        hooks: Vec<String> = forms::hook_names().or_default();
        /// Threads that serve requests [default: number of cores minus one, at least 1]
        worker_threads: NonZeroUsize = count(1, 1_024).map(|it| NonZeroUsize::new(it).unwrap_or(NonZeroUsize::MIN))
            .or_derived(|_| Some(default_worker_threads()));
        /// Rules that refuse operations, in the order in which they are checked
        policy: Vec<PolicyRuleConfig> = Setting::new(Kind::Section, "", hooks::POLICY, hooks::policy).or_default();
        /// HTTP endpoints that are notified of changes
        webhooks: Vec<WebhookConfig> = Setting::new(Kind::Section, "", hooks::WEBHOOKS, hooks::webhooks).or_default();
    }
}

/// The flag that names the configuration file. It cannot be set in that file.
pub(super) static CONFIG: LazyLock<KeySpec> = LazyLock::new(|| {
    let help = "Configuration file in YAML [default: ./lally.yml if it exists]";
    path("a YAML file").named("config", "Other settings", help)
});

impl KeySpec {
    /// The keys that have a flag and an environment variable.
    pub(super) fn flags() -> impl Iterator<Item = &'static Self> {
        KEYS.iter().filter(|key| key.kind != Kind::Section).chain([&*CONFIG])
    }

    pub(super) fn find(name: &str) -> Option<&'static Self> {
        KEYS.iter().find(|key| key.name == name)
    }

    /// The key with the most similar name, if it is similar enough.
    pub(super) fn nearest(name: &str) -> Option<&'static Self> {
        let name = name.to_ascii_lowercase().replace('-', "_");
        let near = KEYS.iter().map(|key| (strsim::levenshtein(&name, key.name), key));
        near.min_by_key(|(distance, _)| *distance).filter(|(d, _)| *d <= 3).map(|(_, key)| key)
    }
}

/// The default of `max_body_bytes`. JSON escaping can turn one byte of a value into six. The seventh part is for
/// the rest of the body.
fn default_body_bytes(others: &Dict) -> Option<u64> {
    Some((7 * value_parsers::size(others.get("max_value_bytes")?).ok()?).max(2 * MIB))
}

/// The default of `max_reply_memory`. Its minimum fits the longest value with every byte escaped.
fn default_reply_memory(others: &Dict) -> u64 {
    let max_memory = others.get("max_memory").and_then(|it| value_parsers::size(it).ok());
    (max_memory.unwrap_or_default() / 4).clamp(128 * MIB, 64 * GIB)
}

/// The number of cores minus one. The last core is for the kernel, the log, and compactions.
fn default_worker_threads() -> u64 {
    std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64 - 1).clamp(1, 1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_is_setting_name_with_hyphens() {
        for key in KeySpec::flags() {
            assert_eq!(key.flag, key.name.replace('_', "-"));
        }
    }

    #[test]
    fn misspelt_key_suggests_nearest_key() {
        for (typed, meant) in [
            ("http_prot", Some("http_port")),
            ("http-port", Some("http_port")),
            ("HTTP_PORT", Some("http_port")),
            ("seed_nodes", Some("seed_node")),
            ("colour", None),
        ] {
            assert_eq!(KeySpec::nearest(typed).map(|key| key.name), meant);
        }
    }

    #[test]
    fn docs_list_every_key_with_flag_variable_and_default() {
        let reference = include_str!("../../../docs/configuration.md");
        for key in KeySpec::flags() {
            let row = reference
                .lines()
                .find(|line| line.starts_with(&format!("| `--{}", key.flag)))
                .unwrap_or_else(|| panic!("docs/configuration.md has no row for {}", key.name));
            assert!(row.contains(&format!("`{}`", key.variable())), "{row}");
            if key.name != CONFIG.name {
                assert!(row.contains(&format!("`{}`", key.name)), "{row}");
            }
            if let Some(default) = key.default {
                assert!(row.contains(&format!("`{default}`")), "{row}");
            }
        }
    }
}
