//! `ClusterSnapshot`: a cluster snapshot. It has what the leader knows of the nodes at one moment, and the checks that need
//! only that.

use std::collections::{BTreeMap, BTreeSet};

use crate::{NodeId, PARTITIONS};

use super::{Layout, LayoutNode, Move, MoveProgress, NodeReport, NodeUse, ShardId, plan};

/// A weight follows `max_memory` once they differ by one part in this many. The memory of a machine may differ a little after a
/// reboot.
const WEIGHT_TOLERANCE: u64 = 16;

/// A plan must leave one part in this many of a node's memory free.
const RESERVE: u64 = 20;

/// The state of a node in a cluster snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The node has joined, and is reachable.
    Up,
    /// The node is reachable, but does not have all its data yet.
    Joining,
    /// The node is unreachable.
    Down,
    /// It has left, and may come back.
    Left,
    /// It was removed for good.
    Forgotten,
}

/// A cluster snapshot: the presence and the report of each node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterSnapshot {
    /// The presence of all nodes that this node knows of.
    pub nodes: BTreeMap<NodeId, Presence>,
    /// The reports of the nodes that replied to the last request.
    pub reports: BTreeMap<NodeId, NodeReport>,
}

impl ClusterSnapshot {
    /// The presence of a node. An unknown node is down.
    pub fn presence(&self, node: NodeId) -> Presence {
        self.nodes.get(&node).copied().unwrap_or(Presence::Down)
    }

    fn report(&self, node: NodeId) -> Option<&NodeReport> {
        self.reports.get(&node).filter(|_| self.presence(node) == Presence::Up)
    }

    /// The nodes that have not left.
    pub fn everyone(&self) -> Vec<NodeId> {
        let stays =
            |id: &NodeId| !matches!(self.presence(*id), Presence::Left | Presence::Forgotten);
        self.nodes.keys().copied().filter(stays).collect()
    }

    fn owners(&self, layout: &Layout, shard: ShardId) -> Vec<NodeId> {
        layout.owners(shard).map_or_else(|| self.everyone(), <[_]>::to_vec)
    }

    /// The old and new owners of all moves.
    pub fn involved(&self, layout: &Layout) -> BTreeSet<NodeId> {
        let shards: BTreeSet<_> = layout.moves().iter().flat_map(|it| [it.from, it.to]).collect();
        shards.into_iter().flat_map(|it| self.owners(layout, it)).collect()
    }

    /// Adds the nodes that are up to a layout, or updates their zone, weight and state in it.
    pub fn admit(&self, layout: &mut Layout) {
        for (id, report) in self.reports.keys().filter_map(|id| Some((*id, self.report(*id)?))) {
            let new = LayoutNode { zone: String::new(), weight: 0, state: NodeUse::Active };
            let node = layout.nodes.entry(id).or_insert(new);
            node.zone.clone_from(&report.zone);
            if node.weight.abs_diff(report.max_memory) > node.weight / WEIGHT_TOLERANCE {
                node.weight = report.max_memory;
            }
            if node.state != NodeUse::Removed {
                node.state = NodeUse::Active;
            }
        }
    }

    /// Checks whether a move may take its next step: the switch, or the end.
    ///
    /// # Errors
    /// What it waits for.
    pub fn check_move(&self, layout: &Layout, it: &Move) -> Result<(), String> {
        let owners = self.owners(layout, it.to);
        let goal =
            if it.switched.is_some() { MoveProgress::CaughtUp } else { MoveProgress::Copied };
        for id in
            owners.iter().filter(|id| it.switched.is_none() || self.presence(**id) == Presence::Up)
        {
            match self.check_up(*id)?.moves.iter().find(|(id, _)| *id == it.id) {
                Some((_, progress)) if *progress == goal => {}
                Some((_, MoveProgress::Waiting(text))) => return Err(format!("node {id} {text}")),
                _ => return Err(format!("node {id} has not saved the latest layout yet")),
            }
        }
        match it.switched {
            Some(_) => self.check_enough(layout, &owners, owners.len() / 2 + 1, "new"),
            None => self.check_source(layout, it.from),
        }
    }

    /// The report of a node that is up.
    ///
    /// # Errors
    /// Why there is none.
    pub fn check_up(&self, id: NodeId) -> Result<&NodeReport, String> {
        self.report(id).ok_or_else(|| match self.presence(id) {
            Presence::Up => format!("node {id} does not answer"),
            Presence::Joining => format!("node {id} is still joining"),
            _ => format!("node {id} is down"),
        })
    }

    /// Checks that enough owners of a shard answer for a [handover](super::Handover).
    pub(crate) fn check_source(&self, layout: &Layout, shard: ShardId) -> Result<(), String> {
        let owners = self.owners(layout, shard);
        self.check_enough(layout, &owners, owners.len().div_ceil(2), "old")
    }

    fn check_enough(
        &self,
        layout: &Layout,
        owners: &[NodeId],
        needed: usize,
        kind: &str,
    ) -> Result<(), String> {
        let (up, mut missing): (Vec<NodeId>, Vec<_>) =
            owners.iter().partition(|id| self.report(**id).is_some());
        missing.retain(|id| !layout.is_lost(*id));
        if up.len() >= needed || missing.is_empty() {
            return Ok(());
        }
        let missing = missing.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
        Err(format!(
            "too few {kind} owners answer; bring back or forget {missing}; forgetting them loses the data that only they hold"
        ))
    }

    /// Estimates the bytes of one partition, for each shard with an owner that answers.
    pub(crate) fn partition_bytes(&self, layout: &Layout) -> BTreeMap<ShardId, u64> {
        let mut held = BTreeMap::<_, usize>::new();
        for shard in layout.shards().keys() {
            let size = layout.kept_by(*shard).len();
            for id in self.owners(layout, *shard) {
                *held.entry(id).or_default() += size;
            }
        }
        let mean = |id| {
            let report = self.report(id)?;
            report.live_bytes.checked_div(held.get(&id)?.saturating_add(report.unowned) as u64)
        };
        // The minimum, because the bytes of a node include what it is copying.
        let least = |shard| self.owners(layout, shard).into_iter().filter_map(mean).min();
        layout.shards().keys().filter_map(|id| Some((*id, least(*id)?))).collect()
    }

    /// Checks that the active nodes of a layout are enough for its copies, and for the data.
    ///
    /// # Errors
    /// What is missing.
    pub fn check_capacity(&self, layout: &Layout) -> Result<(), String> {
        let plan = plan(layout).ok_or_else(|| too_few_nodes(layout))?;
        let sizes = self.partition_bytes(layout);
        let shards = layout
            .shards()
            .iter()
            .filter_map(|(id, it)| Some(sizes.get(id)?.saturating_mul(it.partitions.len() as u64)));
        let mean = shards.fold(0, u64::saturating_add) / PARTITIONS as u64;
        for (id, share) in plan.shares {
            let (needed, limit) = (
                mean.saturating_mul(share as u64),
                layout.nodes.get(&id).map_or(0, |it| it.weight),
            );
            let evicts = self.report(id).is_some_and(|it| it.evicts);
            if !evicts
                && limit > 0
                && needed > limit - limit / RESERVE
                && share > layout.held_by(id).len()
            {
                return Err(format!(
                    "too little memory: node {id} would hold about {} MiB, and its max_memory is {} MiB; add a node or raise max_memory",
                    needed >> 20,
                    limit >> 20
                ));
            }
        }
        Ok(())
    }
}

pub(crate) fn too_few_nodes(layout: &Layout) -> String {
    let active = layout.nodes.values().filter(|it| it.state == NodeUse::Active).count();
    format!(
        "fewer nodes ({active}) than copies ({}); add a node or keep fewer copies",
        layout.copies
    )
}
