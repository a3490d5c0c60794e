//! Step 3 begins here: commands wait in the queue of their thread.
//!
//! Running a small command is cheaper than logging it or sending it. So a command waits until its thread has run all other tasks
//! that are ready, and they share one append and one message. Redis does the same. On an idle node nothing waits. The queues of
//! different threads run in parallel (`key_locks.rs`).

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use lally_domain::QuorumSpec;
use lally_ports::{ClientError, Command, LogError, yield_to_ready_tasks};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::commit::Committed;
use super::shard::{Failure, Request, Shard};

/// The number of queues. If there are more threads, they share queues.
const QUEUES: u8 = 32;

/// How many commands, and how many bytes of plain values, may wait in a queue.
const MAX_WAITING: (usize, usize) = (65_536, 256 << 20);

/// How many queued commands may wait for other ready tasks to join their batch. They count towards
/// `max_in_flight` meanwhile.
const MAX_JOINED: usize = 512;

/// How often a delayed command checks whether this node is still the primary.
const LOOK_EVERY: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct WriteQueues([Mutex<Queue>; QUEUES as usize]);

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Arc<Job>>,
    bytes: usize,
    /// How many commands have come since a task was started that has not run yet.
    joined: usize,
    is_running: bool,
}

/// A command in a queue.
pub(crate) struct Job {
    pub(crate) request: Request,
    pub(crate) term: u64,
    state: Mutex<(Stage, Option<Waker>)>,
}

enum Stage {
    Queued,
    Begun,
    /// A plain write that is on its way to the peers, and waits for the log.
    Sent(Committed),
    /// The command has finished. `Ok(None)` means that it is unknown whether it has taken effect.
    Done(Result<Option<Committed>, Failure>),
    /// The client has already been answered.
    Over,
}

impl Job {
    /// Marks the command as started. Returns `false` if its client has already been sent a failure.
    pub(crate) fn begin(&self) -> bool {
        let (stage, _) = &mut *self.state.lock();
        let is_wanted = !matches!(stage, Stage::Over);
        if is_wanted {
            *stage = Stage::Begun;
        }
        is_wanted
    }

    pub(crate) fn note_sent(&self, committed: Committed) {
        self.state.lock().0 = Stage::Sent(committed);
    }

    /// Finishes a command that was [sent](Self::note_sent), after `complete` has filled in its local result.
    pub(crate) fn finish_sent(&self, complete: impl FnOnce(&mut Committed)) {
        let stage = std::mem::replace(&mut self.state.lock().0, Stage::Begun);
        if let Stage::Sent(mut committed) = stage {
            complete(&mut committed);
            self.finish(Ok(Some(committed)));
        }
    }

    pub(crate) fn finish(&self, result: Result<Option<Committed>, Failure>) {
        let (_, waker) = std::mem::replace(&mut *self.state.lock(), (Stage::Done(result), None));
        waker.into_iter().for_each(Waker::wake);
    }

    fn bytes(&self) -> usize {
        match &self.request.command {
            Command::Write(key, content, _) => {
                key.as_bytes().len() + content.value().map_or(0, |value| value.as_bytes().len())
            }
            _ => 0,
        }
    }

    fn is_done(&self) -> impl Future<Output = ()> + Unpin {
        poll_fn(|context| {
            let (stage, waker) = &mut *self.state.lock();
            if matches!(stage, Stage::Done(_)) {
                return Poll::Ready(());
            }
            *waker = Some(context.waker().clone());
            Poll::Pending
        })
    }
}

/// A guard for the task that drains a queue. If a command panics, it frees the queue so that later ones still run.
struct Running<'a>(&'a Mutex<Queue>);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.lock().is_running = false;
        }
    }
}

fn queue_of_this_thread() -> u8 {
    static THREADS: AtomicU8 = AtomicU8::new(0);
    thread_local!(static QUEUE: u8 = THREADS.fetch_add(1, Ordering::Relaxed) % QUEUES);
    QUEUE.with(|number| *number)
}

impl Shard {
    /// Enqueues a command and waits for its commit. `None` if its outcome is still unknown at the deadline.
    pub(crate) async fn enqueue(
        self: &Arc<Self>,
        request: &Request,
        quorum: QuorumSpec,
        term: u64,
    ) -> Result<Option<Committed>, Failure> {
        let (since, queued) = (Instant::now(), Mutex::new((Stage::Queued, None)));
        let job =
            Arc::new(Job { request: Request { quorum, ..request.clone() }, term, state: queued });
        self.push(Arc::clone(&job))?;

        // If the disk hangs, the role moves on, and the client should follow it.
        let mut until = request.deadline.at.min(since + self.role.timeout * 5 / 4);
        let mut has_role = true;
        // Boxed: a timer is large, and its alignment makes every future that contains one expensive.
        while Box::pin(timeout_at(until, job.is_done())).await.is_err() {
            let (now, deadline) = (Instant::now(), self.deadline(request));
            has_role = self.role.view().is_in_term(term);
            if now >= deadline || !has_role {
                break;
            }
            until = deadline.min(now + LOOK_EVERY);
        }
        let stage = std::mem::replace(&mut job.state.lock().0, Stage::Over);
        match stage {
            Stage::Queued if !has_role => Err(Failure::Declined),
            Stage::Queued => Err(ClientError::from(&LogError::Overloaded).into()),
            Stage::Begun | Stage::Over | Stage::Done(Ok(None)) => Ok(None),
            Stage::Sent(committed) | Stage::Done(Ok(Some(committed))) => {
                Ok(Some(committed.begun_at(since)))
            }
            Stage::Done(Err(failure)) => Err(failure),
        }
    }

    /// The number of queued commands.
    pub(crate) fn queued(&self) -> usize {
        self.state.queues.0.iter().map(|queue| queue.lock().jobs.len()).sum()
    }

    #[expect(clippy::indexing_slicing, reason = "the numbers are below `QUEUES`")]
    fn queue(&self, number: u8) -> &Mutex<Queue> {
        &self.state.queues.0[usize::from(number)]
    }

    fn push(self: &Arc<Self>, job: Arc<Job>) -> Result<(), ClientError> {
        let number = queue_of_this_thread();
        let mut queue = self.queue(number).lock();
        if queue.jobs.len() >= MAX_WAITING.0 || queue.bytes >= MAX_WAITING.1 {
            return Err(ClientError::from(&LogError::Overloaded));
        }
        queue.bytes += job.bytes();
        queue.jobs.push_back(job);
        if queue.is_running {
            return Ok(());
        }
        queue.joined += 1;
        let joined = queue.joined;
        drop(queue);

        if joined == 1 {
            let this = Arc::clone(self);
            self.tasks.spawn(async move {
                yield_to_ready_tasks().await;
                this.queue(number).lock().joined = 0;
                Box::pin(this.run_queue(number)).await;
            });
        } else if joined > MAX_JOINED {
            let mut running = Box::pin(Arc::clone(self).run_queue(number));
            if (&mut running).now_or_never().is_none() {
                self.tasks.spawn(running);
            }
        }
        Ok(())
    }

    /// Executes the commands of a queue until it is empty, unless another task already does.
    async fn run_queue(self: Arc<Self>, number: u8) {
        let queue = self.queue(number);
        if std::mem::replace(&mut queue.lock().is_running, true) {
            return;
        }
        let _running = Running(queue);
        for round in 0_u64.. {
            let jobs = {
                let mut queue = queue.lock();
                (queue.bytes, queue.is_running) = (0, !queue.jobs.is_empty());
                std::mem::take(&mut queue.jobs)
            };
            if jobs.is_empty() {
                return;
            }
            if round > 0 {
                yield_to_ready_tasks().await;
            }
            self.run_jobs(number, jobs).await;
        }
    }
}
