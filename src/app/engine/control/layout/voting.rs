//! `Voting`: connects the `Consensus` port to the packets and the metadata of this node.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use lally_domain::NodeId;
use lally_domain::layout::LayoutId;
use lally_ports::{Consensus, ConsensusHost, Service};
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

use crate::router::shards::Shards;

const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A guard that keeps consensus running. This node can vote until the guard is dropped.
pub(crate) struct Voting(Arc<dyn Consensus>);

impl Voting {
    pub(crate) fn start(consensus: &Arc<dyn Consensus>, shards: &Arc<Shards>, seed: u64) -> Self {
        let host = Host { shards: Arc::clone(shards), saving: Arc::default() };
        consensus.start(shards.root.rpc.me, seed, Arc::new(host));
        let weak = Arc::downgrade(consensus);
        shards.serve(Service::Consensus, move |_, message: Vec<u8>| {
            let consensus = weak.upgrade();
            async move { consensus?.answer(&message).await }
        });
        Self(Arc::clone(consensus))
    }
}

impl Drop for Voting {
    fn drop(&mut self) {
        self.0.stop();
    }
}

struct Host {
    shards: Arc<Shards>,
    /// Keeps saves from piling up behind a hung disk.
    saving: Arc<Mutex<()>>,
}

#[async_trait]
impl ConsensusHost for Host {
    fn layout_id(&self) -> LayoutId {
        self.shards.layout().id
    }

    fn is_old_copy(&self) -> bool {
        self.shards.root.membership.is_old_copy()
    }

    fn state(&self) -> Bytes {
        self.shards.root.membership.consensus()
    }

    fn set_state(&self, state: Bytes) {
        self.shards.root.membership.set_consensus(state);
    }

    async fn save(&self) -> bool {
        let (root, (done, result)) = (Arc::clone(&self.shards.root), oneshot::channel());
        let saving = async {
            let turn = Arc::clone(&self.saving).lock_owned().await;
            // A save that is interrupted could end after a later one, and undo it.
            self.shards.root.tasks.spawn(async move {
                done.send(root.membership.save_to(root.metadata.as_ref()).await.is_ok()).ok();
                drop(turn);
            });
            result.await
        };
        timeout(SAVE_TIMEOUT, saving).await == Ok(Ok(true))
    }

    async fn send(&self, to: NodeId, message: Vec<u8>, timeout: Duration) -> Option<Vec<u8>> {
        self.shards.call(to, Service::Consensus, &message, timeout).await?
    }
}
