//! How many writes on different keys a node runs with one thread and with two. It has its real log, and no sockets.
//!
//! `cargo run --release --example threads` prints the rates and their ratio, as the median of several rounds.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a measurement")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use lally::adapters::clock::SystemClock;
use lally::adapters::dash_store::DashStore;
use lally::adapters::file_aof::{AofOptions, FileAof};
use lally::adapters::memory::{MemoryMetadata, MemoryNetwork, MemoryQuarantine, TrustingDetector};
use lally::adapters::raft::RaftConsensus;
use lally::app::{Node, NodeParts, NodeSettings, claim_identity};
use lally::domain::{Key, LocalData, NodeId, Start, Value};
use lally::ports::{ClientApi, RequestOptions};
use tokio::runtime::Builder;

#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const CLUSTER: &str = "bench";
const CLIENTS: u32 = 256;
const WRITES: u32 = 512_000;
const ROUNDS: usize = 7;

fn main() {
    let mut rounds: Vec<_> = (0..ROUNDS).map(|_| (rate(1), rate(2))).collect();
    rounds.sort_by(|a, b| (a.1 / a.0).total_cmp(&(b.1 / b.0)));
    let (one, two) = rounds.swap_remove(ROUNDS / 2);
    println!("writes per second: {one:.0} with one thread, {two:.0} with two: {:.2}", two / one);
}

fn rate(threads: usize) -> f64 {
    let runtime = Builder::new_multi_thread().worker_threads(threads).enable_all().build().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let log = FileAof::open(AofOptions::new(dir.path(), CLUSTER, NodeId::new(1))).unwrap();
    let node = runtime.block_on(start(log));
    let began = Instant::now();
    let clients = (0..CLIENTS).map(|client| runtime.spawn(write(node.client_api(), client)));
    runtime.block_on(futures_util::future::try_join_all(clients)).unwrap();
    f64::from(WRITES) / began.elapsed().as_secs_f64()
}

async fn write(api: Arc<dyn ClientApi>, client: u32) {
    let value = Value::new("x".repeat(100));
    for number in 0..WRITES / CLIENTS {
        let key = Key::new(format!("key-{client}-{}", number % 100)).unwrap();
        api.add(key, value.clone(), RequestOptions::default()).await.unwrap();
    }
}

async fn start(log: FileAof) -> Node {
    let file = MemoryMetadata::default();
    let (metadata, last_phase) = claim_identity(&file, CLUSTER, NodeId::new(1)).await.unwrap();
    let parts = NodeParts {
        store: Arc::new(DashStore::new()),
        log: Arc::new(log),
        transport: MemoryNetwork::new().transport("1:1", CLUSTER),
        detector: Arc::new(TrustingDetector::new()),
        metadata: Arc::new(file),
        consensus: Arc::new(RaftConsensus::default()),
        quarantine: Arc::new(MemoryQuarantine::default()),
        clock: Arc::new(SystemClock),
        hooks: Vec::new(),
    };
    let start = Start::decide(last_phase, LocalData::All, false);
    let node = Node::new(parts, NodeSettings::new(CLUSTER, "1:1", "none"), &metadata, start);
    node.replay().await.unwrap();
    node.start();
    while node.client_api().readiness().is_err() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    node
}
