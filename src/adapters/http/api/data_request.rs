//! Parses the calls on data, and carries them out.

use axum::http::Response;
use axum::http::request::Parts;

use crate::adapters::clients::errors::ApiError;
use crate::adapters::clients::metrics::ClientCall;
use crate::adapters::http::json::fields::{DataRequest, Expire, Write};
use crate::adapters::http::json::render::ResponseBody;
use crate::adapters::http::json::{fields, member_fields, render};
use crate::adapters::http::request::limits::SizeLimits;
use crate::domain::{Key, TraceContext};
use crate::ports::{Answer, ClientApi, Consistency, OpKind, RequestOptions};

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
        let (key, options) = match (call.kind, call.is_raw) {
            (OpKind::Add, true) => {
                return raw_values::parse_put(&head.uri, &head.headers, body).map(Self::Add);
            }
            (OpKind::Add, false) => return fields::parse_write(body).map(Self::Add),
            (OpKind::Expire, _) => return fields::parse_expire(body).map(Self::Expire),
            (OpKind::Increment, _) => return member_fields::parse_increment(body),
            (OpKind::Remove, _) => {
                let (key, options) = fields::parse_key(body)?;
                return Ok(Self::Remove(key, options));
            }
            (OpKind::Get, true) => raw_values::parse_get(&head.uri)?,
            (OpKind::Get, false) => fields::parse_get(body)?,
        };
        Ok(Self::Get(key, options))
    }

    /// The request, if these limits allow it.
    pub(crate) fn within(mut self, limits: SizeLimits) -> Result<Self, ApiError> {
        limits.check(self.key())?;
        if let Self::Add(write) = &mut self {
            write.options.has_redis_limits = limits == SizeLimits::Redis;
        }
        Ok(self)
    }

    pub(crate) const fn key(&self) -> &Key {
        match self {
            Self::Get(key, _) | Self::Remove(key, _) | Self::Increment(key, ..) => key,
            Self::Add(write) => &write.key,
            Self::Expire(expire) => &expire.key,
        }
    }

    /// Carries the request out. `is_raw` says in what form the client gets a value.
    pub(crate) async fn carry_out(
        self,
        api: &dyn ClientApi,
        is_raw: bool,
        trace: Option<TraceContext>,
    ) -> Result<(Answer, Response<ResponseBody>), ApiError> {
        Ok(match self {
            Self::Get(key, options) => {
                let answer = api.get(key.clone(), RequestOptions { trace, ..options }).await?;
                let response = match options.consistency {
                    _ if is_raw => raw_values::answer(&answer)?,
                    Consistency::Default => render::answer(ClientCall::Get, &key, &answer),
                    Consistency::Confirmed => render::confirmed(&key, &answer),
                };
                (answer, response)
            }
            Self::Add(Write { key, value, options, is_plain }) => {
                let options = RequestOptions { trace, ..options };
                let mut answer = api.add(key.clone(), value, options).await?;
                // Whoever sends a value as it is does not want it back in JSON.
                answer.value = answer
                    .value
                    .filter(|value| !is_raw && value.as_bytes().len() <= MAX_REPEATED_BYTES);
                let response = render::written(&key, &answer, is_plain);
                (answer, response)
            }
            Self::Remove(key, options) => {
                let options = RequestOptions { trace, ..options };
                let answer = api.remove(key.clone(), options).await?;
                let response = render::answer(ClientCall::Remove, &key, &answer);
                (answer, response)
            }
            Self::Increment(key, by, options) => {
                let options = RequestOptions { trace, ..options };
                let answer = api.increment(key.clone(), by, options).await?;
                let response = render::answer(ClientCall::Increment, &key, &answer);
                (answer, response)
            }
            Self::Expire(Expire { key, ttl, condition, options }) => {
                let options = RequestOptions { trace, ..options };
                let answer = api.expire(key.clone(), ttl, condition, options).await?;
                let response = render::expiry(&key, &answer);
                (answer, response)
            }
        })
    }
}
