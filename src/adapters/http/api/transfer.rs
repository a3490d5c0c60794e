//! The calls of `lally import`, `lally export` and `lally backup`.

use axum::body::Body;

use crate::adapters::clients::errors::ApiError;
use crate::adapters::clients::metrics::{ClientCall, Outcome};
use crate::adapters::http::client::download::EXPECTED_BYTES;
use crate::adapters::http::json::many_fields::parse_export;
use crate::adapters::http::json::render::{self, BINARY, ResponseBody};
use crate::adapters::transfer;
use crate::ports::Verdict;

use super::call::{Call, Reply};
use super::http_api::outcome;

pub(super) async fn import(call: Call) -> Reply {
    let body = call.bytes().await;
    let work = async {
        // `_room` holds the memory of the body until the request is answered.
        let (steps, _room) = body?;
        let answer = call.http.api.import(steps, call.client.access()).await?;
        let answer = answer.ok_or_else(|| {
            ApiError::bad_request("invalid steps; use lally import of the same release as the node")
        })?;
        let text = if answer.verdict == Verdict::Success {
            answer.reply
        } else {
            r#"{"status":"partial"}"#.into()
        };
        Ok((outcome(answer.verdict), render::document(text)))
    };
    Ok(call.http.answer(ClientCall::Batch, work).await)
}

pub(super) async fn export(call: Call) -> Reply<Body> {
    let mut pieces = None;
    let body = call.json().await;
    let work = async {
        let (prefix, format) = parse_export(&body?.0)?;
        call.client.check_prefix(&prefix)?;
        let snapshot = call.http.api.snapshot(prefix).await?;
        let mut response = render::with_media_type(BINARY, ResponseBody::from(Vec::new()));
        response.headers_mut().insert(transfer::export::KEYS_HEADER, snapshot.totals.keys.into());
        pieces = Some(transfer::export::export(snapshot, format));
        Ok((Outcome::Success, response))
    };
    let response = call.http.answer(ClientCall::Keys, work).await;
    Ok(response.map(|body| pieces.map_or_else(|| Body::new(body), Body::from_stream)))
}

/// If the backup fails, the connection is broken, so that no client considers it complete.
pub(super) async fn backup(call: Call) -> Reply<Body> {
    let stream = transfer::backup::begin(&*call.http.api).await?;
    let expected_bytes = stream.expected_bytes();
    let pieces = futures_util::stream::try_unfold(stream, |mut stream| async move {
        stream.next().await.map(|piece| piece.map(|bytes| (bytes, stream)))
    });
    let mut response = render::with_media_type(BINARY, Body::from_stream(pieces));
    response.headers_mut().insert(EXPECTED_BYTES, expected_bytes.into());
    Ok(response)
}
