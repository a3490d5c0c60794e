//! Bitmaps, `HyperLogLog`s and fields that expire, through network partitions, GC watermarks and restarts.

use std::sync::Arc;
use std::time::Duration;

use lally::adapters::http::ClientOptions;
use lally::adapters::memory::MemoryNetwork;
use lally::adapters::resp::{RedisExecutor, serve_stream};
use lally::domain::Liveness;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;

use super::collections::believe;
use super::nodes::{Disk, Running, equal, eventually, three, three_on};

const SECOND: Duration = Duration::from_secs(1);

/// The Redis port of a node.
struct Redis<'a>(&'a Running, RedisExecutor);

impl<'a> Redis<'a> {
    fn of(node: &'a Running) -> Self {
        let executor = RedisExecutor::new(&ClientOptions::default().into(), 0);
        node.node.set_executor(Arc::new(executor.clone()));
        Self(node, executor)
    }

    /// Sends commands that are separated by commas. Returns the numbers and strings in their replies.
    async fn run(&self, commands: &str) -> String {
        let ((mut ours, theirs), mut replies) = (tokio::io::duplex(1 << 16), String::new());
        ours.write_all(format!("{commands},QUIT,").replace(',', "\r\n").as_bytes()).await.unwrap();
        Box::pin(serve_stream(theirs, self.0.client(), self.1.clone())).await.unwrap();
        ours.read_to_string(&mut replies).await.unwrap();
        assert!(!replies.lines().any(|line| line.starts_with('-')), "{replies}");
        let lines = replies.lines().filter(|line| !line.starts_with(['*', '$', '+']));
        lines.map(|line| line.trim_start_matches(':')).collect::<Vec<_>>().join(" ")
    }
}

/// Reports `liveness` of the third node to the other two, and of those two to the third.
async fn sides_are([one, two, three]: &[Running; 3], liveness: Liveness) {
    believe(three, &[one, two], liveness).await;
    believe(one, &[three], liveness).await;
    believe(two, &[three], liveness).await;
    sleep(3 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn additions_and_extensions_from_both_sides_survive_network_partition() {
    let network = MemoryNetwork::new();
    let (disks, nodes) = three(&network).await;
    let [one, two, three] = nodes.each_ref().map(Redis::of);
    two.run("SETBIT bits 0 1,PFADD hll a,HSET h kept 1 removed 1 counted 1").await;
    two.run("HEXPIRE h 10 FIELDS 3 kept removed counted").await;
    equal(&nodes.each_ref()).await;
    network.cut_off(&disks[2].addr);
    sides_are(&nodes, Liveness::Down).await;
    one.run("SETBIT bits 1 1,PFADD hll b c,PFADD new a,HDEL h removed,HINCRBY h counted 1").await;
    sleep(SECOND).await;
    three.run("SETBIT bits 2 1,SETBIT bits 99999 1,PFADD hll c d,PFADD new,PFADD new b").await;
    assert_eq!(three.run("HPERSIST h FIELDS 2 kept removed,HINCRBY h counted 1").await, "1 1 2");
    sleep(10 * SECOND).await;
    let read = "BITCOUNT bits,PFCOUNT hll,PFCOUNT new,HKEYS h";
    assert_eq!([one.run(read).await, three.run(read).await], ["2 3 1", "3 3 1 kept removed"]);
    network.heal();
    sides_are(&nodes, Liveness::Alive).await;
    equal(&nodes.each_ref()).await;
    for redis in [one, two, three] {
        assert_eq!(redis.run(&format!("READONLY,{read}")).await, "4 4 2 kept");
    }
}

#[tokio::test(start_paused = true)]
async fn expired_data_frees_memory_and_stays_gone_after_restart() {
    let network = MemoryNetwork::new();
    let disks = [1, 2, 3].map(|id| Disk::forgetful(id, SECOND, 999 * SECOND));
    let (disks, nodes) = three_on(&network, disks).await;
    let [redis, ..] = nodes.each_ref().map(Redis::of);
    redis.run("HSET h a 10 b 10,HEXPIRE h 1 FIELDS 2 a b,HINCRBY h a 1").await;
    redis.run("SETBIT bits 1 1,PFADD hll a,EXPIRE bits 1,EXPIRE hll 1").await;
    sleep(20 * SECOND).await;
    for node in &nodes {
        eventually("the memory is free", || node.store.stats().memory_bytes == 0).await;
    }
    redis.run("HINCRBY h a 1,HEXPIRE h 999 FIELDS 1 a").await;
    redis.run("SETBIT bits 2 1,PFADD hll b,EXPIRE bits 999,EXPIRE hll 999").await;
    equal(&nodes.each_ref()).await;
    let [one, _two, three] = nodes;
    three.crash(&network);
    let three = disks[2].start(&network, &[]).await;
    assert_eq!(three.digest(), one.digest());
    three.ready().await;
    let read = Redis::of(&three).run("READONLY,HGETALL h,BITCOUNT bits,PFCOUNT hll").await;
    assert_eq!(read, "a 1 1 1");
}

#[tokio::test(start_paused = true)]
async fn hash_is_deleted_when_its_last_field_expires() {
    let node = Disk::new(1).start(&MemoryNetwork::new(), &[]).await;
    node.ready().await;
    let redis = Redis::of(&node);
    redis.run("HSET h a 5,EXPIRE h 99,HPEXPIRE h 5 FIELDS 1 a,COPY h s").await;
    sleep(Duration::from_millis(6)).await;
    assert_eq!(redis.run("EXISTS h s,SADD s x,SADD s y,SMEMBERS s").await, "0 1 1 x y");
    assert_eq!(redis.run("HINCRBY h a 1,HTTL h FIELDS 1 a,TTL h").await, "1 -1 -1");
}

#[tokio::test(start_paused = true)]
async fn small_hash_orders_fields_by_last_set() {
    let node = Disk::new(1).start(&MemoryNetwork::new(), &[]).await;
    node.ready().await;
    let redis = Redis::of(&node);
    redis.run("HSET h c 1 a 1 b 1,HINCRBY h c 1,HEXPIRE h 9 FIELDS 1 c,RENAME h g").await;
    assert_eq!(redis.run("HKEYS g,HSCAN g 0 NOVALUES").await, "c a b 0 c a b");
    assert_eq!(redis.run("HSET g a 2,HKEYS g").await, "0 c b a");
}
