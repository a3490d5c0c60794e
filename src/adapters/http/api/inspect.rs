//! Calls that show how a node is doing: the copies of a key, its settings, slow requests, and what a token allows. The
//! web console is made of them, and scripts can use them as well.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::Response;
use serde_json::{Value as Json, json};

use crate::adapters::clients::errors::{ApiError, Code};
use crate::adapters::clients::metrics::{ClientCall, Outcome};
use crate::adapters::entry_json::{JsonBytes, JsonValue, time_text};
use crate::adapters::http::json::fields::parse_copies;
use crate::adapters::http::json::render;
use crate::adapters::http::json::render::ResponseBody;
use crate::adapters::http::request::limits::SizeLimits;
use crate::ports::{CopyState, KeyCopy};

use super::http_api::HttpApi;
use super::many_keys::client_of;

pub(crate) async fn copies(
    State(http_api): State<Arc<HttpApi>>,
    request: Request,
) -> Response<ResponseBody> {
    let (client, limits) = (client_of(&request), SizeLimits::of(request.headers()));
    let body = http_api.whole_body(request).await;
    let work = async {
        let (key, options) = parse_copies(&body?.0)?;
        limits.check(&key)?;
        client.check_key(&key)?;
        let copies = http_api.api.copies(key.clone(), options).await?;
        let copies: Vec<Json> = copies.iter().map(shown).collect();
        let key = JsonBytes::of_key(&key);
        Ok((Outcome::Success, success(json!({ "key": key, "copies": copies }))))
    };
    http_api.answer(ClientCall::Copies, work).await
}

fn shown(copy: &KeyCopy) -> Json {
    let KeyCopy { member, state, value, timestamp, is_removed, expires, error } = copy;
    json!({
        "member": member.id.to_string(),
        "http_addr": member.http_addr,
        "state": match state {
            CopyState::Newest => "newest",
            CopyState::Behind => "behind",
            CopyState::Unknown => "unknown",
        },
        "value": value.as_ref().filter(|value| value.is_written()).map(JsonValue::of),
        "timestamp": timestamp.map(time_text),
        "removed": is_removed,
        "expires": expires.map(time_text),
        "error": error,
    })
}

pub(crate) async fn access(
    State(http_api): State<Arc<HttpApi>>,
    request: Request,
) -> Response<ResponseBody> {
    let client = client_of(&request);
    let access = client.access();
    let prefixes = Some(access.prefixes()).filter(|prefixes| !prefixes.is_empty());
    success(json!({
        "role": access.role().as_str(),
        "name": access.name(),
        "prefixes": prefixes,
        "deny": access.denied(),
        "needs_token": http_api.guard.needs_token(),
    }))
}

pub(crate) async fn slow_requests(
    State(http_api): State<Arc<HttpApi>>,
    request: Request,
) -> Response<ResponseBody> {
    // A hash tells whether a guess of a key is right.
    let sees_all_keys = client_of(&request).access().prefixes().is_empty();
    success(json!({ "requests": http_api.metrics.slow_log.recent(sees_all_keys) }))
}

pub(crate) async fn config(State(http_api): State<Arc<HttpApi>>) -> Response<ResponseBody> {
    let Some(settings) = http_api.api.settings() else {
        let message = "settings are not available: this node is embedded in another program";
        return render::refusal(&ApiError::new(Code::NotFound, message));
    };
    let settings: Json = serde_json::from_str(&settings).unwrap_or_default();
    success(json!({ "settings": settings }))
}

/// A response with these fields after the status.
fn success(fields: Json) -> Response<ResponseBody> {
    let mut all = serde_json::Map::from_iter([("status".to_owned(), "success".into())]);
    if let Json::Object(fields) = fields {
        all.extend(fields);
    }
    render::document(Json::Object(all).to_string().into())
}
