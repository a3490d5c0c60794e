//! `Notifier`: tells Redis clients of changes that no command of theirs reports.
//!
//! Each node invalidates the caches of its own clients when its store changes. Only the home node publishes keyspace events, so
//! each arrives once, and a subscriber that reads the key sees the change.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use tokio::time::Instant;

use crate::app::write::write_path::WritePath;
use crate::domain::{Event, InternalKey, Key, KeyedEntry, Timestamp};
use crate::ports::{Invalidation, Programs};

pub(crate) struct Notifier {
    programs: Arc<dyn Programs>,
    /// Weak, because the write path holds the replica, which holds this.
    path: Weak<WritePath>,
    /// The replay of the log finds keys that have expired before this time. Their events must not be repeated.
    started: Timestamp,
}

impl Notifier {
    pub(crate) fn new(programs: Arc<dyn Programs>, path: &Arc<WritePath>) -> Self {
        Self { programs, path: Arc::downgrade(path), started: path.replica.hlc.now() }
    }

    /// These entries are in the store now.
    pub(crate) fn note_writes(&self, writes: &[&KeyedEntry], is_own_commit: bool) {
        if !self.programs.has_caches() {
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
        if self.programs.has_caches() {
            self.invalidate(Invalidation::Keys(&[(key, None)]), false);
        }
    }

    fn invalidate(&self, stale: Invalidation<'_>, is_own_commit: bool) {
        self.programs.invalidate(stale);
        // Another node may have seen this change first, and its clients may have read the old value here since.
        if !is_own_commit && let Some(home) = self.home() {
            home.publish(self.programs.invalidation_message(stale).as_slice());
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
        let Some(home) = self.home() else { return };
        let on = home.replica.store().events();
        let wanted = events.iter().filter(|(class, _)| on.has(*class));
        let messages: Vec<Bytes> =
            wanted.map(|(_, name)| self.programs.event_message(on, name, key)).collect();
        home.publish(&messages);
    }

    fn home(&self) -> Option<Arc<WritePath>> {
        self.path.upgrade().filter(|path| path.role.view().is_me)
    }
}

impl WritePath {
    /// A node that misses commits cannot tell its clients which keys change. So it invalidates all keys, once in each
    /// `failover_timeout`. `last` is when it last did that, or was in sync.
    pub(crate) fn invalidate_while_behind(&self, last: &mut Instant) {
        let Some(programs) = self.state.programs.get().filter(|it| it.has_caches()) else { return };
        let role = self.role.view();
        let follows = role.home.is_some()
            && self.state.inbox.in_sync_with() == role.home
            && self.replica.log_health.waited() < self.role.timeout;
        if role.is_me || follows {
            *last = Instant::now();
        } else if last.elapsed() >= self.role.timeout {
            *last = Instant::now();
            programs.invalidate(Invalidation::All);
        }
    }
}
