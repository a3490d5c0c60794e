//! `Swim`: drives the protocol.
//!
//! One task owns the protocol's state. Incoming packets wait in a bounded queue, which may drop them. What the node
//! asks for, such as whom to watch, is kept separately, since the node does not ask again. Timers are kept in order.
//! Outgoing packets go to the transport, which may drop them too. After each step, the nodes' states are compared
//! with those before it, and the differences are reported. This is necessary because the protocol itself does not
//! report suspicion.

use std::collections::BTreeMap;
use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use foca::{
    AccumulatingRuntime, Config, Foca, NoCustomBroadcast, PeriodicParams, PostcardCodec, State,
    Timer,
};
use lally_domain::{Liveness, NodeId, NodeInfo};
use lally_ports::{FailureDetector, LivenessChange, PeerTransport};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::{Mutex, mpsc};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::commands::{DetectorCommands, PendingCommands, Watch};
use super::identity::{SwimIdentity, cluster_hash};

/// How many packets can wait for the task. Further ones are dropped, as on a busy network.
const PACKET_QUEUE: usize = 1_024;

/// How many reported changes can wait.
const CHANGE_QUEUE: usize = 1_024;

/// How often a node is probed, and the timeout of a direct response.
const PROBE_INTERVAL: Duration = Duration::from_millis(800);
const PROBE_ANSWER: Duration = Duration::from_millis(400);

/// How long a suspected node has to refute that it is down.
const SUSPECT_TO_DOWN: Duration = Duration::from_secs(2);

/// The maximum duration of a suspicion, whichever node raised it. After that, this node declares the peer down. The
/// protocol does so itself only for its own suspicions, and not if this node was itself declared down in the
/// meantime.
const SUSPECT_AT_MOST: Duration = Duration::from_secs(4);

/// How often this node contacts nodes that it considers down, in case they are alive. After a partition, both sides
/// consider each other down.
const ANNOUNCE_TO_DOWN_INTERVAL: Duration = Duration::from_secs(2);

/// The cluster size for which the protocol's constants are computed.
const EXPECTED_MEMBERS: NonZeroU32 = NonZeroU32::MIN.saturating_add(15);

type Protocol = Foca<SwimIdentity, PostcardCodec, StdRng, NoCustomBroadcast>;

/// Options for a detector.
#[derive(Debug, Clone)]
pub struct SwimOptions {
    me: NodeInfo,
    cluster: String,
    random_seed: u64,
}

impl SwimOptions {
    /// The options for a detector that runs on `me`, in the cluster with this name.
    pub fn new(me: NodeInfo, cluster: &str, random_seed: u64) -> Self {
        Self { me, cluster: cluster.to_owned(), random_seed }
    }
}

/// A failure detector.
pub struct Swim {
    packets: mpsc::Sender<Vec<u8>>,
    orders: Arc<DetectorCommands>,
    changes: Mutex<mpsc::Receiver<LivenessChange>>,
    tasks: TaskTracker,
    /// Stops the task if the detector is dropped without [`leave`](FailureDetector::leave).
    _ends_with: tokio_util::sync::DropGuard,
}

impl Swim {
    /// Starts a detector that sends its packets over this transport.
    pub fn start(options: &SwimOptions, transport: Arc<dyn PeerTransport>) -> Arc<Self> {
        let (packets, incoming) = mpsc::channel(PACKET_QUEUE);
        let orders = Arc::new(DetectorCommands::default());
        let (reports, changes) = mpsc::channel(CHANGE_QUEUE);
        let cluster = cluster_hash(&options.cluster);
        let me = SwimIdentity::of(&options.me, cluster);
        let random = StdRng::seed_from_u64(options.random_seed);
        let driver = Driver {
            protocol: Foca::new(me, config(), random, PostcardCodec),
            effects: AccumulatingRuntime::new(),
            cluster,
            timers: BTreeMap::new(),
            timer_count: 0,
            watched: BTreeMap::new(),
            unconfirmed: BTreeMap::new(),
            suspects: Vec::new(),
            gone: BTreeMap::new(),
            reported: BTreeMap::new(),
            reports,
            transport,
        };
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let (end, given) = (stop.clone(), Arc::clone(&orders));
        tasks.spawn(async move {
            end.run_until_cancelled_owned(driver.run(incoming, &given)).await;
        });
        tasks.close();
        let changes = Mutex::new(changes);
        Arc::new(Self { packets, orders, changes, tasks, _ends_with: stop.drop_guard() })
    }
}

#[async_trait]
impl FailureDetector for Swim {
    fn watch(&self, node: &NodeInfo) {
        self.orders.watch(node, Watch::Begin);
    }

    fn unwatch(&self, node: &NodeInfo) {
        self.orders.watch(node, Watch::End);
    }

    fn reannounce(&self, me: &NodeInfo) {
        self.orders.give(|open| open.reannounce = Some(me.clone()));
    }

    fn receive(&self, packet: &[u8]) {
        if self.packets.try_send(packet.to_vec()).is_err() {
            tracing::debug!("failure detector busy: packet dropped");
        }
    }

    async fn next_change(&self) -> Option<LivenessChange> {
        self.changes.lock().await.recv().await
    }

    async fn leave(&self) {
        self.orders.give(|open| open.leave = true);
        self.tasks.wait().await;
    }
}

fn config() -> Config {
    let every = |frequency| Some(PeriodicParams { frequency, num_members: NonZeroUsize::MIN });
    Config {
        probe_period: PROBE_INTERVAL,
        probe_rtt: PROBE_ANSWER,
        suspect_to_down_after: SUSPECT_TO_DOWN,
        periodic_announce_to_down_members: every(ANNOUNCE_TO_DOWN_INTERVAL),
        ..Config::new_lan(EXPECTED_MEMBERS)
    }
}

/// The state of the task.
struct Driver {
    protocol: Protocol,
    effects: AccumulatingRuntime<SwimIdentity>,
    cluster: u64,
    /// The pending timers, ordered by their time and then by the order in which they were set.
    timers: BTreeMap<(Instant, u64), Timer<SwimIdentity>>,
    timer_count: u64,
    /// All peers to watch. Each one gets announcements until it responds, and all of them do if no peer is up.
    watched: BTreeMap<NodeId, NodeInfo>,
    /// Watched nodes that the protocol may believe to be up although they have not responded here, and since when.
    unconfirmed: BTreeMap<NodeId, Instant>,
    /// The suspected nodes, and since when.
    suspects: Vec<(foca::Member<SwimIdentity>, Instant)>,
    /// Nodes that have left, with their last generation. The protocol remembers them for a day and keeps sending
    /// them packets, which are dropped here.
    gone: BTreeMap<NodeId, u64>,
    /// The last reported state of each node.
    reported: BTreeMap<NodeId, (u64, Liveness)>,
    reports: mpsc::Sender<LivenessChange>,
    transport: Arc<dyn PeerTransport>,
}

impl Driver {
    async fn run(mut self, mut packets: mpsc::Receiver<Vec<u8>>, orders: &DetectorCommands) {
        let mut announce = tokio::time::interval(ANNOUNCE_TO_DOWN_INTERVAL);
        loop {
            let due = self.timers.keys().next().map(|(at, _)| *at);
            tokio::select! {
                // The order matters: a flood of packets must not delay timers.
                biased;
                () = orders.given.notified() => {
                    let orders = orders.take();
                    if orders.leave {
                        return self.leave();
                    }
                    self.apply_commands(orders);
                }
                () = sleep_until(due) => self.fire(),
                _ = announce.tick() => {
                    self.announce_to_unseen();
                    self.expire_suspects();
                    self.expire_unconfirmed();
                }
                packet = packets.recv() => match packet {
                    None => return,
                    Some(packet) => self.receive(&packet),
                },
            }
            self.act();
            self.report();
        }
    }

    fn apply_commands(&mut self, orders: PendingCommands) {
        if let Some(me) = orders.reannounce {
            let identity = SwimIdentity::of(&me, self.cluster);
            if let Err(error) = self.protocol.change_identity(identity, &mut self.effects) {
                tracing::debug!(%error, "failure detector could not change its identity");
            }
        }
        for (node, watch) in orders.watch.into_values() {
            match watch {
                Watch::Begin => {
                    self.gone.remove(&node.id);
                    self.announce_to(SwimIdentity::of(&node, self.cluster));
                    self.unconfirmed.insert(node.id, Instant::now());
                    self.watched.insert(node.id, node);
                }
                Watch::End => {
                    self.watched.remove(&node.id);
                    self.gone.insert(node.id, node.generation);
                }
            }
        }
    }

    fn receive(&mut self, packet: &[u8]) {
        if let Err(error) = self.protocol.handle_data(packet, &mut self.effects) {
            tracing::debug!(%error, "failure detector ignored a packet");
        }
    }

    fn announce_to(&mut self, identity: SwimIdentity) {
        if let Err(error) = self.protocol.announce(identity, &mut self.effects) {
            tracing::debug!(%error, "failure detector could not announce");
        }
    }

    fn fire(&mut self) {
        while let Some(due) = self.timers.first_entry()
            && due.key().0 <= Instant::now()
        {
            if let Err(error) = self.protocol.handle_timer(due.remove(), &mut self.effects) {
                tracing::debug!(%error, "failure detector ignored a timer");
            }
        }
    }

    /// Repeats announcements, since they may be lost. Once a node has been seen, the protocol keeps looking for it,
    /// but only while another node is up. So a node that was cut off from all nodes has to announce itself again.
    fn announce_to_unseen(&mut self) {
        let alone = self.protocol.num_members() == 0;
        let missing = self.watched.values().filter(|m| alone || self.state_of(m).is_none());
        let missing: Vec<_> = missing.map(|m| SwimIdentity::of(m, self.cluster)).collect();
        for identity in missing {
            self.announce_to(identity);
        }
    }

    /// What the protocol knows of a node in this generation or a later one.
    fn state_of(&self, node: &NodeInfo) -> Option<State> {
        let is_it = |id: &SwimIdentity| {
            (id.cluster(), id.node()) == (self.cluster, node.id) && id.generation >= node.generation
        };
        self.protocol.iter_membership_state().find(|m| is_it(m.id())).map(foca::Member::state)
    }

    /// Reports nodes as down that have not responded since watching began. The protocol probes only nodes that it
    /// believes to be up. So it does not notice a peer that calls this node and then dies before its first packet.
    fn expire_unconfirmed(&mut self) {
        for (id, since) in std::mem::take(&mut self.unconfirmed) {
            let Some(node) = self.watched.get(&id) else { continue };
            if self.state_of(node).is_some_and(|state| state != State::Down) {
                continue;
            }
            let (generation, grpc_addr) = (node.generation, node.grpc_addr.clone());
            let down = LivenessChange { id, generation, grpc_addr, liveness: Liveness::Down };
            if since.elapsed() < SUSPECT_AT_MOST || self.reports.try_send(down).is_err() {
                self.unconfirmed.insert(id, since);
            }
        }
    }

    /// Declares nodes down that have been suspected for too long. If such a node is alive, it learns about this
    /// and announces itself again. Otherwise it could stay suspected forever, because responses to probes do not end
    /// a suspicion.
    fn expire_suspects(&mut self) {
        let (now, before) = (Instant::now(), std::mem::take(&mut self.suspects));
        let since = |suspect: &foca::Member<SwimIdentity>| {
            before.iter().find(|(known, _)| known == suspect).map_or(now, |(_, since)| *since)
        };
        let suspects =
            self.protocol.iter_membership_state().filter(|m| m.state() == State::Suspect);
        self.suspects = suspects.map(|suspect| (suspect.clone(), since(suspect))).collect();
        let overdue = self.suspects.iter().filter(|(_, since)| now - *since >= SUSPECT_AT_MOST);
        let down = overdue.map(|(suspect, _)| {
            foca::Member::new(suspect.id().clone(), suspect.incarnation(), State::Down)
        });
        if let Err(error) = self.protocol.apply_many(down, true, &mut self.effects) {
            tracing::debug!(%error, "failure detector could not declare a suspect down");
        }
    }

    /// Sends the packets and sets the timers that the protocol has requested.
    fn act(&mut self) {
        while let Some((to, packet)) = self.effects.to_send() {
            let gone = self.gone.get(&to.node());
            if gone.is_none_or(|generation| to.generation > *generation) {
                self.transport.gossip(&to.grpc_addr, packet.to_vec());
            }
        }
        while let Some((after, timer)) = self.effects.to_schedule() {
            self.timer_count += 1;
            self.timers.insert((Instant::now() + after, self.timer_count), timer);
        }
        // Notifications are not used, because states are compared after every step.
        while self.effects.to_notify().is_some() {}
    }

    /// Reports all changes since the last call.
    fn report(&mut self) {
        for node in self.protocol.iter_membership_state() {
            let (identity, liveness) = (node.id(), liveness(node.state()));
            let now = (identity.generation, liveness);
            let foreign = identity.cluster() != self.cluster;
            let before = self.reported.get(&identity.node());
            let older = before.is_some_and(|(generation, _)| *generation > identity.generation);
            if foreign || older || before == Some(&now) {
                continue;
            }
            let change = LivenessChange {
                id: identity.node(),
                generation: identity.generation,
                grpc_addr: identity.grpc_addr.clone(),
                liveness,
            };
            // If the queue is full, the change is found again after the next step.
            if self.reports.try_send(change).is_ok() {
                self.reported.insert(identity.node(), now);
            }
        }
    }

    fn leave(mut self) {
        if let Err(error) = self.protocol.leave_cluster(&mut self.effects) {
            tracing::debug!(%error, "failure detector could not announce that this node leaves");
        }
        self.act();
    }
}

const fn liveness(state: State) -> Liveness {
    match state {
        State::Alive => Liveness::Alive,
        State::Suspect => Liveness::Suspect,
        State::Down => Liveness::Down,
    }
}

/// Sleeps until `due`, or forever if it is `None`.
async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lally_domain::Phase;
    use lally_ports::MockPeerTransport;
    use parking_lot::Mutex as StdMutex;
    use std::collections::HashMap;

    /// A network that connects detectors by address.
    #[derive(Clone, Default)]
    struct TestNetwork(Arc<StdMutex<HashMap<String, Arc<Swim>>>>, Arc<StdMutex<Vec<String>>>);

    impl TestNetwork {
        fn join(&self, node: &NodeInfo, cluster: &str) -> Arc<Swim> {
            let mut transport = MockPeerTransport::new();
            let (network, from) = (self.clone(), node.grpc_addr.clone());
            transport.expect_gossip().returning(move |to, packet| {
                network.1.lock().push(to.to_owned());
                let nodes = network.0.lock();
                if let (Some(to), true) = (nodes.get(to), nodes.contains_key(&from)) {
                    to.receive(&packet);
                }
            });
            let options = SwimOptions::new(node.clone(), cluster, node.id.as_u64());
            let swim = Swim::start(&options, Arc::new(transport));
            self.plug_in(node, &swim);
            swim
        }

        fn plug_in(&self, node: &NodeInfo, swim: &Arc<Swim>) {
            self.0.lock().insert(node.grpc_addr.clone(), Arc::clone(swim));
        }

        /// Checks that no packets are sent to this address from now on, after pending orders have been processed.
        async fn quiet_at(&self, node: &NodeInfo, time: Duration) {
            tokio::time::sleep(Duration::from_millis(1)).await;
            self.1.lock().clear();
            tokio::time::sleep(time).await;
            assert!(!self.1.lock().contains(&node.grpc_addr));
        }

        fn unplug(&self, node: &NodeInfo) {
            self.0.lock().remove(&node.grpc_addr);
        }
    }

    fn node_info(id: u64, generation: u64) -> NodeInfo {
        NodeInfo {
            id: NodeId::new(id),
            generation,
            phase: Phase::Joined,
            grpc_addr: format!("node-{id}:1"),
            http_addr: "none:1".into(),
        }
    }

    /// Waits until this state is reported.
    async fn expect(swim: &Swim, id: u64, generation: u64, liveness: Liveness) {
        let waiting = async {
            loop {
                let change = swim.next_change().await.unwrap();
                if (change.id, change.generation) == (NodeId::new(id), generation)
                    && change.liveness == liveness
                {
                    return;
                }
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(20), waiting).await;
        assert!(waited.is_ok(), "{id} was not reported {liveness:?}");
    }

    async fn three(network: &TestNetwork) -> Vec<Arc<Swim>> {
        let swims: Vec<_> = (1..=3).map(|id| network.join(&node_info(id, 1), "lally")).collect();
        swims[1].watch(&node_info(1, 1));
        swims[2].watch(&node_info(1, 1));
        for (i, swim) in swims.iter().enumerate() {
            for id in (1..=3).filter(|id| *id != i as u64 + 1) {
                let known = swim.clone();
                expect(&known, id, 1, Liveness::Alive).await;
            }
        }
        swims
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_discover_all_peers_from_one_seed() {
        three(&TestNetwork::default()).await;
    }

    #[tokio::test(start_paused = true)]
    async fn silent_node_is_suspected_then_down_then_alive_on_return() {
        let network = TestNetwork::default();
        let swims = three(&network).await;
        network.unplug(&node_info(3, 1));
        let began = Instant::now();
        expect(&swims[0], 3, 1, Liveness::Suspect).await;
        expect(&swims[0], 3, 1, Liveness::Down).await;
        assert!(began.elapsed() < Duration::from_secs(6), "{:?}", began.elapsed());
        network.plug_in(&node_info(3, 1), &swims[2]);
        expect(&swims[0], 3, 1, Liveness::Alive).await;
    }

    /// The last state that each detector reports for each node, after this time.
    async fn beliefs(swims: &[Arc<Swim>], after: Duration) -> Vec<BTreeMap<NodeId, Liveness>> {
        tokio::time::sleep(after).await;
        let mut beliefs = Vec::new();
        for swim in swims {
            let mut last = BTreeMap::new();
            let hearing = async {
                while let Some(change) = swim.next_change().await {
                    last.insert(change.id, change.liveness);
                }
            };
            tokio::time::timeout(Duration::ZERO, hearing).await.ok();
            beliefs.push(last);
        }
        beliefs
    }

    /// A node that returns starts again, and must remember which nodes it suspected.
    #[tokio::test(start_paused = true)]
    async fn no_node_stays_suspected_after_partition_heals() {
        for tenths in 23..=32 {
            let network = TestNetwork::default();
            let swims = three(&network).await;
            network.unplug(&node_info(3, 1));
            tokio::time::sleep(Duration::from_millis(100 * tenths)).await;
            network.plug_in(&node_info(3, 1), &swims[2]);
            for (swim, last) in (1..).zip(beliefs(&swims, Duration::from_secs(15)).await) {
                let alive = last.values().all(|liveness| *liveness == Liveness::Alive);
                assert!(alive, "cut off for {tenths} tenths of a second, {swim} says {last:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn restarted_node_replaces_its_old_generation() {
        let network = TestNetwork::default();
        let swims = three(&network).await;
        let reborn = network.join(&node_info(3, 2), "lally");
        reborn.watch(&node_info(1, 1));
        expect(&swims[0], 3, 2, Liveness::Alive).await;
        expect(&swims[1], 3, 2, Liveness::Alive).await;
    }

    #[tokio::test(start_paused = true)]
    async fn node_that_dies_before_first_packet_is_reported_down() {
        let network = TestNetwork::default();
        let swims = three(&network).await;
        network.unplug(&node_info(3, 1));
        expect(&swims[0], 3, 1, Liveness::Down).await;
        // One that was down, one that has restarted, and a new one.
        for (id, generation) in [(3, 1), (3, 2), (4, 1)] {
            swims[0].watch(&node_info(id, generation));
            expect(&swims[0], id, generation, Liveness::Down).await;
        }
        let _only_slow = network.join(&node_info(3, 2), "lally");
        expect(&swims[0], 3, 2, Liveness::Alive).await;
    }

    #[tokio::test(start_paused = true)]
    async fn leaving_node_is_reported_down_immediately() {
        let network = TestNetwork::default();
        let swims = three(&network).await;
        swims[2].leave().await;
        let began = Instant::now();
        expect(&swims[0], 3, 1, Liveness::Down).await;
        assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn unwatched_node_gets_no_packets_until_it_returns() {
        let network = TestNetwork::default();
        let swims = three(&network).await;
        swims[2].leave().await;
        network.unplug(&node_info(3, 1));
        for swim in &swims[..2] {
            expect(swim, 3, 1, Liveness::Down).await;
            swim.unwatch(&node_info(3, 1));
        }
        network.quiet_at(&node_info(3, 1), Duration::from_secs(600)).await;
        // It returns by itself, with a new generation.
        let reborn = network.join(&node_info(3, 2), "lally");
        reborn.watch(&node_info(1, 1));
        expect(&swims[0], 3, 2, Liveness::Alive).await;
        expect(&reborn, 2, 1, Liveness::Alive).await;
    }

    #[tokio::test(start_paused = true)]
    async fn last_remaining_node_stops_contacting_departed_peers() {
        let network = TestNetwork::default();
        let one = network.join(&node_info(1, 1), "lally");
        one.watch(&node_info(2, 1));
        one.unwatch(&node_info(2, 1));
        network.quiet_at(&node_info(2, 1), Duration::from_secs(600)).await;
        let two = network.join(&node_info(2, 1), "lally");
        one.watch(&node_info(2, 1));
        expect(&one, 2, 1, Liveness::Alive).await;
        expect(&two, 1, 1, Liveness::Alive).await;
    }

    #[tokio::test(start_paused = true)]
    async fn invalid_packets_are_ignored() {
        let network = TestNetwork::default();
        let swims = three(&network).await;
        for bytes in 0..200u8 {
            swims[0].receive(&vec![bytes; usize::from(bytes)]);
        }
        network.unplug(&node_info(3, 1));
        expect(&swims[0], 3, 1, Liveness::Down).await;
    }

    #[tokio::test(start_paused = true)]
    async fn node_of_another_cluster_is_not_reported() {
        let network = TestNetwork::default();
        let one = network.join(&node_info(1, 1), "blue");
        let two = network.join(&node_info(2, 1), "green");
        two.watch(&node_info(1, 1));
        let heard = tokio::time::timeout(Duration::from_secs(30), one.next_change()).await;
        assert!(heard.is_err(), "{heard:?}");
    }
}
