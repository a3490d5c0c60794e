//! `SlowCalls`: logs what this node does for its peers, if that takes long or fails.
//!
//! The node that a client asked logs how long it waited for others. These lines say what it waited for. Both
//! have the same trace id, if the client sent a trace.

use std::time::Duration;

use lally_domain::{LogRateLimiter, TraceContext};
use lally_ports::{ApplyError, Caller, WriteReply};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::replica::ApplyTimes;

#[derive(Debug)]
pub(crate) struct SlowCalls {
    /// Calls that take longer are logged; `None` logs none.
    threshold: Option<Duration>,
    since: Instant,
    budget: Mutex<LogRateLimiter>,
}

impl SlowCalls {
    pub(crate) fn with_threshold(threshold: Option<Duration>) -> Self {
        Self { threshold, since: Instant::now(), budget: Mutex::default() }
    }

    /// Logs a batch of peer writes if it was slow, and its traced writes that failed. `took` excludes queueing time.
    pub(crate) fn note_writes(
        &self,
        caller: Caller,
        traces: &[(usize, TraceContext)],
        took: ApplyTimes,
        replies: &[Result<WriteReply, ApplyError>],
    ) {
        if self.is_slow(caller.waited + took.log + took.store) {
            // One line for each trace, or one for all writes if there is none.
            let of_each = traces.iter().map(|(_, trace)| Some(*trace));
            for trace in of_each.chain(traces.is_empty().then_some(None)) {
                self.tell("write", replies.len(), caller, trace, took);
            }
        }
        for (place, trace) in traces {
            if let Some(Err(error)) = replies.get(*place)
                && let Some(suppressed) = self.try_acquire()
            {
                tracing::warn!(
                    peer = caller.node.map(|node| node.to_string()).as_deref(),
                    trace_id = trace.trace_id().as_str(),
                    %error,
                    suppressed,
                    "peer write refused"
                );
            }
        }
    }

    /// Logs a peer read if it was slow. Only its queueing time counts, because the read itself takes no time.
    pub(crate) fn note_read(&self, caller: Caller, trace: Option<TraceContext>) {
        if self.is_slow(caller.waited) {
            self.tell("read", 1, caller, trace, ApplyTimes::default());
        }
    }

    fn is_slow(&self, total: Duration) -> bool {
        self.threshold.is_some_and(|threshold| total > threshold)
    }

    fn tell(
        &self,
        call: &str,
        batch_size: usize,
        caller: Caller,
        trace: Option<TraceContext>,
        took: ApplyTimes,
    ) {
        let Some(suppressed) = self.try_acquire() else { return };
        tracing::warn!(
            call,
            peer = caller.node.map(|node| node.to_string()).as_deref(),
            batch_size,
            total_ms = millis(caller.waited + took.log + took.store),
            queued_ms = millis(caller.waited),
            log_ms = millis(took.log),
            store_ms = millis(took.store),
            trace_id = trace.map(TraceContext::trace_id).as_deref(),
            suppressed,
            "slow call from a peer"
        );
    }

    fn try_acquire(&self) -> Option<u64> {
        let now = self.since.elapsed();
        self.budget.lock().try_acquire(now)
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Fixture, NOW, TestNode, key, live};
    use lally_domain::{KeyState, KeyedEntry, NodeId};
    use lally_ports::log_lines::logged;
    use lally_ports::{ApplyContext, Origin};
    use std::sync::Arc;

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

    fn trace() -> TraceContext {
        TraceContext::parse(&format!("00-{TRACE}-00f067aa0ba902b7-01")).unwrap()
    }

    fn caller(waited: u64) -> Caller {
        Caller {
            node: Some(NodeId::new(2)),
            waited: Duration::from_millis(waited),
            ..Caller::default()
        }
    }

    /// Makes a node write these keys, after a wait. The last of them may belong to the trace.
    async fn write(node: &TestNode, names: &[&str], at: u64, waited: u64, has_trace: bool) {
        let writes: Vec<_> =
            names.iter().map(|name| KeyedEntry::new(key(name), live(at, "secret"))).collect();
        let last = writes.len() - 1;
        let traces = if has_trace { vec![(last, trace())] } else { Vec::new() };
        let asked =
            ApplyContext { term: None, origin: Origin::Replica, caller: caller(waited), traces };
        drop(node.node.replica_api().apply(writes, asked).await);
    }

    async fn lines_of(work: impl Future<Output = ()>) -> Vec<String> {
        let text = logged(work).await;
        assert!(!text.contains("secret"), "{text}");
        text.lines().filter(|line| !line.contains(" DEBUG ")).map(ToOwned::to_owned).collect()
    }

    fn slow_disk(threshold: Option<Duration>) -> TestNode {
        let mut fixture = Fixture::with_peers([2]);
        fixture.log_delays.writes = Duration::from_millis(250);
        fixture.settings.slow_log_threshold = threshold;
        fixture.build()
    }

    #[tokio::test(start_paused = true)]
    async fn slow_write_is_logged_with_peer_timings_and_trace() {
        let node = slow_disk(Some(Duration::from_millis(250)));
        let lines = lines_of(async {
            write(&node, &["secret-a"], 1, 0, true).await;
            write(&node, &["secret-a", "secret-b"], 2, 50, true).await;
            write(&node, &["secret-a"], 3, 51, false).await;
        })
        .await;
        assert_eq!(lines.len(), 2, "{lines:?}");
        let common = r#" WARN lally_engine::storage::slow_calls: slow call from a peer call="write" peer="0000000000000002""#;
        let first = format!(
            r#"{common} batch_size=2 total_ms=300 queued_ms=50 log_ms=250 store_ms=0 trace_id="{TRACE}" suppressed=0"#
        );
        let second = format!(
            "{common} batch_size=1 total_ms=301 queued_ms=51 log_ms=250 store_ms=0 suppressed=0"
        );
        assert!(lines[0].ends_with(&first) && lines[1].ends_with(&second), "{lines:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_logged_without_threshold() {
        let node = slow_disk(None);
        let lines = lines_of(write(&node, &["a"], 1, 10_000, true)).await;
        assert_eq!(lines, Vec::<String>::new());
    }

    #[tokio::test(start_paused = true)]
    async fn long_queued_read_is_logged() {
        let node = Fixture::with_peers([2]).build();
        let api = Arc::clone(&node.node.replica_api());
        let lines = lines_of(async {
            for waited in [250, 251] {
                assert_eq!(
                    api.read(&key("secret").into(), caller(waited), Some(trace())),
                    Ok(KeyState::default())
                );
            }
        })
        .await;
        assert_eq!(lines.len(), 1, "{lines:?}");
        let expected = format!(r#"queued_ms=251 log_ms=0 store_ms=0 trace_id="{TRACE}""#);
        assert!(lines[0].contains(&expected) && lines[0].contains(r#"call="read""#), "{lines:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_write_is_logged_with_its_trace() {
        let node = Fixture::with_peers([2]).build();
        let lines = lines_of(async {
            write(&node, &["a"], NOW * 2, 0, true).await;
            write(&node, &["a"], NOW * 2, 0, false).await;
        })
        .await;
        let with_trace: Vec<_> = lines.iter().filter(|line| line.contains(TRACE)).collect();
        assert_eq!(with_trace.len(), 1, "{lines:?}");
        let expected = "peer write refused peer=\"0000000000000002\"";
        assert!(with_trace[0].contains(expected), "{lines:?}");
    }
}
