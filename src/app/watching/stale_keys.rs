//! `StaleKeys`: invalidations for keys that this node does not hold.
//!
//! While it has clients with caches, a node follows the home node of each shard of which it is no owner. It asks for the changes
//! after its position, and the home node answers as soon as there are any. After a gap, it invalidates all keys.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::app::layout::shards::Shards;
use crate::app::write::write_path::WritePath;
use crate::domain::layout::{Layout, ShardId};
use crate::domain::{Key, NodeId, Timestamp, Version};
use crate::ports::{Invalidation, Programs, Service};

/// The memory for the changes of one shard. Each counts so many bytes more than its key.
const MAX_BYTES: usize = 4 << 20;
const CHANGE_BYTES: usize = 64;

/// The pause between two questions, so that an answer has many changes under load.
const PAUSE: Duration = Duration::from_millis(2);

/// The id of a log, and the number of its next change.
type Position = (u64, u64);

/// A key, and the version of its write.
type Change = (Vec<u8>, Option<(Timestamp, NodeId)>);

/// `None` if the node is not the home node. It has no changes after a gap.
type Answer = Option<(Position, Option<Vec<Change>>)>;

#[derive(Default)]
pub(super) struct StaleKeys {
    /// For the shards that other nodes follow here.
    logs: Mutex<BTreeMap<ShardId, Log>>,
    /// Whether there are any. Writes look at this without the lock.
    has_logs: AtomicBool,
    created: AtomicU64,
    /// The shards that this node follows.
    followed: Mutex<BTreeSet<ShardId>>,
}

struct Log {
    /// The term, and when the shard last got partitions. It ends when one of them changes.
    role: (u64, u64),
    end: watch::Sender<Position>,
    changes: VecDeque<Change>,
    bytes: usize,
    asked: Instant,
}

impl Log {
    fn push(&mut self, key: &Key, version: Option<Version>) {
        self.bytes += key.as_bytes().len() + CHANGE_BYTES;
        self.changes
            .push_back((key.as_bytes().to_vec(), version.map(|it| (it.timestamp, it.node))));
        while self.bytes > MAX_BYTES
            && let Some((oldest, _)) = self.changes.pop_front()
        {
            self.bytes -= oldest.len() + CHANGE_BYTES;
        }
        self.end.send_modify(|(_, next)| *next += 1);
    }

    fn since(&self, (id, from): Position) -> Option<Vec<Change>> {
        let (own, next) = *self.end.borrow();
        let count = usize::try_from(next.checked_sub(from).filter(|_| id == own)?).ok()?;
        Some(self.changes.range(self.changes.len().checked_sub(count)?..).cloned().collect())
    }
}

impl StaleKeys {
    /// Answers the other nodes from now on.
    pub(super) fn serve(shards: &Arc<Shards>) -> Arc<Self> {
        let this = Arc::new(Self::default());
        let (served, weak) = (Arc::clone(&this), Arc::downgrade(shards));
        shards.serve(Service::StaleKeys, move |_, (shard, from): (ShardId, Position)| {
            let (this, path) = (Arc::clone(&served), weak.upgrade().and_then(|it| it.path(shard)));
            async move { this.answer(path?.as_ref(), from).await }
        });
        this
    }

    pub(super) fn has_followers(&self) -> bool {
        self.has_logs.load(Ordering::SeqCst)
    }

    /// Keeps a change of the store for the followers.
    pub(super) fn note(&self, stale: Invalidation<'_>, layout: &Layout) {
        let mut logs = self.logs.lock();
        let Invalidation::Keys(changes) = stale else { return logs.clear() };
        for (key, version) in changes {
            if let Some(log) = logs.get_mut(&layout.shard_of_key(key)) {
                log.push(key, *version);
            }
        }
    }

    /// Begins to follow the shards that need it, and drops the logs without followers.
    pub(super) fn tick(self: &Arc<Self>, shards: &Arc<Shards>, programs: &Arc<dyn Programs>) {
        let mut logs = self.logs.lock();
        logs.retain(|_, log| log.asked.elapsed() < 3 * shards.root.role.timeout);
        self.has_logs.store(!logs.is_empty(), Ordering::SeqCst);
        drop(logs);
        for &shard in shards.layout().shards().keys() {
            if is_needed(shards, programs.as_ref(), shard) && self.followed.lock().insert(shard) {
                let (this, owned, programs) =
                    (Arc::clone(self), Arc::clone(shards), Arc::clone(programs));
                shards.root.tasks.spawn_loop(async move {
                    follow(&owned, programs.as_ref(), shard).await;
                    this.followed.lock().remove(&shard);
                });
            }
        }
    }

    async fn answer(&self, path: &WritePath, from: Position) -> Answer {
        let mut end = self.with_log(path, |log| log.end.subscribe())?;
        timeout(path.role.timeout / 3, end.wait_for(|end| *end != from)).await.ok();
        self.with_log(path, |log| {
            let end = *log.end.borrow();
            (end, log.since(from))
        })
    }

    /// Reads the log of a shard, which is begun if needed. `None` unless this is its home node.
    fn with_log<T>(&self, path: &WritePath, read: impl FnOnce(&Log) -> T) -> Option<T> {
        let (view, asked) = (path.role.view(), Instant::now());
        let role = view.is_me.then_some((view.term, path.gained()))?;
        let mut logs = self.logs.lock();
        logs.retain(|shard, log| *shard != path.shard || log.role == role);
        self.has_logs.store(true, Ordering::SeqCst);
        let log = logs.entry(path.shard).or_insert_with(|| {
            let id = path.mail.life.wrapping_add(self.created.fetch_add(1, Ordering::Relaxed));
            Log {
                role,
                end: watch::Sender::new((id, 1)),
                changes: VecDeque::new(),
                bytes: 0,
                asked,
            }
        });
        log.asked = asked;
        Some(read(log))
    }
}

fn is_needed(shards: &Shards, programs: &dyn Programs, shard: ShardId) -> bool {
    programs.has_caches() && {
        let layout = shards.layout();
        layout.shards().contains_key(&shard) && !layout.is_owner(shards.root.mail.me, shard)
    }
}

async fn follow(shards: &Arc<Shards>, programs: &dyn Programs, shard: ShardId) {
    let (mut position, patience) = (Position::default(), shards.root.role.timeout);
    while is_needed(shards, programs, shard) {
        let mut answer: Answer = None;
        for owner in shards.sources(shard) {
            let told = shards.call(owner, Service::StaleKeys, &(shard, position), patience).await;
            // Only an owner that is not the home node lets the next one be asked. So no wait is longer than one timeout.
            if told != Some(None) {
                answer = told.flatten();
                break;
            }
        }
        let pause = if answer.is_some() { PAUSE } else { patience / 4 };
        let (end, changes) = answer.unwrap_or_default();
        position = end;
        if let Some(changes) = changes {
            let keys: Vec<_> = changes
                .into_iter()
                .filter_map(|(key, version)| Some((Key::new(key).ok()?, version)))
                .collect();
            let stale = keys
                .iter()
                .map(|(key, version)| (key, version.map(|(at, node)| Version::new(at, node))));
            programs.invalidate(Invalidation::Keys(&stale.collect::<Vec<_>>()));
        } else {
            programs.invalidate(Invalidation::All);
        }
        sleep(pause).await;
    }
}
