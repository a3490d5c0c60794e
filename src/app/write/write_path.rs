//! `WritePath`: takes a command from its client to the log and to the other nodes.
//!
//! 1. **Admit.** `Coordinator` has checked the limits, and has asked the hooks.
//! 2. **Route** (`route.rs`). A plain write runs here. Everything else runs at the home node.
//! 3. **Execute** (`queue.rs`, `execute.rs`). Each thread runs the commands of its connections as a batch, on a transaction.
//! 4. **Commit** (`commit.rs`). What they write goes to the log as one unit, and then into the store.
//! 5. **Replicate** (`replicate.rs`). Each peer gets the commit in one message.
//! 6. **Reply** (`reply.rs`) when the quorum is met.
//!
//! Redis commands that only read take the same route, so that they see every earlier write. They stop after step 3.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::app::home::confirm::Confirmations;
use crate::app::home::inbox::Inbox;
use crate::app::home::mail::Mail;
use crate::app::home::role::Role;
use crate::app::home::waiting::Waiters;
use crate::app::hooks::chain::HookChain;
use crate::app::membership::members::Members;
use crate::app::memory::memory_guard::MemoryGuard;
use crate::app::read::read::Reader;
use crate::app::repair::anti_entropy::AntiEntropy;
use crate::app::repair::hinted_handoff::HintedHandoff;
use crate::app::replica::replica::Replica;
use crate::app::runtime::lifecycle::Lifecycle;
use crate::app::runtime::live_settings::LiveSettings;
use crate::app::runtime::tasks::Tasks;
use crate::domain::{QuorumSpec, TraceContext};
use crate::ports::{ClientError, Command, CommandResult, MetadataStore, Programs};

use super::key_locks::KeyLocks;
use super::long_runs::{Deadline, LongRuns};
use super::queue::WriteQueues;
use super::replicate::Outbox;
use super::reply::Tally;
use super::route::Route;

/// How long a command waits before it tries the same home node again.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// The parts of a node that a write needs. The files of this folder and of `home` add the methods.
pub(crate) struct WritePath {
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
    pub(crate) programs: OnceLock<Arc<dyn Programs>>,
    pub(super) queues: WriteQueues,
    pub(super) locks: KeyLocks,
    pub(crate) long_runs: LongRuns,
    pub(crate) outbox: Outbox,
    pub(crate) inbox: Inbox,
    pub(crate) confirmations: Confirmations,
    pub(crate) waiters: Waiters,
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
}

/// Why a command has had no effect.
#[derive(Debug, Clone)]
pub(crate) enum Failure {
    /// The role of the home node is changing. The command can be sent again.
    Declined,
    Error(ClientError),
}

impl<E: Into<ClientError>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Error(error.into())
    }
}

impl WritePath {
    /// Runs a command where it has to run. While the role of the home node changes, it waits. Dropping the future does not stop a
    /// write that is queued.
    pub(crate) async fn run(
        self: &Arc<Self>,
        request: Request,
    ) -> Result<CommandResult, ClientError> {
        // A node that stops waits for it.
        let _running = self.tasks.token();
        loop {
            let attempt = match self.route(&request) {
                Route::Here(term) => self.run_here(&request, term).await,
                Route::Home(home) => Box::pin(self.forward(&request, home)).await,
                Route::Wait => Err(Failure::Declined),
                Route::Nowhere => return Err(ClientError::NoHomeNode),
            };
            let (now, deadline) = match attempt {
                Ok(result) => return Ok(result),
                Err(Failure::Error(error)) => return Err(error),
                Err(Failure::Declined) => (Instant::now(), self.deadline(&request)),
            };
            if now >= deadline {
                return Err(ClientError::NoHomeNode);
            }
            let changed = self.role.changed.notified();
            Box::pin(timeout_at(deadline.min(now + RETRY_AFTER), changed)).await.ok();
        }
    }

    /// Runs a command on this node: as the home node in this term, or as any node if the term is 0.
    pub(crate) async fn run_here(
        self: &Arc<Self>,
        request: &Request,
        term: u64,
    ) -> Result<CommandResult, Failure> {
        let _busy = self.role.begin(term)?;
        let (quorum, read) = self.fetch(request, term).await?;
        if let Command::Program(program, hooks) = &request.command
            && !program.writes()
        {
            return self.read(program.as_ref(), hooks).await;
        }
        let mut tally = Tally::default();
        loop {
            let committed = match self.enqueue(request, quorum, term).await {
                Ok(Some(committed)) => committed,
                Ok(None) => return Ok(CommandResult::unknown()),
                Err(failure) => return tally.after_failure(failure),
            };
            if let Some(result) = self.reply(request, (quorum, read), committed, &mut tally).await {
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
