//! A custom hook that counts client operations per key prefix, and rejects writes to one prefix.
//! `docs/hooks.md` describes the guarantees of each method.
//!
//! ```sh
//! cargo run --example custom_hook
//! ```

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use lally::adapters::clock::SystemClock;
use lally::adapters::dash_store::DashStore;
use lally::adapters::memory::{
    MemoryLog, MemoryMetadata, MemoryNetwork, MemoryQuarantine, TrustingDetector,
};
use lally::adapters::raft::RaftConsensus;
use lally::app::{Node, NodeParts, NodeSettings, claim_identity};
use lally::domain::{Key, LocalData, NodeId, Start, Value};
use lally::ports::{ClientError, Effect, Hook, OpKind, Operation, Origin, RequestOptions, Veto};

/// Counts operations by the part of the key before the first colon.
#[derive(Default)]
pub struct PrefixCounter {
    counts: Mutex<BTreeMap<String, u64>>,
    changed: Condvar,
    is_stopped: AtomicBool,
}

impl PrefixCounter {
    /// Waits up to 5 s until `prefix` was counted `count` times. Needed because `after` runs on its own thread.
    fn wait_for(&self, prefix: &str, count: u64) -> bool {
        let counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let few = |counts: &mut BTreeMap<String, u64>| counts.get(prefix) != Some(&count);
        let waited = self.changed.wait_timeout_while(counts, Duration::from_secs(5), few);
        waited.is_ok_and(|(_, timeout)| !timeout.timed_out())
    }
}

impl Hook for PrefixCounter {
    fn name(&self) -> &'static str {
        "prefix-counter"
    }

    fn may_veto(&self) -> bool {
        true
    }

    /// Comparing a prefix is fast and never blocks, so `before` can run on the request's thread, where it is
    /// never skipped. Otherwise a busy node may let an operation through unchecked.
    fn answers_at_once(&self) -> bool {
        true
    }

    fn before(&self, operation: &Operation) -> Result<(), Veto> {
        if operation.kind != OpKind::Get && operation.key.to_text().starts_with("frozen:") {
            return Err(Veto { reason: "keys under frozen: are read-only".into() });
        }
        Ok(())
    }

    /// Watches only client operations. A replicated write is counted by the node that its client called.
    fn watches(&self, _: OpKind, origin: Origin) -> bool {
        origin == Origin::Client
    }

    fn after(&self, operation: &Operation, _: Effect) {
        let key = operation.key.to_text();
        let prefix = key.split(':').next().unwrap_or_default();
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        *counts.entry(prefix.to_owned()).or_default() += 1;
        self.changed.notify_all();
    }

    /// Runs on the hook's own thread after the last operation. Flush any collected data here.
    fn stop(&self, _within: Duration) {
        self.is_stopped.store(true, Ordering::SeqCst);
    }
}

/// Runs one node with a `PrefixCounter` hook.
#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let hook = Arc::new(PrefixCounter::default());
    let metadata_file = MemoryMetadata::default();
    let (metadata, last_phase) = claim_identity(&metadata_file, "example", NodeId::new(1)).await?;
    let parts = NodeParts {
        store: Arc::new(DashStore::new()),
        log: Arc::new(MemoryLog::default()),
        transport: MemoryNetwork::new().transport("alone:1", "example"),
        detector: Arc::new(TrustingDetector::new()),
        metadata: Arc::new(metadata_file),
        consensus: Arc::new(RaftConsensus::default()),
        quarantine: Arc::new(MemoryQuarantine::default()),
        clock: Arc::new(SystemClock),
        hooks: vec![Arc::clone(&hook) as _],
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

    let (value, options) = (Value::new("v"), RequestOptions::default());
    client.add(Key::new("user:1")?, value.clone(), options).await?;
    client.get(Key::new("user:1")?, options).await?;
    assert!(hook.wait_for("user", 2));

    let refused = client.add(Key::new("frozen:1")?, value, options).await;
    assert!(matches!(refused, Err(ClientError::Vetoed { hook: "prefix-counter", .. })));

    node.leave().await;
    node.close().await?;
    assert!(hook.is_stopped.load(Ordering::SeqCst));
    Ok(())
}
