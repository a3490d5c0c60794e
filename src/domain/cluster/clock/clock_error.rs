//! `ClockError`: how far a clock was ahead when it gave each of its timestamps.
//!
//! Only the last error was measured. But a node that was cut off may have started several times, each time with a clock
//! that was further ahead. The last error would move the earlier writes too far back, and they would lose against the
//! values that they replaced. So if a timestamp would move to before a time that is known to be right, it begins an
//! earlier period. That period ends just before the next one. The order of all timestamps stays the same.
//!
//! Such an estimate is too late rather than too early. It can win against a later write on the other side of the partition.
//!
//! The time at which a key expired keeps its place in this order, too. Otherwise, writes would move between the
//! incarnations of their key. A key that had not expired by the last write keeps its TTL instead.
//!
//! If the clock was ahead for long, the right time has passed its earlier timestamps. These stay, because other nodes may
//! have accepted them. [`KeyState::earliest_time`] keeps later writes to the same key behind them.

use crate::{Entry, KeyState, KeyedEntry, Timestamp};

/// The errors of a clock that was ahead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClockError {
    /// The last error, in nanoseconds.
    measured_ns: u64,
    /// The last timestamp and the error of each earlier period, the latest period first.
    periods: Vec<(Timestamp, u64)>,
    /// The latest wrong timestamp.
    last_wrong: Timestamp,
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
        let last_wrong = wrong.last().copied().unwrap_or(Timestamp::ZERO);
        let (mut periods, mut error_ns, mut latest) = (Vec::new(), measured_ns, now);
        for time in wrong.into_iter().rev() {
            if earlier(time, error_ns) <= last_right {
                error_ns = time.nanos_after(latest);
                periods.push((time, error_ns));
            }
            latest = earlier(earlier(time, error_ns), 1);
        }
        Self { measured_ns, periods, last_wrong }
    }

    /// The timestamp that the right clock would have given. A time between two periods moves to the start of the later one.
    pub fn corrected(&self, wrong: Timestamp) -> Timestamp {
        let reached = self.periods.partition_point(|(last, _)| wrong <= *last);
        let period = reached.checked_sub(1).and_then(|place| self.periods.get(place));
        let right = earlier(wrong, period.map_or(self.measured_ns, |(_, error_ns)| *error_ns));
        match self.periods.get(reached) {
            Some(&(last, error_ns)) => right.max(earlier(last, error_ns).plus_nanos(1)),
            None => right,
        }
    }

    /// Returns the entry with its timestamp and expiry corrected for the clock error.
    pub fn corrected_entry(&self, wrong: &Entry) -> Entry {
        let right = self.corrected(wrong.version.timestamp);
        let error_ns = wrong.version.timestamp.nanos_after(right);
        wrong.with_times(right, |end| {
            if end <= self.last_wrong { self.corrected(end) } else { earlier(end, error_ns) }
        })
    }
}

impl KeyState {
    /// How far back the [effective time](KeyedEntry::effective_time) of an entry of this key may move. Any further,
    /// and it would be covered by an entry that its node wrote before, or belong to an earlier incarnation. Timestamps
    /// up to `latest` are not moved.
    pub fn earliest_time(&self, wrong: &KeyedEntry, latest: Timestamp) -> Timestamp {
        let stays = |entry: &&Entry| {
            entry.version.node == wrong.entry.version.node && entry.version.timestamp <= latest
        };
        let is_share = wrong.key.share().is_some();
        let node = self.parts.get(&wrong.key.cell()).filter(|_| is_share);
        let covering = self.own.iter().chain(node).filter(stays);
        let statement = self.expiry.as_ref().or(self.own.as_ref()).filter(stays);
        let incarnation = statement.map(|_| self.incarnation());
        let ends = incarnation
            .into_iter()
            .flat_map(|incarnation| [incarnation.after, incarnation.until])
            .flatten();
        let ends = ends.filter(|end| *end <= wrong.effective_time().min(latest));
        let last = covering.map(|entry| entry.version.timestamp).chain(ends).max();
        // The member of a share may move to just after that time, and must not cover the share.
        last.map_or(Timestamp::ZERO, |last| last.plus_nanos(1 + u64::from(is_share)))
    }
}

const fn earlier(time: Timestamp, by_ns: u64) -> Timestamp {
    Timestamp::from_nanos(time.as_nanos().saturating_sub(by_ns))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeId, Value, Version};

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
    fn earlier_period_ends_now_if_last_period_has_no_writes() {
        assert_eq!(corrected(5_000, &[11_010, 11_020], 10_000), [NOW - 10, NOW]);
    }

    /// The node follows a peer whose clock is a little behind, so its last right timestamps seem wrong.
    #[test]
    fn slightly_ahead_timestamps_move_by_less_than_measured_error() {
        assert_eq!(corrected(5_000, &[NOW + 20, NOW + 30], NOW), [NOW - 1, NOW]);
    }

    #[test]
    fn past_expiry_keeps_order_and_future_expiry_keeps_ttl() {
        let at = Timestamp::from_nanos;
        let wrong = [11_010, 11_020, 15_070, 15_090].map(at).to_vec();
        let error = ClockError::estimate(5_000, wrong, at(10_000), at(NOW));
        let expiry = |time, after: Option<u64>, until: u64| {
            let value = Value::later_expiry(after.map(at), Some(at(until)));
            Entry::live(Version::new(at(time), NodeId::new(1)), value)
        };
        for (wrong, right) in [
            (expiry(11_010, None, 11_015), expiry(10_059, None, 10_064)),
            (expiry(11_020, None, 11_620), expiry(10_069, None, 10_070)),
            (expiry(11_020, None, 21_020), expiry(10_069, None, 20_069)),
            (expiry(15_090, Some(11_620), 15_690), expiry(10_090, Some(10_070), 10_690)),
        ] {
            assert_eq!(error.corrected_entry(&wrong), right);
        }
    }

    #[test]
    fn corrected_timestamps_keep_order_and_are_not_in_future() {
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
