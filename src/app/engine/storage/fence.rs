//! `Fence`: keeps removed keys from coming back.
//!
//! A node is certified at a [`GcWatermark`]: it holds every existing entry with a timestamp up to there. If
//! another entry that old arrives, it is a copy of a key that was removed so long ago that its tombstone is
//! gone. The fence refuses it in the same way as an entry that is older than the held one. If a coordinator
//! with a clock far behind has stamped it a moment ago, the coordinator writes again with a later timestamp.
//!
//! A new GC watermark takes three steps. First, entries up to there are refused. Then the node waits for entries
//! that were checked before. Otherwise, a copy of a removed key could enter after its tombstone is gone. Only
//! then is the GC watermark made durable. Entries that arrive meanwhile do not have to wait.
//!
//! `domain/replication/gc_watermark.rs` and `control/tombstone_gc.rs` decide when a GC watermark is reached.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lally_domain::{LATE_NS, NodeId, Timestamp, Version};
use lally_ports::{Clock, LogError};
use tokio::time::timeout;

use super::in_flight::InFlightChanges;

/// How long a new GC watermark waits for entries that were checked, and are on their way to the store through the log.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The GC watermark of this node. It only rises, until the node joins again.
#[derive(Debug, Default)]
pub(crate) struct GcWatermark(AtomicU64);

impl GcWatermark {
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

/// Closing the fence timed out: entries that were already checked did not reach the store, because the log hangs.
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
    gc_watermark: Arc<GcWatermark>,
    /// Entries up to here are refused, if this is later than the GC watermark. It is a GC watermark that is being made durable.
    shut: AtomicU64,
    /// The uptime of the machine when an entry last arrived late, in nanoseconds; 0 if none did.
    last_late: AtomicU64,
    late: AtomicU64,
    dropped: AtomicU64,
}

impl Fence {
    pub(crate) fn new(gc_watermark: Arc<GcWatermark>) -> Self {
        let [shut, last_late, late, dropped] = [const { AtomicU64::new(0) }; 4];
        Self { gc_watermark, shut, last_late, late, dropped }
    }

    pub(crate) const fn gc_watermark(&self) -> &Arc<GcWatermark> {
        &self.gc_watermark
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

    /// Undoes `close` after a failed certification. Entries are rejected only up to `through` again.
    pub(crate) fn open(&self, through: Timestamp) {
        self.shut.store(through.as_nanos(), Ordering::Release);
    }

    /// Refuses nothing any more, because this node is no longer certified.
    pub(crate) fn lift(&self) {
        self.gc_watermark.reset();
        self.shut.store(0, Ordering::Release);
    }

    /// The timestamp up to which unknown entries are rejected: the GC watermark, or one that is being logged.
    pub(crate) fn through(&self) -> Timestamp {
        self.gc_watermark.get().max(Timestamp::from_nanos(self.shut.load(Ordering::SeqCst)))
    }

    /// The version that supersedes an entry with this timestamp, if the entry is not held. It is larger than
    /// any version up to the GC watermark, so a coordinator that moves past it gets through.
    pub(crate) fn refuses(&self, stamp: Timestamp) -> Option<Version> {
        let gc_watermark = self.through();
        let ghost = gc_watermark > Timestamp::ZERO && stamp <= gc_watermark;
        ghost.then(|| Version::new(gc_watermark, NodeId::new(u64::MAX)))
    }

    /// Records the arrival of a new entry. A late entry invalidates earlier comparisons.
    pub(crate) fn note_arrival(&self, stamp: Timestamp, clock: &dyn Clock) {
        if clock.now().nanos_after(stamp) > LATE_NS {
            self.invalidate_comparisons(clock.uptime());
            self.late.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Invalidates the comparisons that began before this uptime, so that they no longer count as evidence.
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

    /// The number of entries that arrived late.
    pub(crate) fn late_arrivals(&self) -> u64 {
        self.late.load(Ordering::Relaxed)
    }

    /// The number of tombstones that were dropped.
    pub(crate) fn tombstones_dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_ports::MockClock;

    /// A late arrival recorded in the future would block certification, and so joining, until that time has come.
    #[test]
    fn late_arrival_uses_uptime_even_if_clock_is_ahead() {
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
