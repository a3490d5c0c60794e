//! `Clients`: the connections of this node, for `CLIENT LIST` and `CLIENT KILL`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::pubsub::messages::{Delivery, Mailbox};

/// The state of a connection that other connections can see and act on.
#[derive(Debug)]
pub(crate) struct ClientInfo {
    pub(crate) id: u64,
    pub(crate) addr: String,
    pub(crate) local_addr: String,
    pub(crate) since: Instant,
    pub(crate) db: AtomicU32,
    pub(crate) is_resp3: std::sync::atomic::AtomicBool,
    pub(crate) texts: Mutex<ClientTexts>,
    pub(crate) mailbox: OnceLock<Mailbox>,
    /// Ends the connection.
    pub(crate) kill: CancellationToken,
    /// Wakes the client from a blocking command.
    unblock: Notify,
    unblock_mode: Mutex<Unblock>,
    pub(crate) is_blocked: std::sync::atomic::AtomicBool,
    pub(crate) is_subscribed: std::sync::atomic::AtomicBool,
    pub(crate) has_ended: std::sync::atomic::AtomicBool,
}

/// The names that a client has set for itself, and its state after its last command.
#[derive(Debug, Default, Clone)]
pub(crate) struct ClientTexts {
    pub(crate) name: String,
    pub(crate) library: String,
    pub(crate) library_version: String,
    pub(crate) last_command: &'static str,
    pub(crate) last_active: Option<Instant>,
    /// The number of subscribed channels.
    pub(crate) channels: usize,
    /// The number of subscribed patterns.
    pub(crate) patterns: usize,
    /// The number of subscribed shard channels.
    pub(crate) shard_channels: usize,
    /// The number of commands queued in the client's transaction. `None` outside a transaction.
    pub(crate) queued: Option<usize>,
    pub(crate) watched: usize,
    /// The `REDIRECT` id for invalidations. `Some` if the client tracks keys.
    pub(crate) redirect: Option<u64>,
    pub(crate) is_monitor: bool,
    /// The name of the client's token.
    pub(crate) token: Option<String>,
}

/// How `CLIENT UNBLOCK` ends a blocking command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unblock {
    Timeout,
    Error,
}

/// A client counts as blocked until this is dropped.
pub(crate) struct Blocked(Arc<ClientInfo>);

impl Drop for Blocked {
    fn drop(&mut self) {
        self.0.is_blocked.store(false, Ordering::Relaxed);
    }
}

impl ClientTexts {
    /// The name of the client's token. Without one, it is the default user of Redis.
    pub(crate) fn user(&self) -> &str {
        self.token.as_deref().unwrap_or("default")
    }
}

impl ClientInfo {
    pub(crate) fn is_gone(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    pub(crate) fn is_user(&self, name: &[u8]) -> bool {
        self.texts.lock().user().as_bytes() == name
    }

    /// Enqueues a delivery if the connection can receive pushes. Closes the connection if its mailbox is full.
    pub(crate) fn deliver(&self, delivery: Delivery) {
        let can_push =
            self.is_resp3.load(Ordering::Relaxed) || self.is_subscribed.load(Ordering::Relaxed);
        if let Some(mailbox) = self.mailbox.get().filter(|_| can_push) {
            mailbox.put(delivery, true);
        }
    }

    /// Marks the client as blocked until the result is dropped.
    pub(crate) fn block(self: &Arc<Self>) -> Blocked {
        // A `CLIENT UNBLOCK` that came too late for the last wait must not end this one.
        self.unblock.notified().now_or_never();
        self.is_blocked.store(true, Ordering::Relaxed);
        Blocked(Arc::clone(self))
    }

    /// Completes when another client unblocks this one with `CLIENT UNBLOCK`. Cancel safe.
    pub(crate) async fn unblocked(&self) -> Unblock {
        self.unblock.notified().await;
        *self.unblock_mode.lock()
    }

    /// Ends the blocking command of this client.
    pub(crate) fn unblock(&self, mode: Unblock) {
        *self.unblock_mode.lock() = mode;
        self.unblock.notify_one();
    }

    /// Records the last command and its time, for `CLIENT LIST`.
    pub(crate) fn show_command(&self, name: &'static str, begun: Instant) {
        let mut shown = self.texts.lock();
        (shown.last_command, shown.last_active) = (name, Some(begun));
    }

    /// Whether the client has this `TYPE`, as in `CLIENT LIST` and `CLIENT KILL`.
    pub(crate) fn has_type(&self, name: &[u8]) -> bool {
        name.eq_ignore_ascii_case(if self.is_subscribed.load(Ordering::Relaxed) {
            b"pubsub"
        } else {
            b"normal"
        })
    }

    /// A line of `CLIENT LIST`.
    pub(crate) fn line(&self) -> String {
        let texts = self.texts.lock().clone();
        let user = texts.user().replace(|c: char| c.is_whitespace() || c.is_control(), "_");
        let ClientTexts { name, library, library_version, last_command, .. } = texts;
        let Self { id, addr, local_addr, .. } = self;
        let age = self.since.elapsed().as_secs();
        let db = self.db.load(Ordering::Relaxed);
        let version = if self.is_resp3.load(Ordering::Relaxed) { 3 } else { 2 };
        let states = [
            (texts.is_monitor, 'O'),
            (self.is_subscribed.load(Ordering::Relaxed), 'P'),
            (texts.queued.is_some(), 'x'),
            (self.is_blocked.load(Ordering::Relaxed), 'b'),
            (texts.redirect.is_some(), 't'),
        ];
        let flags: String = states.iter().filter(|it| it.0).map(|it| it.1).collect();
        let flags = if flags.is_empty() { "N" } else { &flags };
        let idle = texts.last_active.unwrap_or(self.since).elapsed().as_secs();
        let ClientTexts { channels, patterns, shard_channels, watched, .. } = texts;
        let multi = texts.queued.map_or(-1, usize::cast_signed);
        let redirect = texts.redirect.map_or(-1, u64::cast_signed);
        let command = if last_command.is_empty() { "NULL" } else { last_command };
        format!(
            "id={id} addr={addr} laddr={local_addr} fd=0 name={name} age={age} idle={idle} flags={flags} db={db} sub={channels} psub={patterns} \
             ssub={shard_channels} multi={multi} watch={watched} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r \
             cmd={command} user={user} redir={redirect} resp={version} lib-name={library} lib-ver={library_version}"
        )
    }
}

/// All Redis connections of this node.
#[derive(Debug)]
pub(crate) struct Clients {
    last_id: AtomicU64,
    connected: Mutex<BTreeMap<u64, Arc<ClientInfo>>>,
}

impl Clients {
    /// Ids begin with 20 bits of this random number, so that they differ between nodes. They stay below 2^53 for JavaScript.
    pub(crate) fn new(random: u64) -> Self {
        Self { last_id: AtomicU64::new((random % (1 << 20)) << 32), connected: Mutex::default() }
    }

    /// Registers a client. Cancelling `close` closes its connection, and all other connections.
    pub(crate) fn connect(
        &self,
        addr: String,
        local_addr: String,
        close: &CancellationToken,
    ) -> Arc<ClientInfo> {
        let client = Arc::new(ClientInfo {
            id: self.last_id.fetch_add(1, Ordering::Relaxed) + 1,
            addr,
            local_addr,
            since: Instant::now(),
            db: AtomicU32::new(0),
            is_resp3: false.into(),
            texts: Mutex::default(),
            mailbox: OnceLock::new(),
            kill: close.child_token(),
            unblock: Notify::new(),
            unblock_mode: Mutex::new(Unblock::Timeout),
            is_blocked: false.into(),
            is_subscribed: false.into(),
            has_ended: false.into(),
        });
        self.connected.lock().insert(client.id, Arc::clone(&client));
        client
    }

    pub(crate) fn disconnect(&self, id: u64) {
        self.connected.lock().remove(&id);
    }

    pub(crate) fn all(&self) -> Vec<Arc<ClientInfo>> {
        self.connected.lock().values().cloned().collect()
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<ClientInfo>> {
        self.connected.lock().get(&id).cloned()
    }
}
