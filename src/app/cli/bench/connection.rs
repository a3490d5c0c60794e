//! A connection to a node, which reconnects when it breaks.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Method, Request, StatusCode, header};
use lally_http::{HttpClient, Remote};
use lally_ports::OpKind;
use tokio::time::timeout;

use super::redis::RedisClient;

/// How long to wait for a response. It is longer than a node takes for any request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RequestOutcome {
    Success,
    /// Fewer nodes than required took part.
    Partial,
    /// The error code of the response, or a description of the connection failure.
    Error(String),
}

#[derive(Debug)]
pub(crate) struct BenchConnection {
    remote: Remote,
    speaks_redis: bool,
    open: Option<Open>,
}

#[derive(Debug)]
enum Open {
    Http(HttpClient),
    Redis(RedisClient),
}

impl Open {
    async fn connect(remote: &Remote, speaks_redis: bool) -> io::Result<Self> {
        Ok(if speaks_redis {
            Self::Redis(RedisClient::connect(remote).await?)
        } else {
            Self::Http(HttpClient::connect(remote).await?)
        })
    }
}

impl BenchConnection {
    /// Connects now. If that fails, the next request tries again.
    pub(crate) async fn to(remote: Remote, speaks_redis: bool) -> Self {
        let connecting = timeout(CONNECT_TIMEOUT, Open::connect(&remote, speaks_redis)).await;
        // The next request reports what is wrong.
        let open = connecting.ok().and_then(Result::ok);
        Self { remote, speaks_redis, open }
    }

    /// Whether the connection has failed, or was never established.
    pub(crate) const fn is_broken(&self) -> bool {
        self.open.is_none()
    }

    /// Sends a request and waits for its result. Not cancel safe: if the future is dropped, the connection
    /// must not be used again.
    pub(crate) async fn send(&mut self, call: OpKind, body: Bytes) -> RequestOutcome {
        let sent = timeout(RESPONSE_TIMEOUT, self.try_send(call, body)).await;
        let late = || Err(io::Error::new(io::ErrorKind::TimedOut, "no response within 15 s"));
        sent.unwrap_or_else(|_| late()).unwrap_or_else(|error| {
            self.open = None;
            RequestOutcome::Error(format!("{}: {error}", self.remote.addr()))
        })
    }

    async fn try_send(&mut self, call: OpKind, body: Bytes) -> io::Result<RequestOutcome> {
        let open = match self.open.take() {
            Some(Open::Http(open)) if open.is_closed() => None,
            open => open,
        };
        let open = match open {
            Some(open) => open,
            None => Open::connect(&self.remote, self.speaks_redis).await?,
        };
        let open = match self.open.insert(open) {
            Open::Http(open) => open,
            Open::Redis(open) => return open.send(&body).await,
        };
        let method = if call == OpKind::Remove { Method::DELETE } else { Method::POST };
        let request = Request::builder()
            .method(method)
            .uri(format!("/{}", call.as_str()))
            .header(header::HOST, self.remote.addr())
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(body));
        let response = open.send(request.map_err(io::Error::other)?).await?;
        let status = response.status();
        let body = response.into_body().collect().await.map_err(io::Error::other)?;
        Ok(reply(status, &body.to_bytes()))
    }
}

fn reply(status: StatusCode, body: &[u8]) -> RequestOutcome {
    if status == StatusCode::OK && body.starts_with(br#"{"status":"success""#) {
        return RequestOutcome::Success;
    }
    let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let field = |name| json.get(name).and_then(serde_json::Value::as_str);
    match (field("status"), field("code")) {
        (Some("success"), _) => RequestOutcome::Success,
        (Some("partial"), _) => RequestOutcome::Partial,
        (_, Some(code)) => RequestOutcome::Error(format!("{} {code}", status.as_u16())),
        _ => RequestOutcome::Error(format!("{}, not a response of a Lally node", status.as_u16())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcome_is_parsed_from_response_body() {
        for (status, body, expected) in [
            (200, r#"{"status":"success","key":"k"}"#, RequestOutcome::Success),
            (200, r#"{ "status" : "success" }"#, RequestOutcome::Success),
            (200, r#"{"status":"partial","key":"k"}"#, RequestOutcome::Partial),
            (
                503,
                r#"{"status":"error","code":"overloaded","message":"m"}"#,
                RequestOutcome::Error("503 overloaded".into()),
            ),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(reply(status, body.as_bytes()), expected);
        }
        let foreign = reply(StatusCode::OK, b"<html>");
        assert!(matches!(foreign, RequestOutcome::Error(said) if said.contains("Lally")));
    }
}
