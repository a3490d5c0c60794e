//! `Table`: the keys of a range of hashes, and what a reader finds there.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

use rapidhash::quality::SeedableState;

use crate::domain::{Entry, Found, Key, KeyState, Life, MemberSlice, ReadTarget, Timestamp, Value};

use super::entry_map::EntryMap;
use super::group::{Group, has_value};

/// A page of members ends when it has this length.
const MAX_PAGE_BYTES: usize = 512 * 1_024;

/// The keys of a range of hashes.
pub(super) struct Table {
    /// The own entries of keys, and the entries of parts.
    pub(super) own: EntryMap,
    /// Few keys have one.
    pub(super) lifetimes: EntryMap,
    /// Which parts a key has. Keys without parts are not here.
    pub(super) groups: HashMap<Key, Group, SeedableState<'static>>,
}

impl Table {
    pub(super) fn read(&self, key: &Key) -> KeyState {
        let (own, lifetime) = (self.own.get(key).cloned(), self.lifetimes.get(key).cloned());
        KeyState { own, lifetime, ..KeyState::default() }
    }

    /// The same with all parts.
    pub(super) fn read_all(&self, key: &Key) -> KeyState {
        let group = self.groups.get(key);
        let parts = group.into_iter().flat_map(|group| group.range(Bound::Unbounded));
        KeyState { parts: self.entries_of(parts), ..self.read(key) }
    }

    fn entries_of<'a>(&self, parts: impl Iterator<Item = &'a Key>) -> BTreeMap<Key, Entry> {
        parts.filter_map(|part| Some((part.clone(), self.own.get(part)?.clone()))).collect()
    }

    pub(super) fn live_parts(&self, key: &Key) -> usize {
        // Most nodes have none.
        if self.groups.is_empty() {
            0
        } else {
            self.groups.get(key).map_or(0, |group| group.live.len())
        }
    }

    pub(super) fn view(&self, target: &ReadTarget) -> KeyState {
        let whole = target.key().whole();
        let mut state = self.read(&whole);
        let Some(group) = self.groups.get(&whole) else { return state };
        match target {
            ReadTarget::Value(cell) if cell.is_part() => {
                let parts = group.range(Bound::Included(cell));
                let concerns_cell = |part: &&Key| *part == cell || part.is_share_of(cell);
                state.parts = self.entries_of(parts.take_while(concerns_cell));
            }
            ReadTarget::Value(_) => {
                // They come first.
                let parts = group.range(Bound::Unbounded);
                state.parts = self.entries_of(parts.take_while(|part| part.member().is_none()));
            }
            ReadTarget::Members { after, limit, .. } => {
                let from = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
                let behind = group.range(from);
                let is_behind = |part: &&Key| {
                    part.member().is_some()
                        && after.as_ref().is_none_or(|after| !part.is_share_of(after))
                };
                // In order, so that the map is built at once.
                let mut parts = Vec::new();
                let (mut cell, mut left, mut bytes) = (None, *limit, 0);
                for part in behind.filter(is_behind) {
                    let entry = self.own.get(part);
                    let is_same = cell.as_ref().is_some_and(|cell| part.is_share_of(cell));
                    if !is_same {
                        if left == 0 || bytes >= MAX_PAGE_BYTES {
                            state.through = cell;
                            break;
                        }
                        cell = Some(part.cell());
                        left -= usize::from(has_value(entry));
                    }
                    bytes += entry.map_or(0, |entry| entry.payload_bytes(part));
                    parts.extend(entry.map(|entry| (part.clone(), entry.clone())));
                }
                state.parts = parts.into_iter().collect();
            }
        }
        state
    }

    /// The value of the first part of a key that lives and fulfills this.
    pub(super) fn live_part(
        &self,
        key: &Key,
        now: Timestamp,
        is_wanted: impl Fn(&Key) -> bool,
    ) -> Option<Value> {
        let group = self.groups.get(key)?;
        let life = Life::of(self.own.get(key), self.lifetimes.get(key));
        let lives = |part: &&Key| self.lives(part, life, now);
        let part = group.live.iter().filter(lives).find(|part| is_wanted(part))?;
        self.own.get(part)?.value().cloned()
    }

    /// Whether a part that has a value belongs to this life of its key.
    fn lives(&self, part: &Key, life: Life, now: Timestamp) -> bool {
        let written = self.own.get(part).map(|entry| entry.version.timestamp);
        let effective = part.share().map_or(written, |share| Some(share.begun));
        effective.is_some_and(|effective| life.includes(effective, || now))
    }

    /// See [`Store::slice`](crate::ports::Store::slice). `None` if the key has counters.
    pub(super) fn slice(&self, slice: &MemberSlice, now: Timestamp) -> Option<Vec<(Key, Found)>> {
        let members = self.members(slice, now)?.skip(slice.skip).take(slice.limit);
        let found = members.filter_map(|member| {
            let entry = self.own.get(member)?;
            let (value, timestamp) = (entry.value()?.clone(), entry.version.timestamp);
            Some((member.clone(), Found { value, timestamp }))
        });
        Some(found.collect())
    }

    /// See [`Store::slice_len`](crate::ports::Store::slice_len). `None` if the key has counters.
    pub(super) fn slice_len(&self, slice: &MemberSlice, now: Timestamp) -> Option<usize> {
        let is_all = slice.from.is_none() && slice.to.is_none();
        let group = self.groups.get(&slice.key);
        let life = Life::of(self.own.get(&slice.key), self.lifetimes.get(&slice.key));
        let count = match group {
            Some(group) if is_all && life.includes_all_since(group.first, now) => {
                group.count(slice.order)?
            }
            _ => self.members(slice, now)?.count(),
        };
        Some(count.saturating_sub(slice.skip).min(slice.limit))
    }

    /// The members that live, between the first and the last place of a slice.
    fn members<'a>(
        &'a self,
        slice: &MemberSlice,
        now: Timestamp,
    ) -> Option<Box<dyn Iterator<Item = &'a Key> + 'a>> {
        let Some(group) = self.groups.get(&slice.key) else {
            return Some(Box::new(std::iter::empty()));
        };
        let life = Life::of(self.own.get(&slice.key), self.lifetimes.get(&slice.key));
        let members = group.members(slice)?;
        if life.includes_all_since(group.first, now) {
            return Some(members);
        }
        Some(Box::new(members.filter(move |member| self.lives(member, life, now))))
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (&Key, &Entry)> {
        self.own.iter().chain(self.lifetimes.iter())
    }
}
