//! One random run: what three nodes do with one key, and what must hold in the end.

use std::collections::{BTreeMap, BTreeSet};

use lally::domain::{Entry, Key, KeyState, KeyedEntry, Timestamp, Value, Version};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::node::{Node, Record, SECOND, at, compare, in_shares, increments, key, sync};

/// An operation or fault in a random run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op {
    Put,
    PutExpiring,
    Remove,
    AddMember,
    RemoveMember,
    Increment,
    Expire,
    Persist,
    Free,
    Compare,
    Restart,
    Compact,
    GcWatermark,
    /// The nodes exchange everything, and expire something then.
    Quiet,
    /// A node is cut off, or connected again.
    Cut,
    /// A node loses the end of its log.
    Crash,
    /// A marker that does nothing itself. If present, tombstones are collected without waiting for an isolated node.
    Away,
}

pub type Failed = &'static str;

fn ensure(holds: bool, what: Failed) -> Result<(), Failed> {
    if holds { Ok(()) } else { Err(what) }
}

const NODES: usize = 3;
const ALL: [usize; NODES] = [0, 1, 2];

/// The highest increment number that fits in the sum.
const MAX_INCREMENTS: u32 = 30;

pub struct World {
    random: StdRng,
    ops: Vec<Op>,
    /// If set, each write reaches all nodes before the next operation, and every result must match this Redis model.
    redis: Option<Redis>,
    nodes: Vec<Node>,
    skew: [i64; NODES],
    wall: u64,
    /// Entries in flight, each with its destination node.
    messages: Vec<(usize, KeyedEntry)>,
    increments: u32,
    lost: BTreeSet<u32>,
    alone: Option<usize>,
    has_rejoined: bool,
    /// All writes to the key itself (values, tombstones and expiries), as opposed to its parts.
    statements: Vec<KeyedEntry>,
    removed_members: BTreeMap<(Key, Version), (Timestamp, usize)>,
    removed_increments: BTreeMap<u32, (Timestamp, usize)>,
    /// For each expiry entry: what was live and what was dead on the node that wrote it.
    expiries: BTreeMap<Version, Extended>,
    last_added: BTreeMap<Key, Version>,
    last_removed: BTreeMap<Key, Version>,
}

/// What a node held when it extended the key.
#[derive(Default)]
struct Extended {
    living: BTreeMap<Key, Version>,
    /// The increments in each share that counted, with the time when it was begun.
    shares: Vec<(Timestamp, Version, BTreeSet<u32>)>,
    dead_nodes: BTreeSet<(Key, Version)>,
    dead_increments: BTreeSet<u32>,
}

/// What Redis would hold. A key may have a value, members and a count here.
#[derive(Default)]
struct Redis {
    cells: BTreeMap<Key, Version>,
    increments: BTreeSet<u32>,
    until: Option<Timestamp>,
}

impl World {
    pub fn new(seed: u64, ops: &[Op], is_like_redis: bool) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let skew =
            if is_like_redis { [0; NODES] } else { ALL.map(|_| random.random_range(-3..=3)) };
        Self {
            random,
            ops: ops.to_vec(),
            redis: is_like_redis.then(Redis::default),
            nodes: (1..).take(NODES).map(Node::new).collect(),
            skew,
            wall: 1_000,
            messages: Vec::new(),
            increments: 0,
            lost: BTreeSet::new(),
            alone: None,
            has_rejoined: false,
            statements: Vec::new(),
            removed_members: BTreeMap::new(),
            removed_increments: BTreeMap::new(),
            expiries: BTreeMap::new(),
            last_added: BTreeMap::new(),
            last_removed: BTreeMap::new(),
        }
    }

    /// Draws the number of steps in the run.
    pub fn draw_steps(&mut self) -> u32 {
        self.random.random_range(5..=45)
    }

    /// Runs the model. If `tells` is true, prints the nodes' state after each step.
    pub fn run(mut self, tells: bool) -> Result<(), Failed> {
        for _ in 0..self.draw_steps() {
            let is_pause = self.random.random_range(0..100) >= 93;
            self.wall += if is_pause { 15 } else { self.random.random_range(0..=3) };
            let op = *self.ops.choose(&mut self.random).unwrap();
            self.execute(op)?;
            if self.redis.is_some() {
                self.deliver_all();
                self.compare_with_redis()?;
                continue;
            }
            for _ in 0..self.random.random_range(0..=4) {
                self.deliver_some();
            }
            for node in &self.nodes {
                node.counted(at(node.clock))?;
            }
            if tells {
                let nodes = self.nodes.iter().map(Node::describe).collect::<Vec<_>>().join(" | ");
                eprintln!("{} {op:?}, alone {:?}: {nodes}", self.wall, self.alone);
            }
        }
        if self.redis.is_some() { Ok(()) } else { self.finish() }
    }

    fn clock(&self, node: usize) -> u64 {
        self.wall.checked_add_signed(self.skew[node]).unwrap() * SECOND
    }

    fn send(&mut self, write: &KeyedEntry) {
        for node in ALL {
            let copies = if self.redis.is_some() {
                1
            } else {
                [0, 1, 1, 1, 1, 2][self.random.random_range(0..6)]
            };
            self.messages.extend((0..copies).map(|_| (node, write.clone())));
        }
    }

    fn write(&mut self, node: usize, key: Key, entry: Entry) -> KeyedEntry {
        let write = KeyedEntry::new(key, entry);
        self.nodes[node].store(write.clone());
        self.send(&write);
        if !write.key.is_part() {
            self.statements.push(write.clone());
        }
        write
    }

    fn deliver_all(&mut self) {
        self.messages.shuffle(&mut self.random);
        for (to, write) in std::mem::take(&mut self.messages) {
            let clock = self.clock(to);
            self.nodes[to].receive(write, clock);
        }
    }

    /// One message arrives. It may come again, and none passes to a node that is cut off.
    fn deliver_some(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let place = self.random.random_range(0..self.messages.len());
        let (to, write) = self.messages[place].clone();
        let from =
            ALL.into_iter().find(|node| self.nodes[*node].id == write.entry.version.node.as_u64());
        if self.are_apart(to, from.unwrap()) {
            if self.random.random_bool(0.5) {
                self.messages.remove(place);
            }
            return;
        }
        if self.random.random_bool(0.8) {
            self.messages.remove(place);
        }
        let clock = self.clock(to);
        self.nodes[to].receive(write, clock);
    }

    fn are_apart(&self, a: usize, b: usize) -> bool {
        self.alone.is_some_and(|alone| (a == alone) != (b == alone))
    }

    fn execute(&mut self, op: Op) -> Result<(), Failed> {
        let node = self.random.random_range(0..NODES);
        let clock = self.clock(node);
        match op {
            Op::Away => {}
            Op::Free => self.nodes[node].free(clock),
            Op::Restart => self.nodes[node].restart(),
            Op::Compact => self.nodes[node].compact(),
            Op::Compare => {
                let other = (node + self.random.random_range(1..NODES)) % NODES;
                if !self.are_apart(node, other) {
                    compare(&mut self.nodes, (node, other), clock);
                }
            }
            Op::Crash => self.crash(node),
            Op::Cut => {
                if self.alone.is_some() {
                    self.connect();
                } else {
                    self.alone = Some(node);
                }
                self.wall += [0, 5, 20][self.random.random_range(0..3)];
            }
            Op::Quiet => return self.expire_quietly(),
            Op::GcWatermark => return self.reach_gc_watermark(),
            _ => self.write_as_client(node, op),
        }
        Ok(())
    }

    fn write_as_client(&mut self, node: usize, op: Op) {
        let clock = self.clock(node);
        let mut version = self.nodes[node].stamp(clock);
        let now = version.timestamp;
        let living = self.nodes[node].living(now);
        let counted = self.nodes[node].counted(now).unwrap();
        let is_alive = self.nodes[node].is_alive(now);
        if matches!(op, Op::AddMember | Op::Increment)
            && !is_alive
            && let Some(expiry) = self.nodes[node].record.incarnation().next(now)
        {
            self.expiries.insert(version, Extended::default());
            self.write(node, key(), Entry::live(version, expiry));
            self.note(|redis| redis.until = None);
            version = self.nodes[node].stamp(0);
        }
        match op {
            Op::Put | Op::PutExpiring | Op::Remove => {
                let by = (version.timestamp, node);
                let members = living.into_iter().filter(|(cell, _)| cell.is_part());
                self.removed_members.extend(members.map(|removed| (removed, by)));
                self.removed_increments.extend(counted.into_iter().map(|number| (number, by)));
                // A number, so that increments add to it.
                let until = (op == Op::PutExpiring)
                    .then(|| at(now.as_nanos() + self.random.random_range(1..=12) * SECOND));
                let value = Value::new("0");
                let value = until.map_or(value.clone(), |until| value.expiring(until));
                let entry = match op {
                    Op::Remove => Entry::tombstone(version),
                    _ => Entry::live(version, value),
                };
                self.write(node, key(), entry);
                self.note(|redis| {
                    let cells = (op != Op::Remove).then(|| (key(), version));
                    *redis =
                        Redis { cells: cells.into_iter().collect(), until, ..Redis::default() };
                });
            }
            Op::AddMember | Op::RemoveMember => {
                let name = ["a", "b"][self.random.random_range(0..2)];
                let member = key().with_member(name).unwrap();
                if op == Op::AddMember {
                    self.last_added.insert(
                        member.clone(),
                        version.max(self.last_added.get(&member).copied().unwrap_or(version)),
                    );
                    self.write(node, member.clone(), Entry::live(version, Value::nothing()));
                    self.note(|redis| {
                        redis.cells.insert(member.clone(), version);
                    });
                    return;
                }
                if let Some(removed) = living.get(&member) {
                    let by = (version.timestamp, node);
                    self.removed_members.insert((member.clone(), *removed), by);
                }
                self.last_removed.insert(
                    member.clone(),
                    version.max(self.last_removed.get(&member).copied().unwrap_or(version)),
                );
                self.write(node, member.clone(), Entry::tombstone(version));
                self.note(|redis| {
                    redis.cells.remove(&member);
                });
            }
            Op::Increment if self.increments <= MAX_INCREMENTS => {
                let by = 1_i64 << (2 * self.increments);
                let KeyedEntry { key: share, entry } = self.nodes[node].increment(version, by);
                self.write(node, share, entry);
                let number = self.increments;
                self.note(|redis| {
                    redis.increments.insert(number);
                });
                self.increments += 1;
            }
            Op::Expire | Op::Persist if is_alive => {
                self.extend(node, op, (version, &living, &counted));
            }
            _ => {}
        }
    }

    /// Changes the key's expiry, and records what is live on this node and must therefore survive.
    fn extend(
        &mut self,
        node: usize,
        op: Op,
        (version, living, counted): (Version, &BTreeMap<Key, Version>, &BTreeSet<u32>),
    ) {
        let (now, state) = (version.timestamp, &self.nodes[node].state);
        if op == Op::Persist && state.until().is_none() {
            return;
        }
        let until = (op == Op::Expire)
            .then(|| at(now.as_nanos() + self.random.random_range(1..=25) * SECOND));
        let parts = state.parts.iter().filter(|(part, _)| part.share().is_none());
        let members = parts.filter(|(_, entry)| entry.value().is_some());
        let members = members.map(|(member, entry)| (member.clone(), entry.version));
        let expiry = self.nodes[node].record.expiry(until, now, self.nodes[node].gc_watermark);
        let extended = Extended {
            // A lost value is not read, but may come back.
            dead_nodes: members
                .filter(|(_, it)| !state.incarnation().includes(it.timestamp, now))
                .collect(),
            dead_increments: in_shares(state).difference(counted).copied().collect(),
            shares: shares(state).filter(|(.., numbers)| numbers.is_subset(counted)).collect(),
            living: living.clone(),
        };
        self.expiries.insert(version, extended);
        self.write(node, key(), Entry::live(version, expiry));
        self.note(|redis| redis.until = until);
    }

    /// Applies `change` to the Redis model, after dropping the key there if it has expired.
    fn note(&mut self, change: impl FnOnce(&mut Redis)) {
        let now = self.latest_time();
        if let Some(redis) = &mut self.redis {
            if redis.until.is_some_and(|until| until <= now) {
                *redis = Redis::default();
            }
            change(redis);
            if redis.cells.is_empty() && redis.increments.is_empty() {
                redis.until = None;
            }
        }
    }

    /// The last timestamp can be some nanoseconds ahead of the wall clock.
    fn latest_time(&self) -> Timestamp {
        at(self.nodes.iter().map(|node| node.clock).fold(self.wall * SECOND, u64::max))
    }

    fn compare_with_redis(&mut self) -> Result<(), Failed> {
        let now = self.latest_time();
        let Some(redis) = &mut self.redis else { return Ok(()) };
        if redis.until.is_some_and(|until| until <= now) {
            *redis = Redis::default();
        }
        for node in &self.nodes {
            ensure(node.living(now) == redis.cells, "a key holds something else than in Redis")?;
            ensure(node.counted(now)? == redis.increments, "a count is not that of Redis")?;
            let until = node.state.until().filter(|until| node.is_alive(now) && *until > now);
            ensure(until == redis.until, "a key expires at another time than in Redis")?;
        }
        Ok(())
    }

    /// Crashes a node so that it loses its last increments. Those in flight may or may not arrive.
    fn crash(&mut self, node: usize) {
        let me = self.nodes[node].id;
        let shares = self.nodes[node].state.parts.clone().into_iter();
        let mine =
            shares.filter(|(part, _)| part.share().is_some_and(|share| share.node.as_u64() == me));
        for (part, held) in mine {
            let gc_watermark = self.nodes[node].gc_watermark;
            // What is behind a GC watermark is on disk.
            if held.version.timestamp <= gc_watermark {
                continue;
            }
            let of_part = |record: &Record| match record {
                Record::Write(write) if write.key == part => Some(write.entry.version),
                _ => None,
            };
            let older: Vec<_> = self.nodes[node].log.iter().filter_map(of_part).collect();
            let older = &older[..older.len().saturating_sub(1)];
            let last = &older[older.len().saturating_sub(3)..];
            let kept =
                last.choose(&mut self.random).copied().filter(|_| self.random.random_bool(0.7));
            if kept.is_none() && part.share().unwrap().begun <= gc_watermark {
                continue;
            }
            self.nodes[node].log.retain(|record| of_part(record).is_none_or(|at| Some(at) <= kept));
            let random = &mut self.random;
            self.messages.retain(|(_, write)| write.key != part || random.random_bool(0.5));
        }
        self.nodes[node].restart();
        let held: BTreeSet<u32> =
            self.nodes.iter().flat_map(|node| in_shares(&node.state)).collect();
        self.lost.extend((0..self.increments).filter(|number| !held.contains(number)));
    }

    /// Ends the isolation of a node. If the others have forgotten removals meanwhile, it joins again.
    fn connect(&mut self) {
        let Some(alone) = self.alone.take() else { return };
        let gc_watermark = self.nodes.iter().map(|node| node.gc_watermark).max().unwrap();
        if gc_watermark <= self.nodes[alone].gc_watermark {
            return;
        }
        self.has_rejoined = true;
        // The node does a full resync, so its own deletes from before the GC watermark no longer count.
        let counts = |(time, by): &(Timestamp, usize)| *by != alone || *time > gc_watermark;
        self.removed_members.retain(|_, removed| counts(removed));
        self.removed_increments.retain(|_, removed| counts(removed));
        let other = self.nodes[(alone + 1) % NODES].clone();
        let clock = self.clock(alone);
        self.nodes[alone].join_again(&other, clock);
    }

    /// Checks that converged nodes stay equal without any message when something expires and is freed.
    fn expire_quietly(&mut self) -> Result<(), Failed> {
        if self.alone.is_none() && sync(&mut self.nodes, &ALL, self.wall * SECOND) {
            let clock = (self.wall + self.random.random_range(0..=12)) * SECOND;
            self.nodes.iter_mut().for_each(|node| node.free(clock));
            let first = self.nodes[0].prints();
            ensure(
                self.nodes.iter().all(|node| node.prints() == first),
                "an expiry makes nodes differ",
            )?;
        }
        Ok(())
    }

    fn reach_gc_watermark(&mut self) -> Result<(), Failed> {
        let gc_watermark = (self.wall - 6) * SECOND;
        let here: Vec<_> = ALL.into_iter().filter(|node| Some(*node) != self.alone).collect();
        let is_complete = here.len() == NODES || self.ops.contains(&Op::Away);
        if !is_complete
            || at(gc_watermark) <= self.nodes[here[0]].gc_watermark
            || !sync(&mut self.nodes, &here, self.wall * SECOND)
        {
            return Ok(());
        }
        for node in &here {
            self.nodes[*node].certify(gc_watermark);
        }
        let first = self.nodes[here[0]].prints();
        ensure(
            here.iter().all(|node| self.nodes[*node].prints() == first),
            "a GC watermark makes nodes differ",
        )
    }

    fn finish(mut self) -> Result<(), Failed> {
        self.connect();
        self.deliver_all();
        let wall = self.wall * SECOND;
        ensure(sync(&mut self.nodes, &ALL, wall), "nodes stay different")?;
        let clocks = self.nodes.iter().map(|node| node.clock + 1);
        let pause = [0, 0, 200][self.random.random_range(0..3)] * SECOND;
        let now = clocks.max().unwrap().max((self.wall + 4) * SECOND) + pause;
        self.check(at(now))?;
        self.nodes.iter_mut().for_each(|node| node.free(now));
        ensure(sync(&mut self.nodes, &ALL, now), "nodes stay different after an expiry")?;
        let seen = |node: &Node, at| (node.living(at), node.counted(at));
        let before = seen(&self.nodes[0], at(now));
        self.nodes.iter_mut().for_each(|node| node.certify(now - 1));
        ensure(seen(&self.nodes[0], at(now)) == before, "a GC watermark changes what is read")?;
        let lost = self.nodes[0].lost();
        self.nodes[0].restart();
        // The log may still have them.
        self.nodes[0].leave_out(&lost);
        ensure(seen(&self.nodes[0], at(now)) == before, "a restart changes what is read")?;
        let end = now + 300 * SECOND;
        self.nodes[1].certify(end);
        // A lost value waits for a node that has it, for as long as it would live.
        let is_live = self.nodes[1].is_alive(at(end)) || self.nodes[1].awaits_lost_value(at(end));
        let left = &self.nodes[1].state;
        let is_clean = !left.entries().any(Entry::is_tombstone) && (is_live || left.is_empty());
        ensure(is_clean, "something is left for ever")
    }

    fn check(&self, now: Timestamp) -> Result<(), Failed> {
        let node = &self.nodes[0];
        let (living, counted) = (node.living(now), node.counted(now)?);
        for ((member, version), (at, _)) in &self.removed_members {
            // If it was added anew, and that expired on one side, the other side may have the older one.
            let is_back = living.get(member) == Some(version);
            let was_added = !self.expiries.is_empty() && self.last_added[member].timestamp > *at;
            ensure(!is_back || was_added, "what was removed is back")?;
        }
        let is_back = |number: &u32| counted.contains(number);
        ensure(!self.removed_increments.keys().any(is_back), "a removed increment is back")?;
        let mut statements: Vec<_> = self.statements.iter().collect();
        statements.sort_by_key(|write| {
            let version = write.entry.version;
            // A value covers an expiry with the same timestamp.
            (version.timestamp, !self.expiries.contains_key(&version), version)
        });
        let Some(last) = statements.last() else {
            let expected = (0..self.increments).filter(|number| !self.lost.contains(number));
            let is_complete = expected.collect::<BTreeSet<_>>().is_subset(&counted);
            return ensure(is_complete || self.has_rejoined, "an increment is lost");
        };
        let until = last.entry.until();
        let has_ended = until.is_some_and(|until| until <= now);
        if self.has_rejoined && last.entry.version.timestamp <= node.gc_watermark {
            return Ok(());
        }
        if has_ended {
            let is_new = |version: &Version| Some(version.timestamp) >= until;
            ensure(living.values().all(is_new), "what has expired is read")?;
        }
        let Some(extended) = self.expiries.get(&last.entry.version) else {
            let has_value = last.entry.value().is_some() && !has_ended;
            return ensure(living.contains_key(&key()) == has_value, "the value is wrong");
        };
        self.check_extended(extended, (&living, &counted), has_ended)
    }

    /// Checks that data that was live on the node that extended the key survives, and that expired data does not.
    fn check_extended(
        &self,
        extended: &Extended,
        (living, counted): (&BTreeMap<Key, Version>, &BTreeSet<u32>),
        has_ended: bool,
    ) -> Result<(), Failed> {
        let is_dead = |(member, version): &(Key, Version)| living.get(member) != Some(version);
        ensure(extended.dead_nodes.iter().all(is_dead), "an earlier incarnation is back")?;
        let is_back = !extended.dead_increments.is_disjoint(counted);
        ensure(!is_back, "increments of an earlier incarnation are back")?;
        if has_ended || self.has_rejoined {
            return Ok(());
        }
        let own = self
            .statements
            .iter()
            .filter(|write| !self.expiries.contains_key(&write.entry.version));
        let own = own.map(|write| write.entry.version).max();
        let held: &KeyState = &self.nodes[0].state;
        for (cell, version) in &extended.living {
            let was_replaced =
                own.is_some_and(|own| own != *version && own.timestamp >= version.timestamp);
            let was_removed = self.last_removed.get(cell).is_some_and(|removed| removed > version);
            let entry = if cell.is_part() { held.parts.get(cell) } else { held.own.as_ref() };
            let is_newer = entry.is_some_and(|entry| entry.version > *version);
            let survives = living.get(cell) == Some(version) || is_newer;
            ensure(survives || was_replaced || was_removed, "an extended key has lost something")?;
        }
        for (begun, written, numbers) in &extended.shares {
            let was_replaced = own.is_some_and(|own| own.timestamp >= *begun);
            let is_missing = numbers.difference(counted).any(|number| !self.lost.contains(number));
            // See `write_freed_on_one_side_is_lost_despite_extension_on_other`.
            let is_newer = |(part, version): &(Key, Version)| {
                part.share().is_some_and(|it| it.begun == *begun) && version > written
            };
            let was_replaced = was_replaced || self.nodes[0].lost().iter().any(is_newer);
            ensure(!is_missing || was_replaced, "an extended key has lost increments")?;
        }
        Ok(())
    }
}

/// The increments in each share of a state, with the time when it was begun.
fn shares(state: &KeyState) -> impl Iterator<Item = (Timestamp, Version, BTreeSet<u32>)> {
    state.parts.iter().filter_map(|(part, entry)| {
        Some((part.share()?.begun, entry.version, increments(entry.value()?.as_sum()?).unwrap()))
    })
}
