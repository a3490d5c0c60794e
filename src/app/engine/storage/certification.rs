//! Certifies a [`Replica`] at a GC watermark: it held everything up to there, so it may drop its tombstones.

use std::time::Duration;

use lally_domain::Timestamp;
use lally_ports::{LogError, LogRecord, NotCertified};

use super::replica::Replica;

/// How long the log may take to store a new GC watermark. `TURN_TIMEOUT` limits the wait for another
/// certification.
const CERTIFY_TIMEOUT: Duration = Duration::from_secs(5);
const TURN_TIMEOUT: Duration = Duration::from_secs(3);

impl Replica {
    pub(crate) fn gc_watermark(&self) -> Timestamp {
        self.fence.gc_watermark().get()
    }

    /// The age of the GC watermark, if this node has one.
    pub(crate) fn gc_watermark_age(&self) -> Option<Duration> {
        let (now, gc_watermark) = (self.hlc.now(), self.gc_watermark());
        let certified = gc_watermark > Timestamp::ZERO;
        certified.then(|| Duration::from_nanos(now.nanos_after(gc_watermark)))
    }

    /// Certifies this node at a GC watermark, durably, and drops its tombstones up to there. The caller knows that
    /// this node held everything up to the GC watermark at the uptime `since`, when it was compared. Fails if an
    /// entry has arrived late since then, because that entry may only be on this node. Takes a few seconds at
    /// most, whatever the disk does. Not cancel safe between log and fence.
    pub(crate) async fn certify(
        &self,
        gc_watermark: Timestamp,
        since: Duration,
    ) -> Result<(), NotCertified> {
        let turn = tokio::time::timeout(TURN_TIMEOUT, self.certifying.lock()).await;
        // Also if the tombstones are still being dropped.
        if gc_watermark <= self.gc_watermark() {
            return Ok(());
        }
        let Ok(_turn) = turn else { return Err(LogError::Overloaded.into()) };
        let before =
            self.fence.close(gc_watermark, &self.in_flight).await.map_err(LogError::from)?;
        // Everything that was on its way to the store has arrived by now.
        if self.fence.last_late() >= Some(since) {
            self.fence.open(before);
            return Err(NotCertified::LateEntry);
        }
        let record = [LogRecord::GcWatermark(gc_watermark)];
        let Ok(logged) = tokio::time::timeout(CERTIFY_TIMEOUT, self.log.append(&record)).await
        else {
            // The record may still reach the log, so nothing older may follow it.
            return Err(LogError::Overloaded.into());
        };
        if let Err(error) = logged {
            if !matches!(error, LogError::Failed(_)) {
                self.fence.open(before);
            }
            return Err(error.into());
        }
        self.hlc.restore(gc_watermark);
        self.fence.gc_watermark().raise(gc_watermark);
        self.drop_tombstones().await;
        Ok(())
    }

    /// Cancels the certification of this node, durably. The node joins nodes that know nothing of
    /// it, or that have continued without this node. Takes a few seconds at most. Not cancel safe
    /// between log and fence.
    pub(crate) async fn uncertify(&self) -> Result<(), LogError> {
        let turn = tokio::time::timeout(TURN_TIMEOUT, self.certifying.lock()).await;
        let Ok(_turn) = turn else { return Err(LogError::Overloaded) };
        // Also if the GC watermark was not known to be in the log, because it may have got there since.
        if self.fence.through() > Timestamp::ZERO {
            // As a replay does at this record.
            self.drop_tombstones().await;
            let record = [LogRecord::GcWatermark(Timestamp::ZERO)];
            let logged = tokio::time::timeout(CERTIFY_TIMEOUT, self.log.append(&record)).await;
            logged.unwrap_or(Err(LogError::Overloaded))?;
        }
        self.fence.lift();
        Ok(())
    }

    pub(crate) async fn drop_tombstones(&self) {
        let through = self.gc_watermark();
        if through > Timestamp::ZERO {
            self.fence
                .note_dropped(self.scans.run(&self.store, move |it| it.forget(through)).await);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delayed::LogDelays;
    use crate::fixture::{Fixture, NOW, TestNode, key, live};
    use lally_domain::{KeyedEntry, LATE_NS, NodeId, Value, Version};
    use lally_ports::{
        ApplyError, Certification, MockOpLog, Origin, RequestOptions, Verdict, WriteReply,
    };
    use std::sync::Arc;
    use tokio::time::Instant;
    use tokio_util::task::TaskTracker;

    fn certified(generation: u64, gc_watermark: u64, age: Duration) -> Certification {
        Certification { gc_watermark: Timestamp::from_nanos(gc_watermark), generation, age }
    }

    #[tokio::test]
    async fn fence_rejects_unknown_old_entries_and_keeps_stored_ones() {
        const H: u64 = NOW / 2;
        let node = Fixture::with_peers([2]).build();
        let api = node.node.replica_api();
        let apply = async |name, at, origin: Origin| {
            let write = KeyedEntry::new(key(name), live(at, "v"));
            api.apply(vec![write], origin.into()).await.pop().unwrap().unwrap()
        };
        node.hold("held", live(H - 2, "v"));
        assert_eq!(api.fence(certified(1, H, Duration::ZERO)).await, Ok(()));
        let by = Version::new(Timestamp::from_nanos(H), NodeId::new(u64::MAX));
        for origin in [Origin::Replica, Origin::Repair, Origin::Sync, Origin::Client] {
            for at in [1, H - 1, H] {
                assert_eq!(apply("ghost", at, origin).await, WriteReply::Superseded { by });
                assert_eq!(node.held("ghost"), None);
            }
        }
        // If the key is held, a newer entry from before the GC watermark is refused, too.
        assert_eq!(apply("held", H - 1, Origin::Sync).await, WriteReply::Superseded { by });
        let known = WriteReply::Applied { previous: None };
        assert_eq!(apply("held", H - 2, Origin::Sync).await, known);
        assert_eq!(apply("held", H + 1, Origin::Sync).await, known);
        assert_eq!(apply("new", H + 1, Origin::Replica).await, known);
    }

    /// The coordinator treats the GC watermark as a newer entry, and writes again with a later timestamp.
    #[tokio::test]
    async fn fenced_write_is_retried_with_later_timestamp() {
        let gc_watermark = Version::new(Timestamp::from_nanos(NOW + 10), NodeId::new(u64::MAX));
        let mut fixture = Fixture::with_peers([2]);
        fixture.transport.expect_write().returning(move |_, write, _| {
            let ghost = write.entry.version <= gc_watermark;
            let taken = WriteReply::Applied { previous: None };
            Ok(if ghost { WriteReply::Superseded { by: gc_watermark } } else { taken })
        });
        let node = fixture.build();
        let all = "all".parse().unwrap();
        let options = RequestOptions { quorum: Some(all), ..RequestOptions::default() };
        let answer = node.client().add(key("k"), Value::new("v"), options).await.unwrap();
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Success, 2));
        assert!(answer.timestamp > Some(gc_watermark.timestamp));
    }

    #[tokio::test]
    async fn certification_fails_on_restart_future_time_or_late_entry() {
        let node = Fixture::with_peers([2]).build();
        let api = node.node.replica_api();
        let restarted = api.fence(certified(2, 9, Duration::ZERO)).await;
        assert!(matches!(restarted, Err(NotCertified::Changed(_))));
        let ahead = api.fence(certified(1, NOW - LATE_NS + 1, Duration::ZERO)).await;
        assert_eq!(ahead, Err(NotCertified::Clock));
        // Nothing is too old for the fence yet.
        let late = KeyedEntry::new(key("late"), live(1, "v"));
        api.apply(vec![late], Origin::Replica.into()).await.pop().unwrap().unwrap();
        let disturbed = api.fence(certified(1, 9, Duration::from_secs(60))).await;
        assert_eq!(disturbed, Err(NotCertified::LateEntry));
    }

    #[tokio::test(start_paused = true)]
    async fn late_entry_in_flight_fails_certification() {
        let mut fixture = Fixture::with_peers([2]);
        fixture.log_delays.writes = Duration::from_secs(1);
        let node = fixture.build();
        let api = node.node.replica_api();
        let late = KeyedEntry::new(key("late"), live(1, "v"));
        let entering = api.apply(vec![late], Origin::Replica.into());
        let certifying = async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            api.fence(certified(1, 9, Duration::from_secs(60))).await
        };
        let (_, disturbed) = futures_util::future::join(entering, certifying).await;
        assert_eq!(disturbed, Err(NotCertified::LateEntry));
        assert_eq!(node.held("late"), Some(live(1, "v")));
    }

    #[tokio::test]
    async fn log_error_leaves_gc_watermark_unset() {
        let mut log = MockOpLog::new();
        log.expect_append().returning(|_| Err(LogError::DiskFull));
        let node = Fixture { log, ..Fixture::with_peers([2]) }.build();
        let api = node.node.replica_api();
        let refused = api.fence(certified(1, 9, Duration::ZERO)).await;
        assert_eq!(refused, Err(NotCertified::Log(LogError::DiskFull)));
        assert_eq!(node.client().cluster().gc_watermark, None);
        // And nothing is refused because of it, as others may not have reached it either.
        let late = KeyedEntry::new(key("late"), live(1, "v"));
        let replies = api.apply(vec![late], Origin::Replica.into()).await;
        assert_eq!(replies, [Err(ApplyError::Log(LogError::DiskFull))]);
    }

    /// A node whose disk hangs from now on, and the entry that it holds.
    fn on_a_hanging_disk() -> (TestNode, KeyedEntry) {
        let hour = Duration::from_secs(3_600);
        let log_delays = LogDelays { clock_bounds: hour, writes: hour };
        let node = Fixture { log_delays, ..Fixture::with_peers([2]) }.build();
        node.hold("held", live(8, "v"));
        (node, KeyedEntry::new(key("held"), live(8, "v")))
    }

    const SECOND: Duration = Duration::from_secs(1);
    const OVERLOADED: LogError = LogError::Overloaded;

    #[tokio::test(start_paused = true)]
    async fn certification_on_hung_disk_times_out_without_blocking_replies() {
        let (node, held) = on_a_hanging_disk();
        let api = node.node.replica_api();
        let began = Instant::now();
        let certifying = TaskTracker::new().spawn({
            let api = Arc::clone(&api);
            async move { api.fence(certified(1, 9, Duration::ZERO)).await }
        });
        let second = TaskTracker::new().spawn({
            let api = Arc::clone(&api);
            async move { api.fence(certified(1, 10, Duration::ZERO)).await }
        });
        tokio::task::yield_now().await;
        // Answers that need no disk come at once: for an entry that is held, and for one
        // that is refused.
        let ghost = KeyedEntry::new(key("ghost"), live(7, "v"));
        let replies = api.apply(vec![held, ghost.clone()], Origin::Replica.into()).await;
        assert_eq!(replies[0], Ok(WriteReply::Applied { previous: None }));
        assert!(matches!(replies[1], Ok(WriteReply::Superseded { .. })), "{replies:?}");
        assert_eq!(began.elapsed(), Duration::ZERO);
        for (fenced, within) in [(second, TURN_TIMEOUT), (certifying, CERTIFY_TIMEOUT)] {
            assert_eq!(fenced.await.unwrap(), Err(NotCertified::Log(OVERLOADED)));
            assert_eq!(began.elapsed(), within);
        }
        assert_eq!(node.client().cluster().gc_watermark, None);
        // The log may contain the GC watermark at the next start, so nothing older may follow it.
        let replies = api.apply(vec![ghost], Origin::Replica.into()).await;
        assert!(matches!(replies[..], [Ok(WriteReply::Superseded { .. })]), "{replies:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn hung_write_fails_certification_quickly_and_reopens_fence() {
        let (node, held) = on_a_hanging_disk();
        let api = node.node.replica_api();
        let began = Instant::now();
        let hanging = TaskTracker::new().spawn({
            let (api, new) = (Arc::clone(&api), KeyedEntry::new(key("new"), live(NOW, "v")));
            async move { api.apply(vec![new], Origin::Replica.into()).await }
        });
        tokio::task::yield_now().await;
        let certifying = TaskTracker::new().spawn({
            let api = Arc::clone(&api);
            async move { api.fence(certified(1, 9, Duration::ZERO)).await }
        });
        tokio::task::yield_now().await;
        let replies = api.apply(vec![held], Origin::Replica.into()).await;
        assert_eq!(replies, [Ok(WriteReply::Applied { previous: None })]);
        assert!(began.elapsed() <= Duration::from_secs(1), "{:?}", began.elapsed());
        assert_eq!(certifying.await.unwrap(), Err(NotCertified::Log(OVERLOADED)));
        assert_eq!(began.elapsed(), Duration::from_secs(1));
        // And the fence is open again: an older entry is not refused, but is on its way to the
        // disk.
        let old = vec![KeyedEntry::new(key("old"), live(7, "v"))];
        assert!(
            tokio::time::timeout(SECOND, api.apply(old, Origin::Replica.into())).await.is_err()
        );
        assert!(!hanging.is_finished());
        hanging.abort();
    }
}
