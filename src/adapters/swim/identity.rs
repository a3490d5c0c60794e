//! `SwimIdentity`: how SWIM identifies a node.

use foca::Identity;
use lally_domain::{NodeId, NodeInfo};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The identity of one run of a node. The protocol identifies nodes by what it calls their address. Here this is
/// the node id. So a new node at the same `HOST:PORT`, for example after its disk was replaced, is another node,
/// and a node that moved is the same one. If there are two identities of one node, the later start wins, and then
/// the one that was renewed more often.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct SwimIdentity {
    /// A hash of the cluster's name. Packets of other clusters are ignored.
    cluster: u64,
    pub(super) id: u64,
    pub(super) generation: u64,
    /// How often the node was declared down since this start, but was alive.
    renewed: u32,
    pub(super) grpc_addr: String,
}

impl SwimIdentity {
    pub(super) fn of(node: &NodeInfo, cluster: u64) -> Self {
        Self {
            cluster,
            id: node.id.as_u64(),
            generation: node.generation,
            renewed: 0,
            grpc_addr: node.grpc_addr.clone(),
        }
    }

    pub(super) const fn node(&self) -> NodeId {
        NodeId::new(self.id)
    }

    pub(super) const fn cluster(&self) -> u64 {
        self.cluster
    }

    /// Compares identities of the same node. The higher one is newer.
    const fn rank(&self) -> (u64, u32) {
        (self.generation, self.renewed)
    }
}

/// Hashes the name of a cluster.
pub(super) fn cluster_hash(name: &str) -> u64 {
    xxh3_64(name.as_bytes())
}

impl Identity for SwimIdentity {
    type Addr = (u64, u64);

    fn renew(&self) -> Option<Self> {
        Some(Self { renewed: self.renewed.checked_add(1)?, ..self.clone() })
    }

    fn addr(&self) -> Self::Addr {
        (self.cluster, self.id)
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.rank() > adversary.rank()
    }
}
