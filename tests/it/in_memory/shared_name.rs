//! Nodes whose only seed is a name that all of them share, like the name of a headless service.

use std::time::Duration;

use lally::adapters::memory::MemoryNetwork;
use lally::domain::NodeState;

use super::nodes::{Disk, Running, equal, eventually};

const NAME: &str = "peers:1";

/// Longer than a node waits for others while the name resolves to it alone.
const LONG: Duration = Duration::from_secs(15);

const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

fn seed() -> Disk {
    Disk::shared_name(NAME)
}

fn list(network: &MemoryNetwork, disks: &[&Disk]) {
    let addrs: Vec<_> = disks.iter().map(|disk| disk.addr.as_str()).collect();
    network.name(NAME, &addrs);
}

/// Waits until all nodes are ready and in one cluster.
async fn are_one_cluster(nodes: &[Running]) {
    for node in nodes {
        node.ready().await;
    }
    let alive = vec![NodeState::Alive; nodes.len() - 1];
    let all_alive = || nodes.iter().all(|node| node.states() == alive);
    eventually("everybody sees everybody", all_alive).await;
    let answer = nodes[0].add("k", "v", "majority").await.unwrap();
    assert_eq!(usize::try_from(answer.required).unwrap(), nodes.len() / 2 + 1);
    equal(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(start_paused = true)]
async fn new_nodes_form_one_cluster_in_any_start_order() {
    for order in ORDERS {
        for pause in [0, 2, 20].map(Duration::from_secs) {
            let network = MemoryNetwork::new();
            let disks = [1, 2, 3].map(Disk::new);
            list(&network, &disks.iter().collect::<Vec<_>>());
            let mut nodes: Vec<Running> = Vec::new();
            for node in order {
                // The first node waits for a second one, however long that takes.
                assert!(nodes.len() != 1 || nodes[0].client().readiness().is_err());
                nodes.push(disks[node].start(&network, &[&seed()]).await);
                tokio::time::sleep(pause).await;
            }
            are_one_cluster(&nodes).await;
        }
    }
}

/// After 20 seconds the first node has founded the cluster alone.
#[tokio::test(start_paused = true)]
async fn new_nodes_form_one_cluster_if_listed_only_at_start() {
    for order in ORDERS {
        for pause in [0, 2, 20].map(Duration::from_secs) {
            let network = MemoryNetwork::new();
            let disks = [1, 2, 3].map(Disk::new);
            let (mut nodes, mut listed) = (Vec::new(), Vec::new());
            for node in order {
                listed.push(&disks[node]);
                list(&network, &listed);
                nodes.push(disks[node].start(&network, &[&seed()]).await);
                tokio::time::sleep(pause).await;
            }
            are_one_cluster(&nodes).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_nodes_form_one_cluster_despite_unreachable_address() {
    let network = MemoryNetwork::new();
    let disks = [1, 2, 3, 4].map(Disk::new);
    list(&network, &disks.iter().collect::<Vec<_>>());
    network.cut_off(&disks[3].addr);
    let mut nodes = Vec::new();
    for disk in &disks[..3] {
        nodes.push(disk.start(&network, &[&seed()]).await);
    }
    are_one_cluster(&nodes).await;
}

/// Kubernetes may start the second pod of a stateful set only when the first one is ready.
#[tokio::test(start_paused = true)]
async fn only_node_behind_name_waits_for_peers_then_serves() {
    let network = MemoryNetwork::new();
    let disk = Disk::new(1);
    let node = disk.start(&network, &[&seed()]).await;
    tokio::time::sleep(LONG * 2).await;
    assert!(node.client().readiness().is_err_and(|why| why.contains("nothing listens at peers:1")));
    node.node.abandon();

    list(&network, &[&disk]);
    let node = disk.start(&network, &[&seed()]).await;
    tokio::time::sleep(LONG / 3).await;
    assert!(node.client().readiness().is_err_and(|why| why.contains("this node only")));
    node.ready().await;
}

#[tokio::test(start_paused = true)]
async fn separate_clusters_behind_one_name_merge() {
    let network = MemoryNetwork::new();
    let disks = [1, 2, 3, 4].map(Disk::new);
    let mut nodes = Vec::new();
    for half in disks.chunks(2) {
        list(&network, &half.iter().collect::<Vec<_>>());
        for disk in half {
            nodes.push(disk.start(&network, &[&seed()]).await);
        }
        for node in &nodes {
            node.ready().await;
        }
    }
    assert!(nodes.iter().all(|node| node.states() == [NodeState::Alive]));
    nodes[0].add("of one", "v", "all").await.unwrap();
    nodes[3].add("of the other", "v", "all").await.unwrap();
    list(&network, &disks.iter().collect::<Vec<_>>());
    eventually("they have met", || nodes.iter().all(|node| node.states().len() == 3)).await;
    are_one_cluster(&nodes).await;
    for key in ["of one", "of the other"] {
        assert_eq!(nodes[1].own(key).as_deref(), Some("v"));
    }
}

/// The new addresses are unused ones, or those that the other nodes had.
#[tokio::test(start_paused = true)]
async fn cluster_reforms_after_all_addresses_change() {
    for new_addrs in [["new-1:1", "new-2:1", "new-3:1"], ["node-2:1", "node-3:1", "node-1:1"]] {
        for (is_crash, order) in ORDERS.iter().flat_map(|order| [(true, order), (false, order)]) {
            let network = MemoryNetwork::new();
            let mut disks = [1, 2, 3].map(Disk::new);
            list(&network, &disks.iter().collect::<Vec<_>>());
            let mut nodes = Vec::new();
            for disk in &disks {
                nodes.push(disk.start(&network, &[&seed()]).await);
            }
            are_one_cluster(&nodes).await;
            for node in nodes.drain(..) {
                if is_crash {
                    node.crash(&network);
                } else {
                    node.leave(&network).await;
                }
            }
            for (disk, addr) in disks.iter_mut().zip(new_addrs) {
                disk.addr = addr.to_owned();
            }
            list(&network, &disks.iter().collect::<Vec<_>>());
            for node in order {
                nodes.push(disks[*node].start(&network, &[&seed()]).await);
            }
            are_one_cluster(&nodes).await;
        }
    }
}
