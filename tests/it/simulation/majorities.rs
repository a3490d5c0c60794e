//! HTTP clients that use only majority quorums, and the checks on their results. Unlike `checks.rs`, these look
//! only at replies, so they need not know which nodes hold a key.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use lally::domain::{Key, Partition, Value};
use lally::ports::{RequestOptions, Verdict};
use tokio::time::sleep;

use super::churn::LATE;
use super::redis_checks::{Event, What};
use super::redis_clients::Client;
use super::sessions::by_majority;

/// The keys with the lowest numbers are counters. The others are overwritten and removed.
const COUNTERS: u64 = 6;

/// Most requests are for the keys below this one. The others rest for long enough that their tombstones are dropped.
const HOT_KEYS: u64 = 16;
const KEYS: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    /// Writes this value. The value 0 deletes the key.
    Write(i64),
    Increment,
    Read,
}

/// The calls for each key. The result of a read is the value, or 0.
#[derive(Default)]
pub struct Majorities {
    calls: RefCell<BTreeMap<u64, Vec<(Action, Event)>>>,
    last_value: Cell<i64>,
}

fn key(number: u64) -> Key {
    Key::new(format!("http{number}")).unwrap()
}

impl Majorities {
    pub async fn run(&self, client: Client<'_>, is_over: &Cell<bool>) {
        let world = client.world();
        while !is_over.get() {
            sleep(client.pause()).await;
            let number = world.pick(0..if world.chance(700) { HOT_KEYS } else { KEYS });
            self.last_value.update(|it| it + 1);
            let action = match world.pick(0..10) {
                0..5 => Action::Read,
                _ if number < COUNTERS => Action::Increment,
                5..8 => Action::Write(self.last_value.get()),
                _ => Action::Write(0),
            };
            self.call(&client, number, action).await;
        }
    }

    /// Sends one request, records it, and returns whether it succeeded.
    async fn call(&self, client: &Client<'_>, number: u64, action: Action) -> bool {
        let (node, world) = (client.pick_node().await, client.world());
        let (api, site, invoked) = (&node.client, node.site, world.now());
        let options = RequestOptions { timeout: None, ..by_majority() };
        let answering = match action {
            Action::Write(0) => api.remove(key(number), options),
            Action::Write(value) => api.add(key(number), Value::new(value.to_string()), options),
            Action::Increment => api.increment(key(number), 1, options),
            Action::Read => api.get(key(number), options),
        };
        let result = match node.stopped.run_until_cancelled(world.held(site, answering)).await {
            Some(Ok(answer)) if answer.verdict == Verdict::Success => {
                Ok(answer.value.map_or(0, |it| it.as_number().unwrap()))
            }
            other => Err(format!("{other:?}")),
        };
        let event = Event { what: What::Churn, site, invoked, returned: world.now(), result };
        let partition = Partition::of(key(number).as_bytes());
        client.note(&event, &(key(number), partition, action, invoked, &event.result));
        self.calls.borrow_mut().entry(number).or_default().push((action, event.clone()));
        event.result.is_ok()
    }

    /// Reads all keys once more. Returns the first fault.
    pub async fn check(&self, client: &Client<'_>) -> Option<String> {
        for number in 0..KEYS {
            if !self.call(client, number, Action::Read).await {
                return Some(format!("{} cannot be read in the end", key(number)));
            }
        }
        self.calls.borrow().iter().find_map(|(number, calls)| {
            let wrong = calls.iter().find(|call| is_wrong(*number < COUNTERS, call, calls))?;
            Some(format!("wrong value of {}: {wrong:?}", key(*number)))
        })
    }
}

/// Whether an answer misses an earlier change, or shows one that no client has made.
fn is_wrong(is_counter: bool, (action, call): &(Action, Event), calls: &[(Action, Event)]) -> bool {
    let (Action::Read | Action::Increment, &Ok(value)) = (action, &call.result) else {
        return false;
    };
    let mut begun =
        calls.iter().filter(|(action, it)| *action != Action::Read && it.invoked <= call.returned);
    let done = begun.clone().filter(|(_, it)| it.result.is_ok() && it.returned < call.invoked);
    if is_counter {
        let least = done.count() + usize::from(*action == Action::Increment);
        return !(least..=begun.count()).contains(&usize::try_from(value).unwrap());
    }
    let last = done.map(|(_, it)| it.invoked).max();
    let is_current = begun.any(|(action, it)| {
        let late = if it.result.is_ok() { Duration::ZERO } else { LATE };
        *action == Action::Write(value) && Some(it.returned + late) >= last
    });
    !(is_current || (value == 0 && last.is_none()))
}

#[test]
fn only_last_value_and_exact_count_are_accepted() {
    for (changes, right) in [
        ([Action::Write(1), Action::Write(2)], 2),
        ([Action::Write(1), Action::Write(0)], 0),
        ([Action::Increment; 2], 2),
    ] {
        for value in 0..4 {
            let calls =
                (0..).zip([changes[0], changes[1], Action::Read]).map(|(second, action)| {
                    let (at, result) = (Duration::from_secs(second), Ok(value));
                    (
                        action,
                        Event { what: What::Churn, site: 0, invoked: at, returned: at, result },
                    )
                });
            let calls: Vec<_> = calls.collect();
            assert_eq!(
                is_wrong(changes[0] == Action::Increment, &calls[2], &calls),
                value != right
            );
        }
    }
}
