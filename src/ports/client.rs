//! The `ClientApi` driving port: what clients ask of this node.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::LayoutApi;
use crate::domain::layout::{Layout, ShardId};
use crate::domain::{
    Access, CannotForget, Forgotten, Home, InternalKey, Key, KeyPage, Member, NodeId, QuorumSpec,
    Record, StopRisk, Timestamp, TraceContext, UsagePage, UsageScan, Value,
};

use super::{
    BackupStream, ChangeStream, ChangeWaiter, ClusterStatus, Compacted, Listing, LogError,
    LogLevel, MemberListing, MemberPage, NodeStats, Program, ProgramAnswer, Refusal, Watch,
    WriteCondition,
};

/// What clients ask of this node. The HTTP adapter calls it, and so may a program that embeds a node.
///
/// Every call returns within the request's timeout plus 250 ms. Cancel safety: dropping the future of a write
/// does not stop the write. It still goes to every replica.
#[cfg_attr(test, mockall::automock)]
#[async_trait]
pub trait ClientApi: Send + Sync + 'static {
    /// Reads a key or a member from as many replicas as the quorum requires.
    async fn get(&self, key: Key, options: RequestOptions) -> Result<Answer, ClientError>;

    /// Writes the value of a key or of a member. An element of a set has [no value](Value::nothing).
    async fn add(
        &self,
        key: Key,
        value: Value,
        options: RequestOptions,
    ) -> Result<Answer, ClientError>;

    /// Changes how long a key lives. `None` means for ever. The condition is checked against what a read finds. If the
    /// key does not exist, or the condition is not met, nothing is written, and the answer has no timestamp.
    async fn expire(
        &self,
        key: Key,
        ttl: Option<Duration>,
        condition: ExpiryCondition,
        options: RequestOptions,
    ) -> Result<Answer, ClientError>;

    /// Adds to a number, which is 0 if there is none. The answer has the number after that as text. In a healthy cluster,
    /// each increment gets a different one.
    async fn increment(
        &self,
        key: Key,
        by: i64,
        options: RequestOptions,
    ) -> Result<Answer, ClientError>;

    /// Some members of a map or set, in the order of their bytes.
    async fn members(
        &self,
        page: MemberListing,
        options: RequestOptions,
    ) -> Result<MemberPage, ClientError>;

    /// Removes a key or a member.
    async fn remove(&self, key: Key, options: RequestOptions) -> Result<Answer, ClientError>;

    /// Some live keys, in the order of a listing: the same on every node, and not that of their text. Lists what this
    /// node holds, or in a partitioned cluster, one owner of each partition.
    /// If the keys are rare among many, a page may be short or empty although more follow: see
    /// [`KeyPage::fill`].
    async fn list(&self, listing: Listing) -> Result<KeyPage, ClientError>;

    /// The number of keys that a listing with this prefix has. Takes at most ten seconds.
    async fn count(&self, prefix: Vec<u8>) -> Result<u64, ClientError>;

    /// The memory of the next keys of a listing. A node leaves out the keys whose values its policy hides.
    async fn usage(&self, scan: UsageScan) -> Result<UsagePage, ClientError>;

    /// Runs a program at the home node.
    async fn run(
        &self,
        program: Arc<dyn Program>,
        options: RequestOptions,
    ) -> Result<ProgramAnswer, ClientError>;

    /// Runs one request of an import at the home node, for a client with this access. `None` if the steps are invalid. While a
    /// majority is up, that has to hold the writes, so that a failover loses none.
    async fn import(
        &self,
        steps: Bytes,
        access: Access,
    ) -> Result<Option<ProgramAnswer>, ClientError>;

    /// The live keys with this prefix, as this node holds them at one moment. Writes do not wait for it. It has no part of a commit,
    /// and it has the earlier commits of a home node that answers. Hooks see a read of each key. Cancel safe.
    ///
    /// In a partitioned cluster, this holds for each partition, at one of its owners. No partition is left out.
    ///
    /// # Errors
    /// [`ClientError::Overloaded`] while four other snapshots are in use, [`ClientError::Vetoed`], and others.
    async fn snapshot(&self, prefix: Vec<u8>) -> Result<Snapshot, ClientError>;

    /// The same for all keys. As with a [`backup`](Self::backup), hooks are not asked.
    async fn snapshot_for_backup(&self) -> Result<Snapshot, ClientError>;

    /// The home node, if this node hears one.
    fn home(&self) -> Option<Home>;

    /// The layout that this node knows.
    fn layout(&self) -> Arc<Layout>;

    /// The home node of a shard. If this node is no owner, or hears none, it is a guess.
    fn home_of(&self, shard: ShardId) -> Option<NodeId>;

    /// Shows and changes the layout.
    fn layout_api(&self) -> Arc<dyn LayoutApi>;

    /// Waits until this many other members hold all that the home node has committed. Returns how many do.
    async fn wait_for_copies(
        &self,
        count: u32,
        options: RequestOptions,
    ) -> Result<u32, ClientError>;

    /// Changes a setting of the cluster, durably. It wins over the configuration of each node, until it is set to `None`.
    /// Members that are down get it later. Not cancel safe.
    ///
    /// # Errors
    /// As for [`add`](Self::add).
    async fn set_setting(
        &self,
        setting: InternalKey,
        value: Option<String>,
    ) -> Result<(), ClientError>;

    /// Asks [`Programs::answer`](super::Programs::answer) on the other members that are up. Returns the answers that come within
    /// 250 ms. A member that has let that time pass is not waited for until it answers again.
    async fn ask_all(&self, question: Bytes) -> Vec<Bytes>;

    /// The sum of [`Programs::cross_slot`](super::Programs::cross_slot) over the members that answer, the most frequent first.
    async fn cross_slot(&self) -> Vec<super::CrossSlot>;

    /// Waits until one of these keys exists. The clients of all nodes that wait for a key are woken one after
    /// the other, the first one first. A member stands for [something in a stream](crate::domain::data::stream::Awaited).
    fn wait_for_change(&self, keys: Vec<Key>) -> Box<dyn ChangeWaiter>;

    /// Changes of keys, as this node applies them, or in a partitioned cluster, one owner of each partition.
    async fn watch(&self, watch: Watch) -> Result<Box<dyn ChangeStream>, ClientError>;

    /// What each member holds of a key, this node first. Waits for the members that are up, at most for the timeout.
    async fn copies(&self, key: Key, options: RequestOptions) -> Result<Vec<KeyCopy>, ClientError>;

    /// The peer addresses of the other live members, sorted.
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

    /// Removes a member that is down or has left, and will never come back. The removal spreads to all nodes.
    /// Quorums shrink, and what was kept for the member is dropped. When this returns, the metadata of this node
    /// contains the removal. Repeating the call is harmless.
    ///
    /// # Errors
    /// [`ForgetError`]. Nothing was changed.
    async fn forget(&self, member: NodeId) -> Result<Forgotten, ForgetError>;

    /// Moves the role of the home node to this member, or to any other one. No command fails because of it. Returns the new home
    /// node once it runs commands.
    ///
    /// # Errors
    /// [`FailoverError`].
    async fn failover(&self, to: Option<NodeId>) -> Result<Home, FailoverError>;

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

    /// The settings that this node runs with and where they come from, as a JSON object without secrets. `None` if the
    /// program that embeds this node has not set them.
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
    /// The keys that lived then.
    pub records: Vec<Record>,
    /// In a partitioned cluster, the keys come from here instead, each with the time of its snapshot. It blocks while they are
    /// fetched, so it needs a thread of its own. After an error, the export is incomplete.
    pub fetched: Box<dyn Iterator<Item = Result<(Timestamp, Record), ClientError>> + Send>,
    /// About all its keys.
    pub totals: SnapshotTotals,
    /// The code of the libraries of functions. Only a snapshot of all keys has them.
    pub libraries: Vec<Vec<u8>>,
    /// The snapshot counts as in use until this is dropped.
    pub turn: Box<dyn Send>,
}

/// What an export has to know before its first key.
#[derive(Debug, Clone, Copy, Default, serde::Serialize, serde::Deserialize)]
pub struct SnapshotTotals {
    /// The number of keys.
    pub keys: u64,
    /// The memory that they take, in bytes.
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

    /// Those of two snapshots together.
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
    /// For reads only.
    pub consistency: Consistency,
    /// For writes of values only: how long the key lives. `None` means for ever.
    pub ttl: Option<Duration>,
    /// For writes and removals only: when they change anything. They then need a majority of the replicas.
    pub condition: Option<WriteCondition>,
    /// For writes of values only: whether the value and the member may be as long as those of a Redis client.
    pub has_redis_limits: bool,
    /// For programs that only read: whether they may run on the data of this node, which can be a moment old.
    pub is_local: bool,
    /// The trace that the request belongs to. It is passed on to other nodes and appears in log lines.
    pub trace: Option<TraceContext>,
}

/// When [`ClientApi::expire`] changes anything. A key that never expires counts as one that expires after all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ExpiryCondition {
    /// If the key exists.
    #[default]
    Exists,
    /// If it also has no expiry yet.
    NoExpiry,
    /// If it also has an expiry.
    HasExpiry,
    /// If it would live longer.
    Later,
    /// If it would live shorter.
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
    /// returns anything older (see [`Confirmation`](crate::domain::Confirmation)).
    Confirmed,
}

/// Whether the quorum was met.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// It was.
    Success,
    /// Fewer nodes answered than required. A write may still spread to all of them.
    Partial,
}

impl Verdict {
    /// The worse one of two.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        match self {
            Self::Success => other,
            Self::Partial => self,
        }
    }
}

/// The answer to an operation that was carried out, at least in part.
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
    /// How many did, including this one.
    pub achieved: u32,
    /// How long the operation waited, and for what.
    pub wait_times: WaitTimes,
}

/// What a member holds of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCopy {
    /// The member.
    pub member: Member,
    /// How its copy compares with those of the others.
    pub state: CopyState,
    /// The value, if the key exists there.
    pub value: Option<Value>,
    /// The version of the value or of its removal. `None` if the member holds neither.
    pub timestamp: Option<Timestamp>,
    /// Whether the key was removed, or has expired.
    pub is_removed: bool,
    /// When the key expires, if it does.
    pub expires: Option<Timestamp>,
    /// Why the copy is unknown.
    pub error: Option<String>,
}

/// How a copy compares with those of other members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyState {
    /// No member holds anything newer.
    Newest,
    /// Another member holds something newer.
    Behind,
    /// The member did not answer.
    Unknown,
}

/// How long an operation waited, and for what. If it waited for nothing, no clock is read and everything is
/// zero. Time spent on other work is not included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WaitTimes {
    /// For hooks that may refuse the operation.
    pub hooks: Duration,
    /// For this node's own log, until the write was logged or the answer was given.
    pub log: Duration,
    /// For other nodes, until the last reply that counted or until the answer was given. This overlaps with
    /// the wait for the log.
    pub peers: Duration,
}

/// Why nothing was done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The node does not have its data yet. Retry later, or at another node.
    #[error("the node is not ready: {0}")]
    NotReady(String),
    /// The node has too much to do, such as too many requests in flight. Retry later, or at another node.
    #[error("the node is overloaded: {0}")]
    Overloaded(&'static str),
    /// There is no home node, or too few members follow it. Retry later, or at another node.
    #[error(
        "no home node with enough members answers; nothing was changed; check the cluster with `lally cluster`"
    )]
    NoHomeNode,
    /// No owner of the partition answers. Retry later.
    #[error(
        "no owner of this partition answers; nothing was changed; check the cluster with `lally layout`"
    )]
    NoOwner,
    /// The keys of a program are in several shards, perhaps because some have just moved. Divide it by the present
    /// [layout](ClientApi::layout).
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

/// Why a member was not forgotten. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ForgetError {
    /// The state of the member does not allow it.
    #[error(transparent)]
    Refused(#[from] CannotForget),
    /// This node is starting or stopping. Retry later, or at another node.
    #[error(transparent)]
    Unavailable(#[from] ClientError),
}

/// Why the role of the home node has not moved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FailoverError {
    /// There is no such member.
    #[error("there is no member {0}; `lally cluster` lists the members")]
    Unknown(NodeId),
    /// The member, or every member, is not fit for the role.
    #[error(
        "the role has not moved: it needs another member that is ready, and has room on its disk and in its memory"
    )]
    NoHeir,
    /// Retry later, or at another node.
    #[error(transparent)]
    Unavailable(#[from] ClientError),
}

/// What the client is told when the log did not accept a write.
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

/// The program that embeds this node does its own logging. Retrying does not help.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the log level of this node cannot be changed through the API")]
pub struct NoLogLevel;
