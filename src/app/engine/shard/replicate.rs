//! Step 5: numbers the commits of this node, sends them to the peers, and keeps track of who has got them.
//!
//! Nothing here waits. What a peer does not acknowledge becomes hints. The other end of the stream is `primary/inbox.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lally_domain::{ClusterView, KeyedEntry, Liveness, NodeId};
use lally_ports::{Ack, Channel, Commit, Exception, Message, Packet, PeerError, PeerStats};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::runtime::settings::transfer_timeout;

use super::shard::Shard;

/// How often commits without an acknowledgement are checked for their timeout.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// The maximum overhead of an entry in a message, besides its key and its value, in bytes.
const FRAMING_BYTES: usize = 48;

#[derive(Default)]
pub(crate) struct Outbox(Mutex<Streams>);

#[derive(Default)]
struct Streams {
    last: u64,
    last_delivery: u64,
    /// How many commits were sent that are not in the store yet.
    unmerged: usize,
    to: BTreeMap<NodeId, Stream>,
}

/// The commits to one peer.
#[derive(Default)]
struct Stream {
    unacknowledged: VecDeque<Sent>,
    /// Commits of the primary that clients wait for. The peer counts for them once it is in sync.
    parked: Vec<(Arc<Receipts>, Vec<Exception>)>,
    /// Whether the peer has said that it is in sync, and in which term. 0 if it may have missed a commit since.
    in_sync_term: u64,
    is_watched: bool,
    stats: PeerStats,
}

struct Sent {
    receipts: Arc<Receipts>,
    at: Instant,
    timeout: Duration,
}

/// A commit, and each peer's acknowledgement of it.
pub(crate) struct Receipts {
    commit: Arc<Commit>,
    /// After this time, no client waits for it.
    until: Instant,
    /// A peer only counts for the quorum if its [`Ack::gained`] is at least this.
    gained: u64,
    pub(crate) state: Mutex<ReceiptState>,
    pub(crate) changed: Notify,
}

pub(crate) struct ReceiptState {
    pub(crate) peers: Vec<(NodeId, Receipt)>,
    /// Hints are delivered from the store, so they have to wait until the commit is there.
    is_merged: bool,
    hints: Vec<(NodeId, Option<usize>)>,
}

pub(crate) enum Receipt {
    Pending,
    /// The peer has the commit. The number is its [`Ack::sealed`].
    Held(Vec<Exception>, u64),
    /// The peer does not count for the quorum, but may have the commit.
    Unknown,
    NotSent,
}

impl Receipts {
    /// Whether the commit consists of plain writes, which need no primary.
    pub(crate) fn is_plain(&self) -> bool {
        self.commit.term == 0
    }

    fn set(&self, peer: NodeId, receipt: Receipt) {
        if let Some((_, known)) = self.state.lock().peers.iter_mut().find(|(id, _)| *id == peer) {
            *known = receipt;
        }
        self.changed.notify_waiters();
    }
}

impl Stream {
    /// Removes and returns the oldest unacknowledged commit, if `is_over` holds for it.
    fn pop_if(&mut self, is_over: impl FnOnce(&Sent) -> bool) -> Option<Sent> {
        self.unacknowledged.front().is_some_and(is_over).then(|| self.unacknowledged.pop_front())?
    }

    /// Keeps a commit of the primary if a client waits for it.
    fn park(&mut self, receipts: Arc<Receipts>, exceptions: Vec<Exception>) {
        if receipts.commit.term > 0 && receipts.commit.is_awaited {
            self.parked.push((receipts, exceptions));
        }
    }
}

impl Outbox {
    /// The number of the last commit.
    pub(crate) fn last(&self) -> u64 {
        self.0.lock().last
    }

    /// Whether a commit was sent that is not in the store yet.
    pub(crate) fn has_unmerged(&self) -> bool {
        self.0.lock().unmerged > 0
    }

    pub(crate) fn forget(&self, has_left: impl Fn(&NodeId) -> bool) {
        self.0.lock().to.retain(|id, it| it.is_watched || !it.parked.is_empty() || !has_left(id));
    }

    /// Whether a commit to this peer is in flight.
    pub(crate) fn is_waiting_for(&self, peer: NodeId) -> bool {
        self.0.lock().to.get(&peer).is_some_and(|stream| !stream.unacknowledged.is_empty())
    }

    pub(crate) fn stats(&self, peer: NodeId) -> PeerStats {
        self.0.lock().to.get(&peer).map_or_else(PeerStats::default, |stream| PeerStats {
            unanswered_write: stream.unacknowledged.front().map(|sent| sent.at.elapsed()),
            ..stream.stats
        })
    }
}

impl Shard {
    /// Sends a commit to the peers, and then its messages, which are also delivered here. `timeout` is how long its clients wait.
    pub(crate) fn replicate(
        self: &Arc<Self>,
        mut commit: Commit,
        messages: &[Bytes],
        is_merged: bool,
        timeout: Duration,
    ) -> Option<Arc<Receipts>> {
        let mut streams = self.state.outbox.0.lock();
        let view = self.membership.view();
        let has_news = !commit.entries.is_empty() || commit.is_awaited;
        let receipts =
            (has_news && self.placement(&view).receivers().next().is_some()).then(|| {
                streams.last += 1;
                commit.number = streams.last;
                streams.unmerged += usize::from(!is_merged);
                let peers =
                    self.placement(&view).receivers().map(|it| (it.id, Receipt::Pending)).collect();
                let state = Mutex::new(ReceiptState { peers, is_merged, hints: Vec::new() });
                let until = Instant::now() + timeout;
                let receipts = Arc::new(Receipts {
                    commit: Arc::new(commit),
                    until,
                    gained: self.gained(),
                    state,
                    changed: Notify::new(),
                });
                self.send_commit(&mut streams, &view, &receipts, timeout);
                receipts
            });
        if !messages.is_empty() {
            // Under the lock, so that all nodes deliver messages in the same order.
            self.deliver(messages);
            let up = view
                .peers()
                .filter(|it| self.rpc.has_relay(it.id) || view.liveness(it.id) != Liveness::Down);
            let up: Vec<_> = up.map(|node| node.id).collect();
            for some in chunks(messages) {
                streams.last_delivery += 1;
                let message = Message::Deliver(streams.last_delivery, some.to_vec());
                self.rpc.send_all(&up, Channel::Writes, message);
            }
        }
        receipts
    }

    /// Delivers messages that belong to no commit, here and on the peers.
    pub(crate) fn publish(self: &Arc<Self>, messages: &[Bytes]) {
        if !messages.is_empty() {
            self.replicate(Commit::default(), messages, true, Duration::ZERO);
        }
    }

    fn send_commit(
        self: &Arc<Self>,
        streams: &mut Streams,
        view: &ClusterView,
        receipts: &Arc<Receipts>,
        time_limit: Duration,
    ) {
        let (commit, at) = (&receipts.commit, Instant::now());
        let bytes: usize = commit.entries.iter().map(KeyedEntry::payload_bytes).sum();
        let timeout = transfer_timeout(bytes, self.peer_timeout.max(time_limit));
        // The peers get a longer one by comparing their data.
        let fits = bytes + commit.entries.len() * FRAMING_BYTES <= Packet::MAX_BYTES;
        let all = || self.placement(view).receivers().map(|node| node.id);
        let up: Vec<_> = all().filter(|id| fits && self.rpc.is_reachable(view, *id)).collect();
        let full = self.rpc.send_all(&up, Channel::Writes, Message::Commit(Arc::clone(commit)));
        for id in all() {
            let stream = streams.to.entry(id).or_default();
            if !up.contains(&id) || full.contains(&id) {
                if view.liveness(id) != Liveness::Down {
                    stream.stats.note_failure(&PeerError::Unreachable(String::new()));
                }
                let is_final = commit.term == 0 || !self.rpc.is_reachable(view, id);
                self.note_missed(
                    id,
                    stream,
                    Arc::clone(receipts),
                    is_final.then_some(Receipt::NotSent),
                );
                continue;
            }
            stream.unacknowledged.push_back(Sent { receipts: Arc::clone(receipts), at, timeout });
            if !std::mem::replace(&mut stream.is_watched, true) {
                self.tasks.spawn(Arc::clone(self).watch_stream(id));
            }
        }
    }

    /// On the primary, replicates repairs that change its data to the peers as a commit. So a peer that is in sync
    /// has all the data that a reply was computed from.
    pub(crate) fn pass_on(self: &Arc<Self>, repairs: &[&KeyedEntry]) {
        let Some(primary) = self.role.view().primary.filter(|primary| primary.node == self.rpc.me)
        else {
            return;
        };
        // Otherwise two primaries would pass an entry back and forth for ever.
        let entries =
            repairs.iter().copied().filter(|it| self.replica.is_new(it)).cloned().collect();
        self.replicate(
            Commit { term: primary.term, entries, ..Commit::default() },
            &[],
            true,
            Duration::ZERO,
        );
    }

    /// Sends the number of the last commit to a peer that may have missed one. Otherwise the peer would only notice
    /// at the next commit.
    pub(crate) fn send_position(&self, to: NodeId, term: u64) {
        // A heartbeat must not wait for a large commit.
        let Some(mut streams) = self.state.outbox.0.try_lock() else { return };
        let last = streams.last;
        let stream = streams.to.entry(to).or_default();
        stream.parked.retain(|(receipts, _)| receipts.until > Instant::now());
        let is_overdue =
            stream.unacknowledged.front().is_some_and(|sent| sent.at.elapsed() > CHECK_EVERY);
        if (stream.in_sync_term != term || is_overdue)
            && self.rpc.is_reachable(&self.membership.view(), to)
        {
            self.rpc.send(to, Channel::Writes, Message::Sent(last));
        }
    }

    /// Stops waiting for peers to get in sync for earlier commits, because this node lost the primary role or has a
    /// new term.
    pub(crate) fn end_term(&self) {
        for (id, stream) in &mut self.state.outbox.0.lock().to {
            stream.parked.drain(..).for_each(|(receipts, _)| receipts.set(*id, Receipt::Unknown));
        }
    }

    pub(crate) fn note_ack(&self, from: NodeId, ack: Ack) {
        let mut streams = self.state.outbox.0.lock();
        let Some(stream) =
            streams.to.get_mut(&from).filter(|_| ack.last.incarnation == self.rpc.incarnation)
        else {
            return;
        };
        let mut exceptions = ack.exceptions.into_iter().peekable();
        while let Some(sent) = stream.pop_if(|it| it.receipts.commit.number <= ack.last.number) {
            let Sent { receipts, at, .. } = sent;
            let Commit { number, term, .. } = *receipts.commit;
            if number <= ack.after {
                stream.stats.note_failure(&PeerError::TimedOut);
                self.note_missed(from, stream, receipts, (term == 0).then_some(Receipt::Unknown));
                continue;
            }
            if number == ack.last.number {
                stream.stats.replies.record(at.elapsed().saturating_sub(ack.delay));
            }
            let earlier = std::iter::from_fn(|| exceptions.next_if(|it| it.commit <= number));
            let own: Vec<_> = earlier.filter(|it| it.commit == number).collect();
            let refused: Vec<_> =
                own.iter().filter(|it| it.reply.is_none()).map(|it| it.index).collect();
            if !refused.is_empty() {
                stream.stats.note_failure(&PeerError::Rejected(String::new()));
            }
            if term == 0 {
                for index in refused {
                    self.hint(from, &receipts, Some(index));
                }
                receipts.set(from, Receipt::Held(own, ack.sealed));
            } else if refused.is_empty() {
                stream.park(receipts, own);
            } else {
                self.note_missed(from, stream, receipts, Some(Receipt::Unknown));
            }
        }
        stream.in_sync_term = if ack.gained < self.gained() { 0 } else { ack.in_sync_term };
        let is_held =
            |commit: &Commit| commit.term == ack.in_sync_term && commit.number <= ack.last.number;
        for (receipts, exceptions) in
            stream.parked.extract_if(.., |(it, _)| is_held(&it.commit) && it.gained <= ack.gained)
        {
            receipts.set(from, Receipt::Held(exceptions, ack.sealed));
        }
    }

    /// Records that a peer missed a commit. Without a `receipt`, clients wait for the peer to get in sync again.
    fn note_missed(
        &self,
        peer: NodeId,
        stream: &mut Stream,
        receipts: Arc<Receipts>,
        receipt: Option<Receipt>,
    ) {
        stream.in_sync_term = 0;
        self.hint(peer, &receipts, None);
        match receipt {
            Some(receipt) => receipts.set(peer, receipt),
            None => stream.park(receipts, Vec::new()),
        }
    }

    /// Keeps a hint for one entry of a commit, or for all.
    fn hint(&self, peer: NodeId, receipts: &Receipts, index: Option<usize>) {
        let mut state = receipts.state.lock();
        if !state.is_merged {
            return state.hints.push((peer, index));
        }
        drop(state);
        let entries = &receipts.commit.entries;
        let missed = index.map_or(Some(&entries[..]), |index| entries.get(index..=index));
        missed.into_iter().flatten().for_each(|write| self.handoff.note(peer, write.key.clone()));
    }

    /// Records that a commit that was sent before it was stored is in the store now, and releases its hints.
    pub(crate) fn note_merged(&self, receipts: &Receipts) {
        self.state.outbox.0.lock().unmerged -= 1;
        let hints = {
            let mut state = receipts.state.lock();
            state.is_merged = true;
            std::mem::take(&mut state.hints)
        };
        for (peer, index) in hints {
            self.hint(peer, receipts, index);
        }
    }

    /// Times out the commits that a peer does not acknowledge. Ends when none is in flight.
    async fn watch_stream(self: Arc<Self>, peer: NodeId) {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let mut streams = self.state.outbox.0.lock();
            let stream = streams.to.entry(peer).or_default();
            let is_gone = !self.rpc.is_reachable(&self.membership.view(), peer);
            while let Some(sent) = stream.pop_if(|it| is_gone || it.at.elapsed() >= it.timeout) {
                stream.stats.note_failure(&PeerError::TimedOut);
                self.note_missed(peer, stream, sent.receipts, Some(Receipt::Unknown));
            }
            stream.is_watched = !stream.unacknowledged.is_empty();
            if !stream.is_watched {
                return;
            }
        }
    }
}

/// Divides messages among packets.
fn chunks(messages: &[Bytes]) -> impl Iterator<Item = &[Bytes]> {
    let mut bytes = 0;
    messages.chunk_by(move |before, _| {
        bytes += before.len();
        bytes < 1 << 20 || {
            bytes = 0;
            false
        }
    })
}
