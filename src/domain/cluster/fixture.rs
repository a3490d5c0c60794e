//! Nodes and views for the tests.

use crate::{ClusterView, NodeId, NodeInfo, Phase};

pub(crate) fn node_info(id: u64, generation: u64, phase: Phase) -> NodeInfo {
    NodeInfo {
        id: NodeId::new(id),
        generation,
        phase,
        grpc_addr: format!("10.0.0.{id}:50071"),
        http_addr: format!("10.0.0.{id}:3000"),
    }
}

/// The view of a joined node that knows no other node.
pub(crate) fn view() -> ClusterView {
    ClusterView::new(node_info(1, 1, Phase::Joined))
}
