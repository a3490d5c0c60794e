//! Every order of events for one write and one read, while their partition moves once or twice.
//!
//! Each node learns of layouts at any time or never, and may skip some. The product's `Layout`, `Ownership` and
//! `Handover` decide what a node serves and drops, and when it has caught up. `ClusterSnapshot` decides when a move
//! advances. The steps are those of `engine/control/layout/moves.rs`. The copy before the switch transfers nothing, which is
//! the worst case. Primaries, GC watermarks and lost disks are left to the simulation.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use lally::domain::layout::{
    ClusterSnapshot, Epoch, Handover, Layout, MoveProgress, NodeReport, Ownership, PartitionSet,
    Presence, Sealed,
};
use lally::domain::{NodeId, Partition, QuorumSpec};

const NODES: usize = 5;

/// A bit for each node.
type Nodes = u8;

/// A rule that a test leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// An old owner ends the writes that it has begun before it is sealed.
    Drain,
    /// A sealed owner does not count for a write of an earlier layout.
    Seal,
    /// A node that starts is sealed for each switch in its layout.
    SealAtStart,
    FetchFromHalf,
    ServeOnceCaughtUp,
    EndWithMajority,
    HandOverUnowned,
}

/// What a version of the layout says about the partition.
struct Facts {
    /// The number of the epoch of its shard, and the owners.
    epoch: usize,
    owners: Nodes,
    /// The nodes that serve the partition before catching up, and after.
    served: [Nodes; 2],
    foreign: Nodes,
    /// The new owners of a move that is begun, and the old ones of a move that is switched.
    coming: Nodes,
    leaving: Nodes,
    /// The subsets of `leaving` that are enough for a new owner to catch up from.
    enough: Vec<Nodes>,
    /// For each set of new owners: whether the leader advances the move if these are ready and the others are down.
    goes_on: Vec<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct State {
    latest: u8,
    versions: [u8; NODES],
    /// For each move: the old owners that were sealed for it.
    sealed: [Nodes; 2],
    caught_up: Nodes,
    /// The nodes that have reported that they caught up.
    reported: Nodes,
    holders: Nodes,
    write: Write,
    /// For each epoch: the nodes that could have served a read without the write after it was acknowledged.
    missing: [Nodes; 3],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
enum Write {
    #[default]
    NotBegun,
    Running {
        node: usize,
        version: u8,
        counted: Nodes,
    },
    Acknowledged,
}

/// What happens, and at which node.
type Step = (&'static str, usize);

struct Model {
    /// Each move has three versions: begun, switched and finished.
    facts: Vec<Facts>,
    without: Option<Rule>,
}

fn id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1)
}

fn each(nodes: Nodes) -> impl Iterator<Item = usize> {
    (0..NODES).filter(move |node| nodes >> node & 1 == 1)
}

fn those(is_meant: impl Fn(NodeId) -> bool) -> Nodes {
    (0..NODES).filter(|node| is_meant(id(*node))).map(|node| 1 << node).sum()
}

fn is_majority(nodes: Nodes, owners: Nodes) -> bool {
    QuorumSpec::Majority
        .among(owners.count_ones() as usize)
        .is_met_by((nodes & owners).count_ones() as usize)
}

impl Facts {
    fn of(layout: &Arc<Layout>, partition: Partition, epochs: &[Epoch]) -> Self {
        let (shard, moving) = (layout.shard_of(partition), layout.moves().first());
        let owners = |shard| those(|node| layout.is_owner(node, shard));
        let served = [BTreeSet::new(), moving.iter().map(|it| it.id).collect()].map(|caught_up| {
            let ownership = |node| Ownership::new(node, Arc::clone(layout), caught_up.clone());
            those(|node| ownership(node).serves(shard, &PartitionSet::from_iter([partition])))
        });
        let leaving = moving.filter(|it| it.switched.is_some()).map_or(0, |it| owners(it.from));
        let is_enough = |nodes: &Nodes| {
            let fetched = each(*nodes).map(|node| (id(node), Sealed::default())).collect();
            nodes & !leaving == 0
                && Handover { owners: each(leaving).count(), lost: 0, fetched }.is_complete()
        };
        let goes_on = |ready: Nodes| {
            moving.is_none_or(|it| {
                let progress = it.switched.map_or(MoveProgress::Copied, |_| MoveProgress::CaughtUp);
                let report = NodeReport { moves: vec![(it.id, progress)], ..NodeReport::default() };
                let up = each(ready | !owners(it.to)).map(id);
                let (peers, reports) =
                    up.map(|id| ((id, Presence::Up), (id, report.clone()))).unzip();
                ClusterSnapshot { nodes: peers, reports }.check_move(layout, it).is_ok()
            })
        };
        Self {
            goes_on: (0..1 << NODES).map(goes_on).collect(),
            epoch: epochs.iter().position(|it| *it == layout.epoch(shard)).unwrap(),
            owners: owners(shard),
            served,
            foreign: those(|node| layout.foreign_to(node).contains(partition)),
            coming: moving.filter(|it| it.switched.is_none()).map_or(0, |it| owners(it.to)),
            leaving,
            enough: (1..=leaving).filter(is_enough).collect(),
        }
    }
}

impl Model {
    /// Builds a model in which the partition moves through the owner sets in `way`, in order.
    fn new(way: &[Nodes], without: Option<Rule>) -> Self {
        let (mut layout, mut layouts) = (Layout::default(), Vec::new());
        let partition = Partition::new(0).unwrap();
        layout.copies = 3;
        for owners in way {
            layout.id.version += 1;
            let moved = if layouts.is_empty() {
                PartitionSet::all()
            } else {
                PartitionSet::from_iter([partition])
            };
            let begun =
                layout.begin_move(moved, &each(*owners).map(id).collect::<Vec<_>>()).unwrap();
            layouts.push(Arc::new(layout.clone()));
            for step in [Layout::switch_move, Layout::end_move] {
                layout.id.version += 1;
                step(&mut layout, begun);
                layouts.push(Arc::new(layout.clone()));
            }
        }
        let epochs: Vec<_> =
            layouts[2..].iter().step_by(3).map(|it| it.epoch(it.shard_of(partition))).collect();
        Self {
            facts: layouts[2..].iter().map(|it| Facts::of(it, partition, &epochs)).collect(),
            without,
        }
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn at(&self, version: u8) -> &Facts {
        &self.facts[usize::from(version)]
    }

    fn serves(&self, state: &State, node: usize) -> bool {
        let is_caught_up = state.caught_up >> node & 1 == 1 || !self.has(Rule::ServeOnceCaughtUp);
        self.at(state.versions[node]).served[usize::from(is_caught_up)] >> node & 1 == 1
    }

    fn change_layout(&self, state: State) -> Option<State> {
        let facts = self.at(state.latest);
        let copied = each(facts.coming).filter(|node| state.versions[*node] == state.latest);
        let ready = copied.fold(state.reported, |all, node| all | 1 << node);
        let goes_on = facts.goes_on[usize::from(ready)]
            || (state.reported != 0 && !self.has(Rule::EndWithMajority));
        let latest = state.latest + 1;
        self.facts.get(usize::from(latest))?;
        goes_on.then_some(State { latest, reported: 0, ..state })
    }

    fn write(&self, state: State, node: usize, add: &mut impl FnMut(&'static str, State)) {
        let (own, bit) = (state.versions[node], 1 << node);
        match state.write {
            Write::NotBegun if self.serves(&state, node) => {
                add(
                    "begins the write",
                    State { write: Write::Running { node, version: own, counted: 0 }, ..state },
                );
            }
            Write::Running { node: writer, version, counted }
                if self.at(version).owners & bit != 0 =>
            {
                // The next move takes the partition out of the shard of the write. Its end seals, too.
                let next = (version + 1) / 3;
                let is_sealed = own >= 3 * next + 3
                    || state.sealed.get(usize::from(next)).is_some_and(|it| it & bit != 0);
                let counts = node == writer || !is_sealed || !self.has(Rule::Seal);
                let counted = if counts { counted | bit } else { counted };
                let write = if is_majority(counted, self.at(version).owners) {
                    Write::Acknowledged
                } else {
                    Write::Running { node: writer, version, counted }
                };
                add("stores the write", State { write, holders: state.holders | bit, ..state });
            }
            _ => {}
        }
    }

    /// Adds the steps that `node` can take in the move of its current layout.
    fn take_part(&self, state: State, node: usize, add: &mut impl FnMut(&'static str, State)) {
        let (own, bit) = (state.versions[node], 1 << node);
        let (facts, nth) = (self.at(own), usize::from(own / 3));
        // Nodes that compare their data first agree on the layout.
        let are_aligned = |nodes| each(nodes).all(|it| state.versions[it] == own);
        if facts.foreign & state.holders & bit != 0 && are_aligned(facts.owners) {
            let given = if self.has(Rule::HandOverUnowned) { facts.owners } else { 0 };
            add(
                "drops its unowned entries",
                State { holders: state.holders & !bit | given, ..state },
            );
        }
        if facts.leaving == 0 {
            return;
        }
        let writers = match state.write {
            Write::Running { node, version, .. } if version < own => 1 << node,
            _ => 0,
        };
        if !self.has(Rule::SealAtStart) {
            add("restarts", State { sealed: state.sealed.map(|it| it & !bit), ..state });
        }
        if facts.owners & !state.caught_up & bit == 0 {
            return;
        }
        let too_few = (!self.has(Rule::FetchFromHalf)).then_some(1);
        for sources in facts.enough.iter().copied().chain(too_few) {
            if (sources & writers == 0 || !self.has(Rule::Drain)) && are_aligned(sources) {
                let mut next = State { caught_up: state.caught_up | bit, ..state };
                // They are sealed at the last moment, which is the worst case.
                next.sealed[nth] |= sources;
                next.holders |= if sources & state.holders == 0 { 0 } else { bit };
                next.reported |= if own == state.latest { bit } else { 0 };
                add("catches up", next);
            }
        }
    }

    fn steps(&self, state: State, nodes: Nodes) -> Vec<(Step, State)> {
        let mut steps =
            Vec::from_iter(self.change_layout(state).map(|it| (("next layout", NODES), it)));
        for node in each(nodes) {
            let mut add =
                |what, next| steps.extend((next != state).then_some(((what, node), next)));
            if state.versions[node] < state.latest {
                // To skip a version is to do nothing in it.
                let mut next = State { caught_up: state.caught_up & !(1 << node), ..state };
                next.versions[node] += 1;
                next.sealed = state.sealed.map(|it| it & !(1 << node));
                add("gets a layout", next);
            }
            self.write(state, node, &mut add);
            self.take_part(state, node, &mut add);
        }
        steps
    }

    /// Lets the read ask all nodes. Their answers may be from different times.
    fn is_read_stale(&self, state: &mut State) -> bool {
        each(!state.holders).any(|node| {
            let facts = self.at(state.versions[node]);
            state.missing[facts.epoch] |= u8::from(self.serves(state, node)) << node;
            is_majority(state.missing[facts.epoch], facts.owners)
        })
    }

    /// Explores all states. On a violation, returns it with the shortest sequence of steps that leads to it.
    fn check(&self) -> Result<(), String> {
        let nodes = self.facts.iter().fold(0, |all, it| all | it.owners);
        let mut seen = HashMap::from([(State::default(), None)]);
        let mut open = VecDeque::from([State::default()]);
        while let Some(state) = open.pop_front() {
            for (step, mut next) in self.steps(state, nodes) {
                if next.write == Write::Acknowledged {
                    // It no longer matters, and there are fewer states without it.
                    next.sealed = [0; 2];
                }
                let is_stale = next.write == Write::Acknowledged && self.is_read_stale(&mut next);
                if is_stale || (next.holders == 0 && state.holders != 0) {
                    let back = std::iter::successors(Some((step, state)), |(_, it)| seen[it]);
                    let mut way: Vec<_> = back.map(|(step, _)| step).collect();
                    way.reverse();
                    return Err(format!(
                        "{}: {way:?}",
                        if is_stale { "stale read" } else { "lost write" }
                    ));
                }
                if let Entry::Vacant(new) = seen.entry(next) {
                    new.insert(Some((step, state)));
                    open.push_back(next);
                }
            }
        }
        let is_done = |it: &State| {
            it.write == Write::Acknowledged && usize::from(it.latest) + 1 == self.facts.len()
        };
        assert!(seen.keys().any(is_done), "the moves never end");
        Ok(())
    }
}

#[test]
fn move_causes_no_stale_read_or_lost_write() {
    // One new owner, two, from three copies to two, and from two to three.
    for way in [[0b0111, 0b1110], [0b0_0111, 0b1_1100], [0b111, 0b110], [0b011, 0b111]] {
        assert_eq!(Model::new(&way, None).check(), Ok(()), "{way:?}");
    }
}

#[test]
fn consecutive_moves_cause_no_stale_read_or_lost_write() {
    for way in [[0b0111, 0b1110, 0b1101], [0b0111, 0b1110, 0b0111]] {
        assert_eq!(Model::new(&way, None).check(), Ok(()), "{way:?}");
    }
}

#[test]
fn omitting_any_move_rule_causes_violation() {
    for (rule, fault) in [
        (Rule::Drain, "stale read"),
        (Rule::Seal, "stale read"),
        (Rule::SealAtStart, "stale read"),
        (Rule::FetchFromHalf, "stale read"),
        (Rule::ServeOnceCaughtUp, "stale read"),
        (Rule::EndWithMajority, "stale read"),
        (Rule::HandOverUnowned, "lost write"),
    ] {
        let found = Model::new(&[0b0_0111, 0b1_1100], Some(rule)).check();
        assert!(found.as_ref().is_err_and(|it| it.starts_with(fault)), "{rule:?}: {found:?}");
    }
}
