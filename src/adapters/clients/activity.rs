//! `Sampler`: finds the hottest keys and the busiest tokens from a sample of the requests.
//!
//! A request that is not in the sample only counts down a number of its thread. Keys are counted as in Misra and Gries, "Finding
//! repeated elements" (1982): memory is bounded, and a count is too low by at most a thousandth of all sampled keys.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::domain::Key;

use super::access::AuthorizedClient;

/// One in so many requests is sampled, on average.
const ONE_IN: u32 = 64;

/// Rates are those of the present window and the one before.
const WINDOW: Duration = Duration::from_secs(30);

/// How many keys a window counts. Longer keys are cut.
const MAX_KEYS: usize = 1_024;
const MAX_KEY_BYTES: usize = 1_024;

thread_local! {
    static UNTIL_SAMPLE: Cell<u32> = const { Cell::new(ONE_IN / 2) };
}

#[derive(Debug, Default)]
pub(crate) struct Sampler(Mutex<[Window; 2]>);

#[derive(Debug)]
struct Window {
    since: Instant,
    keys: HashMap<Vec<u8>, u32>,
    tokens: BTreeMap<Option<String>, u32>,
}

/// What the clients of one node do. Nodes send it to each other.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeActivity {
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    /// The calls, errors and nanoseconds of each Redis command and HTTP call.
    pub(crate) commands: Vec<(String, [u64; 3])>,
    /// Requests per second, by key and by token. A name can occur twice.
    pub(crate) keys: Vec<(Vec<u8>, f64)>,
    pub(crate) tokens: Vec<(Option<String>, f64)>,
    /// The number of Redis connections, by token.
    pub(crate) connections: BTreeMap<Option<String>, u64>,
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
    /// Takes note of a request. `keys` is only called if it is in the sample.
    #[inline]
    pub(crate) fn note(&self, client: &AuthorizedClient, keys: impl FnOnce() -> Vec<Key>) {
        match UNTIL_SAMPLE.get().checked_sub(1) {
            Some(left) => UNTIL_SAMPLE.set(left),
            None => self.sample(client, &keys()),
        }
    }

    #[cold]
    fn sample(&self, client: &AuthorizedClient, keys: &[Key]) {
        // With a fixed distance, it could always hit the same command of a loop.
        UNTIL_SAMPLE.set(rand::random_range(0..2 * ONE_IN - 1));
        let token = client.access().name().map(str::to_owned);
        let [_, window] = &mut *self.0.lock();
        let count = window.tokens.entry(token).or_default();
        *count = count.saturating_add(1);
        for key in keys {
            window.count(key.as_bytes());
        }
    }

    /// Begins a new window if it is time.
    pub(super) fn age(&self) {
        let [before, present] = &mut *self.0.lock();
        if present.since.elapsed() >= WINDOW {
            *before = std::mem::take(present);
        }
    }

    /// The rates of keys and tokens.
    pub(super) fn rates(&self) -> NodeActivity {
        let (mut all, windows) = (NodeActivity::default(), self.0.lock());
        let [before, _] = &*windows;
        let seconds = before.since.elapsed().as_secs_f64().max(1.0);
        let rate = |count: &u32| f64::from(*count) * f64::from(ONE_IN) / seconds;
        for Window { keys, tokens, .. } in &*windows {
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
    async fn a_hot_key_among_many_cold_ones_is_found_with_its_rate_and_forgotten_later() {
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
