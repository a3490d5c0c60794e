//! `PeerRpc`: sends packets to nodes, through a relay if their link is broken, and matches responses with requests.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::{Context, Poll};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::join_all;
use lally_domain::layout::ShardId;
use lally_domain::{ClusterView, Liveness, LogRateLimiter, NodeId, Phase};
use lally_ports::{Channel, Message, Packet, Peer, PeerTransport, Relay, Request, Response};
use parking_lot::Mutex;
use rapidhash::fast::RandomState;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::membership::Membership;

/// How long a request to all peers waits for their responses.
const ASK_TIMEOUT: Duration = Duration::from_millis(250);

pub(crate) struct PeerRpc {
    pub(crate) me: NodeId,
    /// Tells this process from others with the same id.
    pub(crate) incarnation: u64,
    shard: ShardId,
    /// How many commands were sent to other nodes, in all shards.
    pub(crate) forwarded: Arc<AtomicU64>,
    membership: Arc<Membership>,
    transport: Arc<dyn PeerTransport>,
    /// The relay to each node that needs one.
    pub(crate) routes: ArcSwap<BTreeMap<NodeId, NodeId>>,
    requests: Mutex<Requests>,
    late_call_lines: Mutex<(Instant, LogRateLimiter)>,
}

#[derive(Default)]
struct Requests {
    last: u64,
    /// Whom each went to, and whether it is a call to the primary.
    pending: HashMap<u64, (NodeId, bool, oneshot::Sender<Response>), RandomState>,
    /// Peers that have been silent since a request to them timed out. Requests to all peers do not wait for them.
    overdue: BTreeSet<NodeId>,
}

/// A request that was sent. Resolves to `None` if the primary that it went to is lost.
pub(crate) struct Pending<'a> {
    rpc: &'a PeerRpc,
    id: Option<u64>,
    response: oneshot::Receiver<Response>,
}

impl Future for Pending<'_> {
    type Output = Option<Response>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let response = std::task::ready!(Pin::new(&mut self.response).poll(context));
        self.id = None;
        Poll::Ready(response.ok())
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.rpc.requests.lock().pending.remove(&id);
        }
    }
}

impl PeerRpc {
    pub(crate) fn new(
        incarnation: u64,
        membership: Arc<Membership>,
        transport: Arc<dyn PeerTransport>,
    ) -> Self {
        Self {
            me: membership.me(),
            incarnation,
            shard: ShardId::EVERYONE,
            forwarded: Arc::default(),
            membership,
            transport,
            routes: ArcSwap::default(),
            // So that no response to an earlier process fits.
            requests: Mutex::new(Requests { last: incarnation, ..Requests::default() }),
            late_call_lines: Mutex::new((Instant::now(), LogRateLimiter::default())),
        }
    }

    /// The `PeerRpc` of another shard on the same node.
    pub(crate) fn sibling(&self, shard: ShardId) -> Self {
        let new =
            Self::new(self.incarnation, Arc::clone(&self.membership), Arc::clone(&self.transport));
        Self { shard, forwarded: Arc::clone(&self.forwarded), ..new }
    }

    pub(crate) fn has_relay(&self, id: NodeId) -> bool {
        self.routes.load().contains_key(&id)
    }

    /// Whether it is worth sending anything to a node.
    pub(crate) fn is_reachable(&self, view: &ClusterView, id: NodeId) -> bool {
        view.get(id).is_some_and(|node| node.phase != Phase::Left)
            && (self.has_relay(id)
                || (view.liveness(id) != Liveness::Down && !self.transport.is_unreachable(id)))
    }

    /// Returns `false` if the message was certainly not sent.
    pub(crate) fn send(&self, to: NodeId, channel: Channel, message: Message) -> bool {
        self.send_all(&[to], channel, message).is_empty()
    }

    /// Returns the nodes to which the message was certainly not sent.
    pub(crate) fn send_all(
        &self,
        to: &[NodeId],
        channel: Channel,
        message: Message,
    ) -> Vec<NodeId> {
        let (routes, mut packet) = (self.routes.load(), self.packet(channel, message));
        let mut unsent =
            self.post(to.iter().copied().filter(|id| !routes.contains_key(id)), &packet);
        for (id, relay) in routes.iter().filter(|(id, _)| to.contains(id)) {
            packet.relay = Relay::To(*id);
            unsent.extend(self.post([*relay].into_iter(), &packet).first().map(|_| *id));
        }
        unsent
    }

    pub(crate) fn packet(&self, channel: Channel, message: Message) -> Packet {
        let (shard, layout) = (self.shard, self.membership.ownership().layout().id.version);
        Packet {
            from: self.me,
            incarnation: self.incarnation,
            shard,
            layout,
            channel,
            relay: Relay::None,
            message,
        }
    }

    /// Hands a packet to the transport, as it is. Returns the nodes to which it was certainly not sent.
    pub(crate) fn post(&self, to: impl Iterator<Item = NodeId>, packet: &Packet) -> Vec<NodeId> {
        let (view, mut peers, mut unsent) = (self.membership.view(), Vec::new(), Vec::new());
        for id in to {
            match view.get(id).filter(|node| node.phase != Phase::Left) {
                Some(node) => peers.push(Peer::from(node)),
                None => unsent.push(id),
            }
        }
        if !peers.is_empty() {
            unsent.extend(self.transport.send(&peers, packet));
        }
        unsent
    }

    /// Sends a request. `None` if it was certainly not sent.
    pub(crate) fn request(
        &self,
        to: NodeId,
        channel: Channel,
        request: Request,
    ) -> Option<Pending<'_>> {
        let (sender, response) = oneshot::channel();
        let mut requests = self.requests.lock();
        requests.last = requests.last.wrapping_add(1);
        let id = requests.last;
        requests.pending.insert(id, (to, matches!(request, Request::Run(_)), sender));
        drop(requests);
        let pending = Pending { rpc: self, id: Some(id), response };
        self.send(to, channel, Message::Request(id, Box::new(request))).then_some(pending)
    }

    /// Sends a request that needs no disk, and waits for the response. Cancel safe.
    pub(crate) async fn ask(
        &self,
        to: NodeId,
        request: Request,
        time_limit: Duration,
    ) -> Option<Response> {
        timeout(time_limit, self.request(to, Channel::Reads, request)?).await.ok()?
    }

    pub(crate) fn complete(&self, from: NodeId, id: u64, response: Response) {
        let mut requests = self.requests.lock();
        requests.overdue.remove(&from);
        let pending = requests.pending.remove(&id);
        drop(requests);
        if let Some((_, _, sender)) = pending {
            sender.send(response).ok();
        }
    }

    /// Abandons the calls to a node that is no longer the primary.
    pub(crate) fn abandon_calls(&self, to: NodeId) {
        let mut requests = self.requests.lock();
        let lost = requests.pending.extract_if(|_, (node, is_call, _)| *node == to && *is_call);
        // In order, so that a simulation is repeatable.
        let lost: BTreeMap<_, _> = lost.collect();
        drop((requests, lost));
    }

    /// See [`ClusterApi::ask_all`](lally_ports::ClusterApi::ask_all).
    pub(crate) async fn ask_all(&self, request: Bytes) -> Vec<Bytes> {
        let view = self.membership.view();
        let up = view.peers().map(|node| node.id);
        let up = up.filter(|id| self.is_reachable(&view, *id));
        let answers = up.map(async |id| {
            let pending = self.request(id, Channel::Reads, Request::Ask(request.clone()));
            let pending = pending.filter(|_| !self.requests.lock().overdue.contains(&id))?;
            let response = timeout(ASK_TIMEOUT, pending).await;
            if let Ok(Some(Response::Payloads(answer))) = response {
                return Some(answer);
            }
            self.requests.lock().overdue.insert(id);
            None
        });
        join_all(answers.collect::<Vec<_>>()).await.into_iter().flatten().flatten().collect()
    }

    pub(crate) fn note_late_call(&self, peer: NodeId, age: Duration) {
        let (since, lines) = &mut *self.late_call_lines.lock();
        if let Some(suppressed) = lines.try_acquire(since.elapsed()) {
            tracing::warn!(%peer, ?age, suppressed, "forwarded write dropped: it arrived after its timeout, or a clock is wrong");
        }
    }
}
