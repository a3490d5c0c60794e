//! `Fence`: keeps removed keys from coming back.
//!
//! A node is certified at a [`Horizon`]: it holds every existing entry with a timestamp up to there. If
//! another entry that old arrives, it is a copy of a key that was removed so long ago that its tombstone is
//! gone. The fence refuses it in the same way as an entry that is older than the held one. If a coordinator
//! with a clock far behind has stamped it a moment ago, the coordinator writes again with a later timestamp.
//!
//! A new horizon takes three steps. First, entries up to there are refused. Then the node waits for entries
//! that were checked before. Otherwise, a copy of a removed key could enter after its tombstone is gone. Only
//! then is the horizon made durable. Entries that arrive meanwhile do not have to wait.
//!
//! `domain/horizon.rs` and `tombstone_gc.rs` decide when a horizon is reached.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::timeout;

use crate::domain::{LATE_NS, NodeId, Timestamp, Version};
use crate::ports::{Clock, LogError};

use super::in_flight::InFlightChanges;

/// How long a new horizon waits for entries that were checked, and are on their way to the store through the log.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The horizon of this node. It only rises, until the node joins again.
#[derive(Debug, Default)]
pub(crate) struct Horizon(AtomicU64);

impl Horizon {
    pub(crate) fn get(&self) -> Timestamp {
        Timestamp::from_nanos(self.0.load(Ordering::Acquire))
    }

    pub(crate) fn raise(&self, to: Timestamp) {
        self.0.fetch_max(to.as_nanos(), Ordering::AcqRel);
    }

    /// Cancels the certification.
    pub(crate) fn reset(&self) {
        self.0.store(0, Ordering::Release);
    }
}

/// Entries that were checked before do not arrive, because the log hangs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Blocked;

impl From<Blocked> for LogError {
    fn from(_: Blocked) -> Self {
        Self::Overloaded
    }
}

/// The fence of this node, and counts of what passed it late.
#[derive(Debug)]
pub(crate) struct Fence {
    horizon: Arc<Horizon>,
    /// Entries up to here are refused, if this is later than the horizon. It is a horizon that is being made durable.
    shut: AtomicU64,
    /// The uptime of the machine when an entry last arrived late, in nanoseconds; 0 if none did.
    last_late: AtomicU64,
    late: AtomicU64,
    dropped: AtomicU64,
}

impl Fence {
    pub(crate) fn new(horizon: Arc<Horizon>) -> Self {
        let [shut, last_late, late, dropped] = [const { AtomicU64::new(0) }; 4];
        Self { horizon, shut, last_late, late, dropped }
    }

    pub(crate) const fn horizon(&self) -> &Arc<Horizon> {
        &self.horizon
    }

    /// Refuses entries up to `through`, and waits for those that were checked before. A change must
    /// be in `changes` before it is checked. Returns the previous limit, which `open` takes.
    pub(crate) async fn close(
        &self,
        through: Timestamp,
        changes: &InFlightChanges,
    ) -> Result<Timestamp, Blocked> {
        let before =
            Timestamp::from_nanos(self.shut.fetch_max(through.as_nanos(), Ordering::SeqCst));
        if timeout(CLOSE_TIMEOUT, changes.settled()).await.is_err() {
            self.open(before);
            return Err(Blocked);
        }
        Ok(before)
    }

    /// The horizon for which the fence was closed is not reached. Entries are refused up to `through` again.
    pub(crate) fn open(&self, through: Timestamp) {
        self.shut.store(through.as_nanos(), Ordering::Release);
    }

    /// Refuses nothing any more, because this node is no longer certified.
    pub(crate) fn lift(&self) {
        self.horizon.reset();
        self.shut.store(0, Ordering::Release);
    }

    /// Entries up to here are refused if they are not held. This is the horizon, or one on its way to the log.
    pub(crate) fn through(&self) -> Timestamp {
        self.horizon.get().max(Timestamp::from_nanos(self.shut.load(Ordering::SeqCst)))
    }

    /// The version that supersedes an entry with this timestamp, if the entry is not held. It is larger than
    /// any version up to the horizon, so a coordinator that moves past it gets through.
    pub(crate) fn refuses(&self, stamp: Timestamp) -> Option<Version> {
        let horizon = self.through();
        let ghost = horizon > Timestamp::ZERO && stamp <= horizon;
        ghost.then(|| Version::new(horizon, NodeId::new(u64::MAX)))
    }

    /// Records that an entry was new here.
    pub(crate) fn note_arrival(&self, stamp: Timestamp, clock: &dyn Clock) {
        if clock.now().nanos_after(stamp) > LATE_NS {
            self.invalidate_comparisons(clock.uptime());
            self.late.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Comparisons that began before this uptime no longer prove anything.
    pub(crate) fn invalidate_comparisons(&self, uptime: Duration) {
        let nanos = u64::try_from(uptime.as_nanos()).unwrap_or(u64::MAX);
        self.last_late.fetch_max(nanos.max(1), Ordering::AcqRel);
    }

    /// The uptime when an entry last arrived late.
    pub(crate) fn last_late(&self) -> Option<Duration> {
        let nanos = self.last_late.load(Ordering::Acquire);
        (nanos > 0).then(|| Duration::from_nanos(nanos))
    }

    pub(crate) fn note_dropped(&self, tombstones: u64) {
        if tombstones > 0 {
            self.dropped.fetch_add(tombstones, Ordering::Relaxed);
            tracing::debug!(tombstones, "old tombstones dropped");
        }
    }

    /// The number of late arrivals, and of tombstones dropped.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.late.load(Ordering::Relaxed), self.dropped.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::MockClock;

    /// Otherwise, the node could not be certified, and so could not join, until that time has come.
    #[test]
    fn a_clock_that_is_ahead_puts_no_late_arrival_into_the_future() {
        let [stamp, ahead] = [1_000, 2_000].map(|s| Timestamp::from_nanos(s * 1_000_000_000));
        let uptime = Duration::from_secs(50);
        let mut clock = MockClock::new();
        clock.expect_now().return_const(ahead);
        clock.expect_uptime().return_const(uptime);
        let fence = Fence::new(Arc::default());
        assert_eq!(fence.last_late(), None);
        fence.note_arrival(stamp, &clock);
        assert_eq!(fence.last_late(), Some(uptime));
    }
}
