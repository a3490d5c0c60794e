//! `Session`: sends many requests to one of several nodes, and goes on with the next node if one fails.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use crate::adapters::http::request::limits::REDIS_LIMITS;
use crate::adapters::http::{Answered, HttpClient, Remote};
use crate::app::daemon::errors::RunError;

use super::ask::parse_response;

/// How long a node may take to accept a connection, and to answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the nodes are tried, one after the other, if none of them can answer.
const PATIENCE: Duration = Duration::from_secs(60);

/// The pause after each node has been tried once.
const PAUSE: Duration = Duration::from_millis(200);

/// A response to a batch of operations has at most 8 MiB and one more value of 64 MiB, with every character escaped.
const MAX_ANSWER_BYTES: usize = 1 << 30;

pub(crate) struct Session {
    nodes: Vec<Remote>,
    /// The number of the node in use.
    current: usize,
    open: Option<HttpClient>,
    has_answered: bool,
}

impl Session {
    pub(crate) fn new(nodes: Vec<Remote>, first: usize) -> Self {
        Self { nodes, current: first, open: None, has_answered: false }
    }

    /// Posts a request that may be carried out twice, until a node answers it. Nodes that are down, or too busy, are
    /// passed over.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &mut self,
        path: &str,
        body: &Bytes,
    ) -> Result<T, RunError> {
        let (began, first) = (Instant::now(), self.current);
        loop {
            let failed = match self.try_ask(path, body.clone()).await {
                Ok(answered) if answered.status == StatusCode::SERVICE_UNAVAILABLE => {
                    self.has_answered = true;
                    parse_response::<T>(&answered).err().map(|error| error.to_string())
                }
                Ok(answered) => {
                    self.has_answered = true;
                    return parse_response(&answered);
                }
                Err(error) => Some(error.to_string()),
            };
            let addr = self.node().map_or("", Remote::addr).to_owned();
            self.pass_on();
            let is_hopeless = !self.has_answered && self.current - first >= self.nodes.len();
            if is_hopeless || began.elapsed() > PATIENCE {
                let reason = failed.unwrap_or_default();
                return Err(RunError::Unreachable(format!("no node can answer; {addr}: {reason}")));
            }
            if self.current.is_multiple_of(self.nodes.len()) {
                sleep(PAUSE).await;
            }
        }
    }

    /// The node in use.
    pub(crate) fn node(&self) -> Option<&Remote> {
        self.nodes.get(self.current % self.nodes.len().max(1))
    }

    /// Uses the next node from now on.
    pub(crate) fn pass_on(&mut self) {
        self.open = None;
        self.current += 1;
    }

    async fn try_ask(&mut self, path: &str, body: Bytes) -> io::Result<Answered> {
        let late = || io::Error::new(io::ErrorKind::TimedOut, "timed out");
        let node = self.node().ok_or_else(late)?.clone();
        let mut client = match self.open.take().filter(|client| !client.is_closed()) {
            Some(client) => client,
            None => {
                timeout(CONNECT_TIMEOUT, HttpClient::connect(&node)).await.map_err(|_| late())??
            }
        };
        let request = Request::builder()
            .method(Method::POST)
            .uri(path)
            .header(HOST, node.addr())
            .header(CONTENT_TYPE, "application/json")
            .header(REDIS_LIMITS.0, REDIS_LIMITS.1)
            .body(Full::new(body))
            .map_err(io::Error::other)?;
        let answering = async {
            let response = client.send(request).await?;
            let status = response.status();
            let body = Limited::new(response.into_body(), MAX_ANSWER_BYTES).collect().await;
            Ok::<_, io::Error>(Answered {
                status,
                body: body.map_err(io::Error::other)?.to_bytes(),
            })
        };
        let answered = timeout(ANSWER_TIMEOUT, answering).await.map_err(|_| late())??;
        self.open = Some(client);
        Ok(answered)
    }
}
