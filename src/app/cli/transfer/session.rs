//! `Session`: sends requests to one of several nodes, and goes on with the next node if one fails.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Request, Response, StatusCode};
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::{Instant, sleep, timeout};

use crate::adapters::config::ConfigInputs;
use crate::adapters::http::request::limits::REDIS_LIMITS;
use crate::adapters::http::{Answered, HttpClient, Remote};
use crate::app::cli::ask::parse_response;
use crate::app::cli::remote::{ADDR_HELP, Login, address};
use crate::app::daemon::errors::RunError;

/// How long a node may take to accept a connection, and to answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the nodes are tried, one after the other, if none of them can answer.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

/// The pause after each node has been tried once.
pub(super) const PAUSE: Duration = Duration::from_millis(200);

pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

const MAX_ANSWER_BYTES: usize = 16 << 20;

/// The nodes that take part.
#[derive(Debug, Args)]
pub(super) struct Nodes {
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

pub(super) struct Session {
    nodes: Vec<Remote>,
    /// The number of the node in use.
    current: usize,
    open: Option<HttpClient>,
    has_answered: bool,
}

impl Session {
    pub(super) fn new(nodes: &Nodes, inputs: &ConfigInputs) -> Result<Self, RunError> {
        Ok(Self {
            nodes: nodes.login.remotes(&nodes.addr, "addr", inputs)?,
            current: 0,
            open: None,
            has_answered: false,
        })
    }

    /// Posts a request until a node accepts it. Nodes that are down or busy are passed over. `None` if a request that must not be
    /// repeated got no response.
    pub(super) async fn post(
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
            self.has_answered |= sent.is_ok();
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
            let is_hopeless = !self.has_answered && self.current - first >= self.nodes.len();
            if is_hopeless || began.elapsed() > PATIENCE {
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

    /// The same for a response in JSON. Also `None` if that breaks off.
    pub(super) async fn ask<T: DeserializeOwned>(
        &mut self,
        path: &str,
        body: &Bytes,
        may_repeat: bool,
    ) -> Result<Option<T>, RunError> {
        let Some(response) = self.post(path, body, may_repeat).await? else { return Ok(None) };
        read(response).await
    }

    /// Uses the next node from now on.
    pub(super) fn pass_on(&mut self) {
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
        .header(REDIS_LIMITS.0, REDIS_LIMITS.1)
        .body(Full::new(body));
    timeout(ANSWER_TIMEOUT, client.send(request.map_err(io::Error::other)?)).await?
}

async fn read<T: DeserializeOwned>(response: Response<Incoming>) -> Result<Option<T>, RunError> {
    let (status, body) = (response.status(), Limited::new(response.into_body(), MAX_ANSWER_BYTES));
    let Ok(Ok(body)) = timeout(ANSWER_TIMEOUT, body.collect()).await else { return Ok(None) };
    parse_response(&Answered { status, body: body.to_bytes() }).map(Some)
}
