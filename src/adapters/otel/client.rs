//! `TracedClient`: wraps the clients' port, with a span for each operation on data in a sampled trace.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use crate::domain::layout::{Layout, ShardId};
use crate::domain::{Access, Forgotten, Home, InternalKey, Key, KeyPage, NodeId, StopRisk, Value};
use crate::ports::{
    Answer, BackupStream, ChangeStream, ChangeWaiter, ClientApi, ClientError, ClusterStatus,
    Compacted, ExpiryCondition, FailoverError, ForgetError, KeyCopy, LayoutApi, Listing, LogLevel,
    MemberListing, MemberPage, NoLogLevel, NodeStats, Program, ProgramAnswer, RequestOptions,
    Snapshot, Verdict, Watch,
};

use super::spans::{Spans, Work};

pub(super) struct TracedClient {
    pub(super) api: Arc<dyn ClientApi>,
    pub(super) spans: Spans,
}

impl TracedClient {
    /// Begins a span if the trace is sampled. Returns it with the options for the operation, which is then a part of
    /// the span.
    fn begin(
        &self,
        operation: &'static str,
        options: RequestOptions,
    ) -> (Option<Work>, RequestOptions) {
        let work = self.spans.begin(operation, options.trace);
        let trace = work.as_ref().and_then(Work::context).or(options.trace);
        (work, RequestOptions { trace, ..options })
    }
}

/// Adds the result to the span and ends it.
fn end(work: Option<Work>, outcome: Result<Answer, ClientError>) -> Result<Answer, ClientError> {
    let Some(mut work) = work else { return outcome };
    match &outcome {
        Ok(answer) => {
            let met = answer.verdict == Verdict::Success;
            work.note("lally.status", if met { "success" } else { "partial" });
            work.note("lally.quorum.required", i64::from(answer.required));
            work.note("lally.quorum.achieved", i64::from(answer.achieved));
            work.note_time("lally.hooks_us", answer.wait_times.hooks);
            work.note_time("lally.log_us", answer.wait_times.log);
            work.note_time("lally.peers_us", answer.wait_times.peers);
        }
        Err(error) => work.fail(error),
    }
    outcome
}

#[async_trait]
impl ClientApi for TracedClient {
    async fn get(&self, key: Key, options: RequestOptions) -> Result<Answer, ClientError> {
        let (work, options) = self.begin("get", options);
        end(work, self.api.get(key, options).await)
    }

    async fn add(
        &self,
        key: Key,
        value: Value,
        options: RequestOptions,
    ) -> Result<Answer, ClientError> {
        let (work, options) = self.begin("add", options);
        end(work, self.api.add(key, value, options).await)
    }

    async fn increment(
        &self,
        key: Key,
        by: i64,
        options: RequestOptions,
    ) -> Result<Answer, ClientError> {
        let (work, options) = self.begin("increment", options);
        end(work, self.api.increment(key, by, options).await)
    }

    async fn members(
        &self,
        page: MemberListing,
        options: RequestOptions,
    ) -> Result<MemberPage, ClientError> {
        self.api.members(page, options).await
    }

    async fn expire(
        &self,
        key: Key,
        ttl: Option<Duration>,
        condition: ExpiryCondition,
        options: RequestOptions,
    ) -> Result<Answer, ClientError> {
        let (work, options) = self.begin("expire", options);
        end(work, self.api.expire(key, ttl, condition, options).await)
    }

    async fn remove(&self, key: Key, options: RequestOptions) -> Result<Answer, ClientError> {
        let (work, options) = self.begin("remove", options);
        end(work, self.api.remove(key, options).await)
    }

    async fn list(&self, listing: Listing) -> Result<KeyPage, ClientError> {
        self.api.list(listing).await
    }

    async fn run(
        &self,
        program: Arc<dyn Program>,
        options: RequestOptions,
    ) -> Result<ProgramAnswer, ClientError> {
        self.api.run(program, options).await
    }

    async fn import(
        &self,
        steps: Bytes,
        access: Access,
    ) -> Result<Option<ProgramAnswer>, ClientError> {
        self.api.import(steps, access).await
    }

    async fn usage(
        &self,
        scan: crate::domain::UsageScan,
    ) -> Result<crate::domain::UsagePage, ClientError> {
        self.api.usage(scan).await
    }

    async fn count(&self, prefix: Vec<u8>) -> Result<u64, ClientError> {
        self.api.count(prefix).await
    }

    async fn snapshot_for_backup(&self) -> Result<Snapshot, ClientError> {
        self.api.snapshot_for_backup().await
    }

    async fn snapshot(&self, prefix: Vec<u8>) -> Result<Snapshot, ClientError> {
        self.api.snapshot(prefix).await
    }

    fn home(&self) -> Option<Home> {
        self.api.home()
    }

    fn layout(&self) -> Arc<Layout> {
        self.api.layout()
    }

    fn home_of(&self, shard: ShardId) -> Option<NodeId> {
        self.api.home_of(shard)
    }

    fn layout_api(&self) -> Arc<dyn LayoutApi> {
        self.api.layout_api()
    }

    async fn wait_for_copies(
        &self,
        count: u32,
        options: RequestOptions,
    ) -> Result<u32, ClientError> {
        self.api.wait_for_copies(count, options).await
    }

    async fn set_setting(
        &self,
        setting: InternalKey,
        value: Option<String>,
    ) -> Result<(), ClientError> {
        self.api.set_setting(setting, value).await
    }

    async fn cross_slot(&self) -> Vec<crate::ports::CrossSlot> {
        self.api.cross_slot().await
    }

    async fn ask_all(&self, question: Bytes) -> Vec<Bytes> {
        self.api.ask_all(question).await
    }

    fn wait_for_change(&self, keys: Vec<Key>) -> Box<dyn ChangeWaiter> {
        self.api.wait_for_change(keys)
    }

    async fn watch(&self, watch: Watch) -> Result<Box<dyn ChangeStream>, ClientError> {
        self.api.watch(watch).await
    }

    async fn copies(&self, key: Key, options: RequestOptions) -> Result<Vec<KeyCopy>, ClientError> {
        self.api.copies(key, options).await
    }

    fn settings(&self) -> Option<String> {
        self.api.settings()
    }

    fn nodes(&self) -> Vec<String> {
        self.api.nodes()
    }

    fn readiness(&self) -> Result<Option<String>, String> {
        self.api.readiness()
    }

    fn cluster(&self) -> ClusterStatus {
        self.api.cluster()
    }

    fn stats(&self) -> NodeStats {
        self.api.stats()
    }

    async fn forget(&self, member: NodeId) -> Result<Forgotten, ForgetError> {
        self.api.forget(member).await
    }

    async fn failover(&self, to: Option<NodeId>) -> Result<Home, FailoverError> {
        self.api.failover(to).await
    }

    async fn compact_log(&self) -> Result<Compacted, ClientError> {
        self.api.compact_log().await
    }

    async fn backup(&self) -> Result<Box<dyn BackupStream>, ClientError> {
        self.api.backup().await
    }

    fn stop_risks(&self) -> Vec<StopRisk> {
        self.api.stop_risks()
    }

    fn set_log_level(&self, level: LogLevel) -> Result<(), NoLogLevel> {
        self.api.set_log_level(level)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use opentelemetry::trace::{SpanKind, Status};

    use super::super::kept::{Kept, asked_in, attribute};
    use super::*;
    use crate::domain::TraceContext;
    use crate::ports::{MockClientApi, WaitTimes};

    fn asking(trace: Option<TraceContext>) -> RequestOptions {
        RequestOptions { trace, ..RequestOptions::default() }
    }

    #[tokio::test]
    async fn a_write_is_a_span_with_how_it_went_and_replicas_are_asked_as_a_part_of_it() {
        let kept = Kept::default();
        let mut api = MockClientApi::new();
        api.expect_add().times(1).returning(|_, value, options| {
            assert!(options.trace.is_some_and(|trace| trace != asked_in(true)));
            let waited = Duration::from_micros(1_500);
            Ok(Answer {
                verdict: Verdict::Partial,
                value: Some(value),
                timestamp: None,
                expires: None,
                required: 3,
                achieved: 2,
                wait_times: WaitTimes { log: waited, ..WaitTimes::default() },
            })
        });
        let client = TracedClient { api: Arc::new(api), spans: kept.spans() };
        let (key, value) = (Key::new("secret").unwrap(), Value::new("secret"));
        client.add(key, value, asking(Some(asked_in(true)))).await.unwrap();
        let [span] = &kept.take()[..] else { panic!("one span") };
        assert_eq!((span.name.as_ref(), span.span_kind.clone()), ("add", SpanKind::Server));
        for (name, value) in [
            ("db.system.name", "lally"),
            ("db.operation.name", "add"),
            ("lally.status", "partial"),
            ("lally.quorum.required", "3"),
            ("lally.quorum.achieved", "2"),
            ("lally.log_us", "1500"),
            ("lally.peers_us", ""),
        ] {
            assert_eq!(attribute(span, name), value, "{name}");
        }
        assert!(!format!("{span:?}").contains("secret"));
    }

    #[tokio::test]
    async fn what_is_refused_is_an_error_and_what_is_not_sampled_is_no_span() {
        let kept = Kept::default();
        let mut api = MockClientApi::new();
        api.expect_get().times(3).returning(|_, _| Err(ClientError::ShuttingDown));
        let client = TracedClient { api: Arc::new(api), spans: kept.spans() };
        for trace in [Some(asked_in(true)), Some(asked_in(false)), None] {
            let outcome = client.get(Key::new("k").unwrap(), asking(trace)).await;
            assert_eq!(outcome, Err(ClientError::ShuttingDown));
        }
        let [span] = &kept.take()[..] else { panic!("one span") };
        assert_eq!(span.status, Status::error(ClientError::ShuttingDown.to_string()));
    }
}
