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

/// Starts three nodes. The first in the returned list is the primary.
async fn three() -> (Arc<Cluster>, Vec<Arc<Running>>) {
    let cluster = Cluster::for_redis(&World::new(1, TAIL), QuorumSpec::ONE, Memory::Ample);
    for _ in 0..3 {
        cluster.start(cluster.add_site()).await;
        settle(&cluster, Duration::from_secs(60)).await.unwrap();
    }
    sleep(Duration::from_secs(2)).await;
    let nodes = cluster.running();
    assert!(nodes[0].is_primary());
    (cluster, nodes)
}

#[tokio::test(start_paused = true)]
async fn client_of_node_with_hung_disk_gets_all_replies_and_messages() {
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
async fn short_client_timeout_causes_no_failover() {
    let (cluster, nodes) = three().await;
    cluster.hang_disk(nodes[0].site, Duration::from_millis(100));
    let options =
        RequestOptions { timeout: Some(Duration::from_millis(1)), ..RequestOptions::default() };
    nodes[0].client.increment(Key::new("n").unwrap(), 1, options).await.unwrap_err();
    sleep(Duration::from_secs(2)).await;
    assert!(nodes[0].is_primary());
}

#[tokio::test(start_paused = true)]
async fn message_stalled_on_old_primary_is_not_delivered_after_newer_ones() {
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
