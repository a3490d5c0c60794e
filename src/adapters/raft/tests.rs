//! Voters that call each other directly, in paused time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use lally_domain::NodeId;
use lally_domain::layout::{Layout, LayoutId};
use lally_ports::{Consensus, ConsensusError, ConsensusHost};
use openraft::StorageError;
use openraft::testing::{StoreBuilder, Suite};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::RaftConsensus;
use crate::storage::{Storage, Types};
use crate::voter::{Saved, Voter, VoterId};

type Running = Arc<Mutex<BTreeMap<u64, Arc<RaftConsensus>>>>;

#[derive(Default)]
struct Host {
    running: Running,
    layout: Mutex<LayoutId>,
    state: Mutex<Bytes>,
    disk: Mutex<Bytes>,
    is_full: AtomicBool,
}

#[async_trait]
impl ConsensusHost for Host {
    fn layout_id(&self) -> LayoutId {
        *self.layout.lock()
    }

    fn is_old_copy(&self) -> bool {
        false
    }

    fn state(&self) -> Bytes {
        self.state.lock().clone()
    }

    fn set_state(&self, state: Bytes) {
        *self.state.lock() = state;
    }

    async fn save(&self) -> bool {
        let has_space = !self.is_full.load(Ordering::Relaxed);
        if has_space {
            *self.disk.lock() = self.state();
        }
        has_space
    }

    async fn send(&self, to: NodeId, message: Vec<u8>, _: Duration) -> Option<Vec<u8>> {
        sleep(Duration::from_millis(1)).await;
        let node = self.running.lock().get(&to.as_u64()).cloned()?;
        node.answer(&message).await
    }
}

#[derive(Default)]
struct Cluster {
    running: Running,
    hosts: BTreeMap<u64, Arc<Host>>,
    starts: AtomicU64,
}

fn ids(numbers: &[u64]) -> BTreeSet<NodeId> {
    numbers.iter().copied().map(NodeId::new).collect()
}

fn layout(version: u64) -> Layout {
    let mut layout = Layout::default();
    layout.id = LayoutId { origin: 7, version };
    layout
}

impl Cluster {
    /// Four nodes. The first three vote, and the first one leads.
    async fn new() -> Self {
        let mut this = Self::default();
        for node in 1..=4 {
            this.hosts.insert(
                node,
                Arc::new(Host { running: Arc::clone(&this.running), ..Host::default() }),
            );
            this.start(node);
        }
        this.found(1, 1).await;
        this.set_voters(&[1, 2, 3]).await;
        this
    }

    async fn found(&self, node: u64, version: u64) {
        assert!(self.node(node).found(layout(version)).await);
        self.hosts.values().for_each(|it| *it.layout.lock() = layout(version).id);
    }

    fn start(&self, node: u64) {
        let (host, raft) = (Arc::clone(&self.hosts[&node]), RaftConsensus::default());
        host.set_state(host.disk.lock().clone());
        raft.start(NodeId::new(node), self.starts.fetch_add(1, Ordering::Relaxed), host);
        self.running.lock().insert(node, raft.into());
    }

    fn crash(&self, node: u64) {
        self.running.lock().remove(&node).unwrap().stop();
    }

    fn node(&self, node: u64) -> Arc<RaftConsensus> {
        Arc::clone(&self.running.lock()[&node])
    }

    /// The leader after enough time for some elections.
    async fn leader(&self) -> Option<Arc<RaftConsensus>> {
        let nodes = self.running.lock().clone();
        for _ in 0..15 {
            for node in nodes.values() {
                node.tick().await;
            }
            sleep(Duration::from_secs(1)).await;
        }
        nodes.into_values().find(|it| it.is_leader())
    }

    async fn set_voters(&self, nodes: &[u64]) {
        let leader = self.leader().await.unwrap();
        leader.set_voters(&ids(nodes)).await;
        assert_eq!(leader.voters(), ids(nodes));
    }

    async fn commit(&self, version: u64) -> Result<(), ConsensusError> {
        self.leader().await.unwrap().commit(layout(version)).await
    }
}

#[tokio::test(start_paused = true)]
async fn version_is_committed_once_even_after_all_voters_crash() {
    let cluster = Cluster::new().await;
    cluster.commit(2).await.unwrap();
    (1..=3).for_each(|it| cluster.crash(it));
    (2..=3).for_each(|it| cluster.start(it));
    assert_eq!(cluster.commit(2).await, Err(ConsensusError::Rejected));
    assert_eq!(cluster.node(3).committed(), Some(layout(2)));
}

#[tokio::test(start_paused = true)]
async fn change_without_majority_never_takes_effect() {
    let cluster = Cluster::new().await;
    (2..=3).for_each(|it| cluster.crash(it));
    assert_eq!(cluster.node(1).commit(layout(2)).await, Err(ConsensusError::Rejected));
    assert!(cluster.leader().await.is_none());
    cluster.start(2);
    assert_eq!(cluster.leader().await.unwrap().committed(), None);
}

#[tokio::test(start_paused = true)]
async fn state_stays_small_while_voter_is_down_and_voter_catches_up() {
    let cluster = Cluster::new().await;
    cluster.crash(3);
    for version in 2..=100 {
        cluster.node(1).commit(layout(version)).await.unwrap();
        sleep(Duration::from_millis(50)).await;
    }
    assert!(cluster.hosts[&1].state().len() < 1_000);
    cluster.start(3);
    cluster.leader().await.unwrap();
    assert_eq!(cluster.node(3).committed(), Some(layout(100)));
}

#[tokio::test(start_paused = true)]
async fn node_restored_from_old_disk_votes_only_as_new_voter() {
    let cluster = Cluster::new().await;
    cluster.crash(3);
    let copy = cluster.hosts[&2].state();
    cluster.commit(2).await.unwrap();
    cluster.crash(2);
    *cluster.hosts[&2].disk.lock() = copy;
    cluster.start(2);
    assert!(cluster.leader().await.is_none());
    cluster.crash(1);
    cluster.start(3);
    assert!(cluster.leader().await.is_none(), "neither of them has version 2");
    cluster.start(1);
    cluster.set_voters(&[1, 2, 3]).await;
    cluster.crash(1);
    cluster.commit(3).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn removed_voter_drops_state_and_leader_can_remove_itself() {
    let cluster = Cluster::new().await;
    cluster.crash(3);
    cluster.set_voters(&[1, 2, 4]).await;
    cluster.start(3);
    cluster.set_voters(&[4]).await;
    assert!(cluster.hosts[&3].state().is_empty());
    cluster.commit(2).await.unwrap();
    assert!(cluster.node(4).is_leader() && !cluster.node(1).is_leader());
}

#[tokio::test(start_paused = true)]
async fn voter_with_full_disk_acknowledges_nothing_until_it_has_space() {
    let cluster = Cluster::new().await;
    cluster.crash(3);
    cluster.hosts[&2].is_full.store(true, Ordering::Relaxed);
    assert_eq!(cluster.commit(2).await, Err(ConsensusError::TimedOut));
    assert!(cluster.leader().await.is_none());
    cluster.hosts[&2].is_full.store(false, Ordering::Relaxed);
    cluster.commit(3).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn voters_of_earlier_era_stop_voting() {
    let (cluster, all) = (Cluster::new().await, ids(&[1, 2, 3, 4]));
    cluster.crash(1);
    assert!(cluster.node(4).has_majority(&all).await);
    cluster.crash(2);
    assert!(!cluster.node(4).has_majority(&all).await);
    let version = layout(1).id.next_era(5).version;
    cluster.found(4, version).await;
    (1..=2).for_each(|it| cluster.start(it));
    assert_eq!(cluster.leader().await.unwrap().voters(), ids(&[4]));
    cluster.set_voters(&[1, 3, 4]).await;
    cluster.commit(version + 1).await.unwrap();
}

impl From<u64> for VoterId {
    fn from(node: u64) -> Self {
        Self { node, incarnation: 0 }
    }
}

struct Empty;

impl StoreBuilder<Types, Storage, Storage> for Empty {
    async fn build(&self) -> Result<((), Storage, Storage), StorageError<VoterId>> {
        let storage = Storage(Voter::new(Saved::default(), 1, Arc::new(Host::default())));
        Ok(((), storage.clone(), storage))
    }
}

#[test]
fn storage_passes_openraft_test_suite() {
    Suite::test_all(Empty).unwrap();
}
