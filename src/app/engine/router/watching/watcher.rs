//! `Watcher`: the changes of some keys, for one client.
//!
//! It follows one source for each partition, with a [`FeedCursor`]. If a source fails, loses a partition or no longer knows all
//! changes, it chooses new sources, and the client gets a reset and all keys.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use lally_domain::layout::PartitionSet;
use lally_domain::{Cursor, NodeId};
use lally_ports::{Change, ChangeStream, Changes, ClientError, Service, Watch, WatchStart};
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::router::scans::sources::RETRY_AFTER;
use crate::router::shards::Shards;

use super::feed_cursor::{FeedAnswer, FeedCursor, WAIT};

/// The position of a client that does not have all keys yet. No node knows it, so a client that reconnects with it
/// gets a reset.
const INCOMPLETE: &str = "incomplete";

/// The maximum number of sources in a position. With more, the position would be too long for a header.
const MAX_SOURCES_IN_POSITION: usize = 200;

/// The index of a source, its changes, and its next cursor. `None` if the source cannot continue.
type Polled = Option<(usize, Vec<Change>, FeedCursor)>;

pub(crate) struct Watcher {
    shards: Arc<Shards>,
    prefix: Vec<u8>,
    /// Identifies the source processes and their partitions. A position is only valid for the same value.
    epoch: String,
    sources: Vec<Source>,
    /// One pending poll per source. Empty if new sources are needed.
    polls: FuturesUnordered<BoxFuture<'static, Polled>>,
    /// An event to send to the client before any other.
    first: Option<Change>,
}

struct Source {
    node: NodeId,
    /// The client has all changes before this one. `None` until it has all keys.
    next: Option<u64>,
}

impl Watcher {
    /// Starts a watch, with one source for each partition. Cancel safe.
    ///
    /// # Errors
    /// [`ClientError::NoOwner`].
    pub(crate) async fn open(shards: Arc<Shards>, watch: Watch) -> Result<Self, ClientError> {
        let (Watch { prefix, from }, layout) = (watch, shards.layout());
        let time_limit = shards.root.live.limits().request_timeout;
        let open = |node, partitions| {
            let answer = timeout(
                time_limit / 2,
                ask(&shards, node, FeedCursor::new(partitions, prefix.clone())),
            );
            async move {
                let Ok(FeedAnswer::Changes(_, cursor)) = answer.await else { return None };
                Some((node, cursor))
            }
        };
        let cursors = shards.gather(PartitionSet::all(), Instant::now() + time_limit, open).await?;
        let epoch = match cursors.as_slice() {
            [(node, only)] if !layout.is_partitioned() => {
                format!("{node}-{}", only.generation.unwrap_or_default())
            }
            all => {
                let names: Vec<_> =
                    all.iter().map(|(node, it)| (node, it.generation, &it.partitions)).collect();
                format!(
                    "{:016x}",
                    xxh3_64_with_seed(format!("{names:?}").as_bytes(), layout.id.version)
                )
            }
        };
        let (numbers, first) = match &from {
            WatchStart::After(position) => match numbers_in(position, &epoch) {
                Some(numbers) if numbers.len() == cursors.len() => (numbers, None),
                _ => (Vec::new(), Some(Change::Reset)),
            },
            WatchStart::Now | WatchStart::Beginning => (Vec::new(), None),
        };
        let mut this = Self {
            shards,
            prefix,
            epoch,
            sources: Vec::new(),
            polls: FuturesUnordered::new(),
            first,
        };
        for (index, (node, mut cursor)) in cursors.into_iter().enumerate() {
            let next = numbers.get(index).copied();
            match next {
                Some(next) => (cursor.next, cursor.is_syncing) = (next, false),
                None => cursor.listing = (from != WatchStart::Now).then(Cursor::default),
            }
            this.sources.push(Source { node, next });
            this.poll(index, node, cursor);
        }
        Ok(this)
    }

    /// Asks a source for its next changes. A short failure, as in the switch of a move, costs the client no reset.
    fn poll(&mut self, index: usize, node: NodeId, cursor: FeedCursor) {
        let shards = Arc::clone(&self.shards);
        self.polls.push(Box::pin(async move {
            let retried = async {
                let mut failed = None;
                while failed.is_none_or(|since: Instant| since.elapsed() < WAIT) {
                    match ask(&shards, node, cursor.clone()).await {
                        FeedAnswer::Changes(changes, next) => return Some((index, changes, next)),
                        FeedAnswer::Missed => break,
                        FeedAnswer::Unavailable => failed = failed.or(Some(Instant::now())),
                    }
                    sleep(RETRY_AFTER).await;
                }
                None
            };
            shards.while_source(node, &cursor.partitions, retried).await
        }));
    }

    /// The position from which the client can resume. `None` until the client has all keys.
    fn position(&self) -> Option<String> {
        let numbers: Vec<_> =
            self.sources.iter().map(|it| Some(it.next?.to_string())).collect::<Option<_>>()?;
        let fits = numbers.len() <= MAX_SOURCES_IN_POSITION;
        Some(if fits {
            format!("{}-{}", self.epoch, numbers.join("."))
        } else {
            INCOMPLETE.to_owned()
        })
    }
}

#[async_trait]
impl ChangeStream for Watcher {
    async fn next(&mut self) -> Option<Changes> {
        self.shards.root.lifecycle.check_serves_clients().ok()?;
        if self.polls.is_empty() {
            let watch = Watch {
                prefix: self.prefix.clone(),
                from: WatchStart::After(INCOMPLETE.to_owned()),
            };
            *self = Self::open(Arc::clone(&self.shards), watch).await.ok()?;
        }
        let Ok(polled) = timeout(2 * WAIT, self.polls.next()).await else {
            return Some(Changes::default());
        };
        let Some((index, mut changes, cursor)) = polled.flatten() else {
            self.polls.clear();
            return Some(Changes::default());
        };
        changes.retain(|change| match change {
            Change::Added { key, .. } | Change::Removed { key } | Change::Expired { key } => {
                self.shards.root.hooks.may_show(key)
            }
            Change::Reset | Change::Synced => false,
        });
        changes.splice(..0, self.first.take());
        let (source, is_complete) = (self.sources.get_mut(index)?, cursor.is_complete());
        let (node, has_synced) =
            (source.node, is_complete && source.next.replace(cursor.next).is_none());
        self.poll(index, node, cursor);
        let Some(position) = self.position() else {
            return Some(Changes { changes, position: Some(INCOMPLETE.to_owned()) });
        };
        changes.extend(has_synced.then_some(Change::Synced));
        Some(Changes { changes, position: is_complete.then_some(position) })
    }
}

async fn ask(shards: &Arc<Shards>, node: NodeId, cursor: FeedCursor) -> FeedAnswer {
    if node == shards.root.rpc.me {
        return FeedCursor::answer(Arc::clone(shards), node, cursor).await;
    }
    shards
        .call(node, Service::Watch, &cursor, WAIT + shards.root.peer_timeout)
        .await
        .unwrap_or_default()
}

/// The number for each source in a position, if it is one of this epoch.
fn numbers_in(position: &str, epoch: &str) -> Option<Vec<u64>> {
    position.strip_prefix(epoch)?.strip_prefix('-')?.split('.').map(|it| it.parse().ok()).collect()
}
