//! Redis commands and pub/sub over HTTP. The Redis server runs them, checks the token for each, and counts them.

use std::time::Duration;

use axum::body::Body;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::{StreamExt, stream};
use lally_clients::errors::ApiError;
use lally_clients::redis_gateway::CommandHelp;
use lally_clients::stats::metrics::ClientCall;
use lally_domain::{DATABASES, Role};
use lally_formats::entry_json::JsonBytes;
use percent_encoding::percent_decode_str;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::json::fields::parse;
use crate::json::option_fields::whole;
use crate::json::redis_replies::{RedisReplies, RedisReply};
use crate::json::render::success;
use crate::request::body::HeldBody;
use crate::request::guard::RequiredAccess;

use super::call::{Call, Reply};
use super::events::{HEARTBEAT, respond};
use super::watch::parameters;

const MAX_COMMANDS: usize = 5_000;

/// The maximum number of arguments of all commands together. An argument takes much more memory than its size in
/// the body.
const MAX_ARGUMENTS: usize = 100_000;

const MAX_SUBSCRIPTIONS: usize = 100;

/// How long a subscriber may still get messages after its token has changed.
const CHECK_TOKEN_EVERY: Duration = Duration::from_secs(1);

const FORM: &str = r#"{"commands": [["SET", "key", "value"], ...]} with 1 to 5000 commands and at most 100000 strings, optionally "db": 0 to 15"#;

/// The number of a Redis database. In JSON, `2.0` is the same number as `2`.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(try_from = "f64")]
pub(super) struct Database(pub(super) u32);

impl TryFrom<f64> for Database {
    type Error = String;

    fn try_from(db: f64) -> Result<Self, String> {
        let known = (0..DATABASES).find(|known| whole(db) == Some(u64::from(*known)));
        known.map(Self).ok_or_else(|| format!("there is no database {db}"))
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RedisRequest<'a> {
    /// The commands to execute. Each is a name followed by its arguments.
    #[serde(borrow)]
    #[schemars(length(min = 1, max = MAX_COMMANDS), inner(length(min = 1)))]
    commands: Vec<Vec<JsonBytes<'a>>>,
    /// The database that is selected for the first command. The default is 0.
    #[serde(default)]
    #[schemars(with = "u32", range(max = DATABASES - 1))]
    db: Database,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct RedisResponse {
    /// One reply for each command.
    #[schemars(with = "Vec<RedisReply<'static>>")]
    replies: RedisReplies,
}

pub(super) async fn run(call: Call) -> Reply {
    // `_memory` holds the memory of the body until the response is ready.
    let HeldBody { bytes: body, memory: _memory } = call.json().await?;
    let RedisRequest { commands, db } = parse(&body, FORM, "")?;
    let (count, strings) = (commands.len(), commands.iter().map(Vec::len).sum::<usize>());
    if !(1..=MAX_COMMANDS).contains(&count) || strings > MAX_ARGUMENTS {
        let wrong = format!("there are {count} commands with {strings} strings");
        return Err(ApiError::bad_request(format!("{wrong}; expected {FORM}")));
    }
    if commands.iter().any(Vec::is_empty) {
        return Err(ApiError::bad_request(format!("a command is empty; expected {FORM}")));
    }
    let commands: Vec<Vec<_>> =
        commands.iter().map(|it| it.iter().map(JsonBytes::as_bytes).collect()).collect();
    let replies =
        call.http.options.redis_gateway()?.run(call.client.clone(), db.0, &commands).await?;
    let response = success(&RedisResponse { replies: RedisReplies(replies) });
    Ok(call.http.reserve(ClientCall::Batch, response)?)
}

#[derive(Serialize, JsonSchema)]
pub(super) struct RedisCommands {
    commands: Vec<CommandHelp>,
}

pub(super) async fn help(call: Call) -> Reply {
    let commands = call.http.options.redis_gateway()?.help(&call.client.access());
    Ok(success(&RedisCommands { commands }))
}

#[derive(Serialize)]
struct Message<'a> {
    channel: JsonBytes<'a>,
    pattern: Option<JsonBytes<'a>>,
    #[serde(rename = "message")]
    text: JsonBytes<'a>,
}

pub(super) async fn subscribe(call: Call) -> Reply<Body> {
    const KINDS: [(&str, &[u8]); 3] =
        [("channel", b"subscribe"), ("pattern", b"psubscribe"), ("shard_channel", b"ssubscribe")];
    let decoded = |name: &str| percent_decode_str(&name.replace('+', " ")).collect::<Vec<_>>();
    let given: Vec<_> =
        parameters(&call.head.uri).map(|(kind, name)| (kind, decoded(name))).collect();
    let is_known = given.iter().all(|(kind, _)| KINDS.iter().any(|(known, _)| known == kind));
    if !is_known || !(1..=MAX_SUBSCRIPTIONS).contains(&given.len()) {
        return Err(ApiError::bad_request(
            "invalid query; expected 1 to 100 of channel=NAME, pattern=PATTERN and shard_channel=NAME",
        ));
    }
    let mut commands = Vec::from(KINDS.map(|(kind, command)| {
        let names = given.iter().filter(|it| it.0 == kind).map(|it| it.1.as_slice());
        [command].into_iter().chain(names).collect::<Vec<_>>()
    }));
    commands.retain(|it| it.len() > 1);
    let (http, client, headers) = (call.http, call.client, call.head.headers);
    let (access, budget) = (client.access(), http.options.reply_budget().clone());
    let messages = http.options.redis_gateway()?.subscribe(client, &commands).await?;
    let token_changed = async move {
        let read = Some(RequiredAccess::Role(Role::Read));
        while http.guard.authorize(read, &headers).is_ok_and(|it| it.access() == access) {
            sleep(CHECK_TOKEN_EVERY).await;
        }
    };
    let events = messages.take_until(token_changed).map(|it| {
        Event::default().event("message").json_data(Message {
            channel: JsonBytes::of_bytes(&it.channel),
            pattern: it.pattern.as_deref().map(JsonBytes::of_bytes),
            text: JsonBytes::of_bytes(&it.message),
        })
    });
    let first = stream::iter([Ok(Event::default().event("subscribed").data("{}"))]);
    Ok(respond(
        Sse::new(first.chain(events)).keep_alive(KeepAlive::new().interval(HEARTBEAT)),
        budget,
    ))
}
