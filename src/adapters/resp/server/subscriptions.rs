//! `SUBSCRIBE` and its relatives.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::adapters::resp::commands::command::Command;
use crate::adapters::resp::commands::permissions::check_access;
use crate::adapters::resp::commands::subcommands::unknown_subcommand;
use crate::adapters::resp::commands::watched::WatchedKeys;
use crate::adapters::resp::protocol::glob::Glob;
use crate::adapters::resp::protocol::reply::CommandError;
use crate::domain::{Access, QuorumSpec};
use crate::ports::RequestOptions;

use super::messages::{Delivery, Kind, check_name, held_bytes};
use super::session::{Flow, SENT_BYTES, Session};
use super::shared::Shared;

/// The maximum number of channels and patterns of a client.
const MAX_SUBSCRIPTIONS: usize = 65_536;

/// How long a subscriber waits for messages that are on their way from the home node.
const MESSAGES_WITHIN: Duration = Duration::from_millis(250);

/// What a command such as `PSUBSCRIBE` is about, and its name in lower case.
fn kind_of(command: &[u8]) -> (Kind, String) {
    let name = String::from_utf8_lossy(command).to_lowercase();
    let kind = match name.as_str() {
        "psubscribe" | "punsubscribe" => Kind::Pattern,
        "ssubscribe" | "sunsubscribe" => Kind::Shard,
        _ => Kind::Channel,
    };
    (kind, name)
}

impl Session {
    /// `SUBSCRIBE`, `UNSUBSCRIBE` and their relatives.
    pub(super) async fn change_subscriptions(
        &mut self,
        a: &[&[u8]],
        adds: bool,
    ) -> Result<(), CommandError> {
        // Meanwhile, other shards would publish messages that the client expects.
        let is_urgent = adds && self.services.api.layout().is_partitioned();
        if !self.follows_subscription && !is_urgent {
            self.await_messages().await;
        }
        if adds {
            self.subscribe(a)?;
        } else {
            self.unsubscribe(a);
        }
        if !self.precedes_subscription {
            self.report_subscriptions().await;
        }
        Ok(())
    }

    /// Subscribes to all of these channels or patterns. After an error, it has subscribed to none.
    pub(super) fn subscribe(&mut self, a: &[&[u8]]) -> Result<(), CommandError> {
        let (kind, command) = kind_of(a[0]);
        self.check_subscriptions(&a[1..], kind)?;
        let names: Vec<Bytes> = a[1..].iter().map(|name| Bytes::copy_from_slice(name)).collect();
        if kind == Kind::Pattern {
            self.services.shared.subscribers.add_patterns(&names, self.info.id, &self.inbox.0)?;
        }
        for name in names {
            self.join(kind, &name);
            self.tell_subscription(kind, &command, Some(&name));
        }
        Ok(())
    }

    /// Adds a subscription. A pattern must be known to the subscribers of the node already.
    pub(super) fn join(&mut self, kind: Kind, name: &Bytes) {
        if kind != Kind::Pattern {
            let subscribers = &self.services.shared.subscribers;
            subscribers.add_channel((kind, name.clone()), self.info.id, self.inbox.0.clone());
        }
        if self.topics.entry(kind).or_default().insert(name.clone()) {
            self.subscribed_bytes += held_bytes(name);
        }
    }

    /// Ends a subscription.
    pub(super) fn leave(&mut self, kind: Kind, name: &Bytes) {
        self.services.shared.subscribers.remove(&(kind, name.clone()), self.info.id);
        // All that have arrived come before the end of the subscription. Later, they would be taken for replies.
        self.take_all_messages();
        if self.topics.get_mut(&kind).is_some_and(|names| names.remove(name)) {
            self.subscribed_bytes -= held_bytes(name);
        }
        self.topics.retain(|_, names| !names.is_empty());
    }

    /// How many subscriptions of this kind the client has.
    pub(super) fn subscriptions(&self, kind: Kind) -> usize {
        self.topics.get(&kind).map_or(0, BTreeSet::len)
    }

    /// Returns when the other nodes count the subscriptions of this client.
    pub(super) async fn report_subscriptions(&self) {
        self.services.shared.report_subscriptions(self.services.api.as_ref(), false).await;
    }

    /// Whether this access would allow all subscriptions that the client has.
    pub(super) fn may_keep_subscriptions(&self, access: &Access) -> bool {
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

    fn check_subscriptions(&self, names: &[&[u8]], kind: Kind) -> Result<(), CommandError> {
        names.iter().try_for_each(|name| check_name(name))?;
        let held = self.topics.get(&kind);
        let new = names.iter().filter(|name| held.is_none_or(|held| !held.contains(**name)));
        self.check_room(new.clone().map(|name| held_bytes(name)).sum())?;
        if self.topics.values().map(BTreeSet::len).sum::<usize>() + new.count() > MAX_SUBSCRIPTIONS
        {
            let limit = format!("a connection can have at most {MAX_SUBSCRIPTIONS} subscriptions");
            return Err(format!("ERR {limit}; use patterns, or another connection").into());
        }
        Ok(())
    }

    pub(super) fn unsubscribe(&mut self, a: &[&[u8]]) {
        let (kind, command) = kind_of(a[0]);
        let names: Vec<Bytes> = match &a[1..] {
            [] => self.topics.get(&kind).into_iter().flatten().cloned().collect(),
            names => names.iter().map(|name| Bytes::copy_from_slice(name)).collect(),
        };
        if names.is_empty() {
            self.tell_subscription(kind, &command, None);
        }
        for name in names {
            self.leave(kind, &name);
            self.tell_subscription(kind, &command, Some(&name));
        }
    }

    fn tell_subscription(&mut self, kind: Kind, command: &str, name: Option<&Bytes>) {
        self.reply.push(3);
        self.reply.short_bulk(command);
        match name {
            Some(name) => self.reply.short_bulk(name),
            None => self.reply.null(),
        }
        self.info.is_subscribed.store(self.is_subscribed(), Ordering::Relaxed);
        self.reply.count(match kind {
            Kind::Shard => self.subscriptions(kind),
            _ => self.subscriptions(Kind::Channel) + self.subscriptions(Kind::Pattern),
        });
    }

    pub(super) fn pubsub(&mut self, a: &[&[u8]]) -> Result<(), CommandError> {
        let Shared { subscribers, census, .. } = &*self.services.shared;
        let name = a[1].to_ascii_uppercase();
        let kind = if name.starts_with(b"SHARD") { Kind::Shard } else { Kind::Channel };
        match (name.as_slice(), &a[2..]) {
            (b"CHANNELS" | b"SHARDCHANNELS", rest @ ([] | [_])) => {
                let pattern = Glob::new(rest.first().copied().unwrap_or(b"*"))?;
                let (mut channels, access) = (census.channels(kind), self.access());
                channels.extend(subscribers.channels(kind));
                channels.retain(|name| pattern.matches(name) && access.covers_name(name));
                self.reply.strings(&Vec::from_iter(channels));
            }
            (b"NUMSUB" | b"SHARDNUMSUB", channels) => {
                self.reply.array(2 * channels.len());
                for channel in channels {
                    self.reply.bulk(channel);
                    let channel = &(kind, Bytes::copy_from_slice(channel));
                    self.reply.integer(
                        (subscribers.of_channel(channel) as u64 + census.of_channel(channel))
                            .cast_signed(),
                    );
                }
            }
            (b"NUMPAT", []) => {
                let mut patterns = census.patterns();
                patterns.extend(subscribers.patterns());
                self.reply.count(patterns.len());
            }
            _ => return Err(unknown_subcommand("pubsub", a[1])),
        }
        Ok(())
    }

    /// Takes in all messages whose `PUBLISH` has returned, also through another node. They are ahead of the answer to any write.
    pub(super) async fn await_messages(&mut self) {
        let mut empty = self.batch_of(&[]);
        empty.watched = Some(WatchedKeys::new());
        let options = RequestOptions {
            quorum: Some(QuorumSpec::ONE),
            timeout: Some(MESSAGES_WITHIN),
            ..RequestOptions::default()
        };
        // Without a home node, nothing is published.
        self.services.api.run(Arc::new(empty), options).await.ok();
        self.take_all_messages();
    }

    fn take_all_messages(&mut self) {
        if self.is_in_exec {
            return;
        }
        for _ in 0..self.inbox.1.len() {
            self.take_message();
        }
    }

    /// Adds a message that the connection has waited for to the reply, and those behind it.
    pub(super) fn add_message(&mut self, message: &Delivery) -> Flow {
        self.inbox.0.note_taken(message);
        let flow = self.check_token();
        if flow == Flow::Continue {
            self.push_message(message);
            self.take_messages();
        }
        flow
    }

    /// Adds the messages that have arrived to the reply.
    pub(crate) fn take_messages(&mut self) {
        while self.gets_messages() && self.reply.len() < SENT_BYTES && self.take_message() {}
    }

    /// Adds the next message to the replies. Returns `false` if there is none.
    fn take_message(&mut self) -> bool {
        let (mailbox, messages) = &mut self.inbox;
        let Ok(message) = messages.try_recv() else { return false };
        mailbox.note_taken(&message);
        self.push_message(&message);
        true
    }

    fn push_message(&mut self, message: &Delivery) {
        if self.client.is_some() {
            let (access, is_subscribed) = (self.access(), self.is_subscribed());
            message.push(&mut self.reply, &access, is_subscribed);
        }
    }

    /// Ends all subscriptions and tracking, and drops the messages that wait.
    pub(crate) fn leave_channels(&mut self) {
        let shared = &self.services.shared;
        self.info.is_subscribed.store(false, Ordering::Relaxed);
        self.subscribed_bytes = 0;
        if self.tracking.take().is_some() {
            shared.trackers.stop(self.info.id);
        }
        for (kind, names) in std::mem::take(&mut self.topics) {
            for name in names {
                shared.subscribers.remove(&(kind, name), self.info.id);
            }
            shared.census.changed.notify_one();
        }
        while let Ok(message) = self.inbox.1.try_recv() {
            self.inbox.0.note_taken(&message);
        }
    }
}
