//! `Rebalancer`: the rebalancer, which decides what the leader changes in the layout, and when.
//!
//! It only remembers times and a plan. All else is in the layout, so a new leader continues where the last one has
//! stopped. Its timers then begin again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::NodeId;

use super::cluster_snapshot::too_few_nodes;
use super::{
    ClusterSnapshot, Layout, NodeUse, PartitionSet, Plan, PlannedMove, Presence, ShardId,
    ShardSpec, plan,
};

/// How long moves wait after a node was added or removed. Several such changes then cause one plan, with fewer shards.
const GATHER_FOR: Duration = Duration::from_secs(3);

/// How long a node may be away before moves to it are cancelled, and another node gets its vote.
const MAX_AWAY: Duration = Duration::from_secs(30);

/// How long a removed or replaced node without partitions may be down before it is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// While garbage fills a node, garbage collection and moves take turns of this length.
const TURN: Duration = Duration::from_secs(90);

/// About how much a move copies to each new owner.
const MOVE_BYTES: u64 = 32 << 20;

/// How many moves copy data to one node at a time, and how many moves there are in all.
const MOVES_PER_NODE: usize = 2;
const MAX_MOVES: usize = 128;

/// Sizes are estimates, so moves may exceed `max_memory` by one part in this many. Otherwise a new node could not take all
/// partitions of a full one.
const SIZE_TOLERANCE: u64 = 32;

const MAX_VOTERS: usize = 5;

/// The rebalancer: decides the next change of the layout. It holds what the leader remembers between decisions.
#[derive(Debug, Clone, Default)]
pub struct Rebalancer {
    replace_after: Duration,
    now: Duration,
    /// The presence of each node, and since when it has been so.
    seen: BTreeMap<NodeId, (Presence, Duration)>,
    gathers_until: Duration,
    needs_gc_watermark_since: Option<Duration>,
    /// The last plan, and the layout for which it was made.
    planned: Option<(Layout, Option<Plan>)>,
    /// Why the others cannot take over from the nodes that are down, and when that is checked again.
    no_capacity: Option<(String, Duration)>,
}

/// What the leader does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The next version, if anything changes.
    pub layout: Option<Layout>,
    /// Nodes to forget, so that they do not hold back the GC watermark.
    pub forget: Vec<NodeId>,
    /// How many partitions do not have their planned owners.
    pub to_move: usize,
    /// Why moves that are needed do not begin.
    pub waits_for: Option<String>,
}

impl Rebalancer {
    /// Creates the rebalancer for a node that has just become the leader.
    pub fn new(replace_after: Duration) -> Self {
        Self { replace_after, ..Self::default() }
    }

    /// Delays new moves for a few seconds, since more nodes may join or leave.
    pub fn start_gathering(&mut self, now: Duration) {
        self.gathers_until = now + GATHER_FOR;
    }

    /// Ends the delay of new moves after a node has joined or left.
    pub const fn stop_gathering(&mut self) {
        self.gathers_until = Duration::ZERO;
    }

    /// The plan behind the last decision.
    pub fn plan(&self) -> Option<&Plan> {
        self.planned.as_ref()?.1.as_ref()
    }

    /// Decides what follows a committed layout. `now` is the time since any fixed moment.
    pub fn decide(
        &mut self,
        layout: &Layout,
        snapshot: &ClusterSnapshot,
        now: Duration,
    ) -> Decision {
        self.observe(layout, snapshot, now);
        let mut next = layout.successor();
        snapshot.admit(&mut next);
        let forget = self.retire_nodes(&mut next, snapshot);
        let not_replaced = self.replace_nodes(&mut next, snapshot).err();
        self.advance_moves(&mut next, snapshot);

        // A plan counts on the moves that were under way. So it is checked once they have ended.
        let is_current = |(old, _): &(Layout, _)| {
            (&old.nodes, old.copies) == (&next.nodes, next.copies)
                && (old.id == next.id || !layout.moves().is_empty())
        };
        if !self.planned.as_ref().is_some_and(is_current) {
            self.planned = Some((next.clone(), plan(&next)));
        }
        let (open, waits_for) = match self.plan() {
            Some(plan) => {
                let open = plan
                    .steps
                    .iter()
                    .fold(moving(layout), |all, it| all.union(&rest_of(it, &next)));
                (open, self.begin_moves(plan, &mut next, snapshot))
            }
            None => (misplaced(&next).union(&moving(layout)), Some(too_few_nodes(&next))),
        };
        let layout = (next != layout.successor()).then_some(next);
        Decision { layout, forget, to_move: open.len(), waits_for: not_replaced.or(waits_for) }
    }

    fn observe(&mut self, layout: &Layout, snapshot: &ClusterSnapshot, now: Duration) {
        self.now = now;
        let before = std::mem::take(&mut self.seen);
        for id in snapshot.nodes.keys().chain(layout.nodes.keys()) {
            let presence = snapshot.presence(*id);
            let unchanged = before.get(id).copied().filter(|it| it.0 == presence);
            let is_here = matches!(presence, Presence::Up | Presence::Joining);
            if unchanged.is_none() && is_here && !layout.nodes.contains_key(id) {
                self.start_gathering(now);
            }
            self.seen.insert(*id, unchanged.unwrap_or((presence, now)));
        }
        let needs_gc_watermark = snapshot.reports.values().any(|it| it.needs_gc_watermark);
        self.needs_gc_watermark_since =
            needs_gc_watermark.then(|| self.needs_gc_watermark_since.unwrap_or(now));
    }

    /// Whether a node has not been up (for example down or joining) for at least `time`.
    fn is_away(&self, id: NodeId, time: Duration) -> bool {
        self.seen.get(&id).is_some_and(|(presence, since)| {
            *presence != Presence::Up && self.now.saturating_sub(*since) >= time
        })
    }

    fn is_down(&self, id: NodeId, time: Duration) -> bool {
        self.is_away(id, time) && self.seen.get(&id).is_some_and(|it| it.0 != Presence::Joining)
    }

    /// Marks or drops the nodes that are gone. Returns those to forget.
    fn retire_nodes(&self, next: &mut Layout, snapshot: &ClusterSnapshot) -> Vec<NodeId> {
        let owners: BTreeSet<_> =
            next.shards().values().flat_map(|it| it.owners.iter().copied()).collect();
        let (is_spread, mut forget) = (next.kept_by(ShardId::EVERYONE).is_empty(), Vec::new());
        next.nodes.retain(|id, node| {
            match (snapshot.presence(*id), node.state, owners.contains(id)) {
                (Presence::Forgotten, _, true) => node.state = NodeUse::Lost,
                // It may only be restarting, and must not come back as a new node.
                (Presence::Forgotten, NodeUse::Removed, false) => {
                    return !self.is_down(*id, self.replace_after);
                }
                (Presence::Forgotten, _, false) | (Presence::Left, NodeUse::Active, false) => {
                    return false;
                }
                (_, NodeUse::Active, _) | (_, _, true) => {}
                _ => forget.extend((is_spread && self.is_down(*id, FORGET_AFTER)).then_some(*id)),
            }
            true
        });
        forget
    }

    /// Replaces the nodes that are down for too long, or says why not.
    fn replace_nodes(
        &mut self,
        next: &mut Layout,
        snapshot: &ClusterSnapshot,
    ) -> Result<(), String> {
        let used = || {
            next.nodes
                .iter()
                .filter(|(_, it)| matches!(it.state, NodeUse::Active | NodeUse::Replaced))
        };
        let down = || used().filter(|(id, _)| self.is_down(**id, Duration::ZERO));
        let due = down().filter(|(id, it)| {
            it.state == NodeUse::Active && self.is_down(**id, self.replace_after)
        });
        let due: Vec<_> = due.map(|(id, _)| *id).collect();
        let Some(first) = due.first() else { return Ok(()) };
        let refuse = |why: &str| Err(format!("node {first} is down, and is not replaced: {why}"));
        if 4 * down().count() > used().count() {
            return refuse(
                "more than a quarter of the nodes are down; bring them back, or forget them",
            );
        }
        if down().map(|(_, it)| &it.zone).collect::<BTreeSet<_>>().len() > 1 {
            return refuse("nodes of several zones are down; bring them back, or forget them");
        }
        let mut without = next.clone();
        for (_, node) in without.nodes.iter_mut().filter(|(id, _)| due.contains(id)) {
            node.state = NodeUse::Replaced;
        }
        // The check makes a plan, which is too slow for each decision.
        if self.no_capacity.as_ref().is_none_or(|(_, until)| *until <= self.now) {
            self.no_capacity =
                snapshot.check_capacity(&without).err().map(|why| (why, self.now + GATHER_FOR));
        }
        if let Some((why, _)) = &self.no_capacity {
            return refuse(why);
        }
        *next = without;
        Ok(())
    }

    fn advance_moves(&mut self, next: &mut Layout, snapshot: &ClusterSnapshot) {
        let before = next.clone();
        for it in before.moves() {
            let is_unfit = |id: &NodeId| !is_active(&before, *id) || self.is_away(*id, MAX_AWAY);
            if it.switched.is_none() && before.owners(it.to).into_iter().flatten().any(is_unfit) {
                next.end_move(it.id);
                self.planned = None;
            } else if snapshot.check_move(&before, it).is_ok() {
                if it.switched.is_some() { next.end_move(it.id) } else { next.switch_move(it.id) }
            }
        }
    }

    /// Begins the moves of a plan that can begin now. Returns what the first blocked step waits for, unless that is
    /// only its turn.
    fn begin_moves(
        &self,
        plan: &Plan,
        next: &mut Layout,
        snapshot: &ClusterSnapshot,
    ) -> Option<String> {
        plan.steps.first()?;
        let (sizes, busy, mut waits_for) = (snapshot.partition_bytes(next), moving(next), None);
        let size_in = |shard| sizes.get(&shard).copied().unwrap_or_default().max(1);
        // The bytes of each move that copies data to a node.
        let incoming = |next: &Layout, id| -> Vec<u64> {
            let moves = next
                .moves()
                .iter()
                .filter(|it| next.is_owner(id, it.to) && !next.is_owner(id, it.from));
            moves.map(|it| size_in(it.from).saturating_mul(it.partitions.len() as u64)).collect()
        };
        // How many partitions of a step may move now.
        let allowed = |next: &Layout, step: &PlannedMove| {
            self.check_timing(next, step)?;
            snapshot.check_source(next, step.from)?;
            let (size, mut count) = (size_in(step.from), u64::MAX);
            for id in &step.owners {
                let report = snapshot.check_up(*id)?;
                if next.is_owner(*id, step.from) {
                    continue;
                }
                let (coming, limit) = (incoming(next, *id), report.max_memory);
                let limit = if limit == 0 {
                    u64::MAX
                } else {
                    limit.saturating_add(limit / SIZE_TOLERANCE)
                };
                let free = coming
                    .iter()
                    .copied()
                    .fold(limit.saturating_sub(report.live_bytes), u64::saturating_sub);
                if free < size && coming.is_empty() {
                    return Err(format!(
                        "node {id} has no memory for more partitions; add a node or raise max_memory"
                    ));
                }
                let bytes = if coming.len() < MOVES_PER_NODE { MOVE_BYTES.max(size) } else { 0 };
                count = count.min(bytes.min(free) / size);
            }
            Ok(usize::try_from(count).unwrap_or(usize::MAX))
        };
        for step in &plan.steps {
            let mut rest = rest_of(step, next).difference(&busy);
            while !rest.is_empty() && next.moves().len() < MAX_MOVES {
                let count = allowed(next, step).unwrap_or_else(|why| {
                    waits_for.get_or_insert(why);
                    0
                });
                let some = rest.iter().take(count).collect();
                rest = rest.difference(&some);
                if next.begin_move(some, &step.owners).is_none() {
                    break;
                }
            }
        }
        waits_for
    }

    fn check_timing(&self, layout: &Layout, step: &PlannedMove) -> Result<(), &'static str> {
        let is_dead = |id: &NodeId| !is_active(layout, *id) && self.is_down(*id, Duration::ZERO);
        let is_urgent = layout.owners(step.from).into_iter().flatten().any(is_dead);
        let turn = self
            .needs_gc_watermark_since
            .map(|since| self.now.saturating_sub(since).as_secs() / TURN.as_secs());
        if layout.is_paused {
            Err("moves are paused; resume them with `lally layout apply`")
        } else if self.now < self.gathers_until {
            Err("a node has just joined or was removed; moves begin in a few seconds")
        } else if turn.is_some_and(|it| it.is_multiple_of(2)) && !is_urgent {
            Err("garbage fills the memory of a node; tombstones are dropped first")
        } else {
            Ok(())
        }
    }

    /// Chooses one, three or five active nodes as voters, spread over the zones. Current voters stay if others are no
    /// better.
    pub fn voters(
        &self,
        layout: &Layout,
        present: &BTreeSet<NodeId>,
        leader: NodeId,
    ) -> BTreeSet<NodeId> {
        let is_up = |id| self.seen.get(&id).is_some_and(|it| it.0 == Presence::Up);
        let may_vote = |id| is_active(layout, id) && (is_up(id) || present.contains(&id));
        let zone = |id: NodeId| layout.nodes.get(&id).map(|it| &it.zone);
        let in_zone_of =
            |some: &[NodeId], id| some.iter().filter(|it| zone(**it) == zone(id)).count();
        let mut chosen = Vec::new();
        for _ in 0..MAX_VOTERS {
            let others =
                layout.nodes.keys().copied().filter(|id| may_vote(*id) && !chosen.contains(id));
            let best = others.min_by_key(|id| {
                (
                    self.is_away(*id, MAX_AWAY),
                    in_zone_of(&chosen, *id),
                    !present.contains(id),
                    *id != leader,
                )
            });
            chosen.extend(best);
        }
        // Three are better than five if only three survive the loss of any zone.
        let outlasts_zone =
            |some: &[NodeId]| some.iter().all(|id| 2 * in_zone_of(some, *id) < some.len());
        let odd = (1..=MAX_VOTERS).step_by(2).filter_map(|count| chosen.get(..count));
        let best = odd.max_by_key(|some| (outlasts_zone(some), some.len()));
        best.map_or_else(|| present.clone(), |some| some.iter().copied().collect())
    }
}

fn is_active(layout: &Layout, id: NodeId) -> bool {
    layout.nodes.get(&id).is_some_and(|it| it.state == NodeUse::Active)
}

fn moving(layout: &Layout) -> PartitionSet {
    layout.moves().iter().fold(PartitionSet::default(), |all, it| all.union(&it.partitions))
}

/// The partitions of a step that are in its old shard.
fn rest_of(step: &PlannedMove, layout: &Layout) -> PartitionSet {
    layout
        .shards()
        .get(&step.from)
        .map(|it| it.partitions.intersection(&step.partitions))
        .unwrap_or_default()
}

/// The partitions that any plan would move.
fn misplaced(layout: &Layout) -> PartitionSet {
    let is_wrong = |it: &&ShardSpec| {
        it.owners.len() != layout.copies || !it.owners.iter().all(|id| is_active(layout, *id))
    };
    layout
        .shards()
        .values()
        .filter(is_wrong)
        .fold(PartitionSet::default(), |all, it| all.union(&it.partitions))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::{Move, MoveProgress, NodeReport};

    const MIB: u64 = 1 << 20;
    const REPLACE_AFTER: u64 = 60;

    /// A simulated leader, and nodes that complete each step of a move at once.
    struct World {
        layout: Layout,
        snapshot: ClusterSnapshot,
        rebalancer: Rebalancer,
        seconds: u64,
        partition_bytes: u64,
        /// A node that makes no progress with its moves.
        stuck: Option<NodeId>,
    }

    const fn id(number: u64) -> NodeId {
        NodeId::new(number)
    }

    impl World {
        /// A balanced cluster with three copies, and a node for each letter. The letter is its zone.
        fn settled(zones: &str) -> Self {
            let rebalancer = Rebalancer::new(Duration::from_secs(REPLACE_AFTER));
            let mut this = Self {
                layout: Layout::default(),
                snapshot: ClusterSnapshot::default(),
                rebalancer,
                seconds: 0,
                partition_bytes: 0,
                stuck: None,
            };
            this.layout.copies = 3;
            zones.chars().for_each(|it| this.join(it));
            this.settle();
            this
        }

        /// A cluster in which the first moves to a fourth node have begun.
        fn growing() -> Self {
            let mut this = Self::settled("aaa");
            this.join('a');
            this.after(0);
            this.after(3);
            assert!(this.incoming(3).count() > 0);
            this
        }

        fn join(&mut self, zone: char) {
            let new = id(self.snapshot.nodes.len() as u64);
            self.snapshot.nodes.insert(new, Presence::Up);
            self.snapshot.reports.insert(
                new,
                NodeReport { zone: zone.into(), max_memory: 1_024 * MIB, ..NodeReport::default() },
            );
        }

        fn set(&mut self, nodes: &[u64], presence: Presence) -> Decision {
            self.snapshot.nodes.extend(nodes.iter().map(|it| (id(*it), presence)));
            self.after(0)
        }

        fn report(&mut self, node: u64) -> &mut NodeReport {
            self.snapshot.reports.get_mut(&id(node)).unwrap()
        }

        fn after(&mut self, seconds: u64) -> Decision {
            self.seconds += seconds;
            for (node, report) in &mut self.snapshot.reports {
                let progress = |switched| match switched {
                    _ if self.stuck == Some(*node) => MoveProgress::Waiting("is stuck".into()),
                    Some(_) => MoveProgress::CaughtUp,
                    None => MoveProgress::Copied,
                };
                report.moves =
                    self.layout.moves().iter().map(|it| (it.id, progress(it.switched))).collect();
                report.live_bytes = self.partition_bytes * self.layout.held_by(*node).len() as u64;
            }
            let decision = self.rebalancer.decide(
                &self.layout,
                &self.snapshot,
                Duration::from_secs(self.seconds),
            );
            if let Some(next) = &decision.layout {
                assert!(next.is_valid() && next.id.version == self.layout.id.version + 1);
                self.layout = next.clone();
            }
            decision
        }

        fn settle(&mut self) {
            assert!((0..100).any(|_| self.after(1).to_move == 0), "{:?}", self.after(0));
        }

        #[track_caller]
        fn assert_waits(&mut self, seconds: u64, text: &str) {
            let why = self.after(seconds).waits_for.unwrap_or_default();
            assert!(why.contains(text) && self.layout.moves().is_empty(), "{why}");
        }

        fn incoming(&self, node: u64) -> impl Iterator<Item = &Move> {
            let is_owner = move |shard| self.layout.is_owner(id(node), shard);
            self.layout.moves().iter().filter(move |it| is_owner(it.to) && !is_owner(it.from))
        }

        fn held(&self, node: u64) -> usize {
            self.layout.held_by(id(node)).len()
        }

        fn state(&self, node: u64) -> Option<NodeUse> {
            self.layout.nodes.get(&id(node)).map(|it| it.state)
        }

        fn voters(&self, present: &[u64]) -> Vec<u64> {
            let chosen = self.rebalancer.voters(
                &self.layout,
                &present.iter().copied().map(id).collect(),
                id(present[0]),
            );
            chosen.into_iter().map(NodeId::as_u64).collect()
        }
    }

    #[test]
    fn moves_wait_after_joins_and_while_paused() {
        let mut world = World::settled("aaa");
        for _ in 0..3 {
            world.join('a');
            world.assert_waits(2, "just joined");
        }
        world.layout.is_paused = true;
        world.assert_waits(9, "paused");
        world.layout.is_paused = false;
        world.settle();
        assert!((0..6).all(|it| world.held(it) == 2_048));
    }

    #[test]
    fn a_restart_changes_nothing() {
        let mut world = World::settled("aaaa");
        let before = world.layout.clone();
        world.set(&[1], Presence::Down);
        world.after(REPLACE_AFTER - 1);
        world.report(1).max_memory -= MIB;
        world.set(&[1], Presence::Joining);
        world.after(REPLACE_AFTER);
        world.set(&[1], Presence::Up);
        assert_eq!(world.layout, before);
    }

    #[test]
    fn node_copies_two_moves_at_a_time_and_none_twice_across_leaders() {
        let mut world = World::settled("aaa");
        world.partition_bytes = MIB / 8;
        world.join('a');
        let mut sizes = BTreeMap::new();
        while world.after(1).to_move > 0 {
            assert!(world.incoming(3).count() <= 2 && world.seconds < 100);
            sizes.extend(world.incoming(3).map(|it| (it.id, it.partitions.len())));
            if world.seconds.is_multiple_of(5) {
                world.rebalancer = Rebalancer::new(Duration::MAX);
            }
        }
        assert_eq!((sizes.values().max(), sizes.values().sum()), (Some(&256), 3_072_usize));
    }

    #[test]
    fn each_step_of_a_move_waits_for_all_new_owners_that_are_up() {
        let mut world = World::growing();
        for is_switched in [false, true] {
            world.stuck = Some(id(3));
            world.after(100);
            let first = world.incoming(3).next().unwrap();
            assert_eq!(first.switched.is_some(), is_switched);
            assert_eq!(
                world.snapshot.check_move(&world.layout, first),
                Err(format!("node {} is stuck", id(3)))
            );
            world.stuck = None;
            world.after(0);
        }
    }

    #[test]
    fn a_move_to_a_node_that_stays_down_is_cancelled() {
        let mut world = World::growing();
        world.set(&[3], Presence::Down);
        world.after(29);
        assert!(world.incoming(3).count() > 0);
        assert!(world.after(1).waits_for.unwrap().contains("is down"));
        assert_eq!((world.incoming(3).count(), world.held(3)), (0, 0));
        world.set(&[3], Presence::Up);
        world.settle();
        assert_eq!(world.held(3), 3_072);
    }

    #[test]
    fn move_needs_half_of_old_owners_and_majority_of_new_unless_lost() {
        let mut world = World::settled("aaa");
        "aaa".chars().for_each(|it| world.join(it));
        world.layout.is_paused = true;
        world
            .layout
            .begin_move(PartitionSet::all().iter().take(1).collect(), &[3, 4, 5].map(id))
            .unwrap();
        let steps = |world: &World| world.layout.moves().first().map(|it| it.switched.is_some());
        world.set(&[0, 1], Presence::Down);
        world.set(&[0], Presence::Forgotten);
        assert_eq!(steps(&world), Some(false));
        world.set(&[1], Presence::Forgotten);
        world.set(&[3, 4], Presence::Down);
        world.after(100);
        assert_eq!(steps(&world), Some(true));
        world.set(&[3], Presence::Up);
        assert_eq!(steps(&world), None);
    }

    #[test]
    fn dead_node_is_replaced_then_forgotten_and_regains_share_on_return() {
        let mut world = World::settled("aaaa");
        world.set(&[3], Presence::Down);
        world.report(0).needs_gc_watermark = true;
        assert!(world.after(REPLACE_AFTER).forget.is_empty());
        assert!(world.state(3) == Some(NodeUse::Replaced) && !world.layout.moves().is_empty());
        world.report(0).needs_gc_watermark = false;
        world.settle();
        assert_eq!((world.held(3), world.after(0).forget), (0, vec![id(3)]));
        world.set(&[3], Presence::Forgotten);
        assert_eq!(world.state(3), None);
        world.set(&[3], Presence::Up);
        world.settle();
        assert_eq!(world.held(3), 3_072);
    }

    #[test]
    fn no_node_is_replaced_in_a_large_outage_or_without_memory() {
        for (zones, down, why) in [
            ("aaaaaaa", &[0, 1][..], "quarter"),
            ("abcdabcd", &[0, 1], "zones"),
            ("aaaa", &[0], "memory"),
        ] {
            let mut world = World::settled(zones);
            world.partition_bytes = MIB / 4;
            world.set(down, Presence::Down);
            world.assert_waits(REPLACE_AFTER, why);
            assert_eq!(world.state(0), Some(NodeUse::Active));
        }
    }

    #[test]
    fn a_node_of_a_full_cache_is_replaced() {
        let mut world = World::settled("aaaa");
        world.partition_bytes = MIB / 4;
        (0..4).for_each(|node| world.report(node).evicts = true);
        world.set(&[0], Presence::Down);
        world.after(REPLACE_AFTER);
        assert_eq!(world.state(0), Some(NodeUse::Replaced));
    }

    #[test]
    fn the_partitions_of_a_lost_node_wait_for_a_node_with_memory() {
        let mut world = World::settled("aaa");
        world.partition_bytes = MIB / 4;
        assert_eq!(world.set(&[2], Presence::Forgotten).to_move, 4_096);
        world.assert_waits(1, "fewer nodes (2) than copies (3)");
        world.join('a');
        world.report(3).max_memory = 32 * MIB;
        (0..12).for_each(|_| drop(world.after(1)));
        world.assert_waits(1, "no memory");
        assert_eq!((world.state(2), world.held(3)), (Some(NodeUse::Lost), 132));
        world.report(3).max_memory = 1_024 * MIB;
        world.settle();
        assert_eq!((world.state(2), world.held(3)), (None, 4_096));
    }

    #[test]
    fn a_removed_node_stays_removed_after_a_restart() {
        let mut world = World::growing();
        world.layout.nodes.get_mut(&id(3)).unwrap().state = NodeUse::Removed;
        world.after(0);
        assert_eq!(world.held(3), 0);
        assert!(world.set(&[3], Presence::Left).forget.is_empty());
        assert_eq!(world.after(10).forget, [id(3)]);
        world.set(&[3], Presence::Forgotten);
        world.set(&[3], Presence::Up);
        assert_eq!(world.state(3), Some(NodeUse::Removed));
        world.set(&[3], Presence::Forgotten);
        world.after(REPLACE_AFTER);
        assert_eq!(world.state(3), None);
    }

    #[test]
    fn garbage_holds_up_moves_for_a_limited_time() {
        let mut world = World::settled("aaa");
        world.join('a');
        world.report(0).needs_gc_watermark = true;
        world.after(0);
        world.assert_waits(89, "garbage");
        assert_eq!(world.after(1).waits_for, None);
    }

    #[test]
    fn voter_count_is_odd_and_survives_zone_loss() {
        assert_eq!(World::settled("aaaa").voters(&[3]), [0, 1, 3]);
        assert_eq!(World::settled("aaabc").voters(&[2, 0, 1]), [2, 3, 4]);
        assert_eq!(World::settled("aaabbcc").voters(&[0, 1, 2]), [0, 1, 3, 4, 5]);
    }

    #[test]
    fn a_voter_that_stays_down_gives_its_vote_to_another_node() {
        let mut world = World::settled("aaaa");
        world.set(&[1], Presence::Down);
        assert_eq!(world.voters(&[0, 1, 2]), [0, 1, 2]);
        world.after(30);
        assert_eq!(world.voters(&[0, 1, 2]), [0, 2, 3]);
    }
}
