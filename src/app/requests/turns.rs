//! `Turns`: calls that wait for their turn at this node.
//!
//! Calls that wait together are carried out together, one after the other, and written to the log at once. So the disk
//! does not limit how many there are.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::domain::{Key, KeyedEntry, QuorumSpec, TraceContext};
use crate::ports::{CallerHooks, ClientError, HomeAction, Program};

use super::carry_out::TurnResult;

/// How many calls may wait for their turn.
const MAX_WAITING: usize = 65_536;

/// If calls run for longer, those that wait get more time.
const LONG_RUN: Duration = Duration::from_millis(20);

/// Logging and merging what a call has written can take so many times as long as running it.
const EXTRA_TIME_FACTOR: u32 = 20;

/// What to do.
#[derive(Clone)]
pub(crate) enum Work {
    Action(Key, HomeAction),
    /// With the hooks of the node that the client has called.
    Program(Arc<dyn Program>, Arc<CallerHooks>),
    /// Writes these entries again, unless this node has replaced them since.
    Again(Arc<[KeyedEntry]>),
}

/// A call that waits for its turn.
pub(crate) struct Waiting {
    pub(crate) work: Work,
    pub(crate) quorum: QuorumSpec,
    pub(crate) deadline: Instant,
    pub(crate) trace: Option<TraceContext>,
    pub(crate) reply: oneshot::Sender<TurnResult>,
}

#[derive(Default)]
pub(crate) struct Turns {
    state: Mutex<State>,
    /// The number of calls that have tried to join the next batch.
    batched: AtomicUsize,
}

#[derive(Default)]
struct State {
    waiting: Vec<Waiting>,
    /// Whether somebody carries calls out.
    is_busy: bool,
    /// Since when calls are running, if they are.
    running_since: Option<Instant>,
    /// How long all long runs before have taken.
    long_runs: Duration,
}

impl Turns {
    /// Adds a call. The caller must then call [`claim`](Self::claim), or leave that to a task.
    ///
    /// # Errors
    /// [`ClientError::Overloaded`] when too many wait.
    pub(crate) fn put(&self, waiting: Waiting) -> Result<(), ClientError> {
        let mut state = self.state.lock();
        if state.waiting.len() >= MAX_WAITING {
            return Err(ClientError::Overloaded("too many calls wait for their turn"));
        }
        state.waiting.push(waiting);
        Ok(())
    }

    /// Runs calls, and notes how long that takes.
    pub(crate) fn run<T>(&self, calls: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        self.state.lock().running_since = Some(begun);
        let (result, took) = (calls(), begun.elapsed());
        let mut state = self.state.lock();
        state.running_since = None;
        state.long_runs += if took > LONG_RUN { took } else { Duration::ZERO };
        result
    }

    /// All the time that was granted for long runs so far. A command such as `FLUSHALL` takes as long as it takes, and that is no
    /// reason to give up on it.
    pub(crate) fn extra_time(&self) -> Duration {
        let state = self.state.lock();
        let running = state.running_since.map(|since| since.elapsed()).filter(|it| *it > LONG_RUN);
        (state.long_runs + running.unwrap_or_default()) * EXTRA_TIME_FACTOR
    }

    /// Counts a call for the next batch. Returns how many came before it.
    pub(crate) fn join_batch(&self) -> usize {
        self.batched.fetch_add(1, Ordering::SeqCst)
    }

    /// Later calls belong to another batch.
    pub(crate) fn close_batch(&self) {
        self.batched.store(0, Ordering::SeqCst);
    }

    /// The duty to carry out the calls that wait, unless somebody else has it.
    pub(crate) fn claim(self: &Arc<Self>) -> Option<TurnHolder> {
        let is_first = !std::mem::replace(&mut self.state.lock().is_busy, true);
        is_first.then(|| TurnHolder(Some(Arc::clone(self))))
    }
}

/// Whoever has this must carry out the calls that wait, until none is left.
pub(crate) struct TurnHolder(Option<Arc<Turns>>);

impl TurnHolder {
    /// The calls that wait. If there are none, somebody else will carry out the next ones.
    pub(crate) fn next(&mut self) -> Vec<Waiting> {
        let Some(turns) = &self.0 else { return Vec::new() };
        let mut state = turns.state.lock();
        let waiting = std::mem::take(&mut state.waiting);
        if waiting.is_empty() {
            state.is_busy = false;
            drop(state);
            self.0 = None;
        }
        waiting
    }
}

impl Drop for TurnHolder {
    /// If a call panics, the others are not left waiting.
    fn drop(&mut self) {
        if let Some(turns) = &self.0 {
            *turns.state.lock() = State::default();
        }
    }
}
