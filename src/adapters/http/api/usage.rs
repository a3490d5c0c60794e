//! What uses the memory of the cluster (`POST /usage`), and what uses its time (`GET /activity`).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use lally_clients::errors::ApiError;
use lally_clients::stats::activity::{CallTotals, NodeActivity};
use lally_clients::stats::metrics::{ClientCall, Outcome};
use lally_domain::{
    Access, Cursor, DATABASES, UsagePage, UsageScan, UsageSum, database_prefix, split_database,
};
use lally_formats::entry_json::JsonBytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::json::fields::parse;
use crate::json::many_fields::{CURSOR_PATTERN, or_empty};
use crate::json::render::success;
use crate::request::body::HeldBody;

use super::call::{Call, Reply};
use super::redis::Database;

const MAX_HOT_KEYS: usize = 50;

const FORM: &str = r#"an object, optionally with "db": 0 to 15, "prefix": string, and "cursor": the "next" of the previous page"#;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct UsageRequest<'a> {
    /// The Redis database. The default is 0.
    #[serde(default)]
    #[schemars(with = "u32", range(max = DATABASES - 1))]
    db: Database,
    /// Counts only keys that begin with this prefix.
    #[serde(borrow)]
    prefix: Option<JsonBytes<'a>>,
    /// The `next` of the previous page.
    #[schemars(pattern(CURSOR_PATTERN))]
    cursor: Option<String>,
}

/// The memory usage of the keys in one page. Sum up all pages for the total.
#[derive(Serialize, JsonSchema)]
pub(super) struct Usage<'a> {
    /// The cursor of the next page, unless this is the last one.
    next: Option<String>,
    /// The fraction of the key space that is scanned after this page, from 0 to 1.
    progress: f64,
    keys: u64,
    /// The memory of one copy of the keys in this page.
    bytes: u64,
    types: Vec<TypeUsage>,
    /// The prefixes that use the most memory, largest first. At most 500.
    prefixes: Vec<PrefixUsage>,
    /// The keys that use the most memory, largest first. At most 50.
    largest: Vec<KeyUsage<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct TypeUsage {
    r#type: &'static str,
    keys: u64,
    bytes: u64,
}

#[derive(Serialize, JsonSchema)]
struct PrefixUsage {
    /// The key up to the first colon after the prefix of the request. Keys without such a colon count under the prefix
    /// of the request.
    prefix: JsonBytes<'static>,
    keys: u64,
    bytes: u64,
}

#[derive(Serialize, JsonSchema)]
struct KeyUsage<'a> {
    key: JsonBytes<'a>,
    r#type: &'static str,
    bytes: u64,
}

impl<'a> Usage<'a> {
    fn of(page: &'a UsagePage) -> Self {
        let place = |next: Cursor| u32::try_from(next.first_hash() >> 32).ok();
        let types = page.types.iter().map(|(of, &UsageSum { keys, bytes })| TypeUsage {
            r#type: of.as_str(),
            keys,
            bytes,
        });
        let prefixes = page.largest_prefixes().map(|(prefix, UsageSum { keys, bytes })| {
            PrefixUsage { prefix: JsonBytes::of_bytes(&prefix).into_owned(), keys, bytes }
        });
        let largest = page.largest.iter().map(|key| KeyUsage {
            key: JsonBytes::of_bytes(&key.name),
            r#type: key.key_type.as_str(),
            bytes: key.bytes,
        });
        Self {
            next: page.next.map(|next| next.to_string()),
            progress: page
                .next
                .and_then(place)
                .map_or(1.0, |at| f64::from(at) / f64::from(u32::MAX)),
            keys: page.types.values().map(|sum| sum.keys).sum(),
            bytes: page.types.values().map(|sum| sum.bytes).sum(),
            types: types.collect(),
            prefixes: prefixes.collect(),
            largest: largest.collect(),
        }
    }
}

pub(super) async fn usage(call: Call) -> Reply {
    let body = call.json().await;
    let work = async {
        let HeldBody { bytes: body, memory: _memory } = body?;
        let UsageRequest { db: Database(db), prefix, cursor } = parse(or_empty(&body), FORM, "")?;
        let prefix = prefix.map(|it| it.as_bytes().to_vec()).unwrap_or_default();
        call.client.check_prefix(&[&database_prefix(db)[..], &prefix].concat())?;
        let from = cursor.map(|it| it.parse::<Cursor>()).transpose();
        let from =
            from.map_err(|error| ApiError::bad_request(error.to_string()))?.unwrap_or_default();
        let page = call.http.api.usage(UsageScan { db, prefix, from }).await?;
        Ok((Outcome::Success, success(&Usage::of(&page))))
    };
    Ok(call.http.respond(ClientCall::Keys, work).await)
}

/// Counts are since the start of each node. Rates are estimates for the last 30 to 70 seconds.
#[derive(Serialize, JsonSchema)]
pub(super) struct Activity<'a> {
    /// How many nodes have replied.
    nodes: usize,
    hits: u64,
    misses: u64,
    /// Statistics for each command, most frequent first.
    commands: Vec<CommandActivity<'a>>,
    /// The most used keys that the token may access, hottest first. At most 50.
    hot_keys: Vec<HotKey<'a>>,
    /// The activity of each token, busiest first. A token with prefixes sees only itself.
    clients: Vec<TokenActivity<'a>>,
}

#[derive(Default, Serialize, JsonSchema)]
struct CommandActivity<'a> {
    /// A Redis command, or a slash and an HTTP call.
    name: &'a str,
    calls: u64,
    errors: u64,
    total_ms: f64,
}

#[derive(Serialize, JsonSchema)]
struct HotKey<'a> {
    db: u32,
    /// The first 1,024 bytes of the key.
    key: JsonBytes<'a>,
    per_second: f64,
}

#[derive(Default, Serialize, JsonSchema)]
struct TokenActivity<'a> {
    /// The name of the token, if there is one.
    token: Option<&'a str>,
    /// Open Redis connections.
    connections: u64,
    /// Data requests per second, over Redis and HTTP.
    per_second: f64,
}

pub(super) async fn activity(call: Call) -> Reply {
    let (nodes, access) =
        (call.http.options.redis_gateway()?.activity().await, call.client.access());
    let response = success(&Activity {
        nodes: nodes.len(),
        hits: nodes.iter().map(|it| it.hits).sum(),
        misses: nodes.iter().map(|it| it.misses).sum(),
        commands: commands(&nodes),
        hot_keys: hot_keys(&nodes, &access),
        clients: clients(&nodes, &access),
    });
    Ok(call.http.reserve(ClientCall::Get, response)?)
}

fn commands(nodes: &[NodeActivity]) -> Vec<CommandActivity<'_>> {
    let mut sums = BTreeMap::new();
    for CallTotals { name, calls, errors, nanos } in nodes.iter().flat_map(|it| &it.commands) {
        let sum =
            sums.entry(name).or_insert(CommandActivity { name, ..CommandActivity::default() });
        sum.calls += calls;
        sum.errors += errors;
        sum.total_ms += 1_000.0 * Duration::from_nanos(*nanos).as_secs_f64();
    }
    let mut all: Vec<_> = sums.into_values().collect();
    all.sort_by_key(|it| Reverse(it.calls));
    all
}

fn hot_keys<'a>(nodes: &'a [NodeActivity], access: &Access) -> Vec<HotKey<'a>> {
    let mut sums = BTreeMap::new();
    for (key, rate) in nodes.iter().flat_map(|it| &it.keys).filter(|(key, _)| access.covers(key)) {
        let (db, name) = split_database(key);
        let new = || HotKey { db, key: JsonBytes::of_bytes(name), per_second: 0.0 };
        sums.entry(key).or_insert_with(new).per_second += rate;
    }
    let mut all: Vec<_> = sums.into_values().collect();
    all.sort_by(|a, b| b.per_second.total_cmp(&a.per_second));
    all.truncate(MAX_HOT_KEYS);
    all
}

fn clients<'a>(nodes: &'a [NodeActivity], access: &Access) -> Vec<TokenActivity<'a>> {
    let mut sums = BTreeMap::<_, TokenActivity<'_>>::new();
    for (token, rate) in nodes.iter().flat_map(|it| &it.tokens) {
        sums.entry(token.as_deref()).or_default().per_second += rate;
    }
    for (token, count) in nodes.iter().flat_map(|it| &it.connections) {
        sums.entry(token.as_deref()).or_default().connections += count;
    }
    sums.retain(|token, _| access.prefixes().is_empty() || *token == access.name());
    let mut all: Vec<_> =
        sums.into_iter().map(|(token, sum)| TokenActivity { token, ..sum }).collect();
    all.sort_by(|a, b| b.per_second.total_cmp(&a.per_second));
    all
}
