//! `NodeParts`: the adapters of a node.

use std::sync::Arc;

use lally_ports::{
    Clock, Consensus, FailureDetector, Hook, MetadataStore, OpLog, PeerTransport, Quarantine, Store,
};

/// The adapters of a node.
pub struct NodeParts {
    /// The in-memory store of the entries.
    pub store: Arc<dyn Store>,
    /// The log, which has not been replayed yet.
    pub log: Arc<dyn OpLog>,
    /// The connections to the peers.
    pub transport: Arc<dyn PeerTransport>,
    /// Knows which nodes are up.
    pub detector: Arc<dyn FailureDetector>,
    /// Agrees with other nodes on the layout. Unused with `copies: all`.
    pub consensus: Arc<dyn Consensus>,
    /// The identity of this node, and the nodes it knows.
    pub metadata: Arc<dyn MetadataStore>,
    /// Keeps entries that must not come back.
    pub quarantine: Arc<dyn Quarantine>,
    /// The system clock.
    pub clock: Arc<dyn Clock>,
    /// The hooks, in their order.
    pub hooks: Vec<Arc<dyn Hook>>,
}
