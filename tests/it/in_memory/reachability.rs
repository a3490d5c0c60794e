//! Nodes that can reach their peers but cannot be reached, as behind a firewall or with a wrong address.

use std::time::Duration;

use lally::adapters::memory::MemoryNetwork;
use lally::ports::Verdict;

use super::nodes::{Disk, Running, equal, eventually, three};

/// Blocks all incoming calls to `node`.
fn block(network: &MemoryNetwork, node: &Running) {
    network.detach(&node.client().cluster().node.node.grpc_addr);
}

fn unblock(network: &MemoryNetwork, node: &Running) {
    let me = node.client().cluster().node.node;
    network.attach(&me.grpc_addr, me.id, "lally", node.node.replica_api());
}

async fn majority_is(node: &Running, needed: u32) {
    let answer = node.add("k", "v", "majority").await.unwrap();
    assert_eq!((answer.verdict, answer.required), (Verdict::Success, needed));
}

fn says_why(node: &Running) -> bool {
    let why = node.client().readiness().unwrap_err();
    why.contains("cannot reach this node at node-") && why.contains("check --advertise-addr")
}

#[tokio::test(start_paused = true)]
async fn new_node_counts_only_once_peers_can_reach_it() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    three.crash(&network);
    let four = Disk::new(4).start(&network, &[&disks[0]]).await;
    block(&network, &four);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(says_why(&four));
    majority_is(&one, 2).await;
    majority_is(&two, 2).await;
    unblock(&network, &four);
    four.ready().await;
    majority_is(&one, 3).await;
    equal(&[&one, &two, &four]).await;
}

#[tokio::test(start_paused = true)]
async fn unreachable_restarted_node_serves_but_is_not_ready() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    three.crash(&network);
    let three = disks[2].start(&network, &[]).await;
    block(&network, &three);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(says_why(&three));
    // No acknowledgement reaches it.
    assert_eq!(three.add("k", "v", "1").await.unwrap().verdict, Verdict::Success);
    assert_eq!(three.add("k", "v", "majority").await.unwrap().verdict, Verdict::Partial);
    majority_is(&one, 2).await;
    unblock(&network, &three);
    three.ready().await;
    let back = || one.client().cluster().nodes.iter().all(|node| node.hints == 0);
    eventually("it has what it missed", back).await;
    equal(&[&one, &two, &three]).await;
}
