//! `Config`: the typed settings of a node, and the rules between them.

use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use figment::value::Value;
use figment::{Figment, Profile};

use crate::domain::{Eviction, MAX_VALUE_BYTES, QuorumSpec};

use super::choices::{
    Fsync, LogFormat, RedisPort, copies, eviction, fsync, is_local, log_format, quorum, redis_port,
};
use super::errors::Mistake;
use super::hooks::{self as hook_sections, PolicyRuleConfig, WebhookConfig};
use super::keys::{KNOWN_HOOKS, KeySpec};
use super::limits::Limits;
use super::memory::default_max_memory;
use super::section::SectionSpec;
use super::security::{Purpose, Security};
use super::value_parsers::{self, AdvertiseAddr, SeedAddr, ValueError};

const KIB: u64 = 1_024;
const MIB: u64 = 1_024 * KIB;
const MINUTE_MS: u64 = 60_000;
const YEAR_MS: u64 = 365 * 86_400_000;

/// In JSON, one byte of a value can take six.
const MAX_BODY_BYTES: u64 = 128 * MIB;

/// The default is at least this.
const MIN_DEFAULT_BODY_BYTES: usize = 2 * 1_024 * 1_024;

const MAX_WORKER_THREADS: u64 = 1_024;

/// The maximum for requests and connections. No machine has that many file descriptors.
const MAX_AT_A_TIME: u64 = 1_000_000;

/// The settings of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "settings do not depend on each other")]
pub struct Config {
    /// The file that was read, if any.
    pub config_file: Option<PathBuf>,
    /// Whether to start with an empty log and set the old one aside.
    pub fresh: bool,
    /// A log that replaces the node's own. Never set together with `fresh`.
    pub replay_log: Option<PathBuf>,
    /// Whether to set a damaged log aside and get the data from the other members.
    pub recover_from_peers: bool,
    /// Members to join through. Empty for the first node of a cluster.
    pub seed_nodes: Vec<SeedAddr>,
    /// The HTTP port. 0 means any free port.
    pub http_port: u16,
    /// The gRPC port. 0 means any free port. Otherwise it differs from `http_port`.
    pub grpc_port: u16,
    /// The port for clients of Redis.
    pub redis_port: RedisPort,
    /// The port for clients of Redis Cluster, if there is one.
    pub redis_cluster_port: Option<u16>,
    /// The Unix socket for clients of Redis.
    pub redis_socket: Option<PathBuf>,
    /// The address that `SENTINEL` gives to clients for this node.
    pub redis_advertise_addr: Option<AdvertiseAddr>,
    /// Where scheduled backups go. `None` means that there are none.
    pub backup_dir: Option<PathBuf>,
    /// The time between two of them.
    pub backup_interval: Duration,
    /// How many of them stay. At least 1.
    pub backup_keep: usize,
    /// The number of replies needed for a read.
    pub read_quorum: QuorumSpec,
    /// The number of acknowledgements needed for a write.
    pub write_quorum: QuorumSpec,
    /// The address that both servers listen on. Can be a wildcard.
    pub bind: IpAddr,
    /// The address that other nodes use for this node, if it differs from `bind`.
    pub advertise_addr: Option<AdvertiseAddr>,
    /// The directory with the log and the node's identity.
    pub data_dir: PathBuf,
    /// When the log is synced to disk.
    pub fsync: Fsync,
    /// 1 to 64 characters of `[A-Za-z0-9._-]`.
    pub cluster_name: String,
    /// How many nodes hold each key in a cluster that this node founds. 0 stands for `all`.
    pub copies: usize,
    /// Nodes that may fail together have the same one. Empty if it is not set.
    pub zone: String,
    /// How long a node may be down before its partitions move to others.
    pub replace_after: Duration,
    /// How many bytes a second this node copies in moves.
    pub transfer_rate: usize,
    /// The longest timeout of a client request, at most 10 s.
    pub request_timeout: Duration,
    /// A valid filter in the format of `tracing_subscriber`'s `EnvFilter`.
    pub log_level: String,
    /// The format of log messages.
    pub log_format: LogFormat,
    /// Slower requests are logged. `None` turns this off.
    pub slow_log_threshold: Option<Duration>,
    /// The longest value in bytes, at most 16 MiB.
    pub max_value_bytes: usize,
    /// The longest value or member of a Redis client, in bytes.
    pub redis_max_value_bytes: usize,
    /// The longest HTTP body in bytes, at least `max_value_bytes`.
    pub max_body_bytes: usize,
    /// How much memory the data may use, in bytes. At least 1 MiB.
    pub max_memory: Option<u64>,
    /// Which keys are evicted when it is full.
    pub eviction: Eviction,
    /// How far in the future a version may be.
    pub max_clock_drift: Duration,
    /// How long the home node may be silent.
    pub failover_timeout: Duration,
    /// Whether Redis clients read the data of this node.
    pub has_local_redis_reads: bool,
    /// Names from [`KNOWN_HOOKS`], without duplicates.
    pub hooks: Vec<String>,
    /// Rules that refuse operations, in the order in which they are checked.
    pub policy: Vec<PolicyRuleConfig>,
    /// Receivers of changes.
    pub webhooks: Vec<WebhookConfig>,
    /// How often nodes compare their data.
    pub anti_entropy_interval: Duration,
    /// The minimum time for which tombstones are kept.
    pub tombstone_grace: Duration,
    /// How long a member may be down before the others drop tombstones without waiting for it.
    pub max_absence: Duration,
    /// How long a member that is down is waited for while tombstones fill the memory.
    pub min_absence: Duration,
    /// The number of threads that serve requests.
    pub worker_threads: NonZeroUsize,
    /// The number of client requests that are processed at a time.
    pub max_in_flight: usize,
    /// The number of open client connections.
    pub max_connections: usize,
    /// How long a new connection may take to send the headers of its first request.
    pub header_read_timeout: Duration,
    /// How long the body of a request may take to arrive.
    pub body_read_timeout: Duration,
    /// How long a connection may be idle.
    pub keep_alive_timeout: Duration,
    /// How long a node continues to serve requests after it was asked to stop.
    pub shutdown_delay: Duration,
    /// Access control and TLS.
    pub security: Security,
    /// Whether the node serves its web console.
    pub console: bool,
    /// Whether everybody who can reach this node is trusted.
    pub insecure: bool,
    /// All other limits.
    pub limits: Limits,
}

impl Config {
    /// Whether one thread serves all requests. Then those that are ready together share their system calls.
    pub const fn has_one_worker(&self) -> bool {
        self.worker_threads.get() == 1
    }

    /// Reads all settings. The rules between them are checked later.
    pub(super) fn read(figment: &Figment, config_file: Option<PathBuf>) -> Result<Self, Mistake> {
        let from = Reader(figment);
        let max_value_bytes = from.required("max_value_bytes", |v| size(v, 1, 16 * MIB))?;
        let max_body_bytes = from.optional("max_body_bytes", |v| size(v, KIB, MAX_BODY_BYTES))?;
        // An escaped character such as `\u0001` takes six bytes. The seventh is for the rest of the body.
        let default_body_bytes = MIN_DEFAULT_BODY_BYTES.max(7 * max_value_bytes);
        let max_memory = from
            .optional("max_memory", |v| {
                value_parsers::in_range(value_parsers::size(v)?, MIB, u64::MAX, v)
            })?
            .or_else(default_max_memory);
        Ok(Self {
            config_file,
            fresh: from.required("fresh", value_parsers::switch)?,
            replay_log: from.optional("replay_log", path)?,
            recover_from_peers: from.required("recover_from_peers", value_parsers::switch)?,
            seed_nodes: from.optional("seed_node", seeds)?.unwrap_or_default(),
            http_port: from.required("http_port", port)?,
            grpc_port: from.required("grpc_port", port)?,
            redis_port: from.optional("redis_port", redis_port)?.unwrap_or_default(),
            redis_cluster_port: from.optional("redis_cluster_port", port)?,
            redis_socket: from.optional("redis_socket", path)?,
            redis_advertise_addr: from
                .optional("redis_advertise_addr", value_parsers::advertise)?,
            backup_dir: from.optional("backup_dir", path)?,
            backup_interval: from.required("backup_interval", |v| duration(v, 1_000, YEAR_MS))?,
            backup_keep: from.required("backup_keep", |v| count(v, 1, 100_000))?,
            read_quorum: from.required("read_quorum", quorum)?,
            write_quorum: from.required("write_quorum", quorum)?,
            bind: from.required("bind", value_parsers::ip)?,
            advertise_addr: from.optional("advertise_addr", value_parsers::advertise)?,
            data_dir: from.required("data_dir", path)?,
            fsync: from.required("fsync", fsync)?,
            cluster_name: from.required("cluster_name", value_parsers::cluster_name)?,
            copies: from.required("copies", copies)?,
            zone: from.optional("zone", value_parsers::cluster_name)?.unwrap_or_default(),
            replace_after: from.required("replace_after", |v| duration(v, 1_000, YEAR_MS))?,
            transfer_rate: from.required("transfer_rate", |v| size(v, KIB, 64 * KIB * MIB))?,
            request_timeout: from.required("request_timeout", |v| duration(v, 1, 10_000))?,
            log_level: from.required("log_level", value_parsers::log_filter)?,
            log_format: from.required("log_format", log_format)?,
            slow_log_threshold: from
                .required("slow_log_threshold", |v| duration(v, 0, 3_600_000))
                .map(|threshold| Some(threshold).filter(|threshold| !threshold.is_zero()))?,
            max_value_bytes,
            redis_max_value_bytes: from
                .required("redis_max_value_bytes", |v| size(v, 1, MAX_VALUE_BYTES as u64))?,
            max_body_bytes: max_body_bytes.unwrap_or(default_body_bytes),
            max_memory,
            eviction: from.required("eviction", eviction)?,
            max_clock_drift: from.required("max_clock_drift", |v| duration(v, 1, 3_600_000))?,
            failover_timeout: from.required("failover_timeout", |v| duration(v, 100, 60_000))?,
            has_local_redis_reads: from.required("redis_reads", is_local)?,
            hooks: from.optional("hooks", hooks)?.unwrap_or_default(),
            policy: from.optional("policy", hook_sections::policy)?.unwrap_or_default(),
            webhooks: from.optional("webhooks", hook_sections::webhooks)?.unwrap_or_default(),
            anti_entropy_interval: from
                .required("anti_entropy_interval", |v| duration(v, 10, 86_400_000))?,
            tombstone_grace: from
                .required("tombstone_grace", |v| duration(v, MINUTE_MS, YEAR_MS))?,
            max_absence: from.required("max_absence", |v| duration(v, MINUTE_MS, YEAR_MS))?,
            min_absence: from.required("min_absence", |v| duration(v, 1_000, YEAR_MS))?,
            worker_threads: from
                .optional("worker_threads", threads)?
                .unwrap_or_else(default_worker_threads),
            max_in_flight: from.required("max_in_flight", |v| count(v, 1, MAX_AT_A_TIME))?,
            max_connections: from.required("max_connections", |v| count(v, 1, MAX_AT_A_TIME))?,
            header_read_timeout: from
                .required("header_read_timeout", |v| duration(v, 10, 10 * MINUTE_MS))?,
            body_read_timeout: from
                .required("body_read_timeout", |v| duration(v, 10, 10 * MINUTE_MS))?,
            keep_alive_timeout: from
                .required("keep_alive_timeout", |v| duration(v, 10, 86_400_000))?,
            shutdown_delay: from.required("shutdown_delay", |v| duration(v, 0, 10 * MINUTE_MS))?,
            security: Security::read(
                &from,
                from.required("metrics_need_token", value_parsers::switch)?,
            )?,
            console: from.required("console", value_parsers::switch)?,
            insecure: from.required("insecure", value_parsers::switch)?,
            limits: Limits::read(&from, max_memory)?,
        })
    }

    /// Checks the rules between settings.
    pub(super) fn check(&self, figment: &Figment, purpose: Purpose) -> Vec<Mistake> {
        let from = Reader(figment);
        let mut mistakes = Vec::new();
        let mut refuse =
            |keys: &[&'static str], text| mistakes.push(Mistake::new(text).about(keys));
        if self.http_port == self.grpc_port && self.http_port != 0 {
            let text = format!(
                "{} and {} are both {}; expected two different ports, or 0 for any free port",
                from.place("http_port"),
                from.place("grpc_port"),
                self.http_port
            );
            refuse(&["http_port", "grpc_port"], text);
        }
        if let RedisPort::Number(number) = self.redis_port
            && number != 0
            && [self.http_port, self.grpc_port].contains(&number)
        {
            let text = format!(
                "{} is {number}, which is another port of the node; expected a different one",
                from.place("redis_port")
            );
            refuse(&["redis_port"], text);
        }
        for (key, quorum) in
            [("read_quorum", self.read_quorum), ("write_quorum", self.write_quorum)]
        {
            if self.copies > 0 && !quorum.among(self.copies).is_met_by(self.copies) {
                let text = format!(
                    "{} is {quorum}, but {} is {}; expected a quorum that the copies can meet",
                    from.place(key),
                    from.place("copies"),
                    self.copies
                );
                refuse(&[key, "copies"], text);
            }
        }
        if self.max_absence < self.tombstone_grace {
            let text = format!(
                "{} is shorter than {}; expected at least as long",
                from.place("max_absence"),
                from.place("tombstone_grace")
            );
            refuse(&["max_absence", "tombstone_grace"], text);
        }
        if self.fresh && self.replay_log.is_some() {
            let text = format!(
                "{} and {} cannot be used together; start either with an empty log or with the \
                 contents of another one",
                from.place("fresh"),
                from.place("replay_log")
            );
            refuse(&["fresh", "replay_log"], text);
        }
        if self.max_body_bytes < self.max_value_bytes {
            let text = format!(
                "{} is less than {}; expected a body that holds the longest value",
                from.place("max_body_bytes"),
                from.place("max_value_bytes")
            );
            refuse(&["max_body_bytes", "max_value_bytes"], text);
        }
        if self.limits.max_pending_bytes < self.max_body_bytes {
            let text = format!(
                "{} is less than {}; expected room for the longest body",
                from.place("max_pending_bytes"),
                from.place("max_body_bytes")
            );
            refuse(&["max_pending_bytes", "max_body_bytes"], text);
        }
        mistakes.extend(self.check_reachable(&from));
        mistakes.extend(self.security.check(&from));
        if purpose == Purpose::Run && mistakes.is_empty() && !self.insecure {
            mistakes.extend(self.security.open_to_all(&from, self.bind));
        }
        mistakes
    }

    /// The error for a node that listens only on the loopback address and has a seed on another host. It would join
    /// and then receive nothing, because the others cannot reach it. Host names are not checked, since they are
    /// resolved later.
    fn check_reachable(&self, from: &Reader<'_>) -> Option<Mistake> {
        let elsewhere = |seed: &&SeedAddr| {
            seed.host.parse::<IpAddr>().is_ok_and(|ip| !ip.to_canonical().is_loopback())
        };
        let seed = self.seed_nodes.iter().find(elsewhere)?;
        if !self.bind.to_canonical().is_loopback() {
            return None;
        }
        let text = format!(
            "{} is {}, which other hosts cannot reach, but the seed {seed} ({}) is on another host; \
             add --bind with an address of this host that the seed can reach, or --bind 0.0.0.0",
            from.place("bind"),
            self.bind,
            from.place("seed_node"),
        );
        Some(Mistake::new(text).about(&["bind", "seed_node"]))
    }
}

/// Reads the merged layers.
pub(super) struct Reader<'a>(&'a Figment);

impl Reader<'_> {
    /// Where the value of a key was set.
    pub(super) fn place(&self, key: &str) -> String {
        let metadata = self.0.find_metadata(key);
        let place = metadata.map(|metadata| metadata.interpolate(&Profile::Default, &[key]));
        place.unwrap_or_else(|| format!("the default of {key}"))
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.0.find_value(key).is_ok()
    }

    pub(super) fn optional<T>(
        &self,
        key: &'static str,
        read: impl FnOnce(&Value) -> Result<T, ValueError>,
    ) -> Result<Option<T>, Mistake> {
        let Ok(value) = self.0.find_value(key) else { return Ok(None) };
        read(&value).map(Some).map_err(|wrong| {
            let section = || SectionSpec::find(key).map(|spec| spec.expected);
            let expected = KeySpec::find(key).map(|spec| spec.expected).or_else(section);
            let expected = expected.unwrap_or("another value");
            let text = format!("{}: {wrong}; expected {expected}", self.place(key));
            Mistake::new(text).about(&[key])
        })
    }

    pub(super) fn required<T>(
        &self,
        key: &'static str,
        read: impl FnOnce(&Value) -> Result<T, ValueError>,
    ) -> Result<T, Mistake> {
        let missing = || Mistake::new(format!("{key} is not set"));
        self.optional(key, read)?.ok_or_else(missing)
    }
}

pub(super) fn port(value: &Value) -> Result<u16, ValueError> {
    let out_of_range = |_| format!("{} is out of range", value_parsers::shown(value));
    u16::try_from(value_parsers::integer(value)?).map_err(out_of_range)
}

pub(super) fn path(value: &Value) -> Result<PathBuf, ValueError> {
    let text = value_parsers::text(value)?;
    if text.contains('\0') {
        return Err(format!("{} contains a NUL", value_parsers::quoted(text)));
    }
    // Shells expand `~` on a command line, but not in files and variables.
    match text.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            let home = std::env::home_dir().filter(|home| !home.as_os_str().is_empty());
            let home = home.ok_or_else(|| {
                format!("{}: there is no home directory", value_parsers::quoted(text))
            })?;
            Ok(home.join(rest.trim_start_matches('/')))
        }
        _ => Ok(text.into()),
    }
}

fn seeds(value: &Value) -> Result<Vec<SeedAddr>, ValueError> {
    let mut seeds = Vec::new();
    for text in value_parsers::list(value)? {
        let seed = text.parse()?;
        if !seeds.contains(&seed) {
            seeds.push(seed);
        }
    }
    Ok(seeds)
}

fn hooks(value: &Value) -> Result<Vec<String>, ValueError> {
    let mut hooks = Vec::new();
    for name in value_parsers::list(value)? {
        if !KNOWN_HOOKS.contains(&name) {
            return Err(format!("{} is not a known hook", value_parsers::quoted(name)));
        }
        if !hooks.iter().any(|hook| hook == name) {
            hooks.push(name.to_owned());
        }
    }
    Ok(hooks)
}

pub(super) fn duration(value: &Value, min_ms: u64, max_ms: u64) -> Result<Duration, ValueError> {
    let (min, max) = (Duration::from_millis(min_ms), Duration::from_millis(max_ms));
    value_parsers::in_range(value_parsers::duration(value)?, min, max, value)
}

pub(super) fn size(value: &Value, min: u64, max: u64) -> Result<usize, ValueError> {
    let bytes = value_parsers::in_range(value_parsers::size(value)?, min, max, value)?;
    usize::try_from(bytes).map_err(|_| format!("{} is out of range", value_parsers::shown(value)))
}

pub(super) fn count<T: TryFrom<u64>>(value: &Value, min: u64, max: u64) -> Result<T, ValueError> {
    let number = value_parsers::in_range(value_parsers::integer(value)?, min, max, value)?;
    T::try_from(number).map_err(|_| format!("{} is out of range", value_parsers::shown(value)))
}

/// One thread less than there are cores. The last core is for the kernel, the log, and compactions.
fn default_worker_threads() -> NonZeroUsize {
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    NonZeroUsize::new(cores.saturating_sub(1)).unwrap_or(NonZeroUsize::MIN)
}

fn threads(value: &Value) -> Result<NonZeroUsize, ValueError> {
    let threads = NonZeroUsize::new(count(value, 1, MAX_WORKER_THREADS)?);
    threads.ok_or_else(|| format!("{} is out of range", value_parsers::shown(value)))
}
