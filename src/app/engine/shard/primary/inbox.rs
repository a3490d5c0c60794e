//! `Inbox`: takes in the packets of other nodes.
//!
//! The commits of each sender are applied in order, by a task. What follows them on their channel waits for that, so an answer or
//! a message never overtakes a write. Receiving never waits, since two nodes that wait for each other would deadlock. If too
//! much is queued, commits are dropped. That leaves a gap, and the node compares its data with the primary.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use lally_domain::layout::ShardId;
use lally_domain::{KeyedEntry, NodeId, Position, Primary, PrimaryRole, Received, RoleMessage};
use lally_ports::{
    Ack, ApplyContext, ApplyError, Caller, Channel, Commit, Exception, Message, Origin, Packet,
    Peer, Relay, ReplicaApi, Request, Response, WriteReply,
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::shard::shard::Shard;

/// How many bytes of commits, and how many packets, of one sender may wait.
const MAX_QUEUED: (usize, usize) = (64 << 20, 65_536);

/// No further commit joins an append with so many entries.
const APPLIED_AT_ONCE: usize = 4_096;

/// Commits for which no client waits are acknowledged together, this often.
const ACK_EVERY: Duration = Duration::from_millis(20);

/// How long after a failed comparison with the primary the next one begins.
const COMPARE_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// By then, a node that stops is known to be down.
const LONGEST_STOP: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Inbox {
    /// Commits enter through this port, as all entries of other nodes do.
    pub(crate) api: Arc<OnceLock<Weak<dyn ReplicaApi>>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    senders: BTreeMap<NodeId, Sender>,
    /// The primary whose data this node has fetched, and the last gap in its commits before that.
    fetched: Option<(Primary, Position)>,
    /// See [`Ack::gained`].
    gained: u64,
    is_comparing: bool,
}

#[derive(Default)]
struct Sender {
    queue: VecDeque<(Packet, Instant)>,
    bytes: usize,
    is_running: bool,
    /// How many of its commits as the primary are queued, or are being applied.
    unapplied: usize,
    /// So many packets at the front of the queue are known to be for the log.
    passed: usize,
    received: Option<Received>,
    /// What has not been acknowledged yet, and since when.
    ack: Option<(Ack, Instant)>,
    acknowledged: Option<Instant>,
    /// Its last messages for subscribers.
    delivered: Position,
}

impl State {
    fn in_sync_with(&self) -> Option<Primary> {
        let (primary, gap) = self.fetched?;
        (self.senders.get(&primary.node)?.received?.gap() == gap).then_some(primary)
    }
}

impl Inbox {
    /// The inbox of another shard on the same node.
    pub(crate) fn sibling(&self) -> Self {
        Self { api: Arc::clone(&self.api), ..Self::default() }
    }

    /// The primary of which this node holds all commits, as far as they have arrived.
    pub(crate) fn in_sync_with(&self) -> Option<Primary> {
        self.state.lock().in_sync_with()
    }

    /// See [`Situation::is_applying`](lally_domain::Situation::is_applying).
    pub(crate) fn is_applying(&self) -> bool {
        self.state.lock().senders.values().any(|sender| sender.unapplied > 0)
    }

    pub(crate) fn forget(&self, has_left: impl Fn(&NodeId) -> bool) {
        self.state.lock().senders.retain(|id, sender| sender.is_running || !has_left(id));
    }

    /// Returns `false` if later messages of this sender have been delivered. They took another way.
    fn note_delivery(&self, from: NodeId, position: Position) -> bool {
        let mut state = self.state.lock();
        let last = &mut state.senders.entry(from).or_default().delivered;
        let is_next = last.incarnation != position.incarnation || last.number < position.number;
        if is_next {
            *last = position;
        }
        is_next
    }

    /// Which commits of each node this one has.
    pub(crate) fn received(&self) -> BTreeMap<NodeId, Received> {
        self.state.lock().senders.iter().filter_map(|(id, it)| Some((*id, it.received?))).collect()
    }
}

fn bytes_of(packet: &Packet) -> usize {
    match &packet.message {
        Message::Commit(commit) => {
            commit.entries.iter().map(|it| it.payload_bytes() + size_of::<KeyedEntry>()).sum()
        }
        Message::Deliver(_, messages) => messages.iter().map(Bytes::len).sum(),
        _ => 0,
    }
}

const fn is_for_log(packet: &Packet) -> bool {
    matches!(packet.message, Message::Commit(_) | Message::Sent(_))
}

impl Shard {
    /// See [`ReplicaApi::receive`].
    pub(crate) fn receive(self: &Arc<Self>, mut packet: Packet) {
        if let Relay::To(receiver) = packet.relay {
            packet.relay = Relay::Through(self.rpc.me);
            self.rpc.post([receiver].into_iter(), &packet);
            return;
        }
        if packet.channel != Channel::Writes || matches!(packet.message, Message::Ack(_)) {
            return self.handle(packet);
        }
        let (from, is_answer) = (packet.from, !is_for_log(&packet));
        let mut state = self.state.inbox.state.lock();
        let sender = state.senders.entry(from).or_default();
        if is_answer && !sender.is_running {
            drop(state);
            return self.handle(packet);
        }
        let bytes = bytes_of(&packet);
        // Commits leave room for answers.
        let max_packets = if is_answer { 2 * MAX_QUEUED.1 } else { MAX_QUEUED.1 };
        if (bytes > 0 && sender.bytes >= MAX_QUEUED.0) || sender.queue.len() >= max_packets {
            return;
        }
        sender.bytes += bytes;
        sender.unapplied +=
            usize::from(matches!(&packet.message, Message::Commit(it) if it.term > 0));
        sender.queue.push_back((packet, Instant::now()));
        let was_running = std::mem::replace(&mut sender.is_running, true);
        drop(state);
        if !was_running {
            self.tasks.spawn(Arc::clone(self).run_inbox(from));
        } else if is_answer {
            self.pass_hung_log();
        }
    }

    /// If the log hangs, clients of this node get their answers and messages without waiting for it.
    pub(crate) fn pass_hung_log(self: &Arc<Self>) {
        let is_primary =
            || self.role.view().primary.is_some_and(|primary| primary.node == self.rpc.me);
        if self.replica.log_health.waited() < self.role.timeout / 4 || is_primary() {
            return;
        }
        let mut passing = Vec::new();
        for sender in self.state.inbox.state.lock().senders.values_mut() {
            let new = sender.queue.split_off(sender.passed.min(sender.queue.len()));
            let (kept, others): (Vec<_>, _) = new.into_iter().partition(|(it, _)| is_for_log(it));
            sender.bytes -= others.iter().map(|(packet, _)| bytes_of(packet)).sum::<usize>();
            sender.queue.extend(kept);
            sender.passed = sender.queue.len();
            passing.extend(others);
        }
        for (packet, _) in passing {
            self.handle(packet);
        }
    }

    fn handle(self: &Arc<Self>, packet: Packet) {
        let Packet { from, incarnation, layout, channel, relay, message, .. } = packet;
        let is_outdated = layout < self.state.sealed.load(Ordering::SeqCst);
        match message {
            // The sender may still run commands on partitions that have moved.
            Message::Role(RoleMessage::Beat(_) | RoleMessage::Takeover(_)) if is_outdated => {}
            Message::Request(id, request)
                if is_outdated && matches!(*request, Request::Confirm(_)) =>
            {
                self.rpc.send(from, channel, Message::Response(id, Box::new(Response::Declined)));
            }
            Message::Primary(primary, lost) => self.note_primary(from, primary, lost),
            Message::Stopping => {
                self.shards.upgrade().iter().for_each(|it| it.avoid(from, LONGEST_STOP));
            }
            Message::Evict(bytes) => self.state.memory.ask_to_evict(bytes),
            Message::Full(limit) => self.state.memory.note_full_owner(limit),
            Message::Role(message) => {
                let relay = if let Relay::Through(relay) = relay { Some(relay) } else { None };
                self.step_role(|role, situation| role.receive(situation, from, relay, message));
            }
            Message::MoreTime(time) => self.state.long_runs.grant_for_peer(time),
            Message::Sent(number) => self.note_sent(from, Position { incarnation, number }),
            Message::Ack(ack) => self.note_ack(from, ack),
            Message::Deliver(number, messages) => {
                if self.state.inbox.note_delivery(from, Position { incarnation, number }) {
                    self.deliver(&messages);
                }
            }
            Message::Request(id, request) => self.respond((from, channel, id), *request),
            Message::Response(id, response) => self.rpc.complete(from, id, *response),
            Message::Read(keys) => self.note_reads_elsewhere(&keys),
            Message::Line(id, message) => self.handle_line(from, id, message),
            // Only their own channel keeps commits in order.
            Message::Commit(_) | Message::Layout => {}
        }
    }

    fn respond(self: &Arc<Self>, (from, channel, id): (NodeId, Channel, u64), request: Request) {
        let executor = self.state.executor.get();
        let response = match request {
            Request::Run(call) => {
                let this = Arc::clone(self);
                return self.tasks.spawn(async move {
                    if let Some(response) = this.serve_call(from, call).await {
                        this.rpc.send(from, channel, Message::Response(id, Box::new(response)));
                    }
                });
            }
            Request::Confirm(term) => {
                let response = self.confirm_for(Primary { node: from, term });
                if self.state.outbox.has_unmerged() {
                    // The primary may fetch these commits from the store.
                    let this = Arc::clone(self);
                    return self.tasks.spawn(async move {
                        if timeout(this.role.timeout, this.replica.settled()).await.is_ok() {
                            this.rpc.send(from, channel, Message::Response(id, Box::new(response)));
                        }
                    });
                }
                response
            }
            Request::Serve(service, query) => {
                let Some(shards) = self.shards.upgrade() else { return };
                let this = Arc::clone(self);
                return shards.answer(from, service, &query, move |answer| {
                    let response = Response::Payloads(answer.into_iter().collect());
                    this.rpc.send(from, channel, Message::Response(id, Box::new(response)));
                });
            }
            Request::Ask(query) => {
                Response::Payloads(executor.map(|it| it.answer(&query)).into_iter().collect())
            }
            Request::Remembered => {
                Response::Payloads(executor.map(|it| it.remembered()).unwrap_or_default())
            }
            Request::Failover(successor) if self.hand_over(successor) => {
                Response::Payloads(Vec::new())
            }
            Request::Failover(_) => Response::Declined,
        };
        self.rpc.send(from, channel, Message::Response(id, Box::new(response)));
    }

    pub(crate) fn deliver(&self, messages: &[Bytes]) {
        if let Some(executor) = self.state.executor.get() {
            for message in messages {
                executor.deliver(message);
            }
        }
    }

    /// Handles the queued packets of a sender, until there are none.
    async fn run_inbox(self: Arc<Self>, from: NodeId) {
        loop {
            let packets = self.take_packets(from);
            let Some((first, arrived)) = packets.first() else { return };
            let (incarnation, caller) = (
                first.incarnation,
                Caller { node: Some(from), waited: arrived.elapsed(), ..Caller::default() },
            );
            let mut commits = Vec::new();
            for (packet, _) in packets {
                match packet.message {
                    Message::Commit(commit) => commits.push(Arc::unwrap_or_clone(commit)),
                    _ => self.handle(packet),
                }
            }
            if !commits.is_empty() {
                self.apply_commits((from, incarnation), caller, commits).await;
            }
        }
    }

    /// The next commits that can share an append, or the packets up to the next commit. Those behind a commit stay in the queue,
    /// where they can pass a log that hangs.
    fn take_packets(&self, from: NodeId) -> Vec<(Packet, Instant)> {
        let mut state = self.state.inbox.state.lock();
        let sender = state.senders.entry(from).or_default();
        let (mut first, mut entries) = (None, 0);
        let fitting = sender.queue.iter().take_while(|(packet, _)| {
            let commit =
                if let Message::Commit(commit) = &packet.message { Some(commit) } else { None };
            let kind = commit.map(|commit| (packet.incarnation, commit.term));
            let fits = *first.get_or_insert(kind) == kind && entries < APPLIED_AT_ONCE;
            entries += commit.map_or(0, |commit| commit.entries.len());
            fits
        });
        let count = fitting.count();
        sender.passed = sender.passed.saturating_sub(count);
        let packets: Vec<_> = sender.queue.drain(..count).collect();
        sender.bytes = if sender.queue.is_empty() {
            0
        } else {
            sender.bytes - packets.iter().map(|(it, _)| bytes_of(it)).sum::<usize>()
        };
        sender.is_running = count > 0;
        packets
    }

    async fn apply_commits(
        self: &Arc<Self>,
        (from, incarnation): (NodeId, u64),
        caller: Caller,
        mut commits: Vec<Commit>,
    ) {
        let (mut entries, mut traces, mut lengths) = (Vec::new(), Vec::new(), Vec::new());
        for commit in &mut commits {
            traces
                .extend(commit.traces.iter().map(|(index, trace)| (entries.len() + index, *trace)));
            lengths.push(commit.entries.len());
            entries.append(&mut commit.entries);
        }
        let term = commits.first().map(|commit| commit.term);
        let Some(api) = self.state.inbox.api.get().and_then(Weak::upgrade) else { return };
        let replies = api
            .apply(entries, ApplyContext { origin: Origin::Replica, caller, traces, term })
            .await;

        if replies.iter().any(Result::is_err) {
            // A primary that is missing a write should not run the next command.
            self.step_role(PrimaryRole::tick);
        }
        let (mut replies, mut is_urgent) = (replies.into_iter(), false);
        let mut state = self.state.inbox.state.lock();
        state.senders.entry(from).or_default().unapplied -=
            commits.iter().filter(|it| it.term > 0).count();
        for (commit, length) in commits.iter().zip(lengths) {
            let exceptions = exceptions(commit, replies.by_ref().take(length).collect());
            let is_applied = exceptions.iter().all(|it| it.reply.is_some());
            is_urgent |= commit.is_awaited || !is_applied;
            let position = Position { incarnation, number: commit.number };
            let before = Position { incarnation, number: commit.number.saturating_sub(1) };
            let known = state.senders.get(&from).and_then(|sender| sender.received);
            if known.is_some_and(|known| known.last() != before) {
                self.acknowledge(&mut state, from);
            }
            if known.is_some_and(|known| {
                known.last().incarnation == incarnation && known.last().number >= commit.number
            }) {
                // It has been overtaken on another way, and counts as lost.
                continue;
            }
            let sender = state.senders.entry(from).or_default();
            sender.received.get_or_insert(Received::after(before)).note(position, is_applied);
            let new = || (Ack { after: before.number, ..Ack::default() }, Instant::now());
            let was_waiting = sender.ack.is_some();
            let (ack, applied) = sender.ack.get_or_insert_with(new);
            (ack.last, *applied) = (position, Instant::now());
            ack.exceptions.extend(exceptions);
            let due = sender.acknowledged.map(|at| at + ACK_EVERY).filter(|due| *due > *applied);
            match due {
                Some(due) if !was_waiting && !is_urgent => {
                    self.tasks.spawn(Arc::clone(self).acknowledge_at(due, from));
                }
                Some(_) => {}
                None => is_urgent = true,
            }
        }
        if is_urgent {
            self.acknowledge(&mut state, from);
        }
    }

    async fn acknowledge_at(self: Arc<Self>, due: Instant, to: NodeId) {
        tokio::time::sleep_until(due).await;
        self.acknowledge(&mut self.state.inbox.state.lock(), to);
    }

    /// Sends the acknowledgement that is waiting, if there is one.
    fn acknowledge(&self, state: &mut State, to: NodeId) {
        // The role is read after the commits were applied. So if this node agrees to a later term afterwards, the next primary
        // finds them here.
        let primary = state
            .in_sync_with()
            .filter(|primary| primary.node == to && self.role.view().counts_for == Some(*primary));
        let Some(sender) = state.senders.get_mut(&to) else { return };
        let Some((ack, applied)) = sender.ack.take() else { return };
        let (in_sync_term, delay) = (primary.map_or(0, |primary| primary.term), applied.elapsed());
        sender.acknowledged = Some(Instant::now());
        let (gained, sealed) = (state.gained, self.state.sealed.load(Ordering::SeqCst));
        self.rpc.send(
            to,
            Channel::Writes,
            Message::Ack(Ack { in_sync_term, gained, sealed, delay, ..ack }),
        );
    }

    /// Says where this node stands, even if there is no new commit.
    fn acknowledge_position(&self, state: &mut State, to: NodeId) {
        let sender = state.senders.entry(to).or_default();
        if let Some(last) = sender.received.map(Received::last) {
            sender.ack.get_or_insert_with(|| {
                (Ack { after: last.number, last, ..Ack::default() }, Instant::now())
            });
        }
        self.acknowledge(state, to);
    }

    fn note_sent(self: &Arc<Self>, from: NodeId, sent: Position) {
        let mut state = self.state.inbox.state.lock();
        self.acknowledge(&mut state, from);
        state
            .senders
            .entry(from)
            .or_default()
            .received
            .get_or_insert(Received::after(sent))
            .expect(sent);
        self.acknowledge_position(&mut state, from);
        drop(state);
        self.get_in_sync();
    }

    /// Fetches the primary's data that is missing here, unless it is in sync. It is in sync afterwards if it has applied
    /// every commit since before that began.
    pub(crate) fn get_in_sync(self: &Arc<Self>) {
        let Some(primary) =
            self.role.view().counts_for.filter(|primary| primary.node != self.rpc.me)
        else {
            return;
        };
        let mut state = self.state.inbox.state.lock();
        let Some(received) = state.senders.get(&primary.node).and_then(|sender| sender.received)
        else {
            return;
        };
        let is_able = || {
            self.membership.view().has_joined()
                && !self.replica.is_full()
                && !self.rpc.has_relay(primary.node)
        };
        let gained = self.gained();
        let is_in_sync = state.in_sync_with() == Some(primary) && state.gained >= gained;
        if state.is_comparing || is_in_sync || !is_able() {
            return;
        }
        state.is_comparing = true;
        let this = Arc::clone(self);
        self.tasks.spawn_loop(async move {
            let mut fetching = std::pin::pin!(this.catch_up_with(primary.node));
            let has_worked = loop {
                let changed = this.role.changed.notified();
                if this.role.view().counts_for != Some(primary) {
                    break None;
                }
                tokio::select! {
                    biased;
                    has_worked = &mut fetching => break Some(has_worked),
                    () = changed => {}
                }
            };
            if has_worked == Some(false) {
                tokio::time::sleep(COMPARE_AGAIN_AFTER).await;
            }
            {
                let mut state = this.state.inbox.state.lock();
                state.is_comparing = false;
                if has_worked == Some(true) {
                    (state.fetched, state.gained) = (Some((primary, received.gap())), gained);
                    this.acknowledge_position(&mut state, primary.node);
                }
            }
            // It may be applying entries, which must not be interrupted.
            if has_worked.is_none() {
                fetching.await;
            } else if gained < this.gained() {
                this.get_in_sync();
            }
        });
    }

    /// Fetches in one pass the data of a peer that is missing here. Returns whether this node has all of it now.
    pub(crate) async fn catch_up_with(&self, node: NodeId) -> bool {
        let remembered = async {
            if self.shard != ShardId::EVERYONE {
                return;
            }
            let response = self.rpc.ask(node, Request::Remembered, self.role.timeout).await;
            if let Some(Response::Payloads(messages)) = response {
                self.deliver(&messages);
            }
        };
        futures_util::future::join(self.pull_from(node), remembered).await.0
    }

    /// The same for the data alone.
    pub(crate) async fn pull_from(&self, node: NodeId) -> bool {
        let Some(peer) = self.membership.view().get(node).map(Peer::from) else { return false };
        let pulled = self.anti_entropy.pull_once(&peer, self.shard).await;
        pulled
            .inspect_err(
                |error| tracing::debug!(peer = %node, %error, "cannot catch up with a node"),
            )
            .is_ok()
    }
}

/// What the sender of a commit has to know.
fn exceptions(commit: &Commit, replies: Vec<Result<WriteReply, ApplyError>>) -> Vec<Exception> {
    let exception = |index, reply| Exception { commit: commit.number, index, reply };
    if commit.term > 0 && replies.iter().any(Result::is_err) {
        return vec![exception(0, None)];
    }
    let is_news = |reply: &Result<_, _>| {
        *reply != Ok(WriteReply::Applied { previous: None })
            && (commit.term == 0 || commit.is_awaited)
    };
    let news = replies.into_iter().enumerate().filter(|(_, reply)| is_news(reply));
    news.map(|(index, reply)| exception(index, reply.ok())).collect()
}
