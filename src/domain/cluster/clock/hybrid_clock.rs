//! The hybrid logical clock: timestamps that never repeat, never go back and stay near wall time.
//!
//! After Kulkarni et al., "Logical physical clocks" (2014), with the logical part folded into the
//! nanoseconds: a timestamp is `max(wall, last + 1)`, and every version seen moves `last`.
//!
//! Two protections are added:
//!
//! * A version that is further ahead of wall time than the drift bound is refused. Otherwise, one wrong clock
//!   would make keys unchangeable for everybody until wall time has caught up.
//! * The clock only issues timestamps below an upper bound that is already durable. After a restart it begins
//!   at that bound, so it does not go back even if wall time does. The bound lies [`RESERVATION_NS`] ahead.
//!   This is less than the default drift bound, so peers accept the timestamps of a restarted node at once.
//!
//! Caveat: this is a value, not a shared clock. The caller holds the lock and passes the wall time.

use crate::Timestamp;

/// How far ahead of wall time the durable upper bound is placed, in nanoseconds.
///
/// This is half the default drift bound. Peers certainly tolerate that much, and a node that writes without
/// pause still needs only four log records a second.
pub const RESERVATION_NS: u64 = 250_000_000;

/// The minimum distance between a new durable bound and the timestamp that needs it, in nanoseconds. It limits the
/// number of log records on a node whose wall clock went back.
const MIN_RESERVATION_NS: u64 = 1_000_000;

/// A source of increasing timestamps.
#[derive(Debug, Clone)]
pub struct HybridClock {
    /// The largest timestamp issued or seen.
    last: Timestamp,
    /// Timestamps up to here are covered by a durable bound.
    reserved: Timestamp,
    max_drift_ns: u64,
}

impl HybridClock {
    /// A clock that has seen nothing, with this drift bound for the versions of other nodes.
    pub const fn new(max_drift_ns: u64) -> Self {
        Self { last: Timestamp::ZERO, reserved: Timestamp::ZERO, max_drift_ns }
    }

    /// The next timestamp at this wall time. It is larger than all timestamps issued or seen before.
    ///
    /// # Errors
    /// [`ReservationNeeded`] when the timestamp would exceed the durable bound. The clock has not moved. Make
    /// the bound in the error durable, [`reserve`](Self::reserve) it, and ask again.
    pub fn stamp(&mut self, wall: Timestamp) -> Result<Timestamp, ReservationNeeded> {
        let next = wall.max(self.last.plus_nanos(1));
        self.check_reserved(wall, next)?;
        self.last = next;
        Ok(next)
    }

    /// Checks whether this many timestamps can be issued now, one after the other.
    ///
    /// # Errors
    /// As for [`stamp`](Self::stamp).
    pub fn check_room(&self, wall: Timestamp, count: u64) -> Result<(), ReservationNeeded> {
        self.check_reserved(wall, wall.max(self.last).plus_nanos(count))
    }

    fn check_reserved(&self, wall: Timestamp, next: Timestamp) -> Result<(), ReservationNeeded> {
        if next <= self.reserved {
            return Ok(());
        }
        // Based on wall time, not on the timestamp: after a restart the clock begins at the
        // last bound. If each bound were based on the previous one, the clock would run further
        // ahead with every restart.
        let up_to = wall.plus_nanos(RESERVATION_NS).max(next.plus_nanos(MIN_RESERVATION_NS));
        Err(ReservationNeeded { up_to })
    }

    /// Allows timestamps up to `up_to`, which the caller has made durable.
    pub fn reserve(&mut self, up_to: Timestamp) {
        self.reserved = self.reserved.max(up_to);
    }

    /// Advances the clock past a timestamp from another node.
    ///
    /// # Errors
    /// [`ClockDrift`] when the version is too far ahead of `wall`. The clock has not moved, and the version
    /// must not enter this node.
    pub fn observe(&mut self, wall: Timestamp, seen: Timestamp) -> Result<(), ClockDrift> {
        self.check(wall, seen)?;
        self.last = self.last.max(seen);
        Ok(())
    }

    /// Checks whether a version could be observed, without moving the clock.
    ///
    /// A version up to the latest one that this clock has issued or seen always passes. It is no further
    /// ahead than this node's own timestamps.
    ///
    /// # Errors
    /// [`ClockDrift`] when the version is too far ahead of `wall`.
    pub fn check(&self, wall: Timestamp, seen: Timestamp) -> Result<(), ClockDrift> {
        let ahead_ns = seen.nanos_after(wall);
        if ahead_ns > self.max_drift_ns && seen > self.last {
            return Err(ClockDrift { ahead_ns, max_drift_ns: self.max_drift_ns });
        }
        Ok(())
    }

    /// How far ahead a version may be, in nanoseconds.
    pub const fn max_drift_ns(&self) -> u64 {
        self.max_drift_ns
    }

    /// The latest timestamp issued or seen.
    pub const fn last(&self) -> Timestamp {
        self.last
    }

    /// Issues no more timestamps until a new bound is reserved.
    pub const fn release(&mut self) {
        self.reserved = Timestamp::ZERO;
    }

    /// Sets a clock that was ahead of the right time back to `newest`. No node may hold a later version any more.
    pub const fn set_back(&mut self, newest: Timestamp) {
        self.last = newest;
        self.release();
    }

    /// Advances the clock past a timestamp from this node's own log. There is no drift check: it was accepted once.
    pub fn restore(&mut self, seen: Timestamp) {
        self.last = self.last.max(seen);
    }
}

/// The next timestamp exceeds the durable bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("timestamps up to {} must be reserved first", up_to.as_nanos())]
pub struct ReservationNeeded {
    /// The bound to make durable.
    pub up_to: Timestamp,
}

/// A version is further in the future than this node accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the timestamp is {} ms ahead of this node's clock, more than the {} ms allowed; check NTP on both nodes",
    ahead_ns / 1_000_000,
    max_drift_ns / 1_000_000
)]
pub struct ClockDrift {
    /// How far it is ahead of the wall clock, in nanoseconds.
    pub ahead_ns: u64,
    /// The drift bound, in nanoseconds.
    pub max_drift_ns: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const DRIFT: u64 = 500_000_000;

    fn t(nanos: u64) -> Timestamp {
        Timestamp::from_nanos(nanos)
    }

    fn stamp(clock: &mut HybridClock, wall: Timestamp) -> Timestamp {
        match clock.stamp(wall) {
            Ok(stamp) => stamp,
            Err(needed) => {
                clock.reserve(needed.up_to);
                clock.stamp(wall).unwrap()
            }
        }
    }

    #[test]
    fn timestamps_increase_when_wall_clock_stalls_or_goes_back() {
        let mut clock = HybridClock::new(DRIFT);
        assert_eq!(stamp(&mut clock, t(100)), t(100));
        assert_eq!(stamp(&mut clock, t(100)), t(101));
        assert_eq!(stamp(&mut clock, t(50)), t(102));
        assert_eq!(stamp(&mut clock, t(200)), t(200));
    }

    #[test]
    fn next_timestamp_exceeds_observed_timestamp() {
        let mut clock = HybridClock::new(DRIFT);
        clock.observe(t(100), t(400)).unwrap();
        assert_eq!(stamp(&mut clock, t(100)), t(401));
    }

    #[test]
    fn timestamp_beyond_max_drift_is_rejected_without_moving_clock() {
        let mut clock = HybridClock::new(DRIFT);
        assert!(clock.observe(t(100), t(100 + DRIFT)).is_ok());
        let mut clock = HybridClock::new(DRIFT);
        let refused = clock.observe(t(100), t(101 + DRIFT)).unwrap_err();
        assert_eq!(refused, ClockDrift { ahead_ns: DRIFT + 1, max_drift_ns: DRIFT });
        assert_eq!(stamp(&mut clock, t(100)), t(100));
    }

    #[test]
    fn timestamps_up_to_last_are_accepted_after_wall_clock_goes_back() {
        let mut clock = HybridClock::new(DRIFT);
        clock.restore(t(10 * DRIFT));
        assert!(clock.check(t(1), t(10 * DRIFT)).is_ok());
        assert!(clock.check(t(1), t(10 * DRIFT + 1)).is_err());
    }

    #[test]
    fn timestamps_never_exceed_durable_bound() {
        let mut clock = HybridClock::new(DRIFT);
        let needed = clock.stamp(t(100)).unwrap_err();
        assert_eq!(needed.up_to, t(100 + RESERVATION_NS));
        clock.reserve(needed.up_to);
        assert_eq!(clock.stamp(needed.up_to), Ok(needed.up_to));
        assert!(clock.stamp(needed.up_to).is_err());
    }

    #[test]
    fn restarted_clock_starts_after_durable_bound() {
        let mut before = HybridClock::new(DRIFT);
        let bound = before.stamp(t(1_000)).unwrap_err().up_to;
        let mut after = HybridClock::new(DRIFT);
        after.restore(bound);
        assert!(stamp(&mut after, t(10)) > bound);
    }

    #[test]
    fn restarts_in_quick_succession_do_not_push_the_clock_ahead() {
        let mut bound = Timestamp::ZERO;
        for restart in 0..100 {
            let wall = t(1_000_000_000 + restart);
            let mut clock = HybridClock::new(DRIFT);
            clock.restore(bound);
            bound = clock.stamp(wall).unwrap_err().up_to;
            assert!(bound.nanos_after(wall) <= RESERVATION_NS + 100 * MIN_RESERVATION_NS);
        }
    }

    #[test]
    fn reservation_is_smaller_than_max_drift() {
        const { assert!(RESERVATION_NS < DRIFT) };
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn timestamps_increase_for_any_wall_clock_and_observations(
            steps in proptest::collection::vec((0u64..2_000, proptest::option::of(0u64..2_000)), 1..50)
        ) {
            let mut clock = HybridClock::new(500);
            let mut last = Timestamp::ZERO;
            for (wall, seen) in steps {
                if let Some(seen) = seen
                    && clock.observe(t(wall), t(seen)).is_ok()
                {
                    last = last.max(t(seen));
                }
                let next = stamp(&mut clock, t(wall));
                prop_assert!(next > last || (last == Timestamp::ZERO && next == last.max(t(wall))));
                last = next;
            }
        }
    }
}
