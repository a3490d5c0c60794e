//! `ClockError`: how far a clock was ahead when it gave each of its timestamps.
//!
//! Only the last error was measured. But a node that was cut off may have started several times, each time with a clock
//! that was further ahead. The last error would move the earlier writes too far back, and they would lose against the
//! values that they replaced. So if a timestamp would move to before a time that is known to be right, it begins an
//! earlier period. That period ends just before the next one. The order of all timestamps stays the same.
//!
//! Such an estimate is too late rather than too early. It can win against a later write on the other side of the partition.

use super::Timestamp;

/// The errors of a clock that was ahead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClockError {
    /// The last error, in nanoseconds.
    measured_ns: u64,
    /// The last timestamp and the error of each earlier period, the latest period first.
    periods: Vec<(Timestamp, u64)>,
}

impl ClockError {
    /// Estimates the errors of the `wrong` timestamps, which were all given after `last_right` and before `now`.
    pub fn estimate(
        measured_ns: u64,
        mut wrong: Vec<Timestamp>,
        last_right: Timestamp,
        now: Timestamp,
    ) -> Self {
        wrong.sort_unstable();
        wrong.dedup();
        let (mut periods, mut error_ns, mut latest) = (Vec::new(), measured_ns, now);
        for time in wrong.into_iter().rev() {
            if earlier(time, error_ns) <= last_right && last_right < latest {
                error_ns = time.nanos_after(latest);
                periods.push((time, error_ns));
            }
            latest = earlier(earlier(time, error_ns), 1);
        }
        Self { measured_ns, periods }
    }

    /// The timestamp that the right clock would have given.
    pub fn corrected(&self, wrong: Timestamp) -> Timestamp {
        let reached = self.periods.partition_point(|(last, _)| wrong <= *last);
        let period = reached.checked_sub(1).and_then(|place| self.periods.get(place));
        earlier(wrong, period.map_or(self.measured_ns, |(_, error_ns)| *error_ns))
    }
}

const fn earlier(time: Timestamp, by_ns: u64) -> Timestamp {
    Timestamp::from_nanos(time.as_nanos().saturating_sub(by_ns))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 10_100;

    fn corrected(measured_ns: u64, wrong: &[u64], last_right: u64) -> Vec<u64> {
        let at = Timestamp::from_nanos;
        let wrong: Vec<_> = wrong.iter().copied().map(at).collect();
        let error = ClockError::estimate(measured_ns, wrong.clone(), at(last_right), at(NOW));
        wrong.into_iter().map(|time| error.corrected(time).as_nanos()).collect()
    }

    #[test]
    fn one_error_moves_all_timestamps_by_the_same_time() {
        assert_eq!(corrected(5_000, &[15_001, 15_090], 10_000), [10_001, 10_090]);
    }

    #[test]
    fn each_earlier_period_ends_just_before_the_next_one() {
        let wrong = [11_010, 11_020, 12_040, 15_070, 15_090];
        assert_eq!(corrected(5_000, &wrong, 10_000), [10_058, 10_068, 10_069, 10_070, 10_090]);
    }

    #[test]
    fn without_writes_in_the_last_period_the_one_before_ends_now() {
        assert_eq!(corrected(5_000, &[11_010, 11_020], 10_000), [NOW - 10, NOW]);
    }

    #[test]
    fn the_order_stays_and_nothing_is_in_the_future() {
        for chosen in 0..1_u32 << 10 {
            let wrong: Vec<_> =
                (0..10).filter(|n| (chosen >> n) & 1 == 1).map(|n| NOW + 1 + n).collect();
            for last_right in NOW - 12..NOW + 2 {
                let right = corrected(10, &wrong, last_right);
                assert!(right.is_sorted_by(|a, b| a < b), "{wrong:?} {last_right}: {right:?}");
                assert!(right.iter().all(|time| *time <= NOW), "{wrong:?} {last_right}: {right:?}");
            }
        }
    }
}
