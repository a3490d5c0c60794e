//! A random model of one list with floors, on three nodes. The merge, the fence and the choice between a floor and a tombstone
//! are those of the product.
//!
//! Any node may act as the home node at any time, which covers network partitions. Messages are lost, late, repeated and
//! reordered. Nodes restart and lose the end of their logs. Tombstones and floors are dropped at horizons. Clocks are right.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use lally::domain::data::Unpacked;
use lally::domain::data::list::{self, End};
use lally::domain::{
    Arrival, Collection, Content, Entry, Key, KeyHash, KeyType, KeyedEntry, NodeId, Record,
    ShareId, Timestamp, Value, Version,
};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::seeds;

/// The design, or a simpler one that must fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Variant {
    AsBuilt,
    FloorContinuesAfterRestart,
    FloorPassesLiveElements,
    PositionsNameNoNode,
}

pub const fn at(time: u64) -> Timestamp {
    Timestamp::from_nanos(time)
}

pub fn key() -> Key {
    Key::new("list").unwrap()
}

#[derive(Clone)]
pub struct Node {
    pub writer: ShareId,
    pub record: Record,
    /// What its log has for certain.
    synced: Record,
    pub horizon: Timestamp,
}

impl Node {
    fn new(id: u64) -> Self {
        let (writer, record) =
            (ShareId { node: NodeId::new(id), begun: at(1) }, Record::new(b"list"));
        Self { writer, synced: record.clone(), record, horizon: Timestamp::ZERO }
    }

    /// Merges an entry in, through the fence.
    pub fn receive(&mut self, write: &KeyedEntry) {
        let fence = Version::new(self.horizon, NodeId::new(u64::MAX));
        let refused = (write.effective_time() <= self.horizon).then_some(fence);
        if Arrival::of(&self.record.read(&write.key), write, refused) == Arrival::New {
            self.record.merge_all([write]);
        }
    }

    pub fn entries(&self) -> Vec<KeyedEntry> {
        self.record.to_state().into_keyed(&key()).collect()
    }

    fn list(&self) -> Collection {
        self.record.collection(KeyType::List, at(u64::MAX)).unwrap()
    }

    fn positions(&self) -> Vec<Vec<u8>> {
        self.list().names().map(|name| name.to_vec()).collect()
    }
}

pub struct World {
    variant: Variant,
    pub random: StdRng,
    pub nodes: [Node; 3],
    pub home: usize,
    pub loss: f64,
    pub now: u64,
    /// Long values need several leaves, and an index.
    value: Value,
    sent: Vec<KeyedEntry>,
    /// When each position was last written, and last removed.
    written: BTreeMap<Vec<u8>, u64>,
    removed: BTreeMap<Vec<u8>, u64>,
    /// When the key was last removed as a whole.
    cleared: u64,
}

impl World {
    pub fn new(seed: u64, variant: Variant) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        Self {
            variant,
            nodes: [1, 2, 3].map(Node::new),
            home: 0,
            loss: *[0.0, 0.2, 0.6].choose(&mut random).unwrap(),
            now: 1,
            value: Value::element(&vec![0; *[1, 400].choose(&mut random).unwrap()]),
            random,
            sent: Vec::new(),
            written: BTreeMap::new(),
            removed: BTreeMap::new(),
            cleared: 0,
        }
    }

    fn next_version(&self) -> Version {
        let node = match self.variant {
            Variant::PositionsNameNoNode => NodeId::new(1),
            _ => self.nodes[self.home].writer.node,
        };
        Version::new(at(self.now + 1), node)
    }

    pub fn write(&mut self, key: Key, content: Content) {
        let write = KeyedEntry::new(key, Entry { version: self.next_version(), content });
        self.now += 1;
        for (id, node) in self.nodes.iter_mut().enumerate() {
            if id == self.home || !self.random.random_bool(self.loss) {
                node.receive(&write);
            }
        }
        self.sent.push(write);
    }

    fn set(&mut self, position: &[u8]) {
        self.write(key().with_member(position).unwrap(), Content::Live(self.value.clone()));
        self.written.insert(position.to_vec(), self.now);
    }

    fn push(&mut self, end: End) {
        let list = self.nodes[self.home].list();
        self.set(&list::free_positions(&list, end, self.next_version()).next().unwrap());
    }

    fn remove(&mut self, ranks: Range<usize>) {
        let list = self.nodes[self.home].list();
        self.remove_from(&list, &list.range(ranks).map(|it| it.name()).collect::<Vec<_>>());
    }

    pub fn remove_from(&mut self, list: &Collection, positions: &[Unpacked<'_>]) {
        let home = &self.nodes[self.home];
        let seen = if self.variant == Variant::FloorPassesLiveElements {
            &Collection::default()
        } else {
            list
        };
        let writer = ShareId { node: self.next_version().node, ..home.writer };
        let floor = home.record.floor(writer).raised(seen, positions, at(self.now));
        for position in positions.iter().filter(|it| floor.is_none_or(|floor| !floor.includes(it)))
        {
            self.write(key().with_member(position).unwrap(), Content::Tombstone);
        }
        if let Some(floor) = floor {
            self.write(key().with_share(floor.writer), Content::Floor(floor.through));
        }
        self.removed.extend(positions.iter().map(|position| (position.to_vec(), self.now)));
    }

    /// What the node loses has reached another one, so that the expected result stays the same.
    pub fn restart(&mut self) {
        let (entries, other) =
            (self.nodes[self.home].entries(), &mut self.nodes[(self.home + 1) % 3]);
        other.record.merge_all(&entries);
        other.synced = other.record.clone();
        let home = &mut self.nodes[self.home];
        home.record = home.synced.clone();
        if self.variant != Variant::FloorContinuesAfterRestart {
            self.now += 1;
            home.writer.begun = at(self.now);
        }
    }

    pub fn compare(&mut self) {
        for from in [0, 1, 2, 0] {
            let entries = self.nodes[from].entries();
            self.nodes.iter_mut().for_each(|node| node.record.merge_all(&entries));
        }
    }

    pub fn reach_horizon(&mut self) {
        self.compare();
        let age = self.random.random_range(0..30);
        for node in &mut self.nodes {
            node.horizon = node.horizon.max(at(self.now.saturating_sub(age)));
            while !node.record.edit(KeyHash::of(&key()), |editor| editor.forget(node.horizon).1).0 {
            }
            node.synced = node.record.clone();
        }
    }

    fn step(&mut self) {
        if self.random.random_bool(0.15) {
            self.home = self.random.random_range(0..3);
        }
        let positions = self.nodes[self.home].positions();
        let (len, end) =
            (positions.len(), *[End::Left, End::Right].choose(&mut self.random).unwrap());
        let (rank, count) =
            (self.random.random_range(0..len.max(1)), self.random.random_range(1..4));
        match self.random.random_range(0..100) {
            0..28 => self.push(End::Right),
            28..36 => self.push(End::Left),
            36..46 => self.remove(End::Left.take(1, len)),
            46..52 => self.remove(end.take(count, len)),
            52..58 => self.remove(rank..rank + 1),
            58..61 if len > 0 => self.set(&positions[rank]),
            61..64 => {
                let list = self.nodes[self.home].list();
                self.set(&list::position_at(&list, rank, self.next_version()).unwrap());
            }
            64 => {
                self.write(key(), Content::Tombstone);
                self.cleared = self.now;
            }
            chance => self.disturb(chance, count - 1),
        }
    }

    /// Something happens that no client has asked for, if `chance` is 65 to 99.
    pub fn disturb(&mut self, chance: u32, receiver: usize) {
        match chance {
            65..84 if !self.sent.is_empty() => {
                self.nodes[receiver].receive(self.sent.choose(&mut self.random).unwrap());
            }
            84..90 => self.nodes[self.home].synced = self.nodes[self.home].record.clone(),
            90..96 => self.restart(),
            96.. => self.reach_horizon(),
            _ => {}
        }
    }

    fn run(mut self) -> Result<(), &'static str> {
        (0..80).for_each(|_| self.step());
        self.compare();
        if self.nodes.iter().any(|node| node.entries() != self.nodes[0].entries()) {
            return Err("nodes differ");
        }
        let live: BTreeSet<_> = self.nodes[0].positions().into_iter().collect();
        for (position, written) in &self.written {
            let removed = self.removed.get(position);
            if live.contains(position) && removed.max(Some(&self.cleared)) > Some(written) {
                return Err("an element came back");
            }
            // A floor that rises again covers a pushed element that was changed after it was removed.
            let may_be_covered = removed.is_some_and(|at| at > written || position.len() == 16);
            if !live.contains(position) && !may_be_covered && *written > self.cleared {
                return Err("an element was lost");
            }
        }
        let merged = [(); 2].map(|()| {
            self.sent.shuffle(&mut self.random);
            let mut record = Record::new(b"list");
            record.merge_all(&self.sent);
            record.to_state()
        });
        if merged[0] == merged[1] { Ok(()) } else { Err("the merge depends on the order") }
    }
}

#[test]
fn no_element_is_lost_or_comes_back() {
    for seed in 0..seeds() * 3 {
        assert_eq!(World::new(seed, Variant::AsBuilt).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn each_simpler_design_loses_elements() {
    use Variant::{FloorContinuesAfterRestart, FloorPassesLiveElements, PositionsNameNoNode};
    for variant in [FloorContinuesAfterRestart, FloorPassesLiveElements, PositionsNameNoNode] {
        let is_lost = |seed| World::new(seed, variant).run() == Err("an element was lost");
        assert!((0..1_000).any(is_lost), "{variant:?}");
    }
}

/// The most removals that a node holds while 1,000 elements pass, each taken from the oldest `window`.
fn most_removals(window: usize) -> u64 {
    let (mut world, mut most) = (World::new(1, Variant::AsBuilt), 0);
    (0..window).for_each(|_| world.push(End::Right));
    for _ in 0..1_000 {
        let rank = world.random.random_range(0..window);
        world.push(End::Right);
        world.remove(rank..rank + 1);
        most = most.max(world.nodes[0].record.stats().tombstones);
    }
    most
}

#[test]
fn a_queue_needs_one_floor_and_workers_that_finish_out_of_order_leave_few_tombstones() {
    assert_eq!(most_removals(1), 1);
    assert!(most_removals(10) < 100);
}
