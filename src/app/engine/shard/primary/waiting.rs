//! Clients that wait for a key, as `BLPOP` does. The primary keeps the lines ([`BlockedClients`]), and each node its clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use lally_domain::types::stream::Awaited;
use lally_domain::{BlockedClient, BlockedClients, Key, NodeId, Ticket, Timestamp};
use lally_ports::{ChangeWaiter, Channel, LineMessage, Message};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::shard::shard::Shard;

#[derive(Default)]
pub(crate) struct Waiters {
    lines: Mutex<BlockedClients>,
    /// The clients of this node, by their numbers.
    clients: Mutex<BTreeMap<u64, Arc<Notify>>>,
    count: AtomicU64,
}

/// A client that waits. It leaves the lines when this is dropped.
pub(crate) struct Waiter {
    path: Arc<Shard>,
    id: u64,
    keys: Vec<Key>,
    since: Timestamp,
    woken: Arc<Notify>,
    /// The primaries at which it has places, with their keys.
    places: BTreeMap<NodeId, Vec<Key>>,
    /// When it has to renew them.
    due: Instant,
    has_turn: bool,
}

impl Waiters {
    /// How many clients of all nodes wait for a key. Only the primary knows.
    pub(crate) fn waiting_for(&self, key: &Key) -> usize {
        self.lines.lock().length(key)
    }
}

impl Shard {
    /// See [`DataApi::wait_for_change`](lally_ports::DataApi::wait_for_change).
    pub(crate) fn wait_for(self: &Arc<Self>, keys: Vec<Key>) -> Waiter {
        let id = self
            .rpc
            .incarnation
            .wrapping_add(self.state.waiters.count.fetch_add(1, Ordering::Relaxed));
        let (woken, since) = (Arc::new(Notify::new()), self.replica.hlc.now());
        self.state.waiters.clients.lock().insert(id, Arc::clone(&woken));
        let (places, due) = (BTreeMap::new(), Instant::now());
        let mut waiter =
            Waiter { path: Arc::clone(self), id, keys, since, woken, places, due, has_turn: false };
        waiter.hold(false);
        waiter
    }

    /// A key has changed that a client may wait for.
    pub(crate) fn note_changed(&self, key: &Key) {
        self.change_lines(|lines, exists| lines.note(&key.whole(), self.role.now(), exists));
    }

    pub(crate) fn expire_waiters(&self) {
        self.change_lines(|lines, exists| lines.expire(self.role.now(), exists));
    }

    pub(crate) fn handle_line(&self, node: NodeId, id: u64, message: LineMessage) {
        let (ticket, now) = (Ticket { node, id }, self.role.now());
        match message {
            LineMessage::Wake => self
                .state
                .waiters
                .clients
                .lock()
                .get(&id)
                .into_iter()
                .for_each(|it| it.notify_one()),
            LineMessage::Hold { keys, since, is_renewal } => {
                self.change_lines(|lines, exists| {
                    lines.hold(BlockedClient { ticket, since, is_renewal }, &keys, now, exists)
                });
            }
            LineMessage::Pass | LineMessage::Leave => {
                self.change_lines(|lines, exists| {
                    lines.pass(ticket, message == LineMessage::Leave, now, exists)
                });
            }
        }
    }

    fn change_lines(
        &self,
        change: impl FnOnce(&mut BlockedClients, &dyn Fn(&Key) -> bool) -> Vec<Ticket>,
    ) {
        let mut lines = self.state.waiters.lines.lock();
        // Before the keys are looked at, so that no change is missed.
        self.replica.feed.set_awaited(true);
        let woken = change(&mut lines, &|key| self.is_ready(key));
        self.replica.feed.set_awaited(lines.count() > 0);
        drop(lines);
        for Ticket { node, id } in woken {
            self.send_line(node, id, LineMessage::Wake);
        }
    }

    fn is_ready(&self, line: &Key) -> bool {
        let Some(member) = line.member() else { return self.replica.key_type(line).is_some() };
        Awaited::is_ready(
            member,
            self.replica.store().record(line).as_ref(),
            self.replica.hlc.now(),
        )
    }

    fn send_line(&self, to: NodeId, id: u64, message: LineMessage) {
        if to == self.rpc.me {
            self.handle_line(to, id, message);
        } else {
            self.rpc.send(to, Channel::Writes, Message::Line(id, message));
        }
    }
}

impl Waiter {
    fn primaries(&self) -> BTreeMap<NodeId, Vec<Key>> {
        let (shards, layout) = (self.path.shards.upgrade(), self.path.membership.layout());
        let mut primaries = BTreeMap::<_, Vec<_>>::new();
        for key in &self.keys {
            if let Some(primary) =
                shards.as_ref().and_then(|it| it.primary_of(layout.shard_of_key(key)))
            {
                primaries.entry(primary).or_default().push(key.clone());
            }
        }
        primaries
    }

    fn hold(&mut self, is_renewal: bool) {
        let primaries = self.primaries();
        for (primary, _) in
            self.places.iter().filter(|(primary, keys)| primaries.get(primary) != Some(keys))
        {
            // That node may get the role again.
            self.path.send_line(*primary, self.id, LineMessage::Leave);
        }
        (self.places, self.due) = (primaries, Instant::now() + BlockedClients::RENEWED_EVERY);
        for (primary, keys) in self.places.clone() {
            self.path.send_line(
                primary,
                self.id,
                LineMessage::Hold { keys, since: self.since, is_renewal },
            );
        }
    }

    fn send(&self, message: &LineMessage) {
        for primary in self.places.keys() {
            self.path.send_line(*primary, self.id, message.clone());
        }
    }
}

#[async_trait]
impl ChangeWaiter for Waiter {
    async fn next(&mut self) {
        if std::mem::take(&mut self.has_turn) {
            self.send(&LineMessage::Pass);
        }
        let Some(shards) = self.path.shards.upgrade() else { return };
        loop {
            let changed = shards.changed.notified();
            if self.places != self.primaries() || Instant::now() >= self.due {
                self.hold(true);
            }
            tokio::select! {
                biased;
                () = self.woken.notified() => break,
                () = changed => {}
                () = sleep_until(self.due) => {}
            }
        }
        self.has_turn = true;
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.path.state.waiters.clients.lock().remove(&self.id);
        self.send(&LineMessage::Leave);
    }
}
