//! A node that holds one key. What it does with an entry is decided by the code of the product.

use std::collections::{BTreeMap, BTreeSet};

use lally::domain::KEPT_NS;
use lally::domain::types::counter::Increment;
use lally::domain::{
    Arrival, Editor, Entry, Fingerprint, Key, KeyChange, KeyHash, KeyState, KeyedEntry, NodeId,
    Part, ShareId, Timestamp, Value, Version,
};

pub const SECOND: u64 = 1_000_000_000;

pub fn key() -> Key {
    Key::new("k").unwrap()
}

pub fn at(nanos: u64) -> Timestamp {
    Timestamp::from_nanos(nanos)
}

#[derive(Debug, Clone)]
pub enum Record {
    Write(KeyedEntry),
    Expunged(Key, Version),
    GcWatermark(Timestamp),
}

#[derive(Debug, Clone)]
pub struct Node {
    pub id: u64,
    pub record: lally::domain::Record,
    /// All entries of the record.
    pub state: KeyState,
    pub log: Vec<Record>,
    pub gc_watermark: Timestamp,
    pub clock: u64,
    /// The node adds only to counter shares that it began after this time.
    pub since: u64,
}

/// A key or part, and whether this is its own entry. The expiry entry sorts first, as a node must receive it.
pub type Register = (Key, bool);

impl Node {
    pub fn new(id: u64) -> Self {
        let (state, log) = (KeyState::default(), Vec::new());
        Self {
            id,
            record: lally::domain::Record::new(b"k"),
            state,
            log,
            gc_watermark: Timestamp::ZERO,
            clock: 0,
            since: 0,
        }
    }

    pub fn stamp(&mut self, wall: u64) -> Version {
        self.clock = (self.clock + 1).max(wall).max(self.gc_watermark.as_nanos() + 1);
        Version::new(at(self.clock), NodeId::new(self.id))
    }

    pub fn registers(&self) -> BTreeMap<Register, Entry> {
        let key = key();
        let entries = self.state.clone().into_keyed(&key);
        entries.map(|held| ((held.key, held.entry.part() == Part::Own), held.entry)).collect()
    }

    /// Stores an entry, as a client's write.
    pub fn store(&mut self, write: KeyedEntry) {
        self.clock = self.clock.max(write.entry.version.timestamp.as_nanos());
        self.edit(|editor| editor.merge(&write));
        self.log.push(Record::Write(write));
    }

    /// Merges an entry received from a peer.
    pub fn receive(&mut self, write: KeyedEntry, wall: u64) {
        let is_behind = write.effective_time() <= self.gc_watermark;
        let refused = is_behind.then(|| Version::new(self.gc_watermark, NodeId::new(u64::MAX)));
        self.enter(write, wall, refused);
    }

    fn enter(&mut self, write: KeyedEntry, wall: u64, refused: Option<Version>) {
        let whole = KeyState { parts: BTreeMap::new(), ..self.state.clone() };
        let held = if write.key.is_part() {
            self.state.parts.get(&write.key).cloned().into()
        } else {
            whole.clone()
        };
        if Arrival::of(&held, &write, refused) != Arrival::New {
            return;
        }
        let now = at(self.clock.max(wall));
        let is_freed = write.entry.is_freed();
        self.store(write.mark_lost_if_key_is_live(whole, now));
        if is_freed {
            self.change(&KeyChange::Lose { after: now });
        }
    }

    fn edit<T>(&mut self, change: impl FnOnce(&mut Editor<'_>) -> T) {
        self.record.edit(KeyHash::of(&key()), change);
        self.state = self.record.to_state();
    }

    fn change(&mut self, change: &KeyChange) {
        self.edit(|editor| editor.change(&key(), change));
    }

    /// The share and the entry with which this node adds to the counter.
    pub fn increment(&self, version: Version, by: i64) -> KeyedEntry {
        let (node, now) = (version.node, version.timestamp);
        let next = Increment::of(Some(&self.record), None, by, node, at(self.since), now).unwrap();
        let share = key().with_share(next.share.unwrap_or(ShareId { node, begun: now }));
        KeyedEntry::new(share, Entry::live(version, Value::sum(next.sum)))
    }

    fn expunge(&mut self, part: Key, version: Version) {
        self.edit(|editor| editor.change(&part, &KeyChange::Expunge(version)));
        self.log.push(Record::Expunged(part, version));
    }

    pub fn free(&mut self, wall: u64) {
        self.change(&KeyChange::End { now: at(wall) });
        self.change(&KeyChange::Free { through: at(wall.saturating_sub(KEPT_NS)) });
    }

    pub fn certify(&mut self, gc_watermark: u64) {
        self.gc_watermark = at(gc_watermark);
        self.log.push(Record::GcWatermark(self.gc_watermark));
        self.forget();
    }

    fn forget(&mut self) {
        let gc_watermark = self.gc_watermark;
        self.edit(|editor| editor.forget(gc_watermark));
    }

    /// Restarts the node by replaying its log.
    pub fn restart(&mut self) {
        (self.record, self.state) = (lally::domain::Record::new(b"k"), KeyState::default());
        let mut gc_watermark = Timestamp::ZERO;
        for record in self.log.clone() {
            match record {
                Record::Write(write) => self.edit(|editor| editor.replay(&write, gc_watermark)),
                Record::Expunged(part, version) => {
                    self.edit(|editor| editor.change(&part, &KeyChange::Expunge(version)));
                }
                Record::GcWatermark(logged) => gc_watermark = logged,
            }
        }
        self.forget();
        self.since = self.clock;
    }

    pub fn compact(&mut self) {
        let key = key();
        let entries = self.state.clone().into_keyed(&key).map(Record::Write);
        self.log = std::iter::once(Record::GcWatermark(self.gc_watermark)).chain(entries).collect();
    }

    /// Does a full resync from a peer that collected tombstones without this node. Old entries that the peer does
    /// not hold count as deleted.
    pub fn join_again(&mut self, other: &Self, wall: u64) {
        let theirs = other.registers();
        for ((part, is_own), entry) in self.registers() {
            let held = KeyedEntry::new(part.clone(), entry.clone());
            let is_gone = match theirs.get(&(part.clone(), is_own)) {
                None => held.effective_time() <= other.gc_watermark,
                Some(other_entry) => {
                    let is_old = entry.version.timestamp <= other.gc_watermark;
                    is_old && other_entry.version != entry.version
                }
            };
            if is_gone {
                self.expunge(part, entry.version);
            }
        }
        for ((part, _), entry) in theirs {
            self.enter(KeyedEntry::new(part, entry), wall, None);
        }
        self.gc_watermark = other.gc_watermark;
        self.forget();
        self.compact();
    }

    /// The numbers of the increments that a reader sees.
    pub fn counted(&self, now: Timestamp) -> Result<BTreeSet<u32>, &'static str> {
        let found = self.record.found(None, now);
        increments(found.and_then(|found| found.value.as_number()).unwrap_or_default())
    }

    pub fn is_alive(&self, now: Timestamp) -> bool {
        self.record.key_type(now).is_some()
    }

    /// The members that a reader finds, and the own entry, by version.
    pub fn living(&self, now: Timestamp) -> BTreeMap<Key, Version> {
        let members = self.state.members(now).into_iter();
        let members = members.map(|(member, _)| (self.state.parts[&member].version, member));
        let own = self.state.live(|| now).map(|own| (own.version, key()));
        members.chain(own).map(|(version, key)| (key, version)).collect()
    }

    /// The keys and parts whose values are lost.
    pub fn lost(&self) -> Vec<(Key, Version)> {
        let held = self
            .registers()
            .into_iter()
            .filter(|(_, entry)| entry.value().is_some_and(Value::is_lost));
        held.map(|((part, _), entry)| (part, entry.version)).collect()
    }

    pub fn awaits_lost_value(&self, now: Timestamp) -> bool {
        self.lost()
            .iter()
            .any(|(_, version)| self.record.incarnation().includes(version.timestamp, now))
    }

    pub fn leave_out(&mut self, entries: &[(Key, Version)]) {
        for (part, version) in entries {
            self.expunge(part.clone(), *version);
        }
    }

    /// Formats the node's GC watermark and entries, with times in seconds.
    pub fn describe(&self) -> String {
        let time = |at: Timestamp| format!("{}.{}", at.as_nanos() / SECOND, at.as_nanos() % SECOND);
        let entries = self.registers().into_iter().map(|((part, is_own), entry)| {
            let name = match (part.member(), part.share()) {
                (Some(name), _) => String::from_utf8_lossy(name).into(),
                (_, Some(share)) => format!("share({})", time(share.begun)),
                _ if is_own => "own".into(),
                _ => format!(
                    "expiry({})",
                    entry.value().and_then(Value::after).map(time).unwrap_or_default()
                ),
            };
            let state = match entry.value() {
                None => " removed",
                Some(value) if value.is_lost() => " lost",
                Some(value) if value.is_freed() => " freed",
                Some(_) => "",
            };
            let until = entry.until().map(|until| format!("..{}", time(until))).unwrap_or_default();
            format!("{name}@{}{until}{state}", time(entry.version.timestamp))
        });
        format!("h={} {}", time(self.gc_watermark), entries.collect::<Vec<_>>().join(", "))
    }

    /// The digest of each register.
    pub fn prints(&self) -> BTreeMap<Register, u64> {
        let print = |(register, entry): (Register, Entry)| {
            let print = Fingerprint::of(&register.0, &entry);
            (register, print.hash)
        };
        self.registers().into_iter().map(print).collect()
    }
}

/// Increment `n` adds `4^n`. So a sum says which increments are in it, and which count twice.
pub fn increments(sum: i64) -> Result<BTreeSet<u32>, &'static str> {
    let digit = |number: u32| (sum >> (2 * number)) & 3;
    let all: BTreeSet<_> = (0..31).filter(|number| digit(*number) > 0).collect();
    let is_twice = all.iter().any(|number| digit(*number) > 1);
    if is_twice { Err("an increment counts twice") } else { Ok(all) }
}

/// The increments contained in the shares of `state`, including dead shares.
pub fn in_shares(state: &KeyState) -> BTreeSet<u32> {
    let sums = state.parts.values().filter_map(|entry| entry.value().and_then(Value::as_sum));
    sums.flat_map(|sum| increments(sum).unwrap()).collect()
}

/// Exchanges what differs between two nodes.
pub fn compare(nodes: &mut [Node], pair: (usize, usize), wall: u64) {
    let (ours, theirs) = (nodes[pair.0].prints(), nodes[pair.1].prints());
    for (from, to, prints, others) in
        [(pair.0, pair.1, &ours, &theirs), (pair.1, pair.0, &theirs, &ours)]
    {
        let held = nodes[from].registers();
        let (now, gc_watermark) = (at(nodes[from].clock.max(wall)), nodes[from].gc_watermark);
        let is_certified = nodes[to].gc_watermark >= nodes[from].gc_watermark;
        for (register, entry) in held {
            let (ours, theirs) = (prints.get(&register), others.get(&register));
            let held = KeyedEntry::new(register.0, entry);
            let is_forgotten = is_certified && theirs.is_none();
            if is_forgotten && nodes[from].state.is_from_old_incarnation(&held, now, gc_watermark) {
                nodes[from].expunge(held.key, held.entry.version);
            } else if ours != theirs {
                nodes[to].receive(held, wall);
            }
        }
    }
}

/// Runs anti-entropy between all nodes in `among`, and returns whether they converged.
pub fn sync(nodes: &mut [Node], among: &[usize], wall: u64) -> bool {
    for _ in 0..2 {
        for a in among {
            for b in among.iter().filter(|b| *b > a) {
                compare(nodes, (*a, *b), wall);
            }
        }
    }
    among.iter().all(|node| nodes[*node].prints() == nodes[among[0]].prints())
}
