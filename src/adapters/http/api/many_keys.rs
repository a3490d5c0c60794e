//! The calls for many keys or members: batches, listings and counts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::timeout;

use crate::adapters::clients::errors::{ApiError, Code};
use crate::adapters::clients::metrics::{ClientCall, Outcome};
use crate::adapters::entry_json::JsonBytes;
use crate::adapters::http::json::fields::{Action, DataRequest};
use crate::adapters::http::json::many_fields::{
    parse_batch, parse_count, parse_listing, parse_members,
};
use crate::adapters::http::json::render;
use crate::adapters::http::json::render::WorstStatus;
use crate::adapters::http::json::status::status;
use crate::adapters::http::request::limits::SizeLimits;
use crate::domain::{Key, Role};

use super::call::{Call, Reply};
use super::http_api::{HttpApi, outcome};

/// How many keys of a batch are worked on at a time.
const KEYS_AT_A_TIME: usize = 64;

/// When the response to a batch has this length, further operations that return a value are refused.
const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// How many batches there may be at a time, until their responses are sent.
pub(crate) const MAX_BATCHES: usize = 64;

/// How long a batch waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn batch(call: Call) -> Reply {
    let body = call.json().await;
    let work = async {
        // `_room` holds the memory of the body until the request is answered.
        let (bytes, _room) = body?;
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
        let (outcomes, bodies) = carry_out(&call.http, requests).await;
        Ok((batch_outcome(&outcomes), render::batch(worst_status(&outcomes), &bodies, turn)))
    };
    Ok(call.http.answer(ClientCall::Batch, work).await)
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

/// Carries out the operations. Those on one key and its members follow each other.
async fn carry_out(http_api: &HttpApi, requests: Vec<DataRequest>) -> (Vec<Outcome>, Vec<Vec<u8>>) {
    let mut by_key: BTreeMap<Key, Vec<(usize, DataRequest)>> = BTreeMap::new();
    for (place, request) in requests.into_iter().enumerate() {
        by_key.entry(request.key.whole()).or_default().push((place, request));
    }
    let sent = AtomicUsize::new(0);
    let sent = &sent;
    let of_one_key = |requests: Vec<(usize, DataRequest)>| async move {
        let mut results = Vec::with_capacity(requests.len());
        for (place, request) in requests {
            let (outcome, body) = carry_out_one(http_api, request, sent).await;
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

async fn carry_out_one(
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
        let result = Box::pin(request.carry_out(&*http_api.api, false, None)).await;
        // Others may have filled it meanwhile.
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
        let (listing, options) = parse_members(&body?.0)?;
        SizeLimits::of(&call.head.headers).check(&listing.key)?;
        call.client.check_key(&listing.key)?;
        let key = listing.key.clone();
        call.http.metrics.sampler.note(&call.client, || vec![key.clone()]);
        let page = call.http.api.members(listing, options).await?;
        Ok((outcome(page.answer.verdict), render::members(&key, &page)))
    };
    Ok(call.http.answer(ClientCall::Members, work).await)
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
        let listing = parse_listing(&body?.0)?;
        call.client.check_prefix(&listing.prefix)?;
        let page = call.http.api.list(listing).await?;
        let keys = page.keys.iter().map(|key| JsonBytes::of_bytes(key.as_bytes())).collect();
        let next = page.next.map(|next| next.to_string());
        Ok((Outcome::Success, render::success(&Keys { keys, next })))
    };
    Ok(call.http.answer(ClientCall::Keys, work).await)
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Count {
    count: u64,
}

pub(super) async fn count(call: Call) -> Reply {
    let body = call.json().await;
    let work = async {
        let prefix = parse_count(&body?.0)?;
        call.client.check_prefix(&prefix)?;
        let count = call.http.api.count(prefix).await?;
        Ok((Outcome::Success, render::success(&Count { count })))
    };
    Ok(call.http.answer(ClientCall::Count, work).await)
}
