//! `LogHealth`: whether the log accepts writes. A primary resigns if its log does not.

use std::time::Duration;

use lally_ports::LogError;
use parking_lot::Mutex;
use tokio::time::Instant;

/// An append may take this long for each entry and for each KiB before it counts as waiting.
const PER_ENTRY: Duration = Duration::from_micros(20);
const PER_KIB: Duration = Duration::from_micros(50);

#[derive(Debug, Default)]
pub(crate) struct LogHealth {
    /// When each of the present appends should be done.
    due: Mutex<Vec<Instant>>,
    failed: Mutex<Option<Instant>>,
}

struct Waiting<'a>(&'a LogHealth, Instant);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut due = self.0.due.lock();
        if let Some(place) = due.iter().position(|other| *other == self.1) {
            due.swap_remove(place);
        }
    }
}

impl LogHealth {
    /// Awaits an append of this many entries and bytes, and tracks its delay or failure. Cancel safe if `append` is.
    pub(crate) async fn watch(
        &self,
        (entries, bytes): (usize, usize),
        append: impl Future<Output = Result<(), LogError>>,
    ) -> Result<(), LogError> {
        let times = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let due = Instant::now() + PER_ENTRY * times(entries) + PER_KIB * times(bytes >> 10);
        self.due.lock().push(due);
        let _waiting = Waiting(self, due);
        append.await.inspect_err(|_| *self.failed.lock() = Some(Instant::now()))
    }

    /// How long the oldest append has been waiting.
    pub(crate) fn waited(&self) -> Duration {
        self.due.lock().iter().min().map(Instant::elapsed).unwrap_or_default()
    }

    pub(crate) fn has_failed_within(&self, time: Duration) -> bool {
        self.failed.lock().is_some_and(|at| at.elapsed() < time)
    }
}
