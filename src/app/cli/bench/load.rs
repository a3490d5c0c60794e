//! Generates the load: keeps all connections busy until the goal is reached, at a fixed rate if one is set.
//!
//! With a rate, requests are numbered, and the n-th is due n intervals after the start. A free connection
//! takes the next number, waits until it is due, and sends the request. If no connection was free when a
//! request was due, its time still counts from then on. So a node that stalls cannot hide this by delaying
//! the next requests (coordinated omission: Tene, "How not to measure latency", 2013). Requests that were due
//! and not answered when the time is over are counted as such.

use std::io::{self, Write};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use lally_http::Remote;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, sleep_until};

use crate::command_error::interrupted;

use super::args::{BenchArgs, Extent};
use super::connection::{BenchConnection, RequestOutcome};
use super::tally::Tally;
use super::workload::Workload;

/// How often progress is reported, and the length of a step in the series.
const STEP: Duration = Duration::from_secs(1);

/// How long to wait before reconnecting after a connection failed.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// The phase of a benchmark, and when it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    /// Write every key, as fast as possible.
    Fill,
    /// Load that is not measured.
    Warmup(Duration),
    /// Load that is measured.
    Measure(Extent),
}

impl Goal {
    const fn name(self) -> &'static str {
        match self {
            Self::Fill => "fill",
            Self::Warmup(_) => "warm-up",
            Self::Measure(_) => "load",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Measured {
    /// The duration that rates are computed from. Later responses do not extend it.
    pub(crate) took: Duration,
    pub(crate) tally: Tally,
    pub(crate) series: Vec<Interval>,
    /// Requests that were due or in flight, and not answered.
    pub(crate) unanswered: u64,
    pub(crate) is_interrupted: bool,
}

/// One second of the measurement, or the rest at its end.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Interval {
    /// When this step ended, counted from the start.
    pub(crate) at: Duration,
    pub(crate) per_second: f64,
    pub(crate) errors: u64,
    pub(crate) median_us: u64,
    pub(crate) p99_us: u64,
}

/// Generates the load of `plan` until the goal is reached or the user interrupts.
pub(crate) async fn apply(plan: &BenchArgs, nodes: &[Remote], goal: Goal) -> Measured {
    let plan = Arc::new(plan.clone());
    let value = Workload::value(&plan);
    let speaks_redis = !plan.redis.is_empty();
    let nodes = nodes.iter().cycle().take(plan.connections.into());
    let connected =
        join_all(nodes.map(|node| BenchConnection::to(node.clone(), speaks_redis))).await;
    let pace = Arc::new(Pace::of(&plan, goal));
    let mut connections = JoinSet::new();
    // The warm-up sends other requests than the measurement.
    let first = if matches!(goal, Goal::Warmup(_)) { 1 << 32 } else { 0 };
    for (number, connection) in (first..).zip(connected) {
        let workload = Workload::new(&plan, &value, number);
        connections.spawn(drive(Arc::clone(&pace), connection, workload));
    }
    let mut result = Measured {
        took: Duration::ZERO,
        tally: Tally::new(),
        series: Vec::new(),
        unanswered: 0,
        is_interrupted: false,
    };
    let mut ticks = interval_at(pace.began + STEP, STEP);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut interrupt = pin!(interrupted());
    loop {
        tokio::select! {
            ended = connections.join_next() => if ended.is_none() { break },
            _ = ticks.tick() => result.take_step(&pace, goal),
            () = &mut interrupt, if !result.is_interrupted => {
                result.is_interrupted = true;
                connections.abort_all();
            }
        }
    }
    result.take_step(&pace, goal);
    result.unanswered = pace.begun(result.took).saturating_sub(result.tally.all_ended());
    if let (Goal::Measure(Extent::Time(time)), false) = (goal, result.is_interrupted) {
        result.took = time;
    }
    result
}

impl Measured {
    /// Adds what was counted since the last step, and reports the progress.
    fn take_step(&mut self, pace: &Pace, goal: Goal) {
        let at = pace.began.elapsed();
        let passed = at.saturating_sub(self.took);
        self.took = at;
        let counted = std::mem::replace(&mut *pace.counted.lock(), Tally::new());
        let (times, errors) = (counted.all(), counted.failed());
        self.tally.add(&counted);
        #[expect(clippy::cast_precision_loss, reason = "far fewer than 2^52 in a second")]
        let per_second = times.len() as f64 / passed.as_secs_f64().max(f64::EPSILON);
        let (median_us, p99_us) = (times.value_at_quantile(0.5), times.value_at_quantile(0.99));
        // The rest of a second is too short to be representative.
        if passed >= STEP / 2 || self.series.is_empty() {
            self.series.push(Interval { at, per_second, errors, median_us, p99_us });
            let seconds = at.as_secs_f64();
            let p99 = Duration::from_micros(p99_us);
            // If the terminal is gone, the load continues.
            writeln!(
                io::stderr(),
                "{}: {seconds:.0} s, {per_second:.0} requests/s, p99 {p99:.1?}, {errors} errors",
                goal.name()
            )
            .ok();
        }
    }
}

/// Decides when requests are sent. Shared by all connections.
struct Pace {
    goal: Goal,
    /// The number of keys to fill.
    keys: u64,
    /// The interval between two requests, if there is a rate.
    every: Option<Duration>,
    began: Instant,
    next: AtomicU64,
    counted: Mutex<Tally>,
}

impl Pace {
    fn of(plan: &BenchArgs, goal: Goal) -> Self {
        let every = plan.rate.map(|rate| Duration::from_secs(1) / rate);
        Self {
            goal,
            keys: plan.keys,
            every: every.filter(|_| goal != Goal::Fill),
            began: Instant::now(),
            next: AtomicU64::new(0),
            counted: Mutex::new(Tally::new()),
        }
    }

    /// When the request with this number is due, counted from the start; `None` without a rate.
    fn due(&self, number: u64) -> Option<Duration> {
        let nanos = self.every?.as_nanos().saturating_mul(number.into());
        Some(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)))
    }

    /// Whether the request with this number should still be sent, this long after the start.
    fn is_wanted(&self, number: u64, now: Duration) -> bool {
        match self.goal {
            Goal::Fill => number < self.keys,
            Goal::Measure(Extent::Requests(count)) => number < count,
            Goal::Warmup(time) | Goal::Measure(Extent::Time(time)) => {
                now < time && self.due(number).is_none_or(|due| due < time)
            }
        }
    }

    /// Takes the next request, if one should still be sent this long after the start.
    fn take(&self, now: Duration) -> Option<u64> {
        let next = |number| self.is_wanted(number, now).then_some(number + 1);
        self.next.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).ok()
    }

    /// The number of requests that were due by `now`. Without a rate, the number that connections have started.
    fn begun(&self, now: Duration) -> u64 {
        let taken = self.next.load(Ordering::Relaxed);
        let Some(every) = self.every else { return taken };
        let due = |now: Duration| {
            let due = now.as_nanos().div_ceil(every.as_nanos().max(1));
            u64::try_from(due).unwrap_or(u64::MAX)
        };
        match self.goal {
            Goal::Measure(Extent::Time(time)) => due(now.min(time)),
            _ => taken.min(due(now)),
        }
    }
}

/// Sends requests over one connection until the goal is reached.
async fn drive(pace: Arc<Pace>, mut connection: BenchConnection, mut workload: Workload) {
    loop {
        let free = Instant::now();
        let Some(number) = pace.take(free - pace.began) else { return };
        let due = pace.due(number).map(|due| pace.began + due);
        if let Some(due) = due.filter(|due| *due > free) {
            sleep_until(due).await;
        }
        let (call, body) =
            if pace.goal == Goal::Fill { workload.fill(number) } else { workload.draw() };
        // If the connection was free in time, only its own timer is late, which is not
        // the node's fault.
        let from = due.filter(|due| *due < free).unwrap_or_else(Instant::now);
        let reply = connection.send(call, body).await;
        let took = from.elapsed();
        let is_error = matches!(reply, RequestOutcome::Error(_));
        pace.counted.lock().record(call, reply, took);
        if is_error && connection.is_broken() {
            sleep(RECONNECT_DELAY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn pace(goal: Goal, every: Option<Duration>) -> Pace {
        Pace {
            goal,
            keys: 3,
            every,
            began: Instant::now(),
            next: AtomicU64::new(0),
            counted: Mutex::new(Tally::new()),
        }
    }

    #[test]
    fn load_stops_at_duration_or_request_count() {
        let time = Goal::Measure(Extent::Time(100 * MS));
        for every in [None, Some(10 * MS)] {
            let pace = pace(time, every);
            assert!(pace.is_wanted(9, 99 * MS) && !pace.is_wanted(9, 100 * MS));
        }
        assert!(!pace(time, Some(10 * MS)).is_wanted(10, 50 * MS));
        let requests = pace(Goal::Measure(Extent::Requests(5)), None);
        assert!(requests.is_wanted(4, 999 * MS) && !requests.is_wanted(5, MS));
        let fill = pace(Goal::Fill, None);
        assert!(fill.is_wanted(2, 999 * MS) && !fill.is_wanted(3, MS));
    }

    #[test]
    fn due_requests_are_counted_even_if_not_sent() {
        let time = pace(Goal::Measure(Extent::Time(100 * MS)), Some(10 * MS));
        time.next.store(4, Ordering::Relaxed);
        assert_eq!((time.begun(50 * MS), time.begun(200 * MS)), (5, 10));
        assert_eq!((time.due(0), time.due(7)), (Some(Duration::ZERO), Some(70 * MS)));
        let requests = pace(Goal::Measure(Extent::Requests(100)), Some(10 * MS));
        requests.next.store(4, Ordering::Relaxed);
        // One of the four is not due yet.
        assert_eq!((requests.begun(30 * MS), requests.begun(90 * MS)), (3, 4));
    }
}
