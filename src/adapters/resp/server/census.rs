//! `Census`: how many clients of the other nodes have subscribed to what. So each node counts for the whole cluster, and `PUBLISH`
//! waits for nobody.
//!
//! A node tells the others what has changed, with a number. One that has missed a number asks for everything. A node with
//! subscribers reports every second. Otherwise they are no longer counted. Reports name the node and not the process, so that
//! the subscribers from before a restart do not count twice.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::adapters::resp::protocol::glob::Glob;
use crate::domain::NodeId;
use crate::ports::ClientApi;

use super::messages::{Kind, Topic, has_unnamed};
use super::shared::{Shared, decode_texts, encode_texts};

/// The first text of a report.
pub(super) const REPORT: &[u8] = b"subscriptions";

const REPORT_EVERY: Duration = Duration::from_secs(1);

/// So few subscriptions are always sent as a whole.
const FEW: usize = 32;

#[derive(Default)]
pub(crate) struct Census {
    node: OnceLock<NodeId>,
    others: Mutex<BTreeMap<u64, Table>>,
    /// The number of the last report. Held while one is sent.
    reported: tokio::sync::Mutex<u64>,
    pub(super) changed: Notify,
    /// See [`has_unnamed`]. Commands look at this without the lock.
    has_unnamed: AtomicBool,
}

struct Table {
    number: u64,
    renewed: Instant,
    channels: HashMap<Topic, u64>,
    patterns: BTreeMap<Bytes, (Glob, u64)>,
}

impl Census {
    /// The id of this node.
    pub(super) fn node(&self, api: &dyn ClientApi) -> NodeId {
        *self.node.get_or_init(|| api.cluster().node.member.id)
    }

    fn with_tables<T>(&self, look: impl FnOnce(&BTreeMap<u64, Table>) -> T) -> T {
        let mut others = self.others.lock();
        others.retain(|_, table| table.renewed.elapsed() < 3 * REPORT_EVERY);
        if self.has_unnamed.load(Ordering::SeqCst)
            && !others.values().any(|table| has_unnamed(&table.channels))
        {
            self.has_unnamed.store(false, Ordering::SeqCst);
        }
        look(&others)
    }

    /// How many deliveries a message to this channel would be.
    pub(crate) fn count(&self, channel: &Topic) -> u64 {
        let of_patterns = |table: &Table| -> u64 {
            table
                .patterns
                .values()
                .filter(|(glob, _)| channel.0 == Kind::Channel && glob.matches(&channel.1))
                .map(|(_, count)| count)
                .sum()
        };
        self.of_channel(channel)
            + self.with_tables(|all| all.values().map(of_patterns).sum::<u64>())
    }

    pub(super) fn of_channel(&self, channel: &Topic) -> u64 {
        self.with_tables(|all| all.values().filter_map(|table| table.channels.get(channel)).sum())
    }

    pub(super) fn channels(&self, kind: Kind) -> BTreeSet<Bytes> {
        self.with_tables(|all| {
            let topics = all.values().flat_map(|table| table.channels.keys());
            topics.filter(|it| it.0 == kind).map(|it| it.1.clone()).collect()
        })
    }

    pub(super) fn patterns(&self) -> BTreeSet<Bytes> {
        self.with_tables(|all| {
            all.values().flat_map(|table| table.patterns.keys().cloned()).collect()
        })
    }

    /// Takes in a report. `None` if this node needs everything.
    pub(super) fn receive(&self, report: &[Bytes]) -> Option<()> {
        let number = |text: &Bytes| Some(u64::from_be_bytes(text[..].try_into().ok()?));
        let [node, numbered, is_whole, topics @ ..] = report else { return None };
        let (node, numbered, renewed) = (number(node)?, number(numbered)?, Instant::now());
        let mut others = self.others.lock();
        let known = others.remove(&node).filter(|table| table.number + 1 == numbered);
        let new =
            || Table { number: 0, renewed, channels: HashMap::new(), patterns: BTreeMap::new() };
        let mut table =
            Table { number: numbered, renewed, ..if is_whole.is_empty() { known? } else { new() } };
        for [kind, name, count] in topics.as_chunks::<3>().0 {
            let name = Bytes::copy_from_slice(name);
            let kind = *Kind::ALL.get(usize::from(*kind.first()?))?;
            match (kind == Kind::Pattern, number(count)?) {
                (false, 0) => _ = table.channels.remove(&(kind, name)),
                (false, count) => _ = table.channels.insert((kind, name), count),
                (true, 0) => _ = table.patterns.remove(&name),
                (true, count) => {
                    _ = table.patterns.insert(name.clone(), (Glob::new(&name).ok()?, count));
                }
            }
        }
        self.has_unnamed.fetch_or(has_unnamed(&table.channels), Ordering::SeqCst);
        others.insert(node, table);
        Some(())
    }
}

impl Shared {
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
