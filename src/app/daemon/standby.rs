//! `ServingRuntime`: the threads that serve requests, and one standby thread.
//!
//! If there is too little work for all threads, they take it from each other, wake each other, and move
//! shared data from core to core. With two threads that share two cores with the client, this costs a sixth
//! of each request. So only as many threads serve as are worth it. But a system call may block any of them.
//! If a disk hangs, a write to the log takes seconds, and a blocked thread polls neither its tasks nor the
//! sockets. So there is one more thread. As long as no thread is blocked, it waits on a condition variable,
//! inside a task. The runtime believes that it is busy.
//!
//! Other threads can take over the tasks that are queued with a thread. They cannot take tasks that have
//! yielded there, because tokio keeps these in a list of the thread until the thread looks for events. So the
//! standby thread finishes its tasks before it waits. It also never waits for long, so a task that it has
//! overlooked waits for one round at most.
//!
//! A watchdog regularly asks the runtime to run an empty task. If that takes too long, the standby thread is
//! released and serves for a while. This also helps if several threads serve. If a thread polls the sockets and
//! then blocks in the first resulting task, the sockets are not polled until another thread is woken.

use std::future::Future;
use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use lally_ports::yield_to_ready_tasks;
use parking_lot::{Condvar, Mutex};
use tokio::runtime::{Builder, Handle, Runtime};

/// When the standby thread is released, and for how long.
#[derive(Debug, Clone, Copy)]
struct Timing {
    /// How often the watchdog probes the runtime. `timeout` is the timeout of a probe.
    every: Duration,
    timeout: Duration,
    /// How long the standby thread waits in each round.
    round: Duration,
    /// How long the standby thread serves after its first release, up to `max_serving_time`. The time doubles
    /// whenever the thread has waited no longer than it served before.
    serving_time: Duration,
    max_serving_time: Duration,
}

impl Timing {
    /// With these values, a hung disk blocks others for an eighth of a second, or a quarter at
    /// worst. Exception: the task that was to run next on the blocked thread. An idle node is woken
    /// fifteen times a second.
    const DEFAULT: Self = Self {
        every: Duration::from_millis(100),
        round: Duration::from_millis(200),
        timeout: Duration::from_millis(25),
        serving_time: Duration::from_secs(1),
        max_serving_time: Duration::from_secs(60),
    };

    /// How long the standby thread serves next, if it last served for `before` and then waited for `waited`.
    fn next_serving_time(&self, waited: Duration, before: Duration) -> Duration {
        if waited > before { self.serving_time } else { (2 * before).min(self.max_serving_time) }
    }
}

/// A task queue that drains within this time counts as empty. A single task that serves a request takes as long.
const EMPTY_QUEUE_MAX: Duration = Duration::from_micros(10);

/// How many passes the standby thread makes to drain its task queue. After that it retries with exponential
/// backoff, starting at `TRY_AGAIN`.
const MAX_DRAIN_PASSES: usize = 8;
const TRY_AGAIN: Duration = Duration::from_millis(1);

/// A runtime with a standby thread.
pub struct ServingRuntime {
    /// Comes before the runtime, so that it is dropped first. Dropping the runtime waits for all its threads.
    watch: Watch,
    runtime: Runtime,
}

impl ServingRuntime {
    /// A runtime in which this many threads serve.
    ///
    /// # Errors
    /// When its threads cannot be started.
    pub fn new(serving: NonZeroUsize) -> io::Result<Self> {
        Self::with_timing(serving, Timing::DEFAULT)
    }

    fn with_timing(serving: NonZeroUsize, timing: Timing) -> io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(serving.saturating_add(1).get())
            .thread_name("lally-worker")
            .enable_all()
            .build()?;
        let gate = Arc::new(StandbyGate::default());
        runtime.spawn(stand_by(Arc::clone(&gate), timing));
        let (handle, for_thread, watch) =
            (runtime.handle().clone(), Arc::clone(&gate), Watch(gate));
        std::thread::Builder::new()
            .name("lally-watch".into())
            .spawn(move || ask(&handle, &for_thread, timing))?;
        Ok(Self { watch, runtime })
    }

    /// Runs a future to its end on this thread. What it spawns runs on the threads of the runtime.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.runtime.block_on(future)
    }

    /// Ends all threads, and waits for them at most this long.
    pub fn shutdown(self, timeout: Duration) {
        drop(self.watch);
        self.runtime.shutdown_timeout(timeout);
    }
}

/// A guard that stops the watchdog and releases the standby thread when it is dropped.
struct Watch(Arc<StandbyGate>);

impl Drop for Watch {
    fn drop(&mut self) {
        self.0.set(|state| state.ended = true);
    }
}

/// Where the standby thread waits.
#[derive(Default)]
struct StandbyGate {
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Default)]
struct GateState {
    is_waiting: bool,
    ended: bool,
}

/// Why the thread stopped waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WakeReason {
    RoundIsOver,
    /// Another thread is blocked.
    IsNeeded,
    Ended,
}

impl StandbyGate {
    fn set(&self, change: impl FnOnce(&mut GateState)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }

    /// Releases the standby thread, so that it serves.
    fn release(&self) {
        self.set(|state| state.is_waiting = false);
    }

    fn has_ended(&self) -> bool {
        self.state.lock().ended
    }

    /// Blocks this thread until the round is over, or until it is [released](Self::release).
    fn wait(&self, round: Duration) -> WakeReason {
        let must_wait = |state: &mut GateState| state.is_waiting && !state.ended;
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, must_wait, round);
        match (state.ended, std::mem::take(&mut state.is_waiting)) {
            (true, _) => WakeReason::Ended,
            (false, true) => WakeReason::RoundIsOver,
            (false, false) => WakeReason::IsNeeded,
        }
    }
}

/// Turns the thread that runs this task into the standby thread, until shutdown. It serves between its waits.
async fn stand_by(gate: Arc<StandbyGate>, timing: Timing) {
    let (runtime, mut serving_time) = (Handle::current(), timing.serving_time);
    let mut began = Instant::now();
    loop {
        let mut pause = TRY_AGAIN;
        while !drain_task_queue().await {
            // A thread with this much work serves for now.
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(timing.round);
        }
        // It may have served for a while, and takes no other tasks now.
        crate::allocator::collect();
        gate.set(|state| state.is_waiting = true);
        // The second task takes the slot of the task to run next, which other threads cannot take,
        // and wakes another thread. That thread finds that nobody waits for events.
        runtime.spawn(std::future::ready(()));
        runtime.spawn(std::future::ready(()));
        match gate.wait(timing.round) {
            WakeReason::Ended => return,
            WakeReason::RoundIsOver => {}
            WakeReason::IsNeeded => {
                serving_time = timing.next_serving_time(began.elapsed(), serving_time);
                tracing::debug!(?serving_time, "standby thread serves requests");
                tokio::time::sleep(serving_time).await;
                began = Instant::now();
            }
        }
    }
}

/// Lets the thread look for events, which runs the tasks that have yielded there. Then runs its queued tasks.
/// Returns whether nothing is left.
async fn drain_task_queue() -> bool {
    tokio::task::yield_now().await;
    for _ in 0..MAX_DRAIN_PASSES {
        let began = Instant::now();
        yield_to_ready_tasks().await;
        if began.elapsed() < EMPTY_QUEUE_MAX {
            return true;
        }
    }
    false
}

/// The watchdog loop: probes the runtime with an empty task, and releases the standby thread on a timeout.
fn ask(runtime: &Handle, gate: &StandbyGate, timing: Timing) {
    loop {
        let goes_on = |state: &mut GateState| !state.ended;
        let mut state = gate.state.lock();
        gate.changed.wait_while_for(&mut state, goes_on, timing.every);
        if state.ended {
            return;
        }
        drop(state);
        let (answer, answered) = sync_channel::<()>(1);
        runtime.spawn(async move { drop(answer) });
        // The sender is dropped by a task that has run, or by a runtime that has ended.
        while answered.recv_timeout(timing.timeout) == Err(RecvTimeoutError::Timeout) {
            gate.release();
            if gate.has_ended() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::sync::mpsc::{Receiver, SyncSender};
    use std::thread::ThreadId;

    const ONE: NonZeroUsize = NonZeroUsize::MIN;

    /// Longer than anything here takes, however slow the machine is.
    const LONG: Duration = Duration::from_secs(30);

    const HOUR: Duration = Duration::from_secs(3_600);

    /// Blocks this many threads, each with a task, until they are released.
    fn block_threads(runtime: &ServingRuntime, threads: usize) -> SyncSender<()> {
        let (release, gate) = sync_channel(threads);
        let gate = Arc::new(Mutex::new(gate));
        let (held, is_held) = sync_channel(threads);
        for _ in 0..threads {
            let (gate, held) = (Arc::clone(&gate), held.clone());
            runtime.runtime.spawn(async move {
                held.send(()).unwrap();
                gate.lock().recv().ok();
            });
        }
        for _ in 0..threads {
            is_held.recv_timeout(LONG).unwrap();
        }
        release
    }

    fn until_one_waits(runtime: &ServingRuntime) {
        let has_to_wait = |state: &mut GateState| !state.is_waiting;
        let gate = &runtime.watch.0;
        let waited = gate.changed.wait_while_for(&mut gate.state.lock(), has_to_wait, LONG);
        assert!(!waited.timed_out());
    }

    fn answered(answer: &Receiver<()>) -> bool {
        answer.recv_timeout(LONG).is_ok()
    }

    fn task(runtime: &ServingRuntime) -> Receiver<()> {
        let (answer, answered) = sync_channel(1);
        runtime.runtime.spawn(async move { answer.send(()).unwrap() });
        answered
    }

    #[test]
    fn blocked_thread_does_not_stall_other_tasks() {
        let short = Duration::from_millis(10);
        let timing = Timing { serving_time: short, max_serving_time: short, ..Timing::DEFAULT };
        for serving in 1..=3 {
            let serving = NonZeroUsize::new(serving).unwrap();
            let runtime = ServingRuntime::with_timing(serving, timing).unwrap();
            until_one_waits(&runtime);
            let release = block_threads(&runtime, serving.get());
            for _ in 0..10 {
                assert!(answered(&task(&runtime)));
            }
            drop(release);
            until_one_waits(&runtime);
            runtime.shutdown(LONG);
        }
    }

    /// A blocked thread must not stall connections, even if it was the last one to poll the sockets.
    #[test]
    fn blocked_thread_does_not_stall_connections() {
        let runtime = ServingRuntime::new(ONE).unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        runtime.runtime.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                Handle::current().spawn(async move {
                    let (mut from, mut to) = stream.split();
                    tokio::io::copy(&mut from, &mut to).await.ok();
                });
            }
        });
        let release = block_threads(&runtime, 1);
        for _ in 0..10 {
            let mut client = std::net::TcpStream::connect(address).unwrap();
            client.set_read_timeout(Some(LONG)).unwrap();
            client.write_all(b"x").unwrap();
            client.read_exact(&mut [0]).unwrap();
        }
        drop(release);
        runtime.shutdown(LONG);
    }

    #[test]
    fn standby_thread_stays_idle_while_no_thread_blocks() {
        let patient = Timing { timeout: HOUR, round: HOUR, ..Timing::DEFAULT };
        let runtime = ServingRuntime::with_timing(ONE, patient).unwrap();
        until_one_waits(&runtime);
        let thread = async || -> ThreadId {
            let task = Handle::current().spawn(async {
                tokio::task::yield_now().await;
                std::thread::current().id()
            });
            task.await.unwrap()
        };
        let ran = runtime.block_on(async {
            let all = (0..1_000).map(|_| thread());
            futures_util::future::join_all(all).await
        });
        assert!(ran.iter().all(|id| *id == ran[0]));
        runtime.shutdown(LONG);
    }

    #[test]
    fn gate_wait_ends_on_timeout_release_or_shutdown() {
        let gate = StandbyGate::default();
        let wait = |round| {
            gate.set(|state| state.is_waiting = true);
            gate.wait(round)
        };
        assert_eq!(wait(Duration::ZERO), WakeReason::RoundIsOver);
        assert!(!gate.state.lock().is_waiting);
        gate.set(|state| state.is_waiting = true);
        gate.release();
        assert_eq!(gate.wait(HOUR), WakeReason::IsNeeded);
        gate.set(|state| state.ended = true);
        assert_eq!(wait(HOUR), WakeReason::Ended);
    }

    /// No other thread can steal a yielded task, because it is in a list that is local to its thread.
    #[test]
    fn task_that_yielded_on_standby_thread_still_runs() {
        let timing = Timing { timeout: HOUR, ..Timing::DEFAULT };
        let two = NonZeroUsize::new(2).unwrap();
        let runtime = ServingRuntime::with_timing(two, timing).unwrap();
        let second = Watch(Arc::default());
        let gate = Arc::clone(&second.0);
        let (answer, is_answered) = sync_channel(1);
        runtime.runtime.spawn(async move {
            // Runs next on this thread.
            Handle::current().spawn(stand_by(gate, timing));
            tokio::task::yield_now().await;
            answer.send(()).unwrap();
        });
        assert!(answered(&is_answered));
        drop(second);
        runtime.shutdown(LONG);
    }

    #[test]
    fn runtime_shuts_down_while_standby_thread_waits() {
        let runtime = ServingRuntime::new(ONE).unwrap();
        until_one_waits(&runtime);
        let gate = Arc::clone(&runtime.watch.0);
        let began = Instant::now();
        runtime.shutdown(HOUR);
        assert!(began.elapsed() < LONG && !gate.state.lock().is_waiting);
    }

    #[test]
    fn standby_thread_serves_longer_if_needed_again_soon() {
        let timing = Timing::DEFAULT;
        let mut serving_time = timing.serving_time;
        let mut all = Vec::new();
        for _ in 0..8 {
            serving_time = timing.next_serving_time(Duration::from_millis(500), serving_time);
            all.push(serving_time.as_secs());
        }
        assert_eq!(all, [2, 4, 8, 16, 32, 60, 60, 60]);
        assert_eq!(
            timing.next_serving_time(Duration::from_secs(61), serving_time),
            timing.serving_time
        );
    }
}
