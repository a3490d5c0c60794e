//! `lally import --check`: reports what a migration from a Redis server needs. It changes nothing.

use std::collections::BTreeMap;
use std::io::Write;

use bytesize::ByteSize;
use lally_daemon::RunError;
use lally_domain::{
    DATABASES, Entry, Eviction, Key, KeyHash, KeyedEntry, MAX_VALUE_BYTES, NodeId, Record, Value,
    Version,
};
use lally_formats::rdb::input::ReadError;
use lally_formats::rdb::reader::Payload;
use lally_formats::step::Step;
use lally_resp::Command;

use crate::command_error::CommandError;

use super::source::{Connection, Dump, Info, Reply, Server};
use super::target::{TransferResult, now, shown_key, stored_key};

const SAMPLED_KEYS: u64 = 10_000;

/// The largest key that is dumped. A larger one would stall Redis, so it counts with the size that Redis reports.
const MAX_DUMPED_BYTES: u64 = 4 << 20;

/// The differences in `docs/redis.md` that applications notice most.
const DIFFERENCES: &[(&str, &str)] = &[
    (
        "eval evalsha eval_ro evalsha_ro fcall fcall_ro",
        "a script may run for two seconds, and use 64 MiB",
    ),
    ("incrbyfloat hincrbyfloat", "the last digit can differ"),
    ("hgetall hkeys hvals", "a field that is set again moves to the end"),
    ("setbit bitfield setrange append", "a string has at most 64 MiB"),
    ("rename renamenx move", "takes time in proportion to the size of the key"),
    ("xadd", "in a cluster, generated ids have large sequence numbers"),
    (
        "blpop brpop blmove brpoplpush blmpop bzpopmin bzpopmax bzmpop",
        "a command that does not wait can take the element first",
    ),
    ("publish spublish", "a message can arrive a moment after the reply"),
    ("scan", "a page can be empty before the end"),
    ("wait", "counts the other nodes of the cluster"),
    ("config|set", "changes only a few settings; use lally.yml"),
];

/// The commands that replicas, Sentinels and operators send, but applications do not.
const OPERATOR_COMMANDS: &str = "psync replicaof slaveof failover save bgsave bgrewriteaof shutdown debug acl memory module latency cluster";

#[derive(Default)]
struct Report {
    missing: Vec<String>,
    different: Vec<String>,
    sample: Sample,
    /// The sampled keys that cannot be imported, by reason.
    refused: BTreeMap<String, RefusedKeys>,
}

/// The number of sampled keys, and their memory in Redis and in Lally.
#[derive(Default)]
struct Sample {
    keys: u64,
    redis_bytes: u64,
    lally_bytes: u64,
}

struct RefusedKeys {
    count: u64,
    /// The first one, as it is shown.
    first: String,
}

pub(crate) fn check(server: &Server, out: &mut dyn Write) -> Result<(), CommandError> {
    let mut report = Report::default();
    let (info, config) = report.gather(server).map_err(|failure| failure.about(&server.name))?;
    let keys: u64 = info.databases().iter().map(|(_, keys)| keys).sum();
    let Sample { keys: sampled, redis_bytes, lally_bytes } = report.sample;
    let scaled = |by: u64, of: u64| {
        u64::try_from(u128::from(lally_bytes) * u128::from(by) / u128::from(of.max(1)))
            .unwrap_or(u64::MAX)
    };
    // A sample can miss a few very large keys. The memory of Redis shows them.
    let by_memory = if sampled < keys && redis_bytes > 0 {
        scaled(info.number("used_memory_dataset"), redis_bytes)
    } else {
        0
    };
    let mib = scaled(keys, sampled).max(by_memory).div_ceil(1 << 20);
    let version = info.0.get("valkey_version").map_or_else(
        || format!("Redis {}", info.text("redis_version")),
        |it| format!("Valkey {it}"),
    );
    writeln!(
        out,
        "{}: {version}, {keys} keys, {}",
        server.name,
        ByteSize(info.number("used_memory"))
    )?;
    let memory = format!("about {mib} MiB of data on each node, from a sample of {sampled} keys");
    for (title, lines) in [
        ("What Lally lacks", report.missing.clone()),
        ("What Lally does differently (more in docs/redis.md)", report.different),
        ("Memory", vec![memory]),
        ("lally.yml", settings(server, &info, &config, mib)),
    ] {
        writeln!(
            out,
            "\n{title}:\n  {}",
            if lines.is_empty() { "nothing found".to_owned() } else { lines.join("\n  ") }
        )?;
    }
    if report.missing.is_empty() {
        Ok(())
    } else {
        Err(RunError::Incomplete("this Redis uses something that Lally lacks".into()).into())
    }
}

impl Report {
    /// Returns `INFO` and the configuration.
    fn gather(&mut self, server: &Server) -> TransferResult<(Info, Info)> {
        let mut redis = server.connect()?;
        let (info, mut config) = (redis.info("all")?, Info(BTreeMap::new()));
        let mut settings =
            redis.call("CONFIG GET *")?.list().unwrap_or_default().flat_map(Reply::string);
        config.0.extend(std::iter::from_fn(|| settings.next().zip(settings.next())));
        if config.0.is_empty() || info.counts("cmdstat_").next().is_none() {
            self.different.push(
                "unknown in part: this Redis does not show its settings or its commands".to_owned(),
            );
        }
        info.counts("cmdstat_")
            .filter(|it| it.1 > 0)
            .for_each(|(name, calls)| self.note_command(name, calls));
        if info.number("cluster_enabled") > 0 {
            self.missing.push("Redis Cluster: clients need the mode for one server, and each primary needs an import".to_owned());
        }
        // Keep the scan from changing the access times of keys.
        redis.call("CLIENT NO-TOUCH on")?;
        redis.prepare_dumps()?;
        let all: u64 = info.databases().iter().map(|it| it.1).sum();
        for (db, keys) in info.databases() {
            redis.call(&format!("SELECT {db}"))?;
            let (mut cursor, end) = (
                Some("0".to_owned()),
                self.sample.keys + keys.saturating_mul(SAMPLED_KEYS).div_ceil(all.max(1)),
            );
            while cursor.is_some() && self.sample.keys < end {
                let names = redis.scan(&mut cursor)?;
                self.measure(&mut redis, db, names)?;
            }
        }
        let refused = self.refused.iter().map(|(reason, RefusedKeys { count, first })| {
            format!("{first} and {} more in the sample: {reason}", count - 1)
        });
        self.missing.extend(refused);
        Ok((info, config))
    }

    fn note_command(&mut self, full_name: &str, calls: u64) {
        let (name, subcommand) = full_name.split_once('|').unwrap_or((full_name, ""));
        let line = |text: &str| {
            format!("{} ({calls} calls): {text}", full_name.to_uppercase().replace('|', " "))
        };
        let reason = match Command::find(name.as_bytes()).map(|it| (it, it.refusal())) {
            Some((_, Some(reason))) => reason,
            Some((command, None))
                if subcommand.is_empty() || command.has_subcommand(subcommand) =>
            {
                let found = DIFFERENCES
                    .iter()
                    .find(|(names, _)| names.split(' ').any(|it| it == full_name));
                return self.different.extend(found.map(|(_, text)| line(text)));
            }
            _ => "there is no such command",
        };
        if OPERATOR_COMMANDS.split(' ').any(|it| it == name) {
            &mut self.different
        } else {
            &mut self.missing
        }
        .push(line(reason));
    }

    fn measure(&mut self, redis: &mut Connection, db: u64, names: Vec<Vec<u8>>) -> TransferResult {
        for name in &names {
            redis.queue("MEMORY USAGE", &[name]);
        }
        let sizes = names
            .iter()
            .map(|_| Ok(redis.read()?.number().map_or(0, i64::unsigned_abs)))
            .collect::<TransferResult<Vec<_>>>()?;
        for (name, size) in names.iter().zip(&sizes) {
            if *size > MAX_DUMPED_BYTES {
                redis.queue("STRLEN", &[name]);
            } else {
                redis.queue_dump(name);
            }
        }
        for (name, size) in names.into_iter().zip(sizes) {
            let shown = shown_key(db, &name);
            let ours = match size {
                ..=MAX_DUMPED_BYTES => memory_of(&redis.read_dump(db, name)?),
                _ if redis.read()?.number() > i64::try_from(MAX_VALUE_BYTES).ok() => {
                    Err("it is a string over 64 MiB".to_owned())
                }
                _ => stored_key(db, &name).map(|_| size).map_err(str::to_owned),
            };
            let ours = ours.unwrap_or_else(|reason| {
                self.refused
                    .entry(reason)
                    .or_insert(RefusedKeys { count: 0, first: shown })
                    .count += 1;
                0
            });
            self.sample.keys += 1;
            self.sample.redis_bytes += size;
            self.sample.lally_bytes += ours;
        }
        Ok(())
    }
}

/// Builds the record that an import would create. Returns its memory, or why the key cannot be imported.
fn memory_of(Dump { key: source, payload }: &Dump) -> Result<u64, String> {
    let key = Key::new(stored_key(source.db, &source.name)?).map_err(|error| error.to_string())?;
    let (Some(payload), mut record, mut time) = (payload, Record::new(key.as_bytes()), now())
    else {
        return Ok(0);
    };
    let mut merge = |step: Step<'_>| {
        let write = match step {
            Step::Value(kind, bytes, until) => {
                Some(key.clone()).zip(Value::from_parts(kind as u32, bytes, until))
            }
            Step::Member(name, kind, bytes) => {
                key.with_member(name).ok().zip(Value::of_kind(kind, bytes))
            }
            Step::Expiry(None, until) => Some((key.clone(), Value::expiry(Some(until)))),
            _ => None,
        };
        if let Some((cell, value)) = write {
            time = time.plus_nanos(1);
            let write =
                KeyedEntry::new(cell, Entry::live(Version::new(time, NodeId::new(1)), value));
            record.edit(KeyHash::of(&key), |editor| editor.merge(&write));
        }
        Ok::<_, ReadError>(())
    };
    let refusal =
        Payload::open(payload, u64::MAX).and_then(|it| it.read_value(source.expires, &mut merge));
    refusal.map_err(|error| error.to_string())?.map_or_else(|| Ok(record.stats().memory_bytes), Err)
}

/// Suggests `lally.yml` lines that match the configuration of this Redis, for `mib` MiB of data.
fn settings(server: &Server, info: &Info, config: &Info, mib: u64) -> Vec<String> {
    let (limit, policy) = (
        info.number("maxmemory").div_ceil(1 << 20),
        info.text("maxmemory_policy").replace("lrm", "lru"),
    );
    let fsync = match (config.text("appendonly"), config.text("appendfsync")) {
        ("yes", "always") => "always",
        ("yes", "no") => "never",
        _ => "everysec",
    };
    // The longest interval, since a backup does not count changes.
    let saves = config
        .text("save")
        .split(' ')
        .step_by(2)
        .filter_map(|it| it.parse::<u64>().ok())
        .max()
        .unwrap_or(0);
    let [port, clients] = ["port", "maxclients"].map(|name| config.number(name));
    let [socket, events] = ["unixsocket", "notify-keyspace-events"].map(|name| config.text(name));
    let lines = [
        (port > 0, format!("redis_port: {port}")),
        (!socket.is_empty(), format!("redis_socket: {socket:?}")),
        (limit > 0, format!("max_memory: {}MiB", limit.max(mib + mib / 4))),
        (
            limit == 0,
            format!(
                "# max_memory is 60 % of the machine by default. It should be at least {}MiB.",
                (mib + mib / 4).max(1)
            ),
        ),
        (policy.parse::<Eviction>().is_ok(), format!("eviction: {policy}")),
        (true, format!("fsync: {fsync}")),
        (clients > 0, format!("max_connections: {}", clients.min(1_000_000))),
        (
            config.number("min-replicas-to-write") > 0,
            "write_quorum: majority\n  read_quorum: majority".to_owned(),
        ),
        (saves > 0, format!("backup_dir: ./lally-backups\n  backup_interval: {saves}s")),
        (
            !server.login.is_empty(),
            "# Redis has a password. Create tokens with 'lally token new', and set tokens."
                .to_owned(),
        ),
        (server.tls.is_some(), "# Redis uses TLS. Set http_tls_cert and http_tls_key.".to_owned()),
        (
            config.number("databases") > u64::from(DATABASES),
            format!("# Redis has {} databases. Lally has {DATABASES}.", config.text("databases")),
        ),
        (
            !events.is_empty(),
            format!("# Send once to the cluster: CONFIG SET notify-keyspace-events {events}"),
        ),
    ];
    lines.into_iter().filter_map(|(applies, line)| applies.then_some(line)).collect()
}
