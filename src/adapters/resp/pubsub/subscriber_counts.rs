//! `SubscriberCounts`: the subscriber counts of the other nodes. With them, each node can count for the whole cluster, and
//! `PUBLISH` does not wait for other nodes.
//!
//! A node reports its changes with a sequence number. A node that misses a number requests a full report. A node
//! with subscribers reports every second, or else they are no longer counted. Reports identify the node and not
//! the process, so that subscribers from before a restart are not counted twice.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use lally_domain::NodeId;
use lally_ports::ClientApi;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::protocol::glob::Glob;

use super::messages::{Kind, Topic, has_unnamed};

/// The first string of a subscriber report.
pub(crate) const REPORT: &[u8] = b"subscriptions";

pub(crate) const REPORT_EVERY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct SubscriberCounts {
    node: OnceLock<NodeId>,
    others: Mutex<BTreeMap<u64, Table>>,
    /// The sequence number of the last report. The lock is held while a report is sent.
    pub(crate) reported: tokio::sync::Mutex<u64>,
    pub(crate) changed: Notify,
    /// Caches [`has_unnamed`] for the other nodes, so that commands can read it without the lock.
    pub(crate) has_unnamed: AtomicBool,
}

struct Table {
    number: u64,
    renewed: Instant,
    channels: HashMap<Topic, u64>,
    patterns: BTreeMap<Bytes, (Glob, u64)>,
}

impl SubscriberCounts {
    /// The id of this node.
    pub(crate) fn node(&self, api: &dyn ClientApi) -> NodeId {
        *self.node.get_or_init(|| api.cluster().node.node.id)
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

    /// How many subscriptions on other nodes would receive a message to this channel.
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

    pub(crate) fn of_channel(&self, channel: &Topic) -> u64 {
        self.with_tables(|all| all.values().filter_map(|table| table.channels.get(channel)).sum())
    }

    pub(crate) fn channels(&self, kind: Kind) -> BTreeSet<Bytes> {
        self.with_tables(|all| {
            let topics = all.values().flat_map(|table| table.channels.keys());
            topics.filter(|it| it.0 == kind).map(|it| it.1.clone()).collect()
        })
    }

    pub(crate) fn patterns(&self) -> BTreeSet<Bytes> {
        self.with_tables(|all| {
            all.values().flat_map(|table| table.patterns.keys().cloned()).collect()
        })
    }

    /// Applies a report from another node. Returns `None` if this node needs a full report.
    pub(crate) fn receive(&self, report: &[Bytes]) -> Option<()> {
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
