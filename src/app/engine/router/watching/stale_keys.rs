//! `StaleKeys`: invalidations for keys that this node does not hold.
//!
//! While a node has clients with caches, it follows the primary of each shard that it does not own. It requests
//! the changes after its position, and the primary responds as soon as there are any. After a gap, it
//! invalidates all keys.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use lally_domain::layout::{Layout, ShardId};
use lally_domain::{Key, NodeId, Timestamp, Version};
use lally_ports::{BatchExecutor, Invalidation, Service};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::router::shards::Shards;
use crate::shard::shard::Shard;

/// The memory limit for the changes of one shard. Each change counts as its key plus `CHANGE_BYTES`.
const MAX_BYTES: usize = 4 << 20;
const CHANGE_BYTES: usize = 64;

/// The pause between two requests, so that a response batches many changes under load.
const PAUSE: Duration = Duration::from_millis(2);

/// A position in a change log.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Position {
    /// The id of the log.
    log: u64,
    /// The number of the next change.
    next: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct Change {
    key: Vec<u8>,
    /// The version of the write.
    version: Option<(Timestamp, NodeId)>,
}

/// What the primary sends to a follower.
#[derive(Default, Serialize, Deserialize)]
struct Update {
    end: Position,
    /// `None` if there was a gap.
    changes: Option<Vec<Change>>,
}

/// A change log is discarded when this changes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct LogRole {
    term: u64,
    /// When the shard last gained partitions.
    gained: u64,
}

#[derive(Default)]
pub(crate) struct StaleKeys {
    /// The change logs of the shards for which other nodes follow this node.
    logs: Mutex<BTreeMap<ShardId, Log>>,
    /// Whether there are any change logs. Writes check this without the lock.
    has_logs: AtomicBool,
    created: AtomicU64,
    /// The shards that this node follows.
    followed: Mutex<BTreeSet<ShardId>>,
}

struct Log {
    role: LogRole,
    end: watch::Sender<Position>,
    changes: VecDeque<Change>,
    bytes: usize,
    asked: Instant,
}

impl Log {
    fn push(&mut self, key: &Key, version: Option<Version>) {
        self.bytes += key.as_bytes().len() + CHANGE_BYTES;
        let version = version.map(|it| (it.timestamp, it.node));
        self.changes.push_back(Change { key: key.as_bytes().to_vec(), version });
        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= oldest.key.len() + CHANGE_BYTES;
        }
        self.end.send_modify(|end| end.next += 1);
    }

    fn since(&self, from: Position) -> Option<Vec<Change>> {
        let end = *self.end.borrow();
        let count =
            usize::try_from(end.next.checked_sub(from.next).filter(|_| from.log == end.log)?)
                .ok()?;
        Some(self.changes.range(self.changes.len().checked_sub(count)?..).cloned().collect())
    }
}

impl StaleKeys {
    /// Creates the service, and starts serving requests of other nodes.
    pub(crate) fn serve(shards: &Arc<Shards>) -> Arc<Self> {
        let this = Arc::new(Self::default());
        let (served, weak) = (Arc::clone(&this), Arc::downgrade(shards));
        shards.serve(Service::StaleKeys, move |_, (shard, from): (ShardId, Position)| {
            let (this, path) = (Arc::clone(&served), weak.upgrade().and_then(|it| it.path(shard)));
            async move { this.answer(path?.as_ref(), from).await }
        });
        this
    }

    pub(crate) fn has_followers(&self) -> bool {
        self.has_logs.load(Ordering::SeqCst)
    }

    /// Keeps a change of the store for the followers.
    pub(crate) fn note(&self, stale: Invalidation<'_>, layout: &Layout) {
        let mut logs = self.logs.lock();
        let Invalidation::Keys(changes) = stale else { return logs.clear() };
        for (key, version) in changes {
            if let Some(log) = logs.get_mut(&layout.shard_of_key(key)) {
                log.push(key, *version);
            }
        }
    }

    /// Begins to follow the shards that need it, and drops the logs without followers.
    pub(crate) fn tick(self: &Arc<Self>, shards: &Arc<Shards>, executor: &Arc<dyn BatchExecutor>) {
        let mut logs = self.logs.lock();
        logs.retain(|_, log| log.asked.elapsed() < 3 * shards.root.role.timeout);
        self.has_logs.store(!logs.is_empty(), Ordering::SeqCst);
        drop(logs);
        for &shard in shards.layout().shards().keys() {
            if is_needed(shards, executor.as_ref(), shard) && self.followed.lock().insert(shard) {
                let (this, owned, executor) =
                    (Arc::clone(self), Arc::clone(shards), Arc::clone(executor));
                shards.root.tasks.spawn_loop(async move {
                    follow(&owned, executor.as_ref(), shard).await;
                    this.followed.lock().remove(&shard);
                });
            }
        }
    }

    /// Waits for changes after `from`. `None` if this node is not the primary.
    async fn answer(&self, path: &Shard, from: Position) -> Option<Update> {
        let mut end = self.with_log(path, |log| log.end.subscribe())?;
        timeout(path.role.timeout / 3, end.wait_for(|end| *end != from)).await.ok();
        self.with_log(path, |log| {
            let end = *log.end.borrow();
            Update { end, changes: log.since(from) }
        })
    }

    /// Reads the change log of a shard, and creates it if needed. `None` unless this node is the shard's primary.
    fn with_log<T>(&self, path: &Shard, read: impl FnOnce(&Log) -> T) -> Option<T> {
        let (view, asked) = (path.role.view(), Instant::now());
        let role = view.is_me.then_some(LogRole { term: view.term, gained: path.gained() })?;
        let mut logs = self.logs.lock();
        logs.retain(|shard, log| *shard != path.shard || log.role == role);
        self.has_logs.store(true, Ordering::SeqCst);
        let log = logs.entry(path.shard).or_insert_with(|| {
            let id =
                path.rpc.incarnation.wrapping_add(self.created.fetch_add(1, Ordering::Relaxed));
            Log {
                role,
                end: watch::Sender::new(Position { log: id, next: 1 }),
                changes: VecDeque::new(),
                bytes: 0,
                asked,
            }
        });
        log.asked = asked;
        Some(read(log))
    }
}

fn is_needed(shards: &Shards, executor: &dyn BatchExecutor, shard: ShardId) -> bool {
    executor.has_caches() && {
        let layout = shards.layout();
        layout.shards().contains_key(&shard) && !layout.is_owner(shards.root.rpc.me, shard)
    }
}

async fn follow(shards: &Arc<Shards>, executor: &dyn BatchExecutor, shard: ShardId) {
    let (mut position, timeout) = (Position::default(), shards.root.role.timeout);
    while is_needed(shards, executor, shard) {
        let mut answer: Option<Update> = None;
        for owner in shards.sources(shard) {
            let response =
                shards.call(owner, Service::StaleKeys, &(shard, position), timeout).await;
            // Only an owner that is not the primary lets the next one be asked. So no wait is longer than one timeout.
            if !matches!(response, Some(None)) {
                answer = response.flatten();
                break;
            }
        }
        let pause = if answer.is_some() { PAUSE } else { timeout / 4 };
        let Update { end, changes } = answer.unwrap_or_default();
        position = end;
        if let Some(changes) = changes {
            let keys: Vec<_> = changes
                .into_iter()
                .filter_map(|Change { key, version }| Some((Key::new(key).ok()?, version)))
                .collect();
            let stale = keys
                .iter()
                .map(|(key, version)| (key, version.map(|(at, node)| Version::new(at, node))));
            executor.invalidate(Invalidation::Keys(&stale.collect::<Vec<_>>()));
        } else {
            executor.invalidate(Invalidation::All);
        }
        sleep(pause).await;
    }
}
