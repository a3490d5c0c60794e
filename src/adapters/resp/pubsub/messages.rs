//! Messages between clients: `PUBLISH` and `SUBSCRIBE`. Messages are not stored. Only clients that are subscribed at
//! the time receive them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use lally_clients::reply_budget::{ReplyBudget, Reservation, UNCOUNTED_BYTES};
use lally_domain::Access;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::protocol::glob::Glob;
use crate::protocol::reply::{CommandError, Reply};

/// The channel on which a new primary is announced.
pub(crate) const SWITCH_MASTER: &[u8] = b"+switch-master";

/// The channel on which clients of RESP2 get invalidations.
pub(crate) const INVALIDATIONS: &[u8] = b"__redis__:invalidate";

/// The memory limit for the pending messages of one client. A client that exceeds it is disconnected.
const MAX_WAITING_BYTES: usize = 32 << 20;

/// The longest channel or pattern, in bytes.
const MAX_NAME_BYTES: usize = 1_024;

/// How much memory the patterns of all clients may take. Each message is compared with all of them.
const MAX_PATTERN_BYTES: usize = 16 << 20;

/// What a client can subscribe to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Kind {
    Channel,
    Pattern,
    Shard,
    /// The commands of all clients, for `MONITOR`. This topic has no name.
    Monitor,
    /// Signals to the primary that a client tracks keys with `BCAST`. This topic has no name and no messages.
    Broadcast,
}

/// What a client subscribes to: the kind of subscription, and the channel name or pattern.
pub(crate) type Topic = (Kind, Bytes);

impl Kind {
    /// All kinds. The index of a kind is its number in messages between nodes.
    pub(crate) const ALL: [Self; 5] =
        [Self::Channel, Self::Pattern, Self::Shard, Self::Monitor, Self::Broadcast];

    pub(crate) const fn unnamed(self) -> Topic {
        (self, Bytes::new())
    }
}

/// Whether `topics` contains a `Monitor` or a `Broadcast` subscription. These topics have no name.
pub(crate) fn has_unnamed<T>(topics: &HashMap<Topic, T>) -> bool {
    [Kind::Monitor, Kind::Broadcast].iter().any(|kind| topics.contains_key(&kind.unnamed()))
}

/// A published message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) kind: Kind,
    pub(crate) channel: Bytes,
    pub(crate) text: Bytes,
}

impl Message {
    /// Whether a subscriber with this access may receive the message.
    pub(crate) fn is_for(&self, access: &Access) -> bool {
        access.covers_name(self.subject()) || self.channel == SWITCH_MASTER
    }

    /// The name that a token has to cover: the key of a keyspace event, or else the channel.
    fn subject(&self) -> &[u8] {
        if self.channel.starts_with(b"__keyevent@") {
            return &self.text;
        }
        let rest = self.channel.strip_prefix(b"__keyspace@");
        rest.and_then(|rest| rest.splitn(2, |byte| *byte == b':').nth(1)).unwrap_or(&self.channel)
    }
}

/// Fails if a channel or a pattern is too long.
pub(crate) fn check_name(name: &[u8]) -> Result<(), CommandError> {
    if name.len() <= MAX_NAME_BYTES {
        return Ok(());
    }
    Err(format!("ERR a channel or pattern can have at most {MAX_NAME_BYTES} bytes").into())
}

/// A push to a client: anything that is sent without being a reply.
#[derive(Debug, Clone)]
pub(crate) enum Delivery {
    /// A published message, with the matching pattern if the client subscribed by pattern.
    Message(Option<Bytes>, Message),
    /// The names of keys that have changed. An empty list means that any key may have changed.
    Invalidation(Vec<Bytes>),
    /// The client with this id should get the invalidations, but is gone.
    BrokenRedirect(u64),
}

impl Delivery {
    /// Writes the parts of this delivery that the token allows. A RESP2 client gets nothing unless it is subscribed.
    pub(crate) fn push(&self, reply: &mut Reply, access: &Access, is_subscribed: bool) {
        match self {
            Self::Message(_, Message { kind: Kind::Monitor, text, .. }) => {
                reply.simple(&String::from_utf8_lossy(text));
            }
            _ if !reply.is_resp3 && !is_subscribed => {}
            Self::Message(pattern, message) if message.is_for(access) => {
                if let Some(pattern) = pattern {
                    reply.push(4);
                    reply.short_bulk("pmessage");
                    reply.short_bulk(pattern);
                } else {
                    reply.push(3);
                    reply.short_bulk(if message.kind == Kind::Shard {
                        "smessage"
                    } else {
                        "message"
                    });
                }
                reply.short_bulk(&message.channel);
                reply.shared_bulk(&message.text);
            }
            Self::Invalidation(all) => {
                let names: Vec<_> = all.iter().filter(|name| access.covers_name(name)).collect();
                if all.is_empty() || !names.is_empty() {
                    push_invalidation(reply, &names);
                }
            }
            Self::BrokenRedirect(id) if reply.is_resp3 => {
                reply.push(2);
                reply.short_bulk("tracking-redir-broken");
                reply.integer(id.cast_signed());
            }
            Self::Message(..) | Self::BrokenRedirect(_) => {}
        }
    }

    /// The memory that this delivery uses while it is queued.
    fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Message(_, message) => message.channel.len() + message.text.len(),
                Self::Invalidation(names) => {
                    names.iter().map(|it| size_of::<Bytes>() + it.len()).sum()
                }
                Self::BrokenRedirect(_) => 0,
            }
    }

    /// The memory that is counted per client. It excludes a long text, which is counted once for all clients.
    fn own_bytes(&self) -> usize {
        let text = if let Self::Message(_, message) = self { message.text.len() } else { 0 };
        self.bytes() - if text > UNCOUNTED_BYTES { text } else { 0 }
    }
}

fn push_invalidation(reply: &mut Reply, names: &[&Bytes]) {
    if reply.is_resp3 {
        reply.push(2);
        reply.short_bulk("invalidate");
    } else {
        reply.push(3);
        reply.short_bulk("message");
        reply.short_bulk(INVALIDATIONS);
    }
    if names.is_empty() {
        return reply.null();
    }
    reply.array(names.len());
    for name in names {
        reply.short_bulk(name);
    }
}

/// The queue of pending deliveries for one client.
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
    /// Closes the connection, which frees its pending deliveries.
    close: CancellationToken,
}

impl Mailbox {
    /// Creates a mailbox and its receiver. `close` is cancelled when a message is lost.
    pub(crate) fn new(
        budget: &ReplyBudget,
        close: CancellationToken,
    ) -> (Self, mpsc::Receiver<Delivery>) {
        let (sender, receiver) = mpsc::channel(MAX_WAITING_BYTES / size_of::<Delivery>());
        let own = Mutex::new((0, budget.reservation()));
        let state = MailboxState { waiting_bytes: AtomicUsize::new(0), own, close };
        (Self { sender, state: Arc::new(state) }, receiver)
    }

    /// Enqueues a delivery. Returns `false` and closes the connection if it does not fit. If the reply budget is
    /// exhausted, only an empty mailbox accepts it.
    pub(crate) fn put(&self, delivery: Delivery, is_in_budget: bool) -> bool {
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

    /// Releases the memory of a delivery that was taken from the queue.
    pub(crate) fn note_taken(&self, delivery: &Delivery) {
        self.state.waiting_bytes.fetch_sub(delivery.bytes(), Ordering::Relaxed);
        let (own_bytes, reservation) = &mut *self.state.own.lock();
        *own_bytes -= delivery.own_bytes();
        reservation.set(*own_bytes);
    }
}

type Receivers = BTreeMap<u64, Mailbox>;

/// The subscriptions of this node's clients, by topic and client id.
#[derive(Debug, Default)]
pub(crate) struct Subscribers {
    all: Mutex<Topics>,
    /// Caches [`has_unnamed`] for this node, so that commands can read it without the lock.
    pub(crate) has_unnamed: AtomicBool,
}

#[derive(Debug, Default)]
struct Topics {
    channels: HashMap<Topic, Receivers>,
    patterns: BTreeMap<Bytes, (Glob, Receivers)>,
    /// The memory of the patterns.
    pattern_bytes: usize,
    /// The topics whose changes have not been reported to the other nodes.
    changed: BTreeSet<Topic>,
}

impl Subscribers {
    pub(crate) fn add_channel(&self, topic: Topic, client: u64, to: Mailbox) {
        let mut all = self.all.lock();
        all.changed.insert(topic.clone());
        all.channels.entry(topic).or_default().insert(client, to);
        self.has_unnamed.store(has_unnamed(&all.channels), Ordering::SeqCst);
    }

    /// Subscribes a client to all of these patterns, or to none.
    pub(crate) fn add_patterns(
        &self,
        names: &[Bytes],
        client: u64,
        to: &Mailbox,
    ) -> Result<(), CommandError> {
        let mut all = self.all.lock();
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
            all.changed.insert((Kind::Pattern, name.clone()));
            if let Some((_, receivers)) = all.patterns.get_mut(name) {
                receivers.insert(client, to.clone());
            }
        }
        Ok(())
    }

    pub(crate) fn remove(&self, topic: &Topic, client: u64) {
        let (kind, name) = topic;
        let mut all = self.all.lock();
        all.changed.insert(topic.clone());
        let left = |receivers: &mut Receivers| {
            receivers.remove(&client);
            receivers.is_empty()
        };
        if *kind == Kind::Pattern {
            if all.patterns.get_mut(name).is_some_and(|(_, receivers)| left(receivers))
                && let Some((glob, _)) = all.patterns.remove(name)
            {
                all.pattern_bytes -= glob.memory_bytes();
            }
        } else if all.channels.get_mut(topic).is_some_and(left) {
            all.channels.remove(topic);
            self.has_unnamed.store(has_unnamed(&all.channels), Ordering::SeqCst);
        }
    }

    /// How many subscriptions on this node would receive a message to this channel.
    pub(crate) fn count(&self, channel: &Topic) -> u64 {
        self.all.lock().receivers(channel).map(|(_, receivers)| receivers.len() as u64).sum()
    }

    /// Delivers a message to its subscribers, and returns their number.
    /// A client whose mailbox is full is disconnected.
    pub(crate) fn deliver(&self, message: Message, budget: &ReplyBudget) -> u64 {
        let mut reservation = budget.reservation();
        let is_in_budget = reservation.grow_to(message.text.len()).is_ok();
        reservation.set(message.text.len());
        let message = Message { text: reservation.attach(message.text), ..message };
        let mut count = 0;
        let topic = (message.kind, message.channel.clone());
        for (pattern, receivers) in self.all.lock().receivers(&topic) {
            for receiver in receivers.values() {
                let delivery = Delivery::Message(pattern.cloned(), message.clone());
                count += u64::from(receiver.put(delivery, is_in_budget));
            }
        }
        count
    }

    /// Takes the set of changed topics. Also returns the total number of channels and patterns.
    pub(crate) fn take_changes(&self) -> (BTreeSet<Topic>, usize) {
        let mut all = self.all.lock();
        (std::mem::take(&mut all.changed), all.channels.len() + all.patterns.len())
    }

    /// The number of subscribers of these topics, or of all.
    pub(crate) fn counts(&self, topics: Option<BTreeSet<Topic>>) -> Vec<(Topic, u64)> {
        let all = self.all.lock();
        let topics = topics.unwrap_or_else(|| {
            let channels = all.channels.keys().cloned();
            channels.chain(all.patterns.keys().map(|name| (Kind::Pattern, name.clone()))).collect()
        });
        let receivers = |topic: &Topic| match topic {
            (Kind::Pattern, name) => all.patterns.get(name).map(|it| &it.1),
            _ => all.channels.get(topic),
        };
        topics
            .into_iter()
            .map(|topic| (topic.clone(), receivers(&topic).map_or(0, |it| it.len() as u64)))
            .collect()
    }

    /// The channels with subscribers.
    pub(crate) fn channels(&self, kind: Kind) -> Vec<Bytes> {
        self.all.lock().channels.keys().filter(|it| it.0 == kind).map(|it| it.1.clone()).collect()
    }

    /// The number of clients that have subscribed to exactly this channel.
    pub(crate) fn of_channel(&self, channel: &Topic) -> usize {
        self.all.lock().channels.get(channel).map_or(0, BTreeMap::len)
    }

    pub(crate) fn patterns(&self) -> Vec<Bytes> {
        self.all.lock().patterns.keys().cloned().collect()
    }
}

impl Topics {
    /// The subscribers that receive a message to this channel, grouped by the matching pattern, if any.
    fn receivers(&self, channel: &Topic) -> impl Iterator<Item = (Option<&Bytes>, &Receivers)> {
        let direct = self.channels.get(channel).map(|receivers| (None, receivers));
        let patterns = self.patterns.iter().take_while(|_| channel.0 == Kind::Channel);
        let matching = patterns.filter(|(_, (glob, _))| glob.matches(&channel.1));
        direct.into_iter().chain(matching.map(|(name, (_, receivers))| (Some(name), receivers)))
    }
}

/// The memory that a subscription or a watched key with this name takes, roughly.
pub(crate) const fn held_bytes(name: &[u8]) -> usize {
    name.len() + 256
}

#[cfg(test)]
mod tests {
    use super::*;

    fn news() -> Topic {
        (Kind::Channel, "news".into())
    }

    fn budget(max: usize) -> ReplyBudget {
        let budget = ReplyBudget::default();
        budget.set_max(max);
        budget
    }

    #[test]
    fn message_reaches_channel_and_pattern_subscribers() {
        let (subscribers, budget) = (Subscribers::default(), budget(1 << 20));
        let message = Message { kind: Kind::Channel, channel: "news".into(), text: "x".into() };
        let (to, mut from) = Mailbox::new(&budget, CancellationToken::new());
        subscribers.add_channel(news(), 1, to.clone());
        subscribers.add_patterns(&["n*".into(), "old*".into()], 1, &to).unwrap();
        assert_eq!((subscribers.count(&news()), subscribers.deliver(message, &budget)), (2, 2));
        let mut reply = Reply::new(&budget, false);
        from.try_recv().unwrap().push(&mut reply, &Access::EVERYTHING, true);
        from.try_recv().unwrap().push(&mut reply, &Access::EVERYTHING, true);
        let text = String::from_utf8(reply.bytes).unwrap();
        assert_eq!(
            text,
            "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\nx\r\n*4\r\n$8\r\npmessage\r\n$2\r\nn*\r\n$4\r\nnews\r\n$1\r\nx\r\n"
        );
        subscribers.remove(&news(), 1);
        assert_eq!(
            (
                subscribers.count(&news()),
                subscribers.channels(Kind::Channel).len(),
                subscribers.patterns().len()
            ),
            (1, 0, 2)
        );
    }

    #[test]
    fn slow_subscriber_is_disconnected_at_client_or_global_limit() {
        for (max, text_bytes, expected) in
            [(1 << 30, 1 << 20, 31), (4 << 20, 1 << 20, 4), (1 << 20, 50_000, 20)]
        {
            let (subscribers, budget) = (Subscribers::default(), budget(max));
            let close = CancellationToken::new();
            let (to, from) = Mailbox::new(&budget, close.clone());
            subscribers.add_channel(news(), 1, to);
            let message = Message {
                kind: Kind::Channel,
                channel: "news".into(),
                text: vec![0; text_bytes].into(),
            };
            let delivered: u64 =
                (0..100).map(|_| subscribers.deliver(message.clone(), &budget)).sum();
            assert_eq!((delivered, close.is_cancelled()), (expected, true));
            drop((subscribers, from));
            assert_eq!(budget.used(), 0);
        }
    }

    #[test]
    fn pattern_memory_is_limited() {
        let subscribers = Subscribers::default();
        let (to, _from) = Mailbox::new(&budget(0), CancellationToken::new());
        let names: Vec<Bytes> = (0..5_000).map(|number| format!("*?{number}*").into()).collect();
        assert!(subscribers.add_patterns(&names, 1, &to).is_err());
        assert_eq!(subscribers.patterns().len(), 0);
        for some in names.chunks(2_500) {
            subscribers.add_patterns(some, 1, &to).unwrap();
            for name in some {
                subscribers.remove(&(Kind::Pattern, name.clone()), 1);
            }
        }
    }
}
