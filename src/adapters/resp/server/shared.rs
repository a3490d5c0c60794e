//! `Shared`: what all connections of a node share. The node itself uses it to run the programs of other nodes.

use std::collections::{HashMap, VecDeque};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::adapters::clients::options::LiveOptions;
use crate::adapters::clients::reply_budget::ReplyBudget;
use crate::adapters::resp::commands::scope::Crossings;
use crate::adapters::resp::protocol::texts::{decode_texts, encode_texts};
use crate::adapters::resp::scripts::engine::Scripts;
use crate::adapters::transfer::step::Header;
use crate::ports::ClientApi;

use super::address::Address;
use super::census::{Census, REPORT, REPORT_EVERY};
use super::clients::Clients;
use super::messages::{Kind, Subscribers};
use super::slot_map::ClusterPort;
use super::stats::ServerStats;
use super::trackers::Trackers;

/// Of so many imports, a node knows the last request.
const KNOWN_IMPORTS: usize = 64;

/// So few subscriptions are always sent as a whole.
const FEW: usize = 32;

type Answerer = dyn Fn(&Bytes) -> Option<Bytes> + Send + Sync;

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
    /// Answers the questions for the activity and the history of this node, while its server runs.
    pub(crate) figures: OnceLock<Box<Answerer>>,
}

impl Shared {
    pub(super) fn new(options: &LiveOptions, id: u64, stats: ServerStats) -> Self {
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
            stats,
            figures: OnceLock::new(),
        }
    }

    /// Whether a client of any node has subscribed to this topic without a name. Takes no lock if there are no such topics.
    pub(crate) fn has_subscribers(&self, kind: Kind) -> bool {
        let may_have = self.subscribers.has_unnamed.load(Ordering::SeqCst);
        (may_have && self.subscribers.of_channel(&kind.unnamed()) > 0)
            || self.has_remote_subscribers(kind)
    }

    /// The same for the other nodes alone.
    pub(super) fn has_remote_subscribers(&self, kind: Kind) -> bool {
        self.census.has_unnamed.load(Ordering::SeqCst)
            && self.census.of_channel(&kind.unnamed()) > 0
    }

    /// Tells the other nodes of the subscriptions that have changed. With `renews`, also if none has.
    pub(super) async fn report_subscriptions(&self, api: &dyn ClientApi, renews: bool) {
        let mut reported = self.census.reported.lock().await;
        let (changes, all) = self.subscribers.take_changes();
        if changes.is_empty() && (!renews || all == 0) {
            return;
        }
        let node = self.census.node(api).as_u64();
        let mut changes = Some(changes).filter(|_| all > FEW);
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

    /// Reports what no command has reported, such as the end of a connection. Never returns.
    pub(super) async fn keep_reporting(&self, api: &dyn ClientApi) {
        loop {
            timeout(REPORT_EVERY, self.census.changed.notified()).await.ok();
            self.report_subscriptions(api, true).await;
        }
    }
}

/// Recent counts by the checksums of their records. Redis keeps a count in its string, but here that would be a write.
#[derive(Default)]
pub(crate) struct Counts(pub(crate) Mutex<HashMap<u64, i64>>);

/// What a home node keeps for imports.
#[derive(Default)]
pub(crate) struct Imports {
    last_requests: Mutex<VecDeque<Header>>,
    /// How many batches of Redis clients have written. An import that sees this rise does not empty the cluster.
    pub(crate) client_writes: AtomicU64,
}

impl Imports {
    /// Whether a later request of this import has run. The importer has then given up on this one.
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
