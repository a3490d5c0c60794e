//! Messages between clients: `PUBLISH` and `SUBSCRIBE`. Messages are not stored. Only clients that are subscribed at
//! the time receive them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::adapters::resp::protocol::glob;
use crate::adapters::resp::protocol::reply::Reply;

/// How many messages may wait for a client, and their length. One that reads more slowly is disconnected.
const MAX_WAITING: usize = 10_000;
const MAX_WAITING_BYTES: usize = 32 << 20;

/// A message of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) channel: Bytes,
    pub(crate) text: Bytes,
}

impl Message {
    /// For other nodes: the length of the channel, 4 bytes, big-endian, then the channel and the text.
    pub(crate) fn encode(&self) -> Bytes {
        let len = u32::try_from(self.channel.len()).unwrap_or(u32::MAX);
        [&len.to_be_bytes()[..], &self.channel, &self.text].concat().into()
    }

    pub(crate) fn decode(bytes: &Bytes) -> Option<Self> {
        let mut rest = bytes.clone();
        let len = usize::try_from(rest.try_get_u32().ok()?).ok()?;
        let text = (len <= rest.len()).then(|| rest.split_off(len))?;
        Some(Self { channel: rest, text })
    }
}

/// A message on its way to a client, with the pattern to which the client has subscribed, if it is one.
#[derive(Debug, Clone)]
pub(crate) struct Delivery {
    pattern: Option<Bytes>,
    message: Message,
}

impl Delivery {
    pub(crate) fn push(&self, reply: &mut Reply) {
        let Self { pattern, message } = self;
        match pattern {
            None => {
                reply.push(3);
                reply.bulk("message");
            }
            Some(pattern) => {
                reply.push(4);
                reply.bulk("pmessage");
                reply.bulk(pattern);
            }
        }
        reply.bulk(&message.channel);
        reply.bulk(&message.text);
    }
}

/// Where messages for a client arrive.
#[derive(Debug, Clone)]
pub(crate) struct Mailbox {
    sender: mpsc::Sender<Delivery>,
    state: Arc<MailboxState>,
}

#[derive(Debug, Default)]
struct MailboxState {
    waiting_bytes: AtomicUsize,
    is_full: AtomicBool,
}

impl Mailbox {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Delivery>) {
        let (sender, receiver) = mpsc::channel(MAX_WAITING);
        (Self { sender, state: Arc::default() }, receiver)
    }

    /// Returns whether there was room.
    fn put(&self, delivery: Delivery) -> bool {
        let bytes = delivery.message.text.len();
        let waiting = self.state.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        let is_put = waiting + bytes <= MAX_WAITING_BYTES && self.sender.try_send(delivery).is_ok();
        if !is_put {
            self.state.is_full.store(true, Ordering::Relaxed);
        }
        is_put
    }

    /// Notes that the client has taken a message out.
    pub(crate) fn note_taken(&self, delivery: &Delivery) {
        self.state.waiting_bytes.fetch_sub(delivery.message.text.len(), Ordering::Relaxed);
    }

    /// Whether there was no room for a message, which is lost.
    pub(crate) fn has_lost_messages(&self) -> bool {
        self.state.is_full.load(Ordering::Relaxed)
    }
}

type Receivers = BTreeMap<u64, Mailbox>;

/// Who has subscribed to what on this node. Clients have numbers.
#[derive(Debug, Default)]
pub(crate) struct Subscribers(Mutex<Subscriptions>);

#[derive(Debug, Default)]
struct Subscriptions {
    channels: HashMap<Bytes, Receivers>,
    patterns: BTreeMap<Bytes, Receivers>,
}

impl Subscribers {
    pub(crate) fn add(&self, name: Bytes, is_pattern: bool, client: u64, to: Mailbox) {
        let mut all = self.0.lock();
        let receivers = if is_pattern {
            all.patterns.entry(name).or_default()
        } else {
            all.channels.entry(name).or_default()
        };
        receivers.insert(client, to);
    }

    pub(crate) fn remove(&self, name: &Bytes, is_pattern: bool, client: u64) {
        let mut all = self.0.lock();
        let left = |receivers: &mut Receivers| {
            receivers.remove(&client);
            receivers.is_empty()
        };
        if is_pattern {
            if all.patterns.get_mut(name).is_some_and(left) {
                all.patterns.remove(name);
            }
        } else if all.channels.get_mut(name).is_some_and(left) {
            all.channels.remove(name);
        }
    }

    /// How many deliveries a message to this channel would be.
    pub(crate) fn count(&self, channel: &[u8]) -> u64 {
        let all = self.0.lock();
        let matching = all.patterns.iter().filter(|(pattern, _)| glob::matches(pattern, channel));
        let with_pattern: usize = matching.map(|(_, receivers)| receivers.len()).sum();
        (all.channels.get(channel).map_or(0, BTreeMap::len) + with_pattern) as u64
    }

    /// Hands a message over. Returns how many deliveries there were. A client whose mailbox is full gets nothing any more.
    pub(crate) fn deliver(&self, message: &Message) -> u64 {
        let mut all = self.0.lock();
        let Subscriptions { channels, patterns } = &mut *all;
        let mut count = 0;
        let mut deliver = |pattern: Option<&Bytes>, receivers: &mut Receivers| {
            receivers.retain(|_, receiver| {
                let delivery = Delivery { pattern: pattern.cloned(), message: message.clone() };
                let is_delivered = receiver.put(delivery);
                count += u64::from(is_delivered);
                is_delivered
            });
        };
        if let Some(receivers) = channels.get_mut(&message.channel) {
            deliver(None, receivers);
        }
        for (pattern, receivers) in patterns {
            if glob::matches(pattern, &message.channel) {
                deliver(Some(pattern), receivers);
            }
        }
        count
    }

    /// The channels with subscribers that have this pattern.
    pub(crate) fn channels(&self, pattern: Option<&[u8]>) -> Vec<Bytes> {
        let all = self.0.lock();
        let is_wanted = |name: &&Bytes| pattern.is_none_or(|pattern| glob::matches(pattern, name));
        all.channels.keys().filter(is_wanted).cloned().collect()
    }

    /// The number of clients that have subscribed to exactly this channel.
    pub(crate) fn of_channel(&self, channel: &[u8]) -> usize {
        self.0.lock().channels.get(channel).map_or(0, BTreeMap::len)
    }

    pub(crate) fn patterns(&self) -> usize {
        self.0.lock().patterns.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_reaches_who_has_subscribed_to_its_channel_or_a_pattern() {
        let (subscribers, message) =
            (Subscribers::default(), Message { channel: "news".into(), text: "x".into() });
        assert_eq!(Message::decode(&message.encode()), Some(message.clone()));
        assert_eq!(Message::decode(&Bytes::from_static(&[0, 0, 0, 9, 1])), None);
        let (to, mut from) = Mailbox::new();
        subscribers.add("news".into(), false, 1, to.clone());
        subscribers.add("n*".into(), true, 1, to.clone());
        subscribers.add("old*".into(), true, 1, to);
        assert_eq!((subscribers.count(b"news"), subscribers.deliver(&message)), (2, 2));
        let mut reply = Reply::new(false);
        from.try_recv().unwrap().push(&mut reply);
        from.try_recv().unwrap().push(&mut reply);
        let text = String::from_utf8(reply.bytes).unwrap();
        assert_eq!(
            text,
            "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\nx\r\n*4\r\n$8\r\npmessage\r\n$2\r\nn*\r\n$4\r\nnews\r\n$1\r\nx\r\n"
        );
        subscribers.remove(&"news".into(), false, 1);
        assert_eq!(
            (subscribers.count(b"news"), subscribers.channels(None).len(), subscribers.patterns()),
            (1, 0, 2)
        );
    }

    #[test]
    fn a_client_that_does_not_read_loses_its_subscriptions() {
        let text = Bytes::from(vec![0; 1 << 20]);
        let (subscribers, message) =
            (Subscribers::default(), Message { channel: "news".into(), text });
        let (to, mut from) = Mailbox::new();
        subscribers.add("news".into(), false, 1, to.clone());
        assert_eq!(subscribers.deliver(&message), 1);
        to.note_taken(&from.try_recv().unwrap());
        let delivered = (0..100).map(|_| subscribers.deliver(&message)).sum::<u64>();
        assert_eq!((delivered, to.has_lost_messages()), (32, true));
    }
}
