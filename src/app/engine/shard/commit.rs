//! Step 4: appends what a batch has written to the log, and merges it into the store.
//!
//! A commit that depends on the data is sent to the peers afterwards. So if the log rejects it, nothing has
//! happened, and another primary can execute its commands. Plain writes depend on nothing. They are sent first,
//! and succeed if enough peers accept them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use lally_domain::{PrimaryRole, TraceContext};
use lally_ports::{ApplyError, ClientError, CommandResult, Commit, LogError, Origin, WriteReply};
use tokio::time::Instant;

use super::execute::ExecutedBatch;
use super::queue::Job;
use super::replicate::Receipts;
use super::shard::{Failure, Shard};

/// A command whose commit is being replicated to the peers.
pub(crate) struct Committed {
    pub(crate) result: CommandResult,
    /// The range of the command's entries in the commit.
    pub(crate) range: Range<usize>,
    /// The peers' acknowledgements of the commit, if they are tracked.
    pub(crate) receipts: Option<Arc<Receipts>>,
    /// This node's result for the command's last entry, and its time. `None` while the log append is pending.
    pub(crate) here: Option<(Result<WriteReply, ApplyError>, Instant)>,
    pub(crate) since: Instant,
}

impl Committed {
    pub(crate) fn begun_at(self, since: Instant) -> Self {
        Self { since, ..self }
    }
}

impl Shard {
    /// Commits a batch, and reports the outcome to its commands. Returns the commands that must be retried one by one.
    pub(crate) async fn commit(self: &Arc<Self>, mut batch: ExecutedBatch) -> Vec<Arc<Job>> {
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

    /// Runs the veto hooks of a command batch. Then checks that this node is still the primary, and may use these
    /// timestamps.
    async fn check_batch(&self, batch: &ExecutedBatch) -> Result<(), Failure> {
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
            self.hooks.before_batch(job.vetoers(), &result.for_hooks.reads, &writes).await?;
        }
        let newest = batch.entries.last().map(|write| write.entry.version.timestamp);
        self.role.view().may_commit(batch.term, newest).then_some(()).ok_or(Failure::Declined)
    }

    /// Logs and applies a batch atomically, then replicates it. On failure, returns the commands and the failure.
    async fn commit_whole(
        self: &Arc<Self>,
        mut batch: ExecutedBatch,
    ) -> (Vec<Arc<Job>>, Option<Failure>) {
        let (entries, replacements) =
            (std::mem::take(&mut batch.entries), std::mem::take(&mut batch.replacements));
        match self.replica.apply_whole(entries, replacements).await {
            Ok(entries) => batch.entries = entries,
            Err(LogError::Failed(_)) => {
                // The log may have it, so no other node may run these commands.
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

    async fn commit_plain(self: &Arc<Self>, mut batch: ExecutedBatch) {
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
            lally_ports::yield_to_ready_tasks().await;
        }
        let replies = self.replica.apply(entries, Origin::Client).await;
        if let Some(receipts) = &receipts {
            self.note_merged(receipts);
        }
        if replies.iter().any(Result::is_err) {
            // A quorum may hold writes that are missing here.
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
    fn send(self: &Arc<Self>, batch: &mut ExecutedBatch) -> Option<Arc<Receipts>> {
        let view = self.membership.view();
        let requests = || batch.jobs.iter().map(|(job, ..)| &job.request);
        let is_awaited =
            requests().any(|it| !self.placement(&view).required(it.quorum).is_met_by(1));
        let last =
            requests().max_by_key(|request| request.deadline.at).map(|last| self.deadline(last));
        let timeout =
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
        self.replicate(commit, &batch.messages, !batch.is_plain, timeout)
    }

    /// Maps a log error to the failure of a command. A primary also hands its role to a node whose disk works.
    pub(crate) fn failure_of_log(self: &Arc<Self>, error: &LogError, term: u64) -> Failure {
        if term > 0 {
            self.step_role(PrimaryRole::tick);
        }
        if self.role.view().runs_commands(term) {
            ClientError::from(error).into()
        } else {
            Failure::Declined
        }
    }
}
