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
use tokio::time::Instant;

use crate::adapters::resp::protocol::glob::Glob;
use crate::domain::NodeId;
use crate::ports::ClientApi;

use super::messages::{Kind, Topic, has_unnamed};

/// The first text of a report.
pub(super) const REPORT: &[u8] = b"subscriptions";

pub(super) const REPORT_EVERY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Census {
    node: OnceLock<NodeId>,
    others: Mutex<BTreeMap<u64, Table>>,
    /// The number of the last report. Held while one is sent.
    pub(super) reported: tokio::sync::Mutex<u64>,
    pub(super) changed: Notify,
    /// See [`has_unnamed`]. Commands look at this without the lock.
    pub(super) has_unnamed: AtomicBool,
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
