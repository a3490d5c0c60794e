//! The calls for operators, probes and tools.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Response, header};

use crate::adapters::clients::errors::{ApiError, Code};
use crate::adapters::clients::metrics::{ClientCall, Outcome};
use crate::adapters::http::json::render::ResponseBody;
use crate::adapters::http::json::{render, render_cluster};
use crate::adapters::http::metrics::exporter::CONTENT_TYPE;
use crate::adapters::http::request::guard::no_such_path;
use crate::adapters::transfer;
use crate::domain::Forgotten;

use super::http_api::HttpApi;
use super::openapi;

pub(crate) async fn nodes(State(http_api): State<Arc<HttpApi>>) -> Response<ResponseBody> {
    let work = async { Ok((Outcome::Success, render_cluster::nodes(&http_api.api.nodes()))) };
    http_api.answer(ClientCall::Nodes, work).await
}

// The calls for operators below are not limited by `max_in_flight`, because they are needed most when the node is
// overloaded.

pub(crate) async fn health() -> Response<ResponseBody> {
    render::success_with_message("The process is running.")
}

pub(crate) async fn readiness(State(http_api): State<Arc<HttpApi>>) -> Response<ResponseBody> {
    match http_api.api.readiness() {
        Ok(None) => render::success_with_message("The node is ready."),
        Ok(Some(trouble)) => {
            render::success_with_message(&format!("The node is ready, but {trouble}."))
        }
        Err(reason) => render::refusal(&ApiError::new(Code::NotReady, reason)),
    }
}

pub(crate) async fn cluster(State(http_api): State<Arc<HttpApi>>) -> Response<ResponseBody> {
    render_cluster::cluster(&http_api.api.cluster(), http_api.api.layout().copies)
}

pub(crate) async fn failover(
    State(http_api): State<Arc<HttpApi>>,
    request: Request,
) -> Response<ResponseBody> {
    match http_api.failover(request).await {
        Ok(home) => render_cluster::failover(home),
        Err(refusal) => render::refusal(&refusal),
    }
}

pub(crate) async fn forget(
    State(http_api): State<Arc<HttpApi>>,
    request: Request,
) -> Response<ResponseBody> {
    match http_api.forget(request).await {
        Ok(Forgotten::Now(_)) => render::success_with_message("The member is forgotten."),
        Ok(Forgotten::Before) => render::success_with_message("The member was already forgotten."),
        Err(refusal) => render::refusal(&refusal),
    }
}

pub(crate) async fn compact_log(State(http_api): State<Arc<HttpApi>>) -> Response<ResponseBody> {
    match http_api.api.compact_log().await {
        Ok(compacted) => render_cluster::compacted(&compacted),
        Err(error) => render::refusal(&error.into()),
    }
}

pub(crate) async fn set_log_level(
    State(http_api): State<Arc<HttpApi>>,
    request: Request,
) -> Response<ResponseBody> {
    match http_api.set_log_level(request).await {
        Ok(()) => render::success_with_message("The log level is changed."),
        Err(refusal) => render::refusal(&refusal),
    }
}

pub(crate) async fn backup(State(http_api): State<Arc<HttpApi>>) -> Response<Body> {
    match transfer::backup::begin(http_api.api.as_ref()).await {
        Ok(stream) => render_cluster::backup(stream),
        Err(error) => render::refusal(&error.into()).map(Body::new),
    }
}

pub(crate) async fn safe_to_stop(State(http_api): State<Arc<HttpApi>>) -> Response<ResponseBody> {
    render_cluster::stop_risks(&http_api.api.stop_risks())
}

pub(crate) async fn scrape(State(http_api): State<Arc<HttpApi>>) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::from(http_api.exporter.render()));
    let content_type = HeaderValue::from_static(CONTENT_TYPE);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

pub(crate) async fn description() -> Response<ResponseBody> {
    render::document(openapi::document())
}

pub(crate) async fn not_found(State(http_api): State<Arc<HttpApi>>) -> Response<ResponseBody> {
    http_api.answer(ClientCall::Other, async { Err(no_such_path()) }).await
}

/// The router adds the `Allow` header.
pub(crate) async fn method_not_allowed(
    State(http_api): State<Arc<HttpApi>>,
) -> Response<ResponseBody> {
    let message = "method not allowed for this path; the Allow header lists the allowed methods";
    http_api
        .answer(ClientCall::Other, async { Err(ApiError::new(Code::MethodNotAllowed, message)) })
        .await
}
