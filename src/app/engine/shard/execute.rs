//! Step 3: runs commands on a transaction, one after the other. Each sees what those before it have written.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use lally_domain::{Content, Events, Key, KeyType, KeyedEntry, Timestamp, Value, ValueKind};
use lally_ports::{
    Answer, CallerHooks, ClientError, Command, CommandBatch, CommandResult, ExpiryCondition,
    Packet, Refusal, Transaction, Verdict, WriteCondition,
};
use tokio::time::Instant;

use crate::storage::keyspace::Replacement;

use super::key_locks::HeldKeys;
use super::queue::Job;
use super::shard::{Failure, Request, Shard};
use super::transaction::StoreTransaction;

/// The maximum number of entries, and of bytes, that a batch may have written for another command to join it.
const MAX_BATCH: (usize, u64) = (16_384, 4 << 20);

/// Commands that have run, and what they want to write.
pub(crate) struct ExecutedBatch {
    pub(crate) term: u64,
    pub(crate) is_plain: bool,
    /// The executed commands, each with its result and the range of its entries.
    pub(crate) jobs: Vec<(Arc<Job>, CommandResult, Range<usize>)>,
    /// Commands that were rejected, possibly because of the uncommitted writes of earlier commands.
    pub(crate) refused: Vec<(Arc<Job>, ClientError)>,
    pub(crate) entries: Vec<KeyedEntry>,
    pub(crate) replacements: Vec<Replacement>,
    pub(crate) messages: Vec<Bytes>,
}

impl Job {
    /// The command's term, and whether it is a plain write. Only commands that agree in both share a commit.
    fn kind(&self) -> (u64, bool) {
        (self.term, self.request.command.is_plain())
    }

    /// The veto hooks to call after a command batch has run and before it takes effect. For other commands, the
    /// coordinator has already called them.
    pub(crate) fn vetoers(&self) -> &[String] {
        match &self.request.command {
            Command::CommandBatch(_, hooks) => &hooks.vetoers,
            _ => &[],
        }
    }

    fn is_slow(&self) -> bool {
        matches!(&self.request.command, Command::CommandBatch(batch, _) if batch.is_slow())
    }
}

impl Shard {
    /// Executes and commits the commands from a queue, in as few batches as possible.
    pub(crate) async fn run_jobs(self: &Arc<Self>, queue: u8, mut jobs: VecDeque<Arc<Job>>) {
        jobs.make_contiguous().sort_by_key(|job| job.kind());
        let (mut is_alone, mut limit) = (jobs.iter().any(|job| job.is_slow()), usize::MAX);
        while let Some(deadline) = jobs.iter().map(|job| job.request.deadline.at).max() {
            let mut locks = self.state.locks.begin(queue, is_alone).await;
            // The short timeout of a client must not count as a failure of the log.
            let deadline = deadline.max(Instant::now() + self.role.timeout);
            if let Err(error) = self.replica.prepare_versions(deadline).await {
                jobs.drain(..)
                    .for_each(|job| job.finish(Err(self.failure_of_log(&error, job.term))));
                return;
            }
            // So that a correction of the clock waits for all that gets a version from here on.
            let _change = self.replica.in_flight.begin();
            let batch = self.execute(&mut jobs, limit, &mut locks);
            is_alone |= locks.has_conflict;
            let one_by_one = self.commit(batch).await;
            if !one_by_one.is_empty() {
                limit = 1;
                one_by_one.into_iter().rev().for_each(|job| jobs.push_front(job));
            }
        }
    }

    /// Dequeues and executes at most `limit` commands from the front of `jobs`.
    fn execute(
        &self,
        jobs: &mut VecDeque<Arc<Job>>,
        limit: usize,
        locks: &mut HeldKeys<'_>,
    ) -> ExecutedBatch {
        let _run = self.state.long_runs.begin();
        let (term, is_plain) = jobs.front().map(|job| job.kind()).unwrap_or_default();
        let may_run = self.role.view().runs_commands(term).then_some(()).ok_or(Failure::Declined);
        // While it waited, this node may have left, or may have had to join again.
        let may_run =
            may_run.and_then(|()| Ok(self.lifecycle.check_joined_or_relaying(&self.membership)?));
        // In a cluster, a reply may have to go to another node.
        let is_only_node = self.membership.view().peers().next().is_none();
        let max_reply_bytes = if is_only_node { usize::MAX } else { Packet::MAX_BYTES };

        let mut data = StoreTransaction::new(self, Some(locks));
        if term > 0 && may_run.is_ok() {
            data.evict(jobs.iter().any(|job| matches!(job.request.command, Command::Wait)));
        }
        let (evicted, evicted_bytes) = (data.written.len(), data.written_bytes.1);
        let (mut done, mut refused) = (Vec::with_capacity(jobs.len().min(limit)), Vec::new());
        while done.len() < limit
            && data.written.len() < evicted + MAX_BATCH.0
            && data.written_bytes.1 < evicted_bytes + MAX_BATCH.1
        {
            // A command may be vetoed, and the next one must not have seen what it has written.
            let fits = |job: &Arc<Job>| {
                job.kind() == (term, is_plain) && (done.is_empty() || job.vetoers().is_empty())
            };
            let Some(job) = jobs.front().is_some_and(fits).then(|| jobs.pop_front()).flatten()
            else {
                break;
            };
            if let Err(failure) = may_run.clone().and_then(|()| self.check_served(&job.request)) {
                job.finish(Err(failure));
                continue;
            }
            if !job.begin() {
                continue;
            }
            data.key_scope.clone_from(&job.request.key_scope);
            data.begin();
            let result = run(&job.request.command, &mut data, max_reply_bytes);
            let must_repeat = data.must_repeat();
            data.end(result.is_ok() && !must_repeat);
            let (range, reads) = data.end_command();
            let is_last = !job.vetoers().is_empty();
            match result {
                _ if must_repeat => jobs.push_front(job),
                Ok(mut result) => {
                    result.for_hooks.reads = reads;
                    done.push((job, result, range));
                }
                Err(error) => refused.push((job, error)),
            }
            if must_repeat || is_last {
                break;
            }
        }
        let (entries, replacements, messages) = data.finish();
        ExecutedBatch { term, is_plain, jobs: done, refused, entries, replacements, messages }
    }

    /// Executes a read-only command batch on this node's data. It never sees a partial commit.
    pub(crate) async fn read(
        self: &Arc<Self>,
        request: &Request,
        batch: &dyn CommandBatch,
        hooks: &Arc<CallerHooks>,
    ) -> Result<CommandResult, Failure> {
        let reading = self.replica.visibility.read().await;
        let (reply, lookups, (_, reads), messages) = {
            let mut data = StoreTransaction::new(self, None);
            data.key_scope.clone_from(&request.key_scope);
            data.hooks = Some(Arc::clone(hooks));
            (batch.run(&mut data), data.lookups, data.end_command(), data.messages)
        };
        drop(reading);
        if !hooks.vetoers.is_empty() {
            Box::pin(self.hooks.before_batch(&hooks.vetoers, &reads, &[])).await?;
        }
        self.publish(&messages);
        let mut result = CommandResult { reply: reply.into(), lookups, ..CommandResult::unknown() };
        (result.answer.verdict, result.for_hooks.reads) = (Verdict::Success, reads);
        Ok(result)
    }
}

/// Runs one command. Its quorum is not known yet.
fn run(
    command: &Command,
    data: &mut StoreTransaction<'_, '_>,
    max_reply_bytes: usize,
) -> Result<CommandResult, ClientError> {
    let mut result = CommandResult::unknown();
    let answer = &mut result.answer;
    // The primary publishes the events of all other HTTP writes when it merges them.
    let before = match command {
        Command::Increment(key, _) | Command::Write(key, _, Some(_)) | Command::Expire(key, ..)
            if data.events().is_on() && data.path.role.view().is_me =>
        {
            Some(data.record(key))
        }
        _ => None,
    };
    match command {
        Command::CommandBatch(batch, hooks) => {
            data.hooks = Some(Arc::clone(hooks));
            result.reply = batch.run(data).into();
            result.lookups = std::mem::take(&mut data.lookups);
            data.check_writes()?;
            if result.reply.len() > max_reply_bytes {
                return Err(Refusal::TooLong.into());
            }
        }
        Command::Increment(key, by) => {
            if data.get(key).is_none() {
                data.check_type(key, Some(KeyType::Hash))?;
            }
            answer.value = Some(Value::new(data.increment(key, *by)?.to_string()));
            (answer.timestamp, answer.expires) = (data.last_written(), data.expires(key));
        }
        Command::Write(key, content, condition) => write(data, key, content, *condition, answer)?,
        Command::Expire(key, ttl, condition) => {
            let until = ttl.map(|ttl| data.time_after(ttl));
            if key.is_part() {
                data.check_type(key, Some(KeyType::Hash))?;
            }
            expire(data, key, until, *condition, answer);
        }
        Command::Wait => {}
    }
    if let Some(before) = before.filter(|_| data.last_written().is_some())
        && let Some(write) = data.written.last().cloned()
    {
        for (class, name) in Events::of_write(&write, before.as_ref(), data.now) {
            data.notify(class, name, &write.key);
        }
    }
    Ok(result)
}

fn write(
    data: &mut StoreTransaction<'_, '_>,
    key: &Key,
    content: &Content,
    condition: Option<WriteCondition>,
    answer: &mut Answer,
) -> Result<(), ClientError> {
    if key.is_part() {
        data.check_type(key, content.value().map(KeyType::of_member))?;
    }
    let is_element =
        key.is_part() && content.value().is_some_and(|it| it.kind() == ValueKind::Element);
    let position = is_element.then(|| data.free_position(key));
    let key = position.as_ref().unwrap_or(key);
    // What a plain removal has removed, the replicas say.
    let found = condition.and_then(|_| data.get(key));
    let is_met = condition.is_none_or(|condition| match condition {
        WriteCondition::Absent => {
            found.is_none() && (key.is_part() || data.key_type(key).is_none())
        }
        WriteCondition::Timestamp(at) => found.as_ref().is_some_and(|found| found.timestamp == at),
    });
    if !is_met {
        return Err(Refusal::ConditionFailed.into());
    }
    if let Content::Live(value) = content {
        data.set(key, value.clone())?;
        (answer.value, answer.expires) = (Some(value.clone()), value.until());
    } else {
        data.remove(key);
        answer.value = found.map(|found| found.value);
    }
    answer.timestamp =
        data.last_written().filter(|_| answer.value.is_some() || condition.is_none());
    Ok(())
}

fn expire(
    data: &mut StoreTransaction<'_, '_>,
    key: &Key,
    until: Option<Timestamp>,
    condition: ExpiryCondition,
    answer: &mut Answer,
) {
    let found = if key.is_part() {
        data.get(key).map(|field| field.expires)
    } else {
        data.key_type(key).map(|_| data.expires(key))
    };
    answer.expires = found.flatten();
    if found.is_some() && condition.allows(answer.expires, until) {
        data.expire(key, until);
        (answer.timestamp, answer.expires) = (data.last_written(), until);
    }
}
