//! Counters, sets and rate limiters. That all nodes end with the same entries is checked like that of other keys, by their
//! digests. What is checked here is what they amount to: no acknowledged increment is missing or counts twice, and sets
//! have the elements that were added last.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use lally::app::Keyspace;
use lally::domain::{Key, Timestamp, Value};
use lally::ports::{Answer, ExpiryCondition, Verdict};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::cluster::Cluster;
use super::history::Evidence;
use super::sessions::{PREFIX, by_majority};
use super::world::{Detail, Site};

/// Each increment of a counter adds another power of two. So the sum names what is missing.
const INCREMENTS: u32 = 62;

const SETS: u64 = 3;

const LIMITERS: u64 = 3;

const WINDOW: Duration = Duration::from_secs(2);

/// One request, always to a majority.
#[derive(Debug, Clone)]
pub struct Call {
    /// The key or member that the request targets.
    cell: Key,
    kind: Kind,
    invoked: Duration,
    returned: Duration,
    done: Done,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Increments a counter by 2 to this power.
    Increment(u32),
    /// Increments a rate limiter by one. Its window is two seconds.
    Limit,
    Add,
    Remove,
}

#[derive(Debug, Clone)]
enum Done {
    Answered(Answer),
    /// The request was rejected and had no effect.
    Refused,
    /// The outcome is unknown.
    Unknown,
}

/// What a node reads in the end: the value of each counter and each element.
pub type Final = (Site, BTreeMap<Key, Option<Value>>);

/// Runs one client until `until`.
pub async fn run(cluster: Arc<Cluster>, number: u8, until: Instant) {
    let mut random = StdRng::seed_from_u64(cluster.world.pick(0..u64::MAX));
    while Instant::now() < until {
        let Some(through) = cluster.next_node(&mut random).await else { continue };
        let named = |kind: &str, number: u64| Key::new(format!("{PREFIX}{kind}{number}")).unwrap();
        let (cell, kind) = match random.random_range(0..10) {
            0..5 => {
                let place = cluster.next_increment();
                let key = named("c", u64::from(place / INCREMENTS));
                // Every other one is a field of a hash.
                let is_field = (place / INCREMENTS).is_multiple_of(2);
                let cell = if is_field { key.with_member("f").unwrap() } else { key };
                (cell, Kind::Increment(place % INCREMENTS))
            }
            5..7 => (named("l", random.random_range(0..LIMITERS)), Kind::Limit),
            rest => {
                let set = named("e", random.random_range(0..SETS));
                // No other client changes this element.
                let element = format!("{number}-{}", random.random_range(0..4));
                let kind = if rest == 9 { Kind::Remove } else { Kind::Add };
                (set.with_member(element).unwrap(), kind)
            }
        };
        let (world, site) = (Arc::clone(&cluster.world), through.site);
        world.note("asked", site, site, Detail::Text(format!("{cell} {kind:?}")));
        let invoked = world.now();
        let options = by_majority();
        let client = &through.client;
        let answering = async {
            let cell = cell.clone();
            match kind {
                Kind::Increment(power) => client.increment(cell, 1 << power, options).await,
                Kind::Limit => {
                    let answer = client.increment(cell.clone(), 1, options).await;
                    let condition = ExpiryCondition::NoExpiry;
                    client.expire(cell, Some(WINDOW), condition, options).await.ok();
                    answer
                }
                Kind::Add => client.add(cell, Value::nothing(), options).await,
                Kind::Remove => client.remove(cell, options).await,
            }
        };
        let answering = world.held(site, answering);
        let done = tokio::select! {
            biased;
            () = through.stopped.cancelled() => Done::Unknown,
            answer = answering => answer.map_or(Done::Refused, Done::Answered),
        };
        let returned = world.now();
        world.note("answered", site, site, Detail::Text(format!("{cell} {done:?}")));
        cluster.records().collections.push(Call { cell, kind, invoked, returned, done });
    }
}

/// Reads from `store` the value of every key and member that `calls` targeted.
pub fn read_all(store: &Keyspace, calls: &[Call], now: Timestamp) -> BTreeMap<Key, Option<Value>> {
    let all = calls.iter().map(|call| call.cell.clone());
    let read = |cell: Key| {
        let found = store.view(&cell.clone().into()).found(&cell, || now);
        (cell, found.map(|found| found.value))
    };
    all.map(read).collect()
}

/// Checks that counters and sets contain every acknowledged change, and none that was never made.
pub fn collections_are_right(evidence: &Evidence) -> Vec<String> {
    let mut by_cell: BTreeMap<&Key, Vec<&Call>> = BTreeMap::new();
    for call in &evidence.collections {
        by_cell.entry(&call.cell).or_default().push(call);
    }
    let is_lossy = evidence.reckless || evidence.apart || !evidence.stopped_unsafely.is_empty();
    let mut found = Vec::new();
    // A node may have been forgotten with what only it and others like it had.
    let quarantined: BTreeSet<_> =
        evidence.quarantined.iter().map(|(part, _)| part.cell()).collect();
    for (cell, calls) in by_cell {
        let is_lossy = is_lossy || quarantined.contains(cell);
        for (site, finals) in &evidence.final_collections {
            let value = finals.get(cell).cloned().flatten();
            let wrong = match calls[0].kind {
                Kind::Increment(_) => wrong_count(evidence, &calls, value.as_ref(), is_lossy),
                Kind::Limit => None,
                Kind::Add | Kind::Remove if is_lossy => None,
                Kind::Add | Kind::Remove => wrong_element(evidence, &calls, value.is_some()),
            };
            found.extend(wrong.map(|wrong| format!("site {site}, {cell}: {wrong}")));
        }
        let limited = calls.iter().filter(|call| call.kind == Kind::Limit);
        found.extend(limited.filter_map(|call| {
            let Done::Answered(answer) = &call.done else { return None };
            let number = answer.value.as_ref()?.as_number()?;
            let before = calls.iter().filter(|other| other.invoked <= call.returned).count();
            let is_wrong =
                number < 1 || usize::try_from(number).is_ok_and(|number| number > before);
            is_wrong.then(|| format!("{call:?} is more than was counted"))
        }));
    }
    found
}

fn wrong_count(
    evidence: &Evidence,
    calls: &[&Call],
    value: Option<&Value>,
    is_lossy: bool,
) -> Option<String> {
    let counted = value.map_or(Some(0), Value::as_number)?;
    let (mut certain, mut possible) = (0_i64, 0_i64);
    for call in calls {
        let Kind::Increment(power) = call.kind else { continue };
        match call.done {
            Done::Refused => continue,
            Done::Answered(_) if is_certain(evidence, call) => certain |= 1 << power,
            _ => {}
        }
        possible |= 1 << power;
    }
    let (missing, strange) = (certain & !counted, counted & !possible);
    if strange != 0 {
        return Some(format!("{counted:b} has {strange:b}, which no client has added"));
    }
    (missing != 0 && !is_lossy).then(|| format!("{counted:b} is missing {missing:b}"))
}

/// An element whose changes are all certain is there if it was added last.
fn wrong_element(evidence: &Evidence, calls: &[&Call], is_there: bool) -> Option<String> {
    let changes = || calls.iter().filter(|call| !matches!(call.done, Done::Refused));
    let last = changes().next_back()?;
    let are_certain = changes().all(|call| is_certain(evidence, call));
    let is_right = is_there == (last.kind == Kind::Add);
    let is_judged = are_certain && evidence.clocks_wrong_since.is_none();
    (is_judged && !is_right).then(|| format!("there: {is_there} after {last:?}"))
}

/// Whether the call must survive: a majority of all replicas of that time has it, and no power cut can erase it.
fn is_certain(evidence: &Evidence, call: &Call) -> bool {
    let Done::Answered(answer) = &call.done else { return false };
    let replicas = evidence.replicas_between(call.invoked, call.returned);
    let is_safe = answer.required > 1 || !evidence.loses_data;
    answer.verdict == Verdict::Success && 2 * answer.required as usize > replicas && is_safe
}
