//! Keys that expire: clients write them with a time to live, extend them, read and remove them.
//!
//! That all nodes end with the same entries is checked like that of other keys, by their digests. What is
//! checked here is what clients see: no value outlives its expiry, none disappears before it, and nodes free
//! the memory of what has expired.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lally::app::Keyspace;
use lally::domain::{BucketSet, Key, QuorumSpec, Timestamp, Value};
use lally::ports::{Answer, ExpiryCondition, RequestOptions, Verdict};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::cluster::{Cluster, REQUEST_TIMEOUT};
use super::history::Evidence;
use super::world::{Detail, EPOCH};

/// The first letter of these keys. The other checks leave them out.
pub const PREFIX: &str = "s";

const KEYS: u64 = 15;

/// How far two clocks may be apart, and a little for the time between looking at one and the answer.
const SKEW: Duration = Duration::from_millis(700);

/// After this time, the memory of an expired value is free: 15 seconds and a few moments.
const FREED_AFTER: Duration = Duration::from_secs(17);

/// Whether other checks leave out this key.
pub fn is_session(key: &Key) -> bool {
    key.as_bytes().starts_with(PREFIX.as_bytes())
}

/// The options of a request to a majority.
pub fn by_majority() -> RequestOptions {
    RequestOptions {
        quorum: Some(QuorumSpec::Majority),
        timeout: Some(REQUEST_TIMEOUT),
        ..RequestOptions::default()
    }
}

/// One request, always to a majority.
#[derive(Debug, Clone)]
pub struct Request {
    key: Key,
    kind: Kind,
    invoked: Duration,
    returned: Duration,
    /// The reply, or `None` if the outcome is unknown.
    answer: Option<Answer>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Kind {
    /// Writes a value with an optional time to live.
    Write(String, Option<Duration>),
    Extend(Option<Duration>),
    Read,
    Remove,
}

/// Runs one client until `until`.
pub async fn run(cluster: Arc<Cluster>, number: u8, until: Instant) {
    let mut random = StdRng::seed_from_u64(cluster.world.pick(0..u64::MAX));
    let mut writes = 0;
    while Instant::now() < until {
        let Some(through) = cluster.next_node(&mut random).await else { continue };
        let key = Key::new(format!("{PREFIX}{}", random.random_range(0..KEYS))).unwrap();
        let ttl = match random.random_range(0..10) {
            0 => None,
            1 => Some(Duration::from_secs(3_600)),
            _ => Some(Duration::from_millis(random.random_range(500..8_000))),
        };
        let kind = match random.random_range(0..10) {
            0..3 => {
                writes += 1;
                Kind::Write(format!("{PREFIX}{number}-{writes}"), ttl)
            }
            3..5 => Kind::Extend(ttl),
            5..9 => Kind::Read,
            _ => Kind::Remove,
        };
        let (world, site) = (Arc::clone(&cluster.world), through.site);
        world.note("asked", site, site, Detail::Text(format!("{key} {kind:?}")));
        let invoked = world.now();
        let options = by_majority();
        let client = &through.client;
        let answering = async {
            let key = key.clone();
            match &kind {
                Kind::Write(text, ttl) => {
                    client.add(key, Value::new(text), RequestOptions { ttl: *ttl, ..options }).await
                }
                Kind::Extend(ttl) => {
                    client.expire(key, *ttl, ExpiryCondition::Exists, options).await
                }
                Kind::Read => client.get(key, options).await,
                Kind::Remove => client.remove(key, options).await,
            }
        };
        let answering = world.held(site, answering);
        let answer = tokio::select! {
            biased;
            () = through.stopped.cancelled() => None,
            answer = answering => answer.ok(),
        };
        let returned = world.now();
        world.note("answered", site, site, Detail::Text(format!("{key} {answer:?}")));
        cluster.records().sessions.push(Request { key, kind, invoked, returned, answer });
    }
}

/// The keys whose values are still in the memory of a node, although they expired long ago.
pub fn kept_too_long(store: &Keyspace, now: Timestamp) -> Vec<Key> {
    let freed_after = u64::try_from(FREED_AFTER.as_nanos()).unwrap();
    let long_ago = Timestamp::from_nanos(now.as_nanos() - freed_after);
    let keys = store.keys_in(&BucketSet::all());
    keys.filter(|key| {
        let state = store.read(key);
        let has_value =
            state.own.as_ref().is_some_and(|own| own.value().is_some() && !own.is_freed());
        has_value && state.has_expired(|| long_ago)
    })
    .collect()
}

/// Checks that keys are visible until they expire and not after, and that their memory is freed.
pub fn sessions_are_right(evidence: &Evidence) -> Vec<String> {
    let mut found: Vec<String> = evidence
        .kept_too_long
        .iter()
        .map(|(site, key)| format!("site {site} keeps {key:?} although it has expired"))
        .collect();
    let mut by_key: BTreeMap<&Key, Vec<&Request>> = BTreeMap::new();
    for request in &evidence.sessions {
        by_key.entry(&request.key).or_default().push(request);
    }
    let loses = evidence.loses_data || evidence.reckless || evidence.apart;
    let loses = loses || !evidence.stopped_unsafely.is_empty();
    // A wrong clock may expire keys early or late.
    let is_judged = |read: &&&Request| {
        read.kind == Kind::Read
            && evidence.clocks_wrong_since.is_none_or(|since| read.returned < since)
    };
    for requests in by_key.values() {
        for read in requests.iter().filter(is_judged) {
            let Some(answer) = &read.answer else { continue };
            let frozen = read.returned.saturating_sub(read.invoked);
            if let Some(expires) = answer.expires
                && since_begin(expires) + SKEW + frozen < read.invoked
            {
                found.push(format!("{read:?} shows what had expired"));
            }
            if !loses && answer.verdict == Verdict::Success && is_by_majority(evidence, read) {
                found.extend(wrong_read(evidence, requests, read));
            }
        }
    }
    found
}

/// What is wrong with a read of a key that did not change meanwhile.
fn wrong_read(evidence: &Evidence, requests: &[&Request], read: &Request) -> Option<String> {
    let changes = requests.iter().filter(|request| request.kind != Kind::Read);
    let before = changes.filter(|change| change.invoked < read.returned);
    let last = before.max_by_key(|change| change.invoked)?;
    // Everything before must certainly have happened before the last change, which is over.
    let certain = requests.iter().filter(|request| request.kind != Kind::Read).all(|change| {
        let has_ended = change.returned < last.invoked && is_certain(evidence, change);
        std::ptr::eq(*change, *last) || change.invoked > read.returned || has_ended
    });
    if !certain || !is_certain(evidence, last) || last.returned >= read.invoked {
        return None;
    }
    let (Some(done), Some(shown)) = (&last.answer, &read.answer) else { return None };
    let expires = done.expires.map(since_begin);
    let is_live = expires.is_none_or(|expires| read.returned + SKEW < expires);
    let is_over = expires.is_some_and(|expires| read.invoked > expires + SKEW);
    let is_wrong = match &last.kind {
        Kind::Write(text, _) if is_live => {
            shown.value.as_ref().and_then(Value::as_text) != Some(text)
        }
        Kind::Extend(_) if done.timestamp.is_some() && is_live => shown.value.is_none(),
        Kind::Write(..) | Kind::Extend(_) => is_over && shown.value.is_some(),
        Kind::Remove => shown.value.is_some(),
        Kind::Read => false,
    };
    is_wrong.then(|| format!("{read:?}\n    is wrong after\n    {last:?}"))
}

fn is_certain(evidence: &Evidence, change: &Request) -> bool {
    let answer = change.answer.as_ref();
    answer.is_some_and(|answer| answer.verdict == Verdict::Success)
        && is_by_majority(evidence, change)
}

/// Whether the quorum of `request` was a majority of all replicas that counted at any time during it.
fn is_by_majority(evidence: &Evidence, request: &Request) -> bool {
    let required = request.answer.as_ref().map_or(0, |answer| answer.required as usize);
    2 * required > evidence.replicas_between(request.invoked, request.returned)
}

fn since_begin(time: Timestamp) -> Duration {
    Duration::from_nanos(time.as_nanos().saturating_sub(EPOCH))
}
