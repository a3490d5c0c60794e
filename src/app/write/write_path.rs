//! `WritePath`: takes a command from its client to the log and to the other nodes.
//!
//! 1. **Admit.** `Coordinator` has checked the limits, and has asked the hooks.
//! 2. **Route** (`route.rs`). Each shard has a write path. A plain write runs at any owner. Everything else runs at the home node.
//! 3. **Execute** (`queue.rs`, `execute.rs`). Each thread runs the commands of its connections as a batch, on a transaction.
//! 4. **Commit** (`commit.rs`). What they write goes to the log as one unit, and then into the store.
//! 5. **Replicate** (`replicate.rs`). Each peer gets the commit in one message.
//! 6. **Reply** (`reply.rs`) when the quorum is met.
//!
//! Redis commands that only read take the same route, so that they see every earlier write. They stop after step 3.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::app::home::confirm::Confirmations;
use crate::app::home::inbox::Inbox;
use crate::app::home::mail::Mail;
use crate::app::home::role::Role;
use crate::app::home::waiting::Waiters;
use crate::app::hooks::chain::HookChain;
use crate::app::layout::moves::Step;
use crate::app::layout::shards::Shards;
use crate::app::membership::members::Members;
use crate::app::memory::memory_guard::MemoryGuard;
use crate::app::memory::shard_memory::ShardMemory;
use crate::app::read::read::Reader;
use crate::app::repair::anti_entropy::AntiEntropy;
use crate::app::repair::hinted_handoff::HintedHandoff;
use crate::app::replica::in_flight::InFlightChanges;
use crate::app::replica::replica::Replica;
use crate::app::runtime::lifecycle::Lifecycle;
use crate::app::runtime::live_settings::LiveSettings;
use crate::app::runtime::tasks::Tasks;
use crate::domain::layout::ShardId;
use crate::domain::{Key, MemberView, NodeId, Placement, QuorumSpec, Timestamp, TraceContext};
use crate::ports::{ClientError, Command, CommandResult, MetadataStore, Programs, Reach, Verdict};

use super::key_locks::KeyLocks;
use super::long_runs::{Deadline, LongRuns};
use super::queue::WriteQueues;
use super::replicate::Outbox;
use super::reply::Tally;
use super::route::Route;

/// The parts of a node that a write needs. The files of this folder and of `home` add the methods.
pub(crate) struct WritePath {
    pub(crate) shard: ShardId,
    /// `None` stands for all members.
    pub(crate) owners: Option<Vec<NodeId>>,
    /// Weak, because that holds this.
    pub(crate) shards: Weak<Shards>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) members: Arc<Members>,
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
    pub(crate) mail: Mail,
    pub(crate) role: Role,
    pub(crate) state: WriteState,
}

/// What is empty when a node starts.
#[derive(Default)]
pub(crate) struct WriteState {
    /// Unset if no adapter has programs.
    pub(crate) programs: Arc<OnceLock<Arc<dyn Programs>>>,
    pub(super) queues: WriteQueues,
    pub(super) locks: KeyLocks,
    pub(crate) long_runs: Arc<LongRuns>,
    pub(crate) outbox: Outbox,
    pub(crate) inbox: Inbox,
    pub(crate) confirmations: Confirmations,
    pub(crate) waiters: Arc<Waiters>,
    /// The commands that this node has begun to run.
    pub(crate) running: InFlightChanges,
    /// See [`Ack::sealed`](crate::ports::Ack::sealed).
    pub(crate) sealed: AtomicU64,
    /// If this node is no owner: the home node, as it was last told.
    pub(crate) told_home: Mutex<Option<NodeId>>,
    pub(crate) memory: ShardMemory,
    /// See [`WritePath::share_epoch`], with the epoch of the clock in which it began.
    epoch: Mutex<Option<(Timestamp, Timestamp)>>,
}

/// A command of a client.
#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) command: Command,
    pub(crate) quorum: QuorumSpec,
    pub(crate) deadline: Deadline,
    pub(crate) trace: Option<TraceContext>,
    /// Whether the data of this node is good enough, if the command only reads.
    pub(crate) is_local: bool,
    /// `None` if the cluster was not partitioned when it was routed.
    pub(crate) reach: Option<Arc<Reach>>,
}

/// Why a command has had no effect.
#[derive(Debug, Clone)]
pub(crate) enum Failure {
    /// The role of the home node is changing, or the keys are moving. The command can be sent again.
    Declined,
    Error(ClientError),
}

impl<E: Into<ClientError>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Error(error.into())
    }
}

impl WritePath {
    /// The path of another shard on the same node.
    pub(crate) fn sibling(&self, shard: ShardId, owners: Vec<NodeId>, saved_term: u64) -> Self {
        let (programs, waiters) =
            (Arc::clone(&self.state.programs), Arc::clone(&self.state.waiters));
        Self {
            shard,
            owners: Some(owners),
            shards: Weak::clone(&self.shards),
            lifecycle: Arc::clone(&self.lifecycle),
            members: Arc::clone(&self.members),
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
            mail: self.mail.sibling(shard),
            role: Role::new(self.role.timeout, saved_term),
            state: WriteState {
                programs,
                waiters,
                long_runs: Arc::clone(&self.state.long_runs),
                inbox: self.state.inbox.sibling(),
                ..WriteState::default()
            },
        }
    }

    pub(crate) fn placement<'a>(&'a self, view: &'a MemberView) -> Placement<'a> {
        Placement::among(view, self.owners.as_deref())
    }

    pub(crate) fn is_owner(&self) -> bool {
        self.owners.as_ref().is_none_or(|owners| owners.contains(&self.mail.me))
    }

    /// See [`Shard::gained`](crate::domain::layout::Shard::gained).
    pub(crate) fn gained(&self) -> u64 {
        self.members.ownership().layout().shards().get(&self.shard).map_or(0, |shard| shard.gained)
    }

    /// The path of the shard of a key, if this node is its home node.
    pub(crate) fn home_for(&self, key: &Key) -> Option<Arc<Self>> {
        let shard = self.members.ownership().layout().shard_of_key(key);
        self.shards.upgrade()?.path(shard).filter(|path| path.role.view().is_me)
    }

    /// Fails unless this node serves the keys of a request in this shard. Returns the version of the layout.
    pub(super) fn check_served(&self, request: &Request) -> Result<u64, Failure> {
        let ownership = self.members.ownership();
        let is_served = match request.reach.as_deref() {
            None => !ownership.layout().is_partitioned(),
            Some(Reach::Keys(partitions)) => ownership.serves(self.shard, partitions),
            Some(Reach::NoKeys | Reach::AllNodes) => true,
        };
        is_served.then_some(ownership.layout().id.version).ok_or(Failure::Declined)
    }

    /// Shares that this node began after this time are from this process and term, and their keys have not been in another shard
    /// since. `None` if the clock cannot issue a version.
    pub(super) fn share_epoch(&self, now: Timestamp) -> Option<Timestamp> {
        let of_clock = self.replica.hlc.counter_epoch(now)?;
        let mut epoch = self.state.epoch.lock();
        if epoch.is_none_or(|(_, known)| known != of_clock) {
            *epoch = Some((self.replica.hlc.stamp_at(now)?.timestamp, of_clock));
        }
        epoch.map(|(own, _)| own)
    }

    /// The next increment of each counter begins a new share. No batch may be running.
    pub(crate) fn begin_new_shares(&self) {
        *self.state.epoch.lock() = None;
    }

    /// The same between two batches. Cancel safe.
    pub(crate) async fn begin_new_shares_soon(&self) {
        let _alone = self.state.locks.begin(0, true).await;
        self.begin_new_shares();
    }

    /// Runs a command where it has to run in this shard, if that is possible now. It was declined so many times before.
    pub(crate) async fn attempt(
        self: &Arc<Self>,
        request: &Request,
        declined: u32,
    ) -> Result<CommandResult, Failure> {
        match self.route(request, declined) {
            Route::Here(term) => self.run_here(request, term).await,
            Route::Home(home) => Box::pin(self.forward(request, home)).await,
            Route::Wait => Err(Failure::Declined),
            Route::Nowhere(error) => Err(error.into()),
        }
    }

    /// Runs a command on this node: as the home node in this term, or as any node if the term is 0.
    pub(crate) async fn run_here(
        self: &Arc<Self>,
        request: &Request,
        term: u64,
    ) -> Result<CommandResult, Failure> {
        let _busy = self.role.begin(term)?;
        let is_for_all = term > 0 && request.reach.as_deref() == Some(&Reach::AllNodes);
        let shards = if is_for_all { self.shards.upgrade() } else { None };
        // A flush has to be later than the writes of the other home nodes.
        let is_latest = match &shards {
            Some(shards) => {
                let left = request.deadline.at.saturating_duration_since(Instant::now());
                Box::pin(shards.align_all(None, Instant::now() + self.role.timeout.min(left / 2)))
                    .await
            }
            None => true,
        };
        let (quorum, read) = self.fetch(request, term).await?;
        // In this order: whoever drains the shard first changes the layout, and then waits for what is running.
        let _running = self.state.running.begin();
        let layout = self.check_served(request)?;
        if let Command::Program(program, hooks) = &request.command
            && !program.writes()
        {
            return self.read(request, program.as_ref(), hooks).await;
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
                    // A quorum of all members says nothing about the owners of one shard.
                    let (step, deadline) = (Some(Step::FetchInternalKeys), request.deadline.at);
                    if !is_latest || !Box::pin(shards.align_all(step, deadline)).await {
                        result.answer.verdict = Verdict::Partial;
                    }
                }
                return result;
            }
            // A replica holds something newer than this plain write. The next attempt gets a later version.
        }
    }

    /// When a request times out, as far as is known now.
    pub(crate) fn deadline(&self, request: &Request) -> Instant {
        if request.command.is_plain() {
            return request.deadline.at;
        }
        self.state.long_runs.extend(request.deadline)
    }

    /// Waits for something, at most until the deadline of a request. Cancel safe if that is.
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
