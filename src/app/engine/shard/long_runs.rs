//! `LongRuns`: extends deadlines while a slow command such as `FLUSHALL` runs. Neither that command nor those
//! queued behind it should time out because of it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The execution time above which waiting commands get their deadlines extended.
const LONG_RUN: Duration = Duration::from_millis(20);

/// How many times longer than executing a command it can take to log and merge its writes.
const FACTOR: u32 = 20;

#[derive(Default)]
pub(crate) struct LongRuns {
    /// All time that was granted for runs that have ended, in microseconds.
    granted: AtomicU64,
    /// The part of the granted time that is for runs on other nodes.
    elsewhere: Mutex<Duration>,
    /// When the present runs began.
    running: Mutex<Vec<Instant>>,
}

/// The deadline of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    pub(crate) at: Instant,
    granted_before: Duration,
}

impl LongRuns {
    pub(crate) fn deadline(&self, at: Instant) -> Deadline {
        Deadline { at, granted_before: Duration::from_micros(self.granted.load(Ordering::Relaxed)) }
    }

    pub(crate) fn extend(&self, deadline: Deadline) -> Instant {
        deadline.at + self.total().saturating_sub(deadline.granted_before)
    }

    /// The total deadline extension granted so far.
    pub(crate) fn total(&self) -> Duration {
        let running = self.running.lock();
        let long = running.iter().map(Instant::elapsed).filter(|time| *time > LONG_RUN);
        long.sum::<Duration>() * FACTOR
            + Duration::from_micros(self.granted.load(Ordering::Relaxed))
    }

    /// The total deadline extension granted for runs on this node.
    pub(crate) fn own_total(&self) -> Duration {
        let elsewhere = self.elsewhere.lock();
        self.total().saturating_sub(*elsewhere)
    }

    /// Extends deadlines by `time`, because another node has a long run.
    pub(crate) fn grant_for_peer(&self, time: Duration) {
        let mut elsewhere = self.elsewhere.lock();
        *elsewhere = elsewhere.saturating_add(time);
        self.grant(time);
    }

    fn grant(&self, time: Duration) {
        self.granted
            .fetch_add(u64::try_from(time.as_micros()).unwrap_or_default(), Ordering::Relaxed);
    }

    /// Starts timing a run of commands. The run ends when the returned guard is dropped.
    pub(crate) fn begin(&self) -> Run<'_> {
        let begun = Instant::now();
        self.running.lock().push(begun);
        Run(self, begun)
    }
}

pub(crate) struct Run<'a>(&'a LongRuns, Instant);

impl Drop for Run<'_> {
    fn drop(&mut self) {
        let Self(runs, begun) = *self;
        let mut running = runs.running.lock();
        if let Some(place) = running.iter().position(|other| *other == begun) {
            running.swap_remove(place);
        }
        runs.grant(
            Some(begun.elapsed()).filter(|time| *time > LONG_RUN).unwrap_or_default() * FACTOR,
        );
    }
}
