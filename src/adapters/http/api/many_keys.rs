//! The calls for many keys or members: batches, listings and counts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use lally_clients::errors::{ApiError, Code};
use lally_clients::stats::metrics::{ClientCall, Outcome};
use lally_domain::{Key, Role};
use lally_formats::entry_json::JsonBytes;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::timeout;

use crate::json::fields::{Action, DataRequest};
use crate::json::many_fields::{parse_batch, parse_count, parse_listing, parse_members};
use crate::json::render;
use crate::json::render::WorstStatus;
use crate::json::status::status;
use crate::request::body::HeldBody;
use crate::request::limits::SizeLimits;

use super::call::{Call, Reply};
use super::http_api::{HttpApi, outcome};

/// How many keys of a batch are processed concurrently.
const KEYS_AT_A_TIME: usize = 64;

/// When the response to a batch has this length, further operations that return a value are refused.
const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// The maximum number of concurrent batches. A batch counts until its response is sent.
pub(crate) const MAX_BATCHES: usize = 64;

/// How long a batch waits for a free slot.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn batch(call: Call) -> Reply {
    let body = call.json().await;
    let work = async {
        // `_memory` holds the memory of the body until the response is ready.
        let HeldBody { bytes, memory: _memory } = body?;
        let requests = parse_batch(&bytes, SizeLimits::of(&call.head.headers))?;
        for request in &requests {
            call.client.check_key(&request.key)?;
            call.http.metrics.sampler.note(&call.client, || vec![request.key.clone()]);
            if request.action != Action::Get {
                call.client.check_role(Role::Write)?;
            }
        }
        let turn = Arc::clone(&call.http.batches).acquire_owned();
        let Ok(Ok(turn)) = timeout(TURN_TIMEOUT, turn).await else {
            return Err(ApiError::new(Code::Overloaded, "there are too many batches"));
        };
        let (outcomes, bodies) = execute(&call.http, requests).await;
        Ok((batch_outcome(&outcomes), render::batch(worst_status(&outcomes), &bodies, turn)))
    };
    Ok(call.http.respond(ClientCall::Batch, work).await)
}

/// How a batch counts in the metrics. A refusal counts only if the node is the cause, as with `memory_full`. Others,
/// such as `wrong_type` or `condition_failed`, are results that clients expect.
fn batch_outcome(outcomes: &[Outcome]) -> Outcome {
    let is_failure =
        |outcome: &&Outcome| outcome.code().is_some_and(|code| status(code).is_server_error());
    let partial = || outcomes.iter().find(|outcome| **outcome == Outcome::Partial);
    outcomes.iter().find(is_failure).or_else(partial).copied().unwrap_or(Outcome::Success)
}

/// The `status` in the response to a batch.
fn worst_status(outcomes: &[Outcome]) -> WorstStatus {
    let statuses = outcomes.iter().map(|outcome| match outcome {
        Outcome::Success => WorstStatus::Success,
        Outcome::Partial => WorstStatus::Partial,
        Outcome::Refused(_) => WorstStatus::Error,
    });
    statuses.max().unwrap_or(WorstStatus::Success)
}

/// Executes the operations of a batch. Operations on the same key and its members run in order.
async fn execute(http_api: &HttpApi, requests: Vec<DataRequest>) -> (Vec<Outcome>, Vec<Vec<u8>>) {
    let mut by_key: BTreeMap<Key, Vec<(usize, DataRequest)>> = BTreeMap::new();
    for (place, request) in requests.into_iter().enumerate() {
        by_key.entry(request.key.whole()).or_default().push((place, request));
    }
    let sent = AtomicUsize::new(0);
    let sent = &sent;
    let of_one_key = |requests: Vec<(usize, DataRequest)>| async move {
        let mut results = Vec::with_capacity(requests.len());
        for (place, request) in requests {
            let (outcome, body) = execute_one(http_api, request, sent).await;
            sent.fetch_add(body.len(), Ordering::Relaxed);
            results.push((place, outcome, body));
        }
        results
    };
    let running = stream::iter(by_key.into_values().map(of_one_key));
    let mut results = running.buffer_unordered(KEYS_AT_A_TIME).concat().await;
    results.sort_unstable_by_key(|(place, ..)| *place);
    results.into_iter().map(|(_, outcome, body)| (outcome, body)).unzip()
}

async fn execute_one(
    http_api: &HttpApi,
    request: DataRequest,
    sent: &AtomicUsize,
) -> (Outcome, Vec<u8>) {
    let max_bytes = MAX_RESPONSE_BYTES.min(http_api.options.reply_budget().room());
    let is_full = || sent.load(Ordering::Relaxed) >= max_bytes;
    let is_read = request.action == Action::Get;
    let returns_value = is_read || request.action == Action::Remove;
    let refused = || {
        let message = "the response is full; repeat this operation in another request";
        Err(ApiError::new(Code::TooLarge, message))
    };
    let result = if returns_value && is_full() {
        refused()
    } else {
        // Boxed, because there may be many.
        let result = Box::pin(request.execute(&*http_api.api, false, None)).await;
        // Other operations may have filled the response in the meantime.
        if is_read && is_full() { refused() } else { result }
    };
    match result {
        Ok((answer, response)) => (outcome(answer.verdict), response.into_body().into_bytes()),
        Err(error) => {
            (Outcome::Refused(error.code), render::refusal(&error).into_body().into_bytes())
        }
    }
}

pub(super) async fn members(call: Call) -> Reply {
    let body = call.json().await;
    let work = async {
        let (listing, options) = parse_members(&body?.bytes)?;
        SizeLimits::of(&call.head.headers).check(&listing.key)?;
        call.client.check_key(&listing.key)?;
        let key = listing.key.clone();
        call.http.metrics.sampler.note(&call.client, || vec![key.clone()]);
        let page = call.http.api.members(listing, options).await?;
        Ok((outcome(page.answer.verdict), render::members(&key, &page)))
    };
    Ok(call.http.respond(ClientCall::Members, work).await)
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Keys<'a> {
    keys: Vec<JsonBytes<'a>>,
    /// The cursor of the next page; null at the end.
    next: Option<String>,
}

pub(super) async fn list(call: Call) -> Reply {
    let body = call.json().await;
    let work = async {
        let listing = parse_listing(&body?.bytes)?;
        call.client.check_prefix(&listing.prefix)?;
        let page = call.http.api.list(listing).await?;
        let keys = page.keys.iter().map(|key| JsonBytes::of_bytes(key.as_bytes())).collect();
        let next = page.next.map(|next| next.to_string());
        Ok((Outcome::Success, render::success(&Keys { keys, next })))
    };
    Ok(call.http.respond(ClientCall::Keys, work).await)
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Count {
    count: u64,
}

pub(super) async fn count(call: Call) -> Reply {
    let body = call.json().await;
    let work = async {
        let prefix = parse_count(&body?.bytes)?;
        call.client.check_prefix(&prefix)?;
        let count = call.http.api.count(prefix).await?;
        Ok((Outcome::Success, render::success(&Count { count })))
    };
    Ok(call.http.respond(ClientCall::Count, work).await)
}
