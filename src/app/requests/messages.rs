//! Messages of clients for the subscribers of all nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::domain::{Liveness, QuorumSpec};
use crate::ports::{HomeAction, HomeCall, Peer, SeenEntries};

use super::home_calls::{HomeCalls, placeholder_key};

/// How long the sender of a message waits for the number of subscribers.
const PUBLISH_TIMEOUT: Duration = Duration::from_millis(500);

impl HomeCalls {
    /// Hands a message to the subscribers of this node. Returns how many there are.
    pub(super) fn deliver(&self, message: &Bytes) -> u64 {
        self.programs.get().map_or(0, |programs| programs.deliver(message))
    }

    /// Hands a message to the subscribers of all live members. Returns how many there are, as far as the members say.
    pub(crate) async fn publish(&self, message: Bytes) -> u64 {
        let here = self.deliver(&message);
        let view = self.members.view();
        let others = view.peers().filter(|member| view.liveness(member.id) != Liveness::Down);
        let calls = others.map(|member| {
            let peer = Peer::from(member);
            let call = HomeCall {
                is_last_resort: false,
                key: placeholder_key(),
                action: HomeAction::Deliver(message.clone()),
                quorum: QuorumSpec::ONE,
                seen: SeenEntries::default(),
                timeout: PUBLISH_TIMEOUT,
                sent: None,
            };
            async move {
                let calling = self.transport.call(&peer, call, PUBLISH_TIMEOUT.into());
                let answer = timeout(PUBLISH_TIMEOUT, calling).await.ok()?.ok()?.ok()?.answer;
                answer.value?.as_number()?.try_into().ok()
            }
        });
        let there: Vec<Option<u64>> = join_all(calls).await;
        here + there.into_iter().flatten().sum::<u64>()
    }

    /// The same for messages of a program.
    pub(super) fn broadcast(self: &Arc<Self>, messages: Vec<Bytes>) {
        if messages.is_empty() {
            return;
        }
        let home = Arc::clone(self);
        self.tasks.spawn(async move {
            for message in messages {
                home.publish(message).await;
            }
        });
    }
}
