//! `Shared`: what all connections of a node share. The node itself uses it to run the programs of other nodes.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;

use crate::adapters::clients::options::{ClientOptions, LiveOptions};
use crate::adapters::clients::reply_budget::ReplyBudget;
use crate::adapters::resp::commands::batch;
use crate::adapters::resp::commands::hyperloglogs::Counts;
use crate::adapters::resp::commands::import::{Import, Imports};
use crate::adapters::resp::commands::import_parts;
use crate::adapters::resp::commands::scope::Crossings;
use crate::adapters::resp::commands::watched::ReadWatchedKeys;
use crate::adapters::resp::scripts::engine::{Scripts, sha1};
use crate::adapters::resp::scripts::library::Catalog;
use crate::domain::layout::ShardId;
use crate::domain::{Access, Events, Key, NodeId, Record, Timestamp, split_database};
use crate::ports::{
    ClientApi, ClientError, CrossSlot, Invalidation, Program, ProgramAnswer, Programs,
    RequestOptions,
};

use super::census::{Census, REPORT};
use super::client_calls::CLIENT;
use super::clients::Clients;
use super::cluster_port::{ClusterPort, SLOTS};
use super::messages::{Delivery, Kind, Message, Subscribers};
use super::sentinel::{ADDRESS, Address};
use super::stats::ServerStats;
use super::trackers::Trackers;

/// What a node publishes or asks is a list of texts. These are the first ones. `docs/protocol.md` says what follows.
pub(crate) const PUBLISH: &[u8] = b"publish";
pub(crate) const SPUBLISH: &[u8] = b"spublish";
pub(super) const MONITOR: &[u8] = b"monitor";
const STALE: &[u8] = b"stale";
pub(super) const FIND: &[u8] = b"find";
pub(super) const REDIRECTED: &[u8] = b"redirected";
pub(crate) const SCRIPT_LOADED: &[u8] = b"loaded";
pub(crate) const SCRIPT_RUN: &[u8] = b"run";
pub(crate) const SCRIPTS_FLUSHED: &[u8] = b"flushed";

pub(crate) struct Shared {
    /// Tells this process from the other nodes.
    pub(crate) id: u64,
    /// Unset if this node has no Redis port.
    pub(super) address: OnceLock<Address>,
    /// What this node has last named as the master.
    pub(super) master: Mutex<Option<Address>>,
    pub(crate) imports: Imports,
    pub(crate) census: Census,
    pub(crate) clients: Clients,
    pub(crate) counts: Counts,
    pub(crate) crossings: Crossings,
    pub(super) cluster_port: ClusterPort,
    pub(crate) scripts: Scripts,
    pub(crate) subscribers: Subscribers,
    pub(crate) reply_budget: ReplyBudget,
    pub(super) trackers: Trackers,
    pub(crate) stats: ServerStats,
}

impl Shared {
    fn new(options: &LiveOptions, id: u64) -> Self {
        Self {
            id,
            address: OnceLock::new(),
            master: Mutex::default(),
            imports: Imports::default(),
            census: Census::default(),
            clients: Clients::new(id),
            counts: Counts::default(),
            crossings: Crossings::default(),
            cluster_port: ClusterPort::default(),
            scripts: Scripts::default(),
            subscribers: Subscribers::default(),
            reply_budget: options.reply_budget().clone(),
            trackers: Trackers::default(),
            stats: ServerStats::default(),
        }
    }
}

impl Default for Shared {
    fn default() -> Self {
        Self::new(&ClientOptions::default().into(), 0)
    }
}

/// Runs the commands of Redis clients for other nodes, and delivers their messages.
#[derive(Clone, Default)]
pub struct RedisPrograms(pub(crate) Arc<Shared>);

impl RedisPrograms {
    /// For a server with these options. Replies and messages count towards their `max_reply_memory`. `id` is a
    /// random number. It keeps the clients of different nodes apart.
    pub fn new(options: &LiveOptions, id: u64) -> Self {
        Self(Arc::new(Shared::new(options, id)))
    }

    /// Sets the address that `SENTINEL` gives to clients for this node. Only the first call has an effect.
    pub fn advertise(&self, node: NodeId, host: String, port: u16) {
        self.0.address.get_or_init(|| Address { node, host, port });
    }

    /// The same for the cluster port.
    pub fn advertise_cluster_port(&self, node: NodeId, host: String, port: u16) {
        self.0.cluster_port.address.get_or_init(|| Address { node, host, port });
    }
}

#[async_trait]
impl Programs for RedisPrograms {
    fn decode(&self, program: &Bytes) -> Option<Arc<dyn Program>> {
        if let Some(import) = Import::decode(&self.0, program) {
            return Some(Arc::new(import));
        }
        match ReadWatchedKeys::decode(program) {
            Some(watch) => Some(Arc::new(watch)),
            None => Some(Arc::new(batch::decode(&self.0, program)?)),
        }
    }

    async fn import(
        &self,
        steps: &Bytes,
        access: Access,
        api: &dyn ClientApi,
        options: &(dyn Fn(ShardId) -> RequestOptions + Sync),
    ) -> Result<Option<ProgramAnswer>, ClientError> {
        let Some(import) = Import::new(&self.0, access, steps) else { return Ok(None) };
        import_parts::run(import, api, options).await.map(Some)
    }

    fn libraries(&self, record: &Record, now: Timestamp) -> Vec<Vec<u8>> {
        Catalog::of(record, now).codes()
    }

    fn deliver(&self, message: &Bytes) {
        let Shared { subscribers, reply_budget, scripts, .. } = &*self.0;
        match decode_texts(message).as_slice() {
            [first, pairs @ ..] if [PUBLISH, SPUBLISH, MONITOR].contains(&&first[..]) => {
                let kind = match &first[..] {
                    SPUBLISH => Kind::Shard,
                    MONITOR => Kind::Monitor,
                    _ => Kind::Channel,
                };
                for [channel, text] in pairs.as_chunks().0 {
                    let (channel, text) = (Bytes::copy_from_slice(channel), text.clone());
                    subscribers.deliver(Message { kind, channel, text }, reply_budget);
                }
            }
            [kind, sender, ..] if kind == STALE && sender[..] == self.0.id.to_be_bytes() => {}
            [kind, _] if kind == STALE => self.invalidate(Invalidation::All),
            [kind, _, keys @ ..] if kind == STALE => {
                let keys: Vec<_> = keys.iter().flat_map(Key::new).collect();
                let changes: Vec<_> = keys.iter().map(|key| (key, None)).collect();
                self.invalidate(Invalidation::Keys(&changes));
            }
            [kind, source] => {
                _ = scripts.sources.lock().insert(&sha1(source), source, kind == SCRIPT_LOADED);
            }
            [kind] if kind == SCRIPTS_FLUSHED => drop(std::mem::take(&mut *scripts.sources.lock())),
            _ => {}
        }
    }

    fn remembered(&self) -> Vec<Bytes> {
        let message = |(source, is_loaded): &(Bytes, bool)| {
            encode_texts(&[if *is_loaded { SCRIPT_LOADED } else { SCRIPT_RUN }, source])
        };
        self.0.scripts.sources.lock().all().map(message).collect()
    }

    fn answer(&self, question: &Bytes) -> Bytes {
        let client = |id: &Bytes| self.0.clients.get(u64::from_be_bytes(id[..].try_into().ok()?));
        match decode_texts(question).as_slice() {
            [kind, report @ ..] if kind == REPORT => self
                .0
                .census
                .receive(report)
                .map_or_else(|| encode_texts(&[REPORT]), |()| Bytes::new()),
            [kind, arguments @ ..] if kind == CLIENT => {
                let arguments: Vec<&[u8]> = arguments.iter().map(|it| &**it).collect();
                self.0.clients.select(&arguments, None).unwrap_or_default().into()
            }
            [kind] if kind == SLOTS => self.0.cluster_port.answer().unwrap_or_default(),
            [kind, sources @ ..] if kind == SCRIPT_RUN => {
                self.0.scripts.remember(sources);
                Bytes::new()
            }
            [kind] if kind == ADDRESS => {
                self.0.address.get().map(Address::encode).unwrap_or_default()
            }
            [kind, id, user] if kind == FIND && client(id).is_some_and(|it| it.is_user(user)) => {
                id.clone()
            }
            [kind, pairs @ ..] if kind == REDIRECTED => {
                let reached = pairs.as_chunks().0.iter().filter_map(|[id, names]| {
                    client(id)?.deliver(Delivery::Invalidation(decode_texts(names)));
                    Some(id)
                });
                encode_texts(&reached.collect::<Vec<_>>())
            }
            _ => Bytes::new(),
        }
    }

    fn cross_slot(&self) -> Vec<CrossSlot> {
        self.0.crossings.all()
    }

    fn event_message(&self, events: Events, event: &str, key: &Key) -> Bytes {
        let (db, name) = split_database(key.as_bytes());
        let of_key = [format!("__keyspace@{db}__:").as_bytes(), name].concat();
        let of_event = format!("__keyevent@{db}__:{event}");
        let mut texts = vec![PUBLISH];
        if events.has_keyspace() {
            texts.extend([&of_key[..], event.as_bytes()]);
        }
        if events.has_keyevent() {
            texts.extend([of_event.as_bytes(), name]);
        }
        encode_texts(&texts)
    }

    fn has_caches(&self) -> bool {
        self.0.trackers.is_on() || self.0.has_remote_subscribers(Kind::Broadcast)
    }

    fn invalidate(&self, stale: Invalidation<'_>) {
        self.0.trackers.invalidate(stale, None);
    }

    /// Only `BCAST` needs it. Such a client may read through another connection, whose reads are not compared.
    fn invalidation_message(&self, stale: Invalidation<'_>) -> Option<Bytes> {
        self.0.has_remote_subscribers(Kind::Broadcast).then(|| {
            let (sender, mut keys) = (self.0.id.to_be_bytes(), Vec::new());
            if let Invalidation::Keys(changes) = stale {
                keys.extend(changes.iter().map(|(key, _)| key.as_bytes()));
                keys.dedup();
            }
            encode_texts(&[&[STALE, &sender], &keys[..]].concat())
        })
    }
}

/// Texts for another node. Each has its length before it: 4 bytes, big-endian.
pub(crate) fn encode_texts(texts: &[impl AsRef<[u8]>]) -> Bytes {
    let mut out = Vec::with_capacity(texts.iter().map(|text| 4 + text.as_ref().len()).sum());
    for text in texts {
        out.put_u32(u32::try_from(text.as_ref().len()).unwrap_or(u32::MAX));
        out.put_slice(text.as_ref());
    }
    out.into()
}

/// The texts up to the first one that is cut short.
pub(crate) fn decode_texts(bytes: &Bytes) -> Vec<Bytes> {
    let mut rest = bytes.clone();
    let next = || {
        let len = usize::try_from(rest.try_get_u32().ok()?).ok()?;
        (len <= rest.len()).then(|| rest.split_to(len))
    };
    std::iter::from_fn(next).collect()
}
