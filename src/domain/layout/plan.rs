//! `Plan`: the moves that give each node its share.
//!
//! It is made in three stages: how many partitions each set of owners gets, which of the owners comes first, and which partitions
//! these are. The first stage makes the fewest copies. The second one depends only on the result of the first. So each step brings
//! the end closer, even if a new plan is made after it.
//!
//! Few shards are a goal, but fewer copies come first. A node that joins alone takes something from each other node, which can
//! add a shard for each of them.

#![expect(clippy::indexing_slicing, reason = "nodes are places in the list of active nodes")]

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use xxhash_rust::xxh3::xxh3_64;

use crate::{NodeId, Partition};

use super::balance::{Balance, Nodes};
use super::shares::{Share, shares, zone_limit};
use super::{Layout, NodeUse, PartitionSet, ShardId};

/// To save a shard, a node may miss its share of the primary roles by one part in this many.
const ROLE_TOLERANCE: usize = 8;

/// What is left to move.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// The steps. No partition is in two of them. Those with the fewest active owners come first, and those that only
    /// reorder owners last.
    pub steps: Vec<PlannedMove>,
    /// How many partitions each active node holds afterwards.
    pub shares: BTreeMap<NodeId, usize>,
}

/// Partitions of one shard that get other owners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedMove {
    /// The shard that the partitions are in once the moves under way have ended.
    pub from: ShardId,
    /// The partitions to move. They may move in several parts.
    pub partitions: PartitionSet,
    /// The new owners. The preferred primary comes first.
    pub owners: Vec<NodeId>,
}

/// A shard as it is once the moves under way have ended.
struct Source<'a> {
    id: ShardId,
    owners: &'a [NodeId],
    /// The owners that are active. Empty for [`ShardId::EVERYONE`], since all nodes are equally good for its partitions.
    holders: Nodes,
    /// The partitions of the shard, in the order in which it gives them away.
    partitions: VecDeque<Partition>,
}

/// The number of partitions for each order of a set of owners.
type Orders = BTreeMap<Vec<NodeId>, usize>;

/// Plans the moves that follow those under way. `None` if the layout is not partitioned, or has fewer active nodes than copies.
pub fn plan(layout: &Layout) -> Option<Plan> {
    let mut active: Vec<_> =
        layout.nodes.iter().filter(|(_, it)| it.state == NodeUse::Active).collect();
    active.sort_by_key(|(_, it)| &it.zone);
    let (ids, nodes): (Vec<NodeId>, Vec<_>) = active.into_iter().unzip();
    let limit = zone_limit(&nodes, layout.copies).filter(|_| layout.is_partitioned())?;
    let zones = nodes.iter().map(|node| nodes.partition_point(|it| it.zone < node.zone));
    let mut balance =
        Balance::new(zones.zip(shares(&nodes, layout.copies, limit)), layout.copies, limit);

    let sources = sources(layout, &ids);
    let before = sums(sources.iter().map(|it| (it.holders.clone(), it.partitions.len())));
    for (holders, size) in &before {
        balance.add(holders, *size, 0);
    }
    let flows = balance.solve()?;
    let after = sums(flows.values().flatten().map(|(owners, size)| (owners.clone(), *size)));
    let mut loads = vec![0; ids.len()];
    for (owners, size) in &after {
        for node in owners {
            loads[*node] += size;
        }
    }
    let roles: Vec<_> = loads.iter().map(|it| Share::ratio(*it, layout.copies)).collect();
    let steps = steps(sources, flows, orders(&after, &roles, &ids)?)?;
    Some(Plan { steps, shares: ids.into_iter().zip(loads).collect() })
}

fn sums(sizes: impl Iterator<Item = (Nodes, usize)>) -> BTreeMap<Nodes, usize> {
    let mut sums = BTreeMap::new();
    for (nodes, size) in sizes {
        *sums.entry(nodes).or_default() += size;
    }
    sums
}

fn sources<'a>(layout: &'a Layout, ids: &[NodeId]) -> Vec<Source<'a>> {
    let places: BTreeMap<_, _> = ids.iter().zip(0..).collect();
    let moving =
        layout.moves().iter().fold(PartitionSet::default(), |all, it| all.union(&it.partitions));
    let mut sources = Vec::new();
    for (&id, shard) in layout.shards() {
        let mut holders: Nodes =
            shard.owners.iter().filter_map(|it| places.get(it).copied()).collect();
        holders.sort_unstable();
        let coming =
            layout.moves().iter().filter(|it| it.to == id).flat_map(|it| it.partitions.iter());
        let partitions = shard.partitions.difference(&moving).iter().chain(coming).collect();
        sources.push(Source { id, owners: &shard.owners, holders, partitions });
    }
    sources.retain(|it| !it.partitions.is_empty());
    sources.sort_by_key(|it| (it.holders.len(), it.owners));
    sources
}

/// Chooses the first owner, the preferred primary, for each set of owners. That is the balancing problem again
/// with one copy, which only the owners can have at no cost.
fn orders<'a>(
    sets: &'a BTreeMap<Nodes, usize>,
    shares: &[Share],
    ids: &[NodeId],
) -> Option<BTreeMap<&'a Nodes, Orders>> {
    let mut balance = Balance::new(shares.iter().map(|it| (0, *it)), 1, 1);
    for (owners, size) in sets {
        // By a hash, so that most roles stay where they are when other nodes change.
        let names: Vec<u8> = owners.iter().flat_map(|it| ids[*it].as_u64().to_le_bytes()).collect();
        balance.add(owners, *size, usize::try_from(xxh3_64(&names) % owners.len() as u64).ok()?);
    }
    let exact = balance.solve()?;
    let mut roles = vec![0; ids.len()];
    for (first, size) in exact.values().flatten() {
        roles[first[0]] += size;
    }
    let is_close = |node: usize, roles: usize| {
        let share = shares[node].floor();
        roles.abs_diff(share) <= share / ROLE_TOLERANCE
    };
    let mut result = BTreeMap::<_, Orders>::new();
    for (owners, firsts) in exact {
        let mut firsts: Vec<_> = firsts.into_iter().map(|(first, size)| (first[0], size)).collect();
        firsts.sort_by_key(|(_, size)| Reverse(*size));
        while let Some((first, size)) = firsts.pop() {
            let successor = firsts.iter_mut().find(|(it, _)| is_close(*it, roles[*it] + size));
            if let Some((successor, sum)) =
                successor.filter(|_| is_close(first, roles[first] - size))
            {
                *sum += size;
                roles[*successor] += size;
                roles[first] -= size;
            } else {
                let mut order: Vec<_> = owners.iter().map(|it| ids[*it]).collect();
                order.rotate_left(owners.binary_search(&first).ok()?);
                result.entry(owners).or_default().insert(order, size);
            }
        }
    }
    Some(result)
}

/// Decides which partitions move in each step. A shard keeps as many as it can, and gives away adjacent ones.
fn steps(
    mut sources: Vec<Source>,
    mut flows: BTreeMap<&Nodes, BTreeMap<Nodes, usize>>,
    mut orders: BTreeMap<&Nodes, Orders>,
) -> Option<Vec<PlannedMove>> {
    let take = |most: usize, flow: &mut usize, room: &mut usize| {
        let amount = most.min(*flow).min(*room);
        (*flow, *room) = (*flow - amount, *room - amount);
        amount
    };
    for Source { owners, holders, partitions, .. } in &mut sources {
        let flow = flows.get_mut(&*holders)?.get_mut(holders);
        let room = orders.get_mut(&*holders).and_then(|it| it.get_mut(*owners));
        if let Some((flow, room)) = flow.zip(room) {
            partitions.truncate(partitions.len() - take(partitions.len(), flow, room));
        }
    }
    let (mut steps, mut reorders) = (Vec::new(), Vec::new());
    for mut source in sources {
        for (set, flow) in flows.get_mut(&source.holders)? {
            let is_reorder = *set == source.holders && set.len() == source.owners.len();
            let list = if is_reorder { &mut reorders } else { &mut steps };
            for (owners, room) in orders.get_mut(set)? {
                let amount = take(source.partitions.len(), flow, room);
                if amount > 0 {
                    let partitions = source.partitions.drain(..amount).collect();
                    list.push(PlannedMove { from: source.id, partitions, owners: owners.clone() });
                }
            }
        }
    }
    steps.append(&mut reorders);
    Some(steps)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PARTITIONS;
    use crate::layout::LayoutNode;

    struct Dice(u64);

    impl Dice {
        fn below(&mut self, limit: usize) -> usize {
            self.0 = xxh3_64(&self.0.to_le_bytes());
            usize::try_from(self.0 % limit as u64).unwrap()
        }
    }

    fn node(zone: usize, weight: u64) -> LayoutNode {
        LayoutNode { zone: zone.to_string(), weight, state: NodeUse::Active }
    }

    fn cluster(nodes: &[(usize, u64)]) -> Layout {
        let mut layout = Layout::default();
        layout.copies = 3;
        layout.nodes =
            (0..).zip(nodes).map(|(id, it)| (NodeId::new(id), node(it.0, it.1))).collect();
        layout
    }

    fn begin(layout: &mut Layout, steps: &[PlannedMove], most: usize) {
        layout.id.version += 1;
        for step in steps {
            assert!(step.partitions.is_subset(&layout.shards()[&step.from].partitions));
            layout.begin_move(step.partitions.iter().take(most).collect(), &step.owners).unwrap();
        }
    }

    fn finish(layout: &mut Layout) {
        while let Some(id) = layout.moves().first().map(|it| it.id) {
            layout.switch_move(id);
            layout.end_move(id);
        }
    }

    /// Plans again after every few moves. Returns the number of shards with partitions.
    fn resize(layout: &mut Layout, nodes: usize) -> usize {
        layout.nodes = cluster(&vec![(0, 0); nodes]).nodes;
        for _ in 0..100 {
            let steps = plan(layout).unwrap().steps;
            if steps.is_empty() {
                return layout.shards().len() - 1;
            }
            begin(layout, &steps[..steps.len().min(3)], 512);
            finish(layout);
        }
        panic!("the moves do not end");
    }

    /// The number of new copies that the steps make. A copy out of `EVERYONE` counts too: all plans have equally many.
    fn copies(layout: &Layout, steps: &[PlannedMove], most: usize) -> usize {
        let new = |step: &PlannedMove| {
            step.owners.iter().filter(|it| !layout.shards()[&step.from].owners.contains(it)).count()
        };
        steps.iter().map(|it| new(it) * it.partitions.len().min(most)).sum()
    }

    /// The limit of a zone, and the exact shares.
    fn goals(layout: &Layout) -> (usize, BTreeMap<NodeId, Share>) {
        let mut active: Vec<_> =
            layout.nodes.iter().filter(|(_, it)| it.state == NodeUse::Active).collect();
        active.sort_by_key(|(_, it)| &it.zone);
        let (ids, nodes): (Vec<NodeId>, Vec<_>) = active.into_iter().unzip();
        let limit = zone_limit(&nodes, layout.copies).unwrap();
        (limit, ids.into_iter().zip(shares(&nodes, layout.copies, limit)).collect())
    }

    /// Computes the fewest copies in the textbook way: a flow from the shards through their zones to the nodes, along
    /// the cheapest paths by Bellman-Ford.
    fn fewest_copies(layout: &Layout) -> usize {
        const DEAR: isize = 1 << 20;
        let (limit, shares) = goals(layout);
        let mut names = BTreeMap::from([("source".to_owned(), 0), ("sink".to_owned(), 1)]);
        let mut edges = Vec::new();
        let mut connect = |ends: [&str; 2], room: usize, cost: isize| {
            let [from, to] = ends.map(|name| {
                let next = names.len();
                *names.entry(name.to_owned()).or_insert(next)
            });
            if !edges.contains(&(from, to, room, cost)) {
                edges.extend([(from, to, room, cost), (to, from, 0, -cost)]);
            }
        };
        for (id, share) in &shares {
            let node = format!("{id:?}");
            connect([&node, "sink"], share.floor(), 0);
            connect([&node, "sink"], share.ceil() - share.floor(), DEAR);
            for (name, shard) in layout.shards() {
                let (name, size) = (format!("{name:?}"), shard.partitions.len());
                let zone = format!("{name} {}", layout.nodes[id].zone);
                connect(["source", &name], size * layout.copies, 0);
                connect([&name, &zone], size * limit, 0);
                connect([&zone, &node], size, isize::from(!shard.owners.contains(id)));
            }
        }
        let mut total: isize = 0;
        loop {
            let mut best = vec![(isize::MAX, None); names.len()];
            best[0].0 = 0;
            let mut has_changed = true;
            while std::mem::take(&mut has_changed) {
                for (edge, &(from, to, room, cost)) in edges.iter().enumerate() {
                    if room > 0 && best[from].0 < isize::MAX && best[from].0 + cost < best[to].0 {
                        (best[to], has_changed) = ((best[from].0 + cost, Some(edge)), true);
                    }
                }
            }
            let path: Vec<_> =
                std::iter::successors(best[1].1, |it| best[edges[*it].0].1).collect();
            let Some(amount) = path.iter().map(|it| edges[*it].2).min() else {
                return (total % DEAR).cast_unsigned();
            };
            total += best[1].0 * amount.cast_signed();
            for edge in path {
                edges[edge].2 -= amount;
                edges[edge ^ 1].2 += amount;
            }
        }
    }

    fn assert_balanced(layout: &Layout) {
        let (limit, shares) = goals(layout);
        let (mut held, mut roles) = (BTreeMap::<_, usize>::new(), BTreeMap::<_, usize>::new());
        for shard in layout.shards().values().filter(|it| !it.partitions.is_empty()) {
            assert_eq!(shard.owners.len(), layout.copies);
            *roles.entry(shard.owners[0]).or_default() += shard.partitions.len();
            for (place, owner) in shard.owners.iter().enumerate() {
                let neighbours = shard
                    .owners
                    .iter()
                    .filter(|it| layout.nodes[it].zone == layout.nodes[owner].zone);
                assert!(neighbours.count() <= limit && !shard.owners[..place].contains(owner));
                *held.entry(*owner).or_default() += shard.partitions.len();
            }
        }
        for (id, share) in shares {
            assert!((share.floor()..=share.ceil()).contains(&held[&id]));
            let fair = held[&id] / layout.copies;
            assert!(roles[&id].abs_diff(fair) <= (fair / 8).max(1));
        }
        assert_eq!(plan(layout), Some(Plan { steps: Vec::new(), shares: held }));
    }

    #[test]
    fn there_is_no_plan_without_enough_active_nodes_or_with_all_copies() {
        let mut layout = cluster(&[(0, 0); 3]);
        layout.copies = 0;
        assert_eq!(plan(&layout), None);
        layout.copies = 3;
        for state in [NodeUse::Active, NodeUse::Removed, NodeUse::Replaced, NodeUse::Lost] {
            layout.nodes.insert(NodeId::new(0), LayoutNode { state, ..node(0, 0) });
            assert_eq!(plan(&layout).is_some(), state == NodeUse::Active);
        }
    }

    #[test]
    fn shares_follow_weights_within_node_and_zone_limits() {
        let shares =
            |nodes: &[_]| plan(&cluster(nodes)).unwrap().shares.into_values().collect::<Vec<_>>();
        assert_eq!(shares(&[(0, 0); 4]), [3072; 4]);
        assert_eq!(
            shares(&[(0, 1), (0, 1), (0, 2), (0, 2), (0, 0)]),
            [1536, 1536, 3072, 3072, 3072]
        );
        assert_eq!(shares(&[(0, 1), (0, 1), (0, 2), (0, u64::MAX)]), [2048, 2048, 4096, 4096]);
        assert_eq!(shares(&[(0, 1), (1, 1), (2, 1), (0, 3)]), [1024, 4096, 4096, 3072]);
        assert_eq!(
            shares(&[(0, 1), (1, 9), (1, 9), (1, 9), (1, 9)]),
            [4096, 2048, 2048, 2048, 2048]
        );
    }

    #[test]
    fn random_changes_end_balanced_with_fewest_copies_despite_replanning() {
        for seed in 0..16 {
            let (mut dice, mut layout) = (Dice(seed), cluster(&[(0, 0); 3]));
            let (zones, weights) = (1 + dice.below(5), 1 + dice.below(5));
            for _ in 0..4 {
                for _ in 0..=dice.below(5) {
                    let state = if dice.below(4) == 0 { NodeUse::Lost } else { NodeUse::Active };
                    let node =
                        LayoutNode { state, ..node(dice.below(zones), dice.below(weights) as u64) };
                    layout.nodes.insert(NodeId::new(dice.below(9) as u64), node);
                }
                if dice.below(4) == 0 {
                    layout.copies = 1 + dice.below(5);
                }
                let Some(Plan { mut steps, .. }) = plan(&layout) else { continue };
                let all = copies(&layout, &steps, PARTITIONS);
                assert_eq!(all, fewest_copies(&layout), "seed {seed}");

                steps.retain(|_| dice.below(2) == 0);
                let most = 1 + dice.below(1000);
                let done = copies(&layout, &steps, most);
                begin(&mut layout, &steps, most);
                let rest = plan(&layout).unwrap().steps;
                assert_eq!(done + copies(&layout, &rest, PARTITIONS), all, "seed {seed}");
                finish(&mut layout);
                begin(&mut layout, &rest, PARTITIONS);
                finish(&mut layout);
                assert_balanced(&layout);
            }
        }
    }

    #[test]
    fn a_new_cluster_has_about_one_shard_for_each_node() {
        for nodes in 3..=12 {
            let steps = plan(&cluster(&vec![(0, 0); nodes])).unwrap().steps;
            assert!(steps.len() <= nodes + 2, "{nodes}: {steps:?}");
            assert!(steps.iter().all(|it| it.partitions.runs().len() == 1));
        }
    }

    #[test]
    fn growing_and_shrinking_leaves_few_shards_and_runs() {
        let mut layout = cluster(&[]);
        for (nodes, most) in [(3, 3), (9, 12), (4, 4), (5, 10), (3, 3)] {
            assert!(resize(&mut layout, nodes) <= most, "{layout:?}");
            assert!(layout.shards().values().flat_map(|it| it.partitions.runs()).count() <= 40);
        }
    }

    #[test]
    fn partitions_with_missing_copy_move_first() {
        let mut layout = cluster(&[]);
        resize(&mut layout, 9);
        layout.nodes.remove(&NodeId::new(8));
        let steps = plan(&layout).unwrap().steps;
        assert!(steps.is_sorted_by_key(|it| !layout.is_owner(NodeId::new(8), it.from)));
    }

    #[test]
    fn node_added_to_300_copies_only_its_share() {
        let mut layout = cluster(&(0..300).map(|it| (it % 3, 0)).collect::<Vec<_>>());
        let steps = plan(&layout).unwrap().steps;
        begin(&mut layout, &steps, PARTITIONS);
        finish(&mut layout);
        assert_balanced(&layout);
        layout.nodes.insert(NodeId::new(300), node(0, 0));
        assert_eq!(copies(&layout, &plan(&layout).unwrap().steps, PARTITIONS), PARTITIONS / 101);
    }
}
