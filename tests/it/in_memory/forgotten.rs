//! Forgetting nodes that are gone for good, and what happens if one returns anyway.

use lally::adapters::memory::MemoryNetwork;
use lally::domain::{CannotForget, FORGOTTEN_AHEAD, Forgotten, Liveness, NodeId, NodeState};
use lally::ports::{ForgetError, Verdict};

use super::nodes::{Disk, Running, equal, eventually, three};

fn id(node: &Running) -> NodeId {
    node.client().cluster().node.node.id
}

/// Starts three nodes and crashes the third. The other two see it as down.
async fn two_of_three(network: &MemoryNetwork) -> ([Disk; 3], [Running; 2], NodeId) {
    let (disks, [one, two, three]) = three(network).await;
    one.add("before", "v", "all").await.unwrap();
    let gone = id(&three);
    for other in [&one, &two] {
        other.believe(&three, Liveness::Down);
        let down = || other.states() == [NodeState::Alive, NodeState::Down];
        eventually("it is down", down).await;
    }
    three.crash(network);
    (disks, [one, two], gone)
}

async fn is_left(node: &Running) {
    let left = || node.states() == [NodeState::Alive, NodeState::Left];
    eventually("it has left", left).await;
}

#[tokio::test(start_paused = true)]
async fn forgotten_node_is_dropped_from_quorums_and_hints() {
    let network = MemoryNetwork::new();
    let (disks, [one, two], gone) = two_of_three(&network).await;
    let answer = one.add("k", "v", "all").await.unwrap();
    assert_eq!((answer.verdict, answer.required), (Verdict::Partial, 3));
    let hints = |node: &Running| node.client().cluster().nodes.iter().map(|m| m.hints).sum::<u64>();
    assert_eq!(hints(&one), 1);

    assert!(matches!(one.client().forget(gone).await, Ok(Forgotten::Now(_))));
    assert_eq!(hints(&one), 0);
    is_left(&two).await;
    for node in [&one, &two] {
        let answer = node.add("k", "w", "all").await.unwrap();
        assert_eq!((answer.verdict, answer.required), (Verdict::Success, 2));
        assert_eq!(node.client().forget(gone).await, Ok(Forgotten::Before));
    }
    // Both nodes have saved this in their metadata.
    one.crash(&network);
    two.crash(&network);
    let one = disks[0].start(&network, &[]).await;
    let two = disks[1].start(&network, &[]).await;
    for node in [&one, &two] {
        node.ready().await;
        is_left(node).await;
    }
    let answer = one.add("k", "x", "all").await.unwrap();
    assert_eq!((answer.verdict, answer.required), (Verdict::Success, 2));
}

/// All remaining nodes must join, so each waits for any peer that may have more data.
#[tokio::test(start_paused = true)]
async fn joining_nodes_do_not_wait_for_forgotten_node() {
    let network = MemoryNetwork::new();
    let (mut disks, [one, two], gone) = two_of_three(&network).await;
    one.client().forget(gone).await.unwrap();
    is_left(&two).await;
    one.crash(&network);
    two.crash(&network);
    let one = disks[0].start_fresh(&network, &[]).await;
    let two = disks[1].start_fresh(&network, &[]).await;
    one.ready().await;
    two.ready().await;
    equal(&[&one, &two]).await;
}

#[tokio::test(start_paused = true)]
async fn only_known_down_node_can_be_forgotten() {
    let network = MemoryNetwork::new();
    let (_disks, [one, two, three]) = three(&network).await;
    let unknown = NodeId::new(99);
    for (node, why) in [
        (unknown, CannotForget::Unknown(unknown)),
        (id(&one), CannotForget::ThisNode(id(&one))),
        (id(&two), CannotForget::NotDown(id(&two))),
    ] {
        assert_eq!(one.client().forget(node).await, Err(ForgetError::Refused(why)));
    }
    one.believe(&three, Liveness::Suspect);
    let suspect = || one.states() == [NodeState::Alive, NodeState::Suspect];
    eventually("it is suspect", suspect).await;
    let refused = one.client().forget(id(&three)).await;
    assert_eq!(refused, Err(CannotForget::NotDown(id(&three)).into()));
}

#[tokio::test(start_paused = true)]
async fn forgotten_node_rejoins_and_gets_missed_writes() {
    let network = MemoryNetwork::new();
    let (disks, [one, two], gone) = two_of_three(&network).await;
    one.client().forget(gone).await.unwrap();
    is_left(&two).await;
    one.add("k", "v", "all").await.unwrap();
    two.remove("before", "all").await.unwrap();
    let three = disks[2].start(&network, &[]).await;
    for node in [&one, &two] {
        eventually("it counts again", || node.states() == [NodeState::Alive; 2]).await;
    }
    // Its generation is above the one it was forgotten at, so it has rejoined, not resumed.
    let record = three.client().cluster().node.node;
    assert!(record.generation > FORGOTTEN_AHEAD, "{record:?}");
    three.ready().await;
    assert_eq!((three.own("k").as_deref(), three.own("before")), (Some("v"), None));
    equal(&[&one, &two, &three]).await;
    let answer = two.add("k", "w", "all").await.unwrap();
    assert_eq!((answer.verdict, answer.required), (Verdict::Success, 3));
}

#[tokio::test(start_paused = true)]
async fn node_forgotten_during_partition_is_notified_and_rejoins() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    network.cut_off(&disks[2].addr);
    for other in [&one, &two] {
        other.believe(&three, Liveness::Down);
    }
    let down = || one.states() == [NodeState::Alive, NodeState::Down];
    eventually("it is down", down).await;
    one.client().forget(id(&three)).await.unwrap();
    is_left(&two).await;
    one.add("k", "v", "all").await.unwrap();
    assert_eq!(three.own("k"), None);
    // The node never saw its peers as down, so it has no reason to contact them.
    network.heal();
    one.believe(&three, Liveness::Alive);
    let stated_anew = || three.client().cluster().node.node.generation > FORGOTTEN_AHEAD;
    eventually("it has been told", stated_anew).await;
    three.ready().await;
    assert_eq!(three.own("k").as_deref(), Some("v"));
    for node in [&one, &two] {
        eventually("it counts again", || node.states() == [NodeState::Alive; 2]).await;
    }
    equal(&[&one, &two, &three]).await;
}

#[tokio::test(start_paused = true)]
async fn new_node_can_join_once_dead_nodes_are_forgotten() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    for other in [&two, &three] {
        one.believe(other, Liveness::Down);
    }
    let dead = [id(&two), id(&three)];
    two.crash(&network);
    three.crash(&network);
    eventually("both are down", || one.states() == [NodeState::Down; 2]).await;
    let four = Disk::new(4).start(&network, &[&disks[0]]).await;
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    assert!(four.client().readiness().is_err(), "one of three is not half");
    for node in dead {
        one.client().forget(node).await.unwrap();
    }
    four.ready().await;
    let answer = four.add("k", "v", "all").await.unwrap();
    assert_eq!((answer.verdict, answer.required), (Verdict::Success, 2));
}
