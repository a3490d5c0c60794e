//! A random model of one list with range tombstones, on three nodes. The merge, the fence and the choice between a range tombstone and a tombstone
//! are those of the product.
//!
//! Any node may act as the primary at any time, which covers network partitions. Messages are lost, late, repeated and
//! reordered. Nodes restart and lose the end of their logs. Tombstones and range tombstones are dropped at GC watermarks. Clocks are right.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use lally::domain::Unpacked;
use lally::domain::types::list;
use lally::domain::types::list::End;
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
    TombstoneContinuesAfterRestart,
    TombstonePassesLiveElements,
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
    /// The state that is synced to the node's log, and so survives a restart.
    synced: Record,
    pub gc_watermark: Timestamp,
}

impl Node {
    fn new(id: u64) -> Self {
        let (writer, record) =
            (ShareId { node: NodeId::new(id), begun: at(1) }, Record::new(b"list"));
        Self { writer, synced: record.clone(), record, gc_watermark: Timestamp::ZERO }
    }

    /// Merges an entry in, through the fence.
    pub fn receive(&mut self, write: &KeyedEntry) {
        let fence = Version::new(self.gc_watermark, NodeId::new(u64::MAX));
        let refused = (write.effective_time() <= self.gc_watermark).then_some(fence);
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
    pub primary: usize,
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
            primary: 0,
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
            _ => self.nodes[self.primary].writer.node,
        };
        Version::new(at(self.now + 1), node)
    }

    pub fn write(&mut self, key: Key, content: Content) {
        let write = KeyedEntry::new(key, Entry { version: self.next_version(), content });
        self.now += 1;
        for (id, node) in self.nodes.iter_mut().enumerate() {
            if id == self.primary || !self.random.random_bool(self.loss) {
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
        let list = self.nodes[self.primary].list();
        self.set(&list::free_positions(&list, end, self.next_version()).next().unwrap());
    }

    fn remove(&mut self, ranks: Range<usize>) {
        let list = self.nodes[self.primary].list();
        self.remove_from(&list, &list.range(ranks).map(|it| it.name()).collect::<Vec<_>>());
    }

    pub fn remove_from(&mut self, list: &Collection, positions: &[Unpacked<'_>]) {
        let primary = &self.nodes[self.primary];
        let seen = if self.variant == Variant::TombstonePassesLiveElements {
            &Collection::default()
        } else {
            list
        };
        let writer = ShareId { node: self.next_version().node, ..primary.writer };
        let range_tombstone =
            primary.record.range_tombstone(writer).raised(seen, positions, at(self.now));
        for position in positions.iter().filter(|it| {
            range_tombstone.is_none_or(|range_tombstone| !range_tombstone.includes(it))
        }) {
            self.write(key().with_member(position).unwrap(), Content::Tombstone);
        }
        if let Some(range_tombstone) = range_tombstone {
            self.write(
                key().with_share(range_tombstone.writer),
                Content::RangeTombstone(range_tombstone.through),
            );
        }
        self.removed.extend(positions.iter().map(|position| (position.to_vec(), self.now)));
    }

    /// Restarts the primary. Its unsynced entries are first copied to a peer, so the expected result is unchanged.
    pub fn restart(&mut self) {
        let (entries, other) =
            (self.nodes[self.primary].entries(), &mut self.nodes[(self.primary + 1) % 3]);
        other.record.merge_all(&entries);
        other.synced = other.record.clone();
        let primary = &mut self.nodes[self.primary];
        primary.record = primary.synced.clone();
        if self.variant != Variant::TombstoneContinuesAfterRestart {
            self.now += 1;
            primary.writer.begun = at(self.now);
        }
    }

    pub fn compare(&mut self) {
        for from in [0, 1, 2, 0] {
            let entries = self.nodes[from].entries();
            self.nodes.iter_mut().for_each(|node| node.record.merge_all(&entries));
        }
    }

    pub fn reach_gc_watermark(&mut self) {
        self.compare();
        let age = self.random.random_range(0..30);
        for node in &mut self.nodes {
            node.gc_watermark = node.gc_watermark.max(at(self.now.saturating_sub(age)));
            while !node
                .record
                .edit(KeyHash::of(&key()), |editor| editor.forget(node.gc_watermark).is_done)
                .0
            {}
            node.synced = node.record.clone();
        }
    }

    fn step(&mut self) {
        if self.random.random_bool(0.15) {
            self.primary = self.random.random_range(0..3);
        }
        let positions = self.nodes[self.primary].positions();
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
                let list = self.nodes[self.primary].list();
                self.set(&list::position_at(&list, rank, self.next_version()).unwrap());
            }
            64 => {
                self.write(key(), Content::Tombstone);
                self.cleared = self.now;
            }
            chance => self.disturb(chance, count - 1),
        }
    }

    /// Injects a late message, a log sync, a restart or a GC watermark, if `chance` is 65 to 99.
    pub fn disturb(&mut self, chance: u32, receiver: usize) {
        match chance {
            65..84 if !self.sent.is_empty() => {
                self.nodes[receiver].receive(self.sent.choose(&mut self.random).unwrap());
            }
            84..90 => self.nodes[self.primary].synced = self.nodes[self.primary].record.clone(),
            90..96 => self.restart(),
            96.. => self.reach_gc_watermark(),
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
            // A range tombstone that rises again covers a pushed element that was changed after it was removed.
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
fn no_element_is_lost_or_resurrected() {
    for seed in 0..seeds() * 3 {
        assert_eq!(World::new(seed, Variant::AsBuilt).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn each_simpler_design_loses_elements() {
    use Variant::{
        PositionsNameNoNode, TombstoneContinuesAfterRestart, TombstonePassesLiveElements,
    };
    for variant in
        [TombstoneContinuesAfterRestart, TombstonePassesLiveElements, PositionsNameNoNode]
    {
        let is_lost = |seed| World::new(seed, variant).run() == Err("an element was lost");
        assert!((0..1_000).any(is_lost), "{variant:?}");
    }
}

/// The peak tombstone count while 1,000 elements pass through a list, each removed from the oldest `window`.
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
fn fifo_queue_needs_one_range_tombstone_and_reordering_adds_few() {
    assert_eq!(most_removals(1), 1);
    assert!(most_removals(10) < 100);
}
