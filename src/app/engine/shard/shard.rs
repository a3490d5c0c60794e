//! `Shard`: takes a command from its client to the log and to the other nodes.
//!
//! 1. **Admit.** `Coordinator` has checked the limits, and has asked the hooks.
//! 2. **Route** (`route.rs`). Each shard has a write path. A plain write runs at any owner. Everything else runs at the primary.
//! 3. **Execute** (`queue.rs`, `execute.rs`). Each thread runs the commands of its connections as a batch, on a transaction.
//! 4. **Commit** (`commit.rs`). What they write goes to the log as one unit, and then into the store.
//! 5. **Replicate** (`replicate.rs`). Each peer gets the commit in one message.
//! 6. **Reply** (`reply.rs`) when the quorum is met.
//!
//! Redis commands that only read take the same route, so that they see every earlier write. They stop after step 3.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use lally_domain::layout::ShardId;
use lally_domain::{ClusterView, Key, NodeId, Placement, QuorumSpec, Timestamp, TraceContext};
use lally_ports::{
    BatchExecutor, ClientError, Command, CommandResult, KeyScope, MetadataStore, Verdict,
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::control::layout::moves::MoveStep;
use crate::control::memory_guard::MemoryGuard;
use crate::control::shard_memory::ShardMemory;
use crate::hooks::chain::HookChain;
use crate::peers::membership::Membership;
use crate::peers::peer_rpc::PeerRpc;
use crate::repair::anti_entropy::AntiEntropy;
use crate::repair::hinted_handoff::HintedHandoff;
use crate::router::read::read::Reader;
use crate::router::shards::Shards;
use crate::runtime::lifecycle::Lifecycle;
use crate::runtime::live_settings::LiveSettings;
use crate::runtime::tasks::Tasks;
use crate::storage::in_flight::InFlightChanges;
use crate::storage::replica::Replica;

use super::key_locks::KeyLocks;
use super::long_runs::{Deadline, LongRuns};
use super::primary::confirm::Confirmations;
use super::primary::inbox::Inbox;
use super::primary::role::Role;
use super::primary::waiting::Waiters;
use super::queue::WriteQueues;
use super::replicate::Outbox;
use super::reply::Tally;
use super::route::Route;

/// The parts of a node that a write needs. The files of this folder and of `primary` add the methods.
#[expect(clippy::struct_field_names, reason = "a `ShardId` is called `shard` everywhere")]
pub(crate) struct Shard {
    pub(crate) shard: ShardId,
    /// The owners of the shard. `None` means all nodes.
    pub(crate) owners: Option<Vec<NodeId>>,
    /// A weak reference, because `Shards` holds the write paths.
    pub(crate) shards: Weak<Shards>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) handoff: Arc<HintedHandoff>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) metadata: Arc<dyn MetadataStore>,
    pub(crate) hooks: Arc<HookChain>,
    pub(crate) live: Arc<LiveSettings>,
    pub(crate) memory: Arc<MemoryGuard>,
    pub(crate) tasks: Tasks,
    pub(crate) peer_timeout: Duration,
    pub(crate) rpc: PeerRpc,
    pub(crate) role: Role,
    pub(crate) state: WriteState,
}

/// The mutable state of a write path. It is empty when a node starts.
#[derive(Default)]
pub(crate) struct WriteState {
    /// Unset if no adapter provides command batches.
    pub(crate) executor: Arc<OnceLock<Arc<dyn BatchExecutor>>>,
    pub(crate) queues: WriteQueues,
    pub(crate) locks: KeyLocks,
    pub(crate) long_runs: Arc<LongRuns>,
    pub(crate) outbox: Outbox,
    pub(crate) inbox: Inbox,
    pub(crate) confirmations: Confirmations,
    pub(crate) waiters: Arc<Waiters>,
    /// The commands that this node has begun to run.
    pub(crate) running: InFlightChanges,
    /// See [`Ack::sealed`](lally_ports::Ack::sealed).
    pub(crate) sealed: AtomicU64,
    /// The last reported primary, if this node does not own the shard.
    pub(crate) reported_primary: Mutex<Option<NodeId>>,
    pub(crate) memory: ShardMemory,
    /// See [`Shard::share_epoch`], with the epoch of the clock in which it began.
    epoch: Mutex<Option<(Timestamp, Timestamp)>>,
}

/// A command of a client.
#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) command: Command,
    pub(crate) quorum: QuorumSpec,
    pub(crate) deadline: Deadline,
    pub(crate) trace: Option<TraceContext>,
    /// Whether a read-only command may run on this node's own data.
    pub(crate) is_local: bool,
    /// The command's key scope. `None` if the cluster was not partitioned when the command was routed.
    pub(crate) key_scope: Option<Arc<KeyScope>>,
}

/// Why a command has had no effect.
#[derive(Debug, Clone)]
pub(crate) enum Failure {
    /// The role of the primary is changing, or the keys are moving. The command can be sent again.
    Declined,
    Error(ClientError),
}

impl<E: Into<ClientError>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Error(error.into())
    }
}

impl Shard {
    /// Creates the write path of another shard on the same node.
    pub(crate) fn sibling(&self, shard: ShardId, owners: Vec<NodeId>, saved_term: u64) -> Self {
        let (executor, waiters) =
            (Arc::clone(&self.state.executor), Arc::clone(&self.state.waiters));
        Self {
            shard,
            owners: Some(owners),
            shards: Weak::clone(&self.shards),
            lifecycle: Arc::clone(&self.lifecycle),
            membership: Arc::clone(&self.membership),
            replica: Arc::clone(&self.replica),
            reader: Arc::clone(&self.reader),
            handoff: Arc::clone(&self.handoff),
            anti_entropy: Arc::clone(&self.anti_entropy),
            metadata: Arc::clone(&self.metadata),
            hooks: Arc::clone(&self.hooks),
            live: Arc::clone(&self.live),
            memory: Arc::clone(&self.memory),
            tasks: self.tasks.clone(),
            peer_timeout: self.peer_timeout,
            rpc: self.rpc.sibling(shard),
            role: Role::new(self.role.timeout, saved_term),
            state: WriteState {
                executor,
                waiters,
                long_runs: Arc::clone(&self.state.long_runs),
                inbox: self.state.inbox.sibling(),
                ..WriteState::default()
            },
        }
    }

    pub(crate) fn placement<'a>(&'a self, view: &'a ClusterView) -> Placement<'a> {
        Placement::among(view, self.owners.as_deref())
    }

    pub(crate) fn is_owner(&self) -> bool {
        self.owners.as_ref().is_none_or(|owners| owners.contains(&self.rpc.me))
    }

    /// See [`Shard::gained`](lally_domain::layout::Shard::gained).
    pub(crate) fn gained(&self) -> u64 {
        self.membership
            .ownership()
            .layout()
            .shards()
            .get(&self.shard)
            .map_or(0, |shard| shard.gained)
    }

    /// The path of the shard of a key, if this node is its primary.
    pub(crate) fn primary_for(&self, key: &Key) -> Option<Arc<Self>> {
        let shard = self.membership.ownership().layout().shard_of_key(key);
        self.shards.upgrade()?.path(shard).filter(|path| path.role.view().is_me)
    }

    /// Fails unless this node serves the keys of a request in this shard. Returns the version of the layout.
    pub(crate) fn check_served(&self, request: &Request) -> Result<u64, Failure> {
        let ownership = self.membership.ownership();
        let is_served = match request.key_scope.as_deref() {
            None => !ownership.layout().is_partitioned(),
            Some(KeyScope::Keys(partitions)) => ownership.serves(self.shard, partitions),
            Some(KeyScope::NoKeys | KeyScope::AllNodes) => true,
        };
        is_served.then_some(ownership.layout().id.version).ok_or(Failure::Declined)
    }

    /// Shares that this node began after this time are from this process and term, and their keys have not been in another shard
    /// since. `None` if the clock cannot issue a version.
    pub(crate) fn share_epoch(&self, now: Timestamp) -> Option<Timestamp> {
        let of_clock = self.replica.hlc.counter_epoch(now)?;
        let mut epoch = self.state.epoch.lock();
        if epoch.is_none_or(|(_, known)| known != of_clock) {
            *epoch = Some((self.replica.hlc.stamp_at(now)?.timestamp, of_clock));
        }
        epoch.map(|(own, _)| own)
    }

    /// Makes the next increment of each counter begin a new share. No batch may be running.
    pub(crate) fn begin_new_shares(&self) {
        *self.state.epoch.lock() = None;
    }

    /// Waits until no batch runs, then makes the next increment of each counter begin a new share. Cancel safe.
    pub(crate) async fn begin_new_shares_soon(&self) {
        let _alone = self.state.locks.begin(0, true).await;
        self.begin_new_shares();
    }

    /// Makes one attempt to route and execute a command in this shard. `declined` counts the earlier declined
    /// attempts.
    pub(crate) async fn attempt(
        self: &Arc<Self>,
        request: &Request,
        declined: u32,
    ) -> Result<CommandResult, Failure> {
        match self.route(request, declined) {
            Route::Here(term) => self.run_here(request, term).await,
            Route::Primary(primary) => Box::pin(self.forward(request, primary)).await,
            Route::Wait => Err(Failure::Declined),
            Route::Nowhere(error) => Err(error.into()),
        }
    }

    /// Runs a command on this node: as the primary in this term, or as any node if the term is 0.
    pub(crate) async fn run_here(
        self: &Arc<Self>,
        request: &Request,
        term: u64,
    ) -> Result<CommandResult, Failure> {
        let _busy = self.role.begin(term)?;
        let is_for_all = term > 0 && request.key_scope.as_deref() == Some(&KeyScope::AllNodes);
        let shards = if is_for_all { self.shards.upgrade() } else { None };
        // A flush has to be later than the writes of the other primaries.
        let is_latest = match &shards {
            Some(shards) => {
                let left = request.deadline.at.saturating_duration_since(Instant::now());
                Box::pin(shards.align_all(None, Instant::now() + self.role.timeout.min(left / 2)))
                    .await
            }
            None => true,
        };
        let (quorum, read) = self.fetch(request, term).await?;
        // In this order: draining a shard first changes the layout, and then waits for what is running.
        let _running = self.state.running.begin();
        let layout = self.check_served(request)?;
        if let Command::CommandBatch(batch, hooks) = &request.command
            && !batch.writes()
        {
            return self.read(request, batch.as_ref(), hooks).await;
        }
        let mut tally = Tally::new(layout);
        loop {
            let committed = match self.enqueue(request, quorum, term).await {
                Ok(Some(committed)) => committed,
                Ok(None) => return Ok(CommandResult::unknown()),
                Err(failure) => return tally.after_failure(failure),
            };
            let must_spread = quorum != QuorumSpec::ONE && !committed.range.is_empty();
            if let Some(mut result) =
                self.reply(request, (quorum, read), committed, &mut tally).await
            {
                if let (Some(shards), Ok(result), true) = (&shards, &mut result, must_spread) {
                    // A quorum of all nodes says nothing about the owners of one shard.
                    let (step, deadline) = (Some(MoveStep::FetchInternalKeys), request.deadline.at);
                    if !is_latest || !Box::pin(shards.align_all(step, deadline)).await {
                        result.answer.verdict = Verdict::Partial;
                    }
                }
                return result;
            }
            // A replica holds something newer than this plain write. The next attempt gets a later version.
        }
    }

    /// The current deadline of a request, including extensions for long runs.
    pub(crate) fn deadline(&self, request: &Request) -> Instant {
        if request.command.is_plain() {
            return request.deadline.at;
        }
        self.state.long_runs.extend(request.deadline)
    }

    /// Awaits a future until the deadline of a request. `None` on timeout. Cancel safe if the future is.
    pub(crate) async fn in_time<F: Future + Unpin>(
        &self,
        request: &Request,
        mut future: F,
    ) -> Option<F::Output> {
        let mut deadline = request.deadline.at;
        loop {
            if let Ok(output) = timeout_at(deadline, &mut future).await {
                return Some(output);
            }
            deadline = Some(self.deadline(request)).filter(|later| *later > Instant::now())?;
        }
    }
}
