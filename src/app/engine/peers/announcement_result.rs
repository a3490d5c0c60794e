//! `AnnouncementResult`: what this node learned from an announcement.

use lally_domain::{ClusterRelation, NodeId, NodeInfo};

/// The result of an announcement.
#[derive(Debug, Default)]
pub(crate) struct AnnouncementResult {
    /// The relation of the sender to this node.
    pub(crate) meeting: Option<ClusterRelation>,
    /// Nodes that are new here or came back with a new generation.
    pub(crate) appeared: Vec<NodeInfo>,
    /// Nodes that entered another phase.
    pub(crate) advanced: Vec<NodeInfo>,
    /// Nodes that lost their data directory, and so count as having left.
    pub(crate) replaced: Vec<NodeInfo>,
    /// The sender, if it was believed to be down or slow until now.
    pub(crate) returned: Option<NodeId>,
    /// A peer believed that this node had left. This node announces itself with a new generation.
    pub(crate) later_phase_seen: bool,
    /// A peer knows a later generation of this node. This node announces itself with a new one, and rejoins.
    pub(crate) later_generation_seen: bool,
    /// The sender has a later GC watermark than this node, which was away at that time and joins again.
    pub(crate) later_gc_watermark_seen: bool,
}
