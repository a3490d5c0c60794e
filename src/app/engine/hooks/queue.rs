//! `HookQueue`: the queue of one hook, and the thread that calls it.
//!
//! The queue has two limits, because values differ in size: the number of operations, and the bytes of their
//! keys and values. An operation that does not fit is dropped. The caller learns that, and never waits.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use lally_ports::{Effect, Hook, OpKind, Operation, Origin};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

/// The maximum number of operations that wait for one hook. More are dropped and counted.
pub(crate) const QUEUE_LENGTH: usize = 8_192;

/// The maximum total size of the keys and values queued for one hook, in bytes.
const QUEUE_BYTES: usize = 64 << 20;

/// How often a stopping node tries again if the queue is full.
const STOP_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The deadline of a hook is this much earlier than that of the node. So a hook that uses all of its time can still log
/// what it has left undone before the process ends.
const STOP_MARGIN: Duration = Duration::from_millis(250);

/// How often calls of hooks were dropped, and how often they panicked.
#[derive(Debug, Default)]
pub(crate) struct HookCounts {
    pub(crate) drops: AtomicU64,
    pub(crate) panics: AtomicU64,
}

/// The operations for which a hook is called afterwards. This is determined once.
#[derive(Debug, Clone, Copy)]
struct Interests(u64);

impl Interests {
    fn of(hook: &dyn Hook) -> Self {
        let pairs = OpKind::ALL.into_iter().flat_map(|kind| Origin::ALL.map(|from| (kind, from)));
        let watched = pairs.filter(|(kind, origin)| hook.watches(*kind, *origin));
        Self(watched.fold(0, |bits, (kind, origin)| bits | Self::bit(kind, origin)))
    }

    const fn bit(kind: OpKind, origin: Origin) -> u64 {
        // Room for eight origins.
        1 << (kind as u32 * 8 + origin as u32)
    }

    const fn include(self, kind: OpKind, origin: Origin) -> bool {
        self.0 & Self::bit(kind, origin) != 0
    }
}

enum HookCall {
    After(Operation, Effect),
    /// The last call: until when the hook may work, and a channel that signals when it is done.
    Stop(std::time::Instant, oneshot::Sender<()>),
}

pub(crate) struct HookQueue {
    name: &'static str,
    sender: SyncSender<HookCall>,
    interests: Interests,
    bytes: Arc<AtomicUsize>,
}

impl HookQueue {
    /// Starts the thread of a hook. It ends when the queue was dropped or stopped, and is empty. A hook
    /// that never returns only blocks its own thread. `None` if the hook watches nothing, or if its thread
    /// cannot be started.
    pub(crate) fn start(hook: Arc<dyn Hook>, counts: &Arc<HookCounts>) -> Option<Self> {
        let interests = Interests::of(hook.as_ref());
        if interests.0 == 0 {
            return None;
        }
        let (sender, receiver) = sync_channel(QUEUE_LENGTH);
        let (name, counts, bytes) = (hook.name(), Arc::clone(counts), Arc::default());
        let waiting = Arc::clone(&bytes);
        let thread = std::thread::Builder::new().name(format!("hook-{name}"));
        match thread.spawn(move || run(hook.as_ref(), &receiver, &counts, &waiting)) {
            Ok(_detached) => Some(Self { name, sender, interests, bytes }),
            Err(error) => {
                tracing::error!(hook = name, %error, "cannot start the thread of a hook");
                None
            }
        }
    }

    /// Whether the hook watches operations of this kind and origin.
    pub(crate) const fn wants(&self, kind: OpKind, origin: Origin) -> bool {
        self.interests.include(kind, origin)
    }

    /// Enqueues a call of `after`. Returns whether there was room.
    pub(crate) fn put(&self, operation: &Operation, effect: Effect) -> bool {
        let weight = weight(operation);
        if self.bytes.fetch_add(weight, Ordering::Relaxed) + weight <= QUEUE_BYTES
            && self.sender.try_send(HookCall::After(operation.clone(), effect)).is_ok()
        {
            return true;
        }
        self.bytes.fetch_sub(weight, Ordering::Relaxed);
        false
    }

    /// Lets the hook finish its work, until the deadline.
    pub(crate) async fn stop(&self, deadline: Instant) {
        let ending = async {
            let (done, ended) = oneshot::channel();
            let within = deadline.saturating_duration_since(Instant::now() + STOP_MARGIN);
            let mut stop = HookCall::Stop(std::time::Instant::now() + within, done);
            // There is room as soon as the hook has finished its current operation.
            while let Err(refused) = self.sender.try_send(stop) {
                let std::sync::mpsc::TrySendError::Full(again) = refused else { return };
                stop = again;
                sleep(STOP_RETRY_INTERVAL).await;
            }
            ended.await.ok();
        };
        if timeout_at(deadline, ending).await.is_err() {
            tracing::warn!(hook = self.name, "hook did not finish before shutdown");
        }
    }
}

/// The bytes that an operation takes while it waits.
fn weight(operation: &Operation) -> usize {
    let value = operation.value.as_ref().map_or(0, |value| value.as_bytes().len());
    operation.key.stored().len() + value
}

fn run(hook: &dyn Hook, queue: &Receiver<HookCall>, counts: &HookCounts, bytes: &AtomicUsize) {
    while let Ok(call) = queue.recv() {
        let panicked = match call {
            HookCall::After(operation, effect) => {
                bytes.fetch_sub(weight(&operation), Ordering::Relaxed);
                catch_unwind(AssertUnwindSafe(|| hook.after(&operation, effect))).is_err()
            }
            HookCall::Stop(until, done) => {
                let within = until.saturating_duration_since(std::time::Instant::now());
                let panicked = catch_unwind(AssertUnwindSafe(|| hook.stop(within))).is_err();
                done.send(()).ok();
                panicked
            }
        };
        if panicked {
            counts.panics.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::{Key, Value};
    use parking_lot::Mutex;
    use std::sync::atomic::AtomicBool;

    /// A hook that blocks until the gate opens.
    struct Shut(Mutex<Receiver<()>>);

    impl Hook for Shut {
        fn name(&self) -> &'static str {
            "shut"
        }

        fn after(&self, _: &Operation, _: Effect) {
            self.0.lock().recv().ok();
        }
    }

    /// A hook that is slow with an operation, uses all of its time to stop, and then reports.
    #[derive(Default)]
    struct Slow {
        has_reported: AtomicBool,
    }

    impl Hook for Slow {
        fn name(&self) -> &'static str {
            "slow"
        }

        fn after(&self, _: &Operation, _: Effect) {
            std::thread::sleep(STOP_MARGIN + STOP_MARGIN / 2);
        }

        fn stop(&self, within: Duration) {
            std::thread::sleep(within + Duration::from_millis(10));
            self.has_reported.store(true, Ordering::Relaxed);
        }
    }

    fn write(value: String) -> Operation {
        Operation {
            key: Key::new("k").unwrap(),
            kind: OpKind::Add,
            origin: Origin::Client,
            value: Some(Value::new(value)),
            expires: None,
            version: None,
        }
    }

    #[tokio::test]
    async fn stop_waits_for_hook_that_uses_all_of_its_time() {
        let hook = Arc::new(Slow::default());
        let queue = HookQueue::start(Arc::clone(&hook) as _, &Arc::default()).unwrap();
        assert!(queue.put(&write("v".into()), Effect::Applied));
        queue.stop(Instant::now() + 3 * STOP_MARGIN).await;
        assert!(hook.has_reported.load(Ordering::Relaxed));
    }

    #[test]
    fn byte_limit_applies_before_length_limit() {
        let (open, gate) = sync_channel(1);
        let hook = Arc::new(Shut(Mutex::new(gate)));
        let queue = HookQueue::start(hook, &Arc::default()).unwrap();
        let operation = write("v".repeat(QUEUE_BYTES / 4 - 1));
        let taken = (0..8).filter(|_| queue.put(&operation, Effect::Applied)).count();
        // One more if the hook had already taken the first one.
        assert!((4..=5).contains(&taken), "{taken}");
        drop(open);
    }
}
