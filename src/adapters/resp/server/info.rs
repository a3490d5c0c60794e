//! Commands that say something about this node and its commands: `INFO`, `CONFIG`, `COMMAND` and others.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

use std::fmt::Write;
use std::sync::atomic::Ordering;

use crate::adapters::resp::commands::command::{Command, Flags};
use crate::adapters::resp::commands::context::{integer, is};
use crate::adapters::resp::commands::databases::DATABASES;
use crate::adapters::resp::commands::table::COMMANDS;
use crate::adapters::resp::protocol::glob::Glob;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};
use crate::adapters::resp::scripts::engine::REDIS_VERSION;
use crate::domain::{Eviction, MAX_VALUE_BYTES};
use crate::ports::{Lookups, NodeStats};

use super::session::Session;
use super::session_calls::{push_pairs, unknown_subcommand};

type Done = Result<(), CommandError>;

/// The only setting that `CONFIG SET` changes.
const POLICY: &str = "maxmemory-policy";

/// Settings that only change how Redis stores data. Changing them has no effect here.
const WITHOUT_EFFECT: &[&str] = &[
    "hash-max-listpack-entries",
    "hash-max-listpack-value",
    "hash-max-ziplist-entries",
    "hash-max-ziplist-value",
    "list-max-listpack-size",
    "list-max-ziplist-size",
    "list-compress-depth",
    "set-max-intset-entries",
    "set-max-listpack-entries",
    "set-max-listpack-value",
    "zset-max-listpack-entries",
    "zset-max-listpack-value",
    "zset-max-ziplist-entries",
    "zset-max-ziplist-value",
    "lazyfree-lazy-user-del",
    "lazyfree-lazy-user-flush",
    "lazyfree-lazy-server-del",
    "lazyfree-lazy-expire",
    "active-expire-effort",
    "activedefrag",
    "latency-tracking",
    "maxmemory-samples",
    "lazyfree-lazy-eviction",
];

impl Session {
    /// Facts in the sections of Redis, so that its tools can read them.
    pub(super) fn info(&mut self, a: &[&[u8]]) {
        let services = &self.services;
        let (stats, cluster) = (services.api.stats(), services.api.cluster());
        let NodeStats { store, log, evicted, lookups: Lookups { hits, misses }, .. } = &stats;
        let uptime = services.since.elapsed().as_secs();
        let commands = services.shared.commands.load(Ordering::Relaxed);
        let connections = &services.metrics.connections;
        let peers = cluster.members.len();
        let keys = store.keys;
        let expires = store.expiring.min(keys);
        let sections = [
            (
                "Server",
                format!(
                    "redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\nlally_version:{}\r\nos:{} {}\r\narch_bits:64\r\n\
                 process_id:{}\r\nrun_id:{}\r\ntcp_port:{}\r\nuptime_in_seconds:{uptime}\r\nuptime_in_days:{}\r\n",
                    env!("CARGO_PKG_VERSION"),
                    std::env::consts::OS,
                    std::env::consts::ARCH,
                    std::process::id(),
                    cluster.node.member.id,
                    services.port,
                    uptime / 86_400,
                ),
            ),
            (
                "Clients",
                format!(
                    "connected_clients:{}\r\nmaxclients:{}\r\nblocked_clients:{}\r\n",
                    services.shared.clients.len(),
                    services.options.max_connections(),
                    services
                        .shared
                        .clients
                        .all()
                        .iter()
                        .filter(|c| c.is_blocked.load(Ordering::Relaxed))
                        .count(),
                ),
            ),
            ("Memory", memory(&stats, services.shared.scripts.count())),
            (
                "Persistence",
                format!(
                    "loading:{}\r\naof_enabled:1\r\naof_last_write_status:{}\r\naof_current_size:{}\r\nrdb_bgsave_in_progress:0\r\n\
                 rdb_last_bgsave_status:ok\r\naof_rewrite_in_progress:0\r\nrdb_changes_since_last_save:0\r\n",
                    u8::from(services.api.readiness().is_err()),
                    if log.is_full { "err" } else { "ok" },
                    log.bytes,
                ),
            ),
            (
                "Stats",
                format!(
                    "total_connections_received:{}\r\ntotal_commands_processed:{commands}\r\nrejected_connections:{}\r\n\
                 expired_keys:{}\r\nevicted_keys:{evicted}\r\nkeyspace_hits:{hits}\r\nkeyspace_misses:{misses}\r\n\
                 pubsub_channels:{}\r\npubsub_patterns:{}\r\n",
                    self.info.id,
                    connections.refused.load(Ordering::Relaxed),
                    stats.expired,
                    services.shared.subscribers.channels().len(),
                    services.shared.subscribers.patterns().len(),
                ),
            ),
            // Other members are no replicas in the sense of Redis: they accept writes, too.
            (
                "Replication",
                format!("role:master\r\nconnected_slaves:0\r\nlally_other_members:{peers}\r\n"),
            ),
            ("CPU", cpu_times()),
            ("Modules", String::new()),
            ("Cluster", "cluster_enabled:0\r\n".to_owned()),
            (
                "Keyspace",
                if keys == 0 {
                    String::new()
                } else {
                    format!("db0:keys={keys},expires={expires},avg_ttl=0\r\n")
                },
            ),
        ];
        let is_wanted = |name: &str| {
            a.len() < 2
                || a[1..].iter().any(|wanted| {
                    is(wanted, name)
                        || ["all", "default", "everything"].iter().any(|all| is(wanted, all))
                })
        };
        let mut text = String::new();
        for (name, content) in sections.iter().filter(|(name, _)| is_wanted(name)) {
            let gap = if text.is_empty() { "" } else { "\r\n" };
            // This cannot fail.
            write!(text, "{gap}# {name}\r\n{content}").ok();
        }
        self.reply.verbatim(&text);
    }

    pub(super) async fn config(&mut self, a: &[&[u8]]) -> Done {
        match (a[1].to_ascii_uppercase().as_slice(), &a[2..]) {
            (b"GET", patterns @ [_, ..]) => {
                let stats = self.services.api.stats();
                let options = &self.services.options;
                let limit = stats.memory_limit.as_bytes().unwrap_or_default();
                let known = [
                    ("appendonly", "yes".to_owned()),
                    ("databases", DATABASES.to_string()),
                    ("maxclients", options.max_connections().to_string()),
                    ("maxmemory", limit.to_string()),
                    (POLICY, stats.eviction.to_string()),
                    ("notify-keyspace-events", String::new()),
                    ("port", self.services.port.to_string()),
                    ("proto-max-bulk-len", MAX_VALUE_BYTES.to_string()),
                    ("save", String::new()),
                    ("timeout", "0".to_owned()),
                ];
                let (mut others, mut found) = (Vec::from(known), Vec::new());
                for pattern in patterns {
                    let pattern = Glob::new(&pattern.to_ascii_lowercase())?;
                    found.extend(
                        others.extract_if(.., |(name, _)| pattern.matches(name.as_bytes())),
                    );
                }
                push_pairs(&mut self.reply, &found);
            }
            (b"SET", pairs @ [_, _, ..]) => {
                let mut policy = None;
                for pair in pairs.chunks(2) {
                    let [name, value] = pair else { return Err(CommandError::SYNTAX) };
                    let name = String::from_utf8_lossy(name).to_lowercase();
                    if name == POLICY {
                        policy = Some(parse_policy(value)?);
                    } else if !WITHOUT_EFFECT.contains(&name.as_str()) {
                        let text = format!(
                            "ERR CONFIG SET failed - '{name}' cannot be changed here; see docs/configuration.md for the settings of a node"
                        );
                        return Err(text.into());
                    }
                }
                if let Some(policy) = policy {
                    self.services.api.set_eviction(policy).await?;
                }
                self.reply.ok();
            }
            (b"RESETSTAT", []) => self.reply.ok(),
            (b"REWRITE", []) => {
                return Err(CommandError::new("ERR The server is running without a config file"));
            }
            _ => return Err(unknown_subcommand("config", a[1])),
        }
        Ok(())
    }

    pub(super) fn command(&mut self, a: &[&[u8]]) -> Done {
        let Some(subcommand) = a.get(1) else {
            self.reply.array(COMMANDS.len());
            for command in COMMANDS {
                push_command(&mut self.reply, command);
            }
            return Ok(());
        };
        match (subcommand.to_ascii_uppercase().as_slice(), &a[2..]) {
            (b"COUNT", []) => self.reply.count(COMMANDS.len()),
            (b"LIST", _) => {
                let names: Vec<_> = COMMANDS.iter().map(|command| command.name).collect();
                self.reply.strings(&names);
            }
            (b"INFO", names) => {
                self.reply.array(if names.is_empty() { COMMANDS.len() } else { names.len() });
                if names.is_empty() {
                    for command in COMMANDS {
                        push_command(&mut self.reply, command);
                    }
                }
                for name in names {
                    match Command::find(name) {
                        Some(command) => push_command(&mut self.reply, command),
                        None => self.reply.null_array(),
                    }
                }
            }
            (b"DOCS", names) => {
                let is_wanted = |command: &&Command| {
                    names.is_empty() || names.iter().any(|name| is(name, command.name))
                };
                let wanted: Vec<_> = COMMANDS.iter().filter(is_wanted).collect();
                self.reply.map(wanted.len());
                for command in wanted {
                    self.reply.bulk(command.name);
                    let facts = [("summary", command.summary), ("group", command.group)];
                    push_pairs(&mut self.reply, &facts.map(|(name, text)| (name, text.to_owned())));
                }
            }
            (b"GETKEYS", arguments @ [name, ..]) => {
                let command = Command::find(name)
                    .ok_or(CommandError::new("ERR Invalid command specified"))?;
                let keys = command.keys.of(arguments);
                if keys.is_empty() {
                    return Err(CommandError::new("ERR The command has no key arguments"));
                }
                self.reply.strings(&keys);
            }
            _ => return Err(unknown_subcommand("command", subcommand)),
        }
        Ok(())
    }

    pub(super) fn slow_log(&mut self, a: &[&[u8]]) -> Done {
        let slow = self.services.metrics.slow_log.recent(false);
        match (a[1].to_ascii_uppercase().as_slice(), &a[2..]) {
            (b"LEN", []) => self.reply.count(slow.len()),
            (b"RESET", []) => self.reply.ok(),
            (b"GET", count @ ([] | [_])) => {
                let count = count.first().map_or(Ok(10), |count| integer(count))?;
                let count = usize::try_from(count).unwrap_or(usize::MAX).min(slow.len());
                let now = jiff::Timestamp::now().as_second();
                self.reply.array(count);
                for (id, request) in slow.iter().take(count).enumerate() {
                    let (call, ago, took) = request.summary();
                    self.reply.array(6);
                    self.reply.count(id);
                    self.reply.integer(now - ago.as_secs().cast_signed());
                    self.reply.integer(i64::try_from(took.as_micros()).unwrap_or(i64::MAX));
                    // Keys and values are never logged.
                    self.reply.strings(&[call]);
                    self.reply.bulk("");
                    self.reply.bulk("");
                }
            }
            _ => return Err(unknown_subcommand("slowlog", a[1])),
        }
        Ok(())
    }

    pub(super) fn latency(&mut self, a: &[&[u8]]) -> Done {
        match a[1].to_ascii_uppercase().as_slice() {
            b"LATEST" | b"HISTORY" => self.reply.array(0),
            b"RESET" => self.reply.integer(0),
            b"HISTOGRAM" => self.reply.map(0),
            b"DOCTOR" => {
                self.reply.verbatim("See the slow requests: SLOWLOG GET, and lally's metrics.");
            }
            _ => return Err(unknown_subcommand("latency", a[1])),
        }
        Ok(())
    }

    pub(super) fn acl(&mut self, a: &[&[u8]]) -> Done {
        if !is(a[1], "WHOAMI") {
            return Err(CommandError::new(
                "ERR ACLs are not supported: tokens say what a client may do; see docs/security.md",
            ));
        }
        let user = self.info.texts.lock().user().to_owned();
        self.reply.bulk(user);
        Ok(())
    }
}

/// The section of `INFO` about memory.
fn memory(stats: &NodeStats, scripts: usize) -> String {
    let NodeStats { store, memory_limit, eviction, memory_state, .. } = stats;
    format!(
        "used_memory:{}\r\nused_memory_dataset:{}\r\nmaxmemory:{}\r\nmaxmemory_policy:{eviction}\r\n\
         mem_fragmentation_ratio:1.00\r\nlally_memory_state:{}\r\nnumber_of_cached_scripts:{scripts}\r\n",
        store.memory_bytes,
        store.memory_bytes.saturating_sub(store.garbage_bytes),
        memory_limit.as_bytes().unwrap_or_default(),
        memory_state.as_str(),
    )
}

/// `None` for `default`, which lets the configuration of each node apply again.
fn parse_policy(name: &[u8]) -> Result<Option<Eviction>, CommandError> {
    let policy = (!is(name, "default")).then(|| String::from_utf8_lossy(name).parse());
    policy.transpose().map_err(|error| {
        format!("ERR CONFIG SET failed (possibly related to argument '{POLICY}') - argument(s) {error}, default").into()
    })
}

/// The seconds of processor time that the process has used.
fn cpu_times() -> String {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The name of the program comes before them. It may contain spaces, but is in parentheses.
    let behind_name = stat.rsplit(')').next().unwrap_or_default();
    let ticks = rustix::param::clock_ticks_per_second();
    let mut text = String::new();
    for (name, place) in [("used_cpu_user", 12), ("used_cpu_sys", 13)] {
        let used = behind_name.split(' ').nth(place).and_then(|used| used.parse::<u64>().ok());
        if let Some(used) = used {
            let (whole, rest) = (used / ticks, used % ticks * 1_000_000 / ticks);
            // This cannot fail.
            write!(text, "{name}:{whole}.{rest:06}\r\n").ok();
        }
    }
    text
}

/// A command as `COMMAND` describes it.
fn push_command(reply: &mut Reply, command: &Command) {
    let flags: Vec<_> = command.flag_names().collect();
    let keys = command.keys;
    reply.array(10);
    reply.bulk(command.name);
    reply.integer(command.arity.into());
    reply.set(flags.len());
    for flag in &flags {
        reply.simple(flag);
    }
    reply.count(keys.first);
    reply.integer(i64::try_from(keys.last).unwrap_or_default());
    reply.count(if keys.first == 0 { 0 } else { keys.step });
    let kind = if command.has(Flags::WRITES) { "@write" } else { "@read" };
    reply.set(1);
    reply.simple(kind);
    reply.array(0);
    reply.array(0);
    reply.array(0);
}
