//! `Ownership`: the partitions for which one node answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::{Key, NodeId, Partition};

use super::{Epoch, Layout, MoveId, PartitionSet, ShardId};

/// A layout, as one node uses it. The node *serves* the partitions of its shards, once it has caught up with their moves.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Ownership {
    layout: Arc<Layout>,
    caught_up: BTreeSet<MoveId>,
    served: BTreeMap<ShardId, PartitionSet>,
}

impl Ownership {
    /// Computes what the node `me` serves in a layout, if it has caught up with these moves.
    pub fn new(me: NodeId, layout: Arc<Layout>, mut caught_up: BTreeSet<MoveId>) -> Self {
        caught_up.retain(|id| layout.moves().iter().any(|it| it.id == *id));
        let open =
            layout.moves().iter().filter(|it| it.switched.is_some() && !caught_up.contains(&it.id));
        let open = open.fold(PartitionSet::default(), |all, it| all.union(&it.partitions));
        let own = layout.shards().iter().filter(|(id, _)| layout.is_owner(me, **id));
        let served = own.map(|(id, shard)| (*id, shard.partitions.difference(&open))).collect();
        Self { layout, caught_up, served }
    }

    /// The layout.
    pub const fn layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    /// The moves of the layout with which this node has caught up.
    pub const fn caught_up(&self) -> &BTreeSet<MoveId> {
        &self.caught_up
    }

    /// The shards of this node, each with the partitions that it serves.
    pub const fn served(&self) -> &BTreeMap<ShardId, PartitionSet> {
        &self.served
    }

    /// Whether this node serves all these partitions in this shard.
    pub fn serves(&self, shard: ShardId, partitions: &PartitionSet) -> bool {
        self.served.get(&shard).is_some_and(|served| partitions.is_subset(served))
    }

    /// The epoch in which this node serves a key, if it does.
    pub fn epoch_of(&self, key: &Key) -> Option<Epoch> {
        if !self.layout.is_partitioned() || key.is_internal() {
            return Some(Epoch::default());
        }
        let partition = Partition::of(key.as_bytes());
        let (shard, _) = self.served.iter().find(|(_, it)| it.contains(partition))?;
        Some(self.layout.epoch(*shard))
    }

    /// The shards that have gained partitions in moves which were finished without this node. A majority has their
    /// data, as for any write. So this node may count for quorums, but must not stay the primary.
    pub fn missed_since(&self, before: &Self) -> impl Iterator<Item = ShardId> {
        self.served.iter().filter(|(id, served)| !before.serves(**id, served)).map(|(id, _)| *id)
    }
}
