//! `AntiEntropy`: compares two nodes. This alone is enough to make replicas equal.
//!
//! Two nodes compare their digests. If these differ, the nodes compare the digests of groups of buckets, then
//! those of the buckets in groups that differ. Entries that differ in those buckets are sent in both
//! directions (`exchange.rs`) and merged in as usual. A second look, a moment later, filters out differences
//! that are only writes in flight. An interrupted comparison loses nothing: what was exchanged is merged, and
//! the next comparison finds the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::join;
use lally_domain::layout::{Layout, ShardId};
use lally_domain::{
    Bucket, BucketSet, DigestLevel, Evidence, GROUP_BUCKETS, Group, KeyList, Liveness,
    MatchingComparison, NodeId, Phase, Timestamp,
};
use lally_ports::{Announcement, Clock, ComparisonStats, LogError, NotCertified, Peer, PeerError};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::peers::membership::Membership;
use crate::router::shards::Shards;
use crate::runtime::settings::transfer_timeout;

use super::exchange::{Direction, Exchange, ExchangeContext, ExchangeResult, FIRST_CHUNK_TIMEOUT};

/// The delay before differing digests are checked again. A write takes less time to reach a peer that is up.
const RECHECK_DELAY: Duration = Duration::from_millis(100);

/// The maximum number of rounds in one comparison. Under constant writes, the last differences are always
/// writes in flight. So a comparison that needs more rounds is repeated later.
const MAX_ROUNDS: usize = 8;

/// Entries that were stamped this long before a round began were missing, not in flight.
const MAX_IN_FLIGHT_AGE_NS: u64 = 2_000_000_000;

/// How often to check whether a full disk has space again.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long after a failed comparison a peer is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Whether differences are checked twice before they are exchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DifferenceCheck {
    /// Exchange differences at once, because this node is known to be missing data.
    Once,
    /// Look again first, because most differences between two complete nodes are writes in flight.
    Twice,
}

/// The result of a comparison with a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compared {
    /// Both hold the same data.
    Equal,
    /// This node holds everything that the peer holds. The peer has no disk space for the rest.
    Ahead,
    /// The peer holds more, and this node has no disk space for it.
    NoSpace,
    /// They differ, because of writes in flight or a wrong clock.
    Different,
}

pub(crate) struct AntiEntropy {
    /// A weak reference, because `Shards` holds the `AntiEntropy`.
    pub(crate) shards: OnceLock<Weak<Shards>>,
    membership: Arc<Membership>,
    exchange_context: ExchangeContext,
    clock: Arc<dyn Clock>,
    /// Peers to compare with as soon as possible.
    due: Mutex<BTreeSet<NodeId>>,
    wake: Notify,
    /// Whether the last comparison with a peer found them equal.
    in_sync: Mutex<BTreeMap<NodeId, bool>>,
    /// The latest comparisons that found equal data, as evidence for a GC watermark.
    evidence: Mutex<Evidence>,
    /// Only one comparison runs at a time. Two at once would exchange the same entries twice.
    comparing: tokio::sync::Mutex<()>,
}

impl AntiEntropy {
    pub(crate) fn new(
        membership: Arc<Membership>,
        exchange_context: ExchangeContext,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            shards: OnceLock::new(),
            membership,
            exchange_context,
            clock,
            due: Mutex::default(),
            wake: Notify::new(),
            in_sync: Mutex::default(),
            evidence: Mutex::default(),
            comparing: tokio::sync::Mutex::default(),
        }
    }

    /// Requests a comparison with a node as soon as possible.
    pub(crate) fn request(&self, node: NodeId) {
        self.due.lock().insert(node);
        self.in_sync.lock().insert(node, false);
        self.wake.notify_one();
    }

    /// Whether the last comparison with a node found them equal.
    pub(crate) fn is_in_sync(&self, node: NodeId) -> bool {
        self.in_sync.lock().get(&node).copied().unwrap_or(false)
    }

    /// Marks a peer as in sync, as if a comparison had just found equal data.
    #[cfg(test)]
    pub(crate) fn assume_in_sync(&self, node: NodeId) {
        self.in_sync.lock().insert(node, true);
    }

    /// Counts of what was compared and exchanged since the start.
    pub(crate) fn counts(&self) -> ComparisonStats {
        let mut now = ComparisonStats::default();
        self.exchange_context.count(|counts| now = *counts);
        now
    }

    /// Runs anti-entropy for as long as the node runs. Compares with all peers that are due. Every `interval` on
    /// average, it also picks a random peer, and a random one among those that were not in sync last time.
    pub(crate) async fn run(&self, interval: Duration, random_seed: u64) {
        let mut random = StdRng::seed_from_u64(random_seed);
        let mut next_round = Instant::now() + interval.mul_f64(random.random_range(0.5..1.5));
        loop {
            tokio::select! {
                // In this order, so that nodes that are always due do not delay the regular
                // round.
                biased;
                () = tokio::time::sleep_until(next_round) => {
                    next_round += interval.mul_f64(random.random_range(0.5..1.5));
                    self.pick_one(&mut random);
                }
                () = self.wake.notified() => {}
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
            let replica = &self.exchange_context.replica;
            let missed = replica.missed.count();
            let has_space_again = replica.missed.any() && !replica.is_full();
            if has_space_again {
                self.due.lock().extend(self.membership.view().peers().map(|node| node.id));
            }
            if self.compare_with_all_due().await {
                if has_space_again {
                    replica.missed.note_recovered(missed);
                }
            } else {
                tokio::time::sleep(RETRY_AFTER).await;
                self.wake.notify_one();
            }
        }
    }

    /// Compares with one peer until both hold the same data, as far as that is possible.
    pub(crate) async fn reconcile(
        &self,
        peer: &Peer,
        first: DifferenceCheck,
    ) -> Result<Compared, PeerError> {
        let _turn = self.comparing.lock().await;
        if self.membership.is_from_other_cluster() {
            return Err(PeerError::Rejected(
                "this node has not left its former cluster yet".into(),
            ));
        }
        let generation = self.membership.view().get(peer.id).map(|node| node.generation);
        let peer_gc_watermark = self.peer_gc_watermark(peer.id);
        let result = self.rounds(peer, first, peer_gc_watermark).await;
        self.in_sync.lock().insert(peer.id, matches!(result, Ok((Compared::Equal, _))));
        let (compared, (began, time)) = match result {
            // For example, a resurrected entry could not be removed.
            Err(PeerError::Rejected(_)) if self.exchange_context.replica.is_full() => {
                return Ok(Compared::NoSpace);
            }
            other => other?,
        };
        if matches!(compared, Compared::Equal | Compared::Ahead) {
            self.membership.note_compared(peer.id);
        }
        if let (Compared::Equal, Some(generation)) = (compared, generation) {
            self.evidence.lock().record(peer.id, MatchingComparison { generation, began, time });
        }
        // In a partitioned cluster, one peer only vouches for a part of the data.
        if let (Compared::Equal | Compared::Ahead, Some(gc_watermark)) =
            (compared, peer_gc_watermark)
            && !self.membership.is_partitioned()
        {
            // The peer holds everything up to its GC watermark, and this node holds the same.
            match self.exchange_context.replica.certify(gc_watermark, began).await {
                Err(NotCertified::Log(LogError::DiskFull)) => return Ok(Compared::NoSpace),
                certified => {
                    certified.map_err(|error| PeerError::Rejected(error.to_string()))?;
                }
            }
            self.membership.reannounce();
        }
        Ok(compared)
    }

    /// Fetches this node's missing entries in one pass. Afterwards it has everything that the peer had before. Does
    /// not wait for other comparisons, whose peer may hang.
    pub(crate) async fn pull_once(&self, peer: &Peer, shard: ShardId) -> Result<(), PeerError> {
        let mut scope = self.common_layout(peer).await?.map(|it| BucketSet::of(&it.kept_by(shard)));
        if let Some(scope) = &mut scope {
            scope.insert(Bucket::INTERNAL);
        }
        self.transfer(peer, scope.as_ref(), None, Direction::Fetch).await
    }

    /// Syncs the buckets in `scope`, or all, in one pass. Fails if either side rejects an entry. Not cancel safe.
    pub(crate) async fn transfer(
        &self,
        peer: &Peer,
        scope: Option<&BucketSet>,
        peer_gc_watermark: Option<Timestamp>,
        direction: Direction,
    ) -> Result<(), PeerError> {
        let differing = self.differing(peer, scope).await?;
        if differing.is_empty() {
            return Ok(());
        }
        match self.exchange(peer, differing, peer_gc_watermark, direction).await? {
            ExchangeResult { no_space_there: true, .. } => Err(PeerError::DiskFull),
            ExchangeResult { refused: 0, no_space_here: 0, .. } => Ok(()),
            _ => Err(PeerError::Rejected("this node refuses some of its entries".into())),
        }
    }

    /// Brings both nodes to the later of their layouts, and returns it. `None` if the cluster is not partitioned.
    async fn common_layout(&self, peer: &Peer) -> Result<Option<Arc<Layout>>, PeerError> {
        if !self.membership.is_partitioned()
            && self.membership.peer_states().layout_of(peer.id).version == 0
        {
            return Ok(None);
        }
        let shards = self.shards.get().and_then(Weak::upgrade).ok_or(PeerError::TimedOut)?;
        shards.align(peer.id, None).await.ok_or(PeerError::TimedOut)?;
        Ok(Some(self.membership.layout()))
    }

    /// Asks a node for its GC watermark, and returns whether this node has reached it. If not, it may hold keys whose tombstones
    /// are gone, and fetching does not remove them.
    pub(crate) async fn has_gc_watermark_of(&self, node: NodeId) -> bool {
        let Some(peer) = self.membership.view().get(node).map(Peer::from) else { return false };
        let ours = Announcement { called: peer.addr.clone(), ..self.membership.announcement() };
        let context = &self.exchange_context;
        let theirs = context.transport.announce(&peer.addr, ours, context.peer_timeout).await;
        theirs.is_ok_and(|theirs| theirs.gc_watermark <= self.membership.gc_watermark())
    }

    /// The evidence from all comparisons so far.
    pub(crate) fn evidence(&self) -> Evidence {
        let mut evidence = self.evidence.lock();
        if let Some(at) = self.exchange_context.replica.fence().last_late() {
            evidence.invalidate_comparisons(at);
        }
        evidence.clone()
    }

    /// Entries moved to the quarantine.
    pub(crate) fn quarantined(&self) -> u64 {
        self.exchange_context.resurrected.count()
    }

    /// The GC watermark of a node, if it is later than this node's and this node is joining. Entries that are
    /// older and unknown to that node belong to removed keys. A joined node is about to be asked itself.
    /// While some nodes do not know each other, this is `None`, because the GC watermark says nothing about the
    /// data of another cluster.
    fn peer_gc_watermark(&self, peer: NodeId) -> Option<Timestamp> {
        let (theirs, view) =
            (self.membership.peer_states().gc_watermark_of(peer), self.membership.view());
        if view.me().phase != Phase::Joining || theirs <= self.membership.gc_watermark() {
            return None;
        }
        let joined: Vec<_> =
            view.peers().filter(|m| m.phase == Phase::Joined).map(|m| m.id).collect();
        (!self.membership.peer_states().any_unknown_to_each_other(&joined)).then_some(theirs)
    }

    /// Runs the rounds of a comparison. Returns the result, and when the last round began, as uptime and node time.
    async fn rounds(
        &self,
        peer: &Peer,
        first: DifferenceCheck,
        peer_gc_watermark: Option<Timestamp>,
    ) -> Result<(Compared, (Duration, Timestamp)), PeerError> {
        let now = || (self.clock.uptime(), self.clock.now());
        let mut began = now();
        for round in 0..MAX_ROUNDS {
            began = now();
            self.exchange_context.count(|counts| counts.rounds += 1);
            let shared = self
                .common_layout(peer)
                .await?
                .map(|it| it.shared_by(self.membership.me(), peer.id));
            let mut scope = shared.as_ref().map(BucketSet::of);
            if let Some(scope) = &mut scope {
                scope.insert(Bucket::INTERNAL);
            }
            let mut differing = self.differing(peer, scope.as_ref()).await?;
            if differing.is_empty() {
                return Ok((Compared::Equal, began));
            }
            if round > 0 || first == DifferenceCheck::Twice {
                tokio::time::sleep(RECHECK_DELAY).await;
                differing = differing.intersection(&self.differing(peer, scope.as_ref()).await?);
                if differing.is_empty() {
                    return Ok((Compared::Equal, began));
                }
            }
            if let Some(gc_watermark) = peer_gc_watermark.filter(|_| round == 0) {
                self.exchange_context.renew_removals(peer, differing.clone(), gc_watermark).await?;
            }
            let moved = self.exchange(peer, differing, peer_gc_watermark, Direction::Both).await?;
            if moved.pulled + moved.pushed + moved.refused > 0 {
                tracing::info!(peer = %peer.id, pulled = moved.pulled, pushed = moved.pushed,
                    refused = moved.refused, "data synced with a node");
            }
            if moved.refused > 0 {
                // They are missing here until its clock is right, or until their time has come.
                break;
            }
            if moved.no_space_here > 0 {
                return Ok((Compared::NoSpace, began));
            }
            let settled = moved.vanished == 0
                && moved.oldest.is_none_or(|at| began.1.nanos_after(at) < MAX_IN_FLIGHT_AGE_NS);
            if settled && moved.no_space_there {
                return Ok((Compared::Ahead, began));
            }
            if settled && round > 0 {
                return Ok((Compared::Equal, began));
            }
        }
        Ok((Compared::Different, began))
    }

    /// The buckets in which this node and the peer differ.
    async fn differing(
        &self,
        peer: &Peer,
        scope: Option<&BucketSet>,
    ) -> Result<BucketSet, PeerError> {
        let theirs = self
            .exchange_context
            .transport
            .digest(peer, self.exchange_context.peer_timeout)
            .await?;
        if theirs == self.exchange_context.replica.store().digest() {
            return Ok(BucketSet::none());
        }
        let store = self.exchange_context.replica.store();
        let groups = (0..=u8::MAX).map(Group::new);
        let mut groups: Vec<_> =
            groups.filter(|group| scope.is_none_or(|it| it.has_any_of(*group))).collect();
        if groups.len() > 1 {
            let theirs = self.level_digests(peer, DigestLevel::Groups).await?;
            let differing =
                DigestLevel::differing_groups(&store.level_digests(&DigestLevel::Groups), &theirs);
            groups.retain(|group| differing.binary_search(group).is_ok());
        }
        if scope.is_some() && groups.is_empty() {
            return Ok(BucketSet::none());
        }
        let level = DigestLevel::BucketsOf(groups.clone());
        let theirs = self.level_digests(peer, level.clone()).await?;
        let all = BucketSet::differing(&groups, &store.level_digests(&level), &theirs);
        Ok(scope.map(|scope| all.intersection(scope)).unwrap_or(all))
    }

    async fn level_digests(&self, peer: &Peer, level: DigestLevel) -> Result<Vec<u64>, PeerError> {
        let is_scan = matches!(level, DigestLevel::SlicesOf(_));
        let timeout =
            if is_scan { FIRST_CHUNK_TIMEOUT } else { self.exchange_context.peer_timeout };
        let timeout = transfer_timeout(level.len() * size_of::<u64>(), timeout);
        self.exchange_context.transport.level_digests(peer, level, timeout).await
    }

    /// Fetches the peer's newer entries in these buckets, or sends it those it is missing, or both.
    async fn exchange(
        &self,
        peer: &Peer,
        mut buckets: BucketSet,
        peer_gc_watermark: Option<Timestamp>,
        direction: Direction,
    ) -> Result<ExchangeResult, PeerError> {
        self.exchange_context.count(|counts| counts.differing_buckets += buckets.len() as u64);
        let store = self.exchange_context.replica.store();
        let large = buckets.each_partition().filter(|it| store.is_large(*it));
        // The request for the summaries must stay short.
        for partition in large.take(1_024).collect::<Vec<_>>() {
            let level = DigestLevel::SlicesOf(partition);
            let theirs = self.level_digests(peer, level.clone());
            let ours =
                self.exchange_context.scans.run(store, move |store| store.level_digests(&level));
            let (ours, theirs) = join(ours, theirs).await;
            buckets.keep_differing_slices(partition, &ours, &theirs?);
        }
        let wanted = buckets.clone();
        let own_keys = self.exchange_context.scans.run(store, move |store| {
            if direction == Direction::Fetch {
                // Finding its keys is a scan. It only needs to know where it has any.
                let groups: Vec<_> =
                    (0..=u8::MAX).map(Group::new).filter(|it| wanted.has_any_of(*it)).collect();
                return (
                    KeyList::default(),
                    BucketSet::differing(
                        &groups,
                        &store.level_digests(&DigestLevel::BucketsOf(groups.clone())),
                        &vec![0; groups.len() * GROUP_BUCKETS],
                    ),
                );
            }
            let keys = store.keys_in(&wanted);
            let buckets = keys.clone().map(|key| Bucket::of(&key)).collect();
            (keys, buckets)
        });
        let own_keys = own_keys.await;
        let theirs = self.membership.peer_states().gc_watermark_of(peer.id);
        let is_certified = theirs > Timestamp::ZERO && theirs >= self.membership.gc_watermark();
        Exchange::new(
            &self.exchange_context,
            peer,
            own_keys,
            peer_gc_watermark,
            is_certified,
            direction,
        )
        .among(&self.membership)
        .run(&buckets)
        .await
    }

    /// Compares data with all peers that are due. Returns whether every comparison succeeded.
    async fn compare_with_all_due(&self) -> bool {
        let view = self.membership.view();
        let due = std::mem::take(&mut *self.due.lock());
        let mut all_succeeded = true;
        for id in due {
            // A joining node fetches its missing data. If all others sent it everything, they would
            // only disturb it.
            let Some(node) = view.get(id).filter(|m| m.phase == Phase::Joined) else { continue };
            if view.liveness(id) == Liveness::Down {
                continue;
            }
            let outcome = self.reconcile(&Peer::from(node), DifferenceCheck::Twice).await;
            if let Err(error) = &outcome {
                tracing::debug!(peer = %id, %error, "data comparison failed");
            }
            if matches!(outcome, Ok(Compared::Different) | Err(_)) {
                all_succeeded = false;
                self.due.lock().insert(id);
            }
        }
        all_succeeded
    }

    fn pick_one(&self, random: &mut StdRng) {
        let view = self.membership.view();
        let up: Vec<_> =
            view.peers().map(|m| m.id).filter(|id| view.liveness(*id) == Liveness::Alive).collect();
        let not_in_sync: Vec<_> = up.iter().copied().filter(|id| !self.is_in_sync(*id)).collect();
        for candidates in [up, not_in_sync].iter().filter(|candidates| !candidates.is_empty()) {
            let picked = random.random_range(0..candidates.len());
            self.due.lock().extend(candidates.get(picked));
        }
    }
}
