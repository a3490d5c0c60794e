//! `GroupCommit`: how long a batch waits for more records before it is synced, with the policy `always`.
//!
//! Clients that were answered together send their next writes together, a moment later. If a sync starts before these
//! arrive, it is one more than needed, and the late ones wait for two. So the thread waits until there are as many
//! records as the last batch answered, plus those that were queued by then. It waits only for a short time. If the
//! records do not come, it does not wait again for a while. Records are counted, not appends, because one append may
//! hold the writes of many clients.
//!
//! `PostgreSQL` has a similar delay with `commit_delay` and `commit_siblings`. This one needs no settings, since it
//! follows what clients do.

use std::time::{Duration, Instant};

/// The minimum timeout for waiting for more records. Even clients on the same machine need this long.
const MIN_WAIT: Duration = Duration::from_micros(1_500);

/// The maximum timeout for waiting for more records. Within the two bounds, the timeout is half the duration of
/// a sync, since waiting saves one sync.
const MAX_WAIT: Duration = Duration::from_millis(20);

/// How many batches skip the wait after a wait has timed out. Doubles with each further timeout, up to the
/// maximum.
const FIRST_SKIPS: u32 = 32;
const MAX_SKIPS: u32 = 4_096;

pub(crate) struct GroupCommit {
    /// How many records the next batch waits for, and for how long.
    expected: usize,
    wait: Duration,
    /// When the current wait ends. `None` if no batch is waiting.
    until: Option<Instant>,
    /// How many more batches skip the wait, and how many will skip it after the next timeout.
    skips_left: u32,
    next_skips: u32,
}

impl Default for GroupCommit {
    fn default() -> Self {
        Self { expected: 0, wait: MIN_WAIT, until: None, skips_left: 0, next_skips: FIRST_SKIPS }
    }
}

impl GroupCommit {
    /// Records an acknowledged batch: how many records it had, how long its sync took, and how many are queued now.
    pub(crate) fn record(&mut self, answered: usize, sync: Duration, queued: usize) {
        self.expected = answered + queued;
        self.wait = (sync / 2).clamp(MIN_WAIT, MAX_WAIT);
        self.until = None;
    }

    /// How long the next batch, which has `queued` records now, must still wait. `None` means that it is written now.
    pub(crate) fn left(&mut self, queued: usize, now: Instant) -> Option<Duration> {
        if queued >= self.expected {
            if self.until.is_some() {
                // The expected records arrived during the wait.
                self.next_skips = FIRST_SKIPS;
            }
            self.end();
            return None;
        }
        if self.until.is_none() && self.skips_left > 0 {
            self.skips_left -= 1;
            self.end();
            return None;
        }
        let until = *self.until.get_or_insert(now + self.wait);
        let left = until.saturating_duration_since(now);
        if left.is_zero() {
            self.skips_left = self.next_skips;
            self.next_skips = (2 * self.next_skips).min(MAX_SKIPS);
            self.end();
            return None;
        }
        Some(left)
    }

    /// Whether a batch is waiting and has fewer records than expected.
    pub(crate) const fn waits_for_more(&self, queued: usize) -> bool {
        self.until.is_some() && queued < self.expected
    }

    /// Ends the wait. No batch waits again until the next one is acknowledged.
    pub(crate) const fn end(&mut self) {
        (self.expected, self.until) = (0, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYNC: Duration = Duration::from_millis(10);

    fn after(
        group_commit: &mut GroupCommit,
        queued: usize,
        began: Instant,
        ms: u64,
    ) -> Option<u128> {
        let left = group_commit.left(queued, began + Duration::from_millis(ms));
        left.map(|left| left.as_millis())
    }

    #[test]
    fn batch_waits_for_expected_records_at_most_half_a_sync() {
        let (mut group_commit, began) = (GroupCommit::default(), Instant::now());
        // The first batch has nothing to wait for.
        assert_eq!(after(&mut group_commit, 1, began, 0), None);
        group_commit.record(3, SYNC, 2);
        assert_eq!(after(&mut group_commit, 2, began, 0), Some(5));
        assert!(group_commit.waits_for_more(4) && !group_commit.waits_for_more(5));
        assert_eq!(after(&mut group_commit, 4, began, 3), Some(2));
        assert_eq!(after(&mut group_commit, 5, began, 4), None);
        group_commit.record(5, SYNC, 0);
        assert_eq!(after(&mut group_commit, 4, began, 0), Some(5));
        assert_eq!(after(&mut group_commit, 4, began, 5), None);
        assert!(!group_commit.waits_for_more(0));
    }

    #[test]
    fn single_client_never_waits() {
        let (mut group_commit, began) = (GroupCommit::default(), Instant::now());
        for ms in 0..100 {
            group_commit.record(1, SYNC, 0);
            assert_eq!(after(&mut group_commit, 1, began, ms), None);
        }
    }

    #[test]
    fn timed_out_waits_back_off_exponentially() {
        let (mut group_commit, began) = (GroupCommit::default(), Instant::now());
        let mut pauses = Vec::new();
        let mut since = 0;
        for ms in 0..40_000 {
            // Two were answered, but only one comes back.
            group_commit.record(2, SYNC, 0);
            if after(&mut group_commit, 1, began, ms).is_some() {
                assert_eq!(after(&mut group_commit, 1, began, ms + 5), None);
                pauses.push(since);
                since = 0;
            } else {
                since += 1;
            }
        }
        assert_eq!(pauses[..9], [0, 32, 64, 128, 256, 512, 1_024, 2_048, 4_096]);
        assert!(pauses[9..].iter().all(|pause| *pause == 4_096));
    }

    #[test]
    fn successful_wait_resets_backoff() {
        let (mut group_commit, began) = (GroupCommit::default(), Instant::now());
        for without in [32, 32, 32] {
            group_commit.record(2, SYNC, 0);
            assert_eq!(after(&mut group_commit, 1, began, 0), Some(5));
            assert_eq!(after(&mut group_commit, 1, began, 5), None);
            for _ in 0..without {
                group_commit.record(2, SYNC, 0);
                assert_eq!(after(&mut group_commit, 1, began, 0), None);
            }
            group_commit.record(2, SYNC, 0);
            assert_eq!(after(&mut group_commit, 1, began, 0), Some(5));
            assert_eq!(after(&mut group_commit, 2, began, 1), None);
        }
    }

    #[test]
    fn wait_timeout_is_clamped() {
        let began = Instant::now();
        for (sync, wait) in [
            (Duration::ZERO, MIN_WAIT),
            (Duration::from_millis(12), Duration::from_millis(6)),
            (Duration::from_secs(60), MAX_WAIT),
        ] {
            let mut group_commit = GroupCommit::default();
            group_commit.record(2, sync, 0);
            assert_eq!(group_commit.left(1, began), Some(wait));
        }
    }
}
