//! `Cluster`: the nodes of one simulation, with the means to start, crash, wipe and inspect them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lally::adapters::dash_store::DashStore;
use lally::adapters::http::ClientOptions;
use lally::adapters::raft::RaftConsensus;
use lally::adapters::resp::RedisExecutor;
use lally::adapters::swim::{Swim, SwimOptions};
use lally::app::Keyspace;
use lally::app::{Identity, Node, NodeParts, NodeSettings, StoreScans};
use lally::domain::{
    Eviction, LocalData, MemoryLimit, NodeId, Phase, QuorumSpec, Start, Timestamp,
};
use lally::ports::{ClientApi, Clock, PeerTransport};
use tokio_util::sync::CancellationToken;

use super::collections::Call;
use super::disk::{Disk, SimQuarantine};
use super::history::{Destroyed, Newcomer, Op};
use super::network::Network;
use super::sessions::Request;
use super::transport::SimTransport;
use super::world::{Detail, Site, World, spawn};

/// The default timeout for requests that do not set one.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// All nodes, whether they run or not.
pub struct Cluster {
    pub world: Arc<World>,
    pub network: Network,
    places: Mutex<BTreeMap<Site, Place>>,
    records: Mutex<Records>,
    /// If set, sites below this boundary and the remaining sites do not know of each other.
    apart: Mutex<Option<Site>>,
    /// Whether a node may lose its data while another is still recovering from such a loss.
    pub(super) reckless: bool,
    pub(super) max_hint_bytes: usize,
    forgetfulness: Forgetfulness,
    /// The default quorum and timeout of reads and writes.
    defaults: (QuorumSpec, Duration),
    pub memory: Memory,
    max_memory: MemoryLimit,
    pub moves: Option<Moves>,
}

/// The settings of a cluster that is partitioned, or will be.
#[derive(Debug, Clone, Copy)]
pub struct Moves {
    pub copies: usize,
    pub replace_after: Duration,
    pub transfer_rate: u64,
}

/// How much memory the nodes have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Memory {
    Ample,
    /// Too little for the cache. Keys that expire are evicted.
    Evicting,
    /// Enough for the live data, but not for the tombstones of a minute.
    Short,
}

/// The settings that decide how soon tombstones are collected.
#[derive(Debug, Clone, Copy)]
struct Forgetfulness {
    grace: Duration,
    max_absence: Duration,
}

impl Forgetfulness {
    /// Picks a short grace period for some seeds, and for some of those also a short maximum absence.
    fn draw(world: &World) -> Self {
        let day = Duration::from_secs(86_400);
        let (mut grace, mut max_absence) = (day, day);
        if world.chance(400) {
            grace = world.millis(10_000..12_000);
            if world.chance(600) {
                max_absence = world.millis(500..6_000);
            }
        }
        Self { grace, max_absence }
    }
}

/// What is recorded while the nodes run.
#[derive(Default)]
pub struct Records {
    pub ops: Vec<Op>,
    pub replicas: Vec<(Duration, BTreeSet<Site>)>,
    pub destroyed: Vec<Destroyed>,
    pub cut: Vec<Destroyed>,
    pub frozen: Vec<(Site, Duration, Duration)>,
    pub newcomers: Vec<Newcomer>,
    pub overruns: Vec<String>,
    /// See [`Evidence`](super::history::Evidence).
    pub restarts: Vec<(Duration, Duration)>,
    /// Whether a node collected a tombstone while faults were active.
    pub collected: bool,
    /// Whether two clusters were founded apart.
    pub apart: bool,
    /// The times at which a node was stopped although stopping was not safe.
    pub stopped_unsafely: Vec<Duration>,
    pub sessions: Vec<Request>,
    pub collections: Vec<Call>,
    /// How many increments were begun.
    pub increments: u32,
    /// When a clock was first set wrong.
    pub clocks_wrong_since: Option<Duration>,
    pub loses_data: bool,
}

/// The state of one site: its disk, its machine and the node that runs there, if any.
#[expect(clippy::struct_excessive_bools, reason = "what happened to it, in any combination")]
pub(super) struct Place {
    pub(super) disk: Disk,
    pub(super) machine: Arc<Machine>,
    pub(super) running: Option<Arc<Running>>,
    leaving: bool,
    /// Whether the node has been removed for good.
    pub(super) gone: bool,
    /// The id of the node that last ran here.
    pub(super) last_id: Option<NodeId>,
    /// The ids of earlier nodes at this site that lost their disks.
    pub(super) replaced: Vec<NodeId>,
    /// Whether the node's next start is without its old log.
    pub(super) fresh: bool,
    /// Whether the node lost data and has not been ready since.
    pub(super) recovering: bool,
    /// When the node started without data. Cleared once it counts for quorums.
    pub(super) empty_since: Option<Duration>,
}

/// A node that runs.
pub struct Running {
    pub site: Site,
    pub id: NodeId,
    pub node: Node,
    pub client: Arc<dyn ClientApi>,
    pub redis: RedisExecutor,
    pub stopped: CancellationToken,
    pub(super) store: Arc<Keyspace>,
}

impl Running {
    pub fn is_primary(&self) -> bool {
        let status = self.client.cluster();
        status.primary.is_some_and(|primary| primary.node == self.id)
    }
}

/// A simulated clock with its machine's offset and suspensions.
struct SimClock {
    world: Arc<World>,
    machine: Arc<Machine>,
}

/// What the clocks of a machine depend on.
#[derive(Default)]
pub(super) struct Machine {
    /// How far the system clock is off.
    offset_ns: AtomicI64,
    /// The periods during which the hypervisor suspended the machine. Its uptime does not include them.
    suspensions: Mutex<Vec<(Duration, Duration)>>,
}

impl Clock for SimClock {
    fn now(&self) -> Timestamp {
        let now = self.world.wall(self.machine.offset_ns.load(Ordering::SeqCst));
        self.world.note_quietly(now.as_nanos());
        now
    }

    fn uptime(&self) -> Duration {
        let now = self.world.now();
        now.saturating_sub(self.machine.stood_still(now))
    }
}

impl Machine {
    /// The total time for which the machine has been suspended up to `now`.
    pub(super) fn stood_still(&self, now: Duration) -> Duration {
        let suspensions = self.suspensions.lock().unwrap();
        suspensions.iter().map(|(from, until)| now.min(*until).saturating_sub(*from)).sum()
    }
}

/// Detaches all nodes, to break the reference cycle between the network and its nodes.
impl Drop for Cluster {
    fn drop(&mut self) {
        self.sites().into_iter().for_each(|site| self.network.detach(site));
    }
}

impl Cluster {
    pub fn new(world: &Arc<World>) -> Arc<Self> {
        let max_hint_bytes = if world.chance(250) { 300 } else { 64 << 20 };
        Arc::new(Self {
            world: Arc::clone(world),
            network: Network::new(world),
            places: Mutex::default(),
            records: Mutex::default(),
            apart: Mutex::default(),
            reckless: world.chance(100),
            max_hint_bytes,
            forgetfulness: Forgetfulness::draw(world),
            defaults: (QuorumSpec::ONE, REQUEST_TIMEOUT),
            memory: Memory::Ample,
            max_memory: MemoryLimit::NONE,
            moves: None,
        })
    }

    /// A cluster with the default settings, except for its quorums and its memory.
    pub fn for_redis(world: &Arc<World>, quorum: QuorumSpec, memory: Memory) -> Arc<Self> {
        let usual = NodeSettings::new("", "", "");
        let mut cluster = Arc::into_inner(Self::new(world)).unwrap();
        cluster.max_hint_bytes = usual.max_hint_bytes;
        cluster.forgetfulness =
            Forgetfulness { grace: usual.tombstone_grace, max_absence: usual.max_absence };
        cluster.defaults = (quorum, usual.request_timeout);
        cluster.memory = memory;
        cluster.max_memory = match memory {
            Memory::Ample => MemoryLimit::NONE,
            Memory::Evicting => MemoryLimit::bytes(world.pick(150_000..250_000)),
            Memory::Short => MemoryLimit::bytes(world.pick(80_000..160_000)),
        };
        Arc::new(cluster)
    }

    /// A cluster in which partitions move, and which soon drops tombstones.
    pub fn with_moves(
        world: &Arc<World>,
        quorum: QuorumSpec,
        moves: Moves,
        max_absence: Duration,
    ) -> Arc<Self> {
        let mut cluster = Arc::into_inner(Self::for_redis(world, quorum, Memory::Ample)).unwrap();
        cluster.forgetfulness = Forgetfulness { grace: world.millis(10_000..12_000), max_absence };
        cluster.moves = Some(moves);
        Arc::new(cluster)
    }

    /// Adds a site with an empty disk.
    pub fn add_site(&self) -> Site {
        self.note_membership_change();
        let mut places = self.places();
        let site = Site::try_from(places.len()).unwrap();
        let place = Place {
            disk: Disk::default(),
            machine: Arc::default(),
            running: None,
            leaving: false,
            gone: false,
            last_id: None,
            replaced: Vec::new(),
            fresh: false,
            recovering: false,
            empty_since: None,
        };
        places.insert(site, place);
        site
    }

    pub fn sites(&self) -> Vec<Site> {
        self.places().keys().copied().collect()
    }

    pub fn running(&self) -> Vec<Arc<Running>> {
        self.places().values().filter_map(|place| place.running.clone()).collect()
    }

    fn running_at(&self, site: Site) -> Option<Arc<Running>> {
        self.places().get(&site)?.running.clone()
    }

    /// Starts the node at a site, unless it runs. The first one of all founds the cluster.
    pub async fn start(self: &Arc<Self>, site: Site) {
        let (disk, machine, fresh) = {
            let places = self.places();
            let Some(place) = places.get(&site).filter(|p| p.running.is_none() && !p.gone) else {
                return;
            };
            (place.disk.clone(), Arc::clone(&place.machine), place.fresh)
        };
        let others = self.sites().into_iter().filter(|other| *other != site);
        let seeds: Vec<_> =
            others.filter(|other| self.are_together(site, *other)).map(Network::addr).collect();
        let (world, stopped) = (&self.world, CancellationToken::new());
        let began = world.now();
        world.thaw(site);
        let open = disk.open(world, site, &stopped);
        let new_id = NodeId::new(world.pick(1..u64::MAX));
        let data = if fresh { LocalData::None } else { LocalData::All };
        let identity = Identity::load(open.as_ref(), "lally", new_id).await.unwrap();
        let (metadata, last_phase) = identity.claim(open.as_ref(), data).await.unwrap();
        let start =
            Start::decide(last_phase, data, !seeds.is_empty() || !metadata.nodes.is_empty());
        let settings = self.settings(site, seeds);
        let transport: Arc<dyn PeerTransport> = SimTransport::new(&self.network, site, &stopped);
        let me = Node::first_record(&metadata, start, &settings);
        let options = SwimOptions::new(me, "lally", world.pick(0..u64::MAX));
        let parts = NodeParts {
            store: Arc::new(DashStore::new()),
            log: Arc::clone(&open) as _,
            transport: Arc::clone(&transport),
            detector: Swim::start(&options, transport),
            metadata: open,
            consensus: Arc::new(RaftConsensus::default()),
            quarantine: Arc::new(SimQuarantine { world: Arc::clone(world), site }),
            clock: Arc::new(SimClock { world: Arc::clone(world), machine }),
            hooks: Vec::new(),
        };
        let node = Node::new(parts, settings, &metadata, start);
        let redis = RedisExecutor::new(&ClientOptions::default().into(), metadata.id.as_u64());
        node.set_executor(Arc::new(redis.clone()));
        node.replay().await.unwrap();
        self.network.attach(site, metadata.id, node.replica_api());
        node.start();
        world.note("starts", site, site, Detail::Text(format!("{start:?} as {}", metadata.id)));
        let client = node.client_api();
        let store = Arc::clone(node.keyspace());
        let running =
            Arc::new(Running { site, id: metadata.id, node, client, redis, stopped, store });
        if let Some(place) = self.places().get_mut(&site) {
            place.last_id = Some(running.id);
            place.running = Some(running);
            place.fresh = false;
            let kept = last_phase == Some(Phase::Joined) || last_phase == Some(Phase::Left);
            let empty_since = (!kept || fresh).then_some(began);
            place.empty_since = empty_since.or(place.empty_since);
        }
    }

    fn settings(&self, site: Site, seeds: Vec<String>) -> NodeSettings {
        let mut usual = NodeSettings::new("lally", &Network::addr(site), "none:1");
        if let Some(Moves { copies, replace_after, transfer_rate }) = self.moves {
            usual = NodeSettings { copies, replace_after, transfer_rate, ..usual };
        }
        NodeSettings {
            seeds,
            read_quorum: self.defaults.0,
            write_quorum: self.defaults.0,
            request_timeout: self.defaults.1,
            peer_timeout: Duration::from_secs(2),
            anti_entropy_interval: Duration::from_secs(4),
            max_hint_bytes: self.max_hint_bytes,
            tombstone_grace: self.forgetfulness.grace,
            max_absence: self.forgetfulness.max_absence,
            min_absence: Duration::from_secs(5),
            max_memory: self.max_memory,
            eviction: if self.memory == Memory::Evicting {
                Eviction::VolatileLru
            } else {
                Eviction::None
            },
            random_seed: self.world.pick(0..u64::MAX),
            scans: StoreScans::InPlace,
            ..usual
        }
    }

    /// Crashes the node at `site`, without notifying its peers.
    pub fn crash(&self, site: Site) {
        let Some((running, disk)) = self.places().get_mut(&site).and_then(|place| {
            place.leaving = false;
            Some((place.running.take()?, place.disk.clone()))
        }) else {
            return;
        };
        running.stopped.cancel();
        self.network.detach(site);
        running.node.abandon();
        disk.crash(&self.world);
        self.world.note("crashes", site, site, Detail::Nothing);
        self.note_end();
    }

    /// From now on the sites below this one and the others know nothing of each other.
    pub fn set_apart(&self, boundary: Option<Site>) {
        *self.apart.lock().unwrap() = boundary;
    }

    pub(super) fn are_together(&self, one: Site, other: Site) -> bool {
        let boundary = *self.apart.lock().unwrap();
        boundary.is_none_or(|boundary| (one < boundary) == (other < boundary))
    }

    /// Whether tombstones are soon collected without waiting for absent nodes.
    pub fn goes_on_without(&self) -> bool {
        self.forgetfulness.max_absence < self.forgetfulness.grace
    }

    pub const fn is_reckless(&self) -> bool {
        self.reckless
    }

    /// Has a node compact its log. Returns at once.
    pub fn compact(self: &Arc<Self>, site: Site) {
        let Some(running) = self.places().get(&site).and_then(|place| place.running.clone()) else {
            return;
        };
        self.world.note("compacts", site, site, Detail::Nothing);
        let this = Arc::clone(self);
        spawn(async move {
            // Refused while the node joins or stops; a crash cuts it off.
            let compacting = running.node.client_api();
            this.world.held(running.site, compacting.compact_log()).await.ok();
        });
    }

    /// Stops a node gracefully. Returns at once.
    pub fn leave(self: &Arc<Self>, site: Site) {
        let Some(running) = self.places().get_mut(&site).and_then(|place| {
            let running = place.running.clone().filter(|_| !place.leaving)?;
            place.leaving = true;
            Some(running)
        }) else {
            return;
        };
        self.world.note("leaves", site, site, Detail::Nothing);
        self.note_membership_change();
        let (now, mut records) = (self.world.now(), self.records());
        // It is not yet known which writes a frozen node is missing.
        let is_frozen =
            records.frozen.iter().any(|(_, from, until)| (*from..*until).contains(&now));
        if is_frozen || !running.node.client_api().stop_risks().is_empty() {
            records.stopped_unsafely.push(now);
        }
        drop(records);
        let this = Arc::clone(self);
        spawn(async move {
            this.world.held(running.site, running.node.leave()).await;
            if running.stopped.is_cancelled() {
                return;
            }
            this.network.detach(site);
            running.node.close().await.unwrap();
            running.stopped.cancel();
            this.world.note("has left", site, site, Detail::Nothing);
            if let Some(place) = this.places().get_mut(&site)
                && place.running.as_ref().is_some_and(|now| Arc::ptr_eq(now, &running))
            {
                place.running = None;
                place.leaving = false;
            }
            this.note_end();
            if this.is_gone(running.site) {
                // What it could not deliver is lost with it.
                this.record_destroyed(running.site);
            }
        });
    }

    pub fn skew(&self, site: Site, offset_ns: i64) {
        if let Some(place) = self.places().get(&site) {
            place.machine.offset_ns.store(offset_ns, Ordering::SeqCst);
            self.world.note_offset(offset_ns);
            if offset_ns != 0 {
                self.note_wrong_clock();
            }
            self.world.note("clock off", site, site, Detail::Text(format!("{offset_ns} ns")));
        }
    }

    fn note_wrong_clock(&self) {
        self.records().clocks_wrong_since.get_or_insert(self.world.now());
    }

    /// Suspends the machine at `site` for `lasts`. When it resumes, its system clock is behind.
    pub fn suspend(&self, site: Site, lasts: Duration) {
        self.note_wrong_clock();
        if let Some(place) = self.places().get(&site) {
            let now = self.world.now();
            let mut suspensions = place.machine.suspensions.lock().unwrap();
            let from = suspensions.last().map_or(now, |(_, until)| now.max(*until));
            suspensions.push((from, from.max(now + lasts)));
            drop(suspensions);
        }
        self.freeze(site, lasts);
    }

    pub fn hang_disk(&self, site: Site, lasts: Duration) {
        if let Some(place) = self.places().get(&site) {
            place.disk.hang_until(self.world.now() + lasts);
        }
    }

    pub fn set_disk_full(&self, site: Site, full: bool) {
        if let Some(place) = self.places().get(&site) {
            place.disk.set_full(full);
        }
    }

    /// Ends all faults and starts every stopped node.
    pub async fn heal(self: &Arc<Self>) {
        self.world.note("healed", 0, 0, Detail::Nothing);
        self.network.heal();
        for site in self.sites() {
            self.skew(site, 0);
            self.set_disk_full(site, false);
            self.start(site).await;
        }
    }

    pub fn record(&self, op: Op) {
        self.records().ops.push(op);
    }

    pub fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap()
    }

    pub fn is_gone(&self, site: Site) -> bool {
        self.places().get(&site).is_some_and(|place| place.gone)
    }

    pub fn is_up(&self, site: Site) -> bool {
        self.running_at(site).is_some()
    }

    pub(super) fn places(&self) -> MutexGuard<'_, BTreeMap<Site, Place>> {
        self.places.lock().unwrap()
    }
}
