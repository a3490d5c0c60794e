//! The table of keys. Flags, environment variables and defaults are derived from it.

/// The hooks that the configuration can enable.
pub const KNOWN_HOOKS: &[&str] = &["audit"];

/// How text from a flag or an environment variable is converted. YAML has its own types.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// `true` or `false`.
    Switch,
    /// A whole number if the text is one. Otherwise it stays text.
    Number,
    /// Always text.
    Text,
    /// Text. The flag can be repeated.
    List,
}

/// One key of the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct KeySpec {
    /// The name in YAML. The environment variable is `LALLY_` followed by the name in capitals.
    pub(super) name: &'static str,
    /// The flag without the leading hyphens: the name with hyphens instead of underscores.
    pub(super) flag: &'static str,
    pub(super) kind: Kind,
    /// The placeholder for the value in the help.
    pub(super) placeholder: &'static str,
    /// The default as text. `None` if there is no fixed default.
    pub(super) default: Option<&'static str>,
    /// One sentence for the help.
    pub(super) help: &'static str,
    /// Completes "expected ..." in error messages.
    pub(super) expected: &'static str,
}

impl KeySpec {
    pub(super) fn variable(&self) -> String {
        format!("LALLY_{}", self.name.to_ascii_uppercase())
    }

    pub(super) fn find(name: &str) -> Option<&'static Self> {
        KEYS.iter().find(|key| key.name == name)
    }

    /// The key with the most similar name, if it is similar enough.
    pub(super) fn nearest(name: &str) -> Option<&'static Self> {
        let name = name.to_ascii_lowercase().replace('-', "_");
        let near = KEYS.iter().map(|key| (distance(&name, key.name), key));
        near.min_by_key(|(distance, _)| *distance).filter(|(d, _)| *d <= 3).map(|(_, key)| key)
    }
}

macro_rules! key {
    ($name:literal, $flag:literal, $kind:ident, $placeholder:literal, $default:expr, $help:literal, $expected:literal) => {
        KeySpec {
            name: $name,
            flag: $flag,
            kind: Kind::$kind,
            placeholder: $placeholder,
            default: $default,
            help: $help,
            expected: $expected,
        }
    };
}

/// Every key, in the order of the help.
#[rustfmt::skip]
pub(super) const KEYS: [KeySpec; 69] = [
    key!("fresh", "fresh", Switch, "BOOL", Some("false"),
        "Start with an empty log; the old one is moved aside, never deleted",
        "true or false"),
    key!("replay_log", "replay-log", Text, "PATH", None,
        "Replace the node's log with this one and replay it; the old log is moved aside",
        "the path of a log"),
    key!("recover_from_peers", "recover-from-peers", Switch, "BOOL", Some("false"),
        "If the log is damaged, move it aside and get the data from the other members",
        "true or false"),
    key!("seed_node", "seed-node", List, "HOST:PORT", None,
        "gRPC address of any member of the cluster to join; can be repeated, or a comma-separated list",
        "HOST:PORT, or several separated by commas (YAML: or a list); HOST is an IPv4 address, an IPv6 address in brackets ([::1]) or a DNS name, PORT is 1 to 65535"),
    key!("http_port", "http-port", Number, "N", Some("3000"),
        "Port of the HTTP API; 0 = any free port",
        "a port: a whole number from 0 to 65535 (0 = any free port)"),
    key!("grpc_port", "grpc-port", Number, "N", Some("50071"),
        "Port of the gRPC server, for other nodes; 0 = any free port",
        "a port: a whole number from 0 to 65535 (0 = any free port)"),
    key!("redis_port", "redis-port", Number, "N", None,
        "Port for clients of Redis; 0 = any free port, 'off' = none [default: 6379, unless it is taken]",
        "a port: a whole number from 0 to 65535 (0 = any free port), or off"),
    key!("redis_cluster_port", "redis-cluster-port", Number, "N", None,
        "Port for clients of Redis Cluster; 0 = any free port [default: none]",
        "a port: a whole number from 0 to 65535 (0 = any free port)"),
    key!("redis_socket", "redis-socket", Text, "PATH", None,
        "Unix socket for clients of Redis, besides the port",
        "the path of a Unix socket"),
    key!("redis_advertise_addr", "redis-advertise-addr", Text, "HOST[:PORT]", None,
        "Where clients that use Sentinel reach this node [default: the advertised host, and the Redis port]",
        "HOST or HOST:PORT; HOST is an IPv4 address, an IPv6 address in brackets ([::1]) or a DNS name that clients can reach, PORT is 1 to 65535"),
    key!("read_quorum", "read-quorum", Number, "Q", Some("1"),
        "Replies needed for a read: a number >= 1, 'majority' or 'all'",
        "a quorum: a whole number >= 1, majority or all"),
    key!("write_quorum", "write-quorum", Number, "Q", Some("1"),
        "Acknowledgements needed for a write, this node's own included: a number >= 1, 'majority' or 'all'",
        "a quorum: a whole number >= 1, majority or all"),
    key!("bind", "bind", Text, "IP", Some("127.0.0.1"),
        "Address both servers listen on; 0.0.0.0 or :: for every interface",
        "an IPv4 or IPv6 address of this host, or 0.0.0.0 or :: for every interface"),
    key!("advertise_addr", "advertise-addr", Text, "HOST[:PORT]", None,
        "Where peers reach this node's gRPC server, when that is not the bind address and port",
        "HOST or HOST:PORT; HOST is an IPv4 address, an IPv6 address in brackets ([::1]) or a DNS name that peers can reach, PORT is 1 to 65535"),
    key!("data_dir", "data-dir", Text, "PATH", Some("./lally-data"),
        "Directory of the log and the node's identity; created if it is missing",
        "the path of a directory"),
    key!("fsync", "fsync", Text, "POLICY", Some("everysec"),
        "When to fsync the log: 'always' (before each acknowledgement), 'everysec' or 'never'",
        "always, everysec or never"),
    key!("backup_dir", "backup-dir", Text, "PATH", None,
        "Directory for backups on a schedule [default: no such backups]",
        "the path of a directory"),
    key!("backup_interval", "backup-interval", Text, "DURATION", Some("1h"),
        "Time between two backups into backup_dir",
        "a duration from 1s to 8760h, such as 1h"),
    key!("backup_keep", "backup-keep", Number, "N", Some("24"),
        "How many backups of this node stay in backup_dir",
        "a whole number from 1 to 100000"),
    key!("cluster_name", "cluster-name", Text, "NAME", Some("lally"),
        "Name of the cluster; nodes of different clusters refuse each other",
        "a name of 1 to 64 characters out of A-Z, a-z, 0-9, '.', '_' and '-'"),
    key!("copies", "copies", Number, "N", Some("all"),
        "How many nodes hold each key, if this node founds a cluster; later, use 'lally layout copies'",
        "all, or a whole number from 1 to 9"),
    key!("zone", "zone", Text, "NAME", None,
        "Rack or data center of this node; the copies of a key are spread over the zones",
        "a name of 1 to 64 characters out of A-Z, a-z, 0-9, '.', '_' and '-'"),
    key!("replace_after", "replace-after", Text, "DURATION", Some("15m"),
        "How long a node may be down before its partitions move to others; use the same on all nodes",
        "a duration from 1s to 8760h, such as 15m"),
    key!("transfer_rate", "transfer-rate", Number, "SIZE", Some("32MiB"),
        "How much data this node copies per second when partitions move to it",
        "a size from 1KiB to 64GiB: bytes, or a whole number with KiB, MiB or GiB"),
    key!("request_timeout", "request-timeout", Text, "DURATION", Some("2s"),
        "Timeout of a client request",
        "a duration from 1ms to 10s, such as 2s or 500ms"),
    key!("log_level", "log-level", Text, "LEVEL", Some("info"),
        "What is logged: off, error, warn, info, debug, trace, or a filter such as info,lally=debug",
        "off, error, warn, info, debug or trace, or a filter such as info,lally=debug"),
    key!("log_format", "log-format", Text, "FORMAT", Some("text"),
        "Format of the log messages: 'text' or 'json'",
        "text or json"),
    key!("slow_log_threshold", "slow-log-threshold", Text, "DURATION", Some("250ms"),
        "Log requests that take longer, and what they waited for; 0ms turns this off",
        "a duration from 0ms to 1h, such as 250ms; 0ms turns it off"),
    key!("max_value_bytes", "max-value-bytes", Number, "SIZE", Some("1MiB"),
        "Maximum size of a value that is written over HTTP",
        "a size from 1 to 16MiB: bytes, or a whole number with KiB or MiB"),
    key!("redis_max_value_bytes", "redis-max-value-bytes", Number, "SIZE", Some("64MiB"),
        "Maximum size of a value or member that a Redis client writes",
        "a size from 1 to 64MiB: bytes, or a whole number with KiB or MiB"),
    key!("max_body_bytes", "max-body-bytes", Number, "SIZE", None,
        "Maximum size of an HTTP request body [default: seven times max_value_bytes, at least 2MiB]",
        "a size from 1KiB to 128MiB: bytes, or a whole number with KiB or MiB"),
    key!("max_memory", "max-memory", Number, "SIZE", None,
        "Maximum memory for the data of this node; above it, writes that make it grow are refused [default: 60 % of the available memory]",
        "a size of 1MiB or more: bytes, or a whole number with KiB, MiB or GiB"),
    key!("eviction", "eviction", Text, "POLICY", Some("noeviction"),
        "Which keys a full cache evicts, such as 'allkeys-lru'; CONFIG SET maxmemory-policy wins over this",
        "noeviction, allkeys-lru, allkeys-lfu, allkeys-random, volatile-lru, volatile-lfu, volatile-random or volatile-ttl"),
    key!("max_clock_drift", "max-clock-drift", Text, "DURATION", Some("500ms"),
        "Maximum clock drift between nodes; versions further in the future are refused",
        "a duration from 1ms to 1h, such as 500ms"),
    key!("failover_timeout", "failover-timeout", Text, "DURATION", Some("1s"),
        "How long the home node may be silent before another member takes its role; use the same on all nodes",
        "a duration from 100ms to 60s, such as 1s"),
    key!("redis_reads", "redis-reads", Text, "PLACE", Some("home"),
        "Where Redis clients read: 'home' sees every earlier write, 'local' can be a moment old",
        "home or local"),
    key!("hooks", "hooks", List, "NAME", None,
        "Hooks to turn on: 'audit'; can be repeated, or a comma-separated list",
        "hook names, separated by commas (YAML: or a list); the known hooks are: audit"),
    key!("anti_entropy_interval", "anti-entropy-interval", Text, "DURATION", Some("30s"),
        "How often nodes compare their data",
        "a duration from 10ms to 24h, such as 30s or 5m"),
    key!("tombstone_grace", "tombstone-grace", Text, "DURATION", Some("1m"),
        "Minimum time to keep the tombstone of a removed key, unless memory is short",
        "a duration from 1m to 8760h, such as 10m"),
    key!("max_absence", "max-absence", Text, "DURATION", Some("168h"),
        "How long a member may be down before the others drop tombstones without waiting for it",
        "a duration from 1m to 8760h, such as 168h"),
    key!("min_absence", "min-absence", Text, "DURATION", Some("1m"),
        "How long to wait for a member that is down while tombstones fill the memory",
        "a duration from 1s to 8760h, such as 1m"),
    key!("worker_threads", "worker-threads", Number, "N", None,
        "Threads that serve requests [default: one less than cores, at least 1]",
        "a whole number from 1 to 1024"),
    key!("max_in_flight", "max-in-flight", Number, "N", Some("1024"),
        "Maximum number of client requests in flight; more are refused immediately",
        "a whole number from 1 to 1000000"),
    key!("max_connections", "max-connections", Number, "N", Some("4096"),
        "Maximum number of client connections; more are closed immediately",
        "a whole number from 1 to 1000000"),
    key!("header_read_timeout", "header-read-timeout", Text, "DURATION", Some("5s"),
        "Timeout for the headers of the first request on a connection",
        "a duration from 10ms to 10m, such as 5s"),
    key!("body_read_timeout", "body-read-timeout", Text, "DURATION", Some("10s"),
        "Timeout for the body of a request",
        "a duration from 10ms to 10m, such as 10s"),
    key!("keep_alive_timeout", "keep-alive-timeout", Text, "DURATION", Some("2m"),
        "Timeout of an idle connection between two requests; should be longer than that of proxies and clients",
        "a duration from 10ms to 24h, such as 2m"),
    key!("shutdown_delay", "shutdown-delay", Text, "DURATION", Some("1s"),
        "How long a stopping node keeps serving, so that clients and load balancers can switch to another one",
        "a duration from 0ms to 10m, such as 1s"),
    key!("tokens", "tokens", Text, "PATH", None,
        "Token file, created with 'lally token new'; clients then need a token [default: clients need none]",
        "the path of a token file"),
    key!("metrics_need_token", "metrics-need-token", Switch, "BOOL", Some("false"),
        "Require a token for GET /metrics, too",
        "true or false"),
    key!("allowed_origins", "allowed-origins", List, "ORIGIN", None,
        "Origins of web pages that may call this node (CORS); can be repeated, or a comma-separated list",
        "origins such as https://app.example.com, separated by commas (YAML: or a list)"),
    key!("console", "console", Switch, "BOOL", Some("true"),
        "Serve the web console at /console",
        "true or false"),
    key!("http_tls_cert", "http-tls-cert", Text, "PATH", None,
        "Certificate for clients, in PEM; clients must then use TLS",
        "the path of a certificate in PEM"),
    key!("http_tls_key", "http-tls-key", Text, "PATH", None,
        "Private key of the certificate for clients, in PEM",
        "the path of a private key in PEM"),
    key!("peer_tls_ca", "peer-tls-ca", Text, "PATH", None,
        "CA of the nodes' certificates, in PEM; nodes must then use mutual TLS between each other",
        "the path of a certificate in PEM"),
    key!("peer_tls_cert", "peer-tls-cert", Text, "PATH", None,
        "This node's certificate for other nodes, in PEM, created with 'lally tls node'",
        "the path of a certificate in PEM"),
    key!("peer_tls_key", "peer-tls-key", Text, "PATH", None,
        "Private key of the certificate for other nodes, in PEM",
        "the path of a private key in PEM"),
    key!("insecure", "insecure", Switch, "BOOL", Some("false"),
        "Allow other hosts to connect without tokens and certificates; everybody on the network is trusted",
        "true or false"),
    key!("max_pending_bytes", "max-pending-bytes", Number, "SIZE", Some("256MiB"),
        "Maximum memory for request bodies that are still arriving; above it, requests get 503",
        "a size from 1MiB to 64GiB: bytes, or a whole number with KiB, MiB or GiB"),
    key!("max_reply_memory", "max-reply-memory", Number, "SIZE", None,
        "Maximum memory for long replies that wait to be sent; above it, reads with such replies are refused [default: a quarter of max_memory, at least 128MiB]",
        "a size from 1MiB to 64GiB: bytes, or a whole number with KiB, MiB or GiB"),
    key!("max_headers", "max-headers", Number, "N", Some("64"),
        "Maximum number of headers of an HTTP request",
        "a whole number from 8 to 1024"),
    key!("max_header_bytes", "max-header-bytes", Number, "SIZE", Some("16KiB"),
        "Maximum size of the request line and headers of an HTTP request",
        "a size from 8KiB to 1MiB: bytes, or a whole number with KiB or MiB"),
    key!("write_timeout", "write-timeout", Text, "DURATION", Some("30s"),
        "How long a client may stop reading its response before the connection is closed",
        "a duration from 10ms to 1h, such as 30s"),
    key!("max_log_queue", "max-log-queue", Number, "SIZE", Some("64MiB"),
        "Maximum size of the write queue of the log; when it is full, writes wait, and get 503 after a second",
        "a size from 1MiB to 64GiB: bytes, or a whole number with KiB, MiB or GiB"),
    key!("max_hints", "max-hints", Number, "SIZE", Some("64MiB"),
        "Maximum size of the hints for one absent member; above it, all its data is compared",
        "a size from 64KiB to 64GiB: bytes, or a whole number with KiB, MiB or GiB"),
    key!("max_peer_connections", "max-peer-connections", Number, "N", Some("1024"),
        "Maximum number of peer connections; a peer uses three, more are closed immediately",
        "a whole number from 1 to 1000000"),
    key!("max_peer_streams", "max-peer-streams", Number, "N", Some("256"),
        "Maximum number of concurrent calls on one peer connection",
        "a whole number from 16 to 65536"),
    key!("peer_timeout", "peer-timeout", Text, "DURATION", Some("2s"),
        "Timeout of a call to a peer",
        "a duration from 100ms to 1m, such as 2s"),
    // `config` is no key of the file, since it says which file to read.
    key!("config", "config", Text, "PATH", None,
        "Configuration file in YAML [default: ./lally.yml if it exists]",
        "the path of a YAML file"),
];

/// The key with the path of the configuration file. It is not allowed in that file.
pub(super) const CONFIG: &str = "config";

/// The Levenshtein distance: the number of single-character edits between two texts.
fn distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.chars().count()).collect();
    for (i, x) in a.chars().enumerate() {
        let mut diagonal = i;
        let mut left = i + 1;
        for (cell, y) in row.iter_mut().skip(1).zip(b.chars()) {
            let edited = (diagonal + usize::from(x != y)).min(left + 1).min(*cell + 1);
            diagonal = std::mem::replace(cell, edited);
            left = edited;
        }
        if let Some(first) = row.first_mut() {
            *first = i + 1;
        }
    }
    row.last().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances_count_edits() {
        for (a, b, edits) in [("", "", 0), ("abc", "", 3), ("", "ab", 2), ("port", "prot", 2)] {
            assert_eq!(distance(a, b), edits, "{a} {b}");
        }
        assert_eq!(distance("kitten", "sitting"), 3);
    }

    #[test]
    fn a_flag_is_the_name_in_hyphens() {
        for key in &KEYS {
            assert_eq!(key.flag, key.name.replace('_', "-"));
        }
    }

    #[test]
    fn a_misspelt_key_finds_the_right_one() {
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
    fn the_reference_has_every_key_with_its_flag_variable_and_default() {
        let reference = include_str!("../../../docs/configuration.md");
        for key in &KEYS {
            let row = reference
                .lines()
                .find(|line| line.starts_with(&format!("| `--{}", key.flag)))
                .unwrap_or_else(|| panic!("docs/configuration.md has no row for {}", key.name));
            assert!(row.contains(&format!("`{}`", key.variable())), "{row}");
            if key.name != CONFIG {
                assert!(row.contains(&format!("`{}`", key.name)), "{row}");
            }
            if let Some(default) = key.default {
                assert!(row.contains(&format!("`{default}`")), "{row}");
            }
        }
    }
}
