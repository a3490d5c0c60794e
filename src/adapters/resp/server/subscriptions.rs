//! `SUBSCRIBE` and its relatives.

#![expect(
    clippy::indexing_slicing,
    reason = "the number of arguments is checked before a command runs"
)]

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::adapters::resp::commands::command::Command;
use crate::adapters::resp::commands::context::is;
use crate::adapters::resp::commands::permissions::check_access;
use crate::adapters::resp::commands::watched::WatchedKeys;
use crate::adapters::resp::protocol::glob::Glob;
use crate::adapters::resp::protocol::reply::CommandError;
use crate::domain::{Access, QuorumSpec};
use crate::ports::RequestOptions;

use super::messages::{Delivery, check_name};
use super::session::{Flow, SENT_BYTES, Session, held_bytes};
use super::session_calls::unknown_subcommand;
use super::shared::Shared;

/// The maximum number of channels and patterns of a client.
const MAX_SUBSCRIPTIONS: usize = 65_536;

/// How long a subscriber waits for messages that are on their way from the home node.
const MESSAGES_WITHIN: Duration = Duration::from_millis(250);

impl Session {
    /// Subscribes to all of these channels or patterns. After an error, it has subscribed to none.
    pub(super) fn subscribe(&mut self, a: &[&[u8]]) -> Result<(), CommandError> {
        let is_pattern = is(a[0], "psubscribe");
        self.check_subscriptions(&a[1..], is_pattern)?;
        let names: Vec<Bytes> = a[1..].iter().map(|name| Bytes::copy_from_slice(name)).collect();
        let subscribers = &self.services.shared.subscribers;
        if is_pattern {
            subscribers.add_patterns(&names, self.info.id, &self.inbox.0)?;
        } else {
            for name in &names {
                subscribers.add_channel(name.clone(), self.info.id, self.inbox.0.clone());
            }
        }
        for name in names {
            let held = if is_pattern { &mut self.patterns } else { &mut self.channels };
            if held.insert(name.clone()) {
                self.subscribed_bytes += held_bytes(&name);
            }
            self.tell_subscription(
                if is_pattern { "psubscribe" } else { "subscribe" },
                Some(&name),
            );
        }
        Ok(())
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
        self.channels.iter().all(|channel| allows(b"subscribe", channel))
            && self.patterns.iter().all(|pattern| allows(b"psubscribe", pattern))
    }

    fn check_subscriptions(&self, names: &[&[u8]], is_pattern: bool) -> Result<(), CommandError> {
        names.iter().try_for_each(|name| check_name(name))?;
        let held = if is_pattern { &self.patterns } else { &self.channels };
        let new = names.iter().filter(|name| !held.contains(**name));
        self.check_room(new.clone().map(|name| held_bytes(name)).sum())?;
        if self.channels.len() + self.patterns.len() + new.count() > MAX_SUBSCRIPTIONS {
            let limit = format!("a connection can have at most {MAX_SUBSCRIPTIONS} subscriptions");
            return Err(format!("ERR {limit}; use patterns, or another connection").into());
        }
        Ok(())
    }

    pub(super) fn unsubscribe(&mut self, a: &[&[u8]]) {
        let is_pattern = is(a[0], "punsubscribe");
        let kind = if is_pattern { "punsubscribe" } else { "unsubscribe" };
        let names = if is_pattern { &self.patterns } else { &self.channels };
        let names: Vec<Bytes> = match &a[1..] {
            [] => names.iter().cloned().collect(),
            names => names.iter().map(|name| Bytes::copy_from_slice(name)).collect(),
        };
        if names.is_empty() {
            self.tell_subscription(kind, None);
        }
        for name in names {
            self.services.shared.subscribers.remove(&name, is_pattern, self.info.id);
            // All that have arrived come before the end of the subscription. Later, they would be taken for replies.
            self.take_all_messages();
            let held = if is_pattern { &mut self.patterns } else { &mut self.channels };
            if held.remove(&name) {
                self.subscribed_bytes -= held_bytes(&name);
            }
            self.tell_subscription(kind, Some(&name));
        }
    }

    fn tell_subscription(&mut self, kind: &str, name: Option<&Bytes>) {
        self.reply.push(3);
        self.reply.short_bulk(kind);
        match name {
            Some(name) => self.reply.short_bulk(name),
            None => self.reply.null(),
        }
        self.info.is_subscribed.store(self.is_subscribed(), Ordering::Relaxed);
        self.reply.count(self.channels.len() + self.patterns.len());
    }

    pub(super) fn pubsub(&mut self, a: &[&[u8]]) -> Result<(), CommandError> {
        let Shared { subscribers, census, .. } = &*self.services.shared;
        match (a[1].to_ascii_uppercase().as_slice(), &a[2..]) {
            (b"CHANNELS", rest @ ([] | [_])) => {
                let pattern = Glob::new(rest.first().copied().unwrap_or(b"*"))?;
                let (mut channels, access) = (census.channels(), self.access());
                channels.extend(subscribers.channels());
                channels.retain(|name| pattern.matches(name) && access.covers_name(name));
                self.reply.strings(&Vec::from_iter(channels));
            }
            (b"NUMSUB", channels) => {
                self.reply.array(2 * channels.len());
                for channel in channels {
                    self.reply.bulk(channel);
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
            (b"SHARDCHANNELS" | b"SHARDNUMSUB", _) => self.reply.array(0),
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
        for _ in 0..self.inbox.1.len() {
            self.take_message();
        }
    }

    /// Adds a message that the connection has waited for to the reply, and those behind it.
    pub(super) fn add_message(&mut self, message: &Delivery) -> Flow {
        self.inbox.0.note_taken(message);
        let flow = self.check_token();
        if flow == Flow::Continue {
            message.push(&mut self.reply);
            self.take_messages();
        }
        flow
    }

    /// Adds the messages that have arrived to the reply.
    pub(crate) fn take_messages(&mut self) {
        while self.is_subscribed() && self.reply.len() < SENT_BYTES && self.take_message() {}
    }

    /// Adds the next message to the replies. Returns `false` if there is none.
    fn take_message(&mut self) -> bool {
        let (mailbox, messages) = &mut self.inbox;
        let Ok(message) = messages.try_recv() else { return false };
        mailbox.note_taken(&message);
        message.push(&mut self.reply);
        true
    }

    /// Ends all subscriptions.
    pub(crate) fn leave_channels(&mut self) {
        self.info.is_subscribed.store(false, Ordering::Relaxed);
        self.subscribed_bytes = 0;
        if self.is_subscribed() {
            self.services.shared.census.changed.notify_one();
        }
        for (names, is_pattern) in [
            (std::mem::take(&mut self.channels), false),
            (std::mem::take(&mut self.patterns), true),
        ] {
            for name in names {
                self.services.shared.subscribers.remove(&name, is_pattern, self.info.id);
            }
        }
    }
}
