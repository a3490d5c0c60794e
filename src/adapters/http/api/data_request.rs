//! Parses the calls on data, and carries them out.

use axum::http::Response;
use axum::http::request::Parts;

use crate::adapters::clients::errors::ApiError;
use crate::adapters::clients::metrics::ClientCall;
use crate::adapters::http::json::fields::{Action, DataRequest};
use crate::adapters::http::json::render::ResponseBody;
use crate::adapters::http::json::{fields, render};
use crate::domain::TraceContext;
use crate::ports::{Answer, ClientApi, Consistency, OpKind, RequestOptions, Verdict};

use super::raw_values;

/// The answer to a write does not repeat a longer value. Only requests with the limits of Redis have one.
const MAX_REPEATED_BYTES: usize = 16 << 20;

/// A call on data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DataCall {
    pub(crate) kind: OpKind,
    /// Whether the value is sent as it is, and not in JSON.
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

    /// Carries the request out. `is_raw` says in what form the client gets a value.
    pub(crate) async fn carry_out(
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
            // A client that sends a value as it is does not want it back in JSON.
            answer.value.take_if(|value| is_raw || value.as_bytes().len() > MAX_REPEATED_BYTES);
        }
        let response = match (call, self.options.consistency, answer.verdict) {
            (ClientCall::Get, ..) if is_raw => raw_values::answer(&answer)?,
            (ClientCall::Expire, ..) => render::expiry(key, &answer),
            (_, Consistency::Confirmed, Verdict::Partial) => {
                render::answer(key, &answer, &render::unconfirmed(&answer), is_plain)
            }
            _ => render::answer(key, &answer, &render::message(call, key, &answer), is_plain),
        };
        Ok((answer, response))
    }
}
