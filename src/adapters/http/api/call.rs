//! `Call`: an authorized request, as its handler gets it. Single-key requests take a faster path, in `http_api`.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Response;
use axum::http::request::Parts;
use futures_util::future::BoxFuture;
use lally_clients::access::AuthorizedClient;
use lally_clients::errors::ApiError;
use lally_clients::stats::metrics::ClientCall;

use crate::json::render;
use crate::json::render::ResponseBody;
use crate::request::body;
use crate::request::body::{HeldBody, SharedBody};
use crate::request::guard::RequiredAccess;
use crate::request::identity::RequestIdentity;

use super::http_api::HttpApi;

/// What a handler returns.
pub(super) type Reply<B = ResponseBody> = Result<Response<B>, ApiError>;

pub(super) type Handler = Arc<dyn Fn(Call) -> BoxFuture<'static, Reply<Body>> + Send + Sync>;

pub(super) struct Call {
    pub(super) http: Arc<HttpApi>,
    pub(super) client: AuthorizedClient,
    pub(super) head: Parts,
    body: SharedBody<Body>,
}

impl Call {
    /// Checks the access of a request, and passes it to its handler. An unknown path has no `access`.
    pub(super) async fn handle(
        http: Arc<HttpApi>,
        access: Option<RequiredAccess>,
        handler: Handler,
        request: Request,
    ) -> Response<Body> {
        let (head, body) = request.into_parts();
        let mut identity = RequestIdentity::of(&head.headers);
        identity.ensure_id(&http.ids);
        let (headers, rest) = (head.headers.clone(), SharedBody::new(body));
        let mut response = match http.guard.authorize(access, &headers) {
            Ok(client) => {
                let call = Self { http: Arc::clone(&http), client, head, body: rest.clone() };
                handler(call).await.unwrap_or_else(|error| render::refusal(&error).map(Body::new))
            }
            Err(error) => {
                http.respond(ClientCall::Other, async { Err(error) }).await.map(Body::new)
            }
        };
        if !response.status().is_success() {
            body::linger(&headers, rest, None, http.options.body_read_timeout());
        }
        tracing::debug!(
            http_status = response.status().as_u16(),
            request_id = identity.id(),
            trace_id = identity.trace_id().as_deref(),
            "request answered"
        );
        identity.add_id_header(response.headers_mut());
        response
    }

    /// Reads the body, which must be JSON.
    pub(super) async fn json(&self) -> Result<HeldBody<'_>, ApiError> {
        self.http.read(false, &self.head.headers, self.body.clone(), &mut Duration::default()).await
    }

    /// Reads the body, of any media type.
    pub(super) async fn bytes(&self) -> Result<HeldBody<'_>, ApiError> {
        self.http.read(true, &self.head.headers, self.body.clone(), &mut Duration::default()).await
    }
}
