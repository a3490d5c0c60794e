//! `InFlightChanges`: changes that have begun and may not be in the store yet.
//!
//! A compaction replaces the log with what the store holds. So it must know that every change logged before
//! has reached the store. A new GC watermark must know the same about every change that was checked against the
//! previous one. Each change belongs to the epoch in which it began, before it was checked and logged. An epoch
//! is over when the next one has begun and all its changes have ended. This is epoch-based reclamation
//! (Fraser, "Practical lock-freedom", 2004), with one waiter at a time and two epochs.

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Mutex, Notify};

#[derive(Debug, Default)]
pub(crate) struct InFlightChanges {
    epoch: AtomicUsize,
    /// The changes in epochs with even and with odd numbers.
    inside: [AtomicUsize; 2],
    left: Notify,
    waiting: Mutex<()>,
}

/// A change in flight, until dropped. `T` is a reference, or an `Arc` if the change moves into a task.
#[derive(Debug)]
pub(crate) struct Change<T: Deref<Target = InFlightChanges>> {
    in_flight: T,
    epoch: usize,
}

impl<T: Deref<Target = InFlightChanges> + Clone> Change<T> {
    /// Begins a change. This must come before the change is checked and logged. A waiter first stores
    /// what later checks have to see, then waits for the changes that began before. All of this is
    /// sequentially consistent.
    pub(crate) fn begin(in_flight: &T) -> Self {
        loop {
            let epoch = in_flight.epoch.load(Ordering::SeqCst);
            in_flight.counter_for_epoch(epoch).fetch_add(1, Ordering::SeqCst);
            let change = Self { in_flight: in_flight.clone(), epoch };
            // A waiter may have looked between the two steps.
            if in_flight.epoch.load(Ordering::SeqCst) == epoch {
                return change;
            }
        }
    }
}

impl InFlightChanges {
    /// See [`Change::begin`].
    pub(crate) fn begin(&self) -> Change<&Self> {
        Change::begin(&self)
    }

    /// Waits until every change that began before has ended. Cancel safe.
    pub(crate) async fn settled(&self) {
        let _alone = self.waiting.lock().await;
        // These are left over from a cancelled wait.
        let epoch = self.epoch.load(Ordering::SeqCst);
        self.ended(epoch.wrapping_add(1)).await;
        self.epoch.store(epoch.wrapping_add(1), Ordering::SeqCst);
        self.ended(epoch).await;
    }

    async fn ended(&self, epoch: usize) {
        loop {
            let left = self.left.notified();
            if self.counter_for_epoch(epoch).load(Ordering::SeqCst) == 0 {
                return;
            }
            left.await;
        }
    }

    const fn counter_for_epoch(&self, epoch: usize) -> &AtomicUsize {
        let [even, odd] = &self.inside;
        if epoch.is_multiple_of(2) { even } else { odd }
    }
}

impl<T: Deref<Target = InFlightChanges>> Drop for Change<T> {
    fn drop(&mut self) {
        if self.in_flight.counter_for_epoch(self.epoch).fetch_sub(1, Ordering::SeqCst) == 1 {
            self.in_flight.left.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    #[tokio::test]
    async fn settled_waits_only_for_earlier_changes() {
        let in_flight = InFlightChanges::default();
        for _ in 0..3 {
            assert_eq!(in_flight.settled().now_or_never(), Some(()));
            let before = [in_flight.begin(), in_flight.begin()];
            let mut settled = pin!(in_flight.settled());
            assert_eq!(settled.as_mut().now_or_never(), None);
            let after = in_flight.begin();
            for change in before {
                assert_eq!(settled.as_mut().now_or_never(), None);
                drop(change);
            }
            assert_eq!(settled.as_mut().now_or_never(), Some(()));
            drop(after);
        }
    }

    #[tokio::test]
    async fn cancelled_wait_loses_no_change() {
        let in_flight = InFlightChanges::default();
        let first = in_flight.begin();
        assert_eq!(in_flight.settled().now_or_never(), None);
        let second = in_flight.begin();
        drop(second);
        assert_eq!(in_flight.settled().now_or_never(), None);
        drop(first);
        assert_eq!(in_flight.settled().now_or_never(), Some(()));
    }

    /// The fence works this way: it raises a bound, then waits for the changes that saw the previous bound.
    #[tokio::test(flavor = "multi_thread")]
    async fn settled_waits_for_changes_that_saw_old_bound() {
        const ROUNDS: usize = 2_000;
        type Shared = (InFlightChanges, AtomicUsize, [AtomicUsize; 2]);
        let shared: std::sync::Arc<Shared> = std::sync::Arc::default();
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..3 {
            let shared = std::sync::Arc::clone(&shared);
            tasks.spawn(async move {
                let (in_flight, bound, inside) = &*shared;
                loop {
                    let _change = in_flight.begin();
                    let seen = bound.load(Ordering::SeqCst);
                    inside[seen % 2].fetch_add(1, Ordering::SeqCst);
                    tokio::task::yield_now().await;
                    inside[seen % 2].fetch_sub(1, Ordering::SeqCst);
                    if seen >= ROUNDS {
                        return;
                    }
                }
            });
        }
        let (in_flight, bound, inside) = &*shared;
        for next in 1..=ROUNDS {
            bound.store(next, Ordering::SeqCst);
            // Two at once, because a compaction and a new GC watermark may both wait.
            tokio::join!(in_flight.settled(), in_flight.settled());
            assert_eq!(inside[(next - 1) % 2].load(Ordering::SeqCst), 0, "{next}");
        }
        tasks.join_all().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn logged_changes_are_stored_once_settled_under_concurrency() {
        let shared =
            std::sync::Arc::new((InFlightChanges::default(), [const { AtomicUsize::new(0) }; 2]));
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..4 {
            let shared = std::sync::Arc::clone(&shared);
            tasks.spawn(async move {
                let (in_flight, [logged, stored]) = &*shared;
                for _ in 0..5_000 {
                    let _change = in_flight.begin();
                    logged.fetch_add(1, Ordering::SeqCst);
                    tokio::task::yield_now().await;
                    stored.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        let (in_flight, [logged, stored]) = &*shared;
        while stored.load(Ordering::SeqCst) < 4 * 5_000 {
            let before = logged.load(Ordering::SeqCst);
            in_flight.settled().await;
            assert!(stored.load(Ordering::SeqCst) >= before);
        }
        tasks.join_all().await;
    }
}
