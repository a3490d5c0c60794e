//! What Redis clients see of three nodes with the default settings while one disk hangs.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use lally::domain::{Key, QuorumSpec};
use lally::ports::RequestOptions;
use tokio::time::sleep;

use super::cluster::{Cluster, Memory, Running};
use super::redis_clients::Connection;
use super::runner::settle;
use super::world::{TAIL, World};

const HANGS: Duration = Duration::from_secs(6);

/// The home node comes first.
async fn three() -> (Arc<Cluster>, Vec<Arc<Running>>) {
    let cluster = Cluster::for_redis(&World::new(1, TAIL), QuorumSpec::ONE, Memory::Ample);
    for _ in 0..3 {
        cluster.start(cluster.add_site()).await;
        settle(&cluster, Duration::from_secs(60)).await.unwrap();
    }
    sleep(Duration::from_secs(2)).await;
    let nodes = cluster.running();
    assert!(nodes[0].is_home());
    (cluster, nodes)
}

#[tokio::test(start_paused = true)]
async fn a_client_of_a_member_whose_disk_hangs_gets_all_answers_and_messages() {
    let (cluster, nodes) = three().await;
    let [mut client, mut subscriber] = [(); 2].map(|()| Connection::open(&cluster, &nodes[1]));
    subscriber.call(&[&["SUBSCRIBE", "news"]]).await.unwrap();
    cluster.hang_disk(nodes[1].site, HANGS);
    for number in (1..=20).map(|number| number.to_string()) {
        let reply = client.call(&[&["PUBLISH", "news", &number], &["INCR", "n"]]).await;
        assert_eq!(reply.unwrap(), [&*number]);
        assert_eq!(subscriber.read().await.unwrap(), ["message", "news", &number]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_timeout_of_a_client_causes_no_failover() {
    let (cluster, nodes) = three().await;
    cluster.hang_disk(nodes[0].site, Duration::from_millis(100));
    let options =
        RequestOptions { timeout: Some(Duration::from_millis(1)), ..RequestOptions::default() };
    nodes[0].client.increment(Key::new("n").unwrap(), 1, options).await.unwrap_err();
    sleep(Duration::from_secs(2)).await;
    assert!(nodes[0].is_home());
}

#[tokio::test(start_paused = true)]
async fn a_message_that_the_log_of_a_former_home_node_has_held_up_does_not_follow_later_ones() {
    let (cluster, nodes) = three().await;
    let [mut old, mut new, mut subscriber] =
        [0, 1, 2].map(|i| Connection::open(&cluster, &nodes[i]));
    subscriber.call(&[&["SUBSCRIBE", "news"]]).await.unwrap();
    // The next write then needs no append for the clock, and hangs in its own.
    old.call(&[&["SET", "k", "v"]]).await.unwrap();
    cluster.hang_disk(nodes[0].site, HANGS);
    let later = async {
        sleep(HANGS / 2).await;
        new.call(&[&["PUBLISH", "news", "second"]]).await.unwrap();
        sleep(HANGS).await;
        new.call(&[&["PUBLISH", "news", "third"]]).await.unwrap();
    };
    let (first, ()) =
        join(old.call(&[&["SET", "k", "w"], &["PUBLISH", "news", "first"]]), later).await;
    assert!(first.unwrap_err().starts_with("NOREPLICAS"));
    for text in ["second", "third"] {
        assert_eq!(subscriber.read().await.unwrap(), ["message", "news", text]);
    }
}
