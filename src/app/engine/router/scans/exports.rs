//! `Exports`: snapshots of the data of the cluster.
//!
//! In a partitioned cluster, all sources take their snapshots at the start, and keep them. So later moves do not
//! matter. The exporting node fetches the snapshots in turn, in chunks. It only holds a few chunks at a time, and
//! the keys that they belong to.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use lally_domain::layout::{PartitionSet, ShardId};
use lally_domain::{InternalKey, Key, KeyedEntry, NodeId, QuorumSpec, Record, Timestamp};
use lally_ports::{ClientError, Command, KeyScope, Service, Snapshot, SnapshotTotals};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::router::shards::Shards;
use crate::shard::shard::Request;

/// The maximum number of snapshots at a time. Each keeps the old values of the keys that change while it is in
/// use.
const MAX_SNAPSHOTS: usize = 4;
const BUSY: ClientError = ClientError::Overloaded("too many exports are running");

/// The maximum number of entries in a chunk. `CHUNK_BYTES` limits its size.
const CHUNK_ENTRIES: usize = 2_048;
const CHUNK_BYTES: usize = 256 * 1_024;

/// How long other owners are retried when an export starts. The next constant is the timeout of a call to a
/// source.
const RETRY_FOR: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(15);

/// How long a source keeps a snapshot after the last request from the exporting node.
const LEASE: Duration = Duration::from_secs(30);
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// How long a client may stall before its export is aborted. Other nodes keep snapshots for it meanwhile.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// Identifies a snapshot of an exporting node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct SnapshotId {
    /// The generation of the exporting node.
    generation: u64,
    sequence: u64,
}

/// A request for the task that keeps a snapshot, with the channel for the response.
type QueuedRequest = (ExportRequest, oneshot::Sender<ExportResponse>);

pub(crate) struct Exports {
    shards: Arc<Shards>,
    turns: Arc<Semaphore>,
    opened: AtomicU64,
    /// The snapshots that this node keeps as a source. Each holds a permit of `turns`.
    kept: Mutex<BTreeMap<(NodeId, SnapshotId), mpsc::Sender<QueuedRequest>>>,
}

#[derive(Serialize, Deserialize)]
enum ExportRequest {
    /// Takes a snapshot of the keys with this prefix in these partitions.
    Open(PartitionSet, Vec<u8>),
    /// Requests the chunk with this number. Each chunk is sent once.
    Chunk(u64),
    Renew,
    Close,
}

#[derive(Serialize, Deserialize)]
enum ExportResponse {
    Opened(Timestamp, SnapshotTotals),
    Busy,
    /// The next entries. The entries of one key are adjacent. Empty at the end.
    Chunk(Vec<KeyedEntry>),
}

/// A snapshot that a source keeps until this is dropped.
struct Lease {
    node: NodeId,
    id: SnapshotId,
    now: Timestamp,
    totals: SnapshotTotals,
    _held: oneshot::Sender<()>,
}

impl Exports {
    pub(crate) fn new(shards: &Arc<Shards>) -> Arc<Self> {
        let this = Arc::new(Self {
            shards: Arc::clone(shards),
            turns: Arc::new(Semaphore::new(MAX_SNAPSHOTS)),
            opened: AtomicU64::new(0),
            kept: Mutex::default(),
        });
        let weak = Arc::downgrade(&this);
        shards.serve(Service::Export, move |asker, (id, request)| {
            let this = weak.upgrade();
            async move { this?.answer(asker, id, request).await }
        });
        this
    }

    /// See [`DataApi::snapshot`](lally_ports::DataApi::snapshot).
    pub(crate) async fn snapshot(
        self: &Arc<Self>,
        prefix: Vec<u8>,
        asks_hooks: bool,
    ) -> Result<Snapshot, ClientError> {
        let root = &self.shards.root;
        let is_whole = prefix.is_empty();
        let mut snapshot = if root.membership.is_partitioned() {
            // For the functions. The keys do not depend on a quorum of all nodes.
            self.await_commits(ShardId::EVERYONE, None).await;
            self.of_sources(&prefix, asks_hooks).await?
        } else {
            let turn = Box::new(Arc::clone(&self.turns).try_acquire_owned().map_err(|_| BUSY)?);
            let (now, records, totals) =
                self.take(root.rpc.me, &PartitionSet::all(), prefix).await?;
            if asks_hooks {
                root.hooks.read_all(&records).await?;
            }
            Snapshot {
                now,
                records,
                fetched: Box::new(std::iter::empty()),
                totals,
                libraries: Vec::new(),
                turn,
            }
        };
        let functions = root.replica.store().record(&InternalKey::Functions.key());
        if let Some((executor, record)) =
            root.state.executor.get().zip(functions).filter(|_| is_whole)
        {
            snapshot.libraries = executor.libraries(&record, root.replica.hlc.now());
        }
        Ok(snapshot)
    }

    /// Takes a snapshot of some partitions of this node.
    async fn take(
        &self,
        asker: NodeId,
        partitions: &PartitionSet,
        prefix: Vec<u8>,
    ) -> Result<(Timestamp, Vec<Record>, SnapshotTotals), ClientError> {
        let read = async {
            let (layout, mut waits) = (self.shards.layout(), Vec::new());
            for (id, shard) in layout.shards() {
                if let Some(first) = shard.partitions.intersection(partitions).iter().next() {
                    let key_scope = layout
                        .is_partitioned()
                        .then(|| KeyScope::Keys(PartitionSet::from_iter([first])));
                    waits.push(self.await_commits(*id, key_scope));
                }
            }
            if join_all(waits).await.contains(&false) {
                return Err(ClientError::NoPrimary);
            }
            self.shards
                .root
                .replica
                .snapshot(partitions.clone(), prefix)
                .await
                .ok_or(ClientError::ShuttingDown)
        };
        self.shards.read_served(asker, partitions, read).await.ok_or(ClientError::NoOwner)?
    }

    /// Waits until the owners that are up have the commits of the primary. Returns whether they are a read quorum.
    async fn await_commits(&self, shard: ShardId, key_scope: Option<KeyScope>) -> bool {
        let (root, limits) = (&self.shards.root, self.shards.root.live.limits());
        let (up, required) = self.shards.count_owners(shard, limits.read_quorum);
        let mut request = Request {
            command: Command::Wait,
            quorum: QuorumSpec::Count(NonZeroU32::new(up).unwrap_or(NonZeroU32::MIN)),
            deadline: root
                .state
                .long_runs
                .deadline(Instant::now() + limits.request_timeout.min(RETRY_FOR)),
            trace: None,
            is_local: false,
            key_scope: key_scope.map(Arc::new),
        };
        self.shards.run(&mut request).await.map_or(1, |it| it.answer.achieved.max(1)) >= required
    }

    async fn of_sources(
        self: &Arc<Self>,
        prefix: &[u8],
        asks_hooks: bool,
    ) -> Result<Snapshot, ClientError> {
        let open =
            |node, partitions| self.open(node, ExportRequest::Open(partitions, prefix.to_vec()));
        let leases =
            self.shards.gather(PartitionSet::all(), Instant::now() + RETRY_FOR, open).await?;
        let leases = leases.into_iter().collect::<Result<Vec<_>, _>>()?;
        let totals = leases.iter().fold(SnapshotTotals::default(), |all, it| all.and(it.totals));
        let (this, (sender, mut chunks)) = (Arc::clone(self), mpsc::channel(1));
        self.shards.root.tasks.spawn_loop(async move {
            for lease in leases {
                if let Err(reason) = this.fetch(&lease, asks_hooks, &sender).await {
                    tracing::warn!(%reason, source = %lease.node, "export aborted");
                    break;
                }
            }
        });
        let mut records = std::iter::from_fn(move || chunks.blocking_recv()).flatten();
        // Whatever stops the task, a missing key is an error.
        let fetched =
            Box::new((0..totals.keys).map(move |_| records.next().ok_or(ClientError::NoOwner)));
        let now = self.shards.root.replica.hlc.now();
        Ok(Snapshot {
            now,
            records: Vec::new(),
            fetched,
            totals,
            libraries: Vec::new(),
            turn: Box::new(()),
        })
    }

    /// Asks a source to take a snapshot. If this fails or is cancelled, the source is asked to drop it.
    async fn open(
        self: &Arc<Self>,
        node: NodeId,
        request: ExportRequest,
    ) -> Option<Result<Lease, ClientError>> {
        let id = SnapshotId {
            generation: self.shards.root.membership.view().me().generation,
            sequence: self.opened.fetch_add(1, Ordering::Relaxed),
        };
        let (this, (held, mut dropped)) = (Arc::clone(self), oneshot::channel());
        self.shards.root.tasks.spawn_loop(async move {
            while timeout(RENEW_EVERY, &mut dropped).await.is_err() {
                this.ask(node, id, ExportRequest::Renew).await;
            }
            this.ask(node, id, ExportRequest::Close).await;
        });
        match self.ask(node, id, request).await? {
            ExportResponse::Opened(now, totals) => {
                Some(Ok(Lease { node, id, now, totals, _held: held }))
            }
            ExportResponse::Busy => Some(Err(BUSY)),
            ExportResponse::Chunk(_) => None,
        }
    }

    async fn ask(
        &self,
        node: NodeId,
        id: SnapshotId,
        request: ExportRequest,
    ) -> Option<ExportResponse> {
        self.shards.call(node, Service::Export, &(id, request), TIMEOUT).await?
    }

    /// Fetches a source's snapshot, and forwards it as complete records.
    async fn fetch(
        &self,
        lease: &Lease,
        asks_hooks: bool,
        sender: &mpsc::Sender<Vec<(Timestamp, Record)>>,
    ) -> Result<(), String> {
        let mut last = None::<Record>;
        for number in 0..u64::MAX {
            let Some(ExportResponse::Chunk(entries)) =
                self.ask(lease.node, lease.id, ExportRequest::Chunk(number)).await
            else {
                return Err("the source does not answer, or has restarted".into());
            };
            let mut records = Vec::from_iter(last.take_if(|_| entries.is_empty()));
            for own in entries.chunk_by(|a, b| a.key.as_bytes() == b.key.as_bytes()) {
                let key = own.first().map(|it| it.key.as_bytes()).unwrap_or_default();
                records.extend(last.take_if(|it| it.key() != key));
                last.get_or_insert_with(|| Record::new(key)).merge_all(own);
            }
            if asks_hooks {
                self.shards.root.hooks.read_all(&records).await.map_err(|it| it.to_string())?;
            }
            let records = records.into_iter().map(|it| (lease.now, it)).collect::<Vec<_>>();
            if !records.is_empty() && sender.send_timeout(records, STALLED_AFTER).await.is_err() {
                return Err("the client has disconnected, or has read nothing for a minute".into());
            }
            if entries.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Serves [`Service::Export`].
    async fn answer(
        self: Arc<Self>,
        asker: NodeId,
        id: SnapshotId,
        request: ExportRequest,
    ) -> Option<ExportResponse> {
        let ExportRequest::Open(partitions, prefix) = request else {
            let (keeper, (reply, answer)) =
                (self.kept.lock().get(&(asker, id))?.clone(), oneshot::channel());
            keeper.try_send((request, reply)).ok()?;
            return answer.await.ok();
        };
        let Ok(turn) = Arc::clone(&self.turns).try_acquire_owned() else {
            return Some(ExportResponse::Busy);
        };
        let ((keeper, calls), (reply, answer)) = (mpsc::channel(8), oneshot::channel());
        self.kept.lock().insert((asker, id), keeper);
        self.shards.root.tasks.clone().spawn_loop(async move {
            if let Ok((now, records, totals)) = self.take(asker, &partitions, prefix).await {
                reply.send(ExportResponse::Opened(now, totals)).ok();
                self.keep(records, calls, turn).await;
            }
            self.kept.lock().remove(&(asker, id));
        });
        answer.await.ok()
    }

    /// Serves the chunks of a snapshot until it is closed or its lease expires.
    async fn keep(
        &self,
        records: Vec<Record>,
        mut calls: mpsc::Receiver<QueuedRequest>,
        _turn: OwnedSemaphorePermit,
    ) -> Option<()> {
        let (mut left, mut next) = (records.into_iter().flat_map(|it| entries_of(&it)), 0);
        loop {
            let reply = match timeout(LEASE, calls.recv()).await.ok()?? {
                (ExportRequest::Chunk(number), reply) if number == next => reply,
                (ExportRequest::Close, _) => return None,
                _ => continue,
            };
            // A large key takes a while.
            let taken =
                self.shards.settings.scans.run(self.shards.root.replica.store(), move |_| {
                    let (mut chunk, mut bytes) = (Vec::new(), 0);
                    while chunk.len() < CHUNK_ENTRIES
                        && bytes < CHUNK_BYTES
                        && let Some(entry) = left.next()
                    {
                        bytes += entry.payload_bytes();
                        chunk.push(entry);
                    }
                    Some((chunk, left))
                });
            let (chunk, rest) = taken.await?;
            (left, next) = (rest, next + 1);
            reply.send(ExportResponse::Chunk(chunk)).ok();
        }
    }
}

fn entries_of(record: &Record) -> Vec<KeyedEntry> {
    record.to_state().into_keyed(&Key::of_record(record)).collect()
}
