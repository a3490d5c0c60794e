//! Simulated losses: wiped disks, power cuts, frozen processes and nodes that are gone for good. Also the
//! operator's response to them.

use std::sync::Arc;
use std::time::Duration;

use lally::domain::{Key, NodeId, NodeState, Version};

use super::cluster::Cluster;
use super::disk::Disk;
use super::history::Destroyed;
use super::world::{Detail, Site};

/// How long an operator waits for an answer.
const FORGET_WITHIN: Duration = Duration::from_secs(5);

/// How a node ends for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Death,
    Leave,
}

/// What is lost of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    Everything,
    Log,
}

impl Cluster {
    /// Called when a node stops. If it was the last one running, records the start of a full-cluster restart.
    pub(super) fn note_end(&self) {
        let (now, all_are_down) = (self.world.now(), self.running().is_empty());
        let mut records = self.records();
        let is_noted = records.restarts.last().is_some_and(|(_, ended)| *ended == Duration::MAX);
        if all_are_down && !is_noted {
            records.restarts.push((now, Duration::MAX));
        }
    }

    /// Records a membership change, which ends the current full-cluster restart period.
    pub(super) fn note_membership_change(&self) {
        let now = self.world.now();
        if let Some((_, ended)) = self.records().restarts.last_mut() {
            *ended = now.min(*ended);
        }
    }

    /// Crashes a node and wipes its data. Skipped while a node is still recovering, unless the run is `reckless`.
    pub fn wipe(&self, site: Site, loss: Loss) {
        let none_recovers = self.places().values().all(|place| !place.recovering);
        if !none_recovers && !self.reckless {
            return;
        }
        self.note_membership_change();
        self.records().loses_data = true;
        self.crash(site);
        self.record_destroyed(site);
        self.world.note("wiped", site, site, Detail::Text(format!("{loss:?}")));
        let mut places = self.places();
        let Some(place) = places.get_mut(&site) else { return };
        place.recovering = true;
        match loss {
            Loss::Everything => {
                place.disk = Disk::default();
                place.replaced.extend(place.last_id);
            }
            Loss::Log => {
                place.disk.lose_log();
                place.fresh = true;
            }
        }
    }

    /// A power cut: as a crash, but what was not synced is lost although it was acknowledged.
    pub fn lose_power(&self, site: Site) {
        let none_recovers = self.places().values().all(|place| !place.recovering);
        if self.world.always_syncs || (!none_recovers && !self.reckless) {
            return self.crash(site);
        }
        self.records().loses_data = true;
        self.crash(site);
        self.world.note("power cut", site, site, Detail::Nothing);
        let lost = {
            let mut places = self.places();
            let Some(place) = places.get_mut(&site) else { return };
            let before = place.disk.kept().newest;
            place.disk.lose_power(&self.world);
            place.recovering = true;
            let after = place.disk.kept().newest;
            let mut lost = Vec::new();
            for (key, had) in before {
                let above = after.get(&key).map(|entry| entry.version);
                if above < Some(had.version) {
                    lost.push((above, key, had.version));
                }
            }
            lost
        };
        for (above, key, up_to) in lost {
            let kept = self.newest_version(&key);
            let mut records = self.records();
            if kept < Some(up_to) {
                let key = key.clone();
                records.destroyed.push(Destroyed { key, above: kept, up_to });
            }
            records.cut.push(Destroyed { key, above, up_to });
        }
    }

    /// The newest version of a key on any disk.
    fn newest_version(&self, key: &Key) -> Option<Version> {
        let places = self.places();
        let disks = places.values().filter(|place| !place.gone).map(|place| place.disk.kept());
        disks.filter_map(|disk| disk.newest.get(key).map(|entry| entry.version)).max()
    }

    /// Removes a node for good, by a crash or a graceful leave. Skipped if fewer than two nodes would remain, or if
    /// a node is still recovering.
    pub fn end(self: &Arc<Self>, site: Site, ending: Ending) {
        {
            let mut places = self.places();
            let left = places.values().filter(|place| !place.gone).count();
            let none_recovers = places.values().all(|place| !place.recovering);
            let Some(place) = places.get_mut(&site).filter(|place| place.running.is_some()) else {
                return;
            };
            if left <= 2 || !none_recovers {
                return;
            }
            (place.gone, place.recovering) = (true, true);
        }
        self.records().loses_data = true;
        self.world.note("ends", site, site, Detail::Text(format!("{ending:?}")));
        match ending {
            Ending::Death => {
                self.crash(site);
                self.record_destroyed(site);
            }
            Ending::Leave => self.leave(site),
        }
    }

    /// Acts as an operator who tells the cluster to forget the stopped node at `site`.
    pub async fn forget(&self, site: Site) {
        let id = self.places().get(&site).filter(|p| p.running.is_none()).and_then(|p| p.last_id);
        if let Some(id) = id {
            self.forget_node(site, id).await;
        }
    }

    async fn forget_node(&self, site: Site, id: NodeId) {
        let Some(through) = self.world.one_of(&self.running()) else { return };
        self.note_membership_change();
        let forgotten = self.world.held(through.site, through.client.forget(id));
        let forgotten = tokio::time::timeout(FORGET_WITHIN, forgotten).await;
        let detail = Detail::Text(format!("{id} by {}: {forgotten:?}", through.site));
        self.world.note("forgets", through.site, site, detail);
    }

    /// Acts as an operator who forgets every node that is gone for good and is still waited for. With
    /// `with_replaced`, also forgets nodes that lost their disks, which their peers usually detect on their own.
    pub async fn forget_the_gone(&self, with_replaced: bool) {
        let gone: Vec<_> = {
            let places = self.places();
            let ids = places.iter().flat_map(|(site, place)| {
                let last = place.last_id.filter(|_| place.gone);
                let replaced = place.replaced.iter().copied().filter(|_| with_replaced);
                last.into_iter().chain(replaced).map(|id| (*site, id))
            });
            ids.collect()
        };
        for (site, id) in gone {
            let waited_for = self.running().iter().any(|running| {
                let status = running.client.cluster();
                let node = status.nodes.iter().find(|node| node.id() == id);
                node.is_some_and(|node| node.state != NodeState::Left)
            });
            if waited_for {
                self.forget_node(site, id).await;
            }
        }
    }

    /// The process at a site stands still, timers and all, as after SIGSTOP.
    pub fn freeze(&self, site: Site, lasts: Duration) {
        if !self.is_up(site) {
            return;
        }
        self.world.freeze(site, lasts);
        self.network.hold_up(site, lasts);
        let now = self.world.now();
        self.records().frozen.push((site, now, now + lasts));
    }

    /// Notes which versions are on no other disk.
    pub(super) fn record_destroyed(&self, site: Site) {
        let places = self.places();
        let Some(lost) = places.get(&site).map(|place| place.disk.kept().newest) else { return };
        let others: Vec<_> = places
            .iter()
            .filter(|(other, place)| **other != site && !place.gone)
            .map(|(_, place)| place.disk.kept().newest)
            .collect();
        for (key, entry) in lost {
            let kept = others.iter().filter_map(|disk| disk.get(&key)).map(|kept| kept.version);
            let above = kept.max();
            if above < Some(entry.version) {
                let destroyed = Destroyed { key, above, up_to: entry.version };
                self.records().destroyed.push(destroyed);
            }
        }
    }
}
