//! `DurableHybridClock`: the node's hybrid logical clock, with its durable bound.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lally_domain::{ClockDrift, HybridClock, NodeId, Timestamp, Version};
use lally_ports::{Clock, LogError, LogRecord, OpLog};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::node_clock::NodeClock;

/// How many versions a [prepared](DurableHybridClock::prepare_before) clock can issue.
const PREPARED: u64 = 100_000;

/// Gives versions to the writes of this node, and checks those of others.
pub(crate) struct DurableHybridClock {
    me: NodeId,
    clock: Mutex<HybridClock>,
    time: Arc<NodeClock>,
    log: Arc<dyn OpLog>,
    /// Held while a bound is made durable, so that a burst of writes appends only one.
    reserving: Arc<tokio::sync::Mutex<()>>,
    /// When this process first used counters, in nanoseconds. 0 if it has not, or if the clock was set back since.
    counter_epoch: AtomicU64,
}

/// A guard that pauses the clock. No timestamps are issued until it is dropped.
pub(crate) struct Pause(#[expect(dead_code, reason = "held")] tokio::sync::OwnedMutexGuard<()>);

impl DurableHybridClock {
    pub(crate) fn new(
        me: NodeId,
        max_drift: Duration,
        time: Arc<NodeClock>,
        log: Arc<dyn OpLog>,
    ) -> Self {
        let max_drift_ns = u64::try_from(max_drift.as_nanos()).unwrap_or(u64::MAX);
        let clock = Mutex::new(HybridClock::new(max_drift_ns));
        let counter_epoch = AtomicU64::new(0);
        Self { me, clock, time, log, reserving: Arc::default(), counter_epoch }
    }

    /// The node that issues the versions.
    pub(crate) const fn node(&self) -> NodeId {
        self.me
    }

    /// Prepares the clock and issues a version.
    #[cfg(test)]
    pub(crate) async fn stamp_before(&self, deadline: Instant) -> Result<Version, LogError> {
        self.prepare_before(deadline).await?;
        Ok(self.stamp_at(self.now()).unwrap())
    }

    /// Waits until [`stamp_at`](Self::stamp_at) will very likely return some thousand versions in a row. Waits for
    /// the log about four times a second.
    pub(crate) async fn prepare_before(&self, deadline: Instant) -> Result<(), LogError> {
        let check = || {
            let checked = self.clock.lock().check_room(self.time.now(), PREPARED);
            checked.map_err(|needed| needed.up_to)
        };
        if check().is_ok() {
            return Ok(());
        }
        let reserving =
            Box::pin(tokio::time::timeout_at(deadline, self.retry_with_reservation(check)));
        reserving.await.unwrap_or(Err(LogError::Overloaded))
    }

    /// The version of a write that happens now, without waiting; `None` if a bound must be made durable first.
    pub(crate) fn stamp_at(&self, now: Timestamp) -> Option<Version> {
        self.clock.lock().stamp(now).ok().map(|at| Version::new(at, self.me))
    }

    /// Calls `issue` until it succeeds, and logs the clock bound that it needs after each failure.
    async fn retry_with_reservation<T>(
        &self,
        issue: impl Fn() -> Result<T, Timestamp>,
    ) -> Result<T, LogError> {
        let _one_at_a_time = self.reserving.lock().await;
        loop {
            match issue() {
                Ok(issued) => return Ok(issued),
                Err(up_to) => {
                    self.log.append(&[LogRecord::ClockBound(up_to)]).await?;
                    self.clock.lock().reserve(up_to);
                }
            }
        }
    }

    /// Issues no timestamps for a while. Writes wait, at most until their deadline.
    pub(crate) async fn pause(&self) -> Pause {
        self.paused(Arc::clone(&self.reserving).lock_owned().await)
    }

    /// Pauses the clock without waiting. `None` while a bound is being made durable.
    pub(crate) fn try_pause(&self) -> Option<Pause> {
        Some(self.paused(Arc::clone(&self.reserving).try_lock_owned().ok()?))
    }

    fn paused(&self, held: tokio::sync::OwnedMutexGuard<()>) -> Pause {
        self.clock.lock().release();
        Pause(held)
    }

    /// Checks whether a version from elsewhere may enter this node.
    pub(crate) fn check(&self, seen: Timestamp) -> Result<(), ClockDrift> {
        let latest = self.time.latest();
        self.clock.lock().check(latest, seen)
    }

    /// How far the clocks of nodes may be apart.
    pub(crate) fn max_drift(&self) -> Duration {
        Duration::from_nanos(self.clock.lock().max_drift_ns())
    }

    /// The timestamp `time` after now, or after the latest timestamp seen if that is later.
    pub(crate) fn time_after(&self, time: Duration) -> Timestamp {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.now().max(self.last()).plus_nanos(nanos)
    }

    /// Shares of counters that this node began after this time are from this process. `None` as for
    /// [`stamp_at`](Self::stamp_at).
    pub(crate) fn counter_epoch(&self, now: Timestamp) -> Option<Timestamp> {
        let mut since = self.counter_epoch.load(Ordering::Acquire);
        if since == 0 {
            let mine = self.stamp_at(now)?.timestamp.as_nanos();
            let before =
                self.counter_epoch.compare_exchange(0, mine, Ordering::AcqRel, Ordering::Acquire);
            since = before.err().unwrap_or(mine);
        }
        Some(Timestamp::from_nanos(since))
    }

    /// The current time on the node clock.
    pub(crate) fn now(&self) -> Timestamp {
        self.time.now()
    }

    pub(crate) fn time(&self) -> &NodeClock {
        &self.time
    }

    /// Advances the clock past a timestamp from another node.
    pub(crate) fn observe(&self, seen: Timestamp) -> Result<(), ClockDrift> {
        let latest = self.time.latest();
        self.clock.lock().observe(latest, seen)
    }

    /// Continues from the newest timestamp in the node's own log after a start. If that is ahead of the node
    /// clock, the node clock is moved ahead, too. Other nodes may hold the same data, so
    /// [`ClockSkew`](super::clock_skew::ClockSkew) has to find the right time.
    pub(crate) fn resume(&self, newest: Timestamp) {
        if let Err(ClockDrift { ahead_ns, .. }) = self.check(newest) {
            let ahead = Duration::from_secs(ahead_ns / 1_000_000_000);
            tracing::warn!(?ahead, "data has timestamps ahead of the system clock");
            self.time.correct(ahead_ns.cast_signed());
        }
        self.restore(newest);
    }

    /// Advances the clock past a timestamp that this node already stores.
    pub(crate) fn restore(&self, seen: Timestamp) {
        self.clock.lock().restore(seen);
    }

    /// The latest timestamp issued or seen.
    pub(crate) fn last(&self) -> Timestamp {
        self.clock.lock().last()
    }

    /// Sets the clock back to this time, during a [`pause`](Self::pause).
    pub(crate) fn set_back(&self, to: Timestamp) {
        self.clock.lock().set_back(to);
        self.counter_epoch.store(0, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_ports::{MockClock, MockOpLog};

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(1)
    }

    fn at(nanos: u64) -> Arc<NodeClock> {
        let mut clock = MockClock::new();
        clock.expect_now().returning(move || Timestamp::from_nanos(nanos));
        clock.expect_uptime().return_const(Duration::ZERO);
        Arc::new(NodeClock::new(Arc::new(clock)))
    }

    fn hlc(log: MockOpLog) -> DurableHybridClock {
        let drift = Duration::from_millis(500);
        DurableHybridClock::new(NodeId::new(1), drift, at(1_000), Arc::new(log))
    }

    #[tokio::test]
    async fn one_logged_bound_covers_many_timestamps() {
        let mut log = MockOpLog::new();
        log.expect_append().times(1).returning(|records| {
            assert!(matches!(records, [LogRecord::ClockBound(_)]));
            Ok(())
        });
        let hlc = hlc(log);
        let mut last = None;
        for _ in 0..1_000 {
            let next = hlc.stamp_before(soon()).await.ok();
            assert!(next > last);
            last = next;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn writes_wait_for_the_end_of_a_pause() {
        let mut log = MockOpLog::new();
        log.expect_append().returning(|_| Ok(()));
        let hlc = hlc(log);
        let first = hlc.stamp_before(soon()).await.unwrap();
        let pause = hlc.pause().await;
        assert!(hlc.try_pause().is_none());
        assert_eq!(hlc.stamp_before(soon()).await, Err(LogError::Overloaded));
        hlc.set_back(Timestamp::from_nanos(500));
        drop(pause);
        let next = hlc.stamp_before(soon()).await.unwrap();
        assert_eq!(
            (first.timestamp, next.timestamp),
            (Timestamp::from_nanos(1_000), Timestamp::from_nanos(1_000))
        );
    }

    #[tokio::test]
    async fn stamp_fails_if_log_is_closed() {
        let mut log = MockOpLog::new();
        log.expect_append().returning(|_| Err(LogError::Closed));
        assert_eq!(hlc(log).stamp_before(soon()).await, Err(LogError::Closed));
    }
}
