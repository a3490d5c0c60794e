//! Looking at a cluster from outside: whose copies count, whether it is settled, what it holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use lally::app::Keyspace;
use lally::domain::{BucketSet, Digest, Entry, Key, NodeId, NodeState, Phase};
use lally::ports::ClusterStatus;
use rand::RngExt;
use rand::rngs::StdRng;

use super::cluster::{Cluster, Running};
use super::collections::{self, Call, Final};
use super::history::{FinalState, Newcomer};
use super::network::Network;
use super::sessions::{is_session, kept_too_long};
use super::world::Site;

/// Bytes that a hint for a key of two letters costs: its text, and the places for it.
const HINT_BYTES: u64 = 66;

impl Cluster {
    /// Looks at all nodes, and records whose copies count.
    pub fn look(&self) {
        let mut counting = BTreeSet::new();
        let mut overruns = Vec::new();
        let mut collected = false;
        for running in self.running() {
            collected |= running.client.stats().tombstones_dropped > 0;
            let status = running.client.cluster();
            if status.node.node.phase == Phase::Joined {
                self.note_newcomer(&running);
                counting.insert(running.site);
                if running.client.readiness().is_ok()
                    && let Some(place) = self.places().get_mut(&running.site)
                {
                    place.recovering = false;
                }
            }
            let others = status.nodes.iter().filter(|m| m.node.phase == Phase::Joined);
            counting.extend(others.filter_map(|m| Network::site(&m.node.grpc_addr)));
            let too_many = |hints: &u64| hints * HINT_BYTES > self.max_hint_bytes as u64;
            let hints = status.nodes.iter().map(|peer| peer.hints).find(too_many);
            overruns.extend(hints.map(|n| format!("site {} keeps {n} hints", running.site)));
        }
        let mut records = self.records();
        if records.replicas.last().is_none_or(|(_, last)| *last != counting) {
            records.replicas.push((self.world.now(), counting));
        }
        records.overruns.extend(overruns);
        records.collected |= collected;
    }

    /// Records the data of a node that started empty, when it first counts for quorums.
    fn note_newcomer(&self, running: &Running) {
        let mut places = self.places();
        let Some(place) = places.get_mut(&running.site) else { return };
        let Some(started) = place.empty_since.take() else { return };
        let held = entries(&running.store).into_iter().map(|(key, entry)| (key, entry.version));
        let (site, counted) = (running.site, self.world.now());
        let gc_watermark = running.client.cluster().gc_watermark.unwrap_or_default();
        let newcomer = Newcomer { site, started, counted, held: held.collect(), gc_watermark };
        self.records().newcomers.push(newcomer);
    }

    /// Why the cluster has not settled yet, or `None` if all nodes are healthy and hold the same data.
    pub fn unsettled(&self) -> Option<String> {
        self.unsettled_nodes().or_else(|| {
            let mut digests: Vec<Digest> =
                self.running().iter().map(|running| running.store.digest()).collect();
            digests.dedup();
            (digests.len() > 1).then(|| "not all hold the same".into())
        })
    }

    /// Why the membership has not settled yet, or `None` if it has. Does not compare the nodes' stores.
    pub fn unsettled_nodes(&self) -> Option<String> {
        let running = self.running();
        if running.len() != self.sites().into_iter().filter(|site| !self.is_gone(*site)).count() {
            return Some("not every node runs".into());
        }
        for node in &running {
            let (site, status) = (node.site, node.client.cluster());
            if let Err(why) = node.client.readiness() {
                return Some(format!("site {site} is not ready: {why}"));
            }
            let mates = running.iter().filter(|other| self.are_together(site, other.site));
            let mates = mates.map(|other| other.id).collect();
            if let Some(why) = unsettled_view(&status, &mates) {
                return Some(format!("site {site} {why}"));
            }
        }
        None
    }

    /// The keys whose memory is not free although they have expired, with the site.
    pub fn kept_too_long(&self, had_wrong_clocks: bool) -> Vec<(Site, Key)> {
        // If all machines stood still, the clocks of their nodes follow the right time only after minutes.
        let now = self.world.now();
        let behind = self.places().values().map(|place| place.machine.stood_still(now)).max();
        let now = self.world.wall(-i64::try_from(behind.unwrap_or_default().as_nanos()).unwrap());
        let running = self.running();
        let all = running.iter().flat_map(|node| {
            // The same if all nodes have restarted, and the first one had to take its time from its log.
            let now = if had_wrong_clocks { now.min(node.node.now()) } else { now };
            kept_too_long(&node.store, now).into_iter().map(|key| (node.site, key))
        });
        all.collect()
    }

    /// Waits for a moment, as clients do between requests, and picks a node that runs.
    pub async fn next_node(&self, random: &mut StdRng) -> Option<Arc<Running>> {
        tokio::time::sleep(Duration::from_millis(random.random_range(10..250))).await;
        let running = self.running();
        if running.is_empty() {
            return None;
        }
        Some(Arc::clone(&running[random.random_range(0..running.len())]))
    }

    /// The number of the next increment of a counter.
    pub fn next_increment(&self) -> u32 {
        let mut records = self.records();
        records.increments += 1;
        records.increments - 1
    }

    /// What every running node reads of counters and sets.
    pub fn final_collections(&self, calls: &[Call]) -> Vec<Final> {
        let now = self.world.wall(0);
        let all = self.running().into_iter();
        all.map(|node| (node.site, collections::read_all(node.store.as_ref(), calls, now)))
            .collect()
    }

    /// What every running node holds.
    pub fn finals(&self) -> Vec<FinalState> {
        let places = self.places();
        let running = places.values().filter_map(|place| Some((place, place.running.clone()?)));
        running
            .map(|(place, running)| {
                let kept = place.disk.kept();
                FinalState {
                    site: running.site,
                    digest: running.store.digest(),
                    entries: entries(&running.store),
                    logged: kept.held(),
                    gc_watermark: kept.gc_watermark,
                    forgotten: kept.forgotten(),
                    forgotten_before: kept.forgotten_before,
                }
            })
            .collect()
    }
}

/// Everything in a store that does not expire.
pub fn entries(store: &Keyspace) -> BTreeMap<Key, Entry> {
    let keys = store.keys_in(&BucketSet::all());
    let others = keys.into_iter().filter(|key| !is_session(key));
    others.filter_map(|key| Some((key.clone(), store.get(&key)?))).collect()
}

/// Why a node's view of its peers has not settled, or `None` if all are alive and in sync.
fn unsettled_view(status: &ClusterStatus, all: &BTreeSet<NodeId>) -> Option<String> {
    let mut known = BTreeSet::from([status.node.node.id]);
    for peer in status.nodes.iter().filter(|m| m.state != NodeState::Left) {
        known.insert(peer.id());
        if peer.state != NodeState::Alive {
            return Some(format!("sees {} as {:?}", peer.id(), peer.state));
        }
        if peer.hints > 0 || !peer.in_sync {
            let (id, hints) = (peer.id(), peer.hints);
            return Some(format!("is not in sync with {id} ({hints} hints)"));
        }
    }
    (known != *all).then(|| format!("knows {known:?}, not {all:?}"))
}
