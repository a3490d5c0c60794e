//! A random model of one stream with a consumer group, on three nodes. The rules are those of the product.
//!
//! The faults are those of `range_tombstones.rs`. Single entries of a commit get lost, and arrive later in any order.

use std::collections::BTreeSet;

use lally::domain::Unpacked;
use lally::domain::types::stream::{Changes, Stream, StreamWriter, Trim};
use lally::domain::types::stream::{Group, Pending};
use lally::domain::types::stream::{NewId, StreamId};
use lally::domain::{Content, KeyType};
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};

use super::range_tombstones::{Variant, World, at, key};
use super::seeds;

const DAY: u64 = 86_400_000_000_000;

struct Model {
    world: World,
    /// Long values need several leaves, and an index.
    padding: Vec<u8>,
    /// Entries are known by their number, since two may have the same id.
    added: u64,
    delivered: Vec<u64>,
    removed: BTreeSet<u64>,
}

impl Model {
    fn new(seed: u64, variant: Variant) -> Self {
        let mut world = World::new(seed, variant);
        world.now = 20_000 * DAY;
        world.nodes.iter_mut().for_each(|node| node.writer.begun = at(world.now));
        let padding = vec![0; *[1, 400].choose(&mut world.random).unwrap()];
        let mut model =
            Self { world, padding, added: 0, delivered: Vec::new(), removed: BTreeSet::new() };
        model.change(|stream, _, changes| {
            Group::new(stream, b"g".into()).seek(None, Some(0), changes);
        });
        model.world.reach_gc_watermark();
        model
    }

    fn stream(&self) -> Stream {
        Stream::of(&self.world.nodes[self.world.primary].record, at(self.world.now)).unwrap()
    }

    fn change<T>(&mut self, change: impl FnOnce(&Stream, &StreamWriter, &mut Changes) -> T) -> T {
        self.world.now += 5_000;
        let (primary, mut changes) = (&self.world.nodes[self.world.primary], Changes::new());
        let writer = StreamWriter {
            id: primary.writer,
            now: at(self.world.now),
            gc_watermark: primary.gc_watermark,
            is_alone: false,
        };
        let result = change(&self.stream(), &writer, &mut changes);
        for (name, value) in changes {
            self.world.write(
                key().with_member(name).unwrap(),
                value.map_or(Content::Tombstone, Content::Live),
            );
        }
        result
    }

    fn add(&mut self, id: NewId) {
        let (number, padding) = (self.added.to_le_bytes(), self.padding.clone());
        self.change(|stream, writer, changes| {
            stream.add(id, &[&number, &padding], writer, changes)
        })
        .unwrap();
        self.added += 1;
    }

    /// Delivers up to `count` entries to a random consumer, and returns how many were delivered.
    fn deliver(&mut self, count: usize) -> usize {
        let consumer = [self.world.random.random_range(0..3)];
        let numbers: Vec<_> = self.change(|stream, writer, changes| {
            let group = stream.group(b"g").unwrap();
            let entries = group.deliver(count, writer, changes);
            for entry in &entries {
                group.set_pending(
                    Pending { id: entry.id, consumer: &consumer, time: 0, deliveries: 1 },
                    changes,
                );
            }
            entries.iter().map(|entry| number(entry.fields())).collect()
        });
        self.delivered.extend(&numbers);
        numbers.len()
    }

    fn numbers(&self) -> BTreeSet<u64> {
        self.stream().after(StreamId::ZERO, StreamId::MAX).map(|it| number(it.fields())).collect()
    }

    fn remove(&mut self, names: &[Unpacked<'_>]) {
        let (before, primary) = (self.numbers(), &self.world.nodes[self.world.primary]);
        self.world.remove_from(&primary.record.collection(KeyType::Stream, at(0)).unwrap(), names);
        let gone = &before - &self.numbers();
        assert_eq!(gone.len(), names.len());
        self.removed.extend(gone);
    }

    fn step(&mut self) {
        // An id is up to a microsecond ahead of the clock. A restart takes longer.
        self.world.now += 5_000;
        let (stream, random) = (self.stream(), &mut self.world.random);
        let ids: Vec<_> = stream.after(StreamId::ZERO, StreamId::MAX).map(|it| it.id).collect();
        let (id, count) =
            (ids.choose(random).copied().unwrap_or_default(), random.random_range(1..4));
        match random.random_range(0..100) {
            0..30 => self.add(NewId::Generated),
            30..48 => _ = self.deliver(count),
            48..52 => {
                self.change(|it, _, changes| it.group(b"g").unwrap().acknowledge(id, changes));
            }
            52..55 => self.remove(&stream.trimmed(Trim::MaxLen(3 * count), None)),
            55..58 => self.remove(&stream.delete(vec![id], &mut Changes::new())),
            58..61 => self.world.now += DAY / 3 * count as u64,
            61..65 => self.world.primary = count - 1,
            chance => self.world.disturb(chance, count - 1),
        }
    }

    fn run(mut self) -> Result<(), &'static str> {
        (0..120).for_each(|_| self.step());
        self.world.compare();
        if (0..200).all(|_| self.deliver(2) > 0) {
            return Err("deliveries never end");
        }
        let (stream, live) = (self.stream(), self.numbers());
        if live != &(0..self.added).collect::<BTreeSet<_>>() - &self.removed {
            return Err("an entry was lost or came back");
        }
        if !live.iter().all(|number| self.delivered.contains(number)) {
            return Err("an entry was never delivered");
        }
        let group = stream.group(b"g").unwrap();
        let pending = |consumer| group.pending_in(StreamId::ZERO..=StreamId::MAX, consumer);
        let of_one: Vec<_> = pending(None).filter(|it| it.consumer == [1]).collect();
        assert_eq!(pending(Some(&[1])).collect::<Vec<_>>(), of_one);
        assert_eq!(group.count_pending(Some(&[1])), of_one.len());
        Ok(())
    }
}

fn number<'a>(mut fields: impl Iterator<Item = &'a [u8]>) -> u64 {
    u64::from_le_bytes(fields.next().unwrap().try_into().unwrap())
}

#[test]
fn every_entry_is_delivered_and_none_is_lost_or_resurrected() {
    for seed in 0..seeds().div_ceil(2) {
        assert_eq!(Model::new(seed, Variant::AsBuilt).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn model_detects_skipped_entries_if_run_continues_after_restart() {
    let run = |seed| Model::new(seed, Variant::TombstoneContinuesAfterRestart).run();
    assert!((0..1_000).any(|seed| run(seed) == Err("an entry was never delivered")));
}

#[test]
fn entries_from_other_side_are_delivered_once_in_any_arrival_order() {
    for seed in 0..20 {
        let mut model = Model::new(seed, Variant::AsBuilt);
        model.world.loss = 1.0;
        for (ms, primary) in (1..=10).flat_map(|ms| [(ms, 1), (ms, 0)]) {
            model.world.primary = primary;
            model.add(if seed % 2 == 0 { NewId::Generated } else { NewId::Within(ms) });
        }
        assert_eq!(model.deliver(100), 10);
        let mut late = model.world.nodes[1].entries();
        late.shuffle(&mut model.world.random);
        for write in &late {
            model.world.nodes[0].receive(write);
            model.deliver(1);
        }
        model.deliver(100);
        model.delivered.sort_unstable();
        assert_eq!(model.delivered, (0..20).collect::<Vec<_>>());
        assert_eq!(model.stream().group(b"g").unwrap().lag(), Some(0));
    }
}

#[test]
fn capped_stream_stays_bounded_across_restarts() {
    let mut model = Model::new(1, Variant::AsBuilt);
    for _ in 0..30 {
        for _ in 0..10 {
            model.add(NewId::Generated);
            model.change(|it, writer, changes| {
                it.group(b"g").unwrap().deliver(1, writer, changes).len()
            });
            model.remove(&model.stream().trimmed(Trim::MaxLen(1), None));
        }
        assert!(model.world.nodes[0].entries().len() <= 9);
        model.world.now += 2 * DAY;
        model.world.reach_gc_watermark();
        model.world.restart();
    }
    let stream = model.stream();
    assert_eq!(
        (stream.totals().added, stream.group(b"g").unwrap().entries_read()),
        (300, Some(300))
    );
}
