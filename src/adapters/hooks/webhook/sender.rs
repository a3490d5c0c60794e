//! `Sender`: delivers changes. Each is sent until the receiver accepts it, refuses it, or too much time has passed.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::{Request, Response, header};
use lally_clients::http_client::HttpClient;
use lally_ports::Clock;
use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::backlog::{Backlog, QueueSize, Taken, Ticket};
use super::event::Event;
use super::retry::{DeliveryResult, judge, wait_after};
use super::signature;
use super::signature::Secret;
use super::target::Target;

/// How much of a response is read, and for how long, so that the connection can be reused.
const MAX_RESPONSE_BYTES: usize = 64 << 10;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay before a change is read again if there were too many open files.
const READ_RETRY_DELAY: Duration = Duration::from_secs(1);

const DELIVERY: &str = "lally-delivery";
const AGENT: &str = concat!("lally/", env!("CARGO_PKG_VERSION"));

pub(super) struct Delivery {
    pub(super) name: String,
    pub(super) target: Target,
    pub(super) secret: Secret,
    pub(super) clock: Arc<dyn Clock>,
    /// The timeout of one attempt.
    pub(super) timeout: Duration,
    pub(super) parallel: usize,
    pub(super) give_up_after: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) delivered: AtomicU64,
    pub(super) failures: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) given_up: AtomicU64,
    pub(super) dropped: AtomicU64,
}

/// Adds one and returns the new count.
pub(super) fn count(counter: &AtomicU64) -> u64 {
    counter.fetch_add(1, Ordering::Relaxed) + 1
}

/// The state that the hook and its sender share.
pub(super) struct Shared {
    backlog: Mutex<Backlog>,
    /// Notified when the queue is empty.
    idle: Condvar,
    /// Notified when there is something to deliver.
    pub(super) wake: Notify,
    pub(super) stop: CancellationToken,
    pub(super) counts: Counts,
    /// The size of the queue after its last change. It can be read without waiting for a disk.
    pub(super) waits: Waits,
}

/// The size of the queue.
#[derive(Debug, Default)]
pub(super) struct Waits {
    pub(super) changes: AtomicU64,
    pub(super) bytes: AtomicU64,
    pub(super) damaged: AtomicU64,
}

impl Shared {
    pub(super) fn new(backlog: Backlog) -> Self {
        let shared = Self {
            backlog: Mutex::new(backlog),
            idle: Condvar::new(),
            wake: Notify::new(),
            stop: CancellationToken::new(),
            counts: Counts::default(),
            waits: Waits::default(),
        };
        shared.with_backlog(|_| ());
        shared
    }

    /// Accesses the backlog. This may wait for a disk.
    pub(super) fn with_backlog<T>(&self, work: impl FnOnce(&mut Backlog) -> T) -> T {
        let mut backlog = self.backlog.lock();
        let done = work(&mut backlog);
        let QueueSize { changes, bytes } = backlog.size();
        self.waits.changes.store(changes, Ordering::Relaxed);
        self.waits.bytes.store(bytes, Ordering::Relaxed);
        self.waits.damaged.store(backlog.damaged(), Ordering::Relaxed);
        if changes == 0 {
            self.idle.notify_all();
        }
        done
    }

    /// Waits until the queue is empty, up to this limit. Returns how many changes are left.
    pub(super) fn wait_idle(&self, within: Duration) -> u64 {
        let busy = |backlog: &mut Backlog| backlog.size().changes > 0;
        let mut backlog = self.backlog.lock();
        self.idle.wait_while_for(&mut backlog, busy, within);
        backlog.size().changes
    }
}

pub(super) struct Sender {
    delivery: Delivery,
    shared: Arc<Shared>,
    /// Idle connections.
    free: Mutex<Vec<HttpClient>>,
    /// Whether the last attempt failed.
    is_failing: AtomicBool,
}

impl Sender {
    pub(super) fn new(delivery: Delivery, shared: Arc<Shared>) -> Self {
        Self { delivery, shared, free: Mutex::default(), is_failing: AtomicBool::new(false) }
    }

    /// Runs until it is stopped. Requests in progress are then aborted.
    pub(super) async fn run(&self) {
        self.shared.stop.run_until_cancelled(self.deliver_all()).await;
    }

    async fn deliver_all(&self) {
        let mut in_flight = FuturesUnordered::new();
        loop {
            while in_flight.len() < self.delivery.parallel {
                let Some(taken) = self.shared.with_backlog(Backlog::take) else { break };
                in_flight.push(self.deliver(taken));
            }
            tokio::select! {
                Some(ticket) = in_flight.next(), if !in_flight.is_empty() => {
                    self.shared.with_backlog(|backlog| backlog.done(ticket));
                }
                () = self.shared.wake.notified() => {}
                () = sleep(READ_RETRY_DELAY) => {}
            }
        }
    }

    /// Sends a change until it is delivered or rejected, or its retry time has run out.
    async fn deliver(&self, taken: Taken) -> Ticket {
        let Taken { ticket, event, since } = taken;
        let (counts, webhook) = (&self.shared.counts, self.delivery.name.as_str());
        let id = event.id();
        let mut failures = 0;
        loop {
            match self.attempt(&event, &id).await {
                Ok(()) => {
                    count(&counts.delivered);
                    break;
                }
                Err(DeliveryError::Refused(status)) => {
                    let refused = count(&counts.refused);
                    if refused.is_power_of_two() {
                        tracing::warn!(
                            webhook,
                            id,
                            status,
                            refused,
                            "webhook receiver refused a change"
                        );
                    }
                    break;
                }
                Err(DeliveryError::Again(error)) => {
                    failures += 1;
                    count(&counts.failures);
                    self.note_failure(&error);
                    if since.elapsed() >= self.delivery.give_up_after {
                        let given_up = count(&counts.given_up);
                        if given_up.is_power_of_two() {
                            tracing::warn!(
                                webhook,
                                id,
                                given_up,
                                "webhook change given up after retries"
                            );
                        }
                        break;
                    }
                    sleep(wait_after(failures, rand::random())).await;
                }
            }
        }
        ticket
    }

    /// Makes one attempt, with its timeout.
    async fn attempt(&self, event: &Event, id: &str) -> Result<(), DeliveryError> {
        let within = self.delivery.timeout;
        let sent = timeout(within, self.send(event, id)).await;
        let late =
            || io::Error::new(io::ErrorKind::TimedOut, format!("no response within {within:?}"));
        let (connection, response) = sent
            .unwrap_or_else(|_| Err(late()))
            .map_err(|error| DeliveryError::Again(error.to_string()))?;
        let status = response.status().as_u16();
        self.keep(connection, response).await;
        let verdict = judge(status);
        if verdict != DeliveryResult::Again {
            self.note_response();
        }
        match verdict {
            DeliveryResult::Delivered => Ok(()),
            DeliveryResult::Refused => Err(DeliveryError::Refused(status)),
            DeliveryResult::Again => Err(DeliveryError::Again(format!("status {status}"))),
        }
    }

    async fn send(&self, event: &Event, id: &str) -> io::Result<(HttpClient, Response<Incoming>)> {
        let Delivery { target, secret, clock, .. } = &self.delivery;
        let free = self.free.lock().pop().filter(|connection| !connection.is_closed());
        let mut connection = match free {
            Some(connection) => connection,
            None => HttpClient::connect(&target.remote).await?,
        };
        let now = clock.now().as_nanos() / 1_000_000_000;
        let request = Request::post(&target.path)
            .header(header::HOST, &target.authority)
            .header(header::USER_AGENT, AGENT)
            .header(header::CONTENT_TYPE, "application/json")
            .header(DELIVERY, id)
            .header(signature::HEADER, secret.sign(now, &event.body))
            .body(Full::new(event.body.clone()));
        let response = connection.send(request.map_err(io::Error::other)?).await?;
        Ok((connection, response))
    }

    /// Reads the rest of the response and ignores it, so that the connection can be reused.
    async fn keep(&self, connection: HttpClient, response: Response<Incoming>) {
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect();
        if let Ok(Ok(_)) = timeout(RESPONSE_TIMEOUT, body).await {
            self.free.lock().push(connection);
        }
    }

    /// Logs the first of several failures in a row.
    fn note_failure(&self, error: &str) {
        if !self.is_failing.swap(true, Ordering::Relaxed) {
            let webhook = self.delivery.name.as_str();
            tracing::warn!(webhook, error, "webhook delivery failed, retrying");
        }
    }

    fn note_response(&self) {
        if self.is_failing.swap(false, Ordering::Relaxed) {
            tracing::info!(webhook = self.delivery.name.as_str(), "webhook delivery recovered");
        }
    }
}

/// Why an attempt failed.
enum DeliveryError {
    /// The receiver rejected the change permanently, with this status. It is not retried.
    Refused(u16),
    /// A temporary failure. The change is retried.
    Again(String),
}
