//! Hashes, sets and counters on nodes that were partitioned or had a wrong clock.

use std::time::Duration;

use lally::adapters::memory::MemoryNetwork;
use lally::domain::{Key, Liveness, NodeState, Value};
use lally::ports::ExpiryCondition;

use super::nodes::{Disk, EPOCH, Running, equal, eventually, named, three, with_quorum};

const HOUR: Duration = Duration::from_secs(3_600);

async fn increment(node: &Running, quorum: &str) -> Option<i64> {
    let answer = node.client().increment(named("n"), 1, with_quorum(quorum)).await.unwrap();
    let number = answer.value.as_ref().and_then(Value::as_number);
    assert!(number.is_some(), "{answer:?}");
    number
}

pub async fn believe(node: &Running, others: &[&Running], liveness: Liveness) {
    for other in others {
        node.believe(other, liveness);
    }
    let state = if liveness == Liveness::Alive { NodeState::Alive } else { NodeState::Down };
    let sees_them = || node.states().iter().filter(|seen| **seen == state).count() >= others.len();
    eventually("it is known", sees_them).await;
}

fn member(name: &str) -> Key {
    named("set").with_member(name).unwrap()
}

fn reads(node: &Running, key: &Key) -> Option<Value> {
    let state = node.store.view(&key.clone().into());
    state.found(key, || node.clock.right()).map(|found| found.value)
}

#[tokio::test(start_paused = true)]
async fn expire_through_stale_node_does_not_revive_deleted_key() {
    let network = MemoryNetwork::new();
    let (disks, [one, two, three]) = three(&network).await;
    one.add("k", "v", "all").await.unwrap();
    network.cut_off(&disks[2].addr);
    one.remove("k", "2").await.unwrap();
    network.heal();
    assert_eq!(three.own("k").as_deref(), Some("v"));
    let always = ExpiryCondition::Exists;
    let answer = three.client().expire(named("k"), Some(HOUR), always, with_quorum("2")).await;
    assert_eq!(answer.unwrap().timestamp, None);
    equal(&[&one, &two, &three]).await;
}

#[tokio::test(start_paused = true)]
async fn fast_clock_loses_no_increment_and_revives_no_key() {
    let network = MemoryNetwork::new();
    let (mut disks, [one, two, three]) = three(&network).await;
    assert_eq!(increment(&three, "all").await, Some(1));
    three.crash(&network);
    network.cut_off(&disks[2].addr);
    disks[2].wall = EPOCH + u64::try_from(HOUR.as_nanos()).unwrap();
    let three = disks[2].start(&network, &[]).await;
    eventually("it goes on alone", || three.client().readiness().is_ok()).await;
    believe(&three, &[&one, &two], Liveness::Down).await;
    for node in [&one, &two] {
        believe(node, &[&three], Liveness::Down).await;
    }
    assert_eq!(increment(&three, "1").await, Some(2));
    assert_eq!(increment(&three, "1").await, Some(3));
    let options = with_quorum("1");
    three.client().add(member("removed"), Value::nothing(), options).await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(increment(&one, "2").await, Some(2));
    one.remove("set", "2").await.unwrap();
    network.heal();
    believe(&three, &[&one, &two], Liveness::Alive).await;
    for node in [&one, &two] {
        believe(node, &[&three], Liveness::Alive).await;
    }
    eventually("all count the same", || {
        [&one, &two, &three].iter().all(|node| reads(node, &named("n")) == Some(Value::new("4")))
    })
    .await;
    equal(&[&one, &two, &three]).await;
    for node in [&one, &two, &three] {
        assert_eq!(reads(node, &named("n")), Some(Value::new("4")));
        assert_eq!(reads(node, &member("removed")), None);
    }
}

/// Starts a single node without peers.
async fn alone(network: &MemoryNetwork) -> (Disk, Running) {
    let disk = Disk::new(1);
    let node = disk.start(network, &[]).await;
    node.ready().await;
    (disk, node)
}

/// Sets the system clock ahead, and waits until the node has followed it and corrected its entries.
async fn set_ahead(node: &Running, by: Duration) {
    node.clock.set_ahead(by.as_nanos().try_into().unwrap());
    tokio::time::sleep(Duration::from_secs(5)).await;
}

async fn add_member(node: &Running, name: &str) {
    node.client().add(member(name), Value::nothing(), with_quorum("1")).await.unwrap();
}

async fn expire(node: &Running, key: &str, ttl: Duration) {
    let (client, always) = (node.client(), ExpiryCondition::Exists);
    let answer = client.expire(named(key), Some(ttl), always, with_quorum("1")).await.unwrap();
    assert!(answer.timestamp.is_some(), "not applied");
}

/// There are so many entries that keys and their members are corrected in different steps.
#[tokio::test(start_paused = true)]
#[ignore = "writes very many sets; run by make verify PARTS=long"]
async fn sets_keep_members_or_stay_expired_when_clock_is_set_back() {
    let (_disk, node) = alone(&MemoryNetwork::new()).await;
    set_ahead(&node, HOUR).await;
    let mut members = Vec::new();
    for number in 0..160 {
        let (name, expires) = (format!("set-{number}"), number % 2 == 0);
        node.remove(&name, "1").await.unwrap();
        for member in (0..30).map(|n| named(&name).with_member(n.to_string()).unwrap()) {
            node.client().add(member.clone(), Value::nothing(), with_quorum("1")).await.unwrap();
            members.push((member, expires));
        }
        if expires {
            expire(&node, &name, Duration::from_secs(1)).await;
        }
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    set_ahead(&node, Duration::ZERO).await;
    for (member, has_expired) in members {
        assert_eq!(reads(&node, &member).is_none(), has_expired, "{member:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn clock_jumping_ahead_twice_loses_no_write() {
    let (_disk, node) = alone(&MemoryNetwork::new()).await;
    tokio::time::sleep(2 * HOUR).await;
    node.remove("set", "1").await.unwrap();
    set_ahead(&node, HOUR).await;
    add_member(&node, "a").await;
    set_ahead(&node, 2 * HOUR).await;
    set_ahead(&node, Duration::ZERO).await;
    assert!(reads(&node, &member("a")).is_some());
}

#[tokio::test(start_paused = true)]
async fn key_expired_between_clock_jumps_keeps_incarnations_separate() {
    let network = MemoryNetwork::new();
    let (disk, node) = alone(&network).await;
    node.add("k", "v", "1").await.unwrap();
    set_ahead(&node, HOUR).await;
    increment(&node, "1").await;
    add_member(&node, "old").await;
    for key in ["n", "set"] {
        expire(&node, key, HOUR / 6).await;
    }
    set_ahead(&node, 24 * HOUR).await;
    assert_eq!(increment(&node, "1").await, Some(1));
    add_member(&node, "new").await;
    expire(&node, "set", HOUR).await;
    set_ahead(&node, Duration::ZERO).await;
    let check = |node: &Running| {
        assert_eq!(reads(node, &named("n")), Some(Value::new("1")));
        assert_eq!(reads(node, &member("old")), None);
        assert!(reads(node, &member("new")).is_some());
    };
    check(&node);
    // The log still has the values that were freed.
    node.crash(&network);
    let node = disk.start(&network, &[]).await;
    node.ready().await;
    check(&node);
    tokio::time::sleep(HOUR / 2).await;
    check(&node);
}

/// The right time has passed the earlier timestamps of the wrong clock, so only the later ones are corrected.
#[tokio::test(start_paused = true)]
async fn clock_ahead_for_longer_than_its_offset_loses_no_write() {
    let (_disk, node) = alone(&MemoryNetwork::new()).await;
    let (client, options) = (node.client(), with_quorum("1"));
    let field = named("map").with_member("field").unwrap();
    set_ahead(&node, HOUR).await;
    node.add("n", "10", "1").await.unwrap();
    node.add("map", "", "1").await.unwrap();
    client.add(member("old"), Value::nothing(), options).await.unwrap();
    expire(&node, "set", Duration::from_secs(1)).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    node.remove("map", "1").await.unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    increment(&node, "1").await;
    expire(&node, "n", 3 * HOUR).await;
    add_member(&node, "new").await;
    client.add(field.clone(), Value::new("20"), options).await.unwrap();
    client.increment(field.clone(), 1, options).await.unwrap();
    tokio::time::sleep(HOUR.saturating_sub(Duration::from_secs(30))).await;
    set_ahead(&node, Duration::ZERO).await;
    assert_eq!(reads(&node, &named("n")), Some(Value::new("11")));
    assert!(node.store.read(&named("n")).until().is_some());
    assert_eq!(reads(&node, &field), Some(Value::new("21")));
    assert!(reads(&node, &member("new")).is_some());
}
