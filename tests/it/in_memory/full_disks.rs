//! Nodes that start with a full disk: whether they count for quorums, serve reads from peers, or block others.

use std::time::Duration;

use lally::adapters::memory::MemoryNetwork;
use lally::ports::{ClientError, ExpiryCondition, RequestOptions, Verdict, WriteCondition};

use super::nodes::{Disk, Running, equal, eventually, named, three, with_quorum};

async fn read(node: &Running, key: &str, quorum: &str) -> (Option<String>, u32) {
    let answer = node.client().get(named(key), with_quorum(quorum)).await.unwrap();
    assert_eq!(answer.verdict, Verdict::Success, "{key}: {answer:?}");
    (answer.value.map(|value| value.as_text().unwrap().to_owned()), answer.achieved)
}

async fn answers_for_others(node: &Running) {
    let says_why = || node.client().readiness().is_err_and(|why| why.contains("the disk is full"));
    eventually("it says that its disk is full", says_why).await;
}

#[tokio::test(start_paused = true)]
async fn stale_node_with_full_disk_reads_from_peers_and_is_not_counted() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    for key in ["k", "removed"] {
        one.add(key, "old", "all").await.unwrap();
    }
    three.leave(&network).await;
    for key in ["k", "new"] {
        one.add(key, "new", "all").await.unwrap();
    }
    one.remove("removed", "all").await.unwrap();
    disks[2].fill();
    let three = disks[2].start(&network, &[&disks[0]]).await;
    answers_for_others(&three).await;
    // It takes over the removals, for which there is a reserve.
    assert_eq!((three.own("removed"), three.own("new")), (None, None));
    for key in ["k", "new"] {
        assert_eq!(read(&three, key, "1").await, (Some("new".into()), 1));
        assert_eq!(read(&three, key, "all").await, (Some("new".into()), 2));
    }
    assert_eq!(one.add("k", "newer", "all").await.unwrap().required, 2);
    assert_eq!(three.remove("k", "all").await.unwrap().achieved, 2);
    assert_eq!(read(&one, "k", "1").await.0, None);
    // Without the others it has nothing to say.
    network.detach(&disks[0].addr);
    network.detach(&disks[1].addr);
    let refused = three.client().get(named("new"), with_quorum("1")).await;
    assert!(matches!(refused, Err(ClientError::NotReady(_))), "{refused:?}");
    for (disk, node) in [(&disks[0], &one), (&disks[1], &two)] {
        let id = node.client().cluster().node.node.id;
        network.attach(&disk.addr, id, "lally", node.node.replica_api());
    }
    disks[2].free();
    three.ready().await;
    equal(&[&one, &two, &three]).await;
    assert_eq!(three.own("new").as_deref(), Some("new"));
}

#[tokio::test(start_paused = true)]
async fn nodes_restarted_with_full_disks_still_count_for_quorums() {
    let network = MemoryNetwork::new();
    let (disks, nodes) = three(&network).await;
    for (i, disk) in disks.iter().enumerate() {
        // What only two of them have space for.
        disk.fill();
        let key = format!("k{i}");
        assert_eq!(nodes[(i + 1) % 3].add(&key, "v", "2").await.unwrap().achieved, 2);
        disk.free();
        nodes[i].client().cluster();
    }
    for disk in &disks {
        disk.fill();
    }
    for node in nodes {
        node.leave(&network).await;
    }
    let mut back = Vec::new();
    for disk in &disks {
        back.push(disk.start(&network, &[]).await);
    }
    for node in &back {
        node.ready().await;
        assert!(node.client().readiness().unwrap().unwrap().contains("the disk is full"));
        for i in 0..3 {
            assert_eq!(read(node, &format!("k{i}"), "2").await.0.as_deref(), Some("v"));
        }
        node.remove("never written", "all").await.unwrap();
        assert_eq!(node.add("k3", "v", "1").await.unwrap_err(), ClientError::DiskFull);
    }
    for disk in &disks {
        disk.free();
    }
    equal(&[&back[0], &back[1], &back[2]]).await;
}

#[tokio::test(start_paused = true)]
async fn full_disk_does_not_block_peer_from_rejoining() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    disks[2].fill();
    one.add("k", "v", "2").await.unwrap();
    two.leave(&network).await;
    one.add("k2", "v", "1").await.unwrap();
    let two = disks[1].start(&network, &[]).await;
    two.ready().await;
    assert_eq!((two.own("k2").as_deref(), three.own("k2")), (Some("v"), None));
    assert_eq!(two.client().readiness(), Ok(None));
    disks[2].free();
    equal(&[&one, &two, &three]).await;
}

/// No node counts for quorums, so none can serve reads on behalf of the others.
#[tokio::test(start_paused = true)]
async fn rejoin_eventually_proceeds_when_all_nodes_are_stale_and_full() {
    let network = MemoryNetwork::new();
    let disks = [Disk::new(1), Disk::new(2)];
    let one = disks[0].start(&network, &[]).await;
    one.ready().await;
    let two = disks[1].start(&network, &[&disks[0]]).await;
    two.ready().await;
    two.leave(&network).await;
    one.add("k1", "v", "1").await.unwrap();
    one.leave(&network).await;
    let two = disks[1].start(&network, &[]).await;
    two.ready().await;
    two.add("k2", "v", "1").await.unwrap();
    two.leave(&network).await;
    for disk in &disks {
        disk.fill();
    }
    let one = disks[0].start(&network, &[]).await;
    let two = disks[1].start(&network, &[]).await;
    let both = [&one, &two];
    let serves = |node: &&Running| node.client().readiness().is_ok();
    eventually("one of them serves", || both.iter().any(serves)).await;
    for disk in &disks {
        disk.free();
    }
    equal(&both).await;
    one.ready().await;
    two.ready().await;
    assert_eq!(read(&one, "k2", "all").await, (Some("v".into()), 2));
}

/// Sets an expiry on `key` if it has none, which only the primary can do. Returns whether the key was found.
async fn finds(node: &Running, key: &str) -> bool {
    let (ttl, condition) = (Some(Duration::from_secs(60)), ExpiryCondition::NoExpiry);
    let answer = node.client().expire(named(key), ttl, condition, with_quorum("1")).await.unwrap();
    answer.timestamp.is_some()
}

#[tokio::test(start_paused = true)]
async fn stale_primary_with_full_disk_hands_calls_to_peers() {
    let network = MemoryNetwork::new();
    let (disks, nodes) = three(&network).await;
    // The others say in their next heartbeats that they can take the role.
    tokio::time::sleep(Duration::from_secs(1)).await;
    disks[0].fill();
    for key in ["a", "b", "c", "d"] {
        nodes[1].add(key, "v", "2").await.unwrap();
    }
    for (node, key) in nodes.iter().zip(["a", "b", "c"]) {
        assert!(finds(node, key).await, "{key}");
    }
    // It has space again, but not yet the missing data.
    disks[0].free();
    assert!(nodes[0].own("d").is_none() && finds(&nodes[0], "d").await);
    equal(&nodes.each_ref()).await;
    // Without space anywhere, calls that remove something still work.
    nodes[0].add("e", "v", "all").await.unwrap();
    for disk in &disks {
        disk.fill();
    }
    let at = nodes[0].client().get(named("e"), with_quorum("1")).await.unwrap().timestamp;
    let condition = at.map(WriteCondition::Timestamp);
    let options = RequestOptions { condition, ..with_quorum("1") };
    let removed = nodes[2].client().remove(named("e"), options).await.unwrap();
    assert_eq!(removed.verdict, Verdict::Success);
    let refused = nodes[2].client().increment(named("f"), 1, with_quorum("1")).await;
    assert_eq!(refused.unwrap_err(), ClientError::DiskFull);
}
