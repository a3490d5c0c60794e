//! A model of two to five nodes that choose their primary with the real [`PrimaryRole`].
//!
//! Links are cut in one or both directions. Nodes pause, crash and hand the role over. Comparisons and saves of the term can
//! be slow, and clocks are up to 500 ms apart. The primary keeps taking two numbers: one from a register, one from a counter
//! with shares. With majority quorums, no acknowledged number may repeat or be missing. With any quorum, all nodes must
//! hear one working primary after the faults.
//!
//! Pairs of faults on three nodes are enumerated. Their timing and longer sequences are random. The model has no
//! changes of membership, power cuts, reads, forwarded calls, or full disks and queues. Times are milliseconds.
//!
//! `LALLY_TEST_MODEL=40000 cargo test --release --test it -- model::primary_role` runs more seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lally::domain::{
    Answered, Health, NodeId, Position, Primary, PrimaryRole, Reason, Received, RoleAction,
    RoleMessage, Situation, Timestamp,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const FAILOVER_TIMEOUT: u64 = 1000;
const MAX_DRIFT: u64 = 500;
const COMPARE_TIMEOUT: u64 = 3000;
const CALL_INTERVAL: u64 = 70;
const REPAIR_INTERVAL: u64 = 1500;
/// How long a cluster may need to recover after the last fault.
const RECOVERY: u64 = 8000;

const REPEATED: Violation = "a number was handed out twice";
const MISSING: Violation = "an acknowledged write is missing";
const SHARED_TERM: Violation = "two nodes ran commands in one term";
const TWO_PRIMARIES: Violation = "there are two primaries";
const NO_PRIMARY: Violation = "not all nodes hear one working primary";
const LONE_WINNER: Violation = "the node that was cut off took the role";

type Violation = &'static str;
type Outcome<T = ()> = Result<T, Violation>;
type Scenario = fn(&mut World) -> Outcome;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Quorum {
    One,
    Majority,
}

/// A rule that the caller of [`PrimaryRole`] breaks on purpose, to show that the model notices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sabotage {
    SkipCatchUp,
    IgnoreDrift,
    DropRelayed,
    HideSizes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cut {
    Silent,
    /// Both ends see their connection close.
    Refused,
    Outgoing,
    Incoming,
}

const CUTS: [Cut; 4] = [Cut::Silent, Cut::Refused, Cut::Outgoing, Cut::Incoming];

#[derive(Debug, Clone)]
enum Fault {
    Link(usize, usize, Cut),
    /// Cuts these nodes off from the others, and repairs all other links.
    Split(Vec<usize>, Cut),
    Heal,
    /// A node and a duration.
    Pause(usize, u64),
    /// A node and its downtime.
    Crash(usize, u64),
    /// A node and its successor.
    HandOver(usize, usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Register,
    /// The share of the counter that a node has in a term.
    Share(usize, u64),
}

/// The greater entry wins a merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    stamp: Timestamp,
    writer: usize,
    value: u64,
}

type Data = BTreeMap<Key, Entry>;

/// The values of the register and the counter.
type Numbers = [u64; 2];

/// Why a node fetches the data of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pull {
    /// It has won this term.
    CatchUp(u64),
    /// It wants to be in sync with this primary, after this gap.
    Sync(Primary, Position),
}

#[derive(Debug, Clone)]
enum Message {
    Role(RoleMessage),
    Commit(Position, Data),
    /// The last commit of the sender. It follows each heartbeat.
    Sent(Position),
    /// The sender is in sync in this term, up to this commit.
    Ack(u64, Position),
    /// A request for all data, with its id.
    Pull(u64),
    Pulled(u64, Data),
    Repair(Data),
}

#[derive(Debug, Clone)]
enum Event {
    Receive { from: usize, relay: Option<usize>, message: Message },
    Forward { from: usize, to: usize, message: Message },
    Reply(usize, Message),
    Closed(usize),
    PullFailed(u64),
    Saved(u64),
    Tick,
    Call,
    Repair,
    Restart,
}

/// A call whose quorum is pending.
struct Waiting {
    commit: u64,
    numbers: Numbers,
    holders: BTreeSet<usize>,
}

/// What a crash leaves.
#[derive(Default)]
struct Node {
    skew: u64,
    incarnation: u64,
    saved_term: u64,
    data: Data,
    last_stamp: Timestamp,
    process: Process,
}

/// What a crash destroys.
#[derive(Default)]
struct Process {
    /// `None` while the node is down.
    role: Option<PrimaryRole>,
    paused_until: u64,
    next_tick: Option<u64>,
    is_saving: bool,
    commits: u64,
    received: BTreeMap<usize, Received>,
    pulls: BTreeMap<u64, (usize, Pull)>,
    /// The primary that it has compared with, and the last gap before that began.
    fetched: Option<(Primary, Position)>,
    waiting: Vec<Waiting>,
}

impl Process {
    fn primary(&self) -> Option<Primary> {
        self.role.as_ref()?.primary()
    }

    fn counts_for(&self) -> Option<Primary> {
        self.role.as_ref()?.counts_for()
    }

    fn is_ready(&self) -> bool {
        self.role.as_ref().is_some_and(PrimaryRole::is_ready)
    }

    fn relay_to(&self, to: usize) -> Option<usize> {
        self.role.as_ref()?.routes().find(|route| route.0 == id(to)).map(|route| index(route.1))
    }

    fn in_sync_with(&self) -> Option<Primary> {
        let (primary, gap) = self.fetched?;
        (self.received.get(&index(primary.node))?.gap() == gap).then_some(primary)
    }
}

struct World {
    random: StdRng,
    majority: Option<usize>,
    sabotage: Option<Sabotage>,
    nodes: Vec<Node>,
    now: u64,
    /// By time and serial number. Each event is for one incarnation of one node.
    events: BTreeMap<(u64, u64), (usize, u64, Event)>,
    serial: u64,
    cuts: BTreeSet<(usize, usize)>,
    /// When the last message on each link arrives. Links keep the order.
    arrivals: BTreeMap<(usize, usize), u64>,
    /// The probability that a comparison or a save is slow.
    slowness: f64,
    allows_two_primaries: bool,
    acknowledged: [BTreeSet<u64>; 2],
    acknowledged_at: u64,
    /// Who ran commands in each term.
    writers: BTreeMap<u64, usize>,
    violation: Option<Violation>,
    story: Vec<String>,
}

impl World {
    fn new(seed: u64, size: usize, quorum: Quorum, sabotage: Option<Sabotage>) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let mut skew =
            || [0, MAX_DRIFT, random.random_range(0..MAX_DRIFT)][random.random_range(0..3)];
        let nodes = (0..size).map(|_| Node { skew: skew(), ..Node::default() }).collect();
        let mut world = Self {
            random,
            majority: (quorum == Quorum::Majority).then_some(size / 2 + 1),
            sabotage,
            nodes,
            now: 0,
            events: BTreeMap::new(),
            serial: 0,
            cuts: BTreeSet::new(),
            arrivals: BTreeMap::new(),
            slowness: 0.0,
            allows_two_primaries: true,
            acknowledged: Default::default(),
            acknowledged_at: 0,
            writers: BTreeMap::new(),
            violation: None,
            story: Vec::new(),
        };
        (0..size).for_each(|me| world.start(me));
        world
    }

    /// Runs the scenario on a working cluster, and then ends all faults. An error tells the story.
    fn play(
        mut self,
        scenario: impl FnOnce(&mut Self) -> Outcome,
    ) -> Result<(), (Violation, String)> {
        let outcome =
            self.recover().and_then(|_| scenario(&mut self)).and_then(|()| self.recover());
        outcome.map(drop).map_err(|violation| (violation, self.story.join("\n")))
    }

    fn run(&mut self, duration: u64) -> Outcome {
        let end = self.now + duration;
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 < end) {
            let ((at, _), (me, incarnation, event)) = next.remove_entry();
            self.now = at;
            let node = &self.nodes[me];
            if node.incarnation != incarnation {
                continue;
            }
            if node.process.paused_until > at {
                self.schedule(me, node.process.paused_until - at, event);
            } else if node.process.role.is_some() || matches!(event, Event::Restart) {
                self.handle(me, event);
            }
            if !self.allows_two_primaries && self.primaries().count() > 1 {
                self.violation = Some(TWO_PRIMARIES);
            }
            self.violation.map_or(Ok(()), Err)?;
        }
        self.now = end;
        Ok(())
    }

    /// Repairs all links, and waits until a primary acknowledges writes and all nodes hear it.
    fn recover(&mut self) -> Outcome<usize> {
        self.inject(&Fault::Heal);
        self.slowness = 0.0;
        let healed = self.now;
        while self.now < healed + RECOVERY {
            self.run(CALL_INTERVAL)?;
            if let (Ok(primary), true) = (self.working_primary(), self.acknowledged_at > healed) {
                let has = numbers(&self.nodes[primary].data);
                let is_missing = (0..2).any(|at| self.acknowledged[at].last() > Some(&has[at]));
                return if is_missing { Err(MISSING) } else { Ok(primary) };
            }
        }
        Err(NO_PRIMARY)
    }

    fn working_primary(&self) -> Outcome<usize> {
        let primary = self.nodes[0].process.primary().ok_or(NO_PRIMARY)?;
        let hears = |Node { process, .. }: &Node| {
            process.counts_for() == Some(primary)
                && process.is_ready()
                && process.paused_until <= self.now
        };
        let works = self.nodes.iter().all(hears) && self.now < self.acknowledged_at + 500;
        works.then_some(index(primary.node)).ok_or(NO_PRIMARY)
    }

    fn is_primary(&self, me: usize) -> bool {
        self.nodes[me].process.primary().is_some_and(|primary| primary.node == id(me))
    }

    fn primaries(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|me| self.is_primary(*me))
    }

    fn others(&self, me: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.nodes.len()).filter(move |other| *other != me)
    }

    fn draw_other(&mut self, me: usize) -> usize {
        (me + self.random.random_range(1..self.nodes.len())) % self.nodes.len()
    }

    fn draw_delay(&mut self, usual: u64, slow: u64) -> u64 {
        let longest = if self.random.random_bool(self.slowness) { slow } else { usual };
        self.random.random_range(1..longest)
    }

    /// Most faults hit a primary.
    fn draw_fault(&mut self) -> Fault {
        let primaries: Vec<_> = self.primaries().collect();
        let primary =
            primaries.choose(&mut self.random).copied().filter(|_| self.random.random_bool(0.7));
        let node = primary.unwrap_or_else(|| self.random.random_range(0..self.nodes.len()));
        let (other, cut) = (self.draw_other(node), *CUTS.choose(&mut self.random).unwrap());
        match self.random.random_range(0..10) {
            0 => Fault::Link(node, other, cut),
            1 => Fault::Split(vec![node], cut),
            2 | 3 => Fault::Split(vec![node, other], cut),
            4 => Fault::Pause(node, self.random.random_range(50..2500)),
            5 => Fault::Crash(node, *[30, 300, 2500].choose(&mut self.random).unwrap()),
            6 => Fault::HandOver(node, other),
            _ => Fault::Heal,
        }
    }

    fn inject(&mut self, fault: &Fault) {
        self.story.push(format!("{:>6} {fault:?}", self.now));
        let is_running = |me: usize| {
            let process = &self.nodes[me].process;
            process.role.is_some() && process.paused_until <= self.now
        };
        match *fault {
            Fault::Link(a, b, cut) => self.cut(a, b, cut),
            Fault::Split(ref side, cut) => {
                self.cuts.clear();
                for b in (0..self.nodes.len()).filter(|b| !side.contains(b)) {
                    for a in side {
                        self.cut(*a, b, cut);
                    }
                }
            }
            Fault::Heal => self.cuts.clear(),
            Fault::Pause(me, duration) if is_running(me) => {
                self.nodes[me].process.paused_until = self.now + duration;
            }
            Fault::Crash(me, downtime) if self.nodes[me].process.role.is_some() => {
                self.nodes[me].process = Process::default();
                self.others(me).for_each(|to| self.transmit(me, to, Event::Closed(me)));
                self.schedule(me, downtime, Event::Restart);
            }
            Fault::HandOver(me, successor) if is_running(me) => self.step(me, |role, s| {
                if role.successors(s).contains(&id(successor)) {
                    role.resign(s, Reason::Requested, Some(id(successor)));
                }
            }),
            Fault::Pause(..) | Fault::Crash(..) | Fault::HandOver(..) => {}
        }
    }

    fn cut(&mut self, a: usize, b: usize, cut: Cut) {
        if cut == Cut::Refused {
            self.transmit(a, b, Event::Closed(a));
            self.transmit(b, a, Event::Closed(b));
        }
        self.cuts.extend((cut != Cut::Incoming).then_some((a, b)));
        self.cuts.extend((cut != Cut::Outgoing).then_some((b, a)));
    }

    fn schedule(&mut self, me: usize, delay: u64, event: Event) {
        self.serial += 1;
        self.events
            .insert((self.now + delay, self.serial), (me, self.nodes[me].incarnation, event));
    }

    fn transmit(&mut self, from: usize, to: usize, event: Event) {
        if !self.cuts.contains(&(from, to)) {
            let last = self.arrivals.entry((from, to)).or_default();
            *last = (self.now + self.random.random_range(1..15)).max(*last);
            let delay = *last - self.now;
            self.schedule(to, delay, event);
        }
    }

    fn post(&mut self, from: usize, to: usize, relay: Option<usize>, message: Message) {
        match relay {
            Some(_) if self.sabotage == Some(Sabotage::DropRelayed) => {}
            Some(relay) => self.transmit(from, relay, Event::Forward { from, to, message }),
            None => self.transmit(from, to, Event::Receive { from, relay, message }),
        }
    }

    /// Sends through the relay, if there is one.
    fn send(&mut self, from: usize, to: usize, message: Message) {
        self.post(from, to, self.nodes[from].process.relay_to(to), message);
    }

    fn start(&mut self, me: usize) {
        let drift = if self.sabotage == Some(Sabotage::IgnoreDrift) { 0 } else { MAX_DRIFT };
        let [timeout, drift] = [FAILOVER_TIMEOUT, drift].map(Duration::from_millis);
        self.nodes[me].incarnation += 1;
        self.nodes[me].process.role =
            Some(PrimaryRole::new(id(me), timeout, drift, &self.situation(me)));
        for (interval, event) in [(CALL_INTERVAL, Event::Call), (REPAIR_INTERVAL, Event::Repair)] {
            let delay = self.random.random_range(0..interval);
            self.schedule(me, delay, event);
        }
        self.step(me, PrimaryRole::tick);
    }

    fn situation(&self, me: usize) -> Situation {
        let node = &self.nodes[me];
        let peers: Vec<_> = self.others(me).map(id).collect();
        Situation {
            now: Duration::from_millis(self.now),
            clock: Timestamp::from_nanos((self.now + node.skew) * 1_000_000),
            last_stamp: node.last_stamp,
            voters: peers.clone(),
            peers,
            is_joined: true,
            majority: self.majority,
            health: Health::Good,
            in_sync_with: node.process.in_sync_with(),
            saved_term: node.saved_term,
            is_busy: node.process.is_ready(),
            is_applying: false,
        }
    }

    /// Passes an event to the role and executes what follows, as `Shard::step_role` does.
    fn step(&mut self, me: usize, event: impl FnOnce(&mut PrimaryRole, &Situation)) {
        let situation = self.situation(me);
        let process = &mut self.nodes[me].process;
        let role = process.role.as_mut().unwrap();
        event(role, &situation);
        let (actions, term) = (role.take_actions(), role.term());
        let pause = u64::try_from(role.pause(&situation).as_millis()).unwrap().max(1);
        if process.next_tick.is_none_or(|planned| self.now + pause < planned) {
            process.next_tick = Some(self.now + pause);
            self.schedule(me, pause, Event::Tick);
        }
        if term > situation.saved_term && !self.nodes[me].process.is_saving {
            self.nodes[me].process.is_saving = true;
            let delay = self.draw_delay(20, 500);
            self.schedule(me, delay, Event::Saved(term));
        }
        for action in actions {
            self.act(me, action);
        }
    }

    fn act(&mut self, me: usize, action: RoleAction) {
        match action {
            RoleAction::Send { to, relay, mut message } => {
                if self.sabotage == Some(Sabotage::HideSizes)
                    && let RoleMessage::Beat(beat) = &mut message
                {
                    beat.size = 9;
                }
                self.post(me, index(to), relay.map(index), Message::Role(message));
                if let (RoleMessage::Beat(_), None) = (message, relay) {
                    self.send(me, index(to), Message::Sent(self.position(me)));
                }
            }
            RoleAction::CatchUp(node, term) => self.pull(me, index(node), Pull::CatchUp(term)),
            RoleAction::Changed(primary, reason) => {
                self.nodes[me].process.waiting.clear();
                let primary = primary.map(|primary| (index(primary.node), primary.term));
                self.story.push(format!(
                    "{:>6}   node {me}: primary and term {primary:?}, {reason:?}",
                    self.now
                ));
            }
        }
    }

    fn handle(&mut self, me: usize, event: Event) {
        let node = &mut self.nodes[me];
        match event {
            Event::Receive { from, relay, message } => self.receive(me, from, relay, message),
            Event::Forward { from, to, message } => {
                self.transmit(me, to, Event::Receive { from, relay: Some(me), message });
            }
            Event::Reply(to, message) => self.post(me, to, None, message),
            Event::Closed(peer) => self.step(me, |role, s| role.closed(s, id(peer))),
            Event::PullFailed(pull) => self.finish_pull(me, pull, false),
            Event::Saved(term) => {
                (node.saved_term, node.process.is_saving) = (term, false);
                self.step(me, PrimaryRole::tick);
            }
            Event::Tick => {
                if node.process.next_tick.take_if(|planned| *planned <= self.now).is_some() {
                    self.step(me, PrimaryRole::tick);
                }
            }
            Event::Call => {
                self.call(me);
                self.schedule(me, CALL_INTERVAL, event);
            }
            Event::Repair => {
                let (message, to) = (Message::Repair(node.data.clone()), self.draw_other(me));
                self.post(me, to, None, message);
                self.schedule(me, REPAIR_INTERVAL, event);
            }
            Event::Restart => self.start(me),
        }
    }

    fn receive(&mut self, me: usize, from: usize, relay: Option<usize>, message: Message) {
        let received = &mut self.nodes[me].process.received;
        match message {
            Message::Role(message) => {
                self.step(me, |role, s| role.receive(s, id(from), relay.map(id), message));
            }
            Message::Commit(position, entries) => {
                received.entry(from).or_insert(Received::after(position)).note(position, true);
                self.repair(me, entries);
                self.send_ack(me, from);
            }
            Message::Sent(position) => {
                received.entry(from).or_insert(Received::after(position)).expect(position);
                self.send_ack(me, from);
                self.get_in_sync(me);
            }
            Message::Ack(term, last) => self.count_ack(me, from, term, last),
            Message::Pull(pull) => {
                let is_skipped =
                    self.sabotage == Some(Sabotage::SkipCatchUp) && self.is_primary(from);
                let data = if is_skipped { Data::new() } else { self.nodes[me].data.clone() };
                let delay = self.draw_delay(60, 2500);
                self.schedule(me, delay, Event::Reply(from, Message::Pulled(pull, data)));
            }
            Message::Pulled(pull, data) => {
                self.repair(me, data);
                self.finish_pull(me, pull, true);
            }
            Message::Repair(data) => self.repair(me, data),
        }
    }

    /// Comparisons need a direct link.
    fn pull(&mut self, me: usize, node: usize, why: Pull) {
        self.serial += 1;
        let pull = self.serial;
        self.nodes[me].process.pulls.insert(pull, (node, why));
        self.post(me, node, None, Message::Pull(pull));
        self.schedule(me, COMPARE_TIMEOUT, Event::PullFailed(pull));
    }

    fn finish_pull(&mut self, me: usize, pull: u64, has_worked: bool) {
        let process = &mut self.nodes[me].process;
        match process.pulls.remove(&pull) {
            Some((node, Pull::CatchUp(term))) => {
                self.step(me, |role, s| role.caught_up(s, id(node), term, has_worked));
            }
            Some((node, Pull::Sync(primary, gap)))
                if has_worked && process.counts_for() == Some(primary) =>
            {
                process.fetched = Some((primary, gap));
                self.send_ack(me, node);
            }
            _ => {}
        }
    }

    fn get_in_sync(&mut self, me: usize) {
        let process = &self.nodes[me].process;
        let Some(primary) = process.counts_for() else { return };
        let node = index(primary.node);
        let is_comparing = process
            .pulls
            .values()
            .any(|(_, why)| matches!(why, Pull::Sync(with, _) if *with == primary));
        if process.in_sync_with() != Some(primary)
            && !is_comparing
            && process.relay_to(node).is_none()
            && let Some(received) = process.received.get(&node)
        {
            self.pull(me, node, Pull::Sync(primary, received.gap()));
        }
    }

    fn position(&self, me: usize) -> Position {
        Position { incarnation: self.nodes[me].incarnation, number: self.nodes[me].process.commits }
    }

    /// Merges entries. A primary sends on those that are new to it.
    fn repair(&mut self, me: usize, mut entries: Data) {
        let node = &mut self.nodes[me];
        entries.retain(|key, entry| Some(&*entry) > node.data.get(key));
        for (key, entry) in &entries {
            node.last_stamp = node.last_stamp.max(entry.stamp);
            node.data.insert(*key, *entry);
        }
        if !entries.is_empty() && self.is_primary(me) {
            self.nodes[me].process.commits += 1;
            for to in self.others(me) {
                self.send(me, to, Message::Commit(self.position(me), entries.clone()));
            }
        }
    }

    /// Takes the next numbers, if the role allows it.
    fn call(&mut self, me: usize) {
        if !self.is_primary(me) {
            return;
        }
        let (s, node) = (self.situation(me), &self.nodes[me]);
        let role = node.process.role.as_ref().unwrap();
        let (term, stamp) = (role.term(), s.clock.max(s.last_stamp.plus_nanos(1)));
        let limit = role.stamp_limit(&s);
        if !role.is_ready()
            || limit.is_some_and(|limit| stamp > limit)
            || role.lease(&s).is_some_and(|end| s.now >= end)
        {
            return;
        }
        let increment = |key| {
            let value = node.data.get(&key).map_or(0, |entry| entry.value) + 1;
            (key, Entry { stamp, writer: me, value })
        };
        self.repair(me, [Key::Register, Key::Share(me, term)].map(increment).into());
        if self.majority.is_none() {
            self.acknowledged_at = self.now;
            return;
        }
        if *self.writers.entry(term).or_insert(me) != me {
            self.violation = Some(SHARED_TERM);
        }
        let Node { process, data, .. } = &mut self.nodes[me];
        let holders = BTreeSet::from([me]);
        process.waiting.push(Waiting { commit: process.commits, numbers: numbers(data), holders });
    }

    fn send_ack(&mut self, me: usize, to: usize) {
        let process = &self.nodes[me].process;
        if self.majority.is_some()
            && let Some(primary) = process.in_sync_with().filter(|primary| primary.node == id(to))
            && process.counts_for() == Some(primary)
        {
            self.send(me, to, Message::Ack(primary.term, process.received[&to].last()));
        }
    }

    fn count_ack(&mut self, me: usize, from: usize, term: u64, last: Position) {
        let Node { process, incarnation, .. } = &mut self.nodes[me];
        if process.primary() != Some(Primary { node: id(me), term })
            || last.incarnation != *incarnation
        {
            return;
        }
        for call in process.waiting.iter_mut().filter(|call| call.commit <= last.number) {
            call.holders.insert(from);
        }
        for call in process.waiting.extract_if(.., |call| Some(call.holders.len()) >= self.majority)
        {
            self.acknowledged_at = self.now;
            for (seen, number) in self.acknowledged.iter_mut().zip(call.numbers) {
                if !seen.insert(number) {
                    self.violation = Some(REPEATED);
                }
            }
        }
    }
}

fn id(index: usize) -> NodeId {
    NodeId::new(index as u64)
}

fn index(id: NodeId) -> usize {
    usize::try_from(id.as_u64()).unwrap()
}

fn numbers(data: &Data) -> Numbers {
    let register = data.get(&Key::Register).map_or(0, |entry| entry.value);
    [register, data.values().map(|entry| entry.value).sum::<u64>() - register]
}

/// A run of this model is long, so it takes a tenth of the seeds of the others.
fn seeds() -> u64 {
    super::seeds().div_ceil(10)
}

#[track_caller]
fn holds(scenario: Scenario, sizes: &[usize], quorums: &[Quorum], seeds: u64) {
    for (&size, &quorum) in sizes.iter().flat_map(|size| quorums.iter().map(move |it| (size, it))) {
        for seed in 0..seeds {
            if let Err((violation, story)) = World::new(seed, size, quorum, None).play(scenario) {
                panic!("{size} nodes, {quorum:?}, seed {seed}: {violation}\n{story}");
            }
        }
    }
}

fn random_faults(world: &mut World) -> Outcome {
    world.slowness = 0.1;
    for _ in 0..20 {
        let fault = world.draw_fault();
        world.inject(&fault);
        let duration = *[20, 200, 700, 1500].choose(&mut world.random).unwrap();
        world.run(duration)?;
    }
    // Old entries can still arrive as repairs.
    world.recover()?;
    world.run(REPAIR_INTERVAL)
}

fn one_cut_link(world: &mut World) -> Outcome {
    world.run(1000)?;
    let primary = world.working_primary()?;
    let (other, cut) = (world.draw_other(primary), *CUTS.choose(&mut world.random).unwrap());
    world.allows_two_primaries = false;
    world.inject(&Fault::Link(primary, other, cut));
    world.run(4000)?;
    world.working_primary().map(drop)
}

fn one_node_cut_off(world: &mut World) -> Outcome {
    let lone = world.draw_other(world.working_primary()?);
    world.inject(&Fault::Split(vec![lone], Cut::Silent));
    world.run(3000)?;
    if world.recover()? == lone { Err(LONE_WINNER) } else { Ok(()) }
}

/// With a quorum of 1, each node becomes a primary.
fn all_links_cut(world: &mut World) -> Outcome {
    for a in 0..world.nodes.len() {
        (0..a).for_each(|b| world.inject(&Fault::Link(a, b, Cut::Silent)));
    }
    world.run(2000)
}

/// An increment that only the old primary has reaches the new one late. Then both are cut off.
fn late_repair(world: &mut World) -> Outcome {
    let old = world.working_primary()?;
    world.inject(&Fault::Split(vec![old], Cut::Silent));
    world.run(3000)?;
    let new = world.primaries().next().ok_or(NO_PRIMARY)?;
    world.inject(&Fault::Split(vec![new], Cut::Silent));
    world.repair(new, world.nodes[old].data.clone());
    world.inject(&Fault::Split(vec![old], Cut::Silent));
    world.slowness = 0.9;
    let duration = world.random.random_range(50..400);
    world.run(duration)?;
    world.inject(&Fault::Split(vec![old, new], Cut::Silent));
    world.inject(&Fault::Link(old, new, Cut::Silent));
    world.slowness = 0.0;
    world.run(3000)
}

/// The primary hands over to a node on its side, while the others choose their own primary.
fn late_handover(world: &mut World) -> Outcome {
    let old = world.working_primary()?;
    let successor = world.draw_other(old);
    let [before, after] = [700..900, 500..900].map(|range| world.random.random_range(range));
    world.inject(&Fault::Split(vec![old, successor], Cut::Silent));
    world.run(before)?;
    world.inject(&Fault::HandOver(old, successor));
    world.run(after)?;
    world.inject(&Fault::Heal);
    for rival in world.primaries().filter(|primary| *primary != successor).collect::<Vec<_>>() {
        world.inject(&Fault::Crash(rival, 2500));
    }
    world.run(2000)
}

/// The only node that answered the primary restarts, and then votes for the third node.
fn quick_restart(world: &mut World) -> Outcome {
    let old = world.working_primary()?;
    let (voter, third) = ((old + 1) % 3, (old + 2) % 3);
    let [before, after] = [0..50, 400..800].map(|range| world.random.random_range(range));
    world.inject(&Fault::Split(vec![third], Cut::Silent));
    world.run(2000)?;
    world.inject(&Fault::Split(vec![old], Cut::Silent));
    world.run(before)?;
    world.inject(&Fault::Crash(voter, 30));
    world.run(after)?;
    world.inject(&Fault::Heal);
    for to in [voter, third] {
        world.post(old, to, None, Message::Repair(world.nodes[old].data.clone()));
    }
    world.run(3000)
}

/// Each kind of fault at each of three nodes.
fn faults_of_three_nodes() -> Vec<Fault> {
    let faults_of = |node| {
        let next = (node + 1) % 3;
        [
            Fault::Link(node, next, Cut::Refused),
            Fault::Split(vec![node], Cut::Silent),
            Fault::Split(vec![node], Cut::Incoming),
            Fault::Pause(node, 1200),
            Fault::Crash(node, 30),
            Fault::HandOver(node, next),
        ]
    };
    (0..3).flat_map(faults_of).collect()
}

#[test]
fn cluster_survives_every_pair_of_faults() {
    let faults = faults_of_three_nodes();
    let pairs = faults.iter().flat_map(|first| faults.iter().map(move |second| [first, second]));
    for (seed, pair) in (0..).zip(pairs) {
        for quorum in [Quorum::One, Quorum::Majority] {
            let played = World::new(seed, 3, quorum, None).play(|world| {
                // The second fault comes before, during or after the takeover.
                let gap = world.random.random_range(0..1500);
                world.inject(pair[0]);
                world.run(gap)?;
                world.inject(pair[1]);
                world.run(1500)
            });
            if let Err((violation, story)) = played {
                panic!("{pair:?}, {quorum:?}: {violation}\n{story}");
            }
        }
    }
}

#[test]
fn majority_quorum_repeats_and_loses_no_increment_under_random_faults() {
    holds(random_faults, &[2, 3, 4, 5], &[Quorum::Majority], seeds());
}

#[test]
fn quorum_of_one_ends_with_one_primary_after_random_faults() {
    holds(random_faults, &[2, 3, 4, 5], &[Quorum::One], seeds());
}

#[test]
fn one_cut_link_creates_no_second_primary() {
    holds(one_cut_link, &[3, 5], &[Quorum::One, Quorum::Majority], seeds());
}

#[test]
fn larger_side_of_network_partition_keeps_primary_role() {
    holds(one_node_cut_off, &[3, 5], &[Quorum::One, Quorum::Majority], seeds());
}

#[test]
fn multiple_primaries_converge_to_one() {
    holds(all_links_cut, &[3, 5], &[Quorum::One], seeds());
}

#[test]
fn late_repair_repeats_no_counter_value() {
    holds(late_repair, &[5], &[Quorum::Majority], seeds());
}

#[test]
fn late_handover_repeats_no_counter_value() {
    holds(late_handover, &[5], &[Quorum::Majority], seeds());
}

#[test]
fn quick_voter_restart_repeats_no_counter_value() {
    holds(quick_restart, &[3], &[Quorum::Majority], seeds());
}

#[test]
fn model_detects_each_sabotaged_rule() {
    let cases: [(_, Scenario, _, _); 4] = [
        (Sabotage::SkipCatchUp, random_faults, Quorum::Majority, REPEATED),
        (Sabotage::IgnoreDrift, quick_restart, Quorum::Majority, REPEATED),
        (Sabotage::DropRelayed, one_cut_link, Quorum::One, NO_PRIMARY),
        (Sabotage::HideSizes, one_node_cut_off, Quorum::One, LONE_WINNER),
    ];
    for (sabotage, scenario, quorum, expected) in cases {
        let is_caught = (0..500).any(|seed| {
            let played = World::new(seed, 3, quorum, Some(sabotage)).play(scenario);
            played.is_err_and(|(violation, _)| violation == expected)
        });
        assert!(is_caught, "{sabotage:?} never led to: {expected}");
    }
}

/// A node that wins a term in a cluster of two. Its peer answers all heartbeats. Returns the role after this time.
fn winner_after(time: u64, change: impl Fn(&mut Situation)) -> PrimaryRole {
    let ms = Duration::from_millis;
    let at = |now: u64| {
        let mut situation = Situation {
            now: ms(now),
            clock: Timestamp::from_nanos(now * 1_000_000),
            last_stamp: Timestamp::ZERO,
            peers: vec![id(1)],
            voters: vec![id(1)],
            is_joined: true,
            majority: Some(2),
            health: Health::Good,
            in_sync_with: None,
            saved_term: u64::from(now > 300),
            is_busy: false,
            is_applying: false,
        };
        change(&mut situation);
        situation
    };
    let mut role = PrimaryRole::new(id(0), ms(FAILOVER_TIMEOUT), ms(MAX_DRIFT), &at(0));
    role.tick(&at(300));
    role.receive(&at(300), id(1), None, RoleMessage::Agreed { term: 1, limit: Timestamp::ZERO });
    role.caught_up(&at(300), id(1), 1, true);
    for situation in (300..=300 + time).step_by(50).map(at) {
        let limit = situation.clock.plus_nanos(300_000_000);
        let answer = Answered { term: 1, limit, ..Answered::default() };
        role.receive(&situation, id(1), None, RoleMessage::Answer(answer));
    }
    role
}

#[test]
fn election_winner_resigns_if_it_cannot_save_term() {
    assert!(winner_after(1_100, |_| {}).is_ready());
    let role = winner_after(1_100, |it| it.saved_term = 0);
    assert_eq!((role.primary(), role.last_reason()), (None, Reason::Disk));
}

#[test]
fn election_winner_waits_bounded_time_for_pending_commits() {
    assert!(winner_after(100, |_| {}).is_ready());
    assert!(!winner_after(100, |it| it.is_applying = true).is_ready());
    assert!(winner_after(600, |it| it.is_applying = true).is_ready());
}
