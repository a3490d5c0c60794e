//! `Services`: the node, options and metrics that the connections of one server use.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use lally_clients::access::AccessControl;
use lally_clients::admission::RequestSlots;
use lally_clients::options::LiveOptions;
use lally_clients::stats::metrics::Metrics;
use lally_ports::{
    BatchResponse, ClientApi, ClientError, CommandBatch, RequestOptions, Transaction,
};
use tokio::time::{Instant, sleep};

use crate::protocol::reply::CommandError;

use super::client_stream::UNCOUNTED_BYTES;
use super::shared::Shared;

pub(crate) const NO_PENDING_BYTES: CommandError = CommandError::new(
    "BUSY commands, subscriptions and watched keys of clients use up max_pending_bytes; try again later",
);

/// For this long after startup, commands wait for the node to be ready. Most clients time out after 3 s or more.
const START_WAIT: Duration = Duration::from_millis(2_500);

/// The dependencies that all connections of a server share.
pub(crate) struct Services {
    pub(crate) api: Arc<dyn ClientApi>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) options: LiveOptions,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) access: AccessControl,
    pub(crate) port: u16,
    /// The path of the Unix socket. Empty if there is none.
    pub(crate) socket: String,
    pub(crate) since: Instant,
}

impl Services {
    /// Counts a request towards `max_in_flight`, until the result is dropped.
    pub(crate) fn take_slot(&self) -> Result<impl Sized, CommandError> {
        let slots = RequestSlots::new(&self.metrics.in_flight, self.options.max_in_flight());
        slots.take().map_err(|error| CommandError::from(format!("BUSY {}", error.message)))
    }

    /// Runs a command batch. Just after startup, waits until the node is ready, because many clients fail on
    /// `LOADING` although they would retry a connection.
    pub(crate) async fn run(
        &self,
        batch: Arc<dyn CommandBatch>,
        is_local: bool,
    ) -> Result<BatchResponse, ClientError> {
        let options = RequestOptions { is_local, ..RequestOptions::default() };
        loop {
            match self.api.run(Arc::clone(&batch), options).await {
                Err(ClientError::NotReady(_)) if self.since.elapsed() < START_WAIT => {
                    Box::pin(sleep(START_WAIT / 200)).await;
                }
                result => return result,
            }
        }
    }

    /// Runs a function on the data of this node. `None` if the node is not ready.
    pub(crate) async fn run_here(
        &self,
        run: impl Fn(&mut dyn Transaction) -> Vec<u8> + Send + Sync + 'static,
    ) -> Option<Bytes> {
        let options = RequestOptions { is_local: true, ..RequestOptions::default() };
        Some(self.api.run(Arc::new(Local(run)), options).await.ok()?.reply)
    }

    /// Fails if a client whose state takes `state_bytes` cannot add `bytes` within `max_pending_bytes`.
    pub(crate) fn check_room(&self, state_bytes: usize, bytes: usize) -> Result<(), CommandError> {
        let used = self.metrics.pending_bytes.load(Ordering::Relaxed);
        let fits = used + bytes <= self.options.max_pending_bytes();
        if fits || state_bytes + bytes <= UNCOUNTED_BYTES {
            return Ok(());
        }
        Err(NO_PENDING_BYTES)
    }
}

/// A read-only function that runs as a `CommandBatch` on this node only.
struct Local<F>(F);

impl<F: Fn(&mut dyn Transaction) -> Vec<u8> + Send + Sync + 'static> CommandBatch for Local<F> {
    fn run(&self, data: &mut dyn Transaction) -> Vec<u8> {
        self.0(data)
    }

    fn writes(&self) -> bool {
        false
    }

    fn encode(&self) -> Bytes {
        Bytes::new()
    }
}
