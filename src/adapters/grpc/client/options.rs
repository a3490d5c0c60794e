//! `GrpcOptions`: how to reach other nodes.

use lally_domain::NodeId;

use super::dial::Dial;

/// Options for connections to other nodes.
#[derive(Debug, Clone)]
pub struct GrpcOptions {
    pub(crate) cluster: String,
    pub(crate) me: NodeId,
    pub(crate) random_seed: u64,
    pub(crate) dial: Dial,
}

impl GrpcOptions {
    /// The options for a node with this cluster and id. The seed is for random delays between connection attempts.
    pub fn new(cluster: &str, me: NodeId, random_seed: u64) -> Self {
        Self { cluster: cluster.to_owned(), me, random_seed, dial: Dial::tcp() }
    }

    /// Uses this dialer instead of the system's TCP.
    #[must_use]
    pub fn dialling(self, dial: Dial) -> Self {
        Self { dial, ..self }
    }
}
