//! `Session`: sends requests to one of several nodes, and fails over to the next node.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Request, Response, StatusCode};
use lally_config::ConfigInputs;
use lally_daemon::RunError;
use lally_http::request::limits::{LIMITS_HEADER, REDIS_LIMITS};
use lally_http::{HttpClient, NodeResponse, Remote};
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::{Instant, sleep, timeout};

use crate::remote::{ADDR_HELP, Login, address};
use crate::requests::parse_response;

/// How long a node may take to accept a connection, and to respond.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a request is retried, on one node after another, if none can respond.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The pause after each node has been tried once.
pub(crate) const PAUSE: Duration = Duration::from_millis(200);

pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// The nodes to connect to, and how to authenticate.
#[derive(Debug, Args)]
pub(crate) struct Nodes {
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_parser = address,
        value_delimiter = ',',
        help = format!("{ADDR_HELP}. Several, separated by commas: the others take over if one fails")
    )]
    addr: Vec<String>,
    #[command(flatten)]
    login: Login,
}

pub(crate) struct Session {
    nodes: Vec<Remote>,
    /// The index of the node in use, modulo the number of nodes.
    current: usize,
    open: Option<HttpClient>,
    has_responded: bool,
}

impl Session {
    pub(crate) fn new(nodes: &Nodes, inputs: &ConfigInputs) -> Result<Self, RunError> {
        Ok(Self {
            nodes: nodes.login.remotes(&nodes.addr, "addr", inputs)?,
            current: 0,
            open: None,
            has_responded: false,
        })
    }

    /// Posts a request until a node accepts it. Skips nodes that are down or busy. Returns `None` if a request that
    /// must not be repeated got no response.
    pub(crate) async fn post(
        &mut self,
        path: &str,
        body: &Bytes,
        may_repeat: bool,
    ) -> Result<Option<Response<Incoming>>, RunError> {
        let (began, first) = (Instant::now(), self.current);
        loop {
            let Some(node) = self.nodes.get(self.current % self.nodes.len().max(1)).cloned() else {
                return Ok(None);
            };
            let sent = match self.connect(&node).await {
                Ok(client) => send(client, &node, path, body.clone())
                    .await
                    .map_err(|error| (error, may_repeat)),
                Err(error) => Err((error, true)),
            };
            self.has_responded |= sent.is_ok();
            let (reason, may_repeat) = match sent {
                Ok(response) if response.status().is_success() => return Ok(Some(response)),
                Ok(response) => match (response.status(), read::<IgnoredAny>(response).await) {
                    (StatusCode::SERVICE_UNAVAILABLE, Err(refusal)) => (refusal.to_string(), true),
                    // A proxy does not know what the node has done.
                    (status @ (StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT), _)
                    | (status, Ok(_)) => (status.to_string(), may_repeat),
                    (_, Err(refusal)) => return Err(refusal),
                },
                Err((error, may_repeat)) => (error.to_string(), may_repeat),
            };
            self.pass_on();
            if !may_repeat {
                return Ok(None);
            }
            let is_hopeless = !self.has_responded && self.current - first >= self.nodes.len();
            if is_hopeless || began.elapsed() > TIMEOUT {
                return Err(RunError::Unreachable(format!(
                    "no node can answer; {}: {reason}",
                    node.addr()
                )));
            }
            if self.current.is_multiple_of(self.nodes.len()) {
                sleep(PAUSE).await;
            }
        }
    }

    /// Posts a request like `post`, and parses the JSON response. Also returns `None` if the response is truncated.
    pub(crate) async fn request<T: DeserializeOwned>(
        &mut self,
        path: &str,
        body: &Bytes,
        may_repeat: bool,
    ) -> Result<Option<T>, RunError> {
        let Some(response) = self.post(path, body, may_repeat).await? else { return Ok(None) };
        read(response).await
    }

    /// Uses the next node from now on.
    pub(crate) fn pass_on(&mut self) {
        self.open = None;
        self.current += 1;
    }

    async fn connect(&mut self, node: &Remote) -> io::Result<&mut HttpClient> {
        let client = match self.open.take().filter(|client| !client.is_closed()) {
            Some(client) => client,
            None => timeout(CONNECT_TIMEOUT, HttpClient::connect(node)).await??,
        };
        Ok(self.open.insert(client))
    }
}

async fn send(
    client: &mut HttpClient,
    node: &Remote,
    path: &str,
    body: Bytes,
) -> io::Result<Response<Incoming>> {
    let request = Request::post(path)
        .header(HOST, node.addr())
        .header(
            CONTENT_TYPE,
            if path == "/import" { "application/octet-stream" } else { "application/json" },
        )
        .header(LIMITS_HEADER, REDIS_LIMITS)
        .body(Full::new(body));
    timeout(RESPONSE_TIMEOUT, client.send(request.map_err(io::Error::other)?)).await?
}

async fn read<T: DeserializeOwned>(response: Response<Incoming>) -> Result<Option<T>, RunError> {
    let (status, body) =
        (response.status(), Limited::new(response.into_body(), MAX_RESPONSE_BYTES));
    let Ok(Ok(body)) = timeout(RESPONSE_TIMEOUT, body.collect()).await else { return Ok(None) };
    parse_response(&NodeResponse { status, body: body.to_bytes() }).map(Some)
}
