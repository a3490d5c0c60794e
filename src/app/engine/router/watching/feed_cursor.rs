//! `FeedCursor`: a client's position in the changes of some partitions, on one node.
//!
//! First come all matching keys, if the client wants them or has missed too much. Changes that happen meanwhile come
//! afterwards. So in the end the client knows the present state, whatever happened in between.
//!
//! The cursor travels with each request. So the source keeps no state for the client, and a request can be
//! retried.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use lally_domain::layout::{Layout, PartitionSet};
use lally_domain::{ChangedKey, Cursor, Entry, Found, Key, KeyType, NodeId, Partition, ReadTarget};
use lally_ports::Change;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use crate::router::shards::Shards;
use crate::storage::replica::Replica;

/// The maximum number of changes, and of bytes in their values, that are sent together.
const CHUNK_CHANGES: usize = 256;
const CHUNK_BYTES: usize = 256 * 1_024;

/// How long a call waits for a change.
pub(crate) const WAIT: Duration = Duration::from_secs(1);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct FeedCursor {
    pub(crate) partitions: PartitionSet,
    prefix: Vec<u8>,
    /// The generation of the source whose changes are numbered. `None` before its first answer, which has no changes.
    pub(crate) generation: Option<u64>,
    /// The version of the source's layout at its last response.
    layout: u64,
    /// The number of the next change.
    pub(crate) next: u64,
    /// Where the listing of all keys continues, while it runs.
    pub(crate) listing: Option<Cursor>,
    /// Whether the client has yet to be notified that it is in sync.
    pub(crate) is_syncing: bool,
    /// Keys and members to be sent.
    keys: VecDeque<ChangedKey>,
    /// Keys whose members are sent next, each with the last member sent so far.
    listed: VecDeque<(Key, Option<Key>)>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) enum FeedAnswer {
    /// The source does not serve the partitions at the moment.
    #[default]
    Unavailable,
    /// The source no longer has all changes since the cursor.
    Missed,
    Changes(Vec<Change>, FeedCursor),
}

impl FeedCursor {
    pub(crate) fn new(partitions: PartitionSet, prefix: Vec<u8>) -> Self {
        Self { partitions, prefix, is_syncing: true, ..Self::default() }
    }

    /// Serves [`Service::Watch`](lally_ports::Service::Watch).
    pub(crate) async fn answer(shards: Arc<Shards>, asker: NodeId, mut cursor: Self) -> FeedAnswer {
        let (root, partitions) = (&shards.root, cursor.partitions.clone());
        let generation = root.membership.view().me().generation;
        let read = async {
            let changes = match cursor.generation {
                None => {
                    (cursor.generation, cursor.layout) =
                        (Some(generation), shards.layout().id.version);
                    cursor.next = root.replica.feed.turn_on();
                    Some(Vec::new())
                }
                Some(known) if known != generation && asker != root.rpc.me => None,
                Some(_) => cursor.advance(&root.replica).await,
            };
            let layout = shards.layout();
            match changes.filter(|_| !cursor.may_have_been_away(&layout)) {
                Some(changes) => {
                    FeedAnswer::Changes(changes, Self { layout: layout.id.version, ..cursor })
                }
                None => FeedAnswer::Missed,
            }
        };
        shards.read_served(asker, &partitions, read).await.unwrap_or_default()
    }

    /// Whether all changes before [`next`](Self::next) were sent.
    pub(crate) fn is_complete(&self) -> bool {
        self.keys.is_empty() && self.listed.is_empty() && self.listing.is_none()
    }

    /// Whether partitions can have moved away and back since the last answer. That takes at least three versions.
    fn may_have_been_away(&self, layout: &Layout) -> bool {
        let mut shards = layout.shards().values();
        shards.any(|it| {
            it.gained.saturating_sub(self.layout) >= 3
                && !it.partitions.is_disjoint(&self.partitions)
        })
    }

    /// The next changes. `None` if some are no longer known.
    async fn advance(&mut self, replica: &Replica) -> Option<Vec<Change>> {
        let (deadline, mut changes, mut bytes) = (Instant::now() + WAIT, Vec::new(), 0);
        loop {
            if self.keys.is_empty() {
                self.fetch(replica, deadline).await?;
            }
            while changes.len() < CHUNK_CHANGES
                && bytes < CHUNK_BYTES
                && let Some(key) = self.keys.pop_front()
            {
                let Some(change) = self.change(replica, key) else { continue };
                if let Change::Added { key, value, .. } = &change {
                    bytes += key.stored().len() + value.as_bytes().len();
                }
                changes.push(change);
            }
            let has_synced = self.is_complete() && std::mem::take(&mut self.is_syncing);
            if has_synced || !changes.is_empty() || Instant::now() >= deadline {
                return Some(changes);
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Fetches more keys. May find none. `None` if some changes are no longer known.
    async fn fetch(&mut self, replica: &Replica, deadline: Instant) -> Option<()> {
        if let Some((key, after)) = self.listed.pop_front() {
            let page = replica.view(&ReadTarget::Members {
                key: key.clone(),
                after,
                limit: CHUNK_CHANGES,
            });
            let members = page.members(replica.hlc.now());
            self.keys.extend(members.into_iter().map(|(member, _)| ChangedKey::from(member)));
            if page.through.is_some() {
                self.listed.push_front((key, page.through));
            }
        } else if let Some(cursor) = self.listing {
            let page = replica.list(&self.partitions, cursor, &self.prefix, CHUNK_CHANGES).await;
            self.listing = page.next;
            for key in page.keys {
                if replica.key_type(&key) == Some(KeyType::String) {
                    self.keys.push_back(key.into());
                } else {
                    self.listed.push_back((key, None));
                }
            }
        } else if !self.is_syncing
            && let Ok(changed) =
                timeout_at(deadline, replica.feed.since(self.next, CHUNK_CHANGES)).await
        {
            let (keys, next) = changed?;
            let is_wanted = |key: &[u8]| {
                key.starts_with(&self.prefix) && self.partitions.contains(Partition::of(key))
            };
            self.keys.extend(keys.into_iter().filter(|it| is_wanted(it.key.as_bytes())));
            self.next = next;
        }
        Some(())
    }

    /// Builds the change event for a key or member. `None` for a key whose members are unchanged. If its members may
    /// have changed, the client gets a removal of the key, and then all of its members.
    fn change(
        &mut self,
        replica: &Replica,
        ChangedKey { key, affects_members }: ChangedKey,
    ) -> Option<Change> {
        let (state, now) = (replica.view(&key.clone().into()), replica.hlc.now());
        if let Some(Found { value, timestamp, .. }) = state.found(&key, || now) {
            let expires = state.until().filter(|until| *until > now);
            return Some(Change::Added { key, value, timestamp, expires });
        }
        if replica.key_type(&key.whole()).is_some() {
            if key.is_part() {
                // Also if the member has expired: `expire` would make the client drop the whole key.
                return Some(Change::Removed { key });
            }
            if !affects_members {
                return None;
            }
            self.listed.push_back((key.clone(), None));
        }
        // The removal of a key ends its expiry, that of a member does not.
        let is_removed = state.parts.get(&key).is_some_and(Entry::is_tombstone);
        let has_expired = state.until().is_some_and(|until| until <= now) && !is_removed;
        Some(if has_expired { Change::Expired { key } } else { Change::Removed { key } })
    }
}
