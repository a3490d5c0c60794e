//! `Shared`: the state that all connections of a node share. It is also used to run batches from other nodes.

use std::collections::{HashMap, VecDeque};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use lally_clients::options::LiveOptions;
use lally_clients::reply_budget::ReplyBudget;
use lally_formats::step::Header;
use lally_ports::ClientApi;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::admin::stats::ServerStats;
use crate::cluster::address::Address;
use crate::cluster::slot_map::ClusterPort;
use crate::protocol::texts::{decode_texts, encode_texts};
use crate::pubsub::messages::{Kind, Subscribers};
use crate::pubsub::subscriber_counts::{REPORT, REPORT_EVERY, SubscriberCounts};
use crate::pubsub::trackers::Trackers;
use crate::scripts::engine::Scripts;
use crate::table::scope::Crossings;

use super::clients::Clients;

/// For how many imports a node remembers the last request.
const KNOWN_IMPORTS: usize = 64;

/// Up to this many subscriptions are always reported in full, not as changes.
const FULL_REPORT_MAX_TOPICS: usize = 32;

type Answerer = dyn Fn(&Bytes) -> Option<Bytes> + Send + Sync;

pub(crate) struct Shared {
    /// A random id that distinguishes this process from the other nodes.
    pub(crate) id: u64,
    /// The Redis address of this node. Unset if it has no Redis port.
    pub(crate) address: OnceLock<Address>,
    /// The address that this node last reported as the master in `SENTINEL`.
    pub(crate) master: Mutex<Option<Address>>,
    pub(crate) imports: Imports,
    pub(crate) subscriber_counts: SubscriberCounts,
    pub(crate) clients: Clients,
    pub(crate) counts: Counts,
    pub(crate) crossings: Crossings,
    pub(crate) cluster_port: ClusterPort,
    pub(crate) scripts: Scripts,
    pub(crate) subscribers: Subscribers,
    pub(crate) reply_budget: ReplyBudget,
    pub(crate) trackers: Trackers,
    pub(crate) stats: ServerStats,
    /// Responds to requests for the activity and the history of this node, while its server runs.
    pub(crate) figures: OnceLock<Box<Answerer>>,
}

impl Shared {
    pub(crate) fn new(options: &LiveOptions, id: u64, stats: ServerStats) -> Self {
        Self {
            id,
            address: OnceLock::new(),
            master: Mutex::default(),
            imports: Imports::default(),
            subscriber_counts: SubscriberCounts::default(),
            clients: Clients::new(id),
            counts: Counts::default(),
            crossings: Crossings::default(),
            cluster_port: ClusterPort::default(),
            scripts: Scripts::default(),
            subscribers: Subscribers::default(),
            reply_budget: options.reply_budget().clone(),
            trackers: Trackers::default(),
            stats,
            figures: OnceLock::new(),
        }
    }

    /// Whether a client of any node subscribes to the unnamed topic `kind`. Takes no lock if there are no such topics.
    pub(crate) fn has_subscribers(&self, kind: Kind) -> bool {
        let may_have = self.subscribers.has_unnamed.load(Ordering::SeqCst);
        (may_have && self.subscribers.of_channel(&kind.unnamed()) > 0)
            || self.has_remote_subscribers(kind)
    }

    /// Whether a client of another node subscribes to the unnamed topic `kind`.
    pub(crate) fn has_remote_subscribers(&self, kind: Kind) -> bool {
        self.subscriber_counts.has_unnamed.load(Ordering::SeqCst)
            && self.subscriber_counts.of_channel(&kind.unnamed()) > 0
    }

    /// Reports changed subscriptions to the other nodes. With `renews`, also reports if none changed.
    pub(crate) async fn report_subscriptions(&self, api: &dyn ClientApi, renews: bool) {
        let mut reported = self.subscriber_counts.reported.lock().await;
        let (changes, all) = self.subscribers.take_changes();
        if changes.is_empty() && (!renews || all == 0) {
            return;
        }
        let node = self.subscriber_counts.node(api).as_u64();
        let mut changes = Some(changes).filter(|_| all > FULL_REPORT_MAX_TOPICS);
        loop {
            *reported += 1;
            let (is_whole, flag) =
                (changes.is_none(), |is_set| if is_set { vec![1] } else { Vec::new() });
            let mut texts = vec![
                REPORT.to_vec(),
                node.to_be_bytes().into(),
                reported.to_be_bytes().into(),
                flag(is_whole),
            ];
            for ((kind, name), count) in self.subscribers.counts(changes.take()) {
                texts.extend([vec![kind as u8], name.to_vec(), count.to_be_bytes().into()]);
            }
            let answers = api.ask_all(encode_texts(&texts)).await;
            if is_whole || answers.iter().all(|answer| decode_texts(answer).is_empty()) {
                return;
            }
        }
    }

    /// Periodically reports subscriptions, including changes without a command, such as a disconnect. Never returns.
    pub(crate) async fn keep_reporting(&self, api: &dyn ClientApi) {
        loop {
            timeout(REPORT_EVERY, self.subscriber_counts.changed.notified()).await.ok();
            self.report_subscriptions(api, true).await;
        }
    }
}

/// Caches `PFCOUNT` results by record checksum.
/// Redis caches the count in the value, but here that would be a write.
#[derive(Default)]
pub(crate) struct Counts(pub(crate) Mutex<HashMap<u64, i64>>);

/// The state that a primary keeps for imports.
#[derive(Default)]
pub(crate) struct Imports {
    last_requests: Mutex<VecDeque<Header>>,
    /// How many batches of Redis clients have written data. An import that sees this rise does not flush the cluster.
    pub(crate) client_writes: AtomicU64,
}

impl Imports {
    /// Whether a later request of this import has already run, so the importer has abandoned this one.
    pub(crate) fn is_late(&self, request: Header) -> bool {
        let mut known = self.last_requests.lock();
        let is_late =
            known.iter().any(|it| it.import == request.import && it.number > request.number);
        if !is_late {
            known.retain(|it| it.import != request.import);
            known.push_front(request);
            known.truncate(KNOWN_IMPORTS);
        }
        is_late
    }
}
