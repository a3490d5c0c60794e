//! Wrong system clocks cause no rejected requests, no lost writes and no excluded nodes.

use std::time::Duration;

use lally::adapters::memory::MemoryNetwork;
use lally::domain::{NodeState, Timestamp};
use lally::ports::Verdict;

use super::nodes::{Disk, EPOCH, Running, equal, eventually, three};

/// An hour, in nanoseconds.
const HOUR: i64 = 3_600_000_000_000;
const YEAR: i64 = 365 * 24 * HOUR;

/// How far the node clocks may be off the right time.
const NEAR: Duration = Duration::from_secs(1);

/// The offsets of the peers' system clocks as measured by `node`, in milliseconds.
fn offsets(node: &Running) -> Vec<Option<i64>> {
    node.client().cluster().nodes.iter().map(|peer| peer.clock_offset_ms).collect()
}

/// How far the node's timestamp clock is from the true time.
fn off(node: &Running) -> Duration {
    let (shown, right) = (node.node.replica_api().clocks().node, node.clock.right());
    Duration::from_nanos(shown.nanos_after(right).max(right.nanos_after(shown)))
}

/// Waits until both nodes see each other as alive.
async fn are_two(one: &Running, two: &Running) {
    let sees = |node: &Running| node.states() == [NodeState::Alive];
    eventually("they are two", || sees(one) && sees(two)).await;
}

#[tokio::test(start_paused = true)]
async fn node_follows_cluster_time_when_its_system_clock_jumps() {
    let network = MemoryNetwork::new();
    let (_disks, [one, two, three]) = three(&network).await;
    for (n, ahead_ns) in [HOUR, -HOUR, 30 * 24 * HOUR, 400_000_000].into_iter().enumerate() {
        three.clock.set_ahead(ahead_ns);
        for round in 0..8 {
            let key = format!("{n}-{round}");
            let answer = three.add(&key, "v", "all").await.unwrap();
            assert_eq!(answer.verdict, Verdict::Success, "{ahead_ns}");
            assert_eq!(one.own(&key).as_deref(), Some("v"));
            // It sees what others have written since, and others see what it removes.
            two.add(&key, "later", "all").await.unwrap();
            assert_eq!(three.own(&key).as_deref(), Some("later"));
            assert_eq!(three.remove(&key, "all").await.unwrap().verdict, Verdict::Success);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert!(three.client().readiness().is_ok() && off(&three) < NEAR, "{:?}", off(&three));
        // An operator can see whose clock it is.
        let ms = Some(ahead_ns / 1_000_000);
        assert_eq!((offsets(&one)[1], offsets(&three)[0]), (ms, ms.map(|ms| -ms)));
        three.clock.set_ahead(0);
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    equal(&[&one, &two, &three]).await;
}

/// The node writes while it is partitioned and its clock is an hour ahead.
#[tokio::test(start_paused = true)]
async fn future_timestamps_of_isolated_node_are_corrected_on_reconnect() {
    let network = MemoryNetwork::new();
    let (mut disks, [one, two, three]) = three(&network).await;
    one.add("k", "old", "all").await.unwrap();
    one.add("overtaken", "old", "all").await.unwrap();
    three.crash(&network);
    network.cut_off(&disks[2].addr);
    disks[2].wall = EPOCH + HOUR.unsigned_abs();
    let three = disks[2].start(&network, &[]).await;
    let serves = || three.client().readiness().is_ok();
    eventually("it goes on alone", serves).await;
    three.add("k", "of tomorrow", "1").await.unwrap();
    three.add("overtaken", "of tomorrow", "1").await.unwrap();
    three.remove("gone", "1").await.unwrap();
    assert!(off(&three) > NEAR);
    tokio::time::sleep(Duration::from_secs(2)).await;
    one.add("overtaken", "later", "majority").await.unwrap();
    network.heal();
    eventually("it goes by the time of the others", || off(&three) < NEAR).await;
    equal(&[&one, &two, &three]).await;
    for node in [&one, &two, &three] {
        assert_eq!(node.own("k").as_deref(), Some("of tomorrow"));
        assert_eq!(node.own("overtaken").as_deref(), Some("later"));
    }
    assert_eq!(three.add("k", "newest", "all").await.unwrap().verdict, Verdict::Success);
    // A restart finds the same, although the log still has the wrong times.
    three.crash(&network);
    disks[2].wall = EPOCH;
    let three = disks[2].start(&network, &[]).await;
    three.ready().await;
    equal(&[&one, &two, &three]).await;
    assert!(off(&three) < NEAR);
}

#[tokio::test(start_paused = true)]
async fn second_node_can_join_node_that_had_wrong_clock() {
    for (wrong, restarts) in [(YEAR, true), (YEAR, false), (-YEAR, true), (-YEAR, false)] {
        let network = MemoryNetwork::new();
        let (mut first, second) = (Disk::new(1), Disk::new(2));
        first.wall = EPOCH.saturating_add_signed(wrong);
        let mut one = first.start(&network, &[]).await;
        one.ready().await;
        one.add("k", "v", "1").await.unwrap();
        one.add("removed", "v", "1").await.unwrap();
        one.remove("removed", "1").await.unwrap();
        if restarts {
            one.leave(&network).await;
            first.wall = EPOCH;
            one = first.start(&network, &[]).await;
        } else {
            one.clock.set_ahead(-wrong);
        }
        eventually("its clock is right", || off(&one) < NEAR).await;
        let two = second.start(&network, &[&first]).await;
        two.ready().await;
        are_two(&one, &two).await;
        let answer = two.add("k", "later", "all").await.unwrap();
        assert_eq!((answer.verdict, answer.required), (Verdict::Success, 2));
        let right = two.clock.right();
        assert!(right.nanos_after(answer.timestamp.unwrap()) < 1_000_000_000);
        equal(&[&one, &two]).await;
        assert_eq!((one.own("k").as_deref(), one.own("removed")), (Some("later"), None));
    }
}

/// The first node is a year ahead when the others join, so they adopt its time.
#[tokio::test(start_paused = true)]
async fn cluster_works_when_first_node_has_wrong_clock() {
    let network = MemoryNetwork::new();
    let (mut first, second, third) = (Disk::new(1), Disk::new(2), Disk::new(3));
    first.wall = EPOCH + YEAR.unsigned_abs();
    let one = first.start(&network, &[]).await;
    one.ready().await;
    one.add("k", "v", "1").await.unwrap();
    let two = second.start(&network, &[&first]).await;
    let three = third.start(&network, &[&first]).await;
    two.ready().await;
    three.ready().await;
    one.clock.set_ahead(-YEAR);
    for (n, node) in [&one, &two, &three].into_iter().enumerate() {
        let answer = node.add("k", &n.to_string(), "all").await.unwrap();
        assert_eq!((answer.verdict, answer.required), (Verdict::Success, 3));
    }
    equal(&[&one, &two, &three]).await;
}

#[tokio::test(start_paused = true)]
async fn cluster_with_late_clocks_catches_up_without_rejecting_writes() {
    let network = MemoryNetwork::new();
    let mut disks = [Disk::new(1), Disk::new(2), Disk::new(3)];
    for disk in &mut disks {
        disk.wall = EPOCH - HOUR.unsigned_abs();
    }
    let (_disks, nodes) = super::nodes::three_on(&network, disks).await;
    for node in &nodes {
        node.clock.set_ahead(HOUR);
    }
    let wrote = Timestamp::from_nanos(EPOCH);
    for round in 0..700 {
        let node = &nodes[round % 3];
        assert_eq!(node.add("k", "v", "all").await.unwrap().verdict, Verdict::Success, "{round}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    let answer = nodes[0].add("k", "v", "all").await.unwrap();
    assert!(answer.timestamp > Some(wrote) && nodes.iter().all(|node| off(node) < NEAR));
    let refusals = |node: &Running| node.client().stats().drift_refusals;
    assert_eq!(nodes.iter().map(refusals).sum::<u64>(), 0);
}
