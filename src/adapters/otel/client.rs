//! `TracedClient`: wraps the clients' port, with a span for each operation on data in a sampled trace.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use lally_domain::layout::{Layout, ShardId};
use lally_domain::{
    Access, Forgotten, InternalKey, Key, KeyPage, NodeId, Primary, StopRisk, Value,
};
use lally_ports::{
    AdminApi, Answer, BackupStream, BatchResponse, ChangeStream, ChangeWaiter, ClientApi,
    ClientError, ClusterApi, ClusterStatus, CommandBatch, Compacted, DataApi, ExpiryCondition,
    FailoverError, ForgetError, KeyCopy, LayoutApi, Listing, LogLevel, MemberListing, MemberPage,
    NoLogLevel, NodeStats, RequestOptions, Snapshot, Verdict, Watch,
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
impl DataApi for TracedClient {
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

    async fn remove(&self, key: Key, options: RequestOptions) -> Result<Answer, ClientError> {
        let (work, options) = self.begin("remove", options);
        end(work, self.api.remove(key, options).await)
    }

    async fn list(&self, listing: Listing) -> Result<KeyPage, ClientError> {
        self.api.list(listing).await
    }

    async fn count(&self, prefix: Vec<u8>) -> Result<u64, ClientError> {
        self.api.count(prefix).await
    }

    async fn usage(
        &self,
        scan: lally_domain::UsageScan,
    ) -> Result<lally_domain::UsagePage, ClientError> {
        self.api.usage(scan).await
    }

    async fn run(
        &self,
        batch: Arc<dyn CommandBatch>,
        options: RequestOptions,
    ) -> Result<BatchResponse, ClientError> {
        self.api.run(batch, options).await
    }

    async fn import(
        &self,
        steps: Bytes,
        access: Access,
    ) -> Result<Option<BatchResponse>, ClientError> {
        self.api.import(steps, access).await
    }

    async fn snapshot(&self, prefix: Vec<u8>) -> Result<Snapshot, ClientError> {
        self.api.snapshot(prefix).await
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

    async fn wait_for_copies(
        &self,
        count: u32,
        options: RequestOptions,
    ) -> Result<u32, ClientError> {
        self.api.wait_for_copies(count, options).await
    }
}

#[async_trait]
impl ClusterApi for TracedClient {
    fn primary(&self) -> Option<Primary> {
        self.api.primary()
    }

    fn layout(&self) -> Arc<Layout> {
        self.api.layout()
    }

    fn primary_of(&self, shard: ShardId) -> Option<NodeId> {
        self.api.primary_of(shard)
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

    async fn ask_all(&self, request: Bytes) -> Vec<Bytes> {
        self.api.ask_all(request).await
    }

    async fn cross_slot(&self) -> Vec<lally_ports::CrossSlot> {
        self.api.cross_slot().await
    }
}

#[async_trait]
impl AdminApi for TracedClient {
    fn layout_api(&self) -> Arc<dyn LayoutApi> {
        self.api.layout_api()
    }

    async fn set_setting(
        &self,
        setting: InternalKey,
        value: Option<String>,
    ) -> Result<(), ClientError> {
        self.api.set_setting(setting, value).await
    }

    async fn forget(&self, member: NodeId) -> Result<Forgotten, ForgetError> {
        self.api.forget(member).await
    }

    async fn failover(&self, to: Option<NodeId>) -> Result<Primary, FailoverError> {
        self.api.failover(to).await
    }

    async fn compact_log(&self) -> Result<Compacted, ClientError> {
        self.api.compact_log().await
    }

    async fn backup(&self) -> Result<Box<dyn BackupStream>, ClientError> {
        self.api.backup().await
    }

    async fn snapshot_for_backup(&self) -> Result<Snapshot, ClientError> {
        self.api.snapshot_for_backup().await
    }

    fn settings(&self) -> Option<String> {
        self.api.settings()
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
    use super::*;
    use crate::otel::kept::{Kept, asked_in, attribute};
    use lally_domain::TraceContext;
    use lally_ports::{MockClientApi, WaitTimes};
    use opentelemetry::trace::{SpanKind, Status};
    use std::time::Duration;

    fn asking(trace: Option<TraceContext>) -> RequestOptions {
        RequestOptions { trace, ..RequestOptions::default() }
    }

    #[tokio::test]
    async fn write_span_records_outcome_and_parents_replica_calls() {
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
    async fn rejected_request_marks_span_failed_and_unsampled_has_no_span() {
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
