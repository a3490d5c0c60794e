//! Calls that show how a node is doing: the copies of a key, its settings, slow requests, and what a token allows. The
//! web console is made of them, and scripts can use them as well.

use std::collections::BTreeMap;

use lally_clients::errors::{ApiError, Code};
use lally_clients::stats::metrics::{ClientCall, Outcome};
use lally_clients::stats::slow_log::SlowRequest;
use lally_domain::Role;
use lally_formats::entry_json::{JsonBytes, JsonValue};
use lally_ports::{CopyState, KeyCopy};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::json::fields::parse_copies;
use crate::json::render::{Id, Time, success};
use crate::request::limits::SizeLimits;

use super::call::{Call, Reply};

#[derive(Serialize, JsonSchema)]
pub(super) struct Copies<'a> {
    key: JsonBytes<'a>,
    copies: Vec<NodeCopy<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct NodeCopy<'a> {
    node: Id,
    http_addr: &'a str,
    #[schemars(extend("enum" = ["newest", "behind", "unknown"]))]
    state: &'static str,
    value: Option<JsonValue<'a>>,
    timestamp: Option<Time>,
    removed: bool,
    expires: Option<Time>,
    error: Option<&'a str>,
}

pub(super) async fn copies(call: Call) -> Reply {
    let body = call.json().await;
    let work = async {
        let (key, options) = parse_copies(&body?.bytes)?;
        SizeLimits::of(&call.head.headers).check(&key)?;
        call.client.check_key(&key)?;
        let copies = call.http.api.copies(key.clone(), options).await?;
        let copies = copies.iter().map(shown).collect();
        let key = JsonBytes::of_key(&key);
        Ok((Outcome::Success, success(&Copies { key, copies })))
    };
    Ok(call.http.respond(ClientCall::Copies, work).await)
}

fn shown(copy: &KeyCopy) -> NodeCopy<'_> {
    NodeCopy {
        node: Id(copy.node.id),
        http_addr: &copy.node.http_addr,
        state: match copy.state {
            CopyState::Newest => "newest",
            CopyState::Behind => "behind",
            CopyState::Unknown => "unknown",
        },
        value: copy.value.as_ref().filter(|value| value.is_written()).map(JsonValue::of),
        timestamp: copy.timestamp.map(Time),
        removed: copy.is_removed,
        expires: copy.expires.map(Time),
        error: copy.error.as_deref(),
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Access<'a> {
    #[schemars(extend("enum" = Role::ALL.map(Role::as_str)))]
    role: &'static str,
    name: Option<&'a str>,
    prefixes: Option<&'a [String]>,
    deny: &'a [String],
    needs_token: bool,
}

pub(super) async fn access(call: Call) -> Reply {
    let access = call.client.access();
    Ok(success(&Access {
        role: access.role().as_str(),
        name: access.name(),
        prefixes: Some(access.prefixes()).filter(|prefixes| !prefixes.is_empty()),
        deny: access.denied(),
        needs_token: call.http.guard.needs_token(),
    }))
}

#[derive(Serialize, JsonSchema)]
pub(super) struct SlowRequests {
    requests: Vec<SlowRequest>,
}

pub(super) async fn slow_requests(call: Call) -> Reply {
    // Key hashes are hidden from restricted tokens, because a hash can confirm a guessed key.
    let sees_all_keys = call.client.access().prefixes().is_empty();
    Ok(success(&SlowRequests { requests: call.http.metrics.slow_log.recent(sees_all_keys) }))
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Config {
    settings: BTreeMap<String, Setting>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Setting {
    /// The flag, environment variable or file that set the value.
    name: Option<String>,
    source: String,
    /// The value of the setting, of any JSON type.
    value: serde_json::Value,
}

pub(super) async fn config(call: Call) -> Reply {
    let message = "settings are not available: this node is embedded in another program";
    let text = call.http.api.settings().ok_or_else(|| ApiError::new(Code::NotFound, message))?;
    Ok(success(&Config { settings: serde_json::from_str(&text).unwrap_or_default() }))
}
