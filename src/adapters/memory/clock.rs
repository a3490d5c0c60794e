//! `ManualClock`: a system clock that tests can set, also backwards.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lally_domain::Timestamp;
use lally_ports::Clock;

/// A clock that only moves when it is set.
#[derive(Debug)]
pub struct ManualClock {
    now: AtomicU64,
    uptime: AtomicU64,
}

impl ManualClock {
    /// A clock that shows this time.
    pub const fn new(now: Timestamp) -> Self {
        Self { now: AtomicU64::new(now.as_nanos()), uptime: AtomicU64::new(0) }
    }

    /// Sets the time, forwards or backwards.
    pub fn set(&self, now: Timestamp) {
        self.now.store(now.as_nanos(), Ordering::SeqCst);
    }

    /// Moves the clock forwards.
    pub fn advance(&self, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.now.fetch_add(nanos, Ordering::SeqCst);
        self.uptime.fetch_add(nanos, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_nanos(self.now.load(Ordering::SeqCst))
    }

    fn uptime(&self) -> Duration {
        Duration::from_nanos(self.uptime.load(Ordering::SeqCst))
    }
}
