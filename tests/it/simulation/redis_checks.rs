//! The history of Redis clients, and the checks on it. Shared by the simulation and the real-network tests.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The levels of guarantees that a run must keep. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promises {
    /// The cluster works again after the faults.
    Recovery,
    /// Nothing that was acknowledged is missed, lost, or handed out twice.
    Acknowledged,
    /// Those guarantees also hold for requests that got an error, and messages keep their order.
    OneServer,
    /// No request fails at a node that stays up.
    NoErrors,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum What {
    /// Takes the next number from a key.
    Take(&'static str),
    Read(&'static str),
    /// Stores a job and pushes its id, in a transaction.
    Push(i64),
    /// The result is an id, or 0.
    Pop,
    /// Looks for a job whose id was popped.
    Job(i64),
    /// Tries to take a lock: the lock's number and the requester's id.
    Lock(u64, i64),
    Release(i64),
    Transfer,
    /// Reads the sum of all accounts.
    Sum,
    /// Reads the register after a message with its number.
    Heard {
        number: i64,
        before: i64,
    },
    /// A call that is checked elsewhere, as in `churn.rs`.
    Churn,
}

#[derive(Debug, Clone)]
pub struct Event {
    pub what: What,
    pub site: u8,
    pub invoked: Duration,
    pub returned: Duration,
    pub result: Result<i64, String>,
}

#[derive(Default)]
pub struct History {
    events: Mutex<Vec<Event>>,
    stops: Arc<Mutex<Vec<(u8, Duration)>>>,
    minorities: Mutex<Vec<(u8, Range<Duration>)>>,
}

impl History {
    /// A history for other keys of the same nodes.
    pub fn sibling(&self) -> Self {
        Self { stops: Arc::clone(&self.stops), ..Self::default() }
    }

    pub fn note(&self, event: Event) {
        self.events.lock().unwrap().push(event);
    }

    /// Records that the node at `site` was told to stop.
    pub fn note_stop(&self, site: u8, at: Duration) {
        self.stops.lock().unwrap().push((site, at));
    }

    /// Records that a node accepts writes but cannot reach a majority. It cannot drop tombstones then, so it may
    /// reject writes once they fill its memory.
    pub fn note_minority(&self, site: u8, during: Range<Duration>) {
        self.minorities.lock().unwrap().push((site, during));
    }

    pub fn answered(&self) -> usize {
        self.events.lock().unwrap().iter().filter(|event| event.result.is_ok()).count()
    }

    /// The first example of each kind of fault. The queue must have been emptied in the end.
    pub fn check(&self, promises: Promises) -> Vec<String> {
        let mut events = self.events.lock().unwrap().clone();
        let minorities = self.minorities.lock().unwrap();
        let has_no_majority = |event: &Event| {
            minorities
                .iter()
                .any(|(site, during)| *site == event.site && during.contains(&event.returned))
        };
        let is_forbidden = |event: &&Event| {
            let error = event.result.as_ref().err();
            error.is_some_and(|it| (it.contains("OOM") && !has_no_majority(event)) || it == "HANGS")
        };
        if let Some(event) = events.iter().find(is_forbidden) {
            return vec![format!("out of memory, or no reply: {event:?}")];
        }
        if promises == Promises::Recovery {
            return Vec::new();
        }
        events.sort_by_key(|event| event.returned);
        let mut wrong = BTreeMap::new();
        let mut note = |kind: &'static str, is_wrong: bool, event: &Event| {
            if is_wrong {
                wrong.entry(kind).or_insert_with(|| format!("{kind}: {event:?}"));
            }
        };
        let is_strict = promises >= Promises::OneServer;
        let answered = || events.iter().filter_map(|it| Some((it, *it.result.as_ref().ok()?)));
        let failed =
            |what: What| events.iter().filter(move |it| it.what == what && it.result.is_err());
        let pushed: BTreeSet<i64> = answered()
            .filter_map(|(it, _)| if let What::Push(id) = it.what { Some(id) } else { None })
            .collect();
        let released: BTreeMap<i64, Duration> = events
            .iter()
            .filter_map(
                |it| if let What::Release(id) = it.what { Some((id, it.invoked)) } else { None },
            )
            .collect();
        let is_sum_known = is_strict || failed(What::Transfer).next().is_none();

        // For each key: the numbers that were handed out, and the highest one at each time.
        let mut numbers = BTreeMap::<&str, (BTreeSet<i64>, Vec<(Duration, i64)>)>::new();
        let (mut popped, mut held_until) = (BTreeSet::new(), BTreeMap::new());
        for (event, result) in answered() {
            match event.what {
                What::Take(key) | What::Read(key) => {
                    let (taken, highest) = numbers.entry(key).or_default();
                    let before = highest.partition_point(|(at, _)| *at < event.invoked);
                    let known = highest[..before].last().map_or(0, |(_, number)| *number);
                    note("stale read", result < known, event);
                    if event.what == What::Take(key) {
                        note("number twice", !taken.insert(result), event);
                        highest.push((event.returned, *taken.last().unwrap()));
                    }
                }
                What::Pop => note("element twice", result > 0 && !popped.insert(result), event),
                What::Job(id) => {
                    note(
                        "half a transaction",
                        result == 0 && (is_strict || pushed.contains(&id)),
                        event,
                    );
                }
                What::Lock(lock, id) if result > 0 => {
                    let until = released.get(&id).copied().unwrap_or(Duration::MAX);
                    let before = held_until.insert(lock, until);
                    note("lock twice", before > Some(event.returned), event);
                }
                What::Sum => note("half a transaction", is_sum_known && result != 0, event),
                What::Heard { number, before } if is_strict => {
                    note("message before its write", result < number, event);
                    note("messages out of order", number <= before, event);
                }
                _ => {}
            }
        }
        let lost: Vec<_> = pushed.difference(&popped).collect();
        if lost.len() > failed(What::Pop).count() {
            wrong.insert("lost", format!("lost elements: {lost:?}"));
        }

        let stops = self.stops.lock().unwrap();
        let is_stopped = |event: &Event| {
            let during = event.invoked..=event.returned;
            stops.iter().any(|(site, at)| *site == event.site && during.contains(at))
        };
        let error = events.iter().find(|event| event.result.is_err() && !is_stopped(event));
        let error = error.filter(|_| promises == Promises::NoErrors);
        wrong.into_values().chain(error.map(|event| format!("error: {event:?}"))).collect()
    }
}

#[test]
fn each_kind_of_violation_is_detected() {
    let (take, lock) = (What::Take("n"), What::Lock(0, 1));
    for (kind, results) in [
        ("stale read", vec![(take, 2), (What::Read("n"), 1)]),
        ("number twice", vec![(take, 1), (take, 1)]),
        ("element twice", vec![(What::Pop, 5), (What::Pop, 5)]),
        ("lost elements", vec![(What::Push(5), 1), (What::Pop, 0)]),
        ("lock twice", vec![(lock, 1), (What::Lock(0, 2), 1), (What::Release(1), 0)]),
        ("half a transaction", vec![(What::Sum, 3)]),
        ("half a transaction", vec![(What::Job(5), 0)]),
        ("message before its write", vec![(What::Heard { number: 2, before: 1 }, 1)]),
        ("messages out of order", vec![(What::Heard { number: 1, before: 2 }, 2)]),
    ] {
        let history = History::default();
        for (second, (what, result)) in (0..).zip(results) {
            let at = Duration::from_secs(second);
            history.note(Event { what, site: 0, invoked: at, returned: at, result: Ok(result) });
        }
        let found = history.check(Promises::NoErrors);
        assert!(found.len() == 1 && found[0].starts_with(kind), "{kind}: {found:?}");
    }
}

#[test]
fn only_node_without_majority_may_run_out_of_memory() {
    let seconds = Duration::from_secs;
    for (site, second, faults) in [(1, 5, 0), (2, 5, 1), (1, 3, 1), (1, 6, 1)] {
        let (history, at) = (History::default(), seconds(second));
        history.note_minority(1, seconds(4)..seconds(6));
        let result = Err("OOM".to_owned());
        history.note(Event { what: What::Churn, site, invoked: at, returned: at, result });
        assert_eq!(history.check(Promises::Recovery).len(), faults);
    }
}
