//! `RedisExecutor`: how a node runs the command batches of other nodes, and responds to their requests.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use lally_clients::options::{ClientOptions, LiveOptions};
use lally_domain::layout::ShardId;
use lally_domain::{Access, Events, Key, NodeId, Record, Timestamp, split_database};
use lally_ports::{
    BatchExecutor, BatchResponse, ClientApi, ClientError, CommandBatch, CrossSlot, Invalidation,
    RequestOptions,
};

use crate::admin::client::{CLIENT, select_clients};
use crate::admin::stats::ServerStats;
use crate::cluster::address::{ADDRESS, Address};
use crate::cluster::slot_map::SLOTS;
use crate::execution::import::Import;
use crate::execution::watched::ReadWatchedKeys;
use crate::execution::{batch, import_parts};
use crate::protocol::texts::{
    FIND, MONITOR, PUBLISH, REDIRECTED, SCRIPT_LOADED, SCRIPT_RUN, SCRIPTS_FLUSHED, SPUBLISH,
    STALE, decode_texts, encode_texts,
};
use crate::pubsub::messages::{Delivery, Kind, Message};
use crate::pubsub::subscriber_counts::REPORT;
use crate::scripts::engine::sha1;
use crate::scripts::library::Catalog;
use crate::table::table::FULL_NAMES;

use super::shared::Shared;

/// Runs the commands of Redis clients for other nodes, and delivers their messages.
#[derive(Clone)]
pub struct RedisExecutor(pub(crate) Arc<Shared>);

impl RedisExecutor {
    /// Creates the handler for a server with these options. Replies and messages count towards `max_reply_memory`.
    /// `id` is a random number that keeps the client ids of different nodes distinct.
    pub fn new(options: &LiveOptions, id: u64) -> Self {
        let stats = ServerStats::new(FULL_NAMES.iter().map(|(name, _)| name.as_str()));
        Self(Arc::new(Shared::new(options, id, stats)))
    }

    /// Sets the address that `SENTINEL` gives to clients for this node. Only the first call has an effect.
    pub fn advertise(&self, node: NodeId, host: String, port: u16) {
        self.0.address.get_or_init(|| Address { node, host, port });
    }

    /// Sets the cluster port address that `CLUSTER` gives to clients for this node. Only the first call has an effect.
    pub fn advertise_cluster_port(&self, node: NodeId, host: String, port: u16) {
        self.0.cluster_port.address.get_or_init(|| Address { node, host, port });
    }
}

impl Default for RedisExecutor {
    fn default() -> Self {
        Self::new(&ClientOptions::default().into(), 0)
    }
}

#[async_trait]
impl BatchExecutor for RedisExecutor {
    fn decode(&self, batch: &Bytes) -> Option<Arc<dyn CommandBatch>> {
        if let Some(import) = Import::decode(&self.0, batch) {
            return Some(Arc::new(import));
        }
        match ReadWatchedKeys::decode(batch) {
            Some(watch) => Some(Arc::new(watch)),
            None => Some(Arc::new(batch::decode(&self.0, batch)?)),
        }
    }

    async fn import(
        &self,
        steps: &Bytes,
        access: Access,
        api: &dyn ClientApi,
        options: &(dyn Fn(ShardId) -> RequestOptions + Sync),
    ) -> Result<Option<BatchResponse>, ClientError> {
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

    fn answer(&self, request: &Bytes) -> Bytes {
        let client = |id: &Bytes| self.0.clients.get(u64::from_be_bytes(id[..].try_into().ok()?));
        match decode_texts(request).as_slice() {
            [kind, report @ ..] if kind == REPORT => self
                .0
                .subscriber_counts
                .receive(report)
                .map_or_else(|| encode_texts(&[REPORT]), |()| Bytes::new()),
            [kind, arguments @ ..] if kind == CLIENT => {
                let arguments: Vec<&[u8]> = arguments.iter().map(|it| &**it).collect();
                select_clients(&self.0.clients, &arguments, None).unwrap_or_default().into()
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
            _ => self.0.figures.get().and_then(|answer| answer(request)).unwrap_or_default(),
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

    /// Builds an invalidation message if a client of another node uses `BCAST`. Only such clients need it: they may
    /// read through another connection, whose reads are not compared.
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
