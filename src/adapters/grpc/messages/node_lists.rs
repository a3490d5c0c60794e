//! `NodeLists`: lets announcements carry only the records that have changed.
//!
//! Both ends cache the last membership lists that they have seen, by hash. An announcement names one as its base.
//! The lists of all nodes soon become equal, so a few serve all peers. If the receiver does not have the base, the
//! caller sends the full list.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::wire::{Announcement, NodeInfo};

/// How many lists are remembered.
const LISTS: usize = 32;

/// The lengths of lists that are cached. Shorter ones are not worth it, and longer ones would take too much
/// memory. Those are always sent in full.
const REMEMBERED: std::ops::RangeInclusive<usize> = 16..=4_096;

/// The node records of an announcement by id, including the sender's.
type List = BTreeMap<u64, NodeInfo>;

#[derive(Default)]
pub(crate) struct NodeLists(Mutex<VecDeque<(u64, Arc<List>)>>);

fn records(announcement: &Announcement) -> impl Iterator<Item = (u64, NodeInfo)> {
    announcement.nodes.iter().chain(&announcement.sender).map(|it| (it.id, it.clone()))
}

impl NodeLists {
    /// Caches the list of a full announcement. Returns its hash, or 0 if the list is too short or too long to cache.
    pub(crate) fn remember(&self, announcement: &Announcement) -> u64 {
        if !REMEMBERED.contains(&announcement.nodes.len()) {
            return 0;
        }
        let list: List = records(announcement).collect();
        let hash = list.values().fold(0, |hash, it| xxh3_64_with_seed(&it.encode_to_vec(), hash));
        let mut lists = self.0.lock();
        lists.retain(|(known, _)| *known != hash);
        lists.push_front((hash, list.into()));
        lists.truncate(LISTS);
        hash
    }

    fn find(&self, hash: u64) -> Option<Arc<List>> {
        self.0.lock().iter().find(|(known, _)| *known == hash).map(|(_, list)| Arc::clone(list))
    }

    /// Omits the records that are unchanged from the list with the hash `base`. Does nothing if that list is unknown,
    /// or contains nodes that the announcement does not.
    pub(crate) fn shorten(&self, mut announcement: Announcement, base: u64) -> Announcement {
        let is_part = |list: &Arc<List>| {
            let all = announcement.nodes.iter().chain(&announcement.sender);
            all.filter(|it| list.contains_key(&it.id)).count() == list.len()
        };
        if let Some(list) = self.find(base).filter(is_part) {
            announcement.nodes.retain(|it| list.get(&it.id) != Some(it));
            announcement.base = base;
        }
        announcement
    }

    /// Restores the records that were omitted from an announcement. `None` if its base list is unknown.
    pub(crate) fn complete(&self, mut announcement: Announcement) -> Option<Announcement> {
        if announcement.base != 0 {
            let mut list = List::clone(&*self.find(announcement.base)?);
            list.extend(records(&announcement));
            list.remove(&announcement.sender.as_ref()?.id);
            (announcement.nodes, announcement.base) = (list.into_values().collect(), 0);
        }
        Some(announcement)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announcement(sender: u64, count: u64, restarted: u64) -> Announcement {
        let node_info =
            |id| NodeInfo { id, generation: 1 + u64::from(id == restarted), ..NodeInfo::default() };
        let nodes = (1..=count).filter(|id| *id != sender).map(node_info).collect();
        Announcement { sender: Some(node_info(sender)), nodes, ..Announcement::default() }
    }

    #[test]
    fn only_changed_records_are_sent_and_receiver_restores_rest() {
        let (ours, theirs) = (NodeLists::default(), NodeLists::default());
        let base = ours.remember(&announcement(1, 300, 0));
        assert_eq!(theirs.remember(&announcement(2, 300, 0)), base);
        for (count, restarted, sent) in
            [(300, 0, 0), (300, 1, 0), (300, 7, 1), (302, 7, 3), (299, 0, 298)]
        {
            let short = ours.shorten(announcement(1, count, restarted), base);
            assert_eq!(short.nodes.len(), sent);
            assert_eq!(theirs.complete(short), Some(announcement(1, count, restarted)));
        }
        assert_eq!(
            NodeLists::default().complete(ours.shorten(announcement(1, 300, 0), base)),
            None
        );
    }
}
