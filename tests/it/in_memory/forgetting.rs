//! Tombstones are garbage-collected once all nodes have them, and the deleted keys stay deleted.

use std::time::Duration;

use lally::adapters::memory::MemoryNetwork;
use lally::domain::{Entry, KeyedEntry, Liveness, NodeId, NodeState, Version};
use lally::ports::{ClientError, Origin, Verdict, WriteReply};

use super::nodes::{Disk, Running, equal, eventually, named, three_on};

const GRACE: Duration = Duration::from_secs(60);
const MAX_ABSENCE: Duration = Duration::from_secs(600);

pub(super) async fn three(network: &MemoryNetwork) -> ([Disk; 3], [Running; 3]) {
    let disk = |id| Disk::forgetful(id, GRACE, MAX_ABSENCE);
    three_on(network, [disk(1), disk(2), disk(3)]).await
}

fn tombstones(nodes: &[&Running]) -> Vec<u64> {
    nodes.iter().map(|node| node.store.stats().tombstones).collect()
}

/// Waits until all nodes have collected their tombstones and hold the same data.
pub(super) async fn forgotten(nodes: &[&Running]) {
    for _ in 0..30 {
        tokio::time::sleep(GRACE / 6).await;
        if tombstones(nodes).iter().all(|count| *count == 0) {
            return equal(nodes).await;
        }
    }
    panic!("tombstones are kept: {:?}", tombstones(nodes));
}

/// Applies `write` to `node` as if a peer had delivered it late.
async fn deliver(node: &Running, write: KeyedEntry) -> WriteReply {
    let replies = node.node.replica_api().apply(vec![write], Origin::Replica.into()).await;
    replies.into_iter().next().unwrap().unwrap()
}

fn copy(node: &Running, key: &str) -> KeyedEntry {
    KeyedEntry::new(named(key), node.store.get(&named(key)).unwrap())
}

#[tokio::test(start_paused = true)]
async fn tombstone_is_collected_after_grace_and_key_stays_deleted() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    one.add("k", "v", "all").await.unwrap();
    one.add("kept", "v", "all").await.unwrap();
    let old = copy(&two, "k");
    two.remove("k", "all").await.unwrap();
    tokio::time::sleep(GRACE / 2).await;
    assert_eq!(tombstones(&[&one, &two, &three]), [1, 1, 1], "within the grace");
    forgotten(&[&one, &two, &three]).await;
    for node in [&one, &two, &three] {
        assert!(matches!(deliver(node, old.clone()).await, WriteReply::Superseded { .. }));
        assert_eq!((node.own("k"), node.own("kept").as_deref()), (None, Some("v")));
    }
    // Neither does it after a restart, whose log begins before.
    three.crash(&network);
    let three = disks[2].start(&network, &[]).await;
    three.ready().await;
    assert_eq!(tombstones(&[&three]), [0]);
    assert!(matches!(deliver(&three, old).await, WriteReply::Superseded { .. }));
    equal(&[&one, &two, &three]).await;
    assert!(three.quarantine.kept().is_empty());
    // It is a key like any other.
    two.add("k", "w", "all").await.unwrap();
    assert_eq!(three.own("k").as_deref(), Some("w"));
}

#[tokio::test(start_paused = true)]
async fn tombstones_are_kept_while_absent_node_may_return() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    one.add("k", "v", "all").await.unwrap();
    for node in [&one, &two] {
        node.believe(&three, Liveness::Down);
    }
    three.crash(&network);
    let down = || one.states().contains(&NodeState::Down);
    eventually("it is known to be down", down).await;
    one.remove("k", "1").await.unwrap();
    tokio::time::sleep(MAX_ABSENCE / 2).await;
    assert_eq!(tombstones(&[&one, &two]), [1, 1]);
    let three = disks[2].start(&network, &[]).await;
    three.ready().await;
    forgotten(&[&one, &two, &three]).await;
    assert_eq!(three.own("k"), None);
    assert!(three.quarantine.kept().is_empty(), "it was told of the removal in time");
}

#[tokio::test(start_paused = true)]
async fn node_absent_too_long_revives_no_deleted_key() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    one.add("k", "v", "all").await.unwrap();
    one.add("kept", "v", "all").await.unwrap();
    let ghost = copy(&three, "k");
    for node in [&one, &two] {
        node.believe(&three, Liveness::Down);
    }
    three.crash(&network);
    let down = || one.states().contains(&NodeState::Down);
    eventually("it is known to be down", down).await;
    one.remove("k", "1").await.unwrap();
    one.add("later", "v", "1").await.unwrap();
    tokio::time::sleep(MAX_ABSENCE).await;
    forgotten(&[&one, &two]).await;
    let back = disks[2].start(&network, &[]).await;
    let gone = || back.own("k").is_none() && back.own("later").is_some();
    eventually("the removed key is gone", gone).await;
    back.ready().await;
    equal(&[&one, &two, &back]).await;
    assert_eq!(back.quarantine.kept(), [ghost]);
    for node in [&one, &two, &back] {
        assert_eq!((node.own("k"), node.own("kept").as_deref()), (None, Some("v")));
        eventually("all count", || node.states() == [NodeState::Alive; 2]).await;
    }
    // And so it stays when the node starts once more.
    back.crash(&network);
    let back = disks[2].start(&network, &[]).await;
    back.ready().await;
    equal(&[&one, &two, &back]).await;
    assert_eq!(back.own("k"), None);
    assert!(back.quarantine.kept().is_empty());
}

/// Three nodes with majority writes. The second is partitioned, is marked for a full resync, and still has the
/// deleted key `k`.
async fn with_a_stale_node(network: &MemoryNetwork) -> [Running; 3] {
    let mut disks = [1, 2, 3].map(|id| Disk::forgetful(id, GRACE, GRACE));
    for disk in &mut disks {
        disk.write_quorum = "majority";
    }
    let (disks, [one, stale, three]) = three_on(network, disks).await;
    one.add("k", "v", "all").await.unwrap();
    network.cut_off(&disks[1].addr);
    tokio::time::sleep(GRACE / 6).await;
    for node in [&one, &three] {
        node.believe(&stale, Liveness::Down);
    }
    one.remove("k", "majority").await.unwrap();
    forgotten(&[&one, &three]).await;
    assert!(stale.own("k").is_some());
    [one, stale, three]
}

#[tokio::test(start_paused = true)]
async fn stale_node_rejoins_promptly_if_it_detects_peers_first() {
    let network = MemoryNetwork::new();
    let [one, stale, three] = with_a_stale_node(&network).await;
    for liveness in [Liveness::Down, Liveness::Alive] {
        stale.believe(&one, liveness);
        stale.believe(&three, liveness);
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    network.heal();
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(stale.own("k"), None);
}

/// The stale node has not noticed its absence, as after a process pause.
#[tokio::test(start_paused = true)]
async fn stale_node_cannot_become_primary_until_resynced() {
    let network = MemoryNetwork::new();
    let [one, stale, _three] = with_a_stale_node(&network).await;
    network.heal();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(stale.own("k").is_some());
    assert!(one.client().failover(Some(NodeId::new(2))).await.is_err());
    tokio::time::sleep(GRACE).await;
    assert_eq!(stale.own("k"), None);
    assert!(one.client().failover(Some(NodeId::new(2))).await.is_ok());
}

/// Otherwise the proposer would stay behind its peers. If a node returned just then, no new proposal would be
/// possible, and the proposer would have to rejoin.
#[tokio::test(start_paused = true)]
async fn proposer_adopts_its_gc_watermark_despite_lost_replies() {
    let network = MemoryNetwork::new();
    let (_disks, [one, two, _three]) = three(&network).await;
    one.add("k", "v", "all").await.unwrap();
    one.remove("k", "all").await.unwrap();
    network.lose_fence_answers(2);
    let gc_watermark = |node: &Running| node.client().cluster().gc_watermark;
    let first_of = async |node| {
        eventually("it has a GC watermark", || gc_watermark(node).is_some()).await;
        gc_watermark(node)
    };
    let accepted = first_of(&two).await;
    assert_eq!(gc_watermark(&one), None);
    assert_eq!(first_of(&one).await, accepted);
}

#[tokio::test(start_paused = true)]
async fn node_restored_from_old_backup_revives_no_deleted_key() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    one.add("k", "v", "all").await.unwrap();
    let ghost = copy(&three, "k");
    let backup = disks[2].backup().await;
    one.remove("k", "all").await.unwrap();
    forgotten(&[&one, &two, &three]).await;
    three.crash(&network);
    let three = backup.start(&network, &[]).await;
    eventually("the removed key is gone", || three.own("k").is_none()).await;
    three.ready().await;
    equal(&[&one, &two, &three]).await;
    assert_eq!(three.quarantine.kept(), [ghost]);
    assert_eq!((one.own("k"), two.own("k")), (None, None));
}

/// Values that the node overwrote while partitioned revert to the peers' versions. Its deletes still apply.
#[tokio::test(start_paused = true)]
async fn older_version_from_peers_survives_restart_of_resynced_node() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    for key in ["changed", "removed"] {
        one.add(key, "theirs", "all").await.unwrap();
    }
    one.add("tombstone", "v", "all").await.unwrap();
    for disk in &disks[..2] {
        network.cut_off(&disk.addr);
    }
    three.add("changed", "ghost", "1").await.unwrap();
    three.remove("removed", "1").await.unwrap();
    let missed = || three.client().cluster().nodes.iter().all(|peer| peer.hints == 2);
    eventually("the others missed both", missed).await;
    for node in [&one, &two] {
        node.believe(&three, Liveness::Down);
    }
    three.crash(&network);
    network.heal();
    tokio::time::sleep(Duration::from_secs(5)).await;
    one.remove("tombstone", "1").await.unwrap();
    tokio::time::sleep(MAX_ABSENCE).await;
    forgotten(&[&one, &two]).await;
    for ghosts in [2, 0] {
        let back = disks[2].start(&network, &[]).await;
        let theirs = || ["changed", "removed"].map(|key| back.own(key));
        eventually("it has what they have", || theirs() == [Some("theirs".into()), None]).await;
        back.ready().await;
        equal(&[&one, &two, &back]).await;
        assert_eq!(back.quarantine.kept().len(), ghosts);
        back.crash(&network);
    }
}

#[tokio::test(start_paused = true)]
async fn single_node_collects_tombstones() {
    let network = MemoryNetwork::new();
    let disk = Disk::forgetful(1, GRACE, MAX_ABSENCE);
    let one = disk.start(&network, &[]).await;
    one.ready().await;
    one.add("k", "v", "1").await.unwrap();
    one.remove("k", "1").await.unwrap();
    assert!(one.store.get(&named("k")).as_ref().is_some_and(Entry::is_tombstone));
    forgotten(&[&one]).await;
    assert_eq!(one.store.get(&named("k")), None);
}

/// Each node runs for a while without the others, and the third accepts a write while it is alone.
#[tokio::test(start_paused = true)]
async fn write_held_only_by_absent_node_survives_against_majority() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    one.add("removed", "v", "all").await.unwrap();
    three.leave(&network).await;
    one.leave(&network).await;
    let three = disks[2].start(&network, &[]).await;
    three.ready().await;
    two.leave(&network).await;
    let answer = three.add("k", "alone", "majority").await.unwrap();
    assert_eq!((answer.verdict, answer.required), (Verdict::Success, 1));
    three.leave(&network).await;
    let (one, two) = (disks[0].start(&network, &[]).await, disks[1].start(&network, &[]).await);
    one.ready().await;
    two.ready().await;
    one.remove("removed", "1").await.unwrap();
    tokio::time::sleep(2 * MAX_ABSENCE).await;
    assert_eq!(tombstones(&[&one, &two]), [1, 1], "the third may have writes");
    let three = disks[2].start(&network, &[]).await;
    three.ready().await;
    let is_there = || [&one, &two, &three].iter().all(|n| n.own("k").as_deref() == Some("alone"));
    eventually("all have what the third wrote alone", is_there).await;
    assert!(three.quarantine.kept().is_empty());
    forgotten(&[&one, &two, &three]).await;
}

#[tokio::test(start_paused = true)]
async fn delete_held_only_by_stale_node_applies_unless_overwritten() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    for key in ["removed", "written again", "other"] {
        one.add(key, "old", "all").await.unwrap();
    }
    let removals = ["removed", "written again"].map(|key| {
        let version = Version::new(three.node.now().plus_nanos(1_000), NodeId::new(3));
        KeyedEntry::new(named(key), Entry::tombstone(version))
    });
    // As if its own client had made them, right before it died.
    three.node.replica_api().apply(removals.into(), Origin::Client.into()).await;
    for node in [&one, &two] {
        node.believe(&three, Liveness::Down);
    }
    three.crash(&network);
    tokio::time::sleep(GRACE).await;
    one.add("written again", "new", "2").await.unwrap();
    one.remove("other", "2").await.unwrap();
    tokio::time::sleep(MAX_ABSENCE).await;
    forgotten(&[&one, &two]).await;
    assert_eq!(one.own("removed").as_deref(), Some("old"));
    let back = disks[2].start(&network, &[]).await;
    eventually("the removal has spread", || two.own("removed").is_none()).await;
    forgotten(&[&one, &two, &back]).await;
    assert_eq!(["removed", "written again"].map(|key| back.own(key)), [None, Some("new".into())]);
}

#[tokio::test(start_paused = true)]
async fn write_does_not_hang_when_tombstones_pile_up_for_absent_node() {
    let (network, mut disks) = (MemoryNetwork::new(), [1, 2, 3].map(Disk::new));
    for disk in &mut disks {
        disk.max_memory = Some(100_000);
    }
    let (_disks, [one, two, three]) = three_on(&network, disks).await;
    for node in [&one, &two] {
        node.believe(&three, Liveness::Down);
    }
    three.crash(&network);
    let mut outcomes = Vec::new();
    for number in 0..150 {
        one.remove(&format!("{number:0>1000}"), "2").await.unwrap();
        if number % 10 == 9 {
            let began = tokio::time::Instant::now();
            let result = one.add("k", "v", "2").await;
            assert!(began.elapsed() < Duration::from_secs(1));
            assert!(matches!(result, Ok(_) | Err(ClientError::Overloaded(_))), "{result:?}");
            outcomes.push((result.is_ok(), began.elapsed() >= Duration::from_millis(400)));
        }
    }
    outcomes.dedup();
    assert_eq!(outcomes, [(true, false), (true, true), (false, true)], "quick, slow, refused");
    tokio::time::sleep(GRACE * 2).await;
    one.add("k", "v", "2").await.unwrap();
}
