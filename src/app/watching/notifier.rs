//! `Notifier`: tells Redis clients of changes that no command of theirs reports.
//!
//! Each node invalidates the caches of its own clients when its store changes. Only the home node publishes keyspace events, so
//! each arrives once, and a subscriber that reads the key sees the change. `stale_keys.rs` covers the keys of other nodes.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use tokio::time::Instant;

use super::stale_keys::StaleKeys;
use crate::app::layout::shards::Shards;
use crate::app::write::write_path::WritePath;
use crate::domain::{Event, InternalKey, Key, KeyedEntry, Timestamp};
use crate::ports::{Invalidation, Programs};

pub(crate) struct Notifier {
    programs: Arc<dyn Programs>,
    /// Weak, because the write path holds the replica, which holds this.
    path: Weak<WritePath>,
    /// The replay of the log finds keys that have expired before this time. Their events must not be repeated.
    started: Timestamp,
    stale_keys: Arc<StaleKeys>,
}

impl Notifier {
    pub(crate) fn new(programs: Arc<dyn Programs>, shards: &Arc<Shards>) -> Self {
        let (path, started) = (Arc::downgrade(&shards.root), shards.root.replica.hlc.now());
        Self { programs, path, started, stale_keys: StaleKeys::serve(shards) }
    }

    /// Whether a client of any node needs invalidations from this one.
    fn is_needed(&self) -> bool {
        self.programs.has_caches() || self.stale_keys.has_followers()
    }

    /// These entries are in the store now.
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

    /// A key has changed without a write.
    pub(crate) fn note_change(&self, key: &Key) {
        if self.is_needed() {
            self.invalidate(Invalidation::Keys(&[(key, None)]), false);
        }
    }

    fn invalidate(&self, stale: Invalidation<'_>, is_own_commit: bool) {
        self.programs.invalidate(stale);
        let Some(root) = self.path.upgrade() else { return };
        if self.stale_keys.has_followers() {
            self.stale_keys.note(stale, &root.members.layout());
        }
        if is_own_commit {
            return;
        }
        // Another node may have seen this change first, and its clients may have read the old value here since.
        let Some(message) = self.programs.invalidation_message(stale) else { return };
        let home = match stale {
            Invalidation::Keys(changes) => changes.iter().find_map(|(key, _)| root.home_for(key)),
            Invalidation::All => root
                .shards
                .upgrade()
                .iter()
                .flat_map(|it| it.own_paths())
                .find(|it| it.role.view().is_me),
        };
        if let Some(home) = home {
            home.publish(&[message]);
        }
    }

    /// A key, or some of its fields, expired at this time.
    pub(crate) fn note_expiry(&self, event: Event, key: &Key, at: Timestamp) {
        if at >= self.started {
            self.notify(&[event], key);
        }
    }

    /// Publishes the events that are turned on, if this is the home node.
    pub(crate) fn notify(&self, events: &[Event], key: &Key) {
        let root = self.path.upgrade().filter(|it| it.replica.store().events().is_on());
        let Some(home) = root.and_then(|it| it.home_for(key)) else { return };
        let on = home.replica.store().events();
        let wanted = events.iter().filter(|(class, _)| on.has(*class));
        let messages: Vec<Bytes> =
            wanted.map(|(_, name)| self.programs.event_message(on, name, key)).collect();
        home.publish(&messages);
    }
}

impl WritePath {
    /// A node that misses commits cannot tell its clients which keys change. So it invalidates all keys, once in each
    /// `failover_timeout`. `last` is when it last did that, or was in sync.
    pub(crate) fn invalidate_while_behind(&self, last: &mut Instant) {
        let Some((notifier, shards)) = self.replica.feed.notifier.get().zip(self.shards.upgrade())
        else {
            return;
        };
        let programs = &notifier.programs;
        notifier.stale_keys.tick(&shards, programs);
        if !programs.has_caches() {
            return;
        }
        let is_in_sync = |path: &Arc<Self>| {
            let role = path.role.view();
            role.is_me
                || (role.home.is_some()
                    && path.state.inbox.in_sync_with() == role.home
                    && self.replica.log_health.waited() < self.role.timeout)
        };
        if shards.own_paths().iter().all(is_in_sync) {
            *last = Instant::now();
        } else if last.elapsed() >= self.role.timeout {
            *last = Instant::now();
            programs.invalidate(Invalidation::All);
        }
    }
}
