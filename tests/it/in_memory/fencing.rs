//! GC watermark proposals under stress: two nodes propose at once, a node rejects a proposal, or a node joins
//! during one.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use lally::adapters::memory::MemoryNetwork;
use lally::domain::{
    BucketSet, ClockReading, Digest, DigestLevel, Key, KeyState, KeyedEntry, Liveness, NodeId,
    NodeState, ReadTarget, Summary, Timestamp, TraceContext,
};
use lally::ports::{
    Announcement, ApplyContext, ApplyError, Caller, Certification, Clock, EntryStream,
    HandshakeError, Holdings, NotCertified, NotJoined, Origin, Packet, ReplicaApi, WriteReply,
};

use super::nodes::{Disk, Running, equal, eventually, named, three_on};

const GRACE: Duration = Duration::from_secs(60);
/// Slightly less than the grace period, after which a tombstone may be collected.
const NEARLY_GRACE: Duration = Duration::from_secs(54);

const MAX_ABSENCE: Duration = Duration::from_secs(600);

/// How long a node may be behind the others before it joins again.
const BEHIND_FOR: Duration = Duration::from_secs(30);

async fn three(network: &MemoryNetwork) -> ([Disk; 3], [Running; 3]) {
    let disk = |id| Disk::forgetful(id, GRACE, MAX_ABSENCE);
    three_on(network, [disk(1), disk(2), disk(3)]).await
}

fn forgot(node: &Running) -> bool {
    node.store.stats().tombstones == 0
}

fn gc_watermark(node: &Running) -> Option<Timestamp> {
    node.client().cluster().gc_watermark
}

fn generation(node: &Running) -> u64 {
    node.client().cluster().node.node.generation
}

/// A proxy in front of a node that records GC watermark proposals, and can delay or reject them.
struct Gate {
    inner: Arc<dyn ReplicaApi>,
    asked: Mutex<Vec<Certification>>,
    /// Whether proposals are rejected instead of passed to the node.
    refuses: AtomicBool,
    /// How long each proposal is delayed, in seconds.
    keeps: AtomicU64,
}

impl Gate {
    /// Installs a gate in front of `node`.
    fn before(network: &MemoryNetwork, disk: &Disk, node: &Running) -> Arc<Self> {
        let gate = Arc::new(Self {
            inner: node.node.replica_api(),
            asked: Mutex::default(),
            refuses: AtomicBool::new(false),
            keeps: AtomicU64::new(0),
        });
        let id = node.client().cluster().node.node.id;
        network.attach(&disk.addr, id, "lally", Arc::clone(&gate) as _);
        gate
    }

    fn asked(&self) -> usize {
        self.asked.lock().unwrap().len()
    }
}

#[async_trait]
impl ReplicaApi for Gate {
    async fn apply(
        &self,
        writes: Vec<KeyedEntry>,
        asked: ApplyContext,
    ) -> Vec<Result<WriteReply, ApplyError>> {
        self.inner.apply(writes, asked).await
    }

    fn read(
        &self,
        target: &ReadTarget,
        caller: Caller,
        trace: Option<TraceContext>,
    ) -> Result<KeyState, NotJoined> {
        self.inner.read(target, caller, trace)
    }

    fn receive(&self, packet: Packet) {
        self.inner.receive(packet);
    }

    fn closed(&self, peer: NodeId) {
        self.inner.closed(peer);
    }

    fn digest(&self) -> Digest {
        self.inner.digest()
    }

    fn holdings(&self) -> Holdings {
        self.inner.holdings()
    }

    fn clocks(&self) -> ClockReading {
        self.inner.clocks()
    }

    fn level_digests(&self, level: &DigestLevel) -> Vec<u64> {
        self.inner.level_digests(level)
    }

    async fn pull(&self, buckets: BucketSet) -> Box<dyn EntryStream> {
        self.inner.pull(buckets).await
    }

    async fn summaries(&self, buckets: BucketSet) -> Box<dyn EntryStream<Summary>> {
        self.inner.summaries(buckets).await
    }

    fn fetch(&self, keys: Vec<Key>) -> Box<dyn EntryStream> {
        self.inner.fetch(keys)
    }

    async fn announce(&self, announcement: Announcement) -> Result<Announcement, HandshakeError> {
        self.inner.announce(announcement).await
    }

    async fn fence(&self, certification: Certification) -> Result<(), NotCertified> {
        self.asked.lock().unwrap().push(certification);
        tokio::time::sleep(Duration::from_secs(self.keeps.load(Ordering::SeqCst))).await;
        if self.refuses.load(Ordering::SeqCst) {
            return Err(NotCertified::LateEntry);
        }
        self.inner.fence(certification).await
    }

    fn gossip(&self, packet: &[u8]) {
        self.inner.gossip(packet);
    }
}

/// Waits until all nodes have collected their tombstones and hold the same data.
async fn forgotten(nodes: &[&Running]) {
    for _ in 0..30 {
        tokio::time::sleep(GRACE / 6).await;
        if nodes.iter().all(|node| forgot(node)) {
            return equal(nodes).await;
        }
    }
    panic!("tombstones are kept");
}

#[tokio::test(start_paused = true)]
async fn concurrent_gc_watermark_proposals_are_harmless() {
    let network = MemoryNetwork::new();
    let (disks, nodes) = three(&network).await;
    let [one, two, three] = &nodes;
    let gates: Vec<_> =
        disks.iter().zip(&nodes).map(|(disk, node)| Gate::before(&network, disk, node)).collect();
    for gate in &gates {
        // So that neither is done before the other begins.
        gate.keeps.store(3, Ordering::SeqCst);
    }
    one.add("kept", "v", "all").await.unwrap();
    for round in 0..4 {
        one.add("k", "v", "all").await.unwrap();
        let old = KeyedEntry::new(named("k"), three.store.get(&named("k")).unwrap());
        two.remove("k", "all").await.unwrap();
        let asked_before: Vec<_> = gates.iter().map(|gate| gate.asked()).collect();
        // The second does not know for sure that the first is up, so it proposes as well.
        for _ in 0..100 {
            two.believe(one, Liveness::Suspect);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        for (gate, before) in gates.iter().zip(asked_before) {
            assert!(gate.asked() > before, "round {round}: only one proposed");
        }
        for node in &nodes {
            assert!(forgot(node), "round {round}");
            let replies =
                node.node.replica_api().apply(vec![old.clone()], Origin::Replica.into()).await;
            assert!(matches!(replies[..], [Ok(WriteReply::Superseded { .. })]), "{replies:?}");
            assert_eq!((node.own("k"), node.own("kept").as_deref()), (None, Some("v")));
            assert_eq!((generation(node), node.quarantine.kept().len()), (1, 0));
        }
        equal(&[one, two, three]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_gc_watermark_proposal_is_retried() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    let gate = Gate::before(&network, &disks[2], &three);
    one.add("k", "v", "all").await.unwrap();
    two.remove("k", "all").await.unwrap();
    tokio::time::sleep(NEARLY_GRACE).await;
    gate.refuses.store(true, Ordering::SeqCst);
    eventually("two of three forget", || forgot(&one) && forgot(&two)).await;
    assert!(!forgot(&three) && gc_watermark(&three) < gc_watermark(&one));
    let asked = gate.asked();
    gate.refuses.store(false, Ordering::SeqCst);
    eventually("the third forgets, too", || forgot(&three)).await;
    assert!(gate.asked() > asked);
    assert_eq!(
        (generation(&three), gc_watermark(&three)),
        (1, gc_watermark(&one)),
        "it has not joined again"
    );
    equal(&[&one, &two, &three]).await;
}

#[tokio::test(start_paused = true)]
async fn node_behind_gc_watermark_for_30s_rejoins_without_loss() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    let gate = Gate::before(&network, &disks[2], &three);
    one.add("k", "v", "all").await.unwrap();
    two.remove("k", "all").await.unwrap();
    tokio::time::sleep(NEARLY_GRACE).await;
    gate.refuses.store(true, Ordering::SeqCst);
    eventually("the third is behind", || gc_watermark(&one) > gc_watermark(&three)).await;
    let gc_watermark_of_two = gc_watermark(&one);
    for i in 0..25 {
        for node in [&one, &two, &three] {
            let id = generation(node);
            node.add(&format!("meanwhile-{i}-{id}"), "v", "majority").await.unwrap();
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(generation(&three), 1, "after {i} s");
    }
    eventually("it joins again", || generation(&three) == 2).await;
    three.ready().await;
    eventually("it counts", || one.states() == [NodeState::Alive; 2]).await;
    assert!(forgot(&three) && gc_watermark(&three) >= gc_watermark_of_two);
    equal(&[&one, &two, &three]).await;
    assert!((0..25).all(|i| three.own(&format!("meanwhile-{i}-1")).is_some()));
    assert!(three.quarantine.kept().is_empty());
    // Once is enough.
    gate.refuses.store(false, Ordering::SeqCst);
    tokio::time::sleep(BEHIND_FOR * 4).await;
    assert_eq!((generation(&one), generation(&two), generation(&three)), (1, 1, 2));
}

/// One peer accepts the proposal, the other does not reply, and the proposer is still waiting.
#[tokio::test(start_paused = true)]
async fn node_joining_during_proposal_revives_no_deleted_key() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    let gate = Gate::before(&network, &disks[2], &three);
    one.add("kept", "v", "all").await.unwrap();
    one.add("k", "v", "all").await.unwrap();
    let old = KeyedEntry::new(named("k"), three.store.get(&named("k")).unwrap());
    two.remove("k", "all").await.unwrap();
    tokio::time::sleep(NEARLY_GRACE).await;
    gate.keeps.store(3_600, Ordering::SeqCst);
    eventually("the second has forgotten", || forgot(&two)).await;
    assert!(!forgot(&one) && !forgot(&three));
    let four = Disk::forgetful(4, GRACE, MAX_ABSENCE).start(&network, &[&disks[0]]).await;
    four.ready().await;
    gate.keeps.store(0, Ordering::SeqCst);
    for node in [&one, &two, &three, &four] {
        eventually("all count", || node.states() == [NodeState::Alive; 3]).await;
    }
    forgotten(&[&one, &two, &three, &four]).await;
    for node in [&one, &two, &three, &four] {
        let replies =
            node.node.replica_api().apply(vec![old.clone()], Origin::Replica.into()).await;
        assert!(matches!(replies[..], [Ok(WriteReply::Superseded { .. })]), "{replies:?}");
        assert_eq!((node.own("k"), node.own("kept").as_deref()), (None, Some("v")));
        assert!(node.quarantine.kept().is_empty());
    }
    assert_eq!(old.entry.version.node, NodeId::new(1));
}

#[tokio::test(start_paused = true)]
async fn tombstone_gc_waits_for_joining_node() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    let value = "v".repeat(300_000);
    for i in 0..40 {
        one.add(&format!("key-{i}"), &value, "all").await.unwrap();
    }
    one.add("k", "v", "all").await.unwrap();
    network.slow_streams(Duration::from_millis(1_900));
    // It joins for longer than the grace.
    let four = Disk::forgetful(4, GRACE, MAX_ABSENCE).start(&network, &[&disks[0]]).await;
    eventually("it joins", || one.states().contains(&NodeState::Joining)).await;
    two.remove("k", "all").await.unwrap();
    tokio::time::sleep(GRACE + Duration::from_secs(10)).await;
    assert!(four.client().readiness().is_err(), "it joins no more");
    assert!([&one, &two, &three].into_iter().all(|node| !forgot(node)));
    network.slow_streams(Duration::ZERO);
    four.ready().await;
    forgotten(&[&one, &two, &three, &four]).await;
    assert_eq!((four.own("k"), four.own("key-0").is_some()), (None, true));
}

/// Sets the clock of `node` to that of `other`. Needed because a test clock starts when its node does.
fn set_clock(node: &Running, other: &Running) {
    let ahead = other.clock.now().nanos_after(node.clock.now());
    node.clock.set_ahead(i64::try_from(ahead).unwrap());
}

/// A GC watermark is valid only for the cluster whose nodes were compared.
#[tokio::test(start_paused = true)]
async fn gc_watermark_of_separate_node_loses_no_data_when_clusters_merge() {
    let network = MemoryNetwork::new();
    let (disks, nodes) = three(&network).await;
    let apart = Disk::forgetful(9, GRACE, MAX_ABSENCE);
    let lone = apart.start(&network, &[]).await;
    lone.ready().await;
    for name in ["a", "b", "c"] {
        nodes[0].add(name, "v", "all").await.unwrap();
    }
    lone.add("of-the-lone", "v", "1").await.unwrap();
    let reached = lone.node.replica_api().clocks().node;
    tokio::time::sleep(GRACE).await;
    let (generation, age) = (generation(&lone), Duration::ZERO);
    let certification = Certification { gc_watermark: reached, generation, age };
    lone.node.replica_api().fence(certification).await.unwrap();
    // A newcomer is told of both.
    let fifth = Disk::forgetful(5, GRACE, MAX_ABSENCE);
    let newcomer = fifth.start(&network, &[&disks[0], &apart]).await;
    set_clock(&newcomer, &nodes[0]);
    newcomer.ready().await;
    for node in nodes.iter().chain([&lone, &newcomer]) {
        eventually("they are five", || node.states() == [NodeState::Alive; 4]).await;
    }
    let together = async |lone: &Running| {
        equal(&[&nodes[0], &nodes[1], &nodes[2], lone, &newcomer]).await;
        for node in nodes.iter().chain([lone, &newcomer]) {
            for name in ["a", "b", "c", "of-the-lone"] {
                assert_eq!(node.own(name).as_deref(), Some("v"));
            }
            let me = node.client().cluster().node.node;
            assert_eq!(
                (node.client().stats().quarantined, gc_watermark(node)),
                (0, None),
                "{me:?}"
            );
        }
    };
    together(&lone).await;
    // The lone node's GC watermark stays withdrawn after a restart.
    lone.crash(&network);
    let lone = apart.start(&network, &[]).await;
    set_clock(&lone, &nodes[0]);
    lone.ready().await;
    tokio::time::sleep(2 * BEHIND_FOR).await;
    together(&lone).await;
}

/// A node that founded its own cluster stops or crashes, then restarts with a seed from another cluster.
#[tokio::test(start_paused = true)]
async fn separate_node_drops_its_gc_watermark_when_seeded_into_cluster() {
    for dies in [false, true] {
        learns_of_a_cluster(dies).await;
    }
}

async fn learns_of_a_cluster(dies: bool) {
    let network = MemoryNetwork::new();
    let (disks, nodes) = three(&network).await;
    let apart = Disk::forgetful(9, GRACE, MAX_ABSENCE);
    let lone = apart.start(&network, &[]).await;
    lone.ready().await;
    nodes[0].add("a", "v", "all").await.unwrap();
    lone.add("of-the-lone", "v", "1").await.unwrap();
    let reached = lone.node.replica_api().clocks().node;
    tokio::time::sleep(GRACE).await;
    let (generation, age) = (generation(&lone), Duration::ZERO);
    let certification = Certification { gc_watermark: reached, generation, age };
    lone.node.replica_api().fence(certification).await.unwrap();
    if dies {
        lone.crash(&network);
    } else {
        lone.leave(&network).await;
    }
    let lone = apart.start(&network, &[&disks[0]]).await;
    lone.ready().await;
    tokio::time::sleep(2 * BEHIND_FOR).await;
    equal(&[&nodes[0], &nodes[1], &nodes[2], &lone]).await;
    for node in nodes.iter().chain([&lone]) {
        for name in ["a", "of-the-lone"] {
            assert_eq!(node.own(name).as_deref(), Some("v"));
        }
        assert_eq!((node.client().stats().quarantined, gc_watermark(node)), (0, None));
    }
}
