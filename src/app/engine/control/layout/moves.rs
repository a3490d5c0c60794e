//! What a node does in a move: as a new owner it copies and catches up, and as a former one it hands over and drops.
//!
//! All of it is anti-entropy over some partitions, so each step can be repeated after a break. [`Handover`] has the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use lally_domain::layout::{
    Handover, LayoutId, Move, MoveId, MoveProgress, NodeReport, PartitionSet, Sealed, ShardId,
};
use lally_domain::{Bucket, BucketSet, Key, NodeId, Placement, Pressure, Timestamp};
use lally_ports::{Peer, Service};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::Keyspace;
use crate::repair::exchange::Direction;
use crate::router::shards::Shards;
use crate::shard::shard::Shard;

/// How often copies are refreshed until their switch, and how often a node looks for unowned entries.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long a node waits before it tries to catch up again.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// How long the disk may take to sync a copy.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);

/// How many partitions are handed over at a time, and how many entries are dropped at a time.
const UNOWNED_PARTITIONS: usize = 512;
const DROPPED_ENTRIES: usize = 512;

#[derive(Default)]
pub(crate) struct Moves {
    /// For each move to this node: in which of its generations it has copied the data.
    copied: Mutex<BTreeMap<MoveId, u64>>,
    /// What each incoming move is waiting for.
    waits: Mutex<BTreeMap<MoveId, String>>,
    /// The moves whose catch-up task has been started.
    begun: Mutex<BTreeSet<MoveId>>,
    wake: Notify,
}

/// A step that one node asks another to take. See [`Handover`] for `Drain` and `Seal`.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum MoveStep {
    Drain(ShardId),
    /// Seals a shard. The number is the layout version of the switch.
    Seal(ShardId, u64),
    /// Fetches the internal keys from the requesting node.
    FetchInternalKeys,
}

/// The response to an align request, sent once the responder has the requester's layout.
#[derive(Serialize, Deserialize)]
pub(crate) struct Aligned {
    layout: LayoutId,
    /// The responder's generation, if it has joined.
    joined: Option<u64>,
    gc_watermark: Timestamp,
    /// The latest timestamp that the responder has issued or seen.
    last: Timestamp,
    /// The responder's role in each of its shards.
    roles: BTreeMap<ShardId, Sealed>,
}

impl Shards {
    /// Brings this node and `node` to the later of their layouts, and asks `node` to take a step. Cancel safe.
    pub(crate) async fn align(
        self: &Arc<Self>,
        node: NodeId,
        step: Option<MoveStep>,
    ) -> Option<Aligned> {
        let request = (self.layout().id, step);
        let theirs: Aligned = self
            .call::<_, Option<_>>(node, Service::Align, &request, self.root.role.timeout)
            .await??;
        // A clock that is too far ahead is not followed. Its entries are refused anyway.
        self.root.replica.hlc.observe(theirs.last).ok();
        self.catch_up_layout(node, theirs.layout.version).await.then_some(theirs)
    }

    /// Aligns with all nodes, until the primary and half of the owners of each shard have responded. Returns whether
    /// that happened before the deadline. Afterwards this node's clock is past theirs. Cancel safe.
    pub(crate) async fn align_all(
        self: &Arc<Self>,
        step: Option<MoveStep>,
        deadline: Instant,
    ) -> bool {
        let ask = |id, at| async move {
            sleep_until(at).await;
            (id, self.align(id, step).await)
        };
        let (mut asked, mut answers, mut open) =
            (BTreeSet::new(), BTreeMap::new(), FuturesUnordered::new());
        loop {
            for id in self.reachable().into_iter().chain([self.root.rpc.me]) {
                if asked.insert(id) {
                    open.push(ask(id, Instant::now()));
                }
            }
            let Ok(Some((id, answer))) = timeout_at(deadline, open.next()).await else {
                return false;
            };
            answers.extend(answer.filter(|it| it.joined.is_some()).map(|it| (id, it)));
            let is_heard = |shard: &ShardId| {
                let owners = self.owners_among(*shard, &answers);
                owners.is_complete() && !owners.may_miss_primary()
            };
            // A shard without partitions gets the clock and the internal keys when it catches up with a move.
            let layout = self.layout();
            if layout.shards().keys().all(|id| is_heard(id) || layout.kept_by(*id).is_empty()) {
                return true;
            }
            // Its roles or its shards may change.
            open.push(ask(id, Instant::now() + RETRY_AFTER));
        }
    }

    pub(crate) async fn answer_align(
        self: Arc<Self>,
        from: NodeId,
        request: (LayoutId, Option<MoveStep>),
    ) -> Option<Aligned> {
        let ((layout, step), root) = (request, &self.root);
        if !self.catch_up_layout(from, layout.version).await
            || ![0, self.layout().id.origin].contains(&layout.origin)
        {
            return None;
        }
        if let Some(MoveStep::Drain(shard) | MoveStep::Seal(shard, _)) = step {
            let path = self.path(shard)?;
            if let Some(MoveStep::Seal(_, version)) = step {
                self.seal(shard, version);
            } else {
                timeout(root.role.timeout, path.state.running.settled()).await.ok()?;
            }
            timeout(root.role.timeout, root.replica.settled()).await.ok()?;
        }
        if matches!(step, Some(MoveStep::FetchInternalKeys)) && from != root.rpc.me {
            root.pull_from(from).await.then_some(())?;
        }
        let role_in = |path: Arc<Shard>| {
            let view = path.role.view();
            (path.shard, Sealed { term: view.term, is_primary: view.is_me && view.is_ready })
        };
        let roles = self.own_paths().into_iter().map(role_in).collect();
        let (gc_watermark, last) = (root.replica.gc_watermark(), root.replica.hlc.last());
        Some(Aligned { layout: self.layout().id, joined: self.joined(), gc_watermark, last, roles })
    }

    /// The generation of this node, if it has joined.
    fn joined(&self) -> Option<u64> {
        let view = self.root.membership.view();
        view.has_joined().then_some(view.me().generation)
    }

    /// The moves in which this node is a new owner.
    fn incoming(&self) -> Vec<Move> {
        let layout = self.layout();
        layout
            .moves()
            .iter()
            .filter(|it| layout.is_owner(self.root.rpc.me, it.to))
            .cloned()
            .collect()
    }

    /// The partitions in which this node has data that it should not have.
    pub(crate) fn unowned(&self) -> PartitionSet {
        self.root.replica.store().used(&self.layout().foreign_to(self.root.rpc.me))
    }

    fn has_copy(&self, it: &Move) -> bool {
        self.layout().is_owner(self.root.rpc.me, it.from)
            || self.moves.copied.lock().get(&it.id).is_some_and(|it| Some(*it) == self.joined())
    }

    pub(crate) fn report(&self) -> NodeReport {
        let (ownership, memory) = (self.root.membership.ownership(), self.root.memory.own());
        let progress = |it: &Move| {
            let waiting = |text: &str| MoveProgress::Waiting(text.to_owned());
            if self.joined().is_none() {
                waiting("joins the cluster")
            } else if ownership.caught_up().contains(&it.id) {
                MoveProgress::CaughtUp
            } else if it.switched.is_some() || !self.has_copy(it) {
                waiting(
                    self.moves.waits.lock().get(&it.id).map_or("copies the data", String::as_str),
                )
            } else if self.path(it.to).is_some_and(|path| path.role.view().is_ready) {
                MoveProgress::Copied
            } else {
                waiting("hears no primary among the new owners")
            }
        };
        NodeReport {
            version: ownership.layout().id.version,
            zone: self.settings.zone.clone(),
            max_memory: self.root.live.limits().max_memory.as_bytes().unwrap_or_default(),
            live_bytes: memory.live,
            evicts: self.root.memory.may_evict(),
            keys: self.root.replica.store().stats().keys,
            needs_gc_watermark: memory.pressure() >= Pressure::Short,
            unowned: self.unowned().len(),
            moves: self.incoming().iter().map(|it| (it.id, progress(it))).collect(),
        }
    }

    /// Copies and drops partitions, for as long as the node runs. One task does both, since a partition may come back.
    pub(crate) async fn run_moves(self: Arc<Self>) {
        loop {
            if self.root.membership.is_partitioned() {
                timeout(INTERVAL, self.moves.wake.notified()).await.ok();
            } else {
                self.moves.wake.notified().await;
            }
            let (layout, mut incoming) = (self.layout(), self.incoming());
            if let Some(generation) =
                self.joined().filter(|_| self.root.membership.may_have_old_unowned())
            {
                let others = PartitionSet::all().difference(&layout.held_by(self.root.rpc.me));
                if self.root.replica.store().used(&others).is_empty() {
                    self.root.membership.note_no_unowned(generation);
                }
            }
            incoming
                .retain(|it| it.switched.is_none() && !layout.is_owner(self.root.rpc.me, it.from));
            for it in incoming {
                if self.layout().moves().contains(&it)
                    && let Err(why) = self.copy(&it, self.settings.transfer_rate).await
                {
                    self.moves.waits.lock().insert(it.id, why);
                }
            }
            let (unowned, layout) = (self.unowned(), self.layout());
            for (id, shard) in layout.shards().iter().filter(|_| self.joined().is_some()) {
                let some: PartitionSet = unowned
                    .intersection(&shard.partitions)
                    .iter()
                    .take(UNOWNED_PARTITIONS)
                    .collect();
                if !some.is_empty() {
                    match self.drop_unowned(*id, &some).await {
                        Ok(()) if self.unowned().len() < unowned.len() => {
                            self.moves.wake.notify_one();
                        }
                        Ok(()) => {}
                        Err(why) => {
                            tracing::debug!(why, partitions = %some, "unowned entries kept");
                        }
                    }
                }
            }
        }
    }

    /// Copies the partitions of a move from one old owner. The error says what the move is waiting for.
    async fn copy(self: &Arc<Self>, it: &Move, rate: u64) -> Result<(), String> {
        let generation = self.joined().ok_or("joins the cluster")?;
        let gc_watermark = self.root.replica.gc_watermark();
        let mut result = Err("cannot reach any of the old owners".to_owned());
        // The primary has the most to do.
        for source in self.sources(it.from).into_iter().rev() {
            let Some(theirs) = self.align(source, None).await else { continue };
            // One that is behind may hold keys whose tombstones are gone.
            if theirs.gc_watermark >= self.root.replica.gc_watermark() {
                self.moves.waits.lock().insert(it.id, format!("copies the data from {source}"));
                result =
                    self.transfer(source, &theirs, &it.partitions, Direction::Move(rate)).await;
            }
            if result.is_ok() {
                break;
            }
        }
        if !self.owners_among(it.from, &BTreeMap::new()).is_complete() {
            result?;
        }
        if self.root.replica.gc_watermark() > gc_watermark {
            // It was proposed before the move began. The copy has passed the fence.
            self.root.replica.drop_tombstones().await;
        }
        if !self.has_copy(it) {
            // Otherwise it would publish the events of expired keys again, as their next primary.
            self.root.replica.end_due(|| false).await;
            // If a power cut took old entries after the switch, the fence would refuse them in a repair.
            let synced = timeout(SYNC_TIMEOUT, self.root.replica.log.sync()).await;
            synced.map_err(|_| "waits for its disk")?.map_err(|error| error.to_string())?;
            self.moves.copied.lock().insert(it.id, generation);
        }
        Ok(())
    }

    /// Syncs some partitions with a peer. Fails if the peer has not joined, or loses its data before the end.
    async fn transfer(
        self: &Arc<Self>,
        node: NodeId,
        theirs: &Aligned,
        partitions: &PartitionSet,
        direction: Direction,
    ) -> Result<(), String> {
        let peer = self
            .root
            .membership
            .view()
            .get(node)
            .filter(|_| theirs.joined.is_some())
            .map(Peer::from);
        let peer = peer.ok_or_else(|| format!("waits until {node} has joined"))?;
        let mut buckets = BucketSet::of(partitions);
        if direction == Direction::Fetch {
            // The copy may be from an owner that has missed a flush.
            buckets.insert(Bucket::INTERNAL);
        }
        let gc_watermark = (direction != Direction::Fetch).then_some(theirs.gc_watermark);
        let result =
            self.root.anti_entropy.transfer(&peer, Some(&buckets), gc_watermark, direction).await;
        result.map_err(|error| format!("cannot compare its data with {node}: {error}"))?;
        let is_same =
            self.align(node, None).await.is_some_and(|after| after.joined == theirs.joined);
        is_same.then_some(()).ok_or_else(|| format!("has lost contact with {node}"))
    }

    /// The owners of a shard, and which of them have answered.
    fn owners_among(&self, shard: ShardId, answers: &BTreeMap<NodeId, Aligned>) -> Handover {
        let (layout, view) = (self.layout(), self.root.membership.view());
        let owners = layout.owners(shard);
        let fetched =
            answers.iter().filter_map(|(id, it)| Some((*id, *it.roles.get(&shard)?))).collect();
        let lost = owners.into_iter().flatten().filter(|id| layout.is_lost(**id)).count();
        Handover { owners: Placement::among(&view, owners).size(), lost, fetched }
    }

    /// Acts on a new layout: begins to catch up with each move that is switched.
    pub(crate) fn begin_handovers(self: &Arc<Self>) {
        let incoming = self.incoming();
        let is_open = |id: &MoveId| incoming.iter().any(|it| it.id == *id);
        self.moves.copied.lock().retain(|id, _| is_open(id));
        self.moves.waits.lock().retain(|id, _| is_open(id));
        self.moves.begun.lock().retain(is_open);
        self.moves.wake.notify_one();
        for it in incoming {
            let Some(version) = it.switched.filter(|_| self.moves.begun.lock().insert(it.id))
            else {
                continue;
            };
            let this = Arc::clone(self);
            self.root.tasks.spawn_loop(async move {
                while this.layout().moves().contains(&it)
                    && let Err(why) = this.catch_up(&it, version).await
                {
                    this.moves.waits.lock().insert(it.id, why);
                    sleep(RETRY_AFTER).await;
                }
            });
        }
    }

    /// Fetches all that was written before the switch, and serves the partitions.
    async fn catch_up(self: &Arc<Self>, it: &Move, version: u64) -> Result<(), String> {
        if !self.has_copy(it) {
            // Clients wait for it.
            self.copy(it, u64::MAX).await?;
        }

        let drained = self.take_step(self.sources(it.from), MoveStep::Drain(it.from)).await;
        let sealed =
            self.take_step(drained.into_keys().collect(), MoveStep::Seal(it.from, version)).await;
        let handover = self.owners_among(it.from, &sealed);
        if !handover.is_complete() {
            return Err(format!(
                "needs half of the {} old owners, and reaches {}; bring the others back, or forget them and give up the data that only they hold",
                handover.owners,
                sealed.len()
            ));
        }
        if handover.may_miss_primary() {
            sleep(self.root.replica.hlc.max_drift() + self.root.role.timeout / 3).await;
        }
        for (id, theirs) in sealed.iter().filter(|(id, _)| **id != self.root.rpc.me) {
            self.transfer(*id, theirs, &it.partitions, Direction::Fetch).await?;
        }
        if let Some(path) = self.path(it.to) {
            timeout(path.role.timeout, path.begin_new_shares_soon())
                .await
                .map_err(|_| "waits for its disk")?;
        }
        self.note_caught_up(it.id);
        Ok(())
    }

    /// Asks these owners to take a step. Returns the responses of the joined owners that took it.
    async fn take_step(
        self: &Arc<Self>,
        owners: Vec<NodeId>,
        step: MoveStep,
    ) -> BTreeMap<NodeId, Aligned> {
        let answers =
            join_all(owners.iter().map(|id| self.align(*id, Some(step))).collect::<Vec<_>>()).await;
        owners
            .into_iter()
            .zip(answers)
            .filter_map(|(id, it)| Some((id, it.filter(|it| it.joined.is_some())?)))
            .collect()
    }

    /// Sends each owner of a shard the entries of these partitions that it is missing, then drops them here.
    async fn drop_unowned(
        self: &Arc<Self>,
        shard: ShardId,
        partitions: &PartitionSet,
    ) -> Result<(), String> {
        let (replica, owners, layout) = (&self.root.replica, self.sources(shard), self.layout());
        let is_missing = |id: &NodeId| !owners.contains(id) && !layout.is_lost(*id);
        if owners.is_empty() || layout.owners(shard).into_iter().flatten().any(is_missing) {
            return Err("an owner is down".to_owned());
        }
        // What arrives after this stays for the next time.
        let buckets = BucketSet::of(partitions);
        let held = move |store: &Keyspace| {
            let entries = |key: Key| store.read(&key).into_keyed(&key).collect::<Vec<_>>();
            store
                .keys_in(&buckets)
                .flat_map(entries)
                .map(|it| (it.key, it.entry.version))
                .collect::<Vec<_>>()
        };
        let held = replica.scans.run(replica.store(), held).await;
        let check = || {
            let layout = self.layout();
            let is_there =
                layout.shards().get(&shard).is_some_and(|it| partitions.is_subset(&it.partitions));
            (is_there && partitions.is_subset(&layout.foreign_to(self.root.rpc.me)))
                .then_some(())
                .ok_or("the partitions have moved again")
        };
        for owner in owners {
            let theirs = self.align(owner, None).await.ok_or("an owner does not answer")?;
            check()?;
            self.transfer(owner, &theirs, partitions, Direction::Send).await?;
        }
        for some in held.chunks(DROPPED_ENTRIES) {
            check()?;
            replica.discard(some).await.map_err(|error| error.to_string())?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}
