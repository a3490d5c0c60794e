//! Which nodes hold which partitions, and how that changes. `docs/protocol.md` has the rules.

mod balance;
mod handover;
mod layout;
mod ownership;
mod partition_set;
mod plan;
mod report;
mod shares;
mod steering;
mod survey;

pub use handover::{Handover, Sealed};
pub use layout::{Layout, LayoutId, LayoutNode, Move, MoveId, NodeUse, Shard, ShardId, Tenure};
pub use ownership::Ownership;
pub use partition_set::PartitionSet;
pub use plan::{Plan, Step, plan};
pub use report::{MoveProgress, NodeReport};
pub use steering::{Decision, Steering};
pub use survey::{Presence, Survey};
