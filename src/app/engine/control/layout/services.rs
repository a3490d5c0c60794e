//! Requests and responses between the nodes of a partitioned cluster. They travel in packets, encoded with
//! postcard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lally_domain::NodeId;
use lally_ports::{Packet, Request, Response, Service};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use crate::router::shards::Shards;

/// The maximum number of requests in flight per service. Further requests get no result.
const MAX_OPEN: usize = 16_384;

type Handler = dyn Fn(NodeId, &[u8]) -> Option<BoxFuture<'static, Option<Bytes>>> + Send + Sync;

type Entry = (Arc<Handler>, Arc<Semaphore>);

#[derive(Default)]
pub(crate) struct Services(Mutex<BTreeMap<Service, Entry>>);

fn encode(message: &impl Serialize) -> Option<Bytes> {
    postcard::to_stdvec(message).ok().filter(|it| it.len() <= Packet::MAX_BYTES).map(Bytes::from)
}

impl Shards {
    /// Registers the handler of a service. It must not hold `Shards` strongly. Its futures are dropped when the
    /// node stops.
    pub(crate) fn serve<
        Q: DeserializeOwned,
        A: Serialize,
        F: Future<Output = A> + Send + 'static,
    >(
        &self,
        service: Service,
        handler: impl Fn(NodeId, Q) -> F + Send + Sync + 'static,
    ) {
        let handler: Arc<Handler> = Arc::new(move |from, request| {
            let answer = handler(from, postcard::from_bytes(request).ok()?);
            Some(Box::pin(async move { encode(&answer.await) }))
        });
        self.services.0.lock().insert(service, (handler, Arc::new(Semaphore::new(MAX_OPEN))));
    }

    /// Registers a method of `Shards` as the handler of a service.
    pub(crate) fn serve_own<
        Q: DeserializeOwned,
        A: Serialize + Default,
        F: Future<Output = A> + Send + 'static,
    >(
        self: &Arc<Self>,
        service: Service,
        handler: impl Fn(Arc<Self>, NodeId, Q) -> F + Send + Sync + 'static,
    ) {
        let this = Arc::downgrade(self);
        self.serve(service, move |from, request| {
            let answer = this.upgrade().map(|this| handler(this, from, request));
            async move { if let Some(answer) = answer { answer.await } else { A::default() } }
        });
    }

    /// Handles a service request in its own task.
    pub(crate) fn answer(
        &self,
        from: NodeId,
        service: Service,
        request: &[u8],
        reply: impl FnOnce(Option<Bytes>) + Send + 'static,
    ) {
        let found = self.services.0.lock().get(&service).cloned();
        match found.and_then(|(handler, open)| {
            Some((open.try_acquire_owned().ok()?, handler(from, request)?))
        }) {
            Some((permit, answer)) => self.root.tasks.spawn_loop(async move {
                reply(answer.await);
                drop(permit);
            }),
            None => reply(None),
        }
    }

    /// Calls a service on a node, which may be this one. `None` on timeout. Cancel safe: the handler keeps running.
    pub(crate) async fn call<Q: Serialize, A: DeserializeOwned>(
        self: &Arc<Self>,
        to: NodeId,
        service: Service,
        request: &Q,
        time_limit: Duration,
    ) -> Option<A> {
        let (request, rpc) = (encode(request)?, &self.root.rpc);
        let answer = if to == rpc.me {
            let (reply, answer) = oneshot::channel();
            self.answer(to, service, &request, |answer| drop(reply.send(answer)));
            timeout(time_limit, answer).await.ok()?.ok()?
        } else {
            let Response::Payloads(mut texts) =
                rpc.ask(to, Request::Serve(service, request), time_limit).await?
            else {
                return None;
            };
            texts.pop()
        };
        postcard::from_bytes(&answer?).ok()
    }
}
