//! `Census`: how many clients of the other nodes have subscribed to what. So each node counts for the whole cluster, and `PUBLISH`
//! waits for nobody.
//!
//! A node tells the others what has changed, with a number. One that has missed a number asks for everything. A node with
//! subscribers reports every second. Otherwise they are no longer counted.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::adapters::resp::protocol::glob::Glob;
use crate::ports::ClientApi;

use super::shared::{Shared, decode_texts, encode_texts};

/// The first text of a report.
pub(super) const REPORT: &[u8] = b"subscriptions";

const REPORT_EVERY: Duration = Duration::from_secs(1);

/// So few subscriptions are always sent as a whole.
const FEW: usize = 32;

/// A channel, or a pattern if the flag is set.
pub(super) type Topic = (bool, Bytes);

#[derive(Default)]
pub(crate) struct Census {
    others: Mutex<BTreeMap<u64, Table>>,
    /// The number of the last report. Held while one is sent.
    reported: tokio::sync::Mutex<u64>,
    pub(super) changed: Notify,
}

struct Table {
    number: u64,
    renewed: Instant,
    channels: HashMap<Bytes, u64>,
    patterns: BTreeMap<Bytes, (Glob, u64)>,
}

impl Census {
    fn with_tables<T>(&self, look: impl FnOnce(&BTreeMap<u64, Table>) -> T) -> T {
        let mut others = self.others.lock();
        others.retain(|_, table| table.renewed.elapsed() < 3 * REPORT_EVERY);
        look(&others)
    }

    /// How many deliveries a message to this channel would be.
    pub(crate) fn count(&self, channel: &[u8]) -> u64 {
        let of_patterns = |table: &Table| -> u64 {
            table
                .patterns
                .values()
                .filter(|(glob, _)| glob.matches(channel))
                .map(|(_, count)| count)
                .sum()
        };
        self.of_channel(channel)
            + self.with_tables(|all| all.values().map(of_patterns).sum::<u64>())
    }

    pub(super) fn of_channel(&self, channel: &[u8]) -> u64 {
        self.with_tables(|all| all.values().filter_map(|table| table.channels.get(channel)).sum())
    }

    pub(super) fn channels(&self) -> BTreeSet<Bytes> {
        self.with_tables(|all| {
            all.values().flat_map(|table| table.channels.keys().cloned()).collect()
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
        for [is_pattern, name, count] in topics.as_chunks::<3>().0 {
            let name = Bytes::copy_from_slice(name);
            match (!is_pattern.is_empty(), number(count)?) {
                (false, 0) => _ = table.channels.remove(&name),
                (false, count) => _ = table.channels.insert(name, count),
                (true, 0) => _ = table.patterns.remove(&name),
                (true, count) => {
                    _ = table.patterns.insert(name.clone(), (Glob::new(&name).ok()?, count));
                }
            }
        }
        others.insert(node, table);
        Some(())
    }
}

impl Shared {
    /// Tells the other nodes of the subscriptions that have changed. With `renews`, also if none has.
    pub(super) async fn report_subscriptions(&self, api: &dyn ClientApi, renews: bool) {
        let mut reported = self.census.reported.lock().await;
        let (changes, all) = self.subscribers.take_changes();
        if changes.is_empty() && (!renews || all == 0) {
            return;
        }
        let mut changes = Some(changes).filter(|_| all > FEW);
        loop {
            *reported += 1;
            let (is_whole, flag) =
                (changes.is_none(), |is_set| if is_set { vec![1] } else { Vec::new() });
            let mut texts = vec![
                REPORT.to_vec(),
                self.id.to_be_bytes().into(),
                reported.to_be_bytes().into(),
                flag(is_whole),
            ];
            for ((is_pattern, name), count) in self.subscribers.counts(changes.take()) {
                texts.extend([flag(is_pattern), name.to_vec(), count.to_be_bytes().into()]);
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
