//! `Sampler`: finds the hottest keys and the busiest tokens from a sample of the requests.
//!
//! A request that is not sampled only decrements a thread-local counter. Keys are counted as in Misra and Gries,
//! "Finding repeated elements" (1982): memory is bounded, and a count is too low by at most a thousandth of all
//! sampled keys.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use lally_domain::Key;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::access::AuthorizedClient;

/// On average, one in this many requests is sampled.
const ONE_IN: u32 = 64;

/// The length of a sampling window. Rates cover the current window and the previous one.
const WINDOW: Duration = Duration::from_secs(30);

/// How many keys a window counts. Keys longer than `MAX_KEY_BYTES` are truncated.
const MAX_KEYS: usize = 1_024;
const MAX_KEY_BYTES: usize = 1_024;

thread_local! {
    static UNTIL_SAMPLE: Cell<u32> = const { Cell::new(ONE_IN / 2) };
}

/// Counts a sample of the requests, by key and by token.
#[derive(Debug, Default)]
pub struct Sampler(Mutex<Windows>);

#[derive(Debug, Default)]
struct Windows {
    previous: Window,
    current: Window,
}

#[derive(Debug)]
struct Window {
    since: Instant,
    keys: HashMap<Vec<u8>, u32>,
    tokens: BTreeMap<Option<String>, u32>,
}

/// Statistics about the clients of one node. Nodes send them to each other.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NodeActivity {
    /// Lookups that found their key.
    pub hits: u64,
    /// Lookups that did not find their key.
    pub misses: u64,
    /// The totals of each Redis command and HTTP call that was used.
    pub commands: Vec<CallTotals>,
    /// Requests per second, by key. A key can occur twice.
    pub keys: Vec<(Vec<u8>, f64)>,
    /// Requests per second, by the name of the token. A name can occur twice.
    pub tokens: Vec<(Option<String>, f64)>,
    /// The number of Redis connections, by token.
    pub connections: BTreeMap<Option<String>, u64>,
}

/// The totals of one Redis command or HTTP call.
#[derive(Debug, Serialize, Deserialize)]
pub struct CallTotals {
    /// The name of the command, or the path of the call.
    pub name: String,
    /// How many requests there were.
    pub calls: u64,
    /// How many of them did not succeed.
    pub errors: u64,
    /// Their total time, in nanoseconds.
    pub nanos: u64,
}

impl Default for Window {
    fn default() -> Self {
        Self { since: Instant::now(), keys: HashMap::new(), tokens: BTreeMap::new() }
    }
}

impl Window {
    fn count(&mut self, key: &[u8]) {
        let key = key.get(..MAX_KEY_BYTES).unwrap_or(key);
        if let Some(count) = self.keys.get_mut(key) {
            *count = count.saturating_add(1);
        } else if self.keys.len() < MAX_KEYS {
            self.keys.insert(key.to_vec(), 1);
        } else {
            self.keys.retain(|_, count| {
                *count -= 1;
                *count > 0
            });
        }
    }
}

impl Sampler {
    /// Records a request. `keys` is only called if the request is sampled.
    #[inline]
    pub fn note(&self, client: &AuthorizedClient, keys: impl FnOnce() -> Vec<Key>) {
        match UNTIL_SAMPLE.get().checked_sub(1) {
            Some(left) => UNTIL_SAMPLE.set(left),
            None => self.sample(client, &keys()),
        }
    }

    #[cold]
    fn sample(&self, client: &AuthorizedClient, keys: &[Key]) {
        // A fixed interval could always hit the same command of a client's loop.
        UNTIL_SAMPLE.set(rand::random_range(0..2 * ONE_IN - 1));
        let token = client.access().name().map(str::to_owned);
        let window = &mut self.0.lock().current;
        let count = window.tokens.entry(token).or_default();
        *count = count.saturating_add(1);
        for key in keys {
            window.count(key.as_bytes());
        }
    }

    /// Starts a new window if the current one has ended.
    pub(super) fn age(&self) {
        let Windows { previous, current } = &mut *self.0.lock();
        if current.since.elapsed() >= WINDOW {
            *previous = std::mem::take(current);
        }
    }

    /// The rates of keys and tokens.
    pub(super) fn rates(&self) -> NodeActivity {
        let (mut all, windows) = (NodeActivity::default(), self.0.lock());
        let Windows { previous, current } = &*windows;
        let seconds = previous.since.elapsed().as_secs_f64().max(1.0);
        let rate = |count: &u32| f64::from(*count) * f64::from(ONE_IN) / seconds;
        for Window { keys, tokens, .. } in [previous, current] {
            // One sample may be the only request for a key.
            let repeated = keys.iter().filter(|(_, count)| **count > 1);
            all.keys.extend(repeated.map(|(key, count)| (key.clone(), rate(count))));
            all.tokens.extend(tokens.iter().map(|(name, count)| (name.clone(), rate(count))));
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hot_key_is_detected_with_its_rate_and_ages_out() {
        let sampler = Sampler::default();
        for number in 0..600_000 {
            let name = || if number % 4 == 0 { "hot".to_owned() } else { number.to_string() };
            sampler.note(&AuthorizedClient::ANYBODY, || vec![Key::new(name()).unwrap()]);
        }
        let after_a_window = async || {
            tokio::time::advance(WINDOW).await;
            sampler.age();
            sampler.rates().keys
        };
        let keys = after_a_window().await;
        let (_, rate) = keys.iter().find(|(key, _)| key == b"hot").unwrap();
        assert!(keys.len() <= MAX_KEYS && (4_000.0..6_000.0).contains(rate), "{rate}");
        assert!(after_a_window().await.is_empty());
    }
}
