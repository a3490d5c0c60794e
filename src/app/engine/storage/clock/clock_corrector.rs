//! `ClockCorrector`: repairs the data of a node whose clock has been ahead.
//!
//! The peers rejected the entries that this node stamped meanwhile, and would reject them until their time comes.
//! So the future entries get the timestamps that a correct clock would have given them, and are sent to the peers.
//! No write gets a timestamp until that is done.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lally_domain::{BucketSet, ClockError, KeyState, Timestamp, set_back_ns};
use lally_ports::{Clock, LogError, LogRecord, OpLog};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::peers::membership::Membership;
use crate::repair::anti_entropy::AntiEntropy;
use crate::runtime::store_scans::StoreScans;
use crate::storage::replica::Replica;

use super::hybrid_clock::{DurableHybridClock, Pause};
use super::node_clock::NodeClock;

/// How long writes in flight may take to reach the store.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of entries that get new timestamps in one step.
const CHUNK_ENTRIES: usize = 4_096;

pub(crate) struct ClockCorrector {
    pub(crate) membership: Arc<Membership>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) log: Arc<dyn OpLog>,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) hlc: Arc<DurableHybridClock>,
    pub(crate) scans: StoreScans,
    pub(crate) max_drift_ns: u64,
    /// How far the clock was ahead, while there may be entries from the future.
    pub(crate) unfinished: Mutex<Option<ClockError>>,
    /// Whether the clock was set back since the last check for values that expired too early.
    pub(crate) was_ahead: AtomicBool,
    /// The uptime when the node clock last jumped forwards.
    pub(crate) last_jump: Mutex<Option<Duration>>,
}

impl ClockCorrector {
    /// Corrects the node clock at once, but does not set it to a time before anything that this node holds.
    pub(crate) fn step(&self, by_ns: i64) {
        let least_ns = self.hlc.last().nanos_from(self.clock.now()).min(0);
        let by_ns = by_ns.max(least_ns);
        tracing::warn!(by_ms = by_ns / 1_000_000, "node clock corrected");
        self.correct(by_ns);
        if by_ns > 0 {
            *self.last_jump.lock() = Some(self.clock.uptime());
        }
    }

    fn correct(&self, by_ns: i64) {
        self.clock.correct(by_ns);
        if by_ns < 0 {
            self.was_ahead.store(true, Ordering::Relaxed);
        }
        // The clock was wrong until now, so it may not have noticed late arrivals.
        self.replica.fence().invalidate_comparisons(self.clock.uptime());
    }

    /// Sets the node clock back by this much, or [a little less](set_back_ns). If the writes in flight do not finish in time, it
    /// changes nothing, and the next comparison of clocks tries again. `pause` is given if writes are
    /// already waiting.
    pub(crate) async fn begin(&self, by_ns: u64, pause: Option<Pause>) {
        let settled = timeout(SETTLE_TIMEOUT, async {
            let pause = match pause {
                Some(pause) => pause,
                None => self.hlc.pause().await,
            };
            self.replica.settled().await;
            pause
        });
        let Ok(_pause) = settled.await else {
            tracing::warn!("node clock not set back yet; writes are still in flight");
            return;
        };
        let newest = self.replica.newest().await;
        let by_ns = set_back_ns(by_ns, self.clock.now().nanos_after(newest));
        self.correct(-by_ns.cast_signed());
        // From here on nothing enters that is ahead of the right time.
        self.hlc.set_back(self.clock.now());
        let clock_error = self.estimate_error(by_ns).await;
        *self.unfinished.lock() = Some(clock_error);
        self.finish().await;
    }

    /// Estimates how far ahead the future timestamps are. Scans all keys.
    async fn estimate_error(&self, measured_ns: u64) -> ClockError {
        let (now, gc_watermark) = (self.clock.now(), self.replica.gc_watermark());
        let latest = now.plus_nanos(self.max_drift_ns);
        let mut last_right = if gc_watermark <= now { gc_watermark } else { Timestamp::ZERO };
        let mut wrong = Vec::new();
        let keys: Vec<_> =
            self.scans.keys_in(self.replica.store(), BucketSet::all()).await.collect();
        for chunk in keys.chunks(CHUNK_ENTRIES) {
            for key in chunk {
                wrong.extend(key.share().map(|share| share.begun).filter(|begun| *begun > latest));
                for version in self.replica.read(key).entries().map(|entry| entry.version) {
                    if version.timestamp > latest {
                        wrong.push(version.timestamp);
                    } else if version.node == self.hlc.node() {
                        // Entries of other nodes may have arrived after the wrong ones were written.
                        last_right = last_right.max(version.timestamp);
                    }
                }
            }
            tokio::task::yield_now().await;
        }
        // The measured error holds since this start or the last jump, also for timestamps that the right time has passed
        // meanwhile.
        let running = self.clock.reading().settled_for.unwrap_or_default();
        let since_jump = self.last_jump.lock().map(|at| self.clock.uptime().saturating_sub(at));
        let running = since_jump.map_or(running, |since_jump| since_jump.min(running));
        let running_ns = u64::try_from(running.as_nanos()).unwrap_or(u64::MAX);
        let started = Timestamp::from_nanos(now.as_nanos().saturating_sub(running_ns));
        ClockError::estimate(measured_ns, wrong, last_right.min(started), now)
    }

    /// Repairs what happened while the clock was ahead, if anything is left. Values that were freed too early are sent
    /// again by other nodes, and entries from the future get new timestamps.
    pub(crate) async fn finish(&self) {
        if self.was_ahead.swap(false, Ordering::Relaxed) {
            let values = self.replica.note_lost_values().await;
            if values > 0 {
                tracing::warn!(values, "values had expired too early; fetching them again");
                self.compare_with_all();
            }
        }
        let unfinished = self.unfinished.lock().clone();
        let Some(clock_error) = unfinished else { return };
        match self.restamp(&clock_error).await {
            // A write that was stamped earlier may still arrive, so this continues until
            // nothing is found.
            Ok(0) => *self.unfinished.lock() = None,
            Ok(entries) => {
                tracing::warn!(entries, "corrected timestamps that were in the future");
                self.compare_with_all();
            }
            Err(error) => {
                tracing::warn!(%error, "cannot correct timestamps that are in the future; retrying");
            }
        }
    }

    fn compare_with_all(&self) {
        for node in self.membership.view().peers() {
            self.anti_entropy.request(node.id);
        }
    }

    async fn restamp(&self, clock_error: &ClockError) -> Result<u64, LogError> {
        let now = self.clock.now();
        if self.replica.gc_watermark() > now {
            self.replica.uncertify().await?;
        }
        let latest = now.plus_nanos(self.max_drift_ns);
        let mut keys: Vec<_> =
            self.scans.keys_in(self.replica.store(), BucketSet::all()).await.collect();
        // A database tombstone covers keys, a key its parts, and a member its shares. So they are corrected in this order.
        keys.sort_by_cached_key(|key| (!key.is_internal(), key.is_part(), key.share().is_some()));
        // Find all before changing any. Afterwards, corrected timestamps look like those that need no correction.
        let (mut newest, mut ahead) = (now, Vec::new());
        for chunk in keys.chunks(CHUNK_ENTRIES) {
            for key in chunk {
                // In this order, because an own entry covers expiries that are older.
                let KeyState { own, expiry, .. } = self.replica.read(key);
                for entry in own.into_iter().chain(expiry) {
                    if entry.version.timestamp > latest {
                        ahead.push(self.replica.future_entry(key, entry, latest));
                    } else {
                        newest = newest.max(entry.version.timestamp);
                    }
                }
            }
            tokio::task::yield_now().await;
        }
        for chunk in ahead.chunks(CHUNK_ENTRIES) {
            self.replica.restamp(chunk, clock_error).await?;
            tokio::task::yield_now().await;
        }
        // The earlier bounds came from a clock that was ahead.
        self.log.append(&[LogRecord::ClockBound(Timestamp::ZERO)]).await?;
        self.hlc.restore(newest);
        Ok(ahead.len() as u64)
    }
}
