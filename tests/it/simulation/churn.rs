//! Redis clients that delete as much as they add: queues, short-lived keys, a flushed database, and a cache.
//!
//! They use two models. A *token* is a unique number that is added once and taken once. A *register* is a key that is
//! overwritten and removed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use lally::domain::{Key, split_database};
use tokio::time::{Instant, sleep};

use super::redis_checks::{Promises, What};
use super::redis_clients::Client;
use super::world::World;

/// The registers in database 1, which is flushed. The cache has the higher numbers, in database 2.
const FLUSHED_KEYS: u64 = 9;
const CACHED_KEYS: u64 = 200;

/// How long after its error a write may still be stamped. A paused node executes it when it continues.
pub const LATE: Duration = Duration::from_secs(5);

/// An upper bound on clock skew. Across a network partition, the clocks decide which write is later.
const SKEW: Duration = Duration::from_secs(1);

/// Where tokens are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    List,
    /// Two lists, between which they are moved.
    Pair,
    /// One key per token.
    Keys,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Action {
    Add(Vec<u64>),
    /// Takes up to this many tokens, and returns them.
    Pop(usize),
    /// Takes these tokens, and returns those that were there.
    Remove(Vec<u64>),
    Move,
    Look,
    /// A register and its value. 0 removes it.
    Write(u64, u64),
    Read(u64),
    Flush,
}

#[derive(Debug, Clone)]
struct Call {
    action: Action,
    /// Where the tokens are kept. Unused for registers.
    place: Place,
    invoked: Duration,
    returned: Duration,
    /// The tokens or the value. `None` after an error.
    result: Option<Vec<u64>>,
}

/// The calls of all these clients.
#[derive(Default)]
pub struct Churn {
    calls: Mutex<Vec<Call>>,
    has_cache: bool,
}

impl Churn {
    pub fn new(has_cache: bool) -> Self {
        Self { has_cache, ..Self::default() }
    }

    pub async fn run(&self, mut client: Client<'_>, number: u64, end: Instant) {
        let (world, mut id, mut keys) = (client.world(), number * 10_000_000, VecDeque::new());
        while Instant::now() < end {
            sleep(client.pause()).await;
            id += 10;
            match world.pick(0..if self.has_cache { 16 } else { 10 }) {
                0..4 => self.use_lists(&mut client, id).await,
                4..7 if !self.has_cache => {
                    let ids: Vec<_> = (id..id + 6).collect();
                    keys.push_back(ids.clone());
                    self.use_keys(&mut client, Action::Add(ids)).await;
                    if keys.len() > 3 {
                        self.use_keys(&mut client, Action::Remove(keys.pop_front().unwrap())).await;
                    }
                }
                7 if world.chance(200) => {
                    self.call(&mut client, Action::Flush, Place::Keys, "SELECT 1;FLUSHDB").await;
                }
                7 if !self.has_cache => self.use_keys(&mut client, Action::Look).await,
                7..10 => {
                    let action = register_action(world, world.pick(0..FLUSHED_KEYS), id);
                    self.use_register(&mut client, action).await;
                }
                _ => {
                    let keys = if world.chance(300) { 10 } else { CACHED_KEYS };
                    let action = register_action(world, FLUSHED_KEYS + world.pick(0..keys), id);
                    self.use_register(&mut client, action).await;
                }
            }
        }
    }

    async fn use_lists(&self, client: &mut Client<'_>, id: u64) {
        let world = client.world();
        let lists = [(Place::List, "x", "x"), (Place::Pair, "@y", "@z"), (Place::Pair, "@z", "@y")];
        let (place, list, other) = lists[usize::from(world.chance(400)) << world.pick(0..2)];
        let [from, to] = [(); 2].map(|()| world.one_of(&["LEFT", "RIGHT"]).unwrap());
        let (end, count) = (&from[..1], world.one_of(&[1, 2, 3]).unwrap());
        let ids: Vec<_> = (id..).take(count).collect();
        // One of the last that were pushed.
        let recent = self.calls.lock().unwrap().iter().rev().find_map(|it| match &it.action {
            Action::Add(ids) if it.place == place && world.chance(500) => Some(ids[0]),
            _ => None,
        });
        let (action, commands) = match (world.pick(0..12), recent) {
            (0..4, _) => {
                (Action::Add(ids.clone()), format!("{end}PUSH {list} {}", words(&ids, " ")))
            }
            (4, Some(old)) => (Action::Remove(vec![old]), format!("LREM {list} 1 {old}")),
            (5, _) => {
                let trim = format!("LRANGE {list} 0 {};LTRIM {list} {count} -1", count - 1);
                (Action::Pop(count), format!("MULTI;{trim};EXEC"))
            }
            (6 | 7, _) if place == Place::Pair => {
                (Action::Move, format!("LMOVE {list} {other} {from} {to}"))
            }
            (6..9, _) => (Action::Look, format!("LRANGE {list} 0 -1")),
            _ => (Action::Pop(count), format!("{end}POP {list} {count}")),
        };
        self.call(client, action, place, &format!("SELECT 0;{commands}")).await;
    }

    async fn use_keys(&self, client: &mut Client<'_>, action: Action) {
        let commands = match &action {
            Action::Add(ids) => format!("MSET {} 1", words(ids, " 1 ")),
            Action::Remove(ids) => format!("MULTI;DEL {};EXEC", words(ids, ";DEL ")),
            _ => "KEYS *".to_owned(),
        };
        self.call(client, action, Place::Keys, &format!("SELECT 3;{commands}")).await;
    }

    /// The registers that are flushed are strings, hashes and lists.
    async fn use_register(&self, client: &mut Client<'_>, action: Action) {
        let (Action::Write(key, _) | Action::Read(key)) = action else { return };
        let is_cached = key >= FLUSHED_KEYS;
        let commands = match (&action, if is_cached { 0 } else { key % 3 }) {
            (Action::Write(_, 0), _) => format!("DEL {key}"),
            (Action::Write(_, id), _) if is_cached => format!("SET {key} {id:02000} EX 3600"),
            (Action::Write(_, id), 0) => format!("SET {key} {id}"),
            (Action::Write(_, id), 1) => format!("HSET {key} field {id}"),
            (Action::Write(_, id), _) => format!("MULTI;RPUSH {key} {id};LTRIM {key} -1 -1;EXEC"),
            (_, 0) => format!("GET {key}"),
            (_, 1) => format!("HGET {key} field"),
            _ => format!("LINDEX {key} -1"),
        };
        let database = 1 + u8::from(is_cached);
        self.call(client, action, Place::Keys, &format!("SELECT {database};{commands}")).await;
    }

    /// Reads all registers, and takes all tokens.
    pub async fn look_at_the_end(&self, client: &mut Client<'_>) {
        for key in 0..FLUSHED_KEYS + if self.has_cache { CACHED_KEYS } else { 0 } {
            self.use_register(client, Action::Read(key)).await;
        }
        self.use_keys(client, Action::Look).await;
        for (place, list) in [(Place::List, "x"), (Place::Pair, "@y"), (Place::Pair, "@z")] {
            let pop = format!("SELECT 0;LPOP {list} 9999");
            self.call(client, Action::Pop(0), place, &pop).await;
        }
    }

    async fn call(&self, client: &mut Client<'_>, action: Action, place: Place, commands: &str) {
        let commands: Vec<Vec<_>> = commands.split(';').map(|it| it.split(' ').collect()).collect();
        let commands: Vec<_> = commands.iter().map(Vec::as_slice).collect();
        let (event, reply) = client.send(What::Churn, &commands).await;
        let result = reply.ok().map(|texts| match &action {
            Action::Remove(ids) => {
                ids.iter().zip(texts).filter(|(_, count)| count == "1").map(|it| *it.0).collect()
            }
            _ => texts.iter().filter_map(|it| it.parse().ok()).collect(),
        });
        let call = Call { action, place, invoked: event.invoked, returned: event.returned, result };
        client.note(&event, &call);
        self.calls.lock().unwrap().push(call);
    }

    /// Returns the first example of each kind of violation. The faults ended at `settled`. With
    /// [`Promises::Recovery`], only reads after that are checked. Less is checked if a node needed a full resync
    /// (`had_resync`): values and flushes that only it had may be lost. A `quarantined` key then counts as found.
    pub fn check(
        &self,
        promises: Promises,
        settled: Duration,
        had_resync: bool,
        quarantined: &BTreeSet<Key>,
    ) -> Vec<String> {
        let calls = self.calls.lock().unwrap();
        let is_weak = promises == Promises::Recovery;
        let since = if is_weak { settled } else { Duration::ZERO };
        let mut wrong = Vec::new();
        let names = quarantined.iter().map(|key| split_database(key.as_bytes()));
        let kept: BTreeSet<u64> = names
            .filter(|(database, _)| is_weak && *database == 3)
            .filter_map(|(_, name)| str::from_utf8(name).ok()?.parse().ok())
            .collect();
        for place in [Place::List, Place::Pair, Place::Keys] {
            let calls: Vec<_> = calls.iter().filter(|it| it.place == place).collect();
            // A move is two writes. If the commit is merged with those of another primary, either may win.
            let is_torn =
                |it: &&Call| it.action == Action::Move && (is_weak || it.result.is_none());
            if !calls.iter().any(is_torn) {
                wrong.extend(returned_token(&calls, since));
                wrong.extend(
                    lost_tokens(&calls, settled, &kept).filter(|_| !(is_weak && had_resync)),
                );
            }
        }
        let skew = if is_weak { SKEW } else { Duration::ZERO };
        let mut reads = calls.iter().filter(|it| it.invoked >= since && !(is_weak && had_resync));
        let stale = reads.find(|read| is_stale(read, &calls, skew));
        wrong.extend(stale.map(|read| format!("stale register: {read:?}")));
        wrong
    }
}

fn words(ids: &[u64], separator: &str) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(separator)
}

fn register_action(world: &World, key: u64, id: u64) -> Action {
    match world.pick(0..12) {
        0 => Action::Write(key, 0),
        1..7 => Action::Write(key, id),
        _ => Action::Read(key),
    }
}

impl Call {
    /// The tokens in its reply.
    fn tokens(&self) -> impl Iterator<Item = u64> {
        let has_tokens = self.is_take() || matches!(self.action, Action::Move | Action::Look);
        self.result.iter().flatten().copied().filter(move |_| has_tokens)
    }

    const fn is_take(&self) -> bool {
        matches!(self.action, Action::Pop(_) | Action::Remove(_))
    }

    /// The value that this call wrote or may have written to register `key`. A delete or a cache miss gives 0.
    fn written(&self, key: u64) -> Option<u64> {
        let is_cached = key >= FLUSHED_KEYS;
        match self.action {
            Action::Write(written, value) if written == key => Some(value),
            Action::Flush if !is_cached => Some(0),
            Action::Read(read) if is_cached && read == key && self.result == Some(vec![]) => {
                Some(0)
            }
            _ => None,
        }
    }
}

/// Finds a token that was already taken, but was returned again by a call that began at or after `since`.
fn returned_token(calls: &[&Call], since: Duration) -> Option<String> {
    let mut taken = BTreeMap::<u64, &Call>::new();
    for call in calls {
        for token in call.tokens() {
            let is_gone = |take: &&&Call| call.is_take() || take.returned < call.invoked;
            if let Some(take) = taken.get(&token).filter(is_gone).filter(|_| call.invoked >= since)
            {
                return Some(format!("token {token} is back: {take:?}, then {call:?}"));
            }
            if call.is_take() {
                taken.insert(token, call);
            }
        }
    }
    None
}

/// Finds tokens that were not taken, present at the end or `kept` in quarantine, beyond what failed calls explain.
fn lost_tokens(calls: &[&Call], settled: Duration, kept: &BTreeSet<u64>) -> Option<String> {
    let (mut added, mut found, mut unknown) = (BTreeSet::<u64>::new(), kept.clone(), 0);
    for call in calls {
        match (&call.action, call.result.is_some()) {
            (Action::Add(ids), true) => added.extend(ids),
            (Action::Remove(ids), false) => found.extend(ids),
            (Action::Pop(count), false) => unknown += count,
            _ if call.is_take() || call.invoked >= settled => found.extend(call.tokens()),
            _ => {}
        }
    }
    let lost: Vec<_> = added.difference(&found).collect();
    (lost.len() > unknown).then(|| format!("lost tokens: {lost:?}, {unknown} at most were popped"))
}

/// Whether a read has returned a value that was overwritten, removed, flushed or evicted before it began.
fn is_stale(read: &Call, calls: &[Call], skew: Duration) -> bool {
    let (&Action::Read(key), Some(result)) = (&read.action, &read.result) else { return false };
    let value = result.first().copied().unwrap_or(0);
    let writes = calls.iter().filter(|it| it.invoked <= read.returned);
    let writes: Vec<_> = writes.filter_map(|it| Some((it, it.written(key)?))).collect();
    // A removal that finds nothing writes nothing.
    let is_idle = |it: &Call| it.action == Action::Write(key, 0) && it.result == Some(vec![0]);
    let has_effect = |it: &&Call| it.result.is_some() && (skew.is_zero() || !is_idle(it));
    let done = writes.iter().map(|(it, _)| *it).filter(has_effect);
    let done = done.filter(|it| skew.is_zero() || !matches!(it.action, Action::Read(_)));
    let last = done.filter(|it| it.returned < read.invoked).map(|it| it.invoked).max();
    let is_current = |(write, written): &(&Call, u64)| {
        let late = if write.result.is_some() { skew } else { LATE };
        *written == value && Some(write.returned + late) >= last
    };
    !(writes.iter().any(is_current) || (value == 0 && last.is_none()))
}

#[test]
fn each_kind_of_violation_is_detected() {
    let (add, cached) = (Action::Add(vec![5]), FLUSHED_KEYS);
    let miss = (Action::Read(cached), vec![]);
    for (kind, calls) in [
        ("token 5 is back", vec![(Action::Pop(1), vec![5]), (Action::Look, vec![5])]),
        ("lost tokens", vec![(add, vec![1]), (Action::Pop(1), vec![])]),
        ("stale", vec![(Action::Write(0, 5), vec![]), (Action::Read(0), vec![])]),
        (
            "stale",
            vec![
                (Action::Write(0, 5), vec![]),
                (Action::Flush, vec![]),
                (Action::Read(0), vec![5]),
            ],
        ),
        ("stale", vec![(Action::Write(cached, 5), vec![]), miss, (Action::Read(cached), vec![5])]),
    ] {
        let churn = Churn::default();
        for (second, (action, result)) in (0..).zip(calls) {
            let (at, result) = (Duration::from_secs(second), Some(result));
            let call = Call { action, place: Place::List, invoked: at, returned: at, result };
            churn.calls.lock().unwrap().push(call);
        }
        let found = churn.check(Promises::Acknowledged, Duration::MAX, false, &BTreeSet::new());
        assert!(found.len() == 1 && found[0].starts_with(kind), "{kind}: {found:?}");
    }
}
