//! The calls of `lally import` and `lally export`.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Response, header};

use crate::adapters::clients::errors::ApiError;
use crate::adapters::clients::metrics::{ClientCall, Outcome};
use crate::adapters::http::json::many_fields::parse_export;
use crate::adapters::http::json::render::{self, ResponseBody};
use crate::adapters::transfer;
use crate::ports::Verdict;

use super::http_api::{HttpApi, outcome};
use super::many_keys::client_of;

pub(crate) async fn import(
    State(http_api): State<Arc<HttpApi>>,
    request: Request,
) -> Response<ResponseBody> {
    let (client, (head, body)) = (client_of(&request), request.into_parts());
    let body = http_api.bytes((&head.headers, body), &mut Duration::default()).await;
    let work = async {
        // `_room` holds the memory of the body until the request is answered.
        let (steps, _room) = body?;
        let answer = http_api.api.import(steps, client.access()).await?;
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
    http_api.answer(ClientCall::Batch, work).await
}

pub(crate) async fn export(
    State(http_api): State<Arc<HttpApi>>,
    request: Request,
) -> Response<Body> {
    let (client, mut pieces) = (client_of(&request), None);
    let body = http_api.whole_body(request).await;
    let work = async {
        let (prefix, format) = parse_export(&body?.0)?;
        client.check_prefix(&prefix)?;
        let snapshot = http_api.api.snapshot(prefix).await?;
        let mut response = Response::new(ResponseBody::from(Vec::new()));
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        response.headers_mut().insert(transfer::export::KEYS_HEADER, snapshot.totals.keys.into());
        pieces = Some(transfer::export::export(snapshot, format));
        Ok((Outcome::Success, response))
    };
    let response = http_api.answer(ClientCall::Keys, work).await;
    response.map(|body| pieces.map_or_else(|| Body::new(body), Body::from_stream))
}
