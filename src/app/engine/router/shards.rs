//! `Shards`: a write path for each shard of the layout. With `copies: all` there is one shard, owned by all nodes.
//!
//! A node saves a layout before it uses it. So it keeps after a restart what it has promised in a move.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use lally_domain::layout::{Layout, MoveId, Ownership, PartitionSet, ShardId};
use lally_domain::{
    Key, KeyType, KeyedEntry, Liveness, NodeId, Phase, Placement, Pressure, Reason,
};
use lally_ports::{
    Channel, CrossSlot, LayoutMetadata, Message, Packet, PeerStats, Relay, Response, Service,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::NodeSettings;
use crate::control::layout::moves::Moves;
use crate::control::layout::services::Services;
use crate::shard::shard::Shard;

/// How long the write path of a removed shard still accepts responses.
const KEPT_FOR: Duration = Duration::from_secs(15);

/// How long a node waits after it could not get a layout.
const RETRY_AFTER: Duration = Duration::from_millis(100);

pub(crate) struct Shards {
    /// The path of [`ShardId::EVERYONE`].
    pub(crate) root: Arc<Shard>,
    pub(crate) settings: NodeSettings,
    paths: ArcSwap<BTreeMap<ShardId, Arc<Shard>>>,
    /// Notified when the layout, what this node serves, or a primary has changed.
    pub(crate) changed: Notify,
    /// Held while a layout is fetched. The next two locks are held while it is saved, and while ownership changes.
    fetching: tokio::sync::Mutex<()>,
    installing: tokio::sync::Mutex<()>,
    changing: Mutex<()>,
    /// Owners that are asked last, and until when.
    avoided: Mutex<BTreeMap<NodeId, Instant>>,
    /// When another node last had tombstones, for each pressure.
    pub(crate) garbage: Mutex<BTreeMap<Pressure, Instant>>,
    pub(crate) moves: Moves,
    pub(crate) services: Services,
}

impl Shards {
    pub(crate) fn new(
        settings: NodeSettings,
        saved: &LayoutMetadata,
        root: impl FnOnce(Weak<Self>) -> Shard,
    ) -> Arc<Self> {
        let this = Arc::new_cyclic(|this| {
            let root = Arc::new(root(Weak::clone(this)));
            root.anti_entropy.shards.get_or_init(|| Weak::clone(this));
            Self {
                paths: ArcSwap::from_pointee([(ShardId::EVERYONE, Arc::clone(&root))].into()),
                root,
                settings,
                changed: Notify::new(),
                fetching: tokio::sync::Mutex::default(),
                installing: tokio::sync::Mutex::default(),
                changing: Mutex::default(),
                avoided: Mutex::default(),
                garbage: Mutex::default(),
                moves: Moves::default(),
                services: Services::default(),
            }
        });
        this.add_paths(&saved.layout, &saved.terms);
        // It may have been sealed before.
        for it in saved.layout.moves() {
            this.seal(it.from, it.switched.unwrap_or_default());
        }
        this
    }

    /// Takes part in the shards of this node, and in their moves, until it stops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.serve_own(Service::Layout, async |this, _, ()| Layout::clone(&this.layout()));
        self.serve_own(Service::Align, Self::answer_align);
        self.serve_own(Service::CrossSlot, async |this, _, ()| {
            this.root.state.executor.get().map(|it| it.cross_slot()).unwrap_or_default()
        });
        self.serve_own(Service::Compare, Self::answer_compare);
        self.serve_own(Service::Garbage, async |this, _, pressure| {
            this.garbage.lock().insert(pressure, Instant::now());
        });
        self.serve_own(Service::KeyType, async |this, _, key: Vec<u8>| {
            this.root.replica.key_type(&Key::from_stored(&key).ok()?)
        });
        self.serve_own(Service::Report, async |this, from, version| {
            this.catch_up_layout(from, version).await;
            this.report()
        });
        self.own_paths().into_iter().for_each(start_role);
        self.root.tasks.spawn_loop(Arc::clone(self).run_moves());
        let (this, mut later) = (Arc::clone(self), self.root.membership.later_layouts());
        self.root.tasks.spawn_loop(async move {
            while later.changed().await.is_ok() {
                let Some((from, version)) = *later.borrow_and_update() else { continue };
                if !this.catch_up_layout(from, version).await {
                    sleep(RETRY_AFTER).await;
                }
            }
        });
        self.begin_handovers();
    }

    /// Permanently resigns as the primary of all shards. Returns when other owners have taken over.
    pub(crate) async fn step_down(&self) {
        if self.root.membership.is_partitioned() {
            self.tell_all(Message::Stopping);
        }
        join_all(self.own_paths().iter().map(Shard::step_down)).await;
    }

    pub(crate) fn layout(&self) -> Arc<Layout> {
        self.root.membership.layout()
    }

    pub(crate) fn path(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.paths.load().get(&shard).cloned()
    }

    /// The paths of the shards of which this node is an owner.
    pub(crate) fn own_paths(&self) -> Vec<Arc<Shard>> {
        self.root.membership.ownership().served().keys().filter_map(|id| self.path(*id)).collect()
    }

    /// The partitions that this node serves.
    pub(crate) fn served(&self) -> PartitionSet {
        let (ownership, has_joined) =
            (self.root.membership.ownership(), self.root.membership.view().has_joined());
        ownership
            .served()
            .values()
            .filter(|_| has_joined)
            .fold(PartitionSet::default(), |all, it| all.union(it))
    }

    /// The primary of a shard. If this node is no owner, that is a guess.
    pub(crate) fn primary_of(&self, shard: ShardId) -> Option<NodeId> {
        let path = self.path(shard)?;
        if path.is_owner() {
            path.role.view().primary.map(|it| it.node)
        } else {
            self.sources(shard).first().copied()
        }
    }

    /// The owners of a shard that have joined and can be reached, the primary first.
    pub(crate) fn sources(&self, shard: ShardId) -> Vec<NodeId> {
        let Some(path) = self.path(shard) else { return Vec::new() };
        let (view, rpc, now) = (path.membership.view(), &path.rpc, Instant::now());
        let primary =
            path.role.view().primary.map(|it| it.node).or(*path.state.reported_primary.lock());
        let mut up: Vec<_> = path
            .placement(&view)
            .replicas()
            .filter(|id| *id == rpc.me || rpc.is_reachable(&view, *id))
            .collect();
        let avoided = self.avoided.lock();
        up.sort_by_key(|id| {
            let place = path.owners.iter().flatten().position(|it| it == id);
            (avoided.get(id).is_some_and(|until| now < *until), Some(*id) != primary, place)
        });
        up
    }

    /// The reachable owners of a shard to which a command may be forwarded. An owner that is stopping may never
    /// respond, and a write is not sent twice.
    pub(crate) fn targets(&self, shard: ShardId) -> Vec<NodeId> {
        let mut up = self.sources(shard);
        let avoided = self.avoided.lock();
        // In a rolling restart, the others that are avoided are back.
        let last = up.iter().filter_map(|id| Some((*avoided.get(id)?, *id))).max();
        if let Some((_, last)) = last.filter(|(until, _)| up.len() > 1 && Instant::now() < *until) {
            up.retain(|id| *id != last);
        }
        up
    }

    /// Prefers other owners over `node` for the given time.
    pub(crate) fn avoid(&self, node: NodeId, time: Duration) {
        let (mut avoided, now) = (self.avoided.lock(), Instant::now());
        avoided.insert(node, now + time);
        avoided.retain(|_, until| now < *until);
    }

    /// The number of partitions of which fewer owners than this are up.
    pub(crate) fn partitions_with_fewer_than(&self, owners: usize) -> u64 {
        let (layout, view) = (self.layout(), self.root.membership.view());
        let is_up = |id: &NodeId| *id == view.me().id || view.liveness(*id) != Liveness::Down;
        let up =
            |shard| Placement::among(&view, layout.owners(shard)).replicas().filter(is_up).count();
        let short =
            layout.shards().iter().filter(|(id, _)| layout.is_partitioned() && up(**id) < owners);
        short.map(|(_, shard)| shard.partitions.len() as u64).sum()
    }

    /// Statistics of the commits sent to a peer, summed over all shards.
    pub(crate) fn commit_stats(&self, peer: NodeId) -> PeerStats {
        let all = self.own_paths().into_iter().map(|path| path.state.outbox.stats(peer));
        all.reduce(|all, one| all.and(&one)).unwrap_or_default()
    }

    /// The type of a key. `None` if it does not exist, or no owner responds. Cancel safe.
    pub(crate) async fn key_type(
        self: &Arc<Self>,
        key: &Key,
        deadline: Instant,
    ) -> Option<KeyType> {
        if self.root.membership.serves(key) {
            return self.root.replica.key_type(key);
        }
        let owner = self.primary_of(self.layout().shard_of_key(key))?;
        let timeout =
            deadline.saturating_duration_since(Instant::now()).min(self.root.role.timeout / 4);
        Box::pin(self.call(owner, Service::KeyType, &key.stored(), timeout)).await?
    }

    /// See [`ReplicaApi::receive`](lally_ports::ReplicaApi::receive).
    pub(crate) fn receive(&self, packet: Packet) {
        self.root.membership.note_layout_of(packet.from, packet.layout);
        match (self.paths.load().get(&packet.shard), &packet.message) {
            (Some(path), _) => path.receive(packet),
            _ if matches!(packet.relay, Relay::To(_)) => self.root.receive(packet),
            (None, Message::Deliver(_, messages)) => self.root.deliver(messages),
            (None, Message::Request(id, _)) => {
                let response = self
                    .root
                    .rpc
                    .packet(packet.channel, Message::Response(*id, Box::new(Response::Declined)));
                self.root
                    .rpc
                    .post([packet.from].into_iter(), &Packet { shard: packet.shard, ..response });
            }
            _ => {}
        }
    }

    /// See [`Shard::pass_on`].
    pub(crate) fn pass_on(&self, repairs: &[&KeyedEntry]) {
        let (paths, layout) = (self.paths.load(), self.layout());
        for some in
            repairs.chunk_by(|a, b| layout.shard_of_key(&a.key) == layout.shard_of_key(&b.key))
        {
            if let Some(path) = some.first().and_then(|it| paths.get(&layout.shard_of_key(&it.key)))
            {
                path.pass_on(some);
            }
        }
    }

    /// See [`ClusterApi::cross_slot`](lally_ports::ClusterApi::cross_slot).
    pub(crate) async fn cross_slot(self: &Arc<Self>) -> Vec<CrossSlot> {
        let nodes = self.reachable().into_iter().chain([self.root.rpc.me]);
        let calls = nodes.map(|id| {
            self.call::<_, Vec<CrossSlot>>(id, Service::CrossSlot, &(), self.root.role.timeout)
        });
        let mut sums = Vec::<CrossSlot>::new();
        for one in join_all(calls).await.into_iter().flatten().flatten() {
            match sums.iter_mut().find(|it| it.command == one.command) {
                Some(sum) => sum.count = sum.count.saturating_add(one.count),
                None => sums.push(one),
            }
        }
        sums.sort_by_key(|it| std::cmp::Reverse(it.count));
        sums
    }

    /// Makes the nodes fetch the layout of this node now.
    pub(crate) fn tell_layout(&self) {
        self.tell_all(Message::Layout);
    }

    fn tell_all(&self, message: Message) {
        self.root.rpc.send_all(&self.reachable(), Channel::Control, message);
    }

    /// The peers that are currently considered reachable.
    pub(crate) fn reachable(&self) -> Vec<NodeId> {
        let view = self.root.membership.view();
        view.peers().map(|it| it.id).filter(|id| self.root.rpc.is_reachable(&view, *id)).collect()
    }

    /// Fetches the layout of a node if needed. Returns whether this node has at least this version. Cancel safe.
    pub(crate) async fn catch_up_layout(self: &Arc<Self>, from: NodeId, version: u64) -> bool {
        let (is_known, time_limit) =
            (|| self.layout().id.version >= version, self.root.role.timeout);
        let view = self.root.membership.view();
        // A newcomer may bring the layout of another cluster.
        let is_trusted = self.layout().is_partitioned()
            || !view.has_joined()
            || view.get(from).is_some_and(|it| it.phase == Phase::Joined);
        if !is_known() && is_trusted {
            // The peer of a fetch in progress may hang.
            let _turn = timeout(time_limit / 5, self.fetching.lock()).await;
            if !is_known()
                && let Some(layout) = self.call(from, Service::Layout, &(), time_limit).await
            {
                self.install(layout).await;
            }
        }
        is_known()
    }

    /// Saves and uses a layout if it is later than that of this node. Returns whether it has done so in time. Cancel safe.
    pub(crate) async fn install(self: &Arc<Self>, layout: Layout) -> bool {
        let (this, (done, result), time_limit) =
            (Arc::clone(self), oneshot::channel(), self.root.peer_timeout);
        self.root.tasks.spawn(async move {
            let Ok(_turn) = timeout(time_limit, this.installing.lock()).await else { return };
            if layout.id.replaces(this.layout().id) && layout.is_valid() {
                done.send(this.save_and_use(layout.into()).await).ok();
            }
        });
        timeout(time_limit, result).await == Ok(Ok(true))
    }

    /// Discards the layout, because it belongs to another cluster.
    pub(crate) async fn reset(self: &Arc<Self>) {
        let _turn = self.installing.lock().await;
        self.root.membership.set_consensus(bytes::Bytes::new());
        self.save_and_use(Arc::default()).await;
        self.root.state.sealed.store(0, Ordering::SeqCst);
    }

    async fn save_and_use(self: &Arc<Self>, layout: Arc<Layout>) -> bool {
        let membership = &self.root.membership;
        membership.note_layout(&layout);
        if let Err(error) = membership.save_to(self.root.metadata.as_ref()).await {
            tracing::error!(%error, "cannot save the layout; keeping the previous layout");
            return false;
        }
        let changing = self.changing.lock();
        let (before, added) =
            (Arc::clone(&membership.ownership()), self.add_paths(&layout, &BTreeMap::new()));
        let next = Ownership::new(membership.me(), Arc::clone(&layout), before.caught_up().clone());
        for path in next.missed_since(&before).filter_map(|id| self.path(id)) {
            path.step_role(|role, situation| role.resign(situation, Reason::NotCaughtUp, None));
        }
        membership.set_ownership(next);
        drop(changing);
        tracing::debug!(version = layout.id.version, "new layout");
        added.into_iter().filter(|path| path.is_owner()).for_each(start_role);
        for shard in before.layout().shards().keys().filter(|id| !layout.shards().contains_key(id))
        {
            self.retire(*shard);
        }
        self.own_paths().iter().for_each(Shard::get_in_sync);
        self.begin_handovers();
        self.changed.notify_waiters();
        if before.layout().id.origin != layout.id.origin {
            membership.reannounce();
        }
        true
    }

    /// Records that this node has caught up with a move, and serves its partitions from now on.
    pub(crate) fn note_caught_up(&self, id: MoveId) {
        let (_changing, membership) = (self.changing.lock(), &self.root.membership);
        let caught_up = membership.ownership().caught_up() | &BTreeSet::from([id]);
        membership.set_ownership(Ownership::new(membership.me(), self.layout(), caught_up));
        self.changed.notify_waiters();
    }

    /// See [`Ack::sealed`](lally_ports::Ack::sealed).
    pub(crate) fn seal(&self, shard: ShardId, version: u64) {
        if let Some(path) = self.path(shard) {
            path.state.sealed.fetch_max(version, Ordering::SeqCst);
        }
    }

    /// Creates the missing write paths for the shards of a layout. Returns the new paths.
    fn add_paths(&self, layout: &Layout, terms: &BTreeMap<ShardId, u64>) -> Vec<Arc<Shard>> {
        let (mut paths, mut added) = (BTreeMap::clone(&self.paths.load()), Vec::new());
        for (id, shard) in layout.shards() {
            let path = paths.entry(*id).or_insert_with(|| {
                let path = Arc::new(self.root.sibling(
                    *id,
                    shard.owners.clone(),
                    terms.get(id).copied().unwrap_or_default(),
                ));
                added.push(Arc::clone(&path));
                path
            });
            path.state.sealed.fetch_max(shard.lost, Ordering::SeqCst);
        }
        self.paths.store(Arc::new(paths));
        added
    }

    fn retire(self: &Arc<Self>, shard: ShardId) {
        self.seal(shard, u64::MAX);
        self.path(shard).iter().for_each(|path| path.end_role());
        let this = Arc::clone(self);
        self.root.tasks.spawn_loop(async move {
            sleep(KEPT_FOR).await;
            let _changing = this.changing.lock();
            let mut paths = BTreeMap::clone(&this.paths.load());
            paths.remove(&shard);
            this.paths.store(Arc::new(paths));
        });
    }
}

fn start_role(path: Arc<Shard>) {
    path.start_role();
    path.tasks.clone().spawn_loop(path.run_role());
}
