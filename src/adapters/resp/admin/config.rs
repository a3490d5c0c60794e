//! `CONFIG`: the settings that Redis clients ask for, under their Redis names.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

use std::collections::BTreeSet;
use std::fmt::Display;
use std::str::FromStr;

use lally_clients::stats::slow_log;
use lally_domain::{DATABASES, Events, Eviction, InternalKey, MAX_VALUE_BYTES};

use crate::execution::context::CommandResult;
use crate::protocol::glob::Glob;
use crate::protocol::reply::{CommandError, Reply};
use crate::server::services::Services;
use crate::table::subcommands::unknown_subcommand;

use super::info::reset_stats;

/// The settings that `CONFIG SET` changes. The first two apply to the cluster.
const POLICY: &str = "maxmemory-policy";
const EVENTS: &str = "notify-keyspace-events";
const TRACKED_KEYS: &str = "tracking-table-max-keys";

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
    "stream-node-max-entries",
    "stream-node-max-bytes",
    "maxmemory-samples",
    "lazyfree-lazy-eviction",
    "sanitize-dump-payload",
];

pub(crate) async fn config(
    services: &Services,
    args: &[&[u8]],
    reply: &mut Reply,
) -> CommandResult {
    match (args[1].to_ascii_uppercase().as_slice(), &args[2..]) {
        (b"GET", patterns @ [_, ..]) => {
            let (mut others, mut found) = (settings(services), Vec::new());
            for pattern in patterns {
                let pattern = Glob::new(&pattern.to_ascii_lowercase())?;
                found.extend(others.extract_if(.., |(name, _)| pattern.matches(name.as_bytes())));
            }
            reply.string_map(&found);
            return Ok(());
        }
        (b"SET", pairs @ [_, _, ..]) => change_settings(services, pairs).await?,
        (b"RESETSTAT", []) => reset_stats(services),
        (b"REWRITE", []) => {
            return Err(CommandError::new("ERR The server is running without a config file"));
        }
        _ => return Err(unknown_subcommand("config", args[1])),
    }
    reply.ok();
    Ok(())
}

fn settings(services: &Services) -> Vec<(&'static str, String)> {
    let (stats, slow) = (services.api.stats(), services.options.initial().slow_log_threshold);
    vec![
        ("appendonly", "yes".to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxclients", services.options.max_connections().to_string()),
        ("maxmemory", stats.memory_limit.as_bytes().unwrap_or_default().to_string()),
        (POLICY, stats.eviction.to_string()),
        (EVENTS, stats.events.to_string()),
        ("port", services.port.to_string()),
        ("proto-max-bulk-len", MAX_VALUE_BYTES.to_string()),
        ("save", String::new()),
        ("slowlog-log-slower-than", slow.map_or(-1, |it| it.as_micros().cast_signed()).to_string()),
        ("slowlog-max-len", slow_log::KEPT.to_string()),
        ("timeout", "0".to_owned()),
        (TRACKED_KEYS, services.shared.trackers.max_keys().to_string()),
        ("unixsocket", services.socket.clone()),
    ]
}

/// Implements `CONFIG SET`. Changes nothing if any name or value is invalid.
async fn change_settings(services: &Services, pairs: &[&[u8]]) -> CommandResult {
    let (pairs, []) = pairs.as_chunks() else { return Err(CommandError::SYNTAX) };
    let mut names = BTreeSet::new();
    if let Some([name, _]) = pairs.iter().find(|[it, _]| !names.insert(it.to_ascii_lowercase())) {
        return Err(failure(&String::from_utf8_lossy(name), "duplicate parameter"));
    }
    let (known, mut of_cluster, mut tracked_keys) = (settings(services), Vec::new(), None);
    for pair in pairs {
        let [name, value] = pair.map(String::from_utf8_lossy);
        match name.to_lowercase().as_str() {
            // The configuration of each node applies again.
            POLICY if value.eq_ignore_ascii_case("default") => {
                of_cluster.push((InternalKey::Eviction, None));
            }
            POLICY => {
                let wrong = |error| failure(POLICY, format!("argument(s) {error}, default"));
                let policy = value.parse::<Eviction>().map_err(wrong)?;
                of_cluster.push((InternalKey::Eviction, Some(policy.to_string())));
            }
            EVENTS => of_cluster
                .push((InternalKey::Events, Some(parse::<Events>(EVENTS, &value)?.to_string()))),
            TRACKED_KEYS => tracked_keys = Some(parse(TRACKED_KEYS, &value)?),
            name if WITHOUT_EFFECT.contains(&name)
                || known.iter().any(|it| it.0 == name && it.1 == value) => {}
            name => {
                return Err(failure(name, "it is immutable here; see docs/configuration.md"));
            }
        }
    }
    for (setting, value) in of_cluster {
        services.api.set_setting(setting, value).await?;
    }
    if let Some(max_keys) = tracked_keys {
        services.shared.trackers.set_max_keys(max_keys);
    }
    Ok(())
}

fn parse<T: FromStr<Err: Display>>(name: &str, value: &str) -> Result<T, CommandError> {
    value.parse().map_err(|error| failure(name, error))
}

fn failure(name: &str, reason: impl Display) -> CommandError {
    format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}").into()
}
