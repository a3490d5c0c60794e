//! Runs the calls that are queued at the home node, and appends their writes to the log together.

use std::sync::Arc;

use futures_util::poll;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::Instant;

use crate::app::replica::write_batch::MAX_BATCH_WRITES;
use crate::domain::{Content, Key, KeyType, KeyedEntry, Timestamp, Value};
use crate::ports::{
    ApplyError, ClientError, ExpiryCondition, HomeAction, HomeCall, LogError, Refusal, Transaction,
    WriteCondition, WriteReply, yield_to_ready_tasks,
};

use super::home_calls::HomeCalls;
use super::replication::Replication;
use super::transaction::{Effects, StoreTransaction};
use super::turns::{TurnHolder, Waiting, Work};

pub(crate) type TurnResult = Result<Turn, ClientError>;

/// A call after its turn.
pub(crate) struct Turn {
    pub(crate) outcome: Outcome,
    pub(crate) written: Vec<KeyedEntry>,
    /// What was added to counters.
    pub(crate) added: Vec<(Key, i64)>,
    /// The keys that were read and whether each existed, if hooks want to know.
    pub(crate) reads: Vec<(Key, bool)>,
    /// What was written, on its way to the other replicas.
    pub(crate) replication: Replication,
}

/// What a client gets from a call.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Outcome {
    /// The value that was written or removed, or the number after an increment.
    pub(crate) value: Option<Value>,
    /// When something was written.
    pub(crate) timestamp: Option<Timestamp>,
    pub(crate) expires: Option<Timestamp>,
    /// The reply of a program.
    pub(crate) reply: Vec<u8>,
}

impl HomeCalls {
    /// Carries out a call on this node, when it is its turn. Dropping the future does not stop a call that has begun.
    pub(super) async fn take_turn(
        self: &Arc<Self>,
        waiting: Waiting,
        answered: oneshot::Receiver<TurnResult>,
    ) -> Option<TurnResult> {
        let (deadline, granted_before) = (waiting.deadline, self.turns.extra_time());
        // The Redis adapter already batches programs.
        let may_wait = self.writer.batch_writes && matches!(waiting.work, Work::Action(..));
        if let Err(overloaded) = self.turns.put(waiting) {
            return Some(Err(overloaded));
        }
        let is_batched = may_wait && self.leave_to_batch();
        if !is_batched && let Some(holder) = self.turns.claim() {
            let mut work = Box::pin(Arc::clone(self).carry_out_waiting(holder));
            // If the log does not wait for the disk, this is all.
            if poll!(&mut work).is_pending() {
                self.tasks.spawn(work);
            }
        }
        let mut answered = answered;
        match answered.try_recv() {
            Ok(result) => Some(result),
            Err(TryRecvError::Closed) => None,
            Err(TryRecvError::Empty) => {
                let extended = || deadline + self.turns.extra_time().saturating_sub(granted_before);
                loop {
                    match tokio::time::timeout_at(extended(), &mut answered).await {
                        Ok(result) => return result.ok(),
                        Err(_) if extended() <= Instant::now() => return None,
                        Err(_) => {}
                    }
                }
            }
        }
    }

    /// Leaves the waiting calls to a task that runs after all other ready requests, so that they share an append to the
    /// log. Returns `false` if the batch is full.
    fn leave_to_batch(self: &Arc<Self>) -> bool {
        let before = self.turns.join_batch();
        if before == 0 {
            let this = Arc::clone(self);
            self.tasks.spawn(async move {
                yield_to_ready_tasks().await;
                this.turns.close_batch();
                if let Some(holder) = this.turns.claim() {
                    Box::pin(this.carry_out_waiting(holder)).await;
                }
            });
        }
        before < MAX_BATCH_WRITES
    }

    async fn carry_out_waiting(self: Arc<Self>, mut holder: TurnHolder) {
        for turn in 1_u32.. {
            let mut calls = holder.next();
            if calls.is_empty() {
                return;
            }
            if turn.is_multiple_of(8) {
                // This may run in a client's task. Later calls must not delay its answer for ever.
                tokio::task::yield_now().await;
            }
            let now = Instant::now();
            // Nobody waits for the others any more.
            calls.retain(|call| !call.reply.is_closed() && call.deadline > now);
            if calls.iter().all(|call| vetoers(call).is_empty()) {
                self.carry_out_together(calls).await;
            } else {
                // Each may be refused, and the next must not have seen what it has written.
                for call in calls {
                    self.carry_out_together(vec![call]).await;
                }
            }
        }
    }

    async fn carry_out_together(self: &Arc<Self>, calls: Vec<Waiting>) {
        if calls.is_empty() {
            return;
        }
        match self.try_together(&calls).await {
            Ok(turns) => {
                for (call, turn) in calls.into_iter().zip(turns) {
                    call.reply.send(turn).ok();
                }
            }
            Err(Failure::Refused(ClientError::DiskFull)) if calls.len() > 1 => {
                // There may be space for those that only remove something.
                for call in calls {
                    Box::pin(self.carry_out_together(vec![call])).await;
                }
            }
            Err(Failure::Refused(error)) => {
                for call in calls {
                    call.reply.send(Err(error.clone())).ok();
                }
            }
            // Without a reply, the client is told that it is not known.
            Err(Failure::Unclear) => {}
        }
    }

    async fn try_together(self: &Arc<Self>, calls: &[Waiting]) -> Result<Vec<TurnResult>, Failure> {
        let deadlines = calls.iter().map(|call| call.deadline);
        let deadline = deadlines.max().unwrap_or_else(Instant::now);
        let counter_epoch = self.counter_epoch(deadline).await?;
        // In a cluster, a reply may have to go to another node.
        let is_alone = self.members.view().peers().next().is_none();
        let max_reply_bytes = if is_alone { usize::MAX } else { HomeCall::MAX_BYTES };
        let (results, replacements) = loop {
            self.hlc.prepare_before(deadline).await.map_err(|error| ClientError::from(&error))?;
            let limits = self.live.limits();
            let mut data = StoreTransaction::new(&self.replica, limits, counter_epoch);
            let results = calls.iter().map(|call| {
                let outcome = run(&call.work, &mut data, max_reply_bytes);
                let effects = data.end_call();
                outcome.map(|outcome| (outcome, effects))
            });
            let results: Vec<_> = self.turns.run(|| results.collect());
            if !data.lacks_versions {
                let logged =
                    results.iter().flatten().map(|(_, effects)| effects.written.len()).sum();
                break (results, data.into_replacements(logged));
            }
        };
        let mut allowed = Vec::with_capacity(results.len());
        for (call, result) in calls.iter().zip(results) {
            allowed.push(match result {
                Ok((outcome, effects)) => {
                    let Effects { reads, written, .. } = &effects;
                    let asked = self.hooks.before_program(vetoers(call), reads, written).await;
                    asked.map(|()| (outcome, effects))
                }
                refused => refused,
            });
        }
        let written = allowed.iter().flatten().flat_map(|(_, effects)| effects.written.clone());
        let written: Vec<KeyedEntry> = written.collect();
        let mut replies = Vec::new();
        if !written.is_empty() {
            replies =
                self.replica.apply_together(written, replacements).await.map_err(|error| {
                    match error {
                        // The log may have it, so nobody else may carry these calls out.
                        ApplyError::Log(LogError::Failed(_)) => Failure::Unclear,
                        ApplyError::Log(error) => ClientError::from(&error).into(),
                        other => ClientError::NotReady(other.to_string()).into(),
                    }
                })?;
        }
        let mut replies = replies.into_iter();
        let turns = calls.iter().zip(allowed).map(|(call, result)| {
            let (outcome, effects) = result?;
            let Effects { written, added, messages, reads } = effects;
            let replies: Vec<_> = replies.by_ref().take(written.len()).collect();
            self.broadcast(messages);
            let replication = self.replicate(call, &written, &replies);
            Ok(Turn { outcome, written, added, reads, replication })
        });
        Ok(turns.collect())
    }

    /// Shares that were begun later are from this process, and it may continue them.
    async fn counter_epoch(&self, deadline: Instant) -> Result<Timestamp, ClientError> {
        if let Some(since) = self.hlc.counter_epoch() {
            return Ok(since);
        }
        let version = self.hlc.stamp_before(deadline).await;
        Ok(self
            .hlc
            .init_counter_epoch(version.map_err(|error| ClientError::from(&error))?.timestamp))
    }

    fn replicate(
        &self,
        call: &Waiting,
        written: &[KeyedEntry],
        replies: &[WriteReply],
    ) -> Replication {
        let mut replication = Replication::begin(&self.writer, call, written);
        for (write, reply) in written.iter().zip(replies) {
            if matches!(reply, WriteReply::Superseded { .. }) {
                replication.note_superseded(write.key.cell(), self.hlc.node());
            }
        }
        replication
    }
}

/// The hooks that are asked about a program when it has run, and before it takes effect. About any other call, they were asked at
/// the node that the client has called.
fn vetoers(call: &Waiting) -> &[String] {
    match &call.work {
        Work::Program(_, hooks) => &hooks.vetoers,
        Work::Action(..) | Work::Again(_) => &[],
    }
}

/// Carries out one call.
fn run<'a>(
    work: &'a Work,
    data: &mut StoreTransaction<'a>,
    max_reply_bytes: usize,
) -> Result<Outcome, ClientError> {
    match work {
        Work::Program(program, hooks) => {
            data.hooks = Some(hooks);
            data.begin();
            let reply = program.run(data);
            let fits = reply.len() <= max_reply_bytes;
            let allowed =
                data.check_writes().and(fits.then_some(()).ok_or(Refusal::TooLong.into()));
            data.end(allowed.is_ok());
            allowed.map(|()| Outcome { reply, ..Outcome::default() })
        }
        Work::Again(entries) => {
            data.write_again(entries);
            Ok(Outcome::default())
        }
        Work::Action(key, HomeAction::Increment(by)) => {
            if data.get(key).is_none() {
                data.check_type(key, KeyType::Map)?;
            }
            let number = data.increment(key, *by)?;
            let (value, timestamp) = (Some(Value::new(number.to_string())), data.last_written());
            let expires = data.expires(key);
            Ok(Outcome { value, timestamp, expires, ..Outcome::default() })
        }
        Work::Action(key, HomeAction::Write(content, condition)) => {
            write(data, key, content, *condition)
        }
        Work::Action(key, HomeAction::Expire(ttl, condition)) => {
            let until = ttl.map(|ttl| data.time_after(ttl));
            Ok(expire(data, key, until, *condition))
        }
        // Those need no turn.
        Work::Action(_, HomeAction::Run(..) | HomeAction::Deliver(_)) => Ok(Outcome::default()),
    }
}

fn write(
    data: &mut StoreTransaction<'_>,
    key: &Key,
    content: &Content,
    condition: WriteCondition,
) -> Result<Outcome, ClientError> {
    let found = data.get(key);
    let is_met = match condition {
        WriteCondition::Absent => {
            found.is_none() && (key.is_part() || data.key_type(key).is_none())
        }
        WriteCondition::Timestamp(at) => found.as_ref().is_some_and(|found| found.timestamp == at),
    };
    if !is_met {
        return Err(Refusal::ConditionFailed.into());
    }
    match content {
        Content::Live(value) => {
            if key.is_part() {
                data.check_type(key, KeyType::of_member(value))?;
            }
            data.set(key, value.clone())?;
            let (value, expires) = (Some(value.clone()), value.until());
            Ok(Outcome { value, timestamp: data.last_written(), expires, ..Outcome::default() })
        }
        Content::Tombstone => {
            data.remove(key);
            let value = found.map(|found| found.value);
            let timestamp = data.last_written().filter(|_| value.is_some());
            Ok(Outcome { value, timestamp, ..Outcome::default() })
        }
    }
}

fn expire(
    data: &mut StoreTransaction<'_>,
    key: &Key,
    until: Option<Timestamp>,
    condition: ExpiryCondition,
) -> Outcome {
    let lives = data.key_type(key).is_some();
    let expires = data.expires(key);
    if !lives || !condition.allows(expires, until) {
        return Outcome { expires, ..Outcome::default() };
    }
    data.expire(key, until);
    Outcome { timestamp: data.last_written(), expires: until, ..Outcome::default() }
}

/// Why calls that had their turn were not carried out.
enum Failure {
    /// Nothing was done.
    Refused(ClientError),
    /// They may have been carried out.
    Unclear,
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self::Refused(error)
    }
}
