//! A store of the program's own, plugged into a node: a sorted map behind one lock.
//!
//! ```sh
//! cargo run --example custom_store
//! ```

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use lally::adapters::clock::SystemClock;
use lally::adapters::memory::{
    MemoryLog, MemoryMetadata, MemoryNetwork, MemoryQuarantine, TrustingDetector,
};
use lally::adapters::raft::RaftConsensus;
use lally::app::{Node, NodeParts, NodeSettings, claim_identity};
use lally::domain::{Key, KeyHash, LocalData, NodeId, Record, Start, Value};
use lally::ports::{ChangeRecord, RequestOptions, Store, VisitRecord, store_contract};

type Records = BTreeMap<(KeyHash, Vec<u8>), Record>;

/// The simplest store that keeps the contract.
#[derive(Default)]
pub struct SortedStore(Mutex<Records>);

impl SortedStore {
    fn records(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store for SortedStore {
    fn read(&self, hash: KeyHash, key: &[u8]) -> Option<Record> {
        self.records().get(&(hash, key.to_vec())).cloned()
    }

    fn update(&self, hash: KeyHash, key: &[u8], change: &mut ChangeRecord<'_>) {
        let (mut records, place) = (self.records(), (hash, key.to_vec()));
        let mut record = records.remove(&place).unwrap_or_else(|| Record::new(key));
        change(&mut record);
        if !record.is_empty() {
            records.insert(place, record);
        }
    }

    fn scan(&self, range: RangeInclusive<KeyHash>, visit: &mut VisitRecord<'_>) {
        let records = self.records();
        let mut rest = records.range((*range.start(), Vec::new())..);
        rest.all(|((hash, _), record)| range.contains(hash) && visit(*hash, record));
    }
}

/// Tests the store, and runs one node on it.
#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    store_contract::check(SortedStore::default);

    let store = Arc::new(SortedStore::default());
    let metadata_file = MemoryMetadata::default();
    let (metadata, last_phase) = claim_identity(&metadata_file, "example", NodeId::new(1)).await?;
    let parts = NodeParts {
        store: Arc::clone(&store) as _,
        log: Arc::new(MemoryLog::default()),
        transport: MemoryNetwork::new().transport("alone:1", "example"),
        detector: Arc::new(TrustingDetector::new()),
        metadata: Arc::new(metadata_file),
        consensus: Arc::new(RaftConsensus::default()),
        quarantine: Arc::new(MemoryQuarantine::default()),
        clock: Arc::new(SystemClock),
        hooks: Vec::new(),
    };
    let settings = NodeSettings::new("example", "alone:1", "none");
    let start = Start::decide(last_phase, LocalData::All, false);
    let node = Node::new(parts, settings, &metadata, start);
    node.replay().await?;
    node.start();
    let client = node.client_api();
    while client.readiness().is_err() {
        tokio::task::yield_now().await;
    }

    client.add(Key::new("k")?, Value::new("v"), RequestOptions::default()).await?;
    let read = client.get(Key::new("k")?, RequestOptions::default()).await?;
    assert_eq!((read.value, store.records().len()), (Some(Value::new("v")), 1));

    node.leave().await;
    node.close().await?;
    Ok(())
}
