//! Parses and executes requests that read or write one key.

use axum::http::Response;
use axum::http::request::Parts;
use lally_clients::errors::ApiError;
use lally_clients::stats::metrics::ClientCall;
use lally_domain::TraceContext;
use lally_ports::{Answer, ClientApi, Consistency, OpKind, RequestOptions, Verdict};

use crate::json::fields::{Action, DataRequest};
use crate::json::render::ResponseBody;
use crate::json::{fields, render};

use super::raw_values;

/// The response to a write does not echo values longer than this. Only requests with Redis limits can have them.
const MAX_REPEATED_BYTES: usize = 16 << 20;

/// The kind of a request that reads or writes one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DataCall {
    pub(crate) kind: OpKind,
    /// Whether the value is sent as raw bytes instead of in JSON.
    pub(crate) is_raw: bool,
}

impl DataRequest {
    /// Parses a request.
    pub(crate) fn parse(call: DataCall, head: &Parts, body: &[u8]) -> Result<Self, ApiError> {
        match call.kind {
            OpKind::Get if call.is_raw => raw_values::parse_get(&head.uri),
            OpKind::Add if call.is_raw => raw_values::parse_put(&head.uri, &head.headers, body),
            OpKind::Get => fields::parse_get(body),
            OpKind::Add => fields::parse_write(body),
            OpKind::Remove => fields::parse_remove(body),
            OpKind::Expire => fields::parse_expire(body),
            OpKind::Increment => fields::parse_increment(body),
        }
    }

    /// Executes the request. `is_raw` selects whether the client gets the value as raw bytes or in JSON.
    pub(crate) async fn execute(
        self,
        api: &dyn ClientApi,
        is_raw: bool,
        trace: Option<TraceContext>,
    ) -> Result<(Answer, Response<ResponseBody>), ApiError> {
        let (key, options) = (self.key.clone(), RequestOptions { trace, ..self.options });
        let is_plain = matches!(self.action, Action::Add { is_plain: true, .. });
        let (call, answer) = match self.action {
            Action::Get => (ClientCall::Get, api.get(key, options)),
            Action::Add { value, .. } => (ClientCall::Add, api.add(key, value, options)),
            Action::Remove => (ClientCall::Remove, api.remove(key, options)),
            Action::Increment(by) => (ClientCall::Increment, api.increment(key, by, options)),
            Action::Expire(ttl, when) => (ClientCall::Expire, api.expire(key, ttl, when, options)),
        };
        let (key, mut answer) = (&self.key, answer.await?);
        if call == ClientCall::Add {
            // A client that sends a raw value does not want it back in JSON.
            answer.value.take_if(|value| is_raw || value.as_bytes().len() > MAX_REPEATED_BYTES);
        }
        let response = match (call, self.options.consistency, answer.verdict) {
            (ClientCall::Get, ..) if is_raw => raw_values::respond(&answer)?,
            (ClientCall::Expire, ..) => render::expiry(key, &answer),
            (_, Consistency::Confirmed, Verdict::Partial) => {
                render::respond(key, &answer, &render::unconfirmed(&answer), is_plain)
            }
            _ => render::respond(key, &answer, &render::message(call, key, &answer), is_plain),
        };
        Ok((answer, response))
    }
}
