//! `Adapters`: the parts of a node that a program supplies itself.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use async_trait::async_trait;
use lally_domain::{LocalData, NodeInfo};
use lally_ports::{Hook, OpLog, PeerTransport, ReplicaApi, Store};

/// Adapters that replace the built-in ones. The default replaces none.
///
/// All else stays as in the binary: the settings, the HTTP and Redis ports, the console, and the data directory with
/// the identity of the node.
#[derive(Default)]
#[must_use]
pub struct Adapters {
    pub(crate) store: Option<Arc<dyn Store>>,
    pub(crate) log: Option<CustomLog>,
    pub(crate) network: Option<Arc<dyn PeerNetwork>>,
    pub(crate) hooks: Vec<Arc<dyn Hook>>,
}

/// A log that replaces the files in the data directory.
pub(crate) struct CustomLog {
    pub(crate) log: Arc<dyn OpLog>,
    pub(crate) data: LocalData,
}

/// Carries the calls between nodes in both directions, in place of gRPC. All nodes of a cluster need the same one.
#[async_trait]
pub trait PeerNetwork: Send + Sync + 'static {
    /// Creates the transport with which node `me` of this cluster calls its peers. Called once.
    fn transport(&self, cluster: &str, me: &NodeInfo) -> Arc<dyn PeerTransport>;

    /// Passes the calls of peers to `replica`. `listener` is the open peer port, which they know as `me.grpc_addr`.
    /// The future is dropped when the node stops.
    ///
    /// # Errors
    /// If calls can no longer be received. The node then stops.
    async fn serve(
        &self,
        cluster: &str,
        me: &NodeInfo,
        listener: TcpListener,
        replica: Arc<dyn ReplicaApi>,
    ) -> io::Result<()>;
}

impl Adapters {
    /// Keeps the records in this store, which must be empty.
    pub fn store(self, store: Arc<dyn Store>) -> Self {
        Self { store: Some(store), ..self }
    }

    /// Writes to this log. `data` says what it has of this node's earlier writes: [`LocalData::All`], or
    /// [`LocalData::None`] if it is new or was lost. A node without its data gets it from its peers before it counts
    /// towards quorums.
    ///
    /// The node does not start if the data directory has log files, or with the settings that act on them: `fresh`,
    /// `replay_log` and `recover_from_peers`. `fsync` and `max_log_queue` have no effect.
    pub fn log(self, log: Arc<dyn OpLog>, data: LocalData) -> Self {
        Self { log: Some(CustomLog { log, data }), ..self }
    }

    /// Reaches the peers over this network. The node does not start if TLS between nodes is configured, because it
    /// could not enforce that.
    pub fn network(self, network: Arc<dyn PeerNetwork>) -> Self {
        Self { network: Some(network), ..self }
    }

    /// Adds a hook. It runs after the configured hooks, and after those that were added before.
    pub fn hook(mut self, hook: Arc<dyn Hook>) -> Self {
        self.hooks.push(hook);
        self
    }
}
