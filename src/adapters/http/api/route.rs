//! `Route`: one endpoint in the route table.

use std::sync::Arc;

use axum::http::Method;
use axum::response::IntoResponse;
use futures_util::TryFutureExt;
use lally_clients::errors::{ApiError, Code};
use schemars::{JsonSchema, Schema, SchemaGenerator};

use crate::json::render::JSON;
use crate::request::guard::RequiredAccess;

use super::call::{Call, Handler};
use super::data_request::DataCall;

/// Returns the schema of a type. Schemas are only built for the description.
pub(super) type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

/// The media type and the schema of a body.
#[derive(Clone, Copy)]
pub(super) struct Content {
    pub(super) media_type: &'static str,
    pub(super) schema: SchemaOf,
}

/// The body that a route takes.
#[derive(Clone, Copy)]
pub(super) struct RequestBody {
    pub(super) content: Content,
    pub(super) is_required: bool,
}

/// Any JSON object.
pub(super) const OBJECT: Content = json::<serde_json::Map<String, serde_json::Value>>();

pub(super) struct Route {
    pub(super) method: Method,
    pub(super) path: &'static str,
    pub(super) access: RequiredAccess,
    pub(super) target: Target,
    /// The `operationId` in the `OpenAPI` description.
    pub(super) id: &'static str,
    pub(super) summary: &'static str,
    /// The name and the schema of each parameter in the query.
    pub(super) query: Vec<(&'static str, SchemaOf)>,
    /// The request body, and whether it is required.
    pub(super) request: Option<RequestBody>,
    pub(super) response: Content,
    /// The error codes specific to this route, in addition to those of access control and of reading a body.
    pub(super) errors: &'static [Code],
}

/// The code that handles a route.
pub(super) enum Target {
    Data(DataCall),
    Handler(Handler),
}

impl<H, F> From<H> for Target
where
    H: Fn(Call) -> F + Send + Sync + 'static,
    F: TryFutureExt<Ok: IntoResponse, Error = ApiError> + Send + 'static,
{
    fn from(handler: H) -> Self {
        Self::Handler(Arc::new(move |call| {
            Box::pin(handler(call).map_ok(IntoResponse::into_response))
        }))
    }
}

impl Route {
    pub(super) fn new(
        method: Method,
        path: &'static str,
        access: RequiredAccess,
        target: impl Into<Target>,
    ) -> Self {
        let (id, summary, query, request, errors) = ("", "", Vec::new(), None, &[]);
        let target = target.into();
        Self { method, path, access, target, id, summary, query, request, response: OBJECT, errors }
    }

    pub(super) fn named(self, id: &'static str, summary: &'static str) -> Self {
        Self { id, summary, ..self }
    }

    pub(super) fn query(mut self, name: &'static str, schema: SchemaOf) -> Self {
        self.query.push((name, schema));
        self
    }

    pub(super) fn takes(self, body: Content) -> Self {
        Self { request: Some(RequestBody { content: body, is_required: true }), ..self }
    }

    pub(super) fn may_take(self, body: Content) -> Self {
        Self { request: Some(RequestBody { content: body, is_required: false }), ..self }
    }

    pub(super) fn returns(self, response: Content, errors: &'static [Code]) -> Self {
        Self { response, errors, ..self }
    }
}

/// A body with this type as JSON.
pub(super) const fn json<T: JsonSchema>() -> Content {
    Content { media_type: JSON, schema: SchemaGenerator::subschema_for::<T> }
}
