//! `Trackers`: which clients of this node cache which keys, and the invalidations for them.
//!
//! A node detects changes to the keys that it holds by watching its own store, so it needs no messages for them.
//! That covers writes through other nodes, repairs, expiry and eviction, and a failover loses nothing. Changes to
//! other keys come from their primaries, before or after the replies. `tracking.rs` has the commands.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use lally_domain::{Key, KeyHash, NodeId, Timestamp, Version, without_database};
use lally_ports::{ClientApi, Invalidation};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::execution::report::{Report, Written};
use crate::protocol::reply::CommandError;
use crate::protocol::texts::{REDIRECTED, decode_texts, encode_texts};
use crate::server::clients::ClientInfo;

use super::messages::{Delivery, held_bytes};

/// The memory limit for the tracked keys of all clients. Above it, unchanged keys are invalidated to make room.
const MAX_BYTES: usize = 64 << 20;

/// How many different prefixes all clients may have. Each change is compared with all of them.
const MAX_PREFIXES: usize = 1_024;

/// How many changes are held back for a client with `NOLOOP`. Further ones are sent, even if they are its own.
const MAX_HELD: usize = 16_384;

/// How many recent changes a node of a partitioned cluster keeps.
const MAX_RECENT: usize = 65_536;
const MAX_OWN: usize = 1_024;

/// The memory limit for invalidations that are queued for other nodes.
const MAX_OUTGOING_BYTES: usize = 32 << 20;

/// The connection that receives a client's invalidations.
#[derive(Clone)]
pub(crate) enum Target {
    Here(Arc<ClientInfo>),
    /// The client of another node with this id.
    Remote(u64),
}

pub(crate) struct Trackers {
    /// Whether any client tracks keys. Writes read this without the lock.
    is_on: AtomicBool,
    table: Mutex<Table>,
}

/// How much the clients of a node track, for `INFO`.
pub(crate) struct TrackingCounts {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    /// The number of pairs of a client and a key.
    pub(crate) items: usize,
    pub(crate) prefixes: usize,
}

type Ids = BTreeSet<u64>;

#[derive(Default)]
struct Table {
    clients: BTreeMap<u64, Tracker>,
    /// The clients that track each key name. As in Redis, a name covers its keys in all databases.
    keys: BTreeMap<Bytes, Ids>,
    prefixes: BTreeMap<Bytes, Ids>,
    bytes: usize,
    /// `tracking-table-max-keys`. 0 means no limit.
    max_keys: usize,
    /// The key that was last evicted from the table. Eviction continues after it, like a clock hand.
    hand: Bytes,
    outgoing: Vec<Outgoing>,
    outgoing_bytes: usize,
    has_outgoing: Arc<Notify>,
    /// The most recent changes, up to `position`. `position` stays 0 until they are first needed.
    recent: VecDeque<(KeyHash, Option<Version>)>,
    position: u64,
}

/// An invalidation for a client of another node.
struct Outgoing {
    /// The client that tracks the keys.
    client: Arc<ClientInfo>,
    /// The id of the client that gets the invalidation.
    target: u64,
    /// The encoded key names.
    names: Bytes,
}

struct Tracker {
    client: Arc<ClientInfo>,
    target: Target,
    keys: BTreeSet<Bytes>,
    /// Changes that arrived while the client was writing. Its report will show which are its own.
    held: Option<Vec<(Key, Version)>>,
    /// The client's recent writes, to recognize their changes after the reply. Maps the key and the first timestamp
    /// to the writing node and the end timestamp.
    own: BTreeMap<(KeyHash, Timestamp), (NodeId, Timestamp)>,
    /// The keys of `own`, oldest first.
    own_order: VecDeque<(KeyHash, Timestamp)>,
}

impl Default for Trackers {
    fn default() -> Self {
        Self {
            is_on: false.into(),
            table: Table { max_keys: 1_000_000, ..Table::default() }.into(),
        }
    }
}

impl Trackers {
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    /// Begins to track for a client, or changes its target and adds prefixes.
    pub(crate) fn start(
        &self,
        client: &Arc<ClientInfo>,
        target: Target,
        prefixes: &[Bytes],
    ) -> Result<(), CommandError> {
        let mut table = self.table.lock();
        let new = prefixes.iter().filter(|it| !table.prefixes.contains_key(*it)).count();
        if table.prefixes.len() + new > MAX_PREFIXES {
            return Err(format!(
                "ERR the clients of a node can track at most {MAX_PREFIXES} prefixes"
            )
            .into());
        }
        for prefix in prefixes {
            table.prefixes.entry(prefix.clone()).or_default().insert(client.id);
        }
        let (keys, held) =
            table.clients.remove(&client.id).map(|it| (it.keys, it.held)).unwrap_or_default();
        table.clients.insert(
            client.id,
            Tracker {
                client: Arc::clone(client),
                target,
                keys,
                held,
                own: BTreeMap::new(),
                own_order: VecDeque::new(),
            },
        );
        self.is_on.store(true, Ordering::SeqCst);
        Ok(())
    }

    pub(crate) fn stop(&self, id: u64) {
        let mut table = self.table.lock();
        for name in table.clients.remove(&id).into_iter().flat_map(|it| it.keys) {
            table.forget(id, &name);
        }
        table.prefixes.retain(|_, ids| !(ids.remove(&id) && ids.is_empty()));
        self.is_on.store(!table.clients.is_empty(), Ordering::SeqCst);
    }

    /// Registers keys for a client, so that the next change to each sends it an invalidation.
    pub(crate) fn remember<'a>(&self, id: u64, keys: impl Iterator<Item = &'a Key>) {
        let table = &mut *self.table.lock();
        let Some(tracker) = table.clients.get_mut(&id) else { return };
        for name in keys.map(name_of).filter(|name| tracker.keys.insert(name.clone())) {
            table.bytes += held_bytes(&name);
            table.keys.entry(name).or_default().insert(id);
        }
        table.make_room();
    }

    /// Sends invalidations to all affected clients, or only to the client `only`.
    pub(crate) fn invalidate(&self, stale: Invalidation<'_>, only: Option<u64>) {
        let mut table = self.table.lock();
        if only.is_none() && table.position > 0 {
            table.keep_recent(stale);
        }
        if let Invalidation::Keys(changes) = stale {
            return table.invalidate(changes, only);
        }
        let ids = only.map_or_else(|| table.clients.keys().copied().collect(), |id| vec![id]);
        for id in ids {
            let keys = table.clients.get_mut(&id).map(|it| std::mem::take(&mut it.keys));
            keys.into_iter().flatten().for_each(|name| table.forget(id, &name));
            table.send(id, Vec::new());
        }
    }

    /// Returns the current position in the log of changes, from which they can be [replayed](Self::repeat).
    pub(crate) fn position(&self) -> u64 {
        let mut table = self.table.lock();
        table.position = table.position.max(1);
        table.position
    }

    /// Sends a client invalidations for those of `keys` that changed after position `since`. If the log does not go
    /// back that far, all of them count as changed.
    pub(crate) fn repeat<'a>(&self, id: u64, keys: impl Iterator<Item = &'a Key>, since: u64) {
        let mut keys: Vec<_> = keys.map(|key| (KeyHash::of(key), key)).collect();
        keys.sort_unstable();
        let mut table = self.table.lock();
        let count = usize::try_from(table.position - since).ok().filter(|_| since > 0);
        let mut stale = Vec::new();
        if let Some(first) = count.and_then(|count| table.recent.len().checked_sub(count)) {
            for (hash, version) in table.recent.range(first..) {
                let same = keys
                    .iter()
                    .skip(keys.partition_point(|it| it.0 < *hash))
                    .take_while(|it| it.0 == *hash);
                stale.extend(same.map(|(_, key)| (*key, *version)));
            }
        } else {
            stale.extend(keys.iter().map(|(_, key)| (*key, None)));
        }
        table.invalidate(&stale, Some(id));
    }

    /// Holds back a client's invalidations until they are [released](Self::release).
    pub(crate) fn hold(&self, id: u64) {
        if let Some(tracker) = self.table.lock().clients.get_mut(&id) {
            tracker.held.get_or_insert_default();
        }
    }

    /// Sends a client the invalidations that were held back, except those for its own writes.
    pub(crate) fn release(&self, id: u64, report: &Report) {
        let mut table = self.table.lock();
        let Some(held) = table.clients.get_mut(&id).and_then(|it| it.held.take()) else { return };
        if table.position > 0
            && let Some(tracker) = table.clients.get_mut(&id)
        {
            tracker.keep_own(report);
        }
        let of_others = held.iter().filter(|(key, version)| !report.has_written(key, *version));
        table.invalidate(&of_others.map(|(key, _)| (key, None)).collect::<Vec<_>>(), Some(id));
    }

    pub(crate) fn max_keys(&self) -> usize {
        self.table.lock().max_keys
    }

    pub(crate) fn set_max_keys(&self, max_keys: usize) {
        let mut table = self.table.lock();
        table.max_keys = max_keys;
        table.make_room();
    }

    pub(crate) fn counts(&self) -> TrackingCounts {
        let table = self.table.lock();
        let items = table.clients.values().map(|it| it.keys.len()).sum();
        TrackingCounts {
            clients: table.clients.len(),
            keys: table.keys.len(),
            items,
            prefixes: table.prefixes.len(),
        }
    }

    /// Sends invalidations to targets on other nodes. If one is not confirmed, its client is disconnected. Never returns.
    pub(crate) async fn keep_forwarding(&self, api: &dyn ClientApi) {
        let has_outgoing = Arc::clone(&self.table.lock().has_outgoing);
        loop {
            has_outgoing.notified().await;
            let outgoing = {
                let mut table = self.table.lock();
                table.outgoing_bytes = 0;
                std::mem::take(&mut table.outgoing)
            };
            let mut texts = vec![Bytes::from_static(REDIRECTED)];
            for Outgoing { target, names, .. } in &outgoing {
                texts.extend([Bytes::copy_from_slice(&target.to_be_bytes()), names.clone()]);
            }
            let answers = api.ask_all(encode_texts(&texts)).await;
            let reached: BTreeSet<Bytes> = answers.iter().flat_map(decode_texts).collect();
            for Outgoing { client, target, .. } in outgoing {
                if !reached.contains(&target.to_be_bytes()[..]) {
                    client.kill.cancel();
                }
            }
        }
    }
}

impl Table {
    fn keep_recent(&mut self, stale: Invalidation<'_>) {
        let Invalidation::Keys(changes) = stale else {
            self.position += 1;
            return self.recent.clear();
        };
        for (key, version) in changes {
            if self.recent.len() == MAX_RECENT {
                self.recent.pop_front();
            }
            self.recent.push_back((KeyHash::of_bytes(key.as_bytes()), *version));
            self.position += 1;
        }
    }

    fn invalidate(&mut self, changes: &[(&Key, Option<Version>)], only: Option<u64>) {
        // As in Redis, a client gets one message for each prefix.
        let mut broadcasts = BTreeMap::<_, BTreeSet<Bytes>>::new();
        for (key, version) in changes {
            let name = without_database(key.as_bytes());
            let mut is_notified = |id: &u64| {
                only.is_none_or(|only| only == *id)
                    && self.clients.get_mut(id).is_some_and(|it| {
                        !it.has_written(key, *version) && !it.try_hold(key, *version)
                    })
            };
            for (prefix, ids) in self.prefixes.iter().filter(|(it, _)| name.starts_with(it)) {
                for id in ids.iter().copied().filter(&mut is_notified) {
                    broadcasts.entry((id, prefix.clone())).or_default().insert(name_of(key));
                }
            }
            let readers: Vec<_> =
                self.keys.get(name).into_iter().flatten().copied().filter(is_notified).collect();
            for id in readers {
                self.forget(id, name);
                self.send(id, vec![name_of(key)]);
            }
        }
        for ((id, _), names) in broadcasts {
            self.send(id, names.into_iter().collect());
        }
    }

    fn forget(&mut self, id: u64, name: &[u8]) {
        if let Some(tracker) = self.clients.get_mut(&id) {
            tracker.keys.remove(name);
        }
        if let Some(ids) = self.keys.get_mut(name)
            && ids.remove(&id)
        {
            self.bytes -= held_bytes(name);
            if ids.is_empty() {
                self.keys.remove(name);
            }
        }
    }

    fn make_room(&mut self) {
        while self.bytes > MAX_BYTES || (1..self.keys.len()).contains(&self.max_keys) {
            let behind = self.keys.range(self.hand.clone()..).find(|(name, _)| **name != self.hand);
            let Some((name, ids)) = behind.or(self.keys.first_key_value()) else { return };
            let name = name.clone();
            for id in ids.clone() {
                self.forget(id, &name);
                self.send(id, vec![name.clone()]);
            }
            self.hand = name;
        }
    }

    fn send(&mut self, id: u64, names: Vec<Bytes>) {
        let Some(Tracker { client, target, .. }) = self.clients.get(&id) else { return };
        match target {
            Target::Here(target) if target.is_gone() => {
                client.deliver(Delivery::BrokenRedirect(target.id));
            }
            Target::Here(target) => target.deliver(Delivery::Invalidation(names)),
            Target::Remote(_) if self.outgoing_bytes > MAX_OUTGOING_BYTES => client.kill.cancel(),
            Target::Remote(target) => {
                let names = encode_texts(&names);
                self.outgoing_bytes += held_bytes(&names);
                self.outgoing.push(Outgoing { client: Arc::clone(client), target: *target, names });
                self.has_outgoing.notify_one();
            }
        }
    }
}

impl Tracker {
    fn keep_own(&mut self, report: &Report) {
        for (key, Written { node, times }) in &report.writes {
            let start = (KeyHash::of(key), times.start);
            self.own.insert(start, (*node, times.end));
            self.own_order.push_back(start);
            if self.own_order.len() > MAX_OWN
                && let Some(oldest) = self.own_order.pop_front()
            {
                self.own.remove(&oldest);
            }
        }
    }

    /// Whether a change is one of the writes that were [kept](Self::keep_own).
    fn has_written(&self, key: &Key, version: Option<Version>) -> bool {
        let Some(Version { timestamp, node }) = version.filter(|_| !self.own.is_empty()) else {
            return false;
        };
        let hash = KeyHash::of_bytes(key.as_bytes());
        let last = self.own.range((hash, Timestamp::default())..=(hash, timestamp)).next_back();
        last.is_some_and(|(_, (writer, end))| *writer == node && timestamp < *end)
    }

    /// Holds a change back if it may be the client's own.
    fn try_hold(&mut self, key: &Key, version: Option<Version>) -> bool {
        let held = self.held.as_mut().filter(|held| held.len() < MAX_HELD);
        held.zip(version).map(|(held, version)| held.push((key.clone(), version))).is_some()
    }
}

fn name_of(key: &Key) -> Bytes {
    Bytes::copy_from_slice(without_database(key.as_bytes()))
}
