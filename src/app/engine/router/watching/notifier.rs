//! `Notifier`: sends cache invalidations and keyspace events to Redis clients, for changes that no command
//! reports.
//!
//! Each node invalidates the caches of its own clients when its store changes. Only the primary publishes keyspace events, so
//! each arrives once, and a subscriber that reads the key sees the change. `stale_keys.rs` covers the keys of other nodes.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use lally_domain::{Event, InternalKey, Key, KeyedEntry, Timestamp};
use lally_ports::{BatchExecutor, Invalidation};
use tokio::time::Instant;

use crate::router::shards::Shards;
use crate::shard::shard::Shard;

use super::stale_keys::StaleKeys;

pub(crate) struct Notifier {
    executor: Arc<dyn BatchExecutor>,
    /// Weak, because the write path holds the replica, which holds this.
    path: Weak<Shard>,
    /// When this node started. The log replay finds keys that expired earlier. Their events must not be repeated.
    started: Timestamp,
    stale_keys: Arc<StaleKeys>,
}

impl Notifier {
    pub(crate) fn new(executor: Arc<dyn BatchExecutor>, shards: &Arc<Shards>) -> Self {
        let (path, started) = (Arc::downgrade(&shards.root), shards.root.replica.hlc.now());
        Self { executor, path, started, stale_keys: StaleKeys::serve(shards) }
    }

    /// Whether a client of any node needs invalidations from this one.
    fn is_needed(&self) -> bool {
        self.executor.has_caches() || self.stale_keys.has_followers()
    }

    /// Invalidates client caches for entries that were just stored.
    pub(crate) fn note_writes(&self, writes: &[&KeyedEntry], is_own_commit: bool) {
        if !self.is_needed() {
            return;
        }
        if writes.iter().any(|write| InternalKey::flushed_by(write).is_some()) {
            self.invalidate(Invalidation::All, is_own_commit);
        }
        let of_clients = writes.iter().filter(|write| !write.key.is_internal());
        let keys: Vec<_> = of_clients.map(|it| (&it.key, Some(it.entry.version))).collect();
        if !keys.is_empty() {
            self.invalidate(Invalidation::Keys(&keys), is_own_commit);
        }
    }

    /// Invalidates client caches for a key that changed without a write.
    pub(crate) fn note_change(&self, key: &Key) {
        if self.is_needed() {
            self.invalidate(Invalidation::Keys(&[(key, None)]), false);
        }
    }

    fn invalidate(&self, stale: Invalidation<'_>, is_own_commit: bool) {
        self.executor.invalidate(stale);
        let Some(root) = self.path.upgrade() else { return };
        if self.stale_keys.has_followers() {
            self.stale_keys.note(stale, &root.membership.layout());
        }
        if is_own_commit {
            return;
        }
        // Another node may have seen this change first, and its clients may have read the old value here since.
        let Some(message) = self.executor.invalidation_message(stale) else { return };
        let primary = match stale {
            Invalidation::Keys(changes) => {
                changes.iter().find_map(|(key, _)| root.primary_for(key))
            }
            Invalidation::All => root
                .shards
                .upgrade()
                .iter()
                .flat_map(|it| it.own_paths())
                .find(|it| it.role.view().is_me),
        };
        if let Some(primary) = primary {
            primary.publish(&[message]);
        }
    }

    /// Publishes the event for a key or fields that expired at `at`, unless that was before this node started.
    pub(crate) fn note_expiry(&self, event: Event, key: &Key, at: Timestamp) {
        if at >= self.started {
            self.notify(&[event], key);
        }
    }

    /// Publishes the events that are turned on, if this is the primary.
    pub(crate) fn notify(&self, events: &[Event], key: &Key) {
        let root = self.path.upgrade().filter(|it| it.replica.store().events().is_on());
        let Some(primary) = root.and_then(|it| it.primary_for(key)) else { return };
        let on = primary.replica.store().events();
        let wanted = events.iter().filter(|(class, _)| on.has(*class));
        let messages: Vec<Bytes> =
            wanted.map(|(_, name)| self.executor.event_message(on, name, key)).collect();
        primary.publish(&messages);
    }
}

impl Shard {
    /// Invalidates all client caches once per `failover_timeout` while this node misses commits, because it then
    /// cannot know which keys change. `last` is when it last did that, or was in sync.
    pub(crate) fn invalidate_while_behind(&self, last: &mut Instant) {
        let Some((notifier, shards)) = self.replica.feed.notifier.get().zip(self.shards.upgrade())
        else {
            return;
        };
        let executor = &notifier.executor;
        notifier.stale_keys.tick(&shards, executor);
        if !executor.has_caches() {
            return;
        }
        let is_in_sync = |path: &Arc<Self>| {
            let role = path.role.view();
            role.is_me
                || (role.primary.is_some()
                    && path.state.inbox.in_sync_with() == role.primary
                    && self.replica.log_health.waited() < self.role.timeout)
        };
        if shards.own_paths().iter().all(is_in_sync) {
            *last = Instant::now();
        } else if last.elapsed() >= self.role.timeout {
            *last = Instant::now();
            executor.invalidate(Invalidation::All);
        }
    }
}
