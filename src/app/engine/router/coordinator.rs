//! `Coordinator`: executes client requests across the replicas.
//!
//! This file admits requests: it checks limits, hooks and the state of the node. The rest is in `read` and `write`.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::try_join_all;
use lally_domain::layout::{Layout, ShardId};
use lally_domain::{
    Access, Content, Eviction, Forgotten, InternalKey, Key, KeyPage, KeyType, NodeId, NodeState,
    Primary, QuorumSpec, StopCheck, StopCheckNode, StopRisk, UsagePage, UsageScan, Value,
};
use lally_ports::{
    AdminApi, Answer, BackupStream, BatchResponse, ChangeStream, ChangeWaiter, ClientError,
    ClusterApi, ClusterStatus, Command, CommandBatch, CommandResult, Compacted, Consistency,
    DataApi, ExpiryCondition, FailoverError, ForgetError, KeyCopy, KeyScope, LayoutApi, Listing,
    LogLevel, Lookups, MemberListing, MemberPage, NoLogLevel, NodeStats, OpKind, OpLog, Operation,
    Origin, PeerTransport, Refusal, RequestOptions, Snapshot, Watch,
};
use tokio::time::Instant;

use crate::control::joining::announcer::Announcer;
use crate::control::layout::controller::Controller;
use crate::hooks::chain::HookChain;
use crate::peers::membership::Membership;
use crate::repair::anti_entropy::AntiEntropy;
use crate::repair::digest_check::DigestChecker;
use crate::repair::hinted_handoff::HintedHandoff;
use crate::repair::read_repair::ReadRepair;
use crate::repair::replication_lag::ReplicationLags;
use crate::runtime::lifecycle::Lifecycle;
use crate::runtime::live_settings::LiveSettings;
use crate::runtime::settings::RequestLimits;
use crate::runtime::tasks::Tasks;
use crate::shard::shard::{Request, Shard};
use crate::storage::clock::clock_skew::ClockSkew;
use crate::storage::log::backups::Backups;
use crate::storage::log::compactor::Compactor;
use crate::storage::replica::Replica;

use super::read::read::{ConfirmedQuorums, Reader};
use super::scans::exports::Exports;
use super::scans::{listing, usage};
use super::shards::Shards;
use super::watching::watcher::Watcher;

/// The warning of a node that is ready although its disk is full.
const DISK_FULL: &str = "the disk is full; only reads and removals work until there is space";

/// The warning of a node that is ready although some partitions have no live owner. No other node can do better.
const PARTITIONS_DOWN: &str = "some partitions have no owner that is up; see `lally layout`";

/// The longest timeout that a request may ask for.
const MAX_TIMEOUT: Duration = Duration::from_secs(10);

/// The extra timeout for a large Redis request: one second per 2 MiB. The request may cross the network twice,
/// and is written to several logs.
const fn extra_time(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64 >> 21)
}

/// How long a write may wait for memory: half of the time left until its deadline.
fn timeout(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now()) / 2
}

/// Answers the clients of this node.
pub struct Coordinator {
    pub(crate) live: Arc<LiveSettings>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) hooks: Arc<HookChain>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) writes: Arc<Shard>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) controller: Arc<Controller>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) log: Arc<dyn OpLog>,
    pub(crate) repair: Arc<ReadRepair>,
    pub(crate) handoff: Arc<HintedHandoff>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) announcer: Arc<Announcer>,
    pub(crate) clocks: Arc<ClockSkew>,
    pub(crate) lags: Arc<ReplicationLags>,
    pub(crate) transport: Arc<dyn PeerTransport>,
    pub(crate) digest_checker: Arc<DigestChecker>,
    pub(crate) compactor: Arc<Compactor>,
    pub(crate) backups: Backups,
    pub(crate) exports: Arc<Exports>,
    pub(crate) tasks: Tasks,
}

#[async_trait]
impl DataApi for Coordinator {
    async fn get(&self, key: Key, options: RequestOptions) -> Result<Answer, ClientError> {
        let limits = self.live.limits();
        let deadline = self.check_request(&options, &limits)?;
        let hooks = self.ask_hooks(OpKind::Get, &key, None).await?;
        let mut answer = self.read(key.clone(), options, limits, deadline).await?;
        if answer.value.is_none()
            && let Some(found) = self.shards.key_type(&key, deadline).await
            && (found == KeyType::String) == key.is_part()
        {
            return Err(Refusal::WrongType(Some(found)).into());
        }
        self.note_read(&key, answer.value.is_some());
        if !self.hooks.is_empty() {
            answer.wait_times.hooks = hooks;
            self.hooks.after_read(&key, answer.value.is_some());
        }
        Ok(answer)
    }

    async fn add(
        &self,
        key: Key,
        value: Value,
        options: RequestOptions,
    ) -> Result<Answer, ClientError> {
        let limits = self.live.limits();
        let mut deadline = self.check_request(&options, &limits)?;
        let (mut bytes, mut max_bytes) = (value.as_bytes().len(), limits.max_value_bytes);
        if options.has_redis_limits {
            bytes = bytes.max(key.member().map_or(0, <[u8]>::len));
            max_bytes = max_bytes.max(limits.redis_max_value_bytes);
            deadline += extra_time(bytes);
        }
        if bytes > max_bytes {
            return Err(ClientError::TooLarge { bytes, max_bytes });
        }
        let value = match options.ttl {
            Some(ttl) => value.expiring(self.replica.hlc.time_after(ttl)),
            None => value,
        };
        let hooks = self.ask_hooks(OpKind::Add, &key, Some(&value)).await?;
        self.writes.memory.admit(timeout(deadline)).await?;
        let command = Command::Write(key, Content::Live(value), options.condition);
        self.write(command, options, deadline, hooks).await
    }

    async fn expire(
        &self,
        key: Key,
        ttl: Option<Duration>,
        condition: ExpiryCondition,
        options: RequestOptions,
    ) -> Result<Answer, ClientError> {
        let limits = self.live.limits();
        let deadline = self.check_request(&options, &limits)?;
        let hooks = self.ask_hooks(OpKind::Expire, &key, None).await?;
        self.write(Command::Expire(key, ttl, condition), options, deadline, hooks).await
    }

    async fn increment(
        &self,
        key: Key,
        by: i64,
        options: RequestOptions,
    ) -> Result<Answer, ClientError> {
        let limits = self.live.limits();
        let deadline = self.check_request(&options, &limits)?;
        let hooks = self.ask_hooks(OpKind::Increment, &key, None).await?;
        self.writes.memory.admit(timeout(deadline)).await?;
        self.write(Command::Increment(key, by), options, deadline, hooks).await
    }

    async fn members(
        &self,
        page: MemberListing,
        options: RequestOptions,
    ) -> Result<MemberPage, ClientError> {
        let limits = self.live.limits();
        let deadline = self.check_request(&options, &limits)?;
        self.ask_hooks(OpKind::Get, &page.key, None).await?;
        let quorum = options.quorum.unwrap_or(limits.read_quorum);
        let key = page.key.clone();
        let found = self.reader.members(page, quorum, deadline, options.trace).await?;
        if found.answer.achieved == 0 && self.membership.is_partitioned() {
            return Err(ClientError::NoOwner);
        }
        if found.members.is_empty()
            && found.next.is_none()
            && self.shards.key_type(&key, deadline).await == Some(KeyType::String)
        {
            return Err(Refusal::WrongType(Some(KeyType::String)).into());
        }
        self.note_read(&key, !found.members.is_empty());
        Ok(found)
    }

    async fn remove(&self, key: Key, options: RequestOptions) -> Result<Answer, ClientError> {
        let limits = self.live.limits();
        let deadline = self.check_request(&options, &limits)?;
        let hooks = self.ask_hooks(OpKind::Remove, &key, None).await?;
        let may_show = self.hooks.may_show(&key);
        let command = Command::Write(key, Content::Tombstone, options.condition);
        let mut answer = self.write(command, options, deadline, hooks).await?;
        answer.value.take_if(|_| !may_show);
        Ok(answer)
    }

    async fn list(&self, listing: Listing) -> Result<KeyPage, ClientError> {
        self.check_scan()?;
        listing::list(&self.shards, listing).await
    }

    async fn count(&self, prefix: Vec<u8>) -> Result<u64, ClientError> {
        self.check_scan()?;
        listing::count(&self.shards, &prefix).await
    }

    async fn usage(&self, scan: UsageScan) -> Result<UsagePage, ClientError> {
        self.check_scan()?;
        usage::usage(&self.shards, scan).await
    }

    async fn run(
        &self,
        batch: Arc<dyn CommandBatch>,
        options: RequestOptions,
    ) -> Result<BatchResponse, ClientError> {
        let limits = self.live.limits();
        let deadline = || {
            Ok::<_, ClientError>(self.check_request(&options, &limits)? + extra_time(batch.bytes()))
        };
        let (mut until, memory) = (deadline()?, &self.writes.memory);
        if batch.grows() && memory.delay(timeout(until)).await {
            if memory
                .wait_while_overflowing(|| self.lifecycle.check_serves_clients().is_err())
                .await
            {
                until = deadline()?;
            }
            memory.check_garbage()?;
        }
        let quorum = if batch.writes() { limits.write_quorum } else { limits.read_quorum };
        let command = Command::CommandBatch(batch, Arc::clone(self.hooks.own()));
        let mut request = self.request(command, options, options.quorum.unwrap_or(quorum), until);
        let CommandResult { answer, reply, for_hooks, lookups } =
            self.shards.run(&mut request).await?;
        if request.key_scope.as_deref() == Some(&KeyScope::AllNodes) {
            let mut wait =
                self.request(Command::Wait, options, QuorumSpec::Count(self.count_alive()), until);
            // A node that does not answer gets it later.
            Box::pin(self.shards.run(&mut wait)).await.ok();
        }
        self.writes.memory.count(lookups);
        if let Some((hook, reason)) = for_hooks.veto {
            return Err(self.hooks.veto(&hook, reason));
        }
        for (key, is_found) in &for_hooks.reads {
            self.hooks.after_read(key, *is_found);
        }
        Ok(BatchResponse { reply, verdict: answer.verdict, wait_times: answer.wait_times })
    }

    async fn import(
        &self,
        steps: Bytes,
        access: Access,
    ) -> Result<Option<BatchResponse>, ClientError> {
        let Some(executor) = self.writes.state.executor.get() else { return Ok(None) };
        let options = |shard| {
            let [(up, configured), (_, majority)] =
                [self.live.limits().write_quorum, QuorumSpec::Majority]
                    .map(|it| self.shards.count_owners(shard, it));
            let quorum = (configured < majority && majority <= up).then_some(QuorumSpec::Majority);
            RequestOptions { quorum, timeout: Some(MAX_TIMEOUT), ..RequestOptions::default() }
        };
        executor.import(&steps, access, self, &options).await
    }

    async fn snapshot(&self, prefix: Vec<u8>) -> Result<Snapshot, ClientError> {
        self.check_scan()?;
        self.exports.snapshot(prefix, true).await
    }

    fn wait_for_change(&self, keys: Vec<Key>) -> Box<dyn ChangeWaiter> {
        Box::new(self.writes.wait_for(keys))
    }

    async fn watch(&self, watch: Watch) -> Result<Box<dyn ChangeStream>, ClientError> {
        self.check_scan()?;
        Ok(Box::new(Watcher::open(Arc::clone(&self.shards), watch).await?))
    }

    async fn copies(&self, key: Key, options: RequestOptions) -> Result<Vec<KeyCopy>, ClientError> {
        let deadline = self.check_request(&options, &self.live.limits())?;
        self.ask_hooks(OpKind::Get, &key, None).await?;
        let is_value = self.shards.key_type(&key, deadline).await == Some(KeyType::String);
        Ok(self.reader.copies(&key, is_value, deadline).await)
    }

    async fn wait_for_copies(
        &self,
        count: u32,
        options: RequestOptions,
    ) -> Result<u32, ClientError> {
        let deadline = self.check_request(&options, &self.live.limits())?;
        // At least one other node is asked, so that the answer says something.
        let quorum = QuorumSpec::Count(NonZeroU32::MIN.saturating_add(count.max(1)));
        let layout = self.membership.layout();
        let waits = layout.shards().values().filter_map(|it| it.partitions.iter().next()).map(
            async |first| {
                let key_scope = Some(KeyScope::Keys([first].into_iter().collect()).into());
                let mut request =
                    Request { key_scope, ..self.request(Command::Wait, options, quorum, deadline) };
                self.shards.run(&mut request).await.map(|it| it.answer.achieved.saturating_sub(1))
            },
        );
        Ok(try_join_all(waits.collect::<Vec<_>>()).await?.into_iter().min().unwrap_or_default())
    }
}

#[async_trait]
impl ClusterApi for Coordinator {
    fn primary(&self) -> Option<Primary> {
        self.writes.role.view().primary
    }

    fn layout(&self) -> Arc<Layout> {
        self.membership.layout()
    }

    fn primary_of(&self, shard: ShardId) -> Option<NodeId> {
        self.shards.primary_of(shard)
    }

    fn nodes(&self) -> Vec<String> {
        let view = self.membership.view();
        let live = view.others().filter(|(_, state)| {
            matches!(state, NodeState::Alive | NodeState::Suspect | NodeState::Joining)
        });
        let mut addrs: Vec<_> = live.map(|(node, _)| node.grpc_addr.clone()).collect();
        addrs.sort();
        addrs
    }

    fn readiness(&self) -> Result<Option<String>, String> {
        self.lifecycle.readiness()?;
        self.membership.check_joined()?;
        // Reads and removals still work. If the disks of all nodes are full, no other
        // node can do more.
        let warning = self.log.stats().is_full.then_some(DISK_FULL);
        let warning = warning
            .or_else(|| (self.shards.partitions_with_fewer_than(1) > 0).then_some(PARTITIONS_DOWN));
        Ok(warning.or_else(|| self.writes.memory.state().advice()).map(str::to_owned))
    }

    fn cluster(&self) -> ClusterStatus {
        self.cluster_status()
    }

    fn stats(&self) -> NodeStats {
        self.node_stats()
    }

    async fn ask_all(&self, request: Bytes) -> Vec<Bytes> {
        self.writes.rpc.ask_all(request).await
    }

    async fn cross_slot(&self) -> Vec<lally_ports::CrossSlot> {
        self.shards.cross_slot().await
    }
}

#[async_trait]
impl AdminApi for Coordinator {
    fn layout_api(&self) -> Arc<dyn LayoutApi> {
        Arc::clone(&self.controller) as _
    }

    async fn set_setting(
        &self,
        setting: InternalKey,
        value: Option<String>,
    ) -> Result<(), ClientError> {
        let options = RequestOptions { quorum: Some(QuorumSpec::All), ..RequestOptions::default() };
        let deadline = self.check_request(&options, &self.live.limits())?;
        let content = value.map_or(Content::Tombstone, |it| Content::Live(Value::new(it)));
        let command = Command::Write(setting.key(), content, None);
        // Nodes that do not answer get it later.
        self.write(command, options, deadline, Duration::ZERO).await.map(drop)
    }

    async fn forget(&self, node: NodeId) -> Result<Forgotten, ForgetError> {
        self.lifecycle.check_serves_operators()?;
        Ok(self.announcer.forget(node).await?)
    }

    async fn failover(&self, to: Option<NodeId>) -> Result<Primary, FailoverError> {
        self.lifecycle.check_serves_operators()?;
        self.writes.failover(to).await
    }

    async fn compact_log(&self) -> Result<Compacted, ClientError> {
        self.lifecycle.check_serves_operators()?;
        let compactor = Arc::clone(&self.compactor);
        let (answer, compacted) = tokio::sync::oneshot::channel();
        self.tasks.spawn_loop(async move {
            // The caller may be gone.
            answer.send(compactor.compact().await).ok();
        });
        compacted.await.unwrap_or(Err(ClientError::ShuttingDown))
    }

    async fn backup(&self) -> Result<Box<dyn BackupStream>, ClientError> {
        // Incomplete data is not a backup.
        self.check_scan()?;
        let has_all =
            || (!self.membership.is_partitioned()).then_some(()).ok_or(ClientError::SpansShards);
        has_all()?;
        let backup = self.backups.begin().await?;
        has_all().map(|()| backup)
    }

    async fn snapshot_for_backup(&self) -> Result<Snapshot, ClientError> {
        self.check_scan()?;
        self.exports.snapshot(Vec::new(), false).await
    }

    fn settings(&self) -> Option<String> {
        self.live.shown()
    }

    fn stop_risks(&self) -> Vec<StopRisk> {
        let others = self.others(&self.membership.view()).into_iter().map(|other| StopCheckNode {
            id: other.node.id,
            phase: other.node.phase,
            state: other.state,
            hints: other.hints,
            in_sync: other.in_sync,
        });
        let RequestLimits { read_quorum, write_quorum, .. } = self.live.limits();
        let check = StopCheck { others: others.collect(), read_quorum, write_quorum };
        [check.risks(), check.shard_risks(&self.membership.layout(), self.membership.me())].concat()
    }

    fn set_log_level(&self, level: LogLevel) -> Result<(), NoLogLevel> {
        self.live.set_log_level(level)
    }
}

impl Coordinator {
    /// Checks whether the request is accepted. Returns its deadline.
    fn check_request(
        &self,
        options: &RequestOptions,
        limits: &RequestLimits,
    ) -> Result<Instant, ClientError> {
        self.lifecycle.check_serves_clients()?;
        self.lifecycle.check_joined_or_relaying(&self.membership)?;
        let timeout = options.timeout.unwrap_or(limits.request_timeout).min(MAX_TIMEOUT);
        Ok(Instant::now() + timeout)
    }

    /// The number of nodes in the `Alive` state, including this one.
    fn count_alive(&self) -> NonZeroU32 {
        let others =
            self.membership.view().others().filter(|(_, state)| *state == NodeState::Alive).count();
        NonZeroU32::MIN.saturating_add(u32::try_from(others).unwrap_or(u32::MAX))
    }

    /// Counts a read of a key, also for eviction.
    fn note_read(&self, key: &Key, is_found: bool) {
        let guard = &self.writes.memory;
        guard.count(Lookups { hits: is_found.into(), misses: (!is_found).into() });
        if !is_found || guard.eviction() == Eviction::None {
            return;
        }
        match self.replica.store().record(key) {
            Some(record) => guard.note_read(&record, self.replica.hlc.now(), || {
                self.writes.primary_for(key).is_some()
            }),
            None => guard.tell_primary_of_read(key.whole()),
        }
    }

    /// Checks whether a request that this node answers alone is accepted. The node needs all of its data for that.
    fn check_scan(&self) -> Result<(), ClientError> {
        self.check_request(&RequestOptions::default(), &self.live.limits())?;
        self.membership.check_joined().map_err(ClientError::NotReady)
    }

    fn request(
        &self,
        command: Command,
        options: RequestOptions,
        quorum: QuorumSpec,
        deadline: Instant,
    ) -> Request {
        let deadline = self.writes.state.long_runs.deadline(deadline);
        Request {
            command,
            quorum,
            deadline,
            trace: options.trace,
            is_local: options.is_local,
            key_scope: None,
        }
    }

    /// Executes a command that the hooks have allowed. `hooks` is the time spent waiting for them.
    async fn write(
        &self,
        command: Command,
        options: RequestOptions,
        deadline: Instant,
        hooks: Duration,
    ) -> Result<Answer, ClientError> {
        let quorum = options.quorum.unwrap_or_else(|| self.live.limits().write_quorum);
        let mut request = self.request(command, options, quorum, deadline);
        let mut result = self.shards.run(&mut request).await;
        if let Err(ClientError::Refused(Refusal::WrongType(found))) = &mut result
            && let Command::Write(key, ..) | Command::Increment(key, _) = &request.command
        {
            *found = self.shards.key_type(key, deadline).await;
        }
        let mut answer = result?.answer;
        answer.wait_times.hooks = hooks;
        Ok(answer)
    }

    async fn read(
        &self,
        key: Key,
        options: RequestOptions,
        limits: RequestLimits,
        deadline: Instant,
    ) -> Result<Answer, ClientError> {
        let read = options.quorum.unwrap_or(limits.read_quorum);
        let answer = match options.consistency {
            Consistency::Default => self.reader.read(key, read, deadline, options.trace).await,
            Consistency::Confirmed => {
                let quorums = ConfirmedQuorums { read, write: limits.write_quorum };
                self.reader.read_confirmed(key, quorums, deadline, options.trace).await
            }
        };
        // A node that counts has at least its own copy.
        let is_answered = answer.achieved > 0;
        let unanswered = || {
            if self.membership.is_partitioned() {
                ClientError::NoOwner
            } else {
                ClientError::NotReady("no node with the data answered".into())
            }
        };
        is_answered.then_some(answer).ok_or_else(unanswered)
    }

    /// Runs the hooks that may veto the operation. Returns how long they took.
    async fn ask_hooks(
        &self,
        kind: OpKind,
        key: &Key,
        value: Option<&Value>,
    ) -> Result<Duration, ClientError> {
        if self.hooks.has_no_veto_hooks() {
            return Ok(Duration::ZERO);
        }
        let since = Instant::now();
        let (key, value, origin) = (key.clone(), value.cloned(), Origin::Client);
        let operation = Operation { key, kind, origin, value, expires: None, version: None };
        // Boxed, because most nodes have no such hooks.
        Box::pin(self.hooks.before(operation)).await?;
        Ok(since.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Fixture, TestNode, announced, key, live, node_info};
    use lally_domain::{Entry, KeyedEntry, MemoryLimit, Phase};

    /// A node whose memory limit is exactly what these values take under keys of one letter.
    fn node_for(values: &[usize]) -> TestNode {
        let memory = values.iter().map(|bytes| content(*bytes).memory_bytes(&key("k")) as u64);
        let mut fixture = Fixture::with_peers([2]).all_acknowledge();
        fixture.settings.max_memory = MemoryLimit::bytes(memory.sum());
        fixture.build()
    }

    fn content(bytes: usize) -> Content {
        Content::Live(value(bytes))
    }

    fn value(bytes: usize) -> Value {
        Value::new("v".repeat(bytes))
    }

    async fn add(node: &TestNode, name: &str, bytes: usize) -> Result<(), ClientError> {
        let options = RequestOptions::default();
        node.client().add(key(name), value(bytes), options).await.map(|_| ())
    }

    fn full(node: &TestNode) -> Result<(), ClientError> {
        let max_memory = node.client().stats().memory_limit.as_bytes().unwrap();
        Err(ClientError::MemoryFull { max_memory })
    }

    #[tokio::test(start_paused = true)]
    async fn write_over_memory_limit_is_rejected_without_effect() {
        let node = node_for(&[100, 100]);
        add(&node, "a", 100).await.unwrap();
        add(&node, "b", 100).await.unwrap();
        let held = node.held("a");
        for (name, bytes) in [("c", 0), ("a", 200)] {
            assert_eq!(add(&node, name, bytes).await, full(&node));
        }
        assert_eq!((node.held("a"), node.held("c")), (held, None));
        node.node.finish().await;
        assert_eq!(node.client().cluster().nodes[0].hints, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn full_node_accepts_shrinking_writes_and_reuses_freed_memory() {
        let node = node_for(&[1_000, 1_000]);
        for name in ["a", "b"] {
            add(&node, name, 1_000).await.unwrap();
        }
        assert_eq!(add(&node, "c", 10).await, full(&node));
        add(&node, "a", 1_000).await.unwrap();
        add(&node, "a", 500).await.unwrap();
        add(&node, "c", 10).await.unwrap();
        assert_eq!(add(&node, "d", 500).await, full(&node));
        for name in ["b", "absent"] {
            node.client().remove(key(name), RequestOptions::default()).await.unwrap();
        }
        add(&node, "d", 500).await.unwrap();
        assert!(node.client().get(key("d"), RequestOptions::default()).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn replicated_writes_ignore_memory_limit() {
        let node = node_for(&[100]);
        let writes: Vec<_> =
            ["a", "b", "c"].map(|name| KeyedEntry::new(key(name), live(5, "v"))).into();
        for origin in [Origin::Replica, Origin::Sync] {
            let replies = node.node.replica_api().apply(writes.clone(), origin.into()).await;
            assert!(replies.iter().all(Result::is_ok), "{replies:?}");
        }
        let stats = node.client().stats();
        assert!(stats.store.memory_bytes > stats.memory_limit.as_bytes().unwrap());
        assert_eq!(add(&node, "d", 1).await, full(&node));
        assert_eq!(node.held("c").as_ref().and_then(Entry::value), Some(&Value::new("v")));
    }

    #[tokio::test(start_paused = true)]
    async fn large_write_succeeds_without_memory_limit() {
        let node = Fixture::with_peers([]).build();
        add(&node, "a", 1 << 20).await.unwrap();
        assert_eq!(node.client().stats().memory_limit, MemoryLimit::NONE);
    }

    #[tokio::test(start_paused = true)]
    async fn node_that_must_rejoin_rejects_clients_immediately() {
        let node = Fixture::with_peers([]).build();
        node.hold("k", live(5, "of the smaller cluster"));
        assert_eq!(node.client().readiness(), Ok(None));
        // From another cluster with more nodes.
        let theirs = announced(node_info(2, Phase::Joined), vec![node_info(3, Phase::Joined)]);
        node.node.membership().merge_announcement(theirs, None);
        let options = RequestOptions::default();
        let read = node.client().get(key("k"), options).await;
        assert!(matches!(read, Err(ClientError::NotReady(_))), "{read:?}");
        let write = node.client().add(key("k"), Value::new("v"), options).await;
        assert!(matches!(write, Err(ClientError::NotReady(_))), "{write:?}");
        assert!(node.client().readiness().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn first_direct_announcement_of_known_node_signals_change() {
        let node = Fixture::with_peers([2]).build();
        let membership = node.node.membership();
        let starting = node_info(3, Phase::Joining);
        let hearsay = announced(node_info(2, Phase::Joined), vec![starting.clone()]);
        membership.merge_announcement(hearsay, None);
        let mut changes = membership.changes();
        let announce = || membership.merge_announcement(announced(starting.clone(), vec![]), None);
        announce();
        assert!(changes.has_changed().unwrap(), "everybody is called after a change");
        changes.mark_unchanged();
        announce();
        assert!(!changes.has_changed().unwrap());
    }
}
