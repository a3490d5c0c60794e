//! `TrustingDetector`: the failure detector of a cluster within one process.
//!
//! It reports every node that it watches as alive. Tests can report any other state with
//! [`TrustingDetector::report`].

use async_trait::async_trait;
use lally_domain::{Liveness, NodeInfo};
use lally_ports::{FailureDetector, LivenessChange};
use parking_lot::Mutex;
use tokio::sync::mpsc;

/// How many changes can wait. Further ones are dropped, as by a busy detector.
const QUEUE_LENGTH: usize = 1_024;

/// A failure detector that reports watched nodes as alive, and otherwise only what tests make it report.
pub struct TrustingDetector {
    /// Removed by [`leave`](FailureDetector::leave), which ends the stream of changes.
    sender: Mutex<Option<mpsc::Sender<LivenessChange>>>,
    changes: tokio::sync::Mutex<mpsc::Receiver<LivenessChange>>,
}

impl TrustingDetector {
    /// A detector that watches no nodes yet.
    pub fn new() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let (sender, changes) = (Mutex::new(Some(sender)), tokio::sync::Mutex::new(receiver));
        Self { sender, changes }
    }

    /// Reports the liveness of a node.
    pub fn report(&self, node: &NodeInfo, liveness: Liveness) {
        let change = LivenessChange {
            id: node.id,
            generation: node.generation,
            grpc_addr: node.grpc_addr.clone(),
            liveness,
        };
        let sender = self.sender.lock();
        if let Some(sender) = sender.as_ref() {
            sender.try_send(change).ok();
        }
    }
}

impl Default for TrustingDetector {
    fn default() -> Self {
        Self::new()
    }
}

#[async_trait]
impl FailureDetector for TrustingDetector {
    fn watch(&self, node: &NodeInfo) {
        self.report(node, Liveness::Alive);
    }

    fn unwatch(&self, _member: &NodeInfo) {}

    fn reannounce(&self, _me: &NodeInfo) {}

    fn receive(&self, _packet: &[u8]) {}

    async fn next_change(&self) -> Option<LivenessChange> {
        self.changes.lock().await.recv().await
    }

    async fn leave(&self) {
        self.sender.lock().take();
    }
}
