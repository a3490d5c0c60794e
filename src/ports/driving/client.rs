//! `DataApi`, `ClusterApi` and `AdminApi`: what clients ask of this node. `ClientApi` is all three.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use lally_domain::layout::{Layout, ShardId};
use lally_domain::{
    Access, CannotForget, Forgotten, InternalKey, Key, KeyPage, NodeId, NodeInfo, Primary,
    QuorumSpec, Record, StopRisk, Timestamp, TraceContext, UsagePage, UsageScan, Value,
};

use crate::{
    BackupStream, BatchResponse, ChangeStream, ChangeWaiter, ClusterStatus, CommandBatch,
    Compacted, LayoutApi, Listing, LogError, LogLevel, MemberListing, MemberPage, NodeStats,
    Refusal, Watch, WriteCondition,
};

/// All operations that this node offers to clients. The HTTP and Redis adapters call them, and so may a program that
/// embeds a node.
///
/// Every call returns within the request's timeout plus 250 ms, unless it says otherwise. Cancel safety: dropping the
/// future of a write does not stop the write. It still goes to every replica.
pub trait ClientApi: DataApi + ClusterApi + AdminApi {}

impl<T: DataApi + ClusterApi + AdminApi> ClientApi for T {}

/// Reads and writes of keys.
#[async_trait]
pub trait DataApi: Send + Sync + 'static {
    /// Reads a key or a member from as many replicas as the quorum requires.
    async fn get(&self, key: Key, options: RequestOptions) -> Result<Answer, ClientError>;

    /// Writes the value of a key or of a member. An element of a set has [no value](Value::nothing).
    async fn add(
        &self,
        key: Key,
        value: Value,
        options: RequestOptions,
    ) -> Result<Answer, ClientError>;

    /// Sets a key's time to live. `None` removes the expiry. The condition is checked against the result of a read.
    /// If the key is missing or the condition is not met, nothing is written, and the answer has no timestamp.
    async fn expire(
        &self,
        key: Key,
        ttl: Option<Duration>,
        condition: ExpiryCondition,
        options: RequestOptions,
    ) -> Result<Answer, ClientError>;

    /// Increments a number. A missing number counts as 0. The answer contains the new number as text. In a healthy
    /// cluster, each increment returns a different number.
    async fn increment(
        &self,
        key: Key,
        by: i64,
        options: RequestOptions,
    ) -> Result<Answer, ClientError>;

    /// Returns one page of the members of a hash or set, in byte order.
    async fn members(
        &self,
        page: MemberListing,
        options: RequestOptions,
    ) -> Result<MemberPage, ClientError>;

    /// Removes a key or a member.
    async fn remove(&self, key: Key, options: RequestOptions) -> Result<Answer, ClientError>;

    /// Returns one page of live keys. The order is the same on every node, but is not alphabetical. The keys come
    /// from this node, or in a partitioned cluster, from one owner of each partition.
    /// If the keys are rare among many, a page may be short or empty although more follow: see
    /// [`KeyPage::fill`].
    async fn list(&self, listing: Listing) -> Result<KeyPage, ClientError>;

    /// The number of keys that a listing with this prefix has. Takes at most ten seconds.
    async fn count(&self, prefix: Vec<u8>) -> Result<u64, ClientError>;

    /// Returns the memory usage of the next page of keys. A node omits keys whose values its policy hides.
    async fn usage(&self, scan: UsageScan) -> Result<UsagePage, ClientError>;

    /// Executes a command batch on the primary.
    async fn run(
        &self,
        batch: Arc<dyn CommandBatch>,
        options: RequestOptions,
    ) -> Result<BatchResponse, ClientError>;

    /// Executes one import request on the primary, with the client's permissions. `None` if the steps are invalid.
    /// While a majority is up, a majority must store the writes, so that a failover loses none.
    async fn import(
        &self,
        steps: Bytes,
        access: Access,
    ) -> Result<Option<BatchResponse>, ClientError>;

    /// Takes a point-in-time snapshot of this node's live keys with this prefix, without blocking writes. It never
    /// contains a partial commit. It includes the primary's earlier commits, if the primary is reachable. Hooks see a
    /// read of each key. Cancel safe.
    ///
    /// In a partitioned cluster, this holds for each partition, at one of its owners. No partition is left out.
    ///
    /// # Errors
    /// [`ClientError::Overloaded`] while four other snapshots are in use, [`ClientError::Vetoed`], and others.
    async fn snapshot(&self, prefix: Vec<u8>) -> Result<Snapshot, ClientError>;

    /// Waits until one of these keys exists. Clients blocked on a key are woken one at a time, oldest first, across
    /// all nodes. A member key stands for [something in a stream](lally_domain::types::stream::Awaited).
    fn wait_for_change(&self, keys: Vec<Key>) -> Box<dyn ChangeWaiter>;

    /// Streams key changes as this node applies them. In a partitioned cluster, they come from one owner per
    /// partition.
    async fn watch(&self, watch: Watch) -> Result<Box<dyn ChangeStream>, ClientError>;

    /// Returns each node's copy of a key, this node's first. Waits up to the timeout for the nodes that are up.
    async fn copies(&self, key: Key, options: RequestOptions) -> Result<Vec<KeyCopy>, ClientError>;

    /// Waits until `count` peers have all of the primary's commits. Returns how many peers have them.
    async fn wait_for_copies(
        &self,
        count: u32,
        options: RequestOptions,
    ) -> Result<u32, ClientError>;
}

/// The state of this node and its cluster, and requests to the other nodes.
#[async_trait]
pub trait ClusterApi: Send + Sync + 'static {
    /// The primary, if this node is in contact with one.
    fn primary(&self) -> Option<Primary>;

    /// The layout that this node knows.
    fn layout(&self) -> Arc<Layout>;

    /// The primary of a shard. This is a guess if this node does not own the shard or has no contact with a primary.
    fn primary_of(&self, shard: ShardId) -> Option<NodeId>;

    /// The peer addresses of the other live nodes, sorted.
    fn nodes(&self) -> Vec<String>;

    /// Whether clients should use this node. It must have its data and be in sync with the cluster, as far
    /// as its disk has space for that. `Ok` may contain a warning: something is wrong, but clients should
    /// still use the node.
    ///
    /// # Errors
    /// Why the node is not ready, or no longer ready.
    fn readiness(&self) -> Result<Option<String>, String>;

    /// The cluster as this node sees it.
    fn cluster(&self) -> ClusterStatus;

    /// Counts for metrics.
    fn stats(&self) -> NodeStats;

    /// Calls [`BatchExecutor::answer`](crate::BatchExecutor::answer) on all peers that are up. Returns the responses that arrive
    /// within 250 ms. A peer that has timed out is not waited for until it responds again.
    async fn ask_all(&self, request: Bytes) -> Vec<Bytes>;

    /// Sums [`BatchExecutor::cross_slot`](crate::BatchExecutor::cross_slot) over the nodes that respond, most frequent first.
    async fn cross_slot(&self) -> Vec<crate::CrossSlot>;
}

/// What operators do with a node or a cluster.
#[async_trait]
pub trait AdminApi: Send + Sync + 'static {
    /// Shows and changes the layout.
    fn layout_api(&self) -> Arc<dyn LayoutApi>;

    /// Durably changes a cluster-wide setting. It overrides each node's configuration until it is set to `None`.
    /// Nodes that are down receive it later. Not cancel safe.
    ///
    /// # Errors
    /// As for [`DataApi::add`].
    async fn set_setting(
        &self,
        setting: InternalKey,
        value: Option<String>,
    ) -> Result<(), ClientError>;

    /// Removes a node that is down or has left, and will never come back. The removal spreads to all nodes.
    /// Quorums shrink, and the data kept for that node is dropped. When this returns, the metadata of this node
    /// contains the removal. Repeating the call is harmless.
    ///
    /// # Errors
    /// [`ForgetError`]. Nothing was changed.
    async fn forget(&self, node: NodeId) -> Result<Forgotten, ForgetError>;

    /// Moves the primary role to `to`, or to any other node if `None`. No command fails because of the move. Returns
    /// the new primary once it executes commands.
    ///
    /// # Errors
    /// [`FailoverError`].
    async fn failover(&self, to: Option<NodeId>) -> Result<Primary, FailoverError>;

    /// Compacts the log. Returns when that is done, however long it takes. Cancel safety: dropping the future
    /// does not stop the compaction.
    ///
    /// # Errors
    /// [`ClientError::Overloaded`] when a compaction is already running, [`ClientError::DiskFull`] when there
    /// is no space for the copy, and others. The log is unchanged then.
    async fn compact_log(&self) -> Result<Compacted, ClientError>;

    /// Starts a backup of this node. It contains every write that the node accepted before this call. It
    /// contains a later write only together with all writes before it. Requests do not wait for the
    /// backup. Only one can run at a time. It ends when the stream is dropped, or when nothing is read
    /// from it for a minute.
    ///
    /// # Errors
    /// [`ClientError::NotReady`] when the node does not have its data, [`ClientError::Overloaded`] when a
    /// backup is already running, [`ClientError::NoBackups`], and others. [`ClientError::SpansShards`] in a partitioned
    /// cluster, where no log has all data: use [`snapshot_for_backup`](Self::snapshot_for_backup).
    async fn backup(&self) -> Result<Box<dyn BackupStream>, ClientError>;

    /// Takes a snapshot of all keys. As with a [`backup`](Self::backup), hooks are not called.
    async fn snapshot_for_backup(&self) -> Result<Snapshot, ClientError>;

    /// This node's effective settings and their sources, as a JSON object without secrets. `None` if the embedding
    /// application has not set them.
    fn settings(&self) -> Option<String>;

    /// The reasons not to stop this node now. Empty if stopping is safe.
    fn stop_risks(&self) -> Vec<StopRisk>;

    /// Logs messages of this level and above from now on, until the configuration is reloaded or the process ends.
    ///
    /// # Errors
    /// [`NoLogLevel`]. Nothing has changed.
    fn set_log_level(&self, level: LogLevel) -> Result<(), NoLogLevel>;
}

/// Data for an export. It shares its memory with the store, until keys change there.
pub struct Snapshot {
    /// When it was taken.
    pub now: Timestamp,
    /// The keys that were live when the snapshot was taken.
    pub records: Vec<Record>,
    /// Replaces `records` in a partitioned cluster. Yields each key with the time of its snapshot. Blocks while it
    /// fetches keys, so it needs its own thread. After an error, the export is incomplete.
    pub fetched: Box<dyn Iterator<Item = Result<(Timestamp, Record), ClientError>> + Send>,
    /// Totals over all keys in the snapshot.
    pub totals: SnapshotTotals,
    /// The source code of the function libraries. Only included in a snapshot of all keys.
    pub libraries: Vec<Vec<u8>>,
    /// The snapshot counts as in use until this is dropped.
    pub turn: Box<dyn Send>,
}

/// Totals that an export needs before it writes its first key.
#[derive(Debug, Clone, Copy, Default, serde::Serialize, serde::Deserialize)]
pub struct SnapshotTotals {
    /// The number of keys.
    pub keys: u64,
    /// The memory used by the keys, in bytes.
    pub memory_bytes: u64,
    /// Whether any field of a hash expires.
    pub has_expiring_fields: bool,
}

impl SnapshotTotals {
    /// The totals of these keys.
    pub fn of(records: &[Record], now: Timestamp) -> Self {
        Self {
            keys: records.len() as u64,
            memory_bytes: records.iter().map(Record::memory_bytes).sum(),
            has_expiring_fields: records.iter().any(|it| it.first_field_expiry(now).is_some()),
        }
    }

    /// Adds the totals of two snapshots.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self {
            keys: self.keys.saturating_add(other.keys),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            has_expiring_fields: self.has_expiring_fields || other.has_expiring_fields,
        }
    }
}

/// What a client may set for one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RequestOptions {
    /// Overrides the configured quorum.
    pub quorum: Option<QuorumSpec>,
    /// Overrides the configured timeout.
    pub timeout: Option<Duration>,
    /// The read consistency level. Ignored by writes.
    pub consistency: Consistency,
    /// The key's time to live. `None` means no expiry. Only for writes of values.
    pub ttl: Option<Duration>,
    /// Makes a write or delete conditional. It then needs a majority of the replicas.
    pub condition: Option<WriteCondition>,
    /// For writes of values only: whether the value and the member may be as long as those of a Redis client.
    pub has_redis_limits: bool,
    /// Whether a read-only command batch may run on this node's own data, which can be slightly stale.
    pub is_local: bool,
    /// The trace that the request belongs to. It is passed on to other nodes and appears in log lines.
    pub trace: Option<TraceContext>,
}

/// The condition for [`DataApi::expire`]. A key without an expiry counts as expiring after all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ExpiryCondition {
    /// If the key exists.
    #[default]
    Exists,
    /// If the key exists and has no expiry.
    NoExpiry,
    /// If the key exists and has an expiry.
    HasExpiry,
    /// If the new expiry is later than the current one.
    Later,
    /// If the new expiry is earlier than the current one.
    Sooner,
}

impl ExpiryCondition {
    /// Whether the expiry of an existing key may change from `before` to `after`.
    pub fn allows(self, before: Option<Timestamp>, after: Option<Timestamp>) -> bool {
        let end = |until: Option<Timestamp>| until.map_or(u64::MAX, Timestamp::as_nanos);
        match self {
            Self::Exists => true,
            Self::NoExpiry => before.is_none(),
            Self::HasExpiry => before.is_some(),
            Self::Later => end(after) > end(before),
            Self::Sooner => end(after) < end(before),
        }
    }
}

/// What a read ensures before it answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Consistency {
    /// As many replicas as the quorum requires have answered.
    #[default]
    Default,
    /// In addition, that many replicas, and at least a majority, hold the answer. No later confirmed read
    /// returns anything older (see [`Confirmation`](lally_domain::Confirmation)).
    Confirmed,
}

/// Whether the quorum was met.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// The quorum was met.
    Success,
    /// Fewer nodes answered than required. A write may still spread to all of them.
    Partial,
}

impl Verdict {
    /// Returns the worse of two verdicts.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        match self {
            Self::Success => other,
            Self::Partial => self,
        }
    }
}

/// The result of an operation that was executed, at least in part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// Whether enough nodes answered.
    pub verdict: Verdict,
    /// Read: the value found. Write: the value written. Removal: the value removed.
    pub value: Option<Value>,
    /// Read: the version of the value found. Write: its version. Removal: the time of the removal, if there
    /// was something to remove.
    pub timestamp: Option<Timestamp>,
    /// When the key expires, if it does.
    pub expires: Option<Timestamp>,
    /// How many nodes had to answer.
    pub required: u32,
    /// How many nodes answered, including this one.
    pub achieved: u32,
    /// How long the operation waited, and for what.
    pub wait_times: WaitTimes,
}

/// One node's copy of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCopy {
    /// The node that holds the copy.
    pub node: NodeInfo,
    /// How its copy compares with those of the others.
    pub state: CopyState,
    /// The value, if the key exists there.
    pub value: Option<Value>,
    /// The version of the value or of its tombstone. `None` if the node has neither.
    pub timestamp: Option<Timestamp>,
    /// Whether the key was removed, or has expired.
    pub is_removed: bool,
    /// When the key expires, if it does.
    pub expires: Option<Timestamp>,
    /// Why the copy is unknown.
    pub error: Option<String>,
}

/// How a node's copy of a key compares with the other nodes' copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyState {
    /// No node has anything newer.
    Newest,
    /// Another node has something newer.
    Behind,
    /// The node did not respond.
    Unknown,
}

/// How long an operation waited, and for what. If it waited for nothing, no clock is read and everything is
/// zero. Time spent on other work is not included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WaitTimes {
    /// Time spent waiting for hooks that may veto the operation.
    pub hooks: Duration,
    /// Time spent waiting for this node's log, until the write was logged or the client was answered.
    pub log: Duration,
    /// Time spent waiting for peers, until the last reply that counted or until the client was answered. This
    /// overlaps with the wait for the log.
    pub peers: Duration,
}

/// Why a client request failed. The request had no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The node does not have its data yet. Retry later, or at another node.
    #[error("the node is not ready: {0}")]
    NotReady(String),
    /// The node has too much to do, such as too many requests in flight. Retry later, or at another node.
    #[error("the node is overloaded: {0}")]
    Overloaded(&'static str),
    /// There is no primary, or too few nodes follow it. Retry later, or at another node.
    #[error(
        "no primary with enough nodes answers; nothing was changed; check the cluster with `lally cluster`"
    )]
    NoPrimary,
    /// No owner of the partition answers. Retry later.
    #[error(
        "no owner of this partition answers; nothing was changed; check the cluster with `lally layout`"
    )]
    NoOwner,
    /// The keys of a command batch span several shards, perhaps because some have just moved. Split the batch by the
    /// current [layout](ClusterApi::layout).
    #[error("the keys are on different nodes; nothing was changed")]
    SpansShards,
    /// The node is stopping. Retry at another node.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The value is longer than allowed. Retrying does not help.
    #[error("the value has {bytes} bytes, more than the {max_bytes} allowed (max_value_bytes)")]
    TooLarge {
        /// Length of the value.
        bytes: usize,
        /// The limit.
        max_bytes: usize,
    },
    /// The disk is further behind than `--fsync everysec` allows. Accepting the write would risk more than
    /// the last two seconds of data. Reads work. Retry once the disk has caught up, or at another node.
    #[error(
        "the disk is too slow for --fsync everysec: data acknowledged almost two seconds ago is \
         not synced yet; retry later"
    )]
    DurabilityLag,
    /// The disk of the log is full. Reads work, and so do removals while the log's reserve lasts. Retry
    /// once there is space.
    #[error("the disk is full; free some space, then retry")]
    DiskFull,
    /// A compaction or a backup of the log failed. The log is unchanged. Retry once the disk works.
    #[error("{0}")]
    LogFailed(String),
    /// The data of this node has reached its memory limit. Reads and removals work, and so do writes that do
    /// not make a value longer. Retry once keys were removed.
    #[error(
        "the data has reached the memory limit of {max_memory} bytes; remove keys or raise max_memory"
    )]
    MemoryFull {
        /// The limit, in bytes.
        max_memory: u64,
    },
    /// The log of this node does not support backups. Retrying does not help.
    #[error("the log of this node does not support backups")]
    NoBackups,
    /// The state of the data does not allow the operation. Retrying does not help.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A hook refused the operation. Retrying does not help.
    #[error("refused by the {hook} hook: {reason}")]
    Vetoed {
        /// The hook's name.
        hook: &'static str,
        /// The reason that the hook gave.
        reason: String,
    },
}

/// Why a node could not be removed from the cluster. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForgetError {
    /// The node's state does not allow its removal.
    #[error(transparent)]
    Refused(#[from] CannotForget),
    /// This node is starting or stopping. Retry later, or at another node.
    #[error(transparent)]
    Unavailable(#[from] ClientError),
}

/// Why a manual failover failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FailoverError {
    /// The cluster has no node with this id.
    #[error("there is no node {0}; `lally cluster` lists the nodes")]
    Unknown(NodeId),
    /// The requested node cannot become the primary. If none was requested, no node can.
    #[error(
        "the role has not moved: it needs another node that is ready, and has room on its disk and in its memory"
    )]
    NoSuccessor,
    /// Retry later, or at another node.
    #[error(transparent)]
    Unavailable(#[from] ClientError),
}

/// Maps a log error to the error that the client sees.
impl From<&LogError> for ClientError {
    fn from(error: &LogError) -> Self {
        match error {
            LogError::Overloaded => Self::Overloaded("the log cannot keep up"),
            LogError::DurabilityLag => Self::DurabilityLag,
            LogError::DiskFull => Self::DiskFull,
            LogError::NoBackups => Self::NoBackups,
            LogError::Failed(_) | LogError::Closed | LogError::Corrupt { .. } => Self::ShuttingDown,
        }
    }
}

/// The log level cannot be set, because the embedding application does its own logging. Retrying does not help.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the log level of this node cannot be changed through the API")]
pub struct NoLogLevel;
