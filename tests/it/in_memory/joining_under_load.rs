//! Joining with a lot of data to fetch. The source may crash or hang midway, other nodes join concurrently, and
//! writes continue.

use std::collections::BTreeMap;
use std::time::Duration;

use lally::adapters::memory::MemoryNetwork;
use lally::domain::{Liveness, NodeState};
use lally::ports::{ClientError, Verdict};

use super::nodes::{Disk, Running, equal, eventually, named, with_quorum};

/// The number of keys. Almost each has its own bucket. The values total 8 MB, about thirty chunks.
const KEYS: u64 = 2_000;
const VALUE_BYTES: usize = 4_096;

/// The transfer time of one chunk. All the data takes about three seconds, roughly as long as a node may be
/// silent.
const CHUNK_TIME: Duration = Duration::from_millis(100);

/// Starts a cluster on `disks`, fills it with the test data, then slows down the network.
async fn loaded(network: &MemoryNetwork, disks: &[Disk]) -> Vec<Running> {
    let mut nodes: Vec<Running> = Vec::new();
    for disk in disks {
        let node = disk.start(network, &[&disks[0]]).await;
        node.ready().await;
        nodes.push(node);
    }
    for node in &nodes {
        let all = || node.states() == vec![NodeState::Alive; disks.len() - 1];
        eventually("everybody sees everybody", all).await;
    }
    let value = "v".repeat(VALUE_BYTES);
    for i in 0..KEYS {
        nodes[0].add(&format!("key-{i}"), &value, "all").await.unwrap();
    }
    network.slow_streams(CHUNK_TIME);
    nodes
}

fn keys(node: &Running) -> u64 {
    node.client().cluster().store.keys
}

async fn has_half(node: &Running) {
    eventually("it has half of the data", || keys(node) >= KEYS / 2).await;
    assert!(node.client().readiness().is_err() && keys(node) < KEYS);
}

/// The number of differing buckets beyond those of one full transfer: those requested again after an interruption.
fn asked_again(node: &Running) -> u64 {
    node.client().stats().comparison.differing_buckets.saturating_sub(KEYS)
}

/// How the source node fails: it crashes, or it is cut off from the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Crashes,
    Hangs,
}

#[tokio::test(start_paused = true)]
async fn join_resumes_from_other_peer_when_seed_fails() {
    for end in [End::Crashes, End::Hangs] {
        let network = MemoryNetwork::new();
        let disks = [Disk::new(1), Disk::new(2)];
        let mut nodes = loaded(&network, &disks).await;
        let three = Disk::new(3).start(&network, &[&disks[0]]).await;
        has_half(&three).await;
        let (two, one) = (nodes.pop().unwrap(), nodes.pop().unwrap());
        two.believe(&one, Liveness::Down);
        if end == End::Crashes {
            one.crash(&network);
        } else {
            network.cut_off(&disks[0].addr);
        }
        three.ready().await;
        assert_eq!(three.digest(), two.digest(), "{end:?}");
        // Half of them, and what was under way.
        let again = asked_again(&three);
        assert!(again > 0 && again <= KEYS * 6 / 10, "{end:?}: {again} asked for again");
    }
}

#[tokio::test(start_paused = true)]
async fn join_waits_for_only_data_source_and_resumes() {
    let network = MemoryNetwork::new();
    let disks = [Disk::new(1)];
    let one = loaded(&network, &disks).await.pop().unwrap();
    let two = Disk::new(2).start(&network, &[&disks[0]]).await;
    has_half(&two).await;
    one.crash(&network);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(two.client().readiness().is_err(), "no node has the rest");
    assert!(matches!(two.add("k", "v", "1").await, Err(ClientError::NotReady(_))));
    let one = disks[0].start(&network, &[]).await;
    two.ready().await;
    assert_eq!(two.digest(), one.digest());
    // By the newcomer, or by the one that is back and brings it the missing data.
    let again = asked_again(&two) + one.client().stats().comparison.differing_buckets;
    assert!(again > 0 && again <= KEYS * 6 / 10, "{again} asked for again");
}

#[tokio::test(start_paused = true)]
async fn join_resumes_after_joining_node_is_killed() {
    let network = MemoryNetwork::new();
    let (disks, second) = ([Disk::new(1)], Disk::new(2));
    let one = loaded(&network, &disks).await.pop().unwrap();
    let two = second.start(&network, &[&disks[0]]).await;
    has_half(&two).await;
    two.crash(&network);
    let two = second.start(&network, &[&disks[0]]).await;
    assert!(keys(&two) >= KEYS / 2 && two.client().readiness().is_err());
    two.ready().await;
    assert_eq!(two.digest(), one.digest());
    let buckets = two.client().stats().comparison.differing_buckets;
    assert!(buckets > 0 && buckets <= KEYS * 6 / 10, "{buckets} asked for again");
}

#[tokio::test(start_paused = true)]
async fn joining_node_gets_all_writes_but_counts_for_no_quorum() {
    let network = MemoryNetwork::new();
    let disks = [Disk::new(1), Disk::new(2)];
    let nodes = loaded(&network, &disks).await;
    let three = Disk::new(3).start(&network, &[&disks[0]]).await;
    has_half(&three).await;
    for (node, key) in nodes.iter().zip(["a", "b"]) {
        let answer = node.add(key, "v", "all").await.unwrap();
        assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Success, 2, 2));
        let answer = node.add(key, "w", "3").await.unwrap();
        assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Partial, 3, 2));
        let answer = node.client().get(named(key), with_quorum("3")).await.unwrap();
        assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Partial, 3, 2));
        assert_eq!(three.own(key).as_deref(), Some("w"));
    }
    for outcome in [
        three.add("a", "x", "1").await,
        three.remove("a", "1").await,
        three.client().get(named("a"), with_quorum("1")).await,
    ] {
        assert!(matches!(outcome, Err(ClientError::NotReady(_))), "{outcome:?}");
    }
    assert!(three.client().readiness().is_err(), "it still joins");
    three.ready().await;
    for node in &nodes {
        eventually("it counts", || node.states() == [NodeState::Alive; 2]).await;
        let answer = node.add("a", "y", "3").await.unwrap();
        assert_eq!((answer.verdict, answer.achieved), (Verdict::Success, 3));
    }
}

#[tokio::test(start_paused = true)]
async fn writes_and_deletes_during_join_are_present_when_ready() {
    let network = MemoryNetwork::new();
    let disks = [Disk::new(1), Disk::new(2)];
    let nodes = loaded(&network, &disks).await;
    let three = Disk::new(3).start(&network, &[&disks[0]]).await;
    let mut acknowledged: BTreeMap<String, Option<String>> = BTreeMap::new();
    for i in 0.. {
        if three.client().readiness().is_ok() {
            break;
        }
        let node = &nodes[i % 2];
        // Of what is there already, all over the order in which it is fetched; and what is new.
        let (changed, removed, new) = (i * 7 % 2_000, i * 13 % 2_000, format!("new-{i}"));
        let (changed, removed) = (format!("key-{changed}"), format!("key-{removed}"));
        for key in [changed, new] {
            let answer = node.add(&key, &i.to_string(), "majority").await.unwrap();
            assert_eq!(answer.verdict, Verdict::Success);
            acknowledged.insert(key, Some(i.to_string()));
        }
        let answer = node.remove(&removed, "majority").await.unwrap();
        assert_eq!(answer.verdict, Verdict::Success);
        acknowledged.insert(removed, None);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(acknowledged.len() > 500, "{} while it joined", acknowledged.len());
    for (key, value) in acknowledged {
        assert_eq!(three.own(&key), value, "{key}");
    }
    equal(&[&nodes[0], &nodes[1], &three]).await;
}

#[tokio::test(start_paused = true)]
async fn concurrently_joining_nodes_both_get_all_data() {
    let network = MemoryNetwork::new();
    let disks = [Disk::new(1)];
    let one = loaded(&network, &disks).await.pop().unwrap();
    let two = Disk::new(2).start(&network, &[&disks[0]]).await;
    let three = Disk::new(3).start(&network, &[&disks[0]]).await;
    let mut written = 0;
    while two.client().readiness().is_err() || three.client().readiness().is_err() {
        let answer = one.add(&format!("new-{written}"), "v", "all").await.unwrap();
        assert_eq!(answer.verdict, Verdict::Success);
        written += 1;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    for node in [&two, &three] {
        assert_eq!(keys(node), KEYS + written);
        assert!((0..written).all(|i| node.own(&format!("new-{i}")).is_some()));
    }
    for node in [&one, &two, &three] {
        eventually("all count", || node.states() == [NodeState::Alive; 2]).await;
    }
    equal(&[&one, &two, &three]).await;
    let answer = two.add("k", "v", "all").await.unwrap();
    assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Success, 3, 3));
}

/// The source of both joining nodes crashes. Neither may treat the other, which has only part of the data, as
/// complete.
#[tokio::test(start_paused = true)]
async fn concurrently_joining_nodes_wait_for_crashed_source() {
    let network = MemoryNetwork::new();
    let disks = [Disk::new(1)];
    let one = loaded(&network, &disks).await.pop().unwrap();
    let two = Disk::new(2).start(&network, &[&disks[0]]).await;
    let three = Disk::new(3).start(&network, &[&disks[0]]).await;
    for node in [&two, &three] {
        eventually("it has some data", || keys(node) >= KEYS / 4).await;
    }
    one.crash(&network);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(two.client().readiness().is_err() && three.client().readiness().is_err());
    let one = disks[0].start(&network, &[]).await;
    for node in [&two, &three] {
        node.ready().await;
        assert_eq!(keys(node), KEYS);
    }
    equal(&[&one, &two, &three]).await;
}
