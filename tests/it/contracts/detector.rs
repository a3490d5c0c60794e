//! The contract of the `FailureDetector` port, over `Swim` on the in-memory network. The parts that apply also
//! run over the test double, which reports every watched node as alive.
//!
//! Time is paused: seconds of silence cost nothing, and "within a few seconds" is exact.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lally::adapters::memory::{MemoryNetwork, TrustingDetector};
use lally::adapters::swim::{Swim, SwimOptions};
use lally::domain::{Liveness, NodeId, NodeInfo, Phase};
use lally::ports::{FailureDetector, LivenessChange};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, timeout};

use super::replica::FakeReplica;
use super::suite::contract;

/// The cluster name of all nodes in these tests.
const CLUSTER: &str = "lally";

/// The time within which a detector must report a change.
const FEW_SECONDS: Duration = Duration::from_secs(8);

/// Long enough for any delayed effect to show.
const A_WHILE: Duration = Duration::from_secs(60);

/// A packet count that exceeds the capacity of every queue.
const FLOOD: u64 = 5_000;

contract! {
    async over {
        swim: #[tokio::test(start_paused = true)] => Subject::swim();
        trusting: #[tokio::test(start_paused = true)] => Subject::trusting();
    }
    holds {
        watched_node_that_replies_is_alive,
        watching_twice_is_harmless,
        invalid_packets_are_ignored,
        packet_flood_neither_blocks_nor_drops_watch_request,
        no_changes_are_reported_after_leaving,
        next_change_is_cancel_safe,
    }
}

async fn watched_node_that_replies_is_alive(subject: Subject) {
    subject.detector.watch(&subject.other);
    let change = next(&subject.detector).await;
    let NodeInfo { id, generation, ref grpc_addr, .. } = subject.other;
    let expected =
        LivenessChange { id, generation, grpc_addr: grpc_addr.clone(), liveness: Liveness::Alive };
    assert_eq!(change, expected);
}

async fn watching_twice_is_harmless(subject: Subject) {
    for _ in 0..3 {
        subject.detector.watch(&subject.other);
    }
    expect(&subject.detector, &subject.other, Liveness::Alive).await;
    subject.detector.watch(&subject.other);
    while let Ok(change) = timeout(A_WHILE, subject.detector.next_change()).await {
        assert_eq!(change.unwrap().liveness, Liveness::Alive);
    }
}

async fn invalid_packets_are_ignored(subject: Subject) {
    let mut random = StdRng::seed_from_u64(1);
    for length in (0..200).chain([1_400, 65_536]) {
        for byte in [0, 1, 0x7f, 0xff] {
            subject.detector.receive(&vec![byte; length]);
        }
        let packet: Vec<u8> = (0..length).map(|_| random.random()).collect();
        subject.detector.receive(&packet);
        // Let the detector process the packets.
        tokio::task::yield_now().await;
    }
    subject.detector.watch(&subject.other);
    expect(&subject.detector, &subject.other, Liveness::Alive).await;
}

/// The test does not yield during the flood, so no queue is drained until all calls are made.
async fn packet_flood_neither_blocks_nor_drops_watch_request(subject: Subject) {
    for _ in 0..FLOOD {
        subject.detector.receive(b"garbage");
    }
    subject.detector.reannounce(&node_info(1, 2));
    subject.detector.watch(&subject.other);
    for _ in 0..FLOOD {
        subject.detector.receive(b"garbage");
    }
    expect(&subject.detector, &subject.other, Liveness::Alive).await;
}

async fn no_changes_are_reported_after_leaving(subject: Subject) {
    subject.detector.watch(&subject.other);
    expect(&subject.detector, &subject.other, Liveness::Alive).await;
    timeout(FEW_SECONDS, subject.detector.leave()).await.expect("it does not leave");
    // Changes from before leaving may still be reported.
    let ending = async { while subject.detector.next_change().await.is_some() {} };
    timeout(FEW_SECONDS, ending).await.expect("the changes do not end");
    subject.detector.watch(&subject.other);
    subject.detector.receive(b"late");
    assert_eq!(subject.detector.next_change().await, None);
    timeout(FEW_SECONDS, subject.detector.leave()).await.expect("it does not leave twice");
}

async fn next_change_is_cancel_safe(subject: Subject) {
    for _ in 0..20 {
        let cancelled = timeout(Duration::from_millis(1), subject.detector.next_change()).await;
        assert!(cancelled.is_err(), "{cancelled:?}");
    }
    subject.detector.watch(&subject.other);
    expect(&subject.detector, &subject.other, Liveness::Alive).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_discover_all_peers_through_one_node() {
    let lan = Lan::default();
    let detectors = lan.start(5).await;
    for (number, detector) in (1..).zip(&detectors) {
        lan.leave(number, detector).await;
    }
}

#[tokio::test(start_paused = true)]
async fn silent_node_is_down_within_seconds_and_alive_on_return() {
    let lan = Lan::default();
    let detectors = lan.start(3).await;
    for _ in 0..3 {
        lan.network.cut_off(&node_info(3, 1).grpc_addr);
        within_seconds(&detectors[..2], &node_info(3, 1), Liveness::Down).await;
        lan.network.heal();
        within_seconds(&detectors[..2], &node_info(3, 1), Liveness::Alive).await;
    }
}

#[tokio::test(start_paused = true)]
async fn partitioned_nodes_see_each_other_down_until_healed() {
    let lan = Lan::default();
    let detectors = lan.start(2).await;
    lan.network.cut_off(&node_info(1, 1).grpc_addr);
    within_seconds(&detectors[..1], &node_info(2, 1), Liveness::Down).await;
    expect(&detectors[1], &node_info(1, 1), Liveness::Down).await;
    // However long it lasts.
    tokio::time::sleep(Duration::from_secs(3_600)).await;
    lan.network.heal();
    within_seconds(&detectors[..1], &node_info(2, 1), Liveness::Alive).await;
    expect(&detectors[1], &node_info(1, 1), Liveness::Alive).await;
}

#[tokio::test(start_paused = true)]
async fn fully_partitioned_nodes_reconnect_after_healing() {
    let lan = Lan::default();
    let detectors = lan.start(4).await;
    for id in 1..=4 {
        lan.network.cut_off(&node_info(id, 1).grpc_addr);
    }
    for (me, detector) in (1..).zip(&detectors) {
        let mut up: Vec<_> = (1..=4).filter(|id| *id != me).map(NodeId::new).collect();
        while !up.is_empty() {
            let change = next(detector).await;
            up.retain(|id| *id != change.id || change.liveness != Liveness::Down);
        }
    }
    lan.network.heal();
    for (me, detector) in (1..).zip(&detectors) {
        see_all(me, 4, detector).await;
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_node_is_alive_with_new_generation() {
    let lan = Lan::default();
    let detectors = lan.start(3).await;
    for generation in 2..4 {
        let reborn = lan.swim(&node_info(3, generation), CLUSTER);
        reborn.watch(&node_info(1, 1));
        within_seconds(&detectors[..2], &node_info(3, generation), Liveness::Alive).await;
        // Held until the next one has taken its address.
        lan.keep(reborn);
    }
}

#[tokio::test(start_paused = true)]
async fn reannounced_node_is_alive_with_new_generation() {
    let lan = Lan::default();
    let detectors = lan.start(3).await;
    detectors[2].reannounce(&node_info(3, 7));
    within_seconds(&detectors[..2], &node_info(3, 7), Liveness::Alive).await;
}

#[tokio::test(start_paused = true)]
async fn leaving_node_is_promptly_reported_down() {
    let lan = Lan::default();
    let detectors = lan.start(3).await;
    timeout(FEW_SECONDS, detectors[2].leave()).await.unwrap();
    within_seconds(&detectors[..2], &node_info(3, 1), Liveness::Down).await;
}

#[tokio::test(start_paused = true)]
async fn node_watched_before_it_starts_becomes_alive() {
    let lan = Lan::default();
    let early = lan.swim(&node_info(1, 1), CLUSTER);
    early.watch(&node_info(2, 1));
    tokio::time::sleep(A_WHILE).await;
    let late = lan.swim(&node_info(2, 1), CLUSTER);
    within_seconds(&[early], &node_info(2, 1), Liveness::Alive).await;
    expect(&late, &node_info(1, 1), Liveness::Alive).await;
}

#[tokio::test(start_paused = true)]
async fn duplicated_and_reordered_packets_cause_no_false_down() {
    let lan = Lan::default();
    lan.weather(Weather { repeated: 0.5, held_back: 0.3, lost: 0.0 });
    let detectors = lan.start(3).await;
    let end = Instant::now() + Duration::from_secs(300);
    for detector in &detectors {
        while let Ok(change) = tokio::time::timeout_at(end, detector.next_change()).await {
            assert_ne!(change.unwrap().liveness, Liveness::Down);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_find_each_other_despite_packet_loss() {
    let lan = Lan::default();
    lan.weather(Weather { lost: 0.3, repeated: 0.2, held_back: 0.2 });
    let detectors = lan.start(3).await;
    lan.network.cut_off(&node_info(3, 1).grpc_addr);
    expect(&detectors[0], &node_info(3, 1), Liveness::Down).await;
    lan.network.heal();
    expect(&detectors[0], &node_info(3, 1), Liveness::Alive).await;
}

#[tokio::test(start_paused = true)]
async fn node_of_other_cluster_is_never_reported_alive() {
    let lan = Lan::default();
    let ours = lan.swim(&node_info(1, 1), CLUSTER);
    let foreign = lan.swim(&node_info(2, 1), "another");
    ours.watch(&node_info(2, 1));
    foreign.watch(&node_info(1, 1));
    for detector in [&ours, &foreign] {
        while let Ok(change) = timeout(A_WHILE, detector.next_change()).await {
            assert_ne!(change.unwrap().liveness, Liveness::Alive);
        }
    }
}

/// A detector under test, and a node that answers it.
struct Subject {
    detector: Arc<dyn FailureDetector>,
    other: NodeInfo,
    /// Keeps the network and the other node's detector running.
    _lan: Lan,
}

impl Subject {
    fn swim() -> Self {
        let lan = Lan::default();
        let other = node_info(2, 1);
        let answering = lan.swim(&other, CLUSTER);
        let detector = lan.swim(&node_info(1, 1), CLUSTER);
        lan.keep(answering);
        Self { detector, other, _lan: lan }
    }

    fn trusting() -> Self {
        let detector = Arc::new(TrustingDetector::new());
        Self { detector, other: node_info(2, 1), _lan: Lan::default() }
    }
}

/// Detectors that hear each other over the in-memory network.
#[derive(Default)]
struct Lan {
    network: MemoryNetwork,
    weather: Arc<Mutex<Weather>>,
    kept: Mutex<Vec<Arc<dyn FailureDetector>>>,
}

/// The probability of each packet fault.
#[derive(Debug, Clone, Copy, Default)]
struct Weather {
    lost: f64,
    repeated: f64,
    /// The packet is delayed until after the next packet.
    held_back: f64,
}

impl Lan {
    fn weather(&self, weather: Weather) {
        *self.weather.lock().unwrap() = weather;
    }

    fn keep(&self, detector: Arc<dyn FailureDetector>) {
        self.kept.lock().unwrap().push(detector);
    }

    /// Starts a detector for node `me` and attaches it to the network at that node's address.
    fn swim(&self, me: &NodeInfo, cluster: &str) -> Arc<dyn FailureDetector> {
        let transport = self.network.transport(&me.grpc_addr, CLUSTER);
        let options = SwimOptions::new(me.clone(), cluster, me.id.as_u64());
        let swim = Swim::start(&options, transport);
        let replica = FakeReplica::new(me.id.as_u64(), CLUSTER);
        let hears = self.ear(Arc::clone(&swim) as _, me.id.as_u64());
        assert!(replica.hears.set(hears).is_ok());
        self.network.attach(&me.grpc_addr, me.id, CLUSTER, replica);
        swim
    }

    /// Returns a packet handler that applies the configured faults before it passes packets to `detector`.
    fn ear(&self, detector: Arc<dyn FailureDetector>, seed: u64) -> super::replica::Packets {
        let weather = Arc::clone(&self.weather);
        let late: Mutex<(StdRng, Option<Vec<u8>>)> =
            Mutex::new((StdRng::seed_from_u64(seed), None));
        Box::new(move |packet| {
            let weather = *weather.lock().unwrap();
            let (random, late) = &mut *late.lock().unwrap();
            if random.random_bool(weather.lost) {
                return;
            }
            if late.is_none() && random.random_bool(weather.held_back) {
                *late = Some(packet.to_vec());
                return;
            }
            detector.receive(packet);
            if random.random_bool(weather.repeated) {
                detector.receive(packet);
            }
            if let Some(late) = late.take() {
                detector.receive(&late);
            }
        })
    }

    /// Starts `count` detectors that know only the first node, and waits until all see each other.
    async fn start(&self, count: u64) -> Vec<Arc<dyn FailureDetector>> {
        let detectors: Vec<_> =
            (1..=count).map(|id| self.swim(&node_info(id, 1), CLUSTER)).collect();
        for detector in detectors.iter().skip(1) {
            detector.watch(&node_info(1, 1));
        }
        for (me, detector) in (1..).zip(&detectors) {
            see_all(me, count, detector).await;
        }
        detectors
    }

    async fn leave(&self, number: u64, detector: &Arc<dyn FailureDetector>) {
        timeout(FEW_SECONDS, detector.leave()).await.expect("it does not leave");
        self.network.detach(&node_info(number, 1).grpc_addr);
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

async fn next(detector: &Arc<dyn FailureDetector>) -> LivenessChange {
    let change = timeout(A_WHILE, detector.next_change()).await;
    change.expect("nothing is reported").expect("the detector has ended")
}

/// Waits until this node has reported all others alive.
async fn see_all(me: u64, count: u64, detector: &Arc<dyn FailureDetector>) {
    let mut unseen: Vec<_> = (1..=count).filter(|id| *id != me).map(NodeId::new).collect();
    while !unseen.is_empty() {
        let change = next(detector).await;
        unseen.retain(|id| *id != change.id || change.liveness != Liveness::Alive);
    }
}

/// Waits until `detector` reports `liveness` for this generation of node `of`.
async fn expect(detector: &Arc<dyn FailureDetector>, of: &NodeInfo, liveness: Liveness) {
    loop {
        let change = next(detector).await;
        if (change.id, change.generation, change.liveness) == (of.id, of.generation, liveness) {
            assert_eq!(change.grpc_addr, of.grpc_addr);
            return;
        }
    }
}

/// Waits until all `detectors` report `liveness` for node `of`. Fails if that takes `FEW_SECONDS` or more.
async fn within_seconds(detectors: &[Arc<dyn FailureDetector>], of: &NodeInfo, liveness: Liveness) {
    let began = Instant::now();
    for detector in detectors {
        expect(detector, of, liveness).await;
    }
    assert!(began.elapsed() < FEW_SECONDS, "{liveness:?} after {:?}", began.elapsed());
}
