//! Clients that wait for a key, as `BLPOP` does. The home node keeps the lines ([`WaitingLines`]), and each node its clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::app::write::write_path::WritePath;
use crate::domain::data::stream::Awaited;
use crate::domain::{Key, NodeId, Ticket, Timestamp, WaitingLines};
use crate::ports::{ChangeWaiter, Lane, LineMessage, Message};

#[derive(Default)]
pub(crate) struct Waiters {
    lines: Mutex<WaitingLines>,
    /// The clients of this node, by their numbers.
    clients: Mutex<BTreeMap<u64, Arc<Notify>>>,
    count: AtomicU64,
}

/// A client that waits. It leaves the lines when this is dropped.
pub(crate) struct Waiter {
    path: Arc<WritePath>,
    id: u64,
    keys: Vec<Key>,
    since: Timestamp,
    woken: Arc<Notify>,
    /// The home nodes at which it has places, with their keys.
    places: BTreeMap<NodeId, Vec<Key>>,
    /// When it has to renew them.
    due: Instant,
    has_turn: bool,
}

impl Waiters {
    /// How many clients of all nodes wait for a key. Only the home node knows.
    pub(crate) fn waiting_for(&self, key: &Key) -> usize {
        self.lines.lock().length(key)
    }
}

impl WritePath {
    /// See [`ClientApi::wait_for_change`](crate::ports::ClientApi::wait_for_change).
    pub(crate) fn wait_for(self: &Arc<Self>, keys: Vec<Key>) -> Waiter {
        let id =
            self.mail.life.wrapping_add(self.state.waiters.count.fetch_add(1, Ordering::Relaxed));
        let (woken, since) = (Arc::new(Notify::new()), self.replica.hlc.now());
        self.state.waiters.clients.lock().insert(id, Arc::clone(&woken));
        let (places, due) = (BTreeMap::new(), Instant::now());
        let mut waiter =
            Waiter { path: Arc::clone(self), id, keys, since, woken, places, due, has_turn: false };
        waiter.hold(false);
        waiter
    }

    /// A key has changed that somebody may wait for.
    pub(crate) fn note_changed(&self, key: &Key) {
        self.change_lines(|lines, lives| lines.note(&key.whole(), self.role.now(), lives));
    }

    pub(super) fn expire_waiters(&self) {
        self.change_lines(|lines, lives| lines.expire(self.role.now(), lives));
    }

    pub(super) fn handle_line(&self, node: NodeId, id: u64, message: LineMessage) {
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
                self.change_lines(|lines, lives| {
                    lines.hold((ticket, since, is_renewal), &keys, now, lives)
                });
            }
            LineMessage::Pass | LineMessage::Leave => {
                self.change_lines(|lines, lives| {
                    lines.pass(ticket, message == LineMessage::Leave, now, lives)
                });
            }
        }
    }

    fn change_lines(
        &self,
        change: impl FnOnce(&mut WaitingLines, &dyn Fn(&Key) -> bool) -> Vec<Ticket>,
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
        if to == self.mail.me {
            self.handle_line(to, id, message);
        } else {
            self.mail.send(to, Lane::Writes, Message::Line(id, message));
        }
    }
}

impl Waiter {
    fn homes(&self) -> BTreeMap<NodeId, Vec<Key>> {
        let (shards, layout) = (self.path.shards.upgrade(), self.path.members.layout());
        let mut homes = BTreeMap::<_, Vec<_>>::new();
        for key in &self.keys {
            if let Some(home) = shards.as_ref().and_then(|it| it.home_of(layout.shard_of_key(key)))
            {
                homes.entry(home).or_default().push(key.clone());
            }
        }
        homes
    }

    fn hold(&mut self, is_renewal: bool) {
        let homes = self.homes();
        for (home, _) in self.places.iter().filter(|(home, keys)| homes.get(home) != Some(keys)) {
            // That node may get the role again.
            self.path.send_line(*home, self.id, LineMessage::Leave);
        }
        (self.places, self.due) = (homes, Instant::now() + WaitingLines::RENEWED_EVERY);
        for (home, keys) in self.places.clone() {
            self.path.send_line(
                home,
                self.id,
                LineMessage::Hold { keys, since: self.since, is_renewal },
            );
        }
    }

    fn send(&self, message: &LineMessage) {
        for home in self.places.keys() {
            self.path.send_line(*home, self.id, message.clone());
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
            if self.places != self.homes() || Instant::now() >= self.due {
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
