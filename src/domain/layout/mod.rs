//! Which nodes hold which partitions, and how that changes. `docs/protocol.md` has the rules.

pub(crate) mod balance;
pub(crate) mod cluster_snapshot;
pub(crate) mod handover;
pub(crate) mod layout;
pub(crate) mod ownership;
pub(crate) mod partition_set;
pub(crate) mod plan;
pub(crate) mod rebalancer;
pub(crate) mod report;
pub(crate) mod shares;

pub use cluster_snapshot::{ClusterSnapshot, Presence};
pub use handover::{Handover, Sealed};
pub use layout::{Epoch, Layout, LayoutId, LayoutNode, Move, MoveId, NodeUse, ShardId, ShardSpec};
pub use ownership::Ownership;
pub use partition_set::PartitionSet;
pub use plan::{Plan, PlannedMove, plan};
pub use rebalancer::{Decision, Rebalancer};
pub use report::{MoveProgress, NodeReport};
