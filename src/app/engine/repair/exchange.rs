//! `Exchange`: one pass over the buckets in which two nodes differ, with entries in both directions.
//!
//! In buckets where this node holds nothing, it fetches everything. In the others, the peer first sends
//! summaries of what it holds (`domain/replication/summary.rs`), and only what differs follows. What the peer holds newer
//! is fetched and merged in. What it is missing is pushed. All this happens in parts, so that neither a message
//! nor the data in flight grows with the size of the data.
//!
//! If the peer has a later GC watermark than this node (`domain/replication/gc_watermark.rs`), entries that are older and not held
//! there belong to removed keys. They are removed here instead (`resurrected.rs`).

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use lally_domain::{
    Bucket, BucketSet, Key, KeyList, KeyedEntry, Part, Partition, Summary, SyncAction, Timestamp,
};
use lally_ports::{
    ApplyError, ComparisonStats, EntryChunk, EntryStream, LogError, MAX_FETCHED_BYTES,
    MAX_FETCHED_KEYS, Origin, Peer, PeerError, PeerTransport,
};
use parking_lot::Mutex;

use crate::peers::membership::Membership;
use crate::runtime::settings::transfer_timeout;
use crate::runtime::store_scans::StoreScans;
use crate::storage::replica::Replica;

use super::resurrected::ResurrectedEntries;

/// The maximum size of the keys and values, and the maximum number of entries, in one push.
const PUSH_BYTES: usize = 256 * 1_024;
const PUSH_ENTRIES: usize = 4_096;

/// How long a peer may take to begin a stream. It scans all its keys first.
pub(crate) const FIRST_CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// What an exchange works with: this node's data, and the connections to the peers.
pub(crate) struct ExchangeContext {
    pub(crate) replica: Arc<Replica>,
    pub(crate) transport: Arc<dyn PeerTransport>,
    pub(crate) resurrected: ResurrectedEntries,
    pub(crate) peer_timeout: Duration,
    /// Where scans of this node's keys run.
    pub(crate) scans: StoreScans,
    pub(crate) counts: Mutex<ComparisonStats>,
}

impl ExchangeContext {
    pub(crate) fn count(&self, change: impl FnOnce(&mut ComparisonStats)) {
        change(&mut self.counts.lock());
    }
}

#[derive(Debug, Default)]
pub(crate) struct ExchangeResult {
    pub(crate) pulled: u64,
    pub(crate) pushed: u64,
    /// Entries that this node refused because of their clock.
    pub(crate) refused: u64,
    /// Values of the peer for which this node has no disk space.
    pub(crate) no_space_here: u64,
    /// Whether the peer has no disk space for values of this node.
    pub(crate) no_space_there: bool,
    /// Entries that the peer no longer held when they were fetched. This node's copies of them have not
    /// been dealt with.
    pub(crate) vanished: u64,
    /// The oldest version among the entries that were moved.
    pub(crate) oldest: Option<Timestamp>,
}

/// Which way entries go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Both,
    Fetch,
    Send,
    /// Both ways, for partitions that move to this node. The number is the rate limit in bytes per second.
    Move(u64),
}

/// A running exchange with one peer, bucket by bucket.
pub(crate) struct Exchange<'a> {
    from: &'a ExchangeContext,
    peer: &'a Peer,
    /// The buckets in which this node holds anything.
    own_buckets: BucketSet,
    /// This node's keys in these buckets, in order, as far as they have not been handled yet.
    own_keys: std::iter::Peekable<KeyList>,
    /// Entries that the peer holds, in buckets that are not complete yet.
    theirs: HashSet<(Key, Part)>,
    /// The GC watermark up to which entries that the peer does not hold belong to removed keys.
    peer_gc_watermark: Option<Timestamp>,
    /// Whether the peer has a GC watermark that is not earlier than this node's.
    is_peer_certified: bool,
    direction: Direction,
    /// Used to check that the peer is still an owner.
    membership: Option<&'a Membership>,
    to_push: Vec<KeyedEntry>,
    to_push_bytes: usize,
    /// The keys to fetch, each with the timestamp from its summary.
    to_fetch: Vec<(Key, Timestamp)>,
    to_fetch_bytes: usize,
    moved: ExchangeResult,
}

impl<'a> Exchange<'a> {
    pub(crate) fn new(
        from: &'a ExchangeContext,
        peer: &'a Peer,
        (own_keys, own_buckets): (KeyList, BucketSet),
        peer_gc_watermark: Option<Timestamp>,
        is_peer_certified: bool,
        direction: Direction,
    ) -> Self {
        Self {
            from,
            peer,
            own_buckets,
            own_keys: own_keys.peekable(),
            theirs: HashSet::new(),
            peer_gc_watermark,
            is_peer_certified,
            direction,
            membership: None,
            to_push: Vec::new(),
            to_push_bytes: 0,
            to_fetch: Vec::new(),
            to_fetch_bytes: 0,
            moved: ExchangeResult::default(),
        }
    }

    /// Enables the ownership check: an entry that the peer is missing only counts as deleted while the peer is an
    /// owner. A peer drops a partition only after all owners know that it no longer owns it.
    pub(crate) fn among(self, membership: &'a Membership) -> Self {
        Self { membership: Some(membership), ..self }
    }

    /// Fetches the peer's newer entries in these buckets, and sends it those it is missing. `own_keys` must be this
    /// node's keys in these buckets.
    pub(crate) async fn run(mut self, buckets: &BucketSet) -> Result<ExchangeResult, PeerError> {
        let held = buckets.intersection(&self.own_buckets);
        let bare = buckets.difference(&held);
        if !bare.is_empty() && self.direction != Direction::Send {
            self.pull_buckets(bare).await?;
        }
        if !held.is_empty() {
            self.reconcile_buckets(held).await?;
        }
        self.push().await?;
        Ok(self.moved)
    }

    /// Fetches everything in these buckets.
    async fn pull_buckets(&mut self, buckets: BucketSet) -> Result<(), PeerError> {
        let stream = self.from.transport.pull(self.peer, buckets).await?;
        let mut chunks = Chunks::new(stream, FIRST_CHUNK_TIMEOUT, self.from.peer_timeout);
        while let Some(chunk) = chunks.next().await? {
            self.merge(chunk.entries).await?;
            if self.moved.no_space_here > 0 {
                break;
            }
        }
        Ok(())
    }

    /// Makes both sides equal in these buckets, starting with summaries.
    async fn reconcile_buckets(&mut self, buckets: BucketSet) -> Result<(), PeerError> {
        let stream = self.from.transport.summaries(self.peer, buckets).await?;
        let mut chunks = Chunks::new(stream, FIRST_CHUNK_TIMEOUT, self.from.peer_timeout);
        while let Some(chunk) = chunks.next().await? {
            self.compare_summaries(chunk.entries).await?;
            if let Some(through) = chunk.complete_through {
                self.push_missing(through).await?;
            }
        }
        self.fetch().await
    }

    /// Decides for each summary whether an entry must be sent, and in which direction.
    async fn compare_summaries(&mut self, summaries: Vec<Summary>) -> Result<(), PeerError> {
        self.from.count(|counts| counts.summaries += summaries.len() as u64);
        for theirs in summaries {
            let ours = self.from.replica.read(&theirs.key);
            let ours = ours.get(theirs.part);
            let remedy = SyncAction::of(ours, &theirs, self.peer_gc_watermark);
            // The peer gets the removal with its own bucket. A joining node has to see whether that counts.
            let is_covered = || {
                self.peer_gc_watermark.is_none()
                    && self.from.replica.store().covers(&theirs.key, theirs.version.timestamp)
            };
            if remedy == SyncAction::Unheld || (ours.is_none() && is_covered()) {
                continue;
            }
            self.theirs.insert((theirs.key.clone(), theirs.part));
            match (remedy, ours) {
                (SyncAction::Take, _) if self.direction == Direction::Send => {}
                // One value was refused, so the others need not be sent. Removals have a reserve.
                (SyncAction::Take, _) if self.moved.no_space_here > 0 && !theirs.is_tombstone => {
                    self.moved.no_space_here += 1;
                }
                (SyncAction::Take, _) => self.ask_for(theirs.key, theirs.version.timestamp).await?,
                (SyncAction::Give, Some(ours)) => {
                    self.give(KeyedEntry::new(theirs.key, ours.clone())).await?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn ask_for(&mut self, key: Key, written: Timestamp) -> Result<(), PeerError> {
        if self.to_fetch.last().is_some_and(|(last, _)| *last == key) {
            // Both entries of the key differ, and they come together.
            return Ok(());
        }
        if self.to_fetch.len() >= MAX_FETCHED_KEYS
            || self.to_fetch_bytes + key.stored().len() > MAX_FETCHED_BYTES
        {
            self.fetch().await?;
        }
        self.to_fetch_bytes += key.stored().len();
        self.to_fetch.push((key, written));
        Ok(())
    }

    /// Fetches the requested entries, and merges them in.
    async fn fetch(&mut self) -> Result<(), PeerError> {
        if self.to_fetch.is_empty() {
            return Ok(());
        }
        let wanted = std::mem::take(&mut self.to_fetch);
        let keys: Vec<_> = wanted.iter().map(|(key, _)| key.clone()).collect();
        self.to_fetch_bytes = 0;
        let asked: HashSet<Key> = keys.iter().cloned().collect();
        let mut arrived = HashSet::new();
        let stream = self.from.transport.fetch(self.peer, keys).await?;
        let timeout = self.from.peer_timeout;
        let mut chunks = Chunks::new(stream, timeout, timeout);
        while let Some(mut chunk) = chunks.next().await? {
            // Ignores entries that were not requested.
            let forgotten = |got: &KeyedEntry| self.is_old(got) && got.entry.is_tombstone();
            chunk.entries.retain(|got| !forgotten(got) && asked.contains(&got.key));
            arrived.extend(chunk.entries.iter().map(|got| got.key.clone()));
            self.merge(chunk.entries).await?;
        }
        for (key, written) in wanted.into_iter().filter(|(key, _)| !arrived.contains(key)) {
            // An element that passes through a queue may be gone before it is fetched.
            self.moved.vanished += u64::from(!self.from.replica.read(&key).is_empty());
            self.moved.note(written);
        }
        Ok(())
    }

    /// Merges in what is newer than this node's copies.
    async fn merge(&mut self, entries: Vec<KeyedEntry>) -> Result<(), PeerError> {
        let replica = &self.from.replica;
        let (mut news, mut resurrected) = (Vec::new(), Vec::new());
        for theirs in entries {
            if self.is_old(&theirs) && theirs.entry.is_tombstone() {
                // The peer is about to drop this tombstone.
                continue;
            }
            let (ours, part) = (replica.read(&theirs.key), theirs.entry.part());
            let ours = ours.get(part).cloned();
            self.theirs.insert((theirs.key.clone(), part));
            if ours.as_ref().is_none_or(|ours| theirs.entry.supersedes(ours)) {
                news.push(theirs);
            } else if let Some(ours) = ours.filter(|ours| ours.supersedes(&theirs.entry)) {
                let ours = KeyedEntry::new(theirs.key.clone(), ours);
                // Where one version of a share is held, the counter was not removed.
                if self.is_old(&ours) && ours.key.share().is_none() {
                    resurrected.push(ours);
                    news.push(theirs);
                } else {
                    self.give(ours).await?;
                }
            }
        }
        self.take_out(resurrected).await?;
        let stamps: Vec<_> = news.iter().map(|write| write.entry.version.timestamp).collect();
        let replies = match (self.direction, self.peer_gc_watermark) {
            (Direction::Move(rate), _) => {
                let bytes = news.iter().map(KeyedEntry::payload_bytes).sum::<usize>() as u64;
                self.from.count(|counts| counts.bytes_moved += bytes);
                let pause =
                    tokio::time::sleep(Duration::from_micros(bytes * 1_000_000 / rate.max(1)));
                futures_util::future::join(replica.take_over(news), pause).await.0
            }
            (_, Some(_)) => replica.adopt(news).await,
            (_, None) => replica.apply(news, Origin::Sync).await,
        };
        for (stamp, reply) in stamps.into_iter().zip(replies) {
            match reply {
                Ok(_) => {
                    self.moved.pulled += 1;
                    self.from.count(|counts| counts.entries_pulled += 1);
                    self.moved.note(stamp);
                }
                // The replica logs this. The rest of the data need not wait for it.
                Err(ApplyError::ClockDrift(_)) => self.moved.refused += 1,
                Err(ApplyError::Log(LogError::DiskFull)) => self.moved.no_space_here += 1,
                Err(error) => return Err(PeerError::Rejected(error.to_string())),
            }
        }
        Ok(())
    }

    /// Sends the peer the entries that it is missing in the buckets up to `through`.
    async fn push_missing(&mut self, through: Bucket) -> Result<(), PeerError> {
        let mut resurrected = Vec::new();
        while let Some(key) = self
            .own_keys
            .next_if(|key| self.direction != Direction::Fetch && Bucket::of(key) <= through)
        {
            for ours in self.from.replica.read(&key).into_keyed(&key) {
                if self.theirs.contains(&(key.clone(), ours.entry.part())) {
                    continue;
                }
                let was_forgotten =
                    || self.is_peer_certified && self.from.replica.is_from_old_incarnation(&ours);
                if self.is_old(&ours) || was_forgotten() {
                    resurrected.push(ours);
                } else {
                    self.give(ours).await?;
                }
            }
        }
        self.take_out(resurrected).await?;
        self.theirs.retain(|(key, _)| Bucket::of(key) > through);
        Ok(())
    }

    /// Whether an entry is so old that the peer would hold it, unless its key was removed.
    fn is_old(&self, write: &KeyedEntry) -> bool {
        self.peer_gc_watermark.is_some_and(|gc_watermark| write.effective_time() <= gc_watermark)
    }

    async fn take_out(&mut self, resurrected: Vec<KeyedEntry>) -> Result<(), PeerError> {
        if let Some(membership) =
            self.membership.filter(|it| !resurrected.is_empty() && it.is_partitioned())
        {
            let held = membership.layout().held_by(self.peer.id);
            if resurrected
                .iter()
                .any(|it| !it.key.is_internal() && !held.contains(Partition::of(it.key.as_bytes())))
            {
                return Err(PeerError::Rejected("the partition has moved".into()));
            }
            let was_away = membership.may_have_old_unowned()
                || self.peer_gc_watermark > Some(membership.gc_watermark());
            if !was_away && matches!(self.direction, Direction::Send | Direction::Move(_)) {
                // Clients deleted them during the move, so they need no quarantine.
                tracing::debug!(entries = resurrected.len(), "dropping removed entries of a move");
                let versions: Vec<_> =
                    resurrected.into_iter().map(|it| (it.key, it.entry.version)).collect();
                let dropped = self.from.replica.discard(&versions).await;
                return dropped.map_err(|error| PeerError::Rejected(error.to_string()));
            }
        }
        for ghost in &resurrected {
            self.moved.note(ghost.entry.version.timestamp);
        }
        self.from.resurrected.take_out(resurrected).await
    }

    async fn give(&mut self, write: KeyedEntry) -> Result<(), PeerError> {
        if self.direction == Direction::Fetch
            || (self.moved.no_space_there && !write.entry.is_tombstone())
        {
            return Ok(());
        }
        self.to_push_bytes += write.payload_bytes();
        self.to_push.push(write);
        if self.to_push_bytes >= PUSH_BYTES || self.to_push.len() >= PUSH_ENTRIES {
            self.push().await?;
        }
        Ok(())
    }

    async fn push(&mut self) -> Result<(), PeerError> {
        if self.to_push.is_empty() {
            return Ok(());
        }
        let writes = std::mem::take(&mut self.to_push);
        let sent: Vec<_> =
            writes.iter().map(|it| (it.key.clone(), it.entry.version.timestamp)).collect();
        let (count, payload) = (writes.len() as u64, std::mem::take(&mut self.to_push_bytes));
        self.from.count(|counts| {
            counts.entries_pushed += count;
            counts.bytes_pushed += payload as u64;
        });
        let timeout = transfer_timeout(payload, self.from.peer_timeout);
        match self.from.transport.push(self.peer, writes, timeout).await {
            Ok(()) => {
                self.moved.pushed += count;
                // The peer may only have been missing an entry because its removal was on the way here.
                let store = self.from.replica.store();
                for (_, at) in sent.into_iter().filter(|(key, at)| !store.covers(key, *at)) {
                    self.moved.note(at);
                }
            }
            // This node can still fetch what the peer holds.
            Err(PeerError::DiskFull) => self.moved.no_space_there = true,
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// A stream that must not stall, and must be complete at its end.
pub(crate) struct Chunks<T> {
    stream: Box<dyn EntryStream<T>>,
    /// The timeout for the next chunk, and for those after it.
    timeout: Duration,
    later_timeout: Duration,
    through: Option<Bucket>,
}

impl<T: Send + 'static> Chunks<T> {
    pub(crate) fn new(stream: Box<dyn EntryStream<T>>, first: Duration, then: Duration) -> Self {
        Self { stream, timeout: first, later_timeout: then, through: None }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<EntryChunk<T>>, PeerError> {
        let next = tokio::time::timeout(self.timeout, self.stream.next()).await;
        self.timeout = self.later_timeout;
        let Some(chunk) = next.map_err(|_| PeerError::TimedOut)?.transpose()? else {
            // If the peer stopped in the middle, it may hold more than what has arrived.
            let complete = self.through == Some(Bucket::LAST);
            return if complete { Ok(None) } else { Err(PeerError::TimedOut) };
        };
        self.through = chunk.complete_through.or(self.through);
        Ok(Some(chunk))
    }
}

impl ExchangeResult {
    fn note(&mut self, at: Timestamp) {
        self.oldest = Some(self.oldest.map_or(at, |oldest| oldest.min(at)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Fixture, NOW, TestNode, key, live, version};
    use async_trait::async_trait;
    use lally_domain::{Entry, NodeId};
    use lally_ports::{MockClock, MockPeerTransport, MockQuarantine};
    use mockall::Sequence;

    /// A stream of these chunks.
    struct FixedStream<T>(std::vec::IntoIter<EntryChunk<T>>);

    #[async_trait]
    impl<T: Send + 'static> EntryStream<T> for FixedStream<T> {
        async fn next(&mut self) -> Option<Result<EntryChunk<T>, PeerError>> {
            self.0.next().map(Ok)
        }
    }

    fn says<T: Send + 'static>(chunks: Vec<EntryChunk<T>>) -> Box<dyn EntryStream<T>> {
        Box::new(FixedStream(chunks.into_iter()))
    }

    /// A complete stream of these entries.
    fn whole<T: Send + 'static>(entries: Vec<T>) -> Box<dyn EntryStream<T>> {
        says(vec![EntryChunk { entries, complete_through: Some(Bucket::LAST) }])
    }

    fn summary(name: &str, entry: &Entry) -> Summary {
        Summary::of(key(name), entry)
    }

    fn keyed(name: &str, at: u64) -> KeyedEntry {
        KeyedEntry::new(key(name), live(at, "v"))
    }

    /// The result of an exchange of all buckets with a peer that answers like this.
    async fn exchange(
        node: &TestNode,
        own_keys: &[&str],
        transport: MockPeerTransport,
        quarantine: MockQuarantine,
        peer_gc_watermark: Option<u64>,
    ) -> Result<(ExchangeResult, ComparisonStats), PeerError> {
        let replica = Arc::clone(node.node.replica());
        let mut clock = MockClock::new();
        clock.expect_now().returning(|| Timestamp::from_nanos(NOW));
        let resurrected =
            ResurrectedEntries::new(Arc::clone(&replica), Arc::new(quarantine), Arc::new(clock));
        let sides = ExchangeContext {
            replica,
            transport: Arc::new(transport),
            resurrected,
            peer_timeout: Duration::from_secs(2),
            scans: StoreScans::InPlace,
            counts: Mutex::default(),
        };
        let peer = Peer { id: NodeId::new(2), addr: "10.0.0.2:1".into() };
        let mut own_keys: Vec<_> = own_keys.iter().map(|name| key(name)).collect();
        own_keys.sort_by_key(Bucket::of);
        let buckets: BucketSet = own_keys.iter().map(Bucket::of).collect();
        let peer_gc_watermark = peer_gc_watermark.map(Timestamp::from_nanos);
        let moved = Exchange::new(
            &sides,
            &peer,
            (own_keys.into_iter().collect(), buckets.clone()),
            peer_gc_watermark,
            false,
            Direction::Both,
        )
        .run(&buckets)
        .await?;
        let counts = *sides.counts.lock();
        Ok((moved, counts))
    }

    #[tokio::test]
    async fn newer_entries_move_in_both_directions() {
        let node = Fixture::with_peers([2]).build();
        node.hold("same", live(5, "v"));
        node.hold("newer", live(5, "v"));
        node.hold("older", live(5, "v"));
        node.hold("missing", live(5, "v"));
        let mut transport = MockPeerTransport::new();
        transport.expect_summaries().times(1).returning(|_, _| {
            let said = [("same", live(5, "v")), ("newer", live(4, "v")), ("older", live(6, "v"))];
            Ok(whole(said.iter().map(|(name, entry)| summary(name, entry)).collect()))
        });
        transport.expect_fetch().times(1).returning(|_, keys| {
            assert_eq!(keys, [key("older")]);
            // This includes one that was not requested.
            Ok(whole(vec![keyed("older", 6), keyed("more", 1)]))
        });
        transport.expect_push().times(1).returning(|_, mut writes, _| {
            writes.sort_by(|a, b| a.key.cmp(&b.key));
            assert_eq!(writes, [keyed("missing", 5), keyed("newer", 5)]);
            Ok(())
        });
        let keys = ["same", "newer", "older", "missing"];
        let outcome = exchange(&node, &keys, transport, MockQuarantine::new(), None).await;
        let (moved, counts) = outcome.unwrap();
        assert_eq!((moved.pulled, moved.pushed, moved.vanished), (1, 2, 0));
        assert_eq!((counts.summaries, counts.entries_pulled, counts.entries_pushed), (3, 1, 2));
        assert_eq!((node.held("older"), node.held("more")), (Some(live(6, "v")), None));
    }

    /// Tombstones are pushed, so the peer does not have to fetch them.
    #[tokio::test]
    async fn tombstone_is_pushed_to_peer_with_missing_or_older_entry() {
        let node = Fixture::with_peers([2]).build();
        for name in ["lacking", "older"] {
            node.hold(name, Entry::tombstone(version(5)));
        }
        let mut transport = MockPeerTransport::new();
        transport
            .expect_summaries()
            .times(1)
            .returning(|_, _| Ok(whole(vec![summary("older", &live(4, "v"))])));
        transport.expect_push().times(1).returning(|_, mut writes, _| {
            writes.sort_by(|a, b| a.key.cmp(&b.key));
            let removal = |name| KeyedEntry::new(key(name), Entry::tombstone(version(5)));
            assert_eq!(writes, ["lacking", "older"].map(removal));
            Ok(())
        });
        let keys = ["lacking", "older"];
        let outcome = exchange(&node, &keys, transport, MockQuarantine::new(), None).await;
        assert_eq!(outcome.unwrap().0.pushed, 2);
    }

    /// The peer may have held the vanished entry as a tombstone. So this node's copy must be checked again. It must
    /// not count as equal, or as missing at the peer.
    #[tokio::test]
    async fn entry_that_vanishes_before_fetch_is_counted_and_not_synced() {
        let node = Fixture::with_peers([2]).build();
        node.hold("k", live(5, "v"));
        let mut transport = MockPeerTransport::new();
        let theirs = summary("k", &Entry::tombstone(version(6)));
        transport.expect_summaries().returning(move |_, _| Ok(whole(vec![theirs.clone()])));
        transport.expect_fetch().returning(|_, _| Ok(whole(Vec::new())));
        let outcome = exchange(&node, &["k"], transport, MockQuarantine::new(), None).await;
        let (moved, _) = outcome.unwrap();
        assert_eq!((moved.pulled, moved.pushed, moved.vanished), (0, 0, 1));
        assert_eq!(node.held("k"), Some(live(5, "v")));
    }

    #[tokio::test]
    async fn truncated_stream_fails_and_keeps_local_entries() {
        for peer_gc_watermark in [None, Some(9)] {
            let node = Fixture::with_peers([2]).build();
            node.hold("k", live(5, "v"));
            let mut transport = MockPeerTransport::new();
            transport.expect_summaries().returning(|_, _| Ok(says(Vec::new())));
            let quarantine = MockQuarantine::new();
            let outcome = exchange(&node, &["k"], transport, quarantine, peer_gc_watermark).await;
            assert_eq!(outcome.unwrap_err(), PeerError::TimedOut);
            assert_eq!(node.held("k"), Some(live(5, "v")));
        }
    }

    /// The peer holds an older version of one entry, does not hold the second, and is about to drop the
    /// tombstone of the third. All three belong to removed keys. An entry that is newer than the
    /// GC watermark does not.
    #[tokio::test]
    async fn entries_below_peer_gc_watermark_are_quarantined_not_pushed() {
        const GC_WATERMARK: u64 = 10;
        let node = Fixture::with_peers([2]).build();
        for name in ["older there", "unknown there", "removed there"] {
            node.hold(name, live(5, "v"));
        }
        node.hold("new", live(11, "v"));
        let mut transport = MockPeerTransport::new();
        transport.expect_summaries().times(1).returning(|_, _| {
            let removed = summary("removed there", &Entry::tombstone(version(6)));
            Ok(whole(vec![summary("older there", &live(4, "v")), removed]))
        });
        transport.expect_fetch().times(1).returning(|_, keys| {
            assert_eq!(keys, [key("older there")]);
            Ok(whole(vec![keyed("older there", 4)]))
        });
        transport.expect_push().times(1).returning(|_, writes, _| {
            assert_eq!(writes, [keyed("new", 11)]);
            Ok(())
        });
        let aside: Arc<Mutex<Vec<Key>>> = Arc::default();
        let (mut quarantine, kept) = (MockQuarantine::new(), Arc::clone(&aside));
        quarantine.expect_keep().returning(move |resurrected, _, _| {
            kept.lock().extend(resurrected.iter().map(|ghost| ghost.key.clone()));
            Ok("a file".into())
        });
        let keys = ["older there", "unknown there", "removed there", "new"];
        exchange(&node, &keys, transport, quarantine, Some(GC_WATERMARK)).await.unwrap();
        let mut aside = aside.lock().clone();
        aside.sort();
        assert_eq!(aside, ["older there", "removed there", "unknown there"].map(key));
        let held = ["older there", "unknown there", "removed there", "new"].map(|k| node.held(k));
        assert_eq!(held, [Some(live(4, "v")), None, None, Some(live(11, "v"))]);
    }

    #[tokio::test]
    async fn large_difference_is_fetched_in_bounded_batches() {
        const KEYS: usize = 9_000;
        let names: Vec<_> = (0..KEYS).map(|n| format!("{n:040}")).collect();
        let mut own = Vec::new();
        let node = Fixture::with_peers([2]).build();
        for name in &names {
            node.hold(name, live(1, "v"));
            own.push(name.as_str());
        }
        let mut transport = MockPeerTransport::new();
        let said: Vec<_> = names.iter().map(|name| summary(name, &live(2, "v"))).collect();
        transport.expect_summaries().returning(move |_, _| Ok(whole(said.clone())));
        let mut order = Sequence::new();
        for part in [4_096, 4_096, KEYS - 2 * 4_096] {
            transport.expect_fetch().times(1).in_sequence(&mut order).returning(move |_, keys| {
                assert_eq!(keys.len(), part);
                let entry = |key: Key| KeyedEntry::new(key, live(2, "v"));
                Ok(whole(keys.into_iter().map(entry).collect()))
            });
        }
        let outcome = exchange(&node, &own, transport, MockQuarantine::new(), None).await;
        let (moved, _) = outcome.unwrap();
        assert_eq!((moved.pulled, moved.vanished), (KEYS as u64, 0));
    }
}
