//! Step 4: appends what a batch has written to the log, and merges it into the store.
//!
//! A commit that depends on the data goes to the peers afterwards. So if the log refuses it, nothing has happened, and another
//! home node can run its commands. Plain writes depend on nothing. They leave first, and succeed if enough peers take them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::domain::{HomeRole, TraceContext};
use crate::ports::{ApplyError, ClientError, CommandResult, Commit, LogError, Origin, WriteReply};

use super::execute::Batch;
use super::queue::Job;
use super::replicate::Receipts;
use super::write_path::{Failure, WritePath};

/// A command whose commit is on its way to the peers.
pub(super) struct Committed {
    pub(super) result: CommandResult,
    /// Its entries in the commit.
    pub(super) range: Range<usize>,
    /// What the peers say, if anybody may want to know.
    pub(super) receipts: Option<Arc<Receipts>>,
    /// What this node says about its last entry, and when. `None` while the log has not answered.
    pub(super) here: Option<(Result<WriteReply, ApplyError>, Instant)>,
    pub(super) since: Instant,
}

impl Committed {
    pub(super) fn begun_at(self, since: Instant) -> Self {
        Self { since, ..self }
    }
}

impl WritePath {
    /// Commits a batch, and tells its commands. Returns those that have to run again, each by itself.
    pub(super) async fn commit(self: &Arc<Self>, mut batch: Batch) -> Vec<Arc<Job>> {
        let refused = std::mem::take(&mut batch.refused);
        let (jobs, error) = match Box::pin(self.check_batch(&batch)).await {
            Err(failure) => (batch.jobs.into_iter().map(|(job, ..)| job).collect(), Some(failure)),
            Ok(()) if batch.is_plain => {
                self.commit_plain(batch).await;
                (Vec::new(), None)
            }
            Ok(()) => self.commit_whole(batch).await,
        };
        let Some(failure) = error else {
            for (job, error) in refused {
                job.finish(Err(error.into()));
            }
            return Vec::new();
        };
        let mut jobs: Vec<_> =
            jobs.into_iter().chain(refused.into_iter().map(|(job, _)| job)).collect();
        // There may be space for those that only remove something.
        if jobs.len() == 1 || !matches!(failure, Failure::Error(ClientError::DiskFull)) {
            jobs.drain(..).for_each(|job| job.finish(Err(failure.clone())));
        }
        jobs
    }

    /// Asks the hooks that may veto a program. Then checks that this node is still the home node, and may use these timestamps.
    async fn check_batch(&self, batch: &Batch) -> Result<(), Failure> {
        if let [(job, result, range)] = batch.jobs.as_slice()
            && !job.vetoers().is_empty()
        {
            let mut writes = Vec::new();
            for write in batch.entries.get(range.clone()).unwrap_or_default() {
                if write.covers_others() {
                    writes.extend(self.replica.store().covered_by(write));
                } else if !write.key.is_internal() {
                    writes.push(write.clone());
                }
            }
            self.hooks.before_program(job.vetoers(), &result.for_hooks.reads, &writes).await?;
        }
        let newest = batch.entries.last().map(|write| write.entry.version.timestamp);
        self.role.view().may_commit(batch.term, newest).then_some(()).ok_or(Failure::Declined)
    }

    /// After a failure, returns it with the commands.
    async fn commit_whole(self: &Arc<Self>, mut batch: Batch) -> (Vec<Arc<Job>>, Option<Failure>) {
        let (entries, replacements) =
            (std::mem::take(&mut batch.entries), std::mem::take(&mut batch.replacements));
        match self.replica.apply_whole(entries, replacements).await {
            Ok(entries) => batch.entries = entries,
            Err(LogError::Failed(_)) => {
                // The log may have it, so nobody else may run these commands.
                batch.jobs.iter().for_each(|(job, ..)| job.finish(Ok(None)));
                return (Vec::new(), None);
            }
            Err(error) => {
                let jobs = batch.jobs.into_iter().map(|(job, ..)| job).collect();
                return (jobs, Some(self.failure_of_log(&error, batch.term)));
            }
        }
        let (since, receipts) = (Instant::now(), self.send(&mut batch));
        for (job, result, range) in batch.jobs {
            let here = Some((Ok(WriteReply::Applied { previous: None }), since));
            job.finish(Ok(Some(Committed {
                result,
                range,
                receipts: receipts.clone(),
                here,
                since,
            })));
        }
        (Vec::new(), None)
    }

    async fn commit_plain(self: &Arc<Self>, mut batch: Batch) {
        let entries = batch.entries.clone();
        let (since, receipts) = (Instant::now(), self.send(&mut batch));
        let mut jobs = Vec::with_capacity(batch.jobs.len());
        for (job, result, range) in batch.jobs {
            job.note_sent(Committed {
                result,
                range,
                receipts: receipts.clone(),
                here: None,
                since,
            });
            jobs.push(job);
        }
        if receipts.is_some() {
            // A disk that hangs blocks this thread.
            crate::ports::yield_to_ready_tasks().await;
        }
        let replies = self.replica.apply(entries, Origin::Client).await;
        if let Some(receipts) = &receipts {
            self.note_merged(receipts);
        }
        if replies.iter().any(Result::is_err) {
            // A quorum may hold what this node lacks.
            self.state.confirmations.forget(|_| true);
        }
        let now = Instant::now();
        for job in jobs {
            job.finish_sent(|committed| {
                let replies = replies.get(committed.range.clone()).unwrap_or_default();
                let reply = replies.iter().find(|reply| reply.is_err()).or(replies.last());
                committed.here = reply.map(|reply| (reply.clone(), now));
            });
        }
    }

    /// Sends the entries and the messages of a batch to the peers.
    fn send(self: &Arc<Self>, batch: &mut Batch) -> Option<Arc<Receipts>> {
        let view = self.members.view();
        let requests = || batch.jobs.iter().map(|(job, ..)| &job.request);
        let is_awaited =
            requests().any(|it| !self.placement(&view).required(it.quorum).is_met_by(1));
        let last =
            requests().max_by_key(|request| request.deadline.at).map(|last| self.deadline(last));
        let patience =
            last.map_or(Duration::ZERO, |last| last.saturating_duration_since(Instant::now()));
        let trace_of =
            |(job, _, range): &(Arc<Job>, _, Range<usize>)| -> Option<(usize, TraceContext)> {
                Some((range.clone().next_back()?, job.request.trace?))
            };
        let traces = batch.jobs.iter().filter_map(trace_of).collect();
        if !batch.messages.is_empty() && !self.role.view().is_in_term(batch.term) {
            // The role has moved while the log hung. Subscribers may have later messages already.
            batch.messages.clear();
        }
        let entries = std::mem::take(&mut batch.entries);
        let commit = Commit { number: 0, term: batch.term, entries, is_awaited, traces };
        self.replicate(commit, &batch.messages, !batch.is_plain, patience)
    }

    /// What a command is told if the log has refused it. A home node gives its role to a member whose disk works.
    pub(super) fn failure_of_log(self: &Arc<Self>, error: &LogError, term: u64) -> Failure {
        if term > 0 {
            self.step_role(HomeRole::tick);
        }
        if self.role.view().runs_commands(term) {
            ClientError::from(error).into()
        } else {
            Failure::Declined
        }
    }
}
