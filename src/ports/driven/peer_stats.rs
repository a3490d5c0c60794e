//! `PeerStats`: statistics of the calls to a peer. `ConnectionStats`: counts of the connections that peers open.

use std::time::Duration;

use lally_domain::StoreStats;

use crate::PeerError;

/// How much data a node holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Holdings {
    /// Live keys.
    pub keys: u64,
    /// The memory that the data takes, in bytes.
    pub memory_bytes: u64,
}

impl From<StoreStats> for Holdings {
    fn from(stats: StoreStats) -> Self {
        Self { keys: stats.keys, memory_bytes: stats.memory_bytes }
    }
}

/// Statistics of the reads and writes sent to one peer. They start again with each new link to the peer, for
/// example after its address has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PeerStats {
    /// How long replies took, measured from when the call was sent.
    pub replies: ReplyTimes,
    /// Calls that failed, by [`PeerError::REASONS`].
    pub failures: [u64; PeerError::REASONS.len()],
    /// Calls that are waiting to be sent.
    pub queued: u64,
    /// How long the oldest unanswered write has been waiting for its reply.
    pub unanswered_write: Option<Duration>,
    /// How much data the peer holds, as last reported.
    pub holdings: Option<Holdings>,
}

impl PeerStats {
    /// Counts a failed call.
    pub fn note_failure(&mut self, error: &PeerError) {
        if let Some(count) = self.failures.get_mut(error.place()) {
            *count += 1;
        }
    }

    /// Adds the statistics of other calls to the same peer.
    #[must_use]
    pub fn and(mut self, others: &Self) -> Self {
        let replies = self.replies.counts.iter_mut().zip(others.replies.counts);
        let failures = self.failures.iter_mut().zip(others.failures);
        for (count, more) in replies.chain(failures) {
            *count += more;
        }
        self.replies.total = self.replies.total.saturating_add(others.replies.total);
        self.queued += others.queued;
        self.unanswered_write = self.unanswered_write.max(others.unanswered_write);
        self.holdings = self.holdings.or(others.holdings);
        self
    }
}

/// Counts of incoming connections on the peer port, including those that are not from peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ConnectionStats {
    /// Open now, including those that have not identified themselves yet.
    pub open: u64,
    /// Closed at once because there were too many.
    pub refused: u64,
    /// Closed before they identified themselves, to make room for newer ones.
    pub cut_short: u64,
}

/// A histogram of how long replies took.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplyTimes {
    /// One count for each bound, of replies that took longer than the previous bound and no longer than this
    /// one. The last count is for those that took longer than all bounds.
    pub counts: [u64; Self::BOUNDS.len() + 1],
    /// The sum of all durations.
    pub total: Duration,
}

impl ReplyTimes {
    /// The upper bounds of the histogram buckets. They range from a peer on the same machine to a timeout.
    pub const BOUNDS: [Duration; 11] = [
        Duration::from_micros(100),
        Duration::from_micros(250),
        Duration::from_micros(500),
        Duration::from_millis(1),
        Duration::from_micros(2_500),
        Duration::from_millis(5),
        Duration::from_millis(10),
        Duration::from_millis(50),
        Duration::from_millis(100),
        Duration::from_millis(500),
        Duration::from_secs(2),
    ];

    /// Adds one reply.
    pub fn record(&mut self, took: Duration) {
        let place = Self::BOUNDS.partition_point(|bound| *bound < took);
        if let Some(count) = self.counts.get_mut(place) {
            *count += 1;
        }
        self.total = self.total.saturating_add(took);
    }
}
