//! `TracedReplica`: wraps the peers' port, with a span for each write and read in a sampled trace.

use std::sync::Arc;

use async_trait::async_trait;
use lally_domain::{
    BucketSet, ClockReading, Digest, DigestLevel, Key, KeyState, KeyedEntry, NodeId, ReadTarget,
    Summary, TraceContext,
};
use lally_ports::{
    Announcement, ApplyContext, ApplyError, Caller, Certification, EntryStream, HandshakeError,
    Holdings, Message, NotCertified, NotJoined, Packet, ReplicaApi, Request, WriteReply,
};

use super::spans::{Spans, Work};

pub(super) struct TracedReplica {
    pub(super) api: Arc<dyn ReplicaApi>,
    pub(super) spans: Spans,
}

impl TracedReplica {
    fn begin(
        &self,
        operation: &'static str,
        caller: Caller,
        trace: Option<TraceContext>,
    ) -> Option<Work> {
        let mut work = self.spans.begin(operation, trace)?;
        if let Some(node) = caller.node {
            work.note("lally.peer", node.to_string());
        }
        work.note_time("lally.queued_us", caller.waited);
        Some(work)
    }
}

#[async_trait]
impl ReplicaApi for TracedReplica {
    async fn apply(
        &self,
        writes: Vec<KeyedEntry>,
        asked: ApplyContext,
    ) -> Vec<Result<WriteReply, ApplyError>> {
        let work_on = |(place, trace): &(usize, TraceContext)| {
            Some((*place, self.begin("replicate", asked.caller, Some(*trace))?))
        };
        let all: Vec<_> = asked.traces.iter().filter_map(work_on).collect();
        let replies = self.api.apply(writes, asked).await;
        for (place, mut work) in all {
            if let Some(Err(error)) = replies.get(place) {
                work.fail(error);
            }
        }
        replies
    }

    fn read(
        &self,
        target: &ReadTarget,
        caller: Caller,
        trace: Option<TraceContext>,
    ) -> Result<KeyState, NotJoined> {
        let work = self.begin("read", caller, trace);
        let copy = self.api.read(target, caller, trace);
        if let (Some(mut work), Err(error)) = (work, &copy) {
            work.fail(error);
        }
        copy
    }

    fn receive(&self, packet: Packet) {
        // This span only marks the arrival. The span on the client's node has the duration and the result.
        if let Message::Request(_, request) = &packet.message
            && let Request::Run(call) = &**request
        {
            self.begin("call", Caller { node: Some(packet.from), ..Caller::default() }, call.trace);
        }
        self.api.receive(packet);
    }

    fn closed(&self, peer: NodeId) {
        self.api.closed(peer);
    }

    fn digest(&self) -> Digest {
        self.api.digest()
    }

    fn holdings(&self) -> Holdings {
        self.api.holdings()
    }

    fn clocks(&self) -> ClockReading {
        self.api.clocks()
    }

    fn level_digests(&self, level: &DigestLevel) -> Vec<u64> {
        self.api.level_digests(level)
    }

    async fn pull(&self, buckets: BucketSet) -> Box<dyn EntryStream> {
        self.api.pull(buckets).await
    }

    async fn summaries(&self, buckets: BucketSet) -> Box<dyn EntryStream<Summary>> {
        self.api.summaries(buckets).await
    }

    fn fetch(&self, keys: Vec<Key>) -> Box<dyn EntryStream> {
        self.api.fetch(keys)
    }

    async fn announce(&self, announcement: Announcement) -> Result<Announcement, HandshakeError> {
        self.api.announce(announcement).await
    }

    async fn fence(&self, certification: Certification) -> Result<(), NotCertified> {
        self.api.fence(certification).await
    }

    fn gossip(&self, packet: &[u8]) {
        self.api.gossip(packet);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::otel::kept::{Kept, asked_in, attribute};
    use lally_domain::{Entry, NodeId, Timestamp, Version};
    use lally_ports::{LogError, MockReplicaApi, Origin};
    use opentelemetry::trace::Status;
    use std::time::Duration;

    fn caller() -> Caller {
        Caller { node: Some(NodeId::new(2)), waited: Duration::from_micros(7), ..Caller::default() }
    }

    #[tokio::test]
    async fn only_sampled_writes_in_batch_get_spans() {
        let kept = Kept::default();
        let mut api = MockReplicaApi::new();
        let failed = ApplyError::Log(LogError::DiskFull);
        let replies = vec![Ok(WriteReply::Applied { previous: None }), Err(failed.clone())];
        api.expect_apply().return_once(move |_, _| replies);
        let replica = TracedReplica { api: Arc::new(api), spans: kept.spans() };
        let version = Version::new(Timestamp::from_nanos(1), NodeId::new(2));
        let write = KeyedEntry::new(Key::new("k").unwrap(), Entry::tombstone(version));
        let traces = vec![(1, asked_in(true)), (0, asked_in(false))];
        let asked = ApplyContext { term: None, origin: Origin::Replica, caller: caller(), traces };
        replica.apply(vec![write.clone(), write], asked).await;
        let [span] = &kept.take()[..] else { panic!("one span") };
        assert_eq!(span.name, "replicate");
        assert_eq!(span.status, Status::error(failed.to_string()));
        assert_eq!(attribute(span, "lally.peer"), "0000000000000002");
        assert_eq!(attribute(span, "lally.queued_us"), "7");
    }

    #[test]
    fn traced_read_gets_span() {
        let kept = Kept::default();
        let mut api = MockReplicaApi::new();
        api.expect_read().times(2).returning(|_, _, _| Ok(KeyState::default()));
        let replica = TracedReplica { api: Arc::new(api), spans: kept.spans() };
        for trace in [Some(asked_in(true)), None] {
            assert_eq!(
                replica.read(&Key::new("k").unwrap().into(), caller(), trace),
                Ok(KeyState::default())
            );
        }
        let [span] = &kept.take()[..] else { panic!("one span") };
        assert_eq!((span.name.as_ref(), &span.status), ("read", &Status::Unset));
    }
}
