//! Questions and answers between the nodes of a partitioned cluster. They travel in packets, in the format of postcard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::shards::Shards;
use crate::domain::NodeId;
use crate::ports::{Packet, Request, Response, Service};

/// How many questions a service answers at a time. Others get no answer.
const MAX_OPEN: usize = 16_384;

type Handler = dyn Fn(NodeId, &[u8]) -> Option<BoxFuture<'static, Option<Bytes>>> + Send + Sync;

type Entry = (Arc<Handler>, Arc<Semaphore>);

#[derive(Default)]
pub(super) struct Services(Mutex<BTreeMap<Service, Entry>>);

fn encode(message: &impl Serialize) -> Option<Bytes> {
    postcard::to_stdvec(message).ok().filter(|it| it.len() <= Packet::MAX_BYTES).map(Bytes::from)
}

impl Shards {
    /// Sets who answers the questions for a service. It must hold this only weakly. Its futures are dropped when the node stops.
    pub(crate) fn serve<
        Q: DeserializeOwned,
        A: Serialize,
        F: Future<Output = A> + Send + 'static,
    >(
        &self,
        service: Service,
        handler: impl Fn(NodeId, Q) -> F + Send + Sync + 'static,
    ) {
        let handler: Arc<Handler> = Arc::new(move |from, question| {
            let answer = handler(from, postcard::from_bytes(question).ok()?);
            Some(Box::pin(async move { encode(&answer.await) }))
        });
        self.services.0.lock().insert(service, (handler, Arc::new(Semaphore::new(MAX_OPEN))));
    }

    /// The same for a method of this type.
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
        self.serve(service, move |from, question| {
            let answer = this.upgrade().map(|this| handler(this, from, question));
            async move { if let Some(answer) = answer { answer.await } else { A::default() } }
        });
    }

    /// Answers a question in a task of its own.
    pub(crate) fn answer(
        &self,
        from: NodeId,
        service: Service,
        question: &[u8],
        reply: impl FnOnce(Option<Bytes>) + Send + 'static,
    ) {
        let found = self.services.0.lock().get(&service).cloned();
        match found.and_then(|(handler, open)| {
            Some((open.try_acquire_owned().ok()?, handler(from, question)?))
        }) {
            Some((permit, answer)) => self.root.tasks.spawn_loop(async move {
                reply(answer.await);
                drop(permit);
            }),
            None => reply(None),
        }
    }

    /// Asks a service of a node, which may be this one. `None` if there is no answer in time. Cancel safe: the service goes on.
    pub(crate) async fn call<Q: Serialize, A: DeserializeOwned>(
        self: &Arc<Self>,
        to: NodeId,
        service: Service,
        question: &Q,
        patience: Duration,
    ) -> Option<A> {
        let (question, mail) = (encode(question)?, &self.root.mail);
        let answer = if to == mail.me {
            let (reply, answer) = oneshot::channel();
            self.answer(to, service, &question, |answer| drop(reply.send(answer)));
            timeout(patience, answer).await.ok()?.ok()?
        } else {
            let Response::Told(mut texts) =
                mail.ask(to, Request::Serve(service, question), patience).await?
            else {
                return None;
            };
            texts.pop()
        };
        postcard::from_bytes(&answer?).ok()
    }
}
