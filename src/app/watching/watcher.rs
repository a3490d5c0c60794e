//! `Watcher`: the changes of some keys, for one client.
//!
//! First come all matching keys, if the client wants them or has missed too much. Changes that happen meanwhile come
//! afterwards. So in the end the client knows the present state, whatever happened in between.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use crate::app::hooks::chain::HookChain;
use crate::app::replica::replica::Replica;
use crate::app::runtime::lifecycle::Lifecycle;
use crate::domain::{ChangedKey, Cursor, Entry, Found, Key, KeyType, NodeId, ReadTarget};
use crate::ports::{Change, ChangeStream, Changes, Watch, WatchStart};

/// The maximum number of changes, and of bytes in their values, that are sent together.
const CHUNK_CHANGES: usize = 256;
const CHUNK_BYTES: usize = 256 * 1_024;

/// The position of a client that does not have all keys yet. No node knows it, so a client that reconnects with it
/// gets a reset.
const INCOMPLETE: &str = "incomplete";

/// How long a call waits for a change.
const WAIT: Duration = Duration::from_secs(1);

/// The process whose changes are numbered: a node, and how often it has started.
pub(crate) type FeedEpoch = (NodeId, u64);

pub(crate) struct Watcher {
    replica: Arc<Replica>,
    lifecycle: Arc<Lifecycle>,
    hooks: Arc<HookChain>,
    epoch: FeedEpoch,
    prefix: Vec<u8>,
    /// The number of the next change.
    next: u64,
    /// Where the listing of all keys continues, while it runs.
    listing: Option<Cursor>,
    /// What the client is told before anything else.
    first: Option<Change>,
    /// Whether the client is still to be told that it knows everything.
    is_syncing: bool,
    /// Keys and members to be sent.
    keys: VecDeque<ChangedKey>,
    /// Keys whose members come next.
    listed: VecDeque<ReadTarget>,
}

impl Watcher {
    pub(crate) fn new(
        replica: Arc<Replica>,
        lifecycle: Arc<Lifecycle>,
        hooks: Arc<HookChain>,
        epoch: FeedEpoch,
        watch: Watch,
    ) -> Self {
        let end = replica.feed.turn_on();
        let mut watcher = Self {
            replica,
            lifecycle,
            hooks,
            epoch,
            prefix: watch.prefix,
            next: end,
            listing: None,
            first: None,
            is_syncing: true,
            keys: VecDeque::new(),
            listed: VecDeque::new(),
        };
        match watch.from {
            WatchStart::Now => {}
            WatchStart::Beginning => watcher.listing = Some(Cursor::default()),
            WatchStart::After(position) => match watcher.number_of(&position) {
                Some(next) => (watcher.next, watcher.is_syncing) = (next, false),
                None => watcher.reset(),
            },
        }
        watcher
    }

    /// The client has missed changes, so it gets all keys.
    fn reset(&mut self) {
        self.next = self.replica.feed.turn_on();
        self.listing = Some(Cursor::default());
        (self.first, self.is_syncing) = (Some(Change::Reset), true);
        self.keys.clear();
        self.listed.clear();
    }

    fn position(&self) -> String {
        let (node, generation) = self.epoch;
        format!("{node}-{generation}-{}", self.next)
    }

    /// The number in a position, if it is one of this process.
    fn number_of(&self, position: &str) -> Option<u64> {
        let (node, generation) = self.epoch;
        position.strip_prefix(&format!("{node}-{generation}-"))?.parse().ok()
    }

    /// Fetches more keys, if none are left. May find none.
    async fn fetch(&mut self) {
        if let Some(target) = self.listed.pop_front() {
            let page = self.replica.view(&target);
            let members = page.members(self.replica.hlc.now());
            self.keys.extend(members.into_iter().map(|(member, _)| ChangedKey::from(member)));
            if let (ReadTarget::Members { key, limit, .. }, Some(_)) = (target, &page.through) {
                self.listed.push_front(ReadTarget::Members { key, after: page.through, limit });
            }
        } else if let Some(cursor) = self.listing {
            let page = self.replica.list(cursor, &self.prefix, CHUNK_CHANGES).await;
            self.listing = page.next;
            for key in page.keys {
                if self.replica.key_type(&key) == Some(KeyType::Value) {
                    self.keys.push_back(key.into());
                } else {
                    self.list_members(key);
                }
            }
        } else if !self.is_syncing {
            let changed = self.replica.feed.since(self.next, CHUNK_CHANGES);
            match tokio::time::timeout(WAIT, changed).await {
                Ok(Some((keys, next))) => {
                    let matching =
                        |changed: &ChangedKey| changed.key.as_bytes().starts_with(&self.prefix);
                    self.keys.extend(keys.into_iter().filter(matching));
                    self.next = next;
                }
                Ok(None) => self.reset(),
                Err(_) => {}
            }
        }
    }

    fn list_members(&mut self, key: Key) {
        self.listed.push_back(ReadTarget::Members { key, after: None, limit: CHUNK_CHANGES });
    }

    /// What there is to tell about this key or member. `None` if it is a key that has kept its members. If it may have
    /// other ones now, the client is told that the key has gone, and then gets all of them.
    fn change(&mut self, ChangedKey { key, affects_members }: ChangedKey) -> Option<Change> {
        let (state, now) = (self.replica.view(&key.clone().into()), self.replica.hlc.now());
        if let Some(Found { value, timestamp, .. }) = state.found(&key, || now) {
            let expires = state.until().filter(|until| *until > now);
            return Some(Change::Added { key, value, timestamp, expires });
        }
        if self.replica.key_type(&key.whole()).is_some() {
            if key.is_part() {
                // Also if the member has expired: `expire` would make the client drop the whole key.
                return Some(Change::Removed { key });
            }
            if !affects_members {
                return None;
            }
            self.list_members(key.clone());
        }
        // The removal of a key ends its lifetime, that of a member does not.
        let is_removed = state.parts.get(&key).is_some_and(Entry::is_tombstone);
        let has_expired = state.until().is_some_and(|until| until <= now) && !is_removed;
        Some(if has_expired { Change::Expired { key } } else { Change::Removed { key } })
    }
}

#[async_trait]
impl ChangeStream for Watcher {
    async fn next(&mut self) -> Option<Changes> {
        self.lifecycle.check_serves_clients().ok()?;
        if self.keys.is_empty() {
            self.fetch().await;
        }
        let (mut changes, mut bytes) = (Vec::from_iter(self.first.take()), 0);
        while changes.len() < CHUNK_CHANGES
            && bytes < CHUNK_BYTES
            && let Some(key) = self.keys.pop_front()
        {
            if !self.hooks.may_show(&key.key) {
                continue;
            }
            let Some(change) = self.change(key) else { continue };
            if let Change::Added { value, .. } = &change {
                bytes += value.as_bytes().len();
            }
            changes.push(change);
        }
        let is_complete = self.keys.is_empty() && self.listed.is_empty() && self.listing.is_none();
        if is_complete && std::mem::take(&mut self.is_syncing) {
            changes.push(Change::Synced);
        }
        let position = if is_complete {
            Some(self.position())
        } else {
            self.is_syncing.then(|| INCOMPLETE.to_owned())
        };
        Some(Changes { changes, position })
    }
}
