//! `Tasks`: the only place where the node starts tasks.
//!
//! Work that must not be interrupted, such as a delivery or an apply, uses [`spawn`](Tasks::spawn), and
//! the node waits for it at the end. Loops use [`spawn_loop`](Tasks::spawn_loop). They are dropped when
//! the node stops, wherever they wait. An apply that is interrupted in this way is in the log, where the
//! next start finds it.

use std::future::Future;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

#[derive(Debug, Clone, Default)]
pub(crate) struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl Tasks {
    /// Runs work to its end, even while the node stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn(work);
    }

    /// Makes [`finish`](Self::finish) wait for work that runs elsewhere, until the token is dropped.
    pub(crate) fn token(&self) -> TaskTrackerToken {
        self.tracker.token()
    }

    /// Runs work until the node stops.
    pub(crate) fn spawn_loop(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.tracker.spawn(async move {
            stop.run_until_cancelled_owned(work).await;
        });
    }

    /// Resolves when the node stops. This is for loops that must not be interrupted.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + Send + 'static {
        self.stop.clone().cancelled_owned()
    }

    /// Cancels the loops without waiting for any task.
    pub(crate) fn abandon(&self) {
        self.stop.cancel();
    }

    /// Drops the loops and waits for the rest, at most this long. Returns whether everything has ended.
    pub(crate) async fn finish(&self, within: Duration) -> bool {
        self.stop.cancel();
        self.tracker.close();
        tokio::time::timeout(within, self.tracker.wait()).await.is_ok()
    }
}
