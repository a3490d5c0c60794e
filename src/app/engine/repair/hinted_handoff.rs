//! `HintedHandoff`: delivers writes that a node missed.
//!
//! If a write does not reach a node, its key is kept here ([`HintQueue`]). Once the node answers again,
//! it is sent the newest entry of each key. There is only one delivery at a time to each node, at a limited
//! rate, so that a node that comes back is not overloaded. A slow node does not hold up the others. Hints
//! are in memory only. If a coordinator ends while it has hints, a comparison finds the difference: every
//! node compares its data when it comes back, and every node does when it starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use lally_domain::{HintQueue, Key, Liveness, NodeId, Phase};
use lally_ports::{Peer, PeerError, PeerTransport};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::peers::membership::Membership;
use crate::runtime::settings::transfer_timeout;
use crate::storage::keyspace::Keyspace;

use super::anti_entropy::AntiEntropy;

/// The maximum number of hints in flight to one node. This is enough to fill its batches, and leaves room
/// for clients' writes.
const IN_FLIGHT: usize = 64;

/// The minimum time per batch of `IN_FLIGHT` hints. This limits delivery to 10,000 hints a second per peer.
const IN_FLIGHT_WITHIN: Duration = Duration::from_micros(6_400);

/// How long to wait after a node did not accept its hints.
const RETRY_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub(crate) struct HandoffLimits {
    /// The timeout of one delivery.
    pub(crate) peer_timeout: Duration,
    /// The maximum size of the hints for one node. If it is exceeded, all data is compared with the node.
    pub(crate) max_hint_bytes: usize,
}

pub(crate) struct HintedHandoff {
    membership: Arc<Membership>,
    transport: Arc<dyn PeerTransport>,
    store: Arc<Keyspace>,
    anti_entropy: Arc<AntiEntropy>,
    limits: HandoffLimits,
    queues: Mutex<BTreeMap<NodeId, HintQueue>>,
    wake: Notify,
    delivered: AtomicU64,
}

impl HintedHandoff {
    pub(crate) fn new(
        membership: Arc<Membership>,
        transport: Arc<dyn PeerTransport>,
        store: Arc<Keyspace>,
        anti_entropy: Arc<AntiEntropy>,
        limits: HandoffLimits,
    ) -> Self {
        Self {
            membership,
            transport,
            store,
            anti_entropy,
            limits,
            queues: Mutex::default(),
            wake: Notify::new(),
            delivered: AtomicU64::new(0),
        }
    }

    /// Records a hint that the peer `node` missed a write of `key`.
    pub(crate) fn note(&self, node: NodeId, key: Key) {
        let max_bytes = self.limits.max_hint_bytes;
        self.queues.lock().entry(node).or_insert_with(|| HintQueue::new(max_bytes)).push(key);
        self.wake.notify_one();
    }

    /// Drops the hints for a peer that has left. It compares its data when it returns, and needs no hints.
    pub(crate) fn drop_hints(&self, node: NodeId) {
        if let Some(queue) = self.queues.lock().get_mut(&node) {
            queue.clear();
        }
    }

    /// Retries delivery at once, because a peer came back.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    /// The number of hints kept for a node.
    pub(crate) fn count(&self, node: NodeId) -> u64 {
        self.queues.lock().get(&node).map_or(0, |queue| queue.len() as u64)
    }

    /// Hints delivered since the start.
    pub(crate) fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }

    /// Delivers hints for as long as the node runs.
    pub(crate) async fn run(&self) {
        let mut deliveries = FuturesUnordered::new();
        let mut in_flight = BTreeSet::new();
        loop {
            self.drop_hints_of_departed();
            self.compare_overflowed_peers();
            for queue in self.queues.lock().values_mut() {
                queue.prune(|key| !self.store.read(key).is_empty());
            }
            let waiting = self.waiting().into_iter().filter(|peer| in_flight.insert(peer.id));
            deliveries.extend(waiting.map(async |peer| {
                if !self.deliver(&peer).await {
                    tokio::time::sleep(RETRY_AFTER).await;
                }
                peer.id
            }));
            tokio::select! {
                // Always in this order, so that a simulation is repeatable.
                biased;
                Some(id) = deliveries.next() => {
                    in_flight.remove(&id);
                }
                () = self.wake.notified() => {}
            }
        }
    }

    /// Sends every node that is up what it missed. Returns whether all accepted it. Cancel safe: a hint
    /// in flight is kept.
    pub(crate) async fn deliver_once(&self) -> bool {
        let waiting = self.waiting();
        let delivered = join_all(waiting.iter().map(|peer| self.deliver(peer))).await;
        delivered.iter().all(|delivered| *delivered)
    }

    /// Sends a node what it missed until nothing is left. Returns `false` once the node does not accept it.
    async fn deliver(&self, peer: &Peer) -> bool {
        let mut next = Instant::now();
        loop {
            tokio::time::sleep_until(next).await;
            // Lost time is not made up for.
            next = Instant::now().max(next + IN_FLIGHT_WITHIN);
            let keys = match self.queues.lock().get_mut(&peer.id) {
                Some(queue) if queue.has_waiting() => queue.take(IN_FLIGHT),
                _ => return true,
            };
            let hints = keys.into_iter().map(|key| TakenHint {
                handoff: self,
                peer: peer.id,
                key,
                has_arrived: false,
            });
            let outcomes = join_all(hints.map(|hint| self.deliver_one(peer, hint))).await;
            if outcomes.contains(&false) {
                return false;
            }
        }
    }

    async fn deliver_one(&self, peer: &Peer, mut hint: TakenHint<'_>) -> bool {
        for write in self.store.read(&hint.key).into_keyed(&hint.key) {
            let timeout = transfer_timeout(write.payload_bytes(), self.limits.peer_timeout);
            if let Err(error) = self.transport.write(peer, write, timeout.into()).await {
                use PeerError::{Refused, TimedOut, Unreachable};
                // A new node at the peer's address is refused until it counts in the peer's
                // place.
                if !matches!(error, Unreachable(_) | TimedOut | Refused(_)) {
                    tracing::warn!(peer = %peer.id, %error, "hint not delivered");
                }
                return false;
            }
        }
        hint.has_arrived = true;
        self.delivered.fetch_add(1, Ordering::Relaxed);
        true
    }

    /// Nodes that have hints and are not known to be down.
    fn waiting(&self) -> Vec<Peer> {
        let view = self.membership.view();
        let queues = self.queues.lock();
        let with_hints =
            view.peers().filter(|m| queues.get(&m.id).is_some_and(HintQueue::has_waiting));
        with_hints.filter(|m| view.liveness(m.id) != Liveness::Down).map(Peer::from).collect()
    }

    /// Drops the hints of nodes that have left. Writes that began earlier may have added some since.
    fn drop_hints_of_departed(&self) {
        let view = self.membership.view();
        let mut queues = self.queues.lock();
        let has_left = |id: NodeId| view.get(id).is_none_or(|m| m.phase == Phase::Left);
        queues.iter_mut().filter(|(id, _)| has_left(**id)).for_each(|(_, queue)| queue.clear());
        queues.retain(|id, queue| !has_left(*id) || !queue.is_empty());
    }

    /// If a node missed more than fits here, all data is compared with it instead.
    fn compare_overflowed_peers(&self) {
        let view = self.membership.view();
        let is_up = |id: &NodeId| view.liveness(*id) != Liveness::Down;
        let mut queues = self.queues.lock();
        for (id, queue) in queues.iter_mut().filter(|(id, q)| q.overflowed() && is_up(id)) {
            tracing::warn!(peer = %id, "hint queue overflowed; comparing all data with this node");
            queue.clear_overflow();
            self.anti_entropy.request(*id);
        }
    }
}

/// A hint in flight. It returns to the queue if it is dropped without having been delivered.
struct TakenHint<'a> {
    handoff: &'a HintedHandoff,
    peer: NodeId,
    key: Key,
    /// Whether the peer holds the newest entry of the key, or there is no entry any more.
    has_arrived: bool,
}

impl Drop for TakenHint<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.handoff.queues.lock().get_mut(&self.peer) {
            if self.has_arrived {
                queue.delivered(&self.key);
            } else {
                // Not `note`, which would wake the loop at once.
                queue.put_back(self.key.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Fixture, NOW, TestNode, key, live};

    /// A node whose peers have all missed this many writes.
    fn with_hints(fixture: Fixture, count: u64) -> TestNode {
        let node = fixture.all_acknowledge().build();
        for i in 0..count {
            let name = format!("k{i}");
            node.hold(&name, live(NOW, "v"));
            for peer in [2, 3] {
                node.node.handoff().note(NodeId::new(peer), key(&name));
            }
        }
        node
    }

    /// Lets the node deliver for this long. Returns how many hints are left for each peer.
    async fn left_after(node: &TestNode, time: Duration) -> [u64; 2] {
        let handoff = node.node.handoff();
        tokio::time::timeout(time, handoff.run()).await.unwrap_err();
        [2, 3].map(|peer| handoff.count(NodeId::new(peer)))
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_peer_does_not_delay_hints_for_others() {
        let mut fixture = Fixture::with_peers([2, 3]);
        fixture.delays.insert(2, Duration::from_hours(1));
        let node = with_hints(fixture, 200);
        assert_eq!(left_after(&node, Duration::from_secs(1)).await, [200, 0]);
    }

    /// Stopping this node must not look safe until the hint is delivered.
    #[tokio::test(start_paused = true)]
    async fn hint_in_flight_still_counts() {
        let mut fixture = Fixture::with_peers([2, 3]);
        fixture.delays.insert(2, Duration::from_hours(1));
        let node = with_hints(fixture, 1);
        let handoff = node.node.handoff();
        let looking = async {
            for _ in 0..1_000 {
                assert_eq!(handoff.count(NodeId::new(2)), 1);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            () = handoff.run() => {}
            () = looking => {}
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hint_delivery_is_rate_limited() {
        let node = with_hints(Fixture::with_peers([2, 3]), 10_000);
        let left = left_after(&node, Duration::from_millis(500)).await;
        for left in left {
            assert!((4_900..5_100).contains(&left), "{left}");
        }
        assert_eq!(left_after(&node, Duration::from_secs(1)).await, [0, 0]);
        assert_eq!(node.node.handoff().delivered(), 20_000);
    }

    #[tokio::test(start_paused = true)]
    async fn hint_added_during_delivery_is_delivered() {
        let node = with_hints(Fixture::with_peers([2, 3]), 100);
        let handoff = node.node.handoff();
        let late = async {
            tokio::time::sleep(Duration::from_millis(3)).await;
            node.hold("late", live(NOW, "v"));
            handoff.note(NodeId::new(2), key("late"));
            std::future::pending::<()>().await;
        };
        let both = futures_util::future::join(handoff.run(), late);
        tokio::time::timeout(Duration::from_secs(1), both).await.unwrap_err();
        assert_eq!(handoff.delivered(), 201);
    }
}
