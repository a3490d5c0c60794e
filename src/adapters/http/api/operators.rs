//! The calls for operators, probes and tools. Except for `/nodes`, they are not limited by `max_in_flight`, because
//! they are needed most when the node is overloaded.

use lally_clients::errors::{ApiError, Code};
use lally_clients::stats::metrics::{ClientCall, Outcome};
use lally_domain::Forgotten;
use lally_ports as ports;
use schemars::JsonSchema;
use serde::Serialize;

use crate::json::fields::{parse_id, parse_level, parse_successor};
use crate::json::render::{Id, ResultBody, success, with_media_type};
use crate::json::render_cluster::Cluster;
use crate::metrics::exporter::CONTENT_TYPE;

use super::call::{Call, Reply};

#[derive(Serialize, JsonSchema)]
pub(super) struct Nodes {
    nodes: Vec<String>,
}

pub(super) async fn nodes(call: Call) -> Reply {
    let work = async { Ok((Outcome::Success, success(&Nodes { nodes: call.http.api.nodes() }))) };
    Ok(call.http.respond(ClientCall::Nodes, work).await)
}

pub(super) async fn health(_: Call) -> Reply {
    Ok(success(&ResultBody { message: "The process is running." }))
}

pub(super) async fn readiness(call: Call) -> Reply {
    let trouble = call.http.api.readiness().map_err(|why| ApiError::new(Code::NotReady, why))?;
    let but = trouble.map(|trouble| format!(", but {trouble}")).unwrap_or_default();
    Ok(success(&ResultBody { message: &format!("The node is ready{but}.") }))
}

pub(super) async fn cluster(call: Call) -> Reply {
    let redis_addrs = match call.http.options.redis_gateway() {
        Ok(gateway) => gateway.addresses().await,
        Err(_) => std::collections::BTreeMap::new(),
    };
    Ok(success(&Cluster::of(&call.http.api.cluster(), call.http.api.as_ref(), &redis_addrs)))
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Failover {
    primary: Id,
    term: u64,
}

pub(super) async fn failover(call: Call) -> Reply {
    let primary = call.http.api.failover(parse_successor(&call.json().await?.bytes)?).await?;
    Ok(success(&Failover { primary: Id(primary.node), term: primary.term }))
}

pub(super) async fn forget(call: Call) -> Reply {
    let message = match call.http.api.forget(parse_id(&call.json().await?.bytes)?).await? {
        Forgotten::Now(_) => "The node is forgotten.",
        Forgotten::Before => "The node was already forgotten.",
    };
    Ok(success(&ResultBody { message }))
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Compacted {
    records: u64,
    bytes_before: u64,
    bytes_after: u64,
    message: &'static str,
}

pub(super) async fn compact_log(call: Call) -> Reply {
    let ports::Compacted { records, bytes_before, bytes_after } =
        call.http.api.compact_log().await?;
    Ok(success(&Compacted { records, bytes_before, bytes_after, message: "The log is compacted." }))
}

pub(super) async fn set_log_level(call: Call) -> Reply {
    let set = call.http.api.set_log_level(parse_level(&call.json().await?.bytes)?);
    set.map_err(|error| ApiError::new(Code::NotFound, error.to_string()))?;
    Ok(success(&ResultBody { message: "The log level is changed." }))
}

#[derive(Serialize, JsonSchema)]
pub(super) struct StopCheck {
    safe: bool,
    reasons: Vec<String>,
}

pub(super) async fn safe_to_stop(call: Call) -> Reply {
    let reasons: Vec<_> = call.http.api.stop_risks().iter().map(ToString::to_string).collect();
    Ok(success(&StopCheck { safe: reasons.is_empty(), reasons }))
}

pub(super) async fn scrape(call: Call) -> Reply {
    Ok(with_media_type(CONTENT_TYPE, call.http.exporter.render().into()))
}
