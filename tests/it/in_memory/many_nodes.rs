//! Many nodes agree on a layout.

use std::time::Duration;

use lally::adapters::memory::MemoryNetwork;
use lally::ports::LayoutChange;
use tokio::time::{Instant, sleep};

use super::nodes::Disk;

/// Switches a running cluster to three copies. Returns the time until all nodes agree on a balanced layout.
async fn convert(count: u64) -> Duration {
    let (network, mut nodes) = (MemoryNetwork::new(), Vec::new());
    let disks: Vec<_> = (1..=count).map(Disk::new).collect();
    for disk in &disks {
        disk.know(&disks).await;
        nodes.push(disk.start(&network, &[]).await);
    }
    for node in &nodes {
        node.ready().await;
    }
    nodes[0]
        .client()
        .increment(super::nodes::named("n"), 1, super::nodes::with_quorum("majority"))
        .await
        .unwrap();
    let began = Instant::now();
    nodes[1].client().layout_api().change(LayoutChange::Copies(3), false).await.unwrap();
    loop {
        let layout = nodes[0].client().layout();
        let share = 3 * 4_096 / nodes.len();
        if layout.nodes.len() == nodes.len()
            && layout.moves().is_empty()
            && layout.nodes.keys().all(|id| layout.held_by(*id).len().abs_diff(share) <= 1)
            && nodes.iter().all(|node| node.client().layout() == layout)
        {
            return began.elapsed();
        }
        assert!(began.elapsed() < Duration::from_secs(10), "at version {}", layout.id.version);
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn twelve_nodes_agree_on_layout() {
    convert(12).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "takes minutes; run by make verify PARTS=sim-layout"]
async fn three_hundred_nodes_agree_on_layout_within_ten_seconds() {
    crate::results::say(&format!("agreed after {:?} of simulated time", convert(300).await));
}
