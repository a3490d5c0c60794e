//! `WebhookHook`: the hook that queues changes for a receiver.
//!
//! Only changes by clients of this node are queued. So if several nodes have the same webhook, each change is posted
//! by one of them, the coordinator of the write.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hyper::Uri;
use lally_domain::{KeyFilter, Timestamp};
use lally_ports::{Clock, DeliveryStats, Effect, Hook, OpKind, Operation, Origin};
use tokio_rustls::rustls::ClientConfig;

use super::backlog::{Backlog, Limits, MemoryBacklog};
use super::event::EventTemplate;
use super::outbox::{Outbox, OutboxError};
use super::sender::{Delivery, Sender, Shared, count};
use super::signature::Secret;
use super::target::Target;

/// The options of a webhook.
#[derive(Debug, Clone)]
pub struct WebhookOptions {
    /// The unique name of the webhook.
    pub name: String,
    /// The name of the cluster, which every event contains.
    pub cluster: String,
    /// The URL to post to.
    pub url: Uri,
    /// The secret that signs requests.
    pub secret: Secret,
    /// How to verify the receiver's certificate. Required for `https`.
    pub trust: Option<Arc<ClientConfig>>,
    /// The keys whose changes are sent.
    pub keys: KeyFilter,
    /// The kinds of operations that are sent.
    pub kinds: Vec<OpKind>,
    /// Whether values are sent.
    pub values: bool,
    /// The timeout of one attempt.
    pub timeout: Duration,
    /// The maximum number of requests in flight, at least one.
    pub parallel: usize,
    /// How long the delivery of a change is retried.
    pub give_up_after: Duration,
    /// The size limit of the queue, in bytes.
    pub max_queue_bytes: u64,
    /// The size limit of the queue, in changes.
    pub max_queue_changes: usize,
    /// The directory of the outbox. `None` means that changes wait in memory.
    pub outbox: Option<PathBuf>,
}

/// Delivers changes to a receiver. Its thread ends when the hook is stopped or dropped.
pub struct WebhookHook {
    name: String,
    source: EventTemplate,
    keys: KeyFilter,
    kinds: Vec<OpKind>,
    resumes_from: Option<Timestamp>,
    shared: Arc<Shared>,
}

impl WebhookHook {
    /// Opens the outbox, if there is one, and starts the delivery thread.
    ///
    /// # Errors
    /// [`OutboxError`], also if the thread cannot be started.
    pub fn start(options: WebhookOptions, clock: Arc<dyn Clock>) -> Result<Self, OutboxError> {
        let limits = Limits { bytes: options.max_queue_bytes, changes: options.max_queue_changes };
        let (backlog, resumes_from) = match &options.outbox {
            Some(dir) => {
                let outbox = Outbox::open(dir, limits, clock.now())?;
                let from = outbox.resumes_from();
                (Backlog::Disk(Box::new(outbox)), Some(from))
            }
            None => (Backlog::Memory(MemoryBacklog::new(limits)), None),
        };
        let shared = Arc::new(Shared::new(backlog));
        let delivery = Delivery {
            name: options.name.clone(),
            target: Target::new(&options.url, options.trust),
            secret: options.secret,
            clock,
            timeout: options.timeout,
            parallel: options.parallel,
            give_up_after: options.give_up_after,
        };
        start_thread(Sender::new(delivery, Arc::clone(&shared)))
            .map_err(|error| OutboxError { path: options.outbox.unwrap_or_default(), error })?;
        Ok(Self {
            name: options.name.clone(),
            source: EventTemplate {
                webhook: options.name,
                cluster: options.cluster,
                values: options.values,
            },
            keys: options.keys,
            kinds: options.kinds,
            resumes_from,
            shared,
        })
    }
}

/// Starts the delivery thread. It has its own runtime, so a slow receiver does not affect requests.
fn start_thread(sender: Sender) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let thread = std::thread::Builder::new().name("webhook".to_owned());
    let _detached = thread.spawn(move || {
        runtime.block_on(sender.run());
        // Does not wait for DNS lookups that hang.
        runtime.shutdown_background();
    })?;
    Ok(())
}

impl Hook for WebhookHook {
    fn name(&self) -> &'static str {
        "webhook"
    }

    fn watches(&self, kind: OpKind, origin: Origin) -> bool {
        self.kinds.contains(&kind) && matches!(origin, Origin::Client | Origin::Replay)
    }

    fn after(&self, operation: &Operation, _: Effect) {
        if !self.keys.includes(&operation.key.to_text()) {
            return;
        }
        let Some(event) = self.source.event(operation) else { return };
        let again = operation.origin == Origin::Replay;
        let kept = self.shared.with_backlog(|backlog| backlog.put(event, again));
        if let Err(reason) = kept {
            let dropped = count(&self.shared.counts.dropped);
            if dropped.is_power_of_two() {
                let webhook = self.name.as_str();
                tracing::warn!(webhook, %reason, dropped, "webhook change dropped");
            }
            return;
        }
        self.shared.wake.notify_one();
    }

    fn resumes_from(&self) -> Option<Timestamp> {
        self.resumes_from
    }

    fn stop(&self, within: Duration) {
        let left = self.shared.wait_idle(within);
        self.shared.stop.cancel();
        let webhook = self.name.as_str();
        if left > 0 && self.resumes_from.is_some() {
            tracing::info!(
                webhook,
                left,
                "undelivered webhook changes stay in the outbox until the next start"
            );
        } else if left > 0 {
            tracing::warn!(webhook, left, "undelivered webhook changes lost at shutdown");
        }
    }

    fn deliveries(&self) -> Option<DeliveryStats> {
        let (counts, waits) = (&self.shared.counts, &self.shared.waits);
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        Some(DeliveryStats {
            name: self.name.clone(),
            delivered: load(&counts.delivered),
            failures: load(&counts.failures),
            refused: load(&counts.refused),
            given_up: load(&counts.given_up),
            dropped: load(&counts.dropped),
            damaged: load(&waits.damaged),
            queued: load(&waits.changes),
            queued_bytes: load(&waits.bytes),
        })
    }
}

impl Drop for WebhookHook {
    fn drop(&mut self) {
        self.shared.stop.cancel();
    }
}
