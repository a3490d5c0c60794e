//! `Mail`: sends packets to members, through a relay if their link is broken, and matches responses with requests.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::{Context, Poll};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rapidhash::fast::RandomState;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::app::membership::members::Members;
use crate::domain::layout::ShardId;
use crate::domain::{Liveness, LogRateLimiter, MemberView, NodeId, Phase};
use crate::ports::{Lane, Message, Packet, Peer, PeerTransport, Relay, Request, Response};

/// How long a question to all members waits for their answers.
const ASK_TIMEOUT: Duration = Duration::from_millis(250);

pub(crate) struct Mail {
    pub(crate) me: NodeId,
    /// Tells this process from others with the same id.
    pub(crate) life: u64,
    shard: ShardId,
    /// How many commands were sent to other nodes, in all shards.
    pub(crate) forwarded: Arc<AtomicU64>,
    members: Arc<Members>,
    transport: Arc<dyn PeerTransport>,
    /// The relay to each member that needs one.
    pub(super) routes: ArcSwap<BTreeMap<NodeId, NodeId>>,
    requests: Mutex<Requests>,
    late_call_lines: Mutex<(Instant, LogRateLimiter)>,
}

#[derive(Default)]
struct Requests {
    last: u64,
    /// Whom each went to, and whether it is a call to the home node.
    pending: HashMap<u64, (NodeId, bool, oneshot::Sender<Response>), RandomState>,
    /// Members that have not answered a question in time, and nothing since. Nobody waits for them.
    overdue: BTreeSet<NodeId>,
}

/// A request that was sent. Resolves to `None` if the home node that it went to is lost.
pub(crate) struct Pending<'a> {
    mail: &'a Mail,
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
            self.mail.requests.lock().pending.remove(&id);
        }
    }
}

impl Mail {
    pub(crate) fn new(life: u64, members: Arc<Members>, transport: Arc<dyn PeerTransport>) -> Self {
        Self {
            me: members.me(),
            life,
            shard: ShardId::EVERYONE,
            forwarded: Arc::default(),
            members,
            transport,
            routes: ArcSwap::default(),
            // So that no response to an earlier process fits.
            requests: Mutex::new(Requests { last: life, ..Requests::default() }),
            late_call_lines: Mutex::new((Instant::now(), LogRateLimiter::default())),
        }
    }

    /// The mail of another shard on the same node.
    pub(crate) fn sibling(&self, shard: ShardId) -> Self {
        let new = Self::new(self.life, Arc::clone(&self.members), Arc::clone(&self.transport));
        Self { shard, forwarded: Arc::clone(&self.forwarded), ..new }
    }

    pub(crate) fn has_relay(&self, id: NodeId) -> bool {
        self.routes.load().contains_key(&id)
    }

    /// Whether it is worth sending anything to a member.
    pub(crate) fn is_reachable(&self, view: &MemberView, id: NodeId) -> bool {
        view.get(id).is_some_and(|member| member.phase != Phase::Left)
            && (self.has_relay(id)
                || (view.liveness(id) != Liveness::Down && !self.transport.is_unreachable(id)))
    }

    /// Returns `false` if the message was certainly not sent.
    pub(crate) fn send(&self, to: NodeId, lane: Lane, message: Message) -> bool {
        self.send_all(&[to], lane, message).is_empty()
    }

    /// Returns the members to which the message was certainly not sent.
    pub(crate) fn send_all(&self, to: &[NodeId], lane: Lane, message: Message) -> Vec<NodeId> {
        let (routes, mut packet) = (self.routes.load(), self.packet(lane, message));
        let mut unsent =
            self.post(to.iter().copied().filter(|id| !routes.contains_key(id)), &packet);
        for (id, relay) in routes.iter().filter(|(id, _)| to.contains(id)) {
            packet.relay = Relay::To(*id);
            unsent.extend(self.post([*relay].into_iter(), &packet).first().map(|_| *id));
        }
        unsent
    }

    pub(crate) fn packet(&self, lane: Lane, message: Message) -> Packet {
        let (shard, layout) = (self.shard, self.members.ownership().layout().id.version);
        Packet { from: self.me, life: self.life, shard, layout, lane, relay: Relay::None, message }
    }

    /// Hands a packet to the transport, as it is. Returns the members to which it was certainly not sent.
    pub(crate) fn post(&self, to: impl Iterator<Item = NodeId>, packet: &Packet) -> Vec<NodeId> {
        let (view, mut peers, mut unsent) = (self.members.view(), Vec::new(), Vec::new());
        for id in to {
            match view.get(id).filter(|member| member.phase != Phase::Left) {
                Some(member) => peers.push(Peer::from(member)),
                None => unsent.push(id),
            }
        }
        if !peers.is_empty() {
            unsent.extend(self.transport.send(&peers, packet));
        }
        unsent
    }

    /// Sends a request. `None` if it was certainly not sent.
    pub(crate) fn request(&self, to: NodeId, lane: Lane, request: Request) -> Option<Pending<'_>> {
        let (sender, response) = oneshot::channel();
        let mut requests = self.requests.lock();
        requests.last = requests.last.wrapping_add(1);
        let id = requests.last;
        requests.pending.insert(id, (to, matches!(request, Request::Run(_)), sender));
        drop(requests);
        let pending = Pending { mail: self, id: Some(id), response };
        self.send(to, lane, Message::Request(id, Box::new(request))).then_some(pending)
    }

    /// Sends a request that needs no disk, and waits for the response. Cancel safe.
    pub(crate) async fn ask(
        &self,
        to: NodeId,
        request: Request,
        patience: Duration,
    ) -> Option<Response> {
        timeout(patience, self.request(to, Lane::Reads, request)?).await.ok()?
    }

    pub(super) fn complete(&self, from: NodeId, id: u64, response: Response) {
        let mut requests = self.requests.lock();
        requests.overdue.remove(&from);
        let pending = requests.pending.remove(&id);
        drop(requests);
        if let Some((_, _, sender)) = pending {
            sender.send(response).ok();
        }
    }

    /// Gives up on the calls to a node that is no longer the home node.
    pub(super) fn abandon_calls(&self, to: NodeId) {
        let mut requests = self.requests.lock();
        let lost = requests.pending.extract_if(|_, (node, is_call, _)| *node == to && *is_call);
        // In order, so that a simulation is repeatable.
        let lost: BTreeMap<_, _> = lost.collect();
        drop((requests, lost));
    }

    /// See [`ClientApi::ask_all`](crate::ports::ClientApi::ask_all).
    pub(crate) async fn ask_all(&self, question: Bytes) -> Vec<Bytes> {
        let view = self.members.view();
        let up = view.peers().map(|member| member.id);
        let up = up.filter(|id| self.is_reachable(&view, *id));
        let answers = up.map(async |id| {
            let pending = self.request(id, Lane::Reads, Request::Ask(question.clone()));
            let pending = pending.filter(|_| !self.requests.lock().overdue.contains(&id))?;
            let response = timeout(ASK_TIMEOUT, pending).await;
            if let Ok(Some(Response::Told(answer))) = response {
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
