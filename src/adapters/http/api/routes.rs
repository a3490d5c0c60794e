//! The table of all calls: the router, the access check and the `OpenAPI` description all use it.

use std::sync::LazyLock;

use axum::http::Method;
use bytes::Bytes;
use lally_clients::errors::Code;
use lally_clients::errors::Code::{
    BadRequest, ConditionFailed, Conflict, DiskFull, DurabilityLag, LogFailed, MemoryFull,
    NotANumber, NotFound, NotReady, Overloaded, ShuttingDown, Vetoed, WrongType,
};
use lally_domain::Role;
use lally_ports::OpKind;
use schemars::{JsonSchema, Schema, json_schema};

use crate::client::download::BACKUP_PATH;
use crate::json::layout::{LayoutRequest, LayoutResponse};
use crate::json::option_fields::{Quorum, ReadConsistency, Timeout, Ttl};
use crate::json::render::{BatchBody, Envelope, Expiry, Members, ResultBody, Success, Versioned};
use crate::json::render_cluster::Cluster;
use crate::json::{fields, many_fields, render};
use crate::metrics::exporter::CONTENT_TYPE;
use crate::request::guard::RequiredAccess;

use super::call::{Call, Reply};
use super::data_request::DataCall;
use super::raw_values::VALUES_PATH;
use super::route::{Content, OBJECT, Route, Target, json};
use super::{
    history, inspect, layout, many_keys, openapi, operators, redis, transfer, usage, watch,
};

const BYTES: Content = Content { media_type: render::BINARY, schema: |_| Schema::default() };
const EVENTS: Content = Content { media_type: "text/event-stream", schema: String::json_schema };

const READ: RequiredAccess = RequiredAccess::Role(Role::Read);
const WRITE: RequiredAccess = RequiredAccess::Role(Role::Write);
const ADMIN: RequiredAccess = RequiredAccess::Role(Role::Admin);

const READ_ERRORS: &[Code] = &[Vetoed, WrongType, NotReady, ShuttingDown];
const WRITE_ERRORS: &[Code] = &[
    Vetoed,
    WrongType,
    ConditionFailed,
    NotReady,
    ShuttingDown,
    DurabilityLag,
    DiskFull,
    MemoryFull,
];
const COUNT_ERRORS: &[Code] =
    &[Vetoed, WrongType, NotANumber, NotReady, ShuttingDown, DurabilityLag, DiskFull, MemoryFull];

#[expect(clippy::too_many_lines, reason = "a table")]
pub(super) fn routes() -> Vec<Route> {
    let data = |kind| Target::Data(DataCall { kind, is_raw: false });
    let raw = |kind| Target::Data(DataCall { kind, is_raw: true });
    vec![
        Route::new(Method::POST, "/get", READ, data(OpKind::Get))
            .named("get", "Reads a key from a quorum of replicas")
            .takes(json::<fields::GetRequest>())
            .returns(json::<Envelope<Versioned>>(), READ_ERRORS),
        Route::new(Method::POST, "/add", WRITE, data(OpKind::Add))
            .named("add", "Writes a value")
            .takes(json::<fields::AddRequest>())
            .returns(json::<Envelope<Versioned>>(), WRITE_ERRORS),
        Route::new(Method::DELETE, "/remove", WRITE, data(OpKind::Remove))
            .named("remove", "Removes a key and returns the removed value")
            .takes(json::<fields::RemoveRequest>())
            .returns(json::<Envelope<Versioned>>(), WRITE_ERRORS),
        Route::new(Method::POST, "/expire", WRITE, data(OpKind::Expire))
            .named("expire", "Sets or removes the expiry of a key")
            .takes(json::<fields::ExpireRequest>())
            .returns(
                json::<Envelope<Expiry>>(),
                &[Vetoed, NotReady, ShuttingDown, DurabilityLag, DiskFull],
            ),
        Route::new(Method::POST, "/increment", WRITE, data(OpKind::Increment))
            .named("increment", "Adds to a number, and returns it")
            .takes(json::<fields::IncrementRequest>())
            .returns(json::<Envelope<Versioned>>(), COUNT_ERRORS),
        Route::new(Method::POST, "/members", READ, many_keys::members)
            .named("members", "Lists the members of a hash or set, page by page")
            .takes(json::<many_fields::MembersRequest>())
            .returns(json::<Envelope<Members>>(), READ_ERRORS),
        Route::new(Method::GET, VALUES_PATH, READ, raw(OpKind::Get))
            .named("getValue", "Reads a value as it is, without JSON")
            .query("quorum", Quorum::json_schema)
            .query("timeout_ms", Timeout::json_schema)
            .query("consistency", ReadConsistency::json_schema)
            .returns(
                BYTES,
                &[BadRequest, NotFound, WrongType, Vetoed, Overloaded, NotReady, ShuttingDown],
            ),
        Route::new(Method::PUT, VALUES_PATH, WRITE, raw(OpKind::Add))
            .named("putValue", "Writes a value as it is, without JSON")
            .query("quorum", Quorum::json_schema)
            .query("timeout_ms", Timeout::json_schema)
            .query("ttl_ms", Ttl::json_schema)
            .may_take(BYTES)
            .returns(json::<Envelope<Versioned>>(), WRITE_ERRORS),
        Route::new(Method::POST, "/batch", READ, many_keys::batch)
            .named("batch", "Executes up to 1,000 operations")
            .takes(json::<many_fields::BatchRequest>())
            .returns(json::<BatchBody>(), &[NotReady, ShuttingDown]),
        Route::new(Method::POST, "/keys", READ, many_keys::list)
            .named("keys", "Lists keys, page by page")
            .may_take(json::<many_fields::KeysRequest>())
            .returns(json::<Success<many_keys::Keys>>(), &[NotReady, ShuttingDown]),
        Route::new(Method::POST, "/count", READ, many_keys::count)
            .named("count", "Counts keys")
            .may_take(json::<many_fields::CountRequest>())
            .returns(json::<Success<many_keys::Count>>(), &[NotReady, ShuttingDown]),
        Route::new(Method::POST, "/export", READ, transfer::export)
            .named("export", "A snapshot, as lines of JSON or as an RDB file")
            .may_take(json::<many_fields::ExportRequest>())
            .returns(BYTES, &[Vetoed, NotReady, ShuttingDown]),
        Route::new(Method::POST, "/import", WRITE, transfer::import)
            .named("import", "Only for lally import; the format may change")
            .takes(BYTES)
            .returns(
                OBJECT,
                &[Vetoed, NotReady, ShuttingDown, DurabilityLag, DiskFull, MemoryFull],
            ),
        Route::new(Method::GET, "/watch", READ, watch::watch)
            .named("watch", "Changes as they happen, as server-sent events")
            .query("prefix", String::json_schema)
            .query("from", |_| json_schema!({ "type": "string", "enum": ["now", "start"] }))
            .returns(EVENTS, &[BadRequest, NotReady, ShuttingDown]),
        Route::new(Method::POST, "/copies", READ, inspect::copies)
            .named("copies", "What each node holds of a key")
            .takes(json::<fields::CopiesRequest>())
            .returns(json::<Success<inspect::Copies>>(), READ_ERRORS),
        Route::new(Method::POST, "/redis", READ, redis::run)
            .named("redis", "Runs Redis commands, as far as the token allows them")
            .takes(json::<redis::RedisRequest>())
            .returns(json::<Success<redis::RedisResponse>>(), &[NotReady]),
        Route::new(Method::GET, "/redis/commands", READ, redis::help)
            .named("redisCommands", "Help for the Redis commands")
            .returns(json::<Success<redis::RedisCommands>>(), &[NotReady]),
        Route::new(Method::GET, "/subscribe", READ, redis::subscribe)
            .named("subscribe", "The messages of pub/sub channels, as server-sent events")
            .query("channel", Vec::<String>::json_schema)
            .query("pattern", Vec::<String>::json_schema)
            .query("shard_channel", Vec::<String>::json_schema)
            .returns(EVENTS, &[BadRequest, Overloaded, NotReady]),
        Route::new(Method::POST, "/usage", READ, usage::usage)
            .named("usage", "Memory by prefix and by type, and the largest keys, page by page")
            .may_take(json::<usage::UsageRequest>())
            .returns(json::<Success<usage::Usage>>(), &[NotReady, ShuttingDown]),
        Route::new(Method::GET, "/activity", READ, usage::activity)
            .named("activity", "The commands, hot keys and clients of the cluster")
            .returns(json::<Success<usage::Activity>>(), &[Overloaded, NotReady]),
        Route::new(Method::GET, "/history", READ, history::history)
            .named("history", "The last hour of the cluster, for charts")
            .query(
                "since",
                |_| json_schema!({ "type": "integer", "minimum": i64::MIN, "maximum": i64::MAX }),
            )
            .returns(json::<Success<history::History>>(), &[BadRequest, Overloaded, NotReady]),
        Route::new(Method::GET, "/nodes", READ, operators::nodes)
            .named("nodes", "The other live nodes")
            .returns(json::<Success<operators::Nodes>>(), &[Overloaded]),
        Route::new(Method::GET, "/healthz", RequiredAccess::Nothing, operators::health)
            .named("health", "Whether the process is running")
            .returns(json::<Success<ResultBody>>(), &[]),
        Route::new(Method::GET, "/readyz", RequiredAccess::Nothing, operators::readiness)
            .named("readiness", "Whether the node is ready, and why not")
            .returns(json::<Success<ResultBody>>(), &[NotReady]),
        Route::new(Method::GET, "/cluster", READ, operators::cluster)
            .named("cluster", "The cluster as this node sees it")
            .returns(json::<Success<Cluster>>(), &[]),
        Route::new(Method::POST, "/cluster/failover", ADMIN, operators::failover)
            .named("failover", "Moves the role of the primary to another node")
            .takes(json::<fields::FailoverRequest>())
            .returns(
                json::<Success<operators::Failover>>(),
                &[NotFound, Conflict, NotReady, ShuttingDown],
            ),
        Route::new(Method::POST, "/cluster/forget", ADMIN, operators::forget)
            .named("forget", "Removes a node that is down and will never come back")
            .takes(json::<fields::ForgetRequest>())
            .returns(json::<Success<ResultBody>>(), &[NotFound, Conflict, NotReady, ShuttingDown]),
        Route::new(Method::GET, "/cluster/safe-to-stop", READ, operators::safe_to_stop)
            .named("safeToStop", "Whether this node can be stopped now")
            .returns(json::<Success<operators::StopCheck>>(), &[]),
        Route::new(Method::GET, "/layout", READ, layout::show)
            .named("layout", "Which nodes hold which partitions, and what moves wait for")
            .returns(json::<LayoutResponse>(), &[]),
        Route::new(Method::POST, "/layout", ADMIN, layout::change)
            .named("changeLayout", "Changes the layout, or shows what a change would do")
            .takes(json::<LayoutRequest>())
            .returns(json::<LayoutResponse>(), &[Conflict, NotReady]),
        Route::new(Method::GET, "/slow-requests", READ, inspect::slow_requests)
            .named("slowRequests", "The last slow requests of this node, and what they waited for")
            .returns(json::<Success<inspect::SlowRequests>>(), &[]),
        Route::new(Method::GET, "/access", READ, inspect::access)
            .named("access", "What the token of the request allows")
            .returns(json::<Success<inspect::Access>>(), &[]),
        Route::new(Method::GET, "/admin/config", ADMIN, inspect::config)
            .named("config", "The settings of this node, and where they come from")
            .returns(json::<Success<inspect::Config>>(), &[NotFound]),
        Route::new(Method::POST, "/admin/compact", ADMIN, operators::compact_log)
            .named("compact", "Compacts the log")
            .returns(
                json::<Success<operators::Compacted>>(),
                &[Overloaded, NotReady, ShuttingDown, DiskFull, LogFailed],
            ),
        Route::new(Method::PUT, "/admin/log-level", ADMIN, operators::set_log_level)
            .named("logLevel", "Changes the log level, until the next reload or restart")
            .takes(json::<fields::LogLevelRequest>())
            .returns(json::<Success<ResultBody>>(), &[NotFound]),
        Route::new(Method::GET, BACKUP_PATH, ADMIN, transfer::backup)
            .named("backup", "A backup of this node, as a file")
            .returns(BYTES, &[NotFound, LogFailed, Overloaded, NotReady, ShuttingDown]),
        Route::new(Method::GET, "/metrics", RequiredAccess::Metrics, operators::scrape)
            .named("metrics", "Metrics for Prometheus; docs/metrics.md lists them")
            .returns(Content { media_type: CONTENT_TYPE, schema: String::json_schema }, &[]),
        Route::new(Method::GET, "/openapi.json", RequiredAccess::Nothing, description)
            .named("openapi", "This description")
            .returns(OBJECT, &[]),
    ]
}

/// Serves the `OpenAPI` description. It is built on the first request, because building it takes 2 MB.
async fn description(_: Call) -> Reply {
    static TEXT: LazyLock<Bytes> =
        LazyLock::new(|| openapi::describe(&routes()).to_string().into());
    Ok(render::document(TEXT.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A new call must require a role, or be listed here.
    #[test]
    fn every_route_requires_role_except_public_ones() {
        let open = ["/healthz", "/readyz", "/openapi.json"];
        for route in routes() {
            let is_open = route.access == RequiredAccess::Nothing;
            assert_eq!(is_open, open.contains(&route.path), "{}", route.path);
            assert!(!route.path.starts_with("/admin/") || route.access == ADMIN);
        }
    }
}
