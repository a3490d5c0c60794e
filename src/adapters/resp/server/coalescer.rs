//! `Coalescer`: carries out together what many connections have sent.
//!
//! Running a small command is cheaper than logging it or forwarding it to the home node. So write commands wait until
//! the node has read every connection with pending input. Then they are logged or forwarded together. Redis does the
//! same: it writes to its log once for all connections that it has read from. A single client does not wait, since
//! there is nothing else to read.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::adapters::resp::commands::batch::Batch;
use crate::adapters::resp::commands::joint::JointProgram;
use crate::ports::{
    ClientApi, ClientError, Program, ProgramAnswer, RequestOptions, Verdict, WaitTimes,
    yield_to_ready_tasks,
};

/// A program is not longer, unless a single connection has sent more.
pub(super) const MAX_BYTES: usize = 256 * 1_024;

/// How long a client waits if a disk blocks the thread that carries its commands out. Otherwise, the node answers earlier.
const PATIENCE: Duration = Duration::from_secs(10);

type Answer = Result<ProgramAnswer, ClientError>;

/// Commands of a connection, and who waits for the replies.
type Waiting = (Arc<Batch>, oneshot::Sender<Answer>);

pub(super) struct Coalescer {
    api: Arc<dyn ClientApi>,
    waiting: Mutex<Vec<Waiting>>,
    begun: Notify,
}

impl Coalescer {
    pub(super) fn new(api: Arc<dyn ClientApi>) -> Arc<Self> {
        Arc::new(Self { api, waiting: Mutex::default(), begun: Notify::new() })
    }

    /// Starts the task that carries commands out. Dropping the handle stops it.
    pub(super) fn start(self: &Arc<Self>) -> AbortOnDropHandle<()> {
        let this = Arc::clone(self);
        let tasks = TaskTracker::new();
        AbortOnDropHandle::new(tasks.clone().spawn(async move {
            loop {
                this.begun.notified().await;
                yield_to_ready_tasks().await;
                let waiting = std::mem::take(&mut *this.waiting.lock());
                for program in programs(waiting) {
                    // In a task of its own. If a slow disk blocks its thread, what comes later does not wait for it.
                    tasks.spawn(carry_out(Arc::clone(&this.api), program));
                }
            }
        }))
    }

    /// Carries commands out. Dropping the future does not stop them.
    pub(super) async fn run(&self, batch: Arc<Batch>) -> Answer {
        let (reply, answered) = oneshot::channel();
        if self.add((batch, reply)) {
            self.begun.notify_one();
        }
        match timeout(PATIENCE, answered).await {
            Ok(answer) => answer.unwrap_or(Err(ClientError::ShuttingDown)),
            // They may have been carried out.
            Err(_) => Ok(ProgramAnswer {
                reply: Bytes::new(),
                verdict: Verdict::Partial,
                last_written: None,
                wait_times: WaitTimes::default(),
            }),
        }
    }

    /// Returns whether this is the first one that waits.
    fn add(&self, commands: Waiting) -> bool {
        let mut waiting = self.waiting.lock();
        waiting.push(commands);
        waiting.len() == 1
    }
}

/// Divides what waits into programs that are not too long to be sent to another node.
fn programs(waiting: Vec<Waiting>) -> Vec<Vec<Waiting>> {
    let (mut programs, mut bytes) = (Vec::new(), usize::MAX);
    for commands in waiting {
        let length = commands.0.buffer.len();
        bytes = bytes.saturating_add(length);
        match programs.last_mut().filter(|_| bytes <= MAX_BYTES) {
            None => {
                bytes = length;
                programs.push(vec![commands]);
            }
            Some(program) => program.push(commands),
        }
    }
    programs
}

/// Carries out a program, and answers all whose commands are in it.
async fn carry_out(api: Arc<dyn ClientApi>, waiting: Vec<Waiting>) {
    let run = |program| api.run(program, RequestOptions::default());
    let batches: Vec<_> = waiting.iter().map(|(batch, _)| Arc::clone(batch)).collect();
    let answer = match batches.as_slice() {
        [only] => run(Arc::clone(only) as Arc<dyn Program>).await,
        _ => match run(Arc::new(JointProgram(batches))).await {
            Ok(answer) if answer.verdict == Verdict::Success => {
                let replies = JointProgram::split(&answer.reply);
                for ((_, waiting), reply) in waiting.into_iter().zip(replies) {
                    // It is not known whose write was the last one.
                    waiting.send(Ok(ProgramAnswer { reply, last_written: None, ..answer })).ok();
                }
                return;
            }
            Err(ClientError::DiskFull | ClientError::Vetoed { .. } | ClientError::Refused(_)) => {
                // Nothing was carried out, and the reason may concern only one of them.
                let each = waiting.into_iter().map(|(batch, waiting)| async {
                    waiting.send(run(batch).await).ok();
                });
                join_all(each).await;
                return;
            }
            other => other,
        },
    };
    for (_, waiting) in waiting {
        waiting.send(answer.clone()).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapters::resp::commands::batch::Caller;
    use crate::adapters::resp::commands::command::Command;
    use crate::domain::{Access, Role};
    use crate::ports::MockClientApi;

    /// The command `DEL` with a key of this length.
    fn batch(length: usize) -> Arc<Batch> {
        let access = Access::to_all_keys(Role::Write);
        let caller = Caller { db: 0, is_resp3: false, is_waiting: false, access };
        let mut batch = Batch::new(Arc::default(), caller, vec![b'x'; length].into());
        batch.push(Command::find(b"del").unwrap(), vec![0..length, 0..length]);
        Arc::new(batch)
    }

    /// Longer than what encoding adds to two short commands.
    const LONG: usize = 1_000;

    /// What the clients get that send these commands at the same time, and how many programs ran.
    async fn answers(lengths: &[usize], run: fn(usize) -> Answer) -> (Vec<Answer>, usize) {
        let (mut api, runs) = (MockClientApi::new(), Arc::new(Mutex::new(0)));
        let counted = Arc::clone(&runs);
        api.expect_run().returning(move |program, _| {
            *counted.lock() += 1;
            run(program.encode().len())
        });
        let coalescer = Coalescer::new(Arc::new(api));
        let _running = coalescer.start();
        let answers = join_all(lengths.iter().map(|length| coalescer.run(batch(*length)))).await;
        let runs = *runs.lock();
        (answers, runs)
    }

    fn answer(reply: &'static [u8], verdict: Verdict) -> ProgramAnswer {
        let wait_times = WaitTimes::default();
        ProgramAnswer { reply: Bytes::from_static(reply), verdict, last_written: None, wait_times }
    }

    #[tokio::test]
    async fn commands_that_arrive_together_are_one_program_and_each_client_gets_its_reply() {
        let run = |_| Ok(answer(b"\0\0\0\x01a\0\0\0\0\0\0\0\x02bc", Verdict::Success));
        let (replies, runs) = answers(&[1, 1, 1], run).await;
        let replies: Vec<_> = replies.into_iter().map(|answer| answer.unwrap().reply).collect();
        assert_eq!((replies, runs), (vec!["a".into(), "".into(), "bc".into()], 1));
        let (replies, runs) = answers(&[1], |_| Ok(answer(b"alone", Verdict::Success))).await;
        assert_eq!((replies[0].clone(), runs), (Ok(answer(b"alone", Verdict::Success)), 1));
    }

    #[tokio::test]
    async fn what_is_refused_to_one_client_is_not_refused_to_the_others() {
        let run = |length| {
            if length > LONG {
                Err(ClientError::DiskFull)
            } else {
                Ok(answer(b"done", Verdict::Success))
            }
        };
        let (replies, runs) = answers(&[2, LONG, 2], run).await;
        let done = Ok(answer(b"done", Verdict::Success));
        assert_eq!((replies, runs), (vec![done.clone(), Err(ClientError::DiskFull), done], 4));
    }

    #[tokio::test]
    async fn if_nodes_are_missing_everybody_hears_it_and_nothing_runs_again() {
        let (replies, runs) = answers(&[1, 1], |_| Ok(answer(b"", Verdict::Partial))).await;
        assert_eq!((replies, runs), (vec![Ok(answer(b"", Verdict::Partial)); 2], 1));
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waits_for_ever() {
        let coalescer = Coalescer::new(Arc::new(MockClientApi::new()));
        assert_eq!(coalescer.run(batch(1)).await, Ok(answer(b"", Verdict::Partial)));
    }

    #[tokio::test]
    async fn long_commands_are_programs_of_their_own() {
        let run = |_| Ok(answer(b"\0\0\0\0\0\0\0\0", Verdict::Success));
        let (replies, runs) = answers(&[1, MAX_BYTES, 1, 1], run).await;
        assert!(replies.iter().all(Result::is_ok));
        assert_eq!(runs, 3);
    }
}
