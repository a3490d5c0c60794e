//! `MemberLists`: lets announcements carry only the records that have changed.
//!
//! Both ends remember the last lists of records that they have seen, by their hashes. An announcement names one as its base. The
//! lists of all members soon become equal, so a few serve all peers. If the receiver lacks the base, the caller sends everything.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::wire::{Announcement, Member};

/// How many lists are remembered.
const LISTS: usize = 32;

/// Shorter lists are not worth it, and longer ones would take too much memory. They are sent as a whole.
const REMEMBERED: std::ops::RangeInclusive<usize> = 16..=4_096;

/// The records of an announcement, with that of its sender, by id.
type List = BTreeMap<u64, Member>;

#[derive(Default)]
pub(super) struct MemberLists(Mutex<VecDeque<(u64, Arc<List>)>>);

fn records(announcement: &Announcement) -> impl Iterator<Item = (u64, Member)> {
    announcement.members.iter().chain(&announcement.sender).map(|it| (it.id, it.clone()))
}

impl MemberLists {
    /// Remembers the list of a whole announcement. Returns its hash, or 0.
    pub(super) fn remember(&self, announcement: &Announcement) -> u64 {
        if !REMEMBERED.contains(&announcement.members.len()) {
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

    /// Leaves out what the list with this hash has, if that is known and has no other members.
    pub(super) fn shorten(&self, mut announcement: Announcement, base: u64) -> Announcement {
        let is_part = |list: &Arc<List>| {
            let all = announcement.members.iter().chain(&announcement.sender);
            all.filter(|it| list.contains_key(&it.id)).count() == list.len()
        };
        if let Some(list) = self.find(base).filter(is_part) {
            announcement.members.retain(|it| list.get(&it.id) != Some(it));
            announcement.base = base;
        }
        announcement
    }

    /// Adds what was left out. `None` if the base is not known.
    pub(super) fn complete(&self, mut announcement: Announcement) -> Option<Announcement> {
        if announcement.base != 0 {
            let mut list = List::clone(&*self.find(announcement.base)?);
            list.extend(records(&announcement));
            list.remove(&announcement.sender.as_ref()?.id);
            (announcement.members, announcement.base) = (list.into_values().collect(), 0);
        }
        Some(announcement)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announcement(sender: u64, count: u64, restarted: u64) -> Announcement {
        let member =
            |id| Member { id, generation: 1 + u64::from(id == restarted), ..Member::default() };
        let members = (1..=count).filter(|id| *id != sender).map(member).collect();
        Announcement { sender: Some(member(sender)), members, ..Announcement::default() }
    }

    #[test]
    fn only_changed_records_travel_and_the_receiver_gets_all() {
        let (ours, theirs) = (MemberLists::default(), MemberLists::default());
        let base = ours.remember(&announcement(1, 300, 0));
        assert_eq!(theirs.remember(&announcement(2, 300, 0)), base);
        for (count, restarted, sent) in
            [(300, 0, 0), (300, 1, 0), (300, 7, 1), (302, 7, 3), (299, 0, 298)]
        {
            let short = ours.shorten(announcement(1, count, restarted), base);
            assert_eq!(short.members.len(), sent);
            assert_eq!(theirs.complete(short), Some(announcement(1, count, restarted)));
        }
        assert_eq!(
            MemberLists::default().complete(ours.shorten(announcement(1, 300, 0), base)),
            None
        );
    }
}
