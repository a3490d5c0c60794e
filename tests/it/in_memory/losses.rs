//! Nodes that lost their disk, their data or the correct time, and clusters that were founded separately. No node
//! counts for a quorum until it has caught up with the others.

use std::time::Duration;

use lally::adapters::memory::MemoryNetwork;
use lally::domain::{Liveness, NodeState, Value};
use lally::ports::{ClientError, Verdict};

use super::nodes::{Disk, EPOCH, Running, equal, eventually, named, three, three_on, with_quorum};

/// Long enough for many rounds of every background task.
const LONG: Duration = Duration::from_secs(60);

async fn stays_not_ready(node: &Running) {
    tokio::time::sleep(LONG).await;
    assert!(node.client().readiness().is_err());
    assert!(matches!(node.add("k", "v", "1").await, Err(ClientError::NotReady(_))));
}

#[tokio::test(start_paused = true)]
async fn founder_that_lost_its_disk_rejoins_its_cluster() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    one.add("k", "v", "all").await.unwrap();
    let founder = one.client().cluster().node.node;
    one.crash(&network);
    for node in [&two, &three] {
        node.detector.report(&founder, Liveness::Down);
    }
    // With the command line of the first start, which had no seed.
    let reborn = disks[0].replaced_by(4).start(&network, &[]).await;
    let gets_it = || reborn.own("k").as_deref() == Some("v");
    eventually("it has the data", gets_it).await;
    reborn.ready().await;
    for node in [&two, &three] {
        let states = || {
            let mut states = node.states();
            states.sort();
            states == [NodeState::Alive, NodeState::Alive, NodeState::Left]
        };
        eventually("it counts in place of its old self", states).await;
    }
    equal(&[&reborn, &two, &three]).await;
    let answer = two.add("k", "w", "all").await.unwrap();
    assert_eq!((answer.verdict, answer.required), (Verdict::Success, 3));
}

#[tokio::test(start_paused = true)]
async fn replacement_of_lost_node_survives_restart_before_it_is_seen_down() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    let old = three.client().cluster().node.node;
    three.crash(&network);
    let new = disks[2].replaced_by(4).start(&network, &[&disks[0]]).await;
    new.ready().await;
    tokio::time::sleep(LONG).await;
    assert_eq!(one.states(), [NodeState::Alive; 3]);
    one.crash(&network);
    two.crash(&network);
    let nodes = [disks[0].start(&network, &[]).await, disks[1].start(&network, &[]).await, new];
    nodes[0].detector.report(&old, Liveness::Down);
    for node in &nodes {
        eventually("the old node has left", || node.states().contains(&NodeState::Left)).await;
    }
    let answer = nodes[0].add("k", "v", "all").await.unwrap();
    assert_eq!((answer.verdict, answer.required), (Verdict::Success, 3));
}

#[tokio::test(start_paused = true)]
async fn two_single_node_clusters_merge_and_keep_all_data() {
    let network = MemoryNetwork::new();
    let (first, second) = (Disk::new(1), Disk::new(2));
    let one = first.start(&network, &[]).await;
    let two = second.start(&network, &[]).await;
    one.ready().await;
    two.ready().await;
    one.add("of-one", "v", "1").await.unwrap();
    two.add("of-two", "v", "1").await.unwrap();
    // The second is told of the first.
    two.crash(&network);
    let two = second.start(&network, &[&first]).await;
    eventually("they are one", || {
        one.states() == [NodeState::Alive] && two.states() == [NodeState::Alive]
    })
    .await;
    for node in [&one, &two] {
        node.ready().await;
        assert_eq!((node.own("of-one").is_some(), node.own("of-two").is_some()), (true, true));
    }
}

/// Each cluster has a dead node, and their node ids interleave. Whichever nodes meet first, one cluster absorbs
/// the other without waiting for that one's dead node.
#[tokio::test(start_paused = true)]
async fn two_clusters_with_dead_nodes_merge() {
    let network = MemoryNetwork::new();
    let ones = three_on(&network, [4, 1, 5].map(Disk::new)).await;
    let twos = three_on(&network, [3, 2, 6].map(Disk::new)).await;
    let (first_of_ones, first_of_twos) = (&ones.0[0], &twos.0[0]);
    let mut nodes = Vec::new();
    for (key, [first, second, dead]) in [("of-one", ones.1), ("of-two", twos.1)] {
        for node in [&first, &second] {
            node.believe(&dead, Liveness::Down);
        }
        dead.crash(&network);
        first.add(key, "v", "majority").await.unwrap();
        nodes.extend([first, second]);
    }
    // One of them is told of the others.
    nodes.remove(2).crash(&network);
    nodes.push(first_of_twos.start(&network, &[first_of_ones]).await);
    tokio::time::sleep(LONG).await;
    for node in &nodes {
        node.ready().await;
    }
    let answer = nodes[0].add("k", "v", "4").await.unwrap();
    assert_eq!(answer.verdict, Verdict::Success, "{answer:?}");
    equal(&nodes.iter().collect::<Vec<_>>()).await;
    for key in ["of-one", "of-two"] {
        assert_eq!(nodes[0].own(key).as_deref(), Some("v"));
    }
}

#[tokio::test(start_paused = true)]
async fn new_nodes_do_not_found_second_cluster_while_first_is_down() {
    let network = MemoryNetwork::new();
    let disks = [Disk::new(9), Disk::new(2), Disk::new(3)];
    let seeds: Vec<&Disk> = disks.iter().collect();
    let one = disks[0].start(&network, &[]).await;
    one.ready().await;
    one.add("k", "v", "1").await.unwrap();
    one.crash(&network);
    let two = disks[1].start(&network, &seeds).await;
    let three = disks[2].start(&network, &seeds).await;
    stays_not_ready(&two).await;
    assert!(three.client().readiness().is_err());
    let one = disks[0].start(&network, &[]).await;
    for node in [&one, &two, &three] {
        node.ready().await;
    }
    equal(&[&one, &two, &three]).await;
    assert_eq!(three.own("k").as_deref(), Some("v"));
}

#[tokio::test(start_paused = true)]
async fn wiped_node_waits_for_peers_that_may_hold_its_acknowledged_writes() {
    let network = MemoryNetwork::new();
    let (mut disks, [one, two, three]) = three(&network).await;
    // Only one and three have it: two of three, a majority.
    network.cut_off(&disks[1].addr);
    let answer = one.add("k", "v", "majority").await.unwrap();
    assert_eq!(answer.verdict, Verdict::Success);
    assert_eq!(two.own("k"), None);
    three.crash(&network);
    one.crash(&network);
    network.heal();
    let three = disks[2].start_fresh(&network, &[]).await;
    stays_not_ready(&three).await;
    let one = disks[0].start(&network, &[]).await;
    three.ready().await;
    assert_eq!(three.own("k").as_deref(), Some("v"));
    equal(&[&one, &two, &three]).await;
}

#[tokio::test(start_paused = true)]
async fn node_restored_from_old_backup_rejoins() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    let copy = disks[2].backup().await;
    three.crash(&network);
    let three = disks[2].start(&network, &[]).await;
    three.ready().await;
    one.add("k", "v", "all").await.unwrap();
    three.crash(&network);
    let three = disks[2].start(&network, &[]).await;
    three.ready().await;
    three.crash(&network);
    let three = copy.start(&network, &[]).await;
    eventually("it has what came after the copy", || three.own("k").is_some()).await;
    three.ready().await;
    eventually("it counts", || one.states() == [NodeState::Alive; 2]).await;
    equal(&[&one, &two, &three]).await;
}

#[tokio::test(start_paused = true)]
async fn new_node_with_slow_clock_accepts_future_entries() {
    let network = MemoryNetwork::new();
    let (first, mut second) = (Disk::new(1), Disk::new(2));
    let one = first.start(&network, &[]).await;
    one.ready().await;
    one.add("k", "v", "1").await.unwrap();
    second.wall = EPOCH - 3_600_000_000_000;
    let two = second.start(&network, &[&first]).await;
    two.ready().await;
    assert_eq!(two.own("k").as_deref(), Some("v"));
}

#[tokio::test(start_paused = true)]
async fn leaving_node_delivers_its_hints_first() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    network.cut_off(&disks[0].addr);
    one.add("k", "v", "1").await.unwrap();
    let missed = || one.client().cluster().nodes.iter().all(|peer| peer.hints == 1);
    eventually("both missed it", missed).await;
    network.heal();
    one.leave(&network).await;
    for node in [&two, &three] {
        assert_eq!(node.own("k").as_deref(), Some("v"));
    }
}

/// A node last seen as joining may have joined since. It may then have counted for writes that the peers with
/// the outdated view missed.
#[tokio::test(start_paused = true)]
async fn absent_node_last_seen_joining_counts_as_missing_replica() {
    const HOUR: u64 = 3_600_000_000_000;
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    let (fourth, mut fifth) = (Disk::new(4), Disk::new(5));
    let four = fourth.start(&network, &[&disks[0]]).await;
    four.ready().await;
    one.add("before", "v", "all").await.unwrap();
    // The fifth joins, in everybody's eyes, and cannot join as long as its clock is slow.
    fifth.wall = EPOCH - HOUR;
    let five = fifth.start(&network, &[&disks[0]]).await;
    let joins = |node: &Running| node.states().contains(&NodeState::Joining);
    eventually("all know that it joins", || [&one, &two, &three, &four].into_iter().all(joins))
        .await;
    for disk in &disks[1..] {
        network.cut_off(&disk.addr);
    }
    five.clock.set_ahead(i64::try_from(HOUR).unwrap());
    five.ready().await;
    eventually("the first knows that it has joined", || !joins(&one)).await;
    let answer = one.add("k", "v", "majority").await.unwrap();
    assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Success, 3, 3));
    assert!(joins(&two) && joins(&three));
    // The fourth was one of the three, and loses its disk while the other two are away.
    for node in [&two, &three] {
        node.believe(&four, Liveness::Down);
    }
    for node in [one, four, five] {
        node.crash(&network);
    }
    network.heal();
    let reborn = fourth.replaced_by(6).start(&network, &[&disks[1]]).await;
    tokio::time::sleep(LONG).await;
    for node in [&two, &three] {
        assert_eq!((node.own("before").as_deref(), node.own("k")), (Some("v"), None));
        let answer = node.client().get(named("k"), with_quorum("majority")).await.unwrap();
        assert_eq!(answer.verdict, Verdict::Partial, "a majority without the write: {answer:?}");
    }
    assert!(reborn.client().readiness().is_err());

    let one = disks[0].start(&network, &[]).await;
    reborn.ready().await;
    equal(&[&one, &two, &three, &reborn]).await;
    for node in [&two, &three, &reborn] {
        let answer = node.client().get(named("k"), with_quorum("majority")).await.unwrap();
        let value = answer.value.as_ref().and_then(Value::as_text);
        assert_eq!((answer.verdict, value), (Verdict::Success, Some("v")));
    }
}

/// Two of the three nodes that acknowledged a write lose it. The third still has it, so no node may continue
/// without the third: neither the nodes that missed the write, nor the two that lost it.
#[tokio::test(start_paused = true)]
async fn rejoining_nodes_do_not_shrink_majority() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    let (mut fourth, mut fifth) = (Disk::new(4), Disk::new(5));
    let four = fourth.start(&network, &[&disks[0]]).await;
    four.ready().await;
    let five = fifth.start(&network, &[&disks[0]]).await;
    five.ready().await;
    for node in [&one, &two, &three, &four] {
        eventually("they are five", || node.states() == [NodeState::Alive; 4]).await;
    }
    for disk in &disks[1..] {
        network.cut_off(&disk.addr);
    }
    let answer = one.add("k", "v", "majority").await.unwrap();
    assert_eq!((answer.verdict, answer.required, answer.achieved), (Verdict::Success, 3, 3));
    for node in [one, four, five] {
        node.crash(&network);
    }
    network.heal();
    let four = fourth.start_fresh(&network, &[]).await;
    let five = fifth.start_fresh(&network, &[]).await;
    tokio::time::sleep(LONG).await;
    for node in [&two, &three] {
        let answer = node.client().get(named("k"), with_quorum("majority")).await.unwrap();
        assert_eq!(answer.verdict, Verdict::Partial, "a majority without the write: {answer:?}");
    }
    assert!(four.client().readiness().is_err() && five.client().readiness().is_err());

    let one = disks[0].start(&network, &[]).await;
    four.ready().await;
    five.ready().await;
    equal(&[&one, &two, &three, &four, &five]).await;
    for node in [&two, &three, &four, &five] {
        let answer = node.client().get(named("k"), with_quorum("majority")).await.unwrap();
        let value = answer.value.as_ref().and_then(Value::as_text);
        assert_eq!((answer.verdict, value), (Verdict::Success, Some("v")));
    }
}

#[tokio::test(start_paused = true)]
async fn two_wiped_nodes_recover_from_third() {
    let network = MemoryNetwork::new();
    let (mut disks, [one, two, three]) = three(&network).await;
    one.add("k", "v", "all").await.unwrap();
    two.crash(&network);
    three.crash(&network);
    let two = disks[1].start_fresh(&network, &[]).await;
    let three = disks[2].start_fresh(&network, &[]).await;
    two.ready().await;
    three.ready().await;
    equal(&[&one, &two, &three]).await;
    assert_eq!(three.own("k").as_deref(), Some("v"));
}

/// A new node at an old node's address replaces it, so the cluster does not wait for the old node.
#[tokio::test(start_paused = true)]
async fn cluster_that_lost_all_data_continues_empty() {
    let network = MemoryNetwork::new();
    let (mut disks, [one, two, three]) = three(&network).await;
    one.add("k", "v", "all").await.unwrap();
    let lost = [&two, &three].map(|node| node.client().cluster().node.node);
    for node in [one, two, three] {
        node.crash(&network);
    }
    // One remembers the others; of those, the disks are new.
    let (fourth, fifth) = (disks[1].replaced_by(4), disks[2].replaced_by(5));
    let one = disks[0].start_fresh(&network, &[]).await;
    let two = fourth.start(&network, &[&disks[0]]).await;
    tokio::time::sleep(LONG).await;
    for node in [&one, &two] {
        assert!(node.client().readiness().is_err(), "the third may come back with the data");
    }
    let three = fifth.start(&network, &[&disks[0]]).await;
    for node in [&one, &two, &three] {
        node.ready().await;
        for peer in &lost {
            node.detector.report(peer, Liveness::Down);
        }
    }
    for node in [&one, &two, &three] {
        let alive = || node.states().iter().filter(|s| **s != NodeState::Left).count() == 2;
        eventually("the lost ones are counted no more", alive).await;
    }
    let answer = two.add("k", "w", "all").await.unwrap();
    assert_eq!((answer.verdict, answer.achieved), (Verdict::Success, 3));
    equal(&[&one, &two, &three]).await;
}
