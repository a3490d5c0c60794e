//! `Subscriptions`: what one client has subscribed to, and the messages for it. Also `PUBSUB`.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use lally_clients::access::AuthorizedClient;
use lally_domain::{Access, QuorumSpec};
use lally_ports::RequestOptions;
use tokio::sync::mpsc;

use crate::execution::batch::{Batch, Caller};
use crate::execution::watched::WatchedKeys;
use crate::protocol::glob::Glob;
use crate::protocol::reply::{CommandError, Reply};
use crate::server::clients::ClientInfo;
use crate::server::services::Services;
use crate::server::shared::Shared;
use crate::table::command::Command;
use crate::table::permissions::check_access;
use crate::table::subcommands::unknown_subcommand;

use super::messages::{Delivery, Kind, Mailbox, check_name, held_bytes};

/// The maximum number of channels and patterns of a client.
const MAX_SUBSCRIPTIONS: usize = 65_536;

/// How long a subscriber waits for messages that are in flight from the primary.
const MESSAGE_WAIT_TIMEOUT: Duration = Duration::from_millis(250);

/// Replies are flushed once they reach this size, even if more commands or messages are pending.
pub(crate) const REPLY_FLUSH_BYTES: usize = 256 * 1_024;

/// Where the messages of a client are written.
pub(crate) struct Recipient<'a> {
    pub(crate) reply: &'a mut Reply,
    /// The client's permissions. Messages are dropped if it is not authenticated.
    pub(crate) client: Option<&'a AuthorizedClient>,
}

/// The subscriptions of one client, and the queue of its messages and invalidations.
pub(crate) struct Subscriptions {
    services: Arc<Services>,
    info: Arc<ClientInfo>,
    /// The channels and patterns, by kind. No set is empty.
    topics: BTreeMap<Kind, BTreeSet<Bytes>>,
    /// The memory that `topics` uses.
    bytes: usize,
    mailbox: Mailbox,
    receiver: mpsc::Receiver<Delivery>,
    /// Whether the reply to `EXEC` is being written. Messages must not be inserted into it.
    pub(crate) is_in_exec: bool,
    /// Whether the current command directly follows another subscription change in a pipeline.
    pub(crate) follows_change: bool,
    /// Whether another subscription change directly follows the current one. Such commands share their round trips.
    /// Celery pipelines many, and relies on them at once.
    pub(crate) precedes_change: bool,
}

impl Subscriptions {
    pub(crate) fn new(services: Arc<Services>, info: Arc<ClientInfo>) -> Self {
        let (mailbox, receiver) = Mailbox::new(&services.shared.reply_budget, info.kill.clone());
        info.mailbox.get_or_init(|| mailbox.clone());
        Self {
            services,
            info,
            topics: BTreeMap::new(),
            bytes: 0,
            mailbox,
            receiver,
            is_in_exec: false,
            follows_change: false,
            precedes_change: false,
        }
    }

    /// Whether the client has no subscription of any kind, including `MONITOR`.
    pub(crate) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Whether the client subscribes to a channel, a pattern or a shard channel.
    pub(crate) fn is_subscribed(&self) -> bool {
        self.topics.first_key_value().is_some_and(|(kind, _)| *kind <= Kind::Shard)
    }

    /// The memory that the subscriptions use.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Subscribes to all of these channels or patterns, or to none if it fails.
    /// `state_bytes` is the memory that the session already holds.
    pub(crate) fn subscribe(
        &mut self,
        command: &Command,
        kind: Kind,
        args: &[&[u8]],
        state_bytes: usize,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        self.check_limits(&args[1..], kind, state_bytes)?;
        let names: Vec<Bytes> = args[1..].iter().map(|name| Bytes::copy_from_slice(name)).collect();
        if kind == Kind::Pattern {
            self.services.shared.subscribers.add_patterns(&names, self.info.id, &self.mailbox)?;
        }
        for name in names {
            self.join(kind, &name);
            self.confirm(kind, command, Some(&name), reply);
        }
        Ok(())
    }

    /// Adds a subscription. A pattern must already be registered in the node's `Subscribers`.
    pub(crate) fn join(&mut self, kind: Kind, name: &Bytes) {
        if kind != Kind::Pattern {
            let subscribers = &self.services.shared.subscribers;
            subscribers.add_channel((kind, name.clone()), self.info.id, self.mailbox.clone());
        }
        if self.topics.entry(kind).or_default().insert(name.clone()) {
            self.bytes += held_bytes(name);
        }
    }

    /// Ends a subscription.
    pub(crate) fn leave(&mut self, kind: Kind, name: &Bytes, to: &mut Recipient<'_>) {
        self.services.shared.subscribers.remove(&(kind, name.clone()), self.info.id);
        // Deliver pending messages before the subscription ends. Afterwards, the client would mistake them for replies.
        self.take_all_messages(to);
        if self.topics.get_mut(&kind).is_some_and(|names| names.remove(name)) {
            self.bytes -= held_bytes(name);
        }
        self.topics.retain(|_, names| !names.is_empty());
    }

    /// How many subscriptions of this kind the client has.
    pub(crate) fn count(&self, kind: Kind) -> usize {
        self.topics.get(&kind).map_or(0, BTreeSet::len)
    }

    /// Reports subscription changes to the other nodes, and waits until they count them.
    pub(crate) async fn report(&self) {
        self.services.shared.report_subscriptions(self.services.api.as_ref(), false).await;
    }

    /// Whether this access would allow all subscriptions that the client has.
    pub(crate) fn are_allowed(&self, access: &Access) -> bool {
        let allows = |name: &[u8], argument: &Bytes| {
            Command::find(name)
                .is_some_and(|it| check_access(access, it, &[name, argument]).is_ok())
        };
        self.topics.iter().all(|(kind, names)| {
            let command = match kind {
                Kind::Channel => "subscribe",
                Kind::Pattern => "psubscribe",
                Kind::Shard => "ssubscribe",
                Kind::Monitor => "monitor",
                Kind::Broadcast => "client",
            };
            names.iter().all(|name| allows(command.as_bytes(), name))
        })
    }

    fn check_limits(
        &self,
        names: &[&[u8]],
        kind: Kind,
        state_bytes: usize,
    ) -> Result<(), CommandError> {
        names.iter().try_for_each(|name| check_name(name))?;
        let held = self.topics.get(&kind);
        let new = names.iter().filter(|name| held.is_none_or(|held| !held.contains(**name)));
        self.services.check_room(state_bytes, new.clone().map(|name| held_bytes(name)).sum())?;
        if self.topics.values().map(BTreeSet::len).sum::<usize>() + new.count() > MAX_SUBSCRIPTIONS
        {
            let limit = format!("a connection can have at most {MAX_SUBSCRIPTIONS} subscriptions");
            return Err(format!("ERR {limit}; use patterns, or another connection").into());
        }
        Ok(())
    }

    /// Ends the subscriptions that `args` names, or all of this kind if it names none.
    pub(crate) fn unsubscribe(
        &mut self,
        command: &Command,
        kind: Kind,
        args: &[&[u8]],
        to: &mut Recipient<'_>,
    ) {
        let names: Vec<Bytes> = match &args[1..] {
            [] => self.topics.get(&kind).into_iter().flatten().cloned().collect(),
            names => names.iter().map(|name| Bytes::copy_from_slice(name)).collect(),
        };
        if names.is_empty() {
            self.confirm(kind, command, None, to.reply);
        }
        for name in names {
            self.leave(kind, &name, to);
            self.confirm(kind, command, Some(&name), to.reply);
        }
    }

    /// Writes the reply for one channel or pattern.
    fn confirm(&self, kind: Kind, command: &Command, name: Option<&Bytes>, reply: &mut Reply) {
        reply.push(3);
        reply.short_bulk(command.name);
        match name {
            Some(name) => reply.short_bulk(name),
            None => reply.null(),
        }
        self.info.is_subscribed.store(self.is_subscribed(), Ordering::Relaxed);
        reply.count(match kind {
            Kind::Shard => self.count(kind),
            _ => self.count(Kind::Channel) + self.count(Kind::Pattern),
        });
    }

    /// Receives all messages whose `PUBLISH` has returned, on any node. They arrive before the response to any write,
    /// so this sends an empty one.
    pub(crate) async fn await_messages(&mut self, caller: Caller, to: &mut Recipient<'_>) {
        let mut empty = Batch::of(&self.services.shared, caller, &[]);
        empty.watched = Some(WatchedKeys::new());
        let options = RequestOptions {
            quorum: Some(QuorumSpec::ONE),
            timeout: Some(MESSAGE_WAIT_TIMEOUT),
            ..RequestOptions::default()
        };
        // Without a primary, nothing is published.
        self.services.api.run(Arc::new(empty), options).await.ok();
        self.take_all_messages(to);
    }

    /// Waits for the next message. Cancel safe.
    pub(crate) async fn receive(&mut self) -> Option<Delivery> {
        self.receiver.recv().await.inspect(|message| self.mailbox.note_taken(message))
    }

    /// Writes the messages that have arrived, until the replies should be flushed.
    pub(crate) fn take_messages(&mut self, to: &mut Recipient<'_>) {
        while to.reply.len() < REPLY_FLUSH_BYTES && self.take_message(to) {}
    }

    fn take_all_messages(&mut self, to: &mut Recipient<'_>) {
        if self.is_in_exec {
            return;
        }
        for _ in 0..self.receiver.len() {
            self.take_message(to);
        }
    }

    /// Writes the next message. Returns `false` if there is none.
    fn take_message(&mut self, to: &mut Recipient<'_>) -> bool {
        let Ok(message) = self.receiver.try_recv() else { return false };
        self.mailbox.note_taken(&message);
        self.push_message(&message, to);
        true
    }

    /// Writes the parts of a message that the client may see.
    pub(crate) fn push_message(&self, message: &Delivery, to: &mut Recipient<'_>) {
        if let Some(client) = to.client {
            message.push(to.reply, &client.access(), self.is_subscribed());
        }
    }

    /// Ends all subscriptions, and drops pending messages.
    pub(crate) fn clear(&mut self) {
        let shared = &self.services.shared;
        self.info.is_subscribed.store(false, Ordering::Relaxed);
        self.bytes = 0;
        for (kind, names) in std::mem::take(&mut self.topics) {
            for name in names {
                shared.subscribers.remove(&(kind, name), self.info.id);
            }
            shared.subscriber_counts.changed.notify_one();
        }
        while let Ok(message) = self.receiver.try_recv() {
            self.mailbox.note_taken(&message);
        }
    }
}

/// Implements `PUBSUB`, for the subscribers of all nodes.
pub(crate) fn pubsub(
    shared: &Shared,
    access: &Access,
    args: &[&[u8]],
    reply: &mut Reply,
) -> Result<(), CommandError> {
    let Shared { subscribers, subscriber_counts, .. } = shared;
    let name = args[1].to_ascii_uppercase();
    let kind = if name.starts_with(b"SHARD") { Kind::Shard } else { Kind::Channel };
    match (name.as_slice(), &args[2..]) {
        (b"CHANNELS" | b"SHARDCHANNELS", rest @ ([] | [_])) => {
            let pattern = Glob::new(rest.first().copied().unwrap_or(b"*"))?;
            let mut channels = subscriber_counts.channels(kind);
            channels.extend(subscribers.channels(kind));
            channels.retain(|name| pattern.matches(name) && access.covers_name(name));
            reply.strings(&Vec::from_iter(channels));
        }
        (b"NUMSUB" | b"SHARDNUMSUB", channels) => {
            reply.array(2 * channels.len());
            for channel in channels {
                reply.bulk(channel);
                let channel = &(kind, Bytes::copy_from_slice(channel));
                reply.integer(
                    (subscribers.of_channel(channel) as u64
                        + subscriber_counts.of_channel(channel))
                    .cast_signed(),
                );
            }
        }
        (b"NUMPAT", []) => {
            let mut patterns = subscriber_counts.patterns();
            patterns.extend(subscribers.patterns());
            reply.count(patterns.len());
        }
        _ => return Err(unknown_subcommand("pubsub", args[1])),
    }
    Ok(())
}
