//! `Replies`: the replies that a write waits for, from this node and from the others.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::app::replica::replica::Replica;
use crate::app::runtime::tasks::Tasks;
use crate::domain::{KeyedEntry, NodeId};

use super::attempt::{Failure, ReplicaReply};

/// The pending replies.
#[derive(Default)]
pub(crate) struct Replies {
    /// This node's own reply to the current attempt.
    own: Option<BoxFuture<'static, ReplicaReply>>,
    /// Whether a task applies the write here, so that `own` only waits for the result.
    own_is_batched: bool,
    /// The replies of the others, and this node's to earlier attempts. They are so few that polling all is
    /// cheaper than tracking which one woke.
    others: Vec<BoxFuture<'static, ReplicaReply>>,
}

impl Replies {
    pub(crate) fn await_other(
        &mut self,
        reply: impl Future<Output = ReplicaReply> + Send + 'static,
    ) {
        self.others.push(Box::pin(reply));
    }

    /// Applies a new attempt on this node, and waits for its reply. With `batch_tasks`, the write may join a batch, which
    /// runs as one of these tasks.
    pub(crate) fn apply_here(
        &mut self,
        replica: &Arc<Replica>,
        batch_tasks: Option<&Tasks>,
        write: KeyedEntry,
        (attempt, node): (u8, NodeId),
    ) {
        let reply = move |result: Result<_, _>, arrived| ReplicaReply {
            attempt,
            node,
            result: result.map_err(Failure::Here),
            arrived,
        };
        let batched = match batch_tasks {
            Some(tasks) => replica.apply_batched(write, tasks),
            None => Err(write),
        };
        self.own_is_batched = batched.is_ok();
        let own = match batched {
            Ok(applied) => applied.map(move |(result, at)| reply(result, Some(at))).boxed(),
            Err(write) => {
                let replica = Arc::clone(replica);
                async move { reply(replica.apply_unbatched(write).await, None) }.boxed()
            }
        };
        self.others.extend(self.own.replace(own));
    }

    pub(crate) const fn own_is_batched(&self) -> bool {
        self.own_is_batched
    }

    pub(crate) const fn own_pending(&self) -> bool {
        self.own.is_some()
    }

    pub(crate) const fn others_pending(&self) -> bool {
        !self.others.is_empty()
    }

    pub(crate) const fn all_received(&self) -> bool {
        !self.own_pending() && !self.others_pending()
    }

    /// The next reply; `None` when none is pending. Cancel safe.
    ///
    /// `needs_other` means that nothing can be decided before another node replies. Then the end of a batch does not
    /// wake the request. Waking it would cost half of what the batch saves.
    pub(crate) async fn next(&mut self, needs_other: bool) -> Option<ReplicaReply> {
        std::future::poll_fn(|context| {
            // Sends the write to the others first, because the disk may block this thread
            // with a write that is not batched.
            let reply = self.poll_others(context).or_else(|| {
                if needs_other && self.own_is_batched && self.others_pending() {
                    return self.poll_own(&mut Context::from_waker(Waker::noop()));
                }
                self.poll_own(context)
            });
            if reply.is_none() && !self.all_received() {
                return Poll::Pending;
            }
            Poll::Ready(reply)
        })
        .await
    }

    fn poll_own(&mut self, context: &mut Context<'_>) -> Option<ReplicaReply> {
        let Poll::Ready(reply) = self.own.as_mut()?.as_mut().poll(context) else { return None };
        self.own = None;
        Some(reply)
    }

    fn poll_others(&mut self, context: &mut Context<'_>) -> Option<ReplicaReply> {
        for (place, other) in self.others.iter_mut().enumerate() {
            if let Poll::Ready(reply) = other.as_mut().poll(context) {
                drop(self.others.remove(place));
                return Some(reply);
            }
        }
        None
    }
}
