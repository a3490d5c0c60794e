//! The calls of `lally import`, `lally export` and `lally backup`.

use axum::body::Body;
use lally_clients::errors::ApiError;
use lally_clients::stats::metrics::{ClientCall, Outcome};
use lally_formats as transfer;
use lally_ports::Verdict;

use crate::client::download::EXPECTED_BYTES;
use crate::json::many_fields::parse_export;
use crate::json::render;
use crate::json::render::{BINARY, ResponseBody};
use crate::request::body::HeldBody;

use super::call::{Call, Reply};
use super::http_api::outcome;

pub(super) async fn import(call: Call) -> Reply {
    let body = call.bytes().await;
    let work = async {
        // `_memory` holds the memory of the body until the response is ready.
        let HeldBody { bytes: steps, memory: _memory } = body?;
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
    Ok(call.http.respond(ClientCall::Batch, work).await)
}

pub(super) async fn export(call: Call) -> Reply<Body> {
    let mut pieces = None;
    let body = call.json().await;
    let work = async {
        let (prefix, format) = parse_export(&body?.bytes)?;
        call.client.check_prefix(&prefix)?;
        let snapshot = call.http.api.snapshot(prefix).await?;
        let mut response = render::with_media_type(BINARY, ResponseBody::from(Vec::new()));
        response.headers_mut().insert(transfer::export::KEYS_HEADER, snapshot.totals.keys.into());
        pieces = Some(transfer::export::export(snapshot, format));
        Ok((Outcome::Success, response))
    };
    let response = call.http.respond(ClientCall::Keys, work).await;
    Ok(response.map(|body| pieces.map_or_else(|| Body::new(body), Body::from_stream)))
}

/// Streams a backup. If it fails, the connection is aborted, so that no client considers the backup complete.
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
