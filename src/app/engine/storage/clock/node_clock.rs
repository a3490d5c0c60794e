//! `NodeClock`: the time that a node uses.
//!
//! It advances with the machine's uptime, so setting the system clock does not affect it.
//! `clock_skew.rs` corrects it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lally_domain::{ClockReading, Timestamp};
use lally_ports::Clock;

/// The node clock. Use cases get it as their [`Clock`].
pub(crate) struct NodeClock {
    system: Arc<dyn Clock>,
    /// The time minus the uptime, in nanoseconds. May wrap around.
    offset_ns: AtomicU64,
    /// The uptime at which it was first compared with others, in nanoseconds; 0 if it has not been yet.
    settled_at: AtomicU64,
    /// Extra drift allowed for timestamps from other nodes, in nanoseconds.
    expected_jump_ns: AtomicU64,
}

impl NodeClock {
    /// Starts with the time of the system clock.
    pub(crate) fn new(system: Arc<dyn Clock>) -> Self {
        let offset_ns = system.now().as_nanos().wrapping_sub(nanos(system.uptime()));
        Self {
            system,
            offset_ns: AtomicU64::new(offset_ns),
            settled_at: AtomicU64::new(0),
            expected_jump_ns: AtomicU64::new(0),
        }
    }

    /// The readings of both clocks.
    pub(crate) fn reading(&self) -> ClockReading {
        let settled_at = Duration::from_nanos(self.settled_at.load(Ordering::Relaxed));
        let settled_for = self.uptime().saturating_sub(settled_at);
        ClockReading {
            node: self.now(),
            system: self.system.now(),
            settled_for: (settled_at > Duration::ZERO).then_some(settled_for),
        }
    }

    /// The time, once the first round of comparisons with other clocks is over. Until then, it may be far off.
    pub(crate) fn settled_now(&self) -> Option<Timestamp> {
        (self.settled_at.load(Ordering::Relaxed) > 0).then(|| self.now())
    }

    /// Marks the clock as compared with the peers' clocks. From now on, it has a vote on the cluster time.
    pub(crate) fn settle(&self) {
        let now = nanos(self.uptime()).max(1);
        self.settled_at.compare_exchange(0, now, Ordering::Relaxed, Ordering::Relaxed).ok();
    }

    /// Moves the clock by this much.
    pub(crate) fn correct(&self, by_ns: i64) {
        self.offset_ns.fetch_add(by_ns.cast_unsigned(), Ordering::SeqCst);
    }

    /// Allows the peers' clocks to be ahead by an extra `by_ns`.
    pub(crate) fn expect_jump(&self, by_ns: u64) {
        self.expected_jump_ns.store(by_ns, Ordering::Relaxed);
    }

    /// The latest time that the clock of another node may show.
    pub(crate) fn latest(&self) -> Timestamp {
        self.now().plus_nanos(self.expected_jump_ns.load(Ordering::Relaxed))
    }
}

impl Clock for NodeClock {
    fn now(&self) -> Timestamp {
        let offset_ns = self.offset_ns.load(Ordering::Relaxed);
        Timestamp::from_nanos(nanos(self.system.uptime()).wrapping_add(offset_ns))
    }

    fn uptime(&self) -> Duration {
        self.system.uptime()
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
