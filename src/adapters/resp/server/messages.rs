//! Messages between clients: `PUBLISH` and `SUBSCRIBE`. Messages are not stored. Only clients that are subscribed at
//! the time receive them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::adapters::clients::reply_budget::{ReplyBudget, Reservation, UNCOUNTED_BYTES};
use crate::adapters::resp::protocol::glob::Glob;
use crate::adapters::resp::protocol::reply::{CommandError, Reply};

use super::census::Topic;

/// The memory of the messages that may wait for a client. One that reads more slowly is disconnected.
const MAX_WAITING_BYTES: usize = 32 << 20;

/// The longest channel or pattern, in bytes.
const MAX_NAME_BYTES: usize = 1_024;

/// How much memory the patterns of all clients may take. Each message is compared with all of them.
const MAX_PATTERN_BYTES: usize = 16 << 20;

/// A message of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) channel: Bytes,
    pub(crate) text: Bytes,
}

/// Fails if a channel or a pattern is too long.
pub(crate) fn check_name(name: &[u8]) -> Result<(), CommandError> {
    if name.len() <= MAX_NAME_BYTES {
        return Ok(());
    }
    Err(format!("ERR a channel or pattern can have at most {MAX_NAME_BYTES} bytes").into())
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
                reply.short_bulk("message");
            }
            Some(pattern) => {
                reply.push(4);
                reply.short_bulk("pmessage");
                reply.short_bulk(pattern);
            }
        }
        reply.short_bulk(&message.channel);
        reply.shared_bulk(&message.text);
    }

    /// The memory that it takes while it waits.
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.message.channel.len() + self.message.text.len()
    }

    /// The part of that which counts for each client. A long text counts once for all.
    fn own_bytes(&self) -> usize {
        let text = self.message.text.len();
        self.bytes() - if text > UNCOUNTED_BYTES { text } else { 0 }
    }
}

/// Where messages for a client arrive.
#[derive(Debug, Clone)]
pub(crate) struct Mailbox {
    sender: mpsc::Sender<Delivery>,
    state: Arc<MailboxState>,
}

#[derive(Debug)]
struct MailboxState {
    waiting_bytes: AtomicUsize,
    /// The sum of [`Delivery::own_bytes`], and the memory that is reserved for it.
    own: Mutex<(usize, Reservation)>,
    /// Ends the connection. That frees what waits for it.
    close: CancellationToken,
}

impl Mailbox {
    /// `close` is cancelled when a message is lost.
    pub(crate) fn new(
        budget: &ReplyBudget,
        close: CancellationToken,
    ) -> (Self, mpsc::Receiver<Delivery>) {
        let (sender, receiver) = mpsc::channel(MAX_WAITING_BYTES / size_of::<Delivery>());
        let own = Mutex::new((0, budget.reservation()));
        let state = MailboxState { waiting_bytes: AtomicUsize::new(0), own, close };
        (Self { sender, state: Arc::new(state) }, receiver)
    }

    /// Returns whether there was room. If the budget for replies is used up, only a client that is not behind has room.
    fn put(&self, delivery: Delivery, is_in_budget: bool) -> bool {
        let waiting = self.state.waiting_bytes.fetch_add(delivery.bytes(), Ordering::Relaxed);
        let (own_bytes, reservation) = &mut *self.state.own.lock();
        *own_bytes += delivery.own_bytes();
        let is_in_budget = reservation.grow_to(*own_bytes).is_ok() && is_in_budget;
        let is_put = !self.state.close.is_cancelled()
            && (waiting == 0 || is_in_budget && waiting + delivery.bytes() <= MAX_WAITING_BYTES)
            && self.sender.try_send(delivery).is_ok();
        if !is_put {
            self.state.close.cancel();
        }
        is_put
    }

    /// Notes that the client has taken a message out.
    pub(crate) fn note_taken(&self, delivery: &Delivery) {
        self.state.waiting_bytes.fetch_sub(delivery.bytes(), Ordering::Relaxed);
        let (own_bytes, reservation) = &mut *self.state.own.lock();
        *own_bytes -= delivery.own_bytes();
        reservation.set(*own_bytes);
    }
}

type Receivers = BTreeMap<u64, Mailbox>;

/// Who has subscribed to what on this node. Clients have numbers.
#[derive(Debug, Default)]
pub(crate) struct Subscribers(Mutex<Subscriptions>);

#[derive(Debug, Default)]
struct Subscriptions {
    channels: HashMap<Bytes, Receivers>,
    patterns: BTreeMap<Bytes, (Glob, Receivers)>,
    /// The memory of the patterns.
    pattern_bytes: usize,
    /// What the other nodes have not been told.
    changed: BTreeSet<Topic>,
}

impl Subscribers {
    pub(crate) fn add_channel(&self, name: Bytes, client: u64, to: Mailbox) {
        let mut all = self.0.lock();
        all.changed.insert((false, name.clone()));
        all.channels.entry(name).or_default().insert(client, to);
    }

    /// Subscribes a client to all of these patterns, or to none.
    pub(crate) fn add_patterns(
        &self,
        names: &[Bytes],
        client: u64,
        to: &Mailbox,
    ) -> Result<(), CommandError> {
        let mut all = self.0.lock();
        let (mut new, mut bytes) = (BTreeMap::new(), all.pattern_bytes);
        for name in names.iter().filter(|name| !all.patterns.contains_key(*name)) {
            if let Entry::Vacant(entry) = new.entry(name.clone()) {
                bytes += entry.insert((Glob::new(name)?, Receivers::new())).0.memory_bytes();
            }
            if bytes > MAX_PATTERN_BYTES {
                return Err(CommandError::new(
                    "ERR the clients of this node have subscribed to too many patterns (16 MiB); use channels",
                ));
            }
        }
        all.pattern_bytes = bytes;
        all.patterns.extend(new);
        for name in names {
            all.changed.insert((true, name.clone()));
            if let Some((_, receivers)) = all.patterns.get_mut(name) {
                receivers.insert(client, to.clone());
            }
        }
        Ok(())
    }

    pub(crate) fn remove(&self, name: &Bytes, is_pattern: bool, client: u64) {
        let mut all = self.0.lock();
        all.changed.insert((is_pattern, name.clone()));
        let left = |receivers: &mut Receivers| {
            receivers.remove(&client);
            receivers.is_empty()
        };
        if is_pattern {
            if all.patterns.get_mut(name).is_some_and(|(_, receivers)| left(receivers))
                && let Some((glob, _)) = all.patterns.remove(name)
            {
                all.pattern_bytes -= glob.memory_bytes();
            }
        } else if all.channels.get_mut(name).is_some_and(left) {
            all.channels.remove(name);
        }
    }

    /// How many deliveries a message to this channel would be.
    pub(crate) fn count(&self, channel: &[u8]) -> u64 {
        self.0.lock().receivers(channel).map(|(_, receivers)| receivers.len() as u64).sum()
    }

    /// Hands a message over. Returns how many deliveries there were. A client whose mailbox is full is disconnected.
    pub(crate) fn deliver(&self, message: Message, budget: &ReplyBudget) -> u64 {
        let mut reservation = budget.reservation();
        let is_in_budget = reservation.grow_to(message.text.len()).is_ok();
        reservation.set(message.text.len());
        let message = Message { text: reservation.attach(message.text), ..message };
        let mut count = 0;
        for (pattern, receivers) in self.0.lock().receivers(&message.channel) {
            for receiver in receivers.values() {
                let delivery = Delivery { pattern: pattern.cloned(), message: message.clone() };
                count += u64::from(receiver.put(delivery, is_in_budget));
            }
        }
        count
    }

    /// Takes out what has changed. Also returns how many channels and patterns there are.
    pub(super) fn take_changes(&self) -> (BTreeSet<Topic>, usize) {
        let mut all = self.0.lock();
        (std::mem::take(&mut all.changed), all.channels.len() + all.patterns.len())
    }

    /// The number of subscribers of these topics, or of all.
    pub(super) fn counts(&self, topics: Option<BTreeSet<Topic>>) -> Vec<(Topic, u64)> {
        let all = self.0.lock();
        let topics = topics.unwrap_or_else(|| {
            let channels = all.channels.keys().map(|name| (false, name.clone()));
            channels.chain(all.patterns.keys().map(|name| (true, name.clone()))).collect()
        });
        let receivers = |(is_pattern, name): &Topic| {
            if *is_pattern {
                all.patterns.get(name).map(|it| &it.1)
            } else {
                all.channels.get(name)
            }
        };
        topics
            .into_iter()
            .map(|topic| (topic.clone(), receivers(&topic).map_or(0, |it| it.len() as u64)))
            .collect()
    }

    /// The channels with subscribers.
    pub(crate) fn channels(&self) -> Vec<Bytes> {
        self.0.lock().channels.keys().cloned().collect()
    }

    /// The number of clients that have subscribed to exactly this channel.
    pub(crate) fn of_channel(&self, channel: &[u8]) -> usize {
        self.0.lock().channels.get(channel).map_or(0, BTreeMap::len)
    }

    pub(crate) fn patterns(&self) -> Vec<Bytes> {
        self.0.lock().patterns.keys().cloned().collect()
    }
}

impl Subscriptions {
    /// Who gets a message to this channel, each with the pattern that it matches, if any.
    fn receivers(&self, channel: &[u8]) -> impl Iterator<Item = (Option<&Bytes>, &Receivers)> {
        let direct = self.channels.get(channel).map(|receivers| (None, receivers));
        let matching = self.patterns.iter().filter(|(_, (glob, _))| glob.matches(channel));
        direct.into_iter().chain(matching.map(|(name, (_, receivers))| (Some(name), receivers)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(max: usize) -> ReplyBudget {
        let budget = ReplyBudget::default();
        budget.set_max(max);
        budget
    }

    #[test]
    fn a_message_reaches_who_has_subscribed_to_its_channel_or_a_pattern() {
        let (subscribers, budget) = (Subscribers::default(), budget(1 << 20));
        let message = Message { channel: "news".into(), text: "x".into() };
        let (to, mut from) = Mailbox::new(&budget, CancellationToken::new());
        subscribers.add_channel("news".into(), 1, to.clone());
        subscribers.add_patterns(&["n*".into(), "old*".into()], 1, &to).unwrap();
        assert_eq!((subscribers.count(b"news"), subscribers.deliver(message, &budget)), (2, 2));
        let mut reply = Reply::new(&budget, false);
        from.try_recv().unwrap().push(&mut reply);
        from.try_recv().unwrap().push(&mut reply);
        let text = String::from_utf8(reply.bytes).unwrap();
        assert_eq!(
            text,
            "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\nx\r\n*4\r\n$8\r\npmessage\r\n$2\r\nn*\r\n$4\r\nnews\r\n$1\r\nx\r\n"
        );
        subscribers.remove(&"news".into(), false, 1);
        assert_eq!(
            (
                subscribers.count(b"news"),
                subscribers.channels().len(),
                subscribers.patterns().len()
            ),
            (1, 0, 2)
        );
    }

    #[test]
    fn a_client_that_does_not_read_is_disconnected_at_its_limit_or_at_that_of_all() {
        for (max, text_bytes, expected) in
            [(1 << 30, 1 << 20, 31), (4 << 20, 1 << 20, 4), (1 << 20, 50_000, 20)]
        {
            let (subscribers, budget) = (Subscribers::default(), budget(max));
            let close = CancellationToken::new();
            let (to, from) = Mailbox::new(&budget, close.clone());
            subscribers.add_channel("news".into(), 1, to);
            let message = Message { channel: "news".into(), text: vec![0; text_bytes].into() };
            let delivered: u64 =
                (0..100).map(|_| subscribers.deliver(message.clone(), &budget)).sum();
            assert_eq!((delivered, close.is_cancelled()), (expected, true));
            drop((subscribers, from));
            assert_eq!(budget.used(), 0);
        }
    }

    #[test]
    fn patterns_take_a_limited_amount_of_memory() {
        let subscribers = Subscribers::default();
        let (to, _from) = Mailbox::new(&budget(0), CancellationToken::new());
        let names: Vec<Bytes> = (0..5_000).map(|number| format!("*?{number}*").into()).collect();
        assert!(subscribers.add_patterns(&names, 1, &to).is_err());
        assert_eq!(subscribers.patterns().len(), 0);
        for some in names.chunks(2_500) {
            subscribers.add_patterns(some, 1, &to).unwrap();
            for name in some {
                subscribers.remove(name, true, 1);
            }
        }
    }
}
