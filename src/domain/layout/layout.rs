//! `Layout`: which nodes hold which partitions.
//!
//! Partitions with the same owners are a *shard*. The owners of a shard never change, so the rules for quorums and for the primary
//! apply among them as they do in a small cluster. Instead, partitions *move* from one shard to another one, in three
//! versions of the layout: the move is begun, switched and finished. Valkey moves slots in the same way: copy, then hand over.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Key, NodeId, PARTITIONS, Partition};

use super::PartitionSet;

/// Names a shard. No id is used twice.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct ShardId(pub u64);

impl ShardId {
    /// The shard that all nodes own. It has the [internal keys](crate::InternalKey), and at first all partitions.
    pub const EVERYONE: Self = Self(0);
}

/// Identifies a shard from one move into it until the next one. Only replies from one epoch make up a read quorum.
/// Otherwise one owner could reply before a partition leaves, and another one after it is back, and both would
/// miss what was written meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Epoch(pub u64);

/// Partitions with the same owners.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct ShardSpec {
    /// The nodes that hold the shard. The preferred primary comes first. Empty for [`ShardId::EVERYONE`].
    pub owners: Vec<NodeId>,
    /// The partitions whose requests go to this shard.
    pub partitions: PartitionSet,
    /// The last layout version in which the shard gained partitions.
    pub gained: u64,
    /// The last layout version in which the shard lost partitions, among the moves that are finished.
    pub lost: u64,
}

/// Identifies a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MoveId {
    /// The version of the layout in which the move began.
    pub version: u64,
    /// The number of its first partition.
    pub first_partition: u16,
}

/// Partitions on their way to another shard.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Move {
    /// The id of the move.
    pub id: MoveId,
    /// The partitions that move. No other move has any of them.
    pub partitions: PartitionSet,
    /// The shard that the partitions leave.
    pub from: ShardId,
    /// The shard that the partitions go to.
    pub to: ShardId,
    /// The version since which requests go to the new shard. Until then, its owners copy the data.
    pub switched: Option<u64>,
}

/// What a node is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeUse {
    /// The node gets its share of the partitions.
    Active,
    /// An operator has removed it. Its partitions move away.
    Removed,
    /// It was down for too long. Its partitions move away, until it is back.
    Replaced,
    /// It was forgotten. Its partitions move away, and no move waits for its data.
    Lost,
}

/// What the plan needs to know of a node.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LayoutNode {
    /// The zone of the node, shared by nodes that may fail together. Empty if it is not set.
    pub zone: String,
    /// Its `max_memory` in bytes, or 0 if it has none.
    pub weight: u64,
    /// Whether the node is active, or why its partitions move away.
    pub state: NodeUse,
}

/// Names a version of a layout. The default is that of a cluster with `copies: all`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct LayoutId {
    /// A random number above 0, chosen for the first version. Layouts of different origins are those of different clusters.
    pub origin: u64,
    /// The version number, which rises with each change. Its bits above [`ERA_SHIFT`](Self::ERA_SHIFT) are the era, so
    /// a later era wins.
    pub version: u64,
}

impl LayoutId {
    /// The number of low bits of [`version`](Self::version) that are not part of the era.
    pub const ERA_SHIFT: u32 = 32;

    /// An id that is the same for all versions of this era.
    #[must_use]
    pub const fn era(self) -> Self {
        Self { origin: self.origin, version: self.version >> Self::ERA_SHIFT << Self::ERA_SHIFT }
    }

    /// The first version of a cluster, or of a later era. The low bits of that era are random, so that two recoveries differ.
    #[must_use]
    pub fn next_era(self, random: u64) -> Self {
        const RANDOM_BITS: u64 = (1 << 14) - 1;
        if self.origin == 0 {
            return Self { origin: random.max(1), version: 1 };
        }
        let era = ((self.version >> Self::ERA_SHIFT) | RANDOM_BITS) + 1 + (random & RANDOM_BITS);
        Self { origin: self.origin, version: era << Self::ERA_SHIFT }
    }

    /// Whether a node with the other layout should take this one.
    pub const fn replaces(self, other: Self) -> bool {
        self.version > other.version && (other.origin == 0 || other.origin == self.origin)
    }
}

/// Which nodes hold which partitions. In the default, every node holds all.
///
/// To change it, raise the version first. A layout from outside must be [checked](Self::is_valid).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Layout {
    /// Its version.
    pub id: LayoutId,
    /// How many owners each partition shall have. 0 stands for `all`.
    pub copies: usize,
    /// Whether an operator has stopped the moves.
    pub is_paused: bool,
    /// The nodes that the plan knows.
    pub nodes: BTreeMap<NodeId, LayoutNode>,
    shards: BTreeMap<ShardId, ShardSpec>,
    moves: Vec<Move>,
}

impl Default for Layout {
    fn default() -> Self {
        let all = ShardSpec { partitions: PartitionSet::all(), ..ShardSpec::default() };
        Self {
            id: LayoutId::default(),
            copies: 0,
            is_paused: false,
            nodes: BTreeMap::new(),
            shards: [(ShardId::EVERYONE, all)].into(),
            moves: Vec::new(),
        }
    }
}

impl Layout {
    /// Whether `copies` is a number. From then on, the keys of a command must be in one slot.
    pub const fn is_partitioned(&self) -> bool {
        self.copies > 0
    }

    /// A copy with the next version.
    #[must_use]
    pub fn successor(&self) -> Self {
        Self {
            id: LayoutId { version: self.id.version.saturating_add(1), ..self.id },
            ..self.clone()
        }
    }

    /// The shards. One without partitions is still part of a move, or is [`ShardId::EVERYONE`].
    pub const fn shards(&self) -> &BTreeMap<ShardId, ShardSpec> {
        &self.shards
    }

    /// The moves that are not finished.
    pub fn moves(&self) -> &[Move] {
        &self.moves
    }

    /// The shard to which requests for a partition go. Costs O(shards).
    pub fn shard_of(&self, partition: Partition) -> ShardId {
        let found = self.shards.iter().find(|(_, it)| it.partitions.contains(partition));
        found.map_or(ShardId::EVERYONE, |(id, _)| *id)
    }

    /// The shard to which requests for a key go.
    pub fn shard_of_key(&self, key: &Key) -> ShardId {
        if !self.is_partitioned() || key.is_internal() {
            return ShardId::EVERYONE;
        }
        self.shard_of(Partition::of(key.as_bytes()))
    }

    /// The present epoch of a shard. That of [`ShardId::EVERYONE`] is always the default.
    pub fn epoch(&self, shard: ShardId) -> Epoch {
        Epoch(shard.0 ^ self.shards.get(&shard).map_or(0, |it| it.gained))
    }

    /// The owners of a shard. `None` if these are all nodes. A shard that is gone has none.
    pub fn owners(&self, shard: ShardId) -> Option<&[NodeId]> {
        (shard != ShardId::EVERYONE)
            .then(|| self.shards.get(&shard).map_or(&[][..], |it| &it.owners))
    }

    /// Whether a node is an owner of a shard.
    pub fn is_owner(&self, node: NodeId, shard: ShardId) -> bool {
        self.owners(shard).is_none_or(|owners| owners.contains(&node))
    }

    /// The partitions of a shard, and those that it has lost in moves that are not finished.
    pub fn kept_by(&self, shard: ShardId) -> PartitionSet {
        let own = self.shards.get(&shard).map(|it| it.partitions.clone()).unwrap_or_default();
        let leaving = self.moves.iter().filter(|it| it.from == shard);
        leaving.fold(own, |all, it| all.union(&it.partitions))
    }

    /// The partitions that the shards of a node [keep](Self::kept_by).
    pub fn held_by(&self, node: NodeId) -> PartitionSet {
        self.shared_by(node, node)
    }

    /// The partitions that are kept by the shards which both nodes own.
    pub fn shared_by(&self, one: NodeId, other: NodeId) -> PartitionSet {
        let both =
            self.shards.keys().filter(|id| self.is_owner(one, **id) && self.is_owner(other, **id));
        both.fold(PartitionSet::default(), |all, id| all.union(&self.kept_by(*id)))
    }

    /// Whether a node is [lost](NodeUse::Lost).
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|it| it.state == NodeUse::Lost)
    }

    /// The partitions that a node neither holds nor copies. Its entries in them are *unowned*.
    pub fn foreign_to(&self, node: NodeId) -> PartitionSet {
        let coming = self.moves.iter().filter(|it| self.is_owner(node, it.to));
        let needed = coming.fold(self.held_by(node), |all, it| all.union(&it.partitions));
        PartitionSet::all().difference(&needed)
    }

    /// Begins to move partitions to the shard with these owners, which is added if needed. Returns `None` and changes nothing
    /// unless they are all in one other shard, and in no move.
    pub fn begin_move(&mut self, partitions: PartitionSet, owners: &[NodeId]) -> Option<MoveId> {
        let first = partitions.iter().next()?;
        let from = self.shard_of(first);
        let source =
            self.shards.get(&from).filter(|it| it.owners != owners && !owners.is_empty())?;
        let is_free = self.moves.iter().all(|it| it.partitions.is_disjoint(&partitions));
        if !is_free || !partitions.is_subset(&source.partitions) {
            return None;
        }
        // The version is not used as the seed: small seeds and short inputs can cancel each other out.
        let numbers = owners.iter().map(|it| it.as_u64()).chain([self.id.origin, self.id.version]);
        let name: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
        let new = ShardId(xxh3_64(&name).max(1));
        let to = self.shards.iter().find(|(_, it)| it.owners == owners).map_or(new, |(id, _)| *id);
        self.shards
            .entry(to)
            .or_insert_with(|| ShardSpec { owners: owners.to_vec(), ..ShardSpec::default() });
        let id = MoveId { version: self.id.version, first_partition: first.0 };
        self.moves.push(Move { id, partitions, from, to, switched: None });
        Some(id)
    }

    /// Switches a move, so that requests for its partitions go to their new shard. Each new owner must have
    /// [copied](super::MoveProgress::Copied) them.
    pub fn switch_move(&mut self, id: MoveId) {
        let found = self.moves.iter_mut().find(|it| it.id == id && it.switched.is_none());
        let Some(Move { partitions, from, to, switched, .. }) = found else { return };
        *switched = Some(self.id.version);
        if let Some(from) = self.shards.get_mut(from) {
            from.partitions = from.partitions.difference(partitions);
        }
        if let Some(to) = self.shards.get_mut(to) {
            (to.partitions, to.gained) = (to.partitions.union(partitions), self.id.version);
        }
    }

    /// Cancels a move that was not switched, or finishes one that was. For that, a majority of its new owners must have
    /// [caught up](super::MoveProgress::CaughtUp).
    pub fn end_move(&mut self, id: MoveId) {
        for ended in self.moves.extract_if(.., |it| it.id == id) {
            if let Some(from) = self.shards.get_mut(&ended.from) {
                from.lost = from.lost.max(ended.switched.unwrap_or_default());
            }
        }
        self.shards.retain(|id, shard| {
            let is_moving = self.moves.iter().any(|it| it.from == *id || it.to == *id);
            *id == ShardId::EVERYONE || is_moving || !shard.partitions.is_empty()
        });
    }

    /// Whether each partition is in exactly one shard with owners, and each move is between two shards.
    pub fn is_valid(&self) -> bool {
        let sets = || self.shards.values().map(|it| &it.partitions);
        let has = |id| self.shards.contains_key(&id);
        sets().map(PartitionSet::len).sum::<usize>() == PARTITIONS
            && sets().fold(PartitionSet::default(), |all, it| all.union(it)).len() == PARTITIONS
            && has(ShardId::EVERYONE)
            && self.shards.iter().all(|(id, it)| it.owners.is_empty() == (*id == ShardId::EVERYONE))
            && self.moves.iter().all(|it| has(it.from) && has(it.to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId::new(1);
    const B: NodeId = NodeId::new(2);
    const C: NodeId = NodeId::new(3);

    fn set(numbers: std::ops::Range<u16>) -> PartitionSet {
        numbers.map(Partition).collect()
    }

    /// A and B own everything. The first ten partitions have begun to move to B and C.
    fn moving() -> (Layout, Move) {
        let mut layout = Layout::default();
        let first = layout.begin_move(PartitionSet::all(), &[A, B]).unwrap();
        layout.switch_move(first);
        layout.end_move(first);
        layout.id.version = 1;
        layout.begin_move(set(0..10), &[B, C]).unwrap();
        layout.id.version = 2;
        let begun = layout.moves[0].clone();
        (layout, begun)
    }

    #[test]
    fn switch_redirects_requests_and_old_owners_keep_data_until_end() {
        let (mut layout, Move { id, from, to, .. }) = moving();
        assert_eq!(layout.shard_of(Partition(9)), from);
        assert_eq!((layout.held_by(C), layout.foreign_to(C)), (set(0..0), set(10..4096)));
        layout.switch_move(id);
        assert_eq!([9, 10].map(|it| layout.shard_of(Partition(it))), [to, from]);
        assert_eq!((layout.held_by(C), layout.held_by(A)), (set(0..10), set(0..4096)));
        assert!(layout.shared_by(A, C).is_empty());
        layout.id.version = 3;
        layout.switch_move(id);
        layout.end_move(id);
        assert_eq!(layout.foreign_to(A), set(0..10));
        assert_eq!((layout.shards[&to].gained, layout.shards[&from].lost), (2, 2));
        assert!(layout.is_valid());
    }

    #[test]
    fn a_cancelled_move_leaves_no_shard_and_its_id_is_not_used_again() {
        let (mut layout, Move { id, to, .. }) = moving();
        layout.end_move(id);
        assert_eq!((layout.owners(to), layout.foreign_to(C)), (Some(&[][..]), set(0..4096)));
        layout.begin_move(set(0..10), &[B, C]).unwrap();
        assert_ne!(layout.moves[0].to, to);
    }

    #[test]
    fn the_same_owners_in_the_same_order_are_one_shard() {
        let (mut layout, Move { to, .. }) = moving();
        layout.begin_move(set(10..20), &[B, C]).unwrap();
        layout.begin_move(set(20..30), &[C, B]).unwrap();
        assert_eq!([1, 2].map(|it| layout.moves[it].to == to), [true, false]);
    }

    #[test]
    fn an_impossible_move_changes_nothing() {
        let (mut layout, Move { id, .. }) = moving();
        for (numbers, owners) in [(0..0, &[C][..]), (9..20, &[C]), (10..20, &[]), (10..20, &[A, B])]
        {
            assert_eq!(layout.begin_move(set(numbers), owners), None);
            assert_eq!(layout, moving().0);
        }
        layout.switch_move(id);
        layout.end_move(id);
        assert_eq!(layout.begin_move(set(9..20), &[C]), None, "they are in two shards");
    }

    #[test]
    fn a_damaged_layout_is_invalid() {
        let damages: [fn(&mut Layout, &Move); 5] = [
            |layout, it| layout.shards.get_mut(&it.to).unwrap().partitions = set(0..1),
            |layout, it| layout.shards.get_mut(&it.from).unwrap().partitions = set(0..1),
            |layout, it| layout.shards.get_mut(&it.from).unwrap().owners.clear(),
            |layout, it| drop(layout.shards.remove(&it.to)),
            |layout, _| drop(layout.shards.remove(&ShardId::EVERYONE)),
        ];
        for damage in damages {
            let (mut layout, begun) = moving();
            damage(&mut layout, &begun);
            assert!(!layout.is_valid(), "{layout:?}");
        }
    }

    #[test]
    fn only_a_later_layout_of_the_same_cluster_replaces_one() {
        let id = |origin, version| LayoutId { origin, version };
        let others = [id(0, 0), id(7, 1), id(7, 2), id(7, 3), id(8, 1)];
        assert_eq!(others.map(|it| id(7, 2).replaces(it)), [true, true, false, false, false]);
    }
}
