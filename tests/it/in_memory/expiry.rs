//! Key expiry when nodes missed an extension or had a wrong clock.

use std::time::Duration;

use lally::adapters::memory::MemoryNetwork;
use lally::domain::{Liveness, Value};
use lally::ports::{ExpiryCondition, RequestOptions};

use super::forgetting::{forgotten, three};
use super::nodes::{
    EPOCH, Running, equal, eventually, named, three as three_with_clocks, with_quorum,
};

async fn add(node: &Running, key: &str, ttl: Duration, quorum: &str) {
    let options = RequestOptions { ttl: Some(ttl), ..with_quorum(quorum) };
    node.client().add(named(key), Value::new("v"), options).await.unwrap();
}

async fn expire(node: &Running, key: &str, ttl: Option<Duration>, quorum: &str) {
    let (client, always) = (node.client(), ExpiryCondition::Exists);
    let answer = client.expire(named(key), ttl, always, with_quorum(quorum)).await.unwrap();
    assert!(answer.timestamp.is_some(), "not applied");
}

#[tokio::test(start_paused = true)]
async fn prematurely_freed_value_is_restored_despite_gc_watermark() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    add(&one, "k", Duration::from_secs(500), "all").await;
    one.add("removed", "v", "all").await.unwrap();
    one.remove("removed", "all").await.unwrap();
    // From now on, no node accepts unknown entries as old as that of the key.
    forgotten(&[&one, &two, &three]).await;
    network.cut_off(&disks[2].addr);
    expire(&one, "k", Some(Duration::from_secs(5_000)), "2").await;
    let is_freed = || three.store.read(&named("k")).own.is_some_and(|own| own.is_freed());
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_secs(50)).await;
    }
    eventually("the value is freed", is_freed).await;
    network.heal();
    let has_it = || three.own("k").as_deref() == Some("v");
    eventually("the value is back", has_it).await;
    equal(&[&one, &two, &three]).await;
}

/// The node writes while it is partitioned and its clock is an hour ahead.
#[tokio::test(start_paused = true)]
async fn ttl_set_under_fast_clock_is_correct_after_reconnect() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let network = MemoryNetwork::new();
    let (mut disks, [one, two, three]) = three_with_clocks(&network).await;
    three.crash(&network);
    network.cut_off(&disks[2].addr);
    disks[2].wall = EPOCH + u64::try_from(HOUR.as_nanos()).unwrap();
    let three = disks[2].start(&network, &[]).await;
    eventually("it goes on alone", || three.client().readiness().is_ok()).await;
    add(&three, "persistent", HOUR, "1").await;
    add(&three, "short", HOUR, "1").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    expire(&three, "persistent", None, "1").await;
    network.heal();
    let has_both = || one.own("persistent").is_some() && one.own("short").is_some();
    eventually("the others have them", has_both).await;
    equal(&[&one, &two, &three]).await;
    for node in [&one, &two, &three] {
        let until = |key| node.store.read(&named(key)).until();
        assert_eq!(until("persistent"), None);
        let left = Duration::from_nanos(until("short").unwrap().nanos_after(node.clock.right()));
        assert!(left < HOUR && left > HOUR / 2, "{left:?}");
    }
}

/// The peers have dropped the expiry entry that made the key persistent, and a freed value keeps its fingerprint.
#[tokio::test(start_paused = true)]
async fn full_resync_restores_key_that_was_made_persistent() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    for key in ["k", "removed"] {
        one.add(key, "v", "all").await.unwrap();
    }
    expire(&one, "k", Some(Duration::from_secs(5)), "all").await;
    network.cut_off(&disks[2].addr);
    for node in [&one, &two] {
        node.believe(&three, Liveness::Down);
    }
    expire(&one, "k", None, "2").await;
    one.remove("removed", "2").await.unwrap();
    tokio::time::sleep(Duration::from_secs(600)).await;
    forgotten(&[&one, &two]).await;
    assert!(three.store.get(&named("k")).unwrap().is_freed());
    network.heal();
    eventually("the value is back", || three.own("k").as_deref() == Some("v")).await;
    equal(&[&one, &two, &three]).await;
}
