//! How entries enter a table, and what they cover there.

use std::sync::atomic::Ordering;

use crate::domain::{Entry, Key, KeyChange, KeyHash, KeyState, KeyedEntry, Timestamp};
use crate::ports::Merged;

use super::group::{Group, has_value};
use super::store::{Hashed, TableStore};
use super::table::Table;

impl TableStore {
    /// Merges an own entry in. It may cover the lifetime of its key, and parts.
    pub(super) fn merge_own(&self, table: &mut Table, hash: KeyHash, write: KeyedEntry) -> Merged {
        let lifetime = table.lifetimes.get(&write.key).cloned();
        let has_live_parts = table.live_parts(&write.key) > 0;
        let KeyedEntry { key, entry: now } = write;
        let own = match table.own.get_mut(&key) {
            None => {
                table.own.insert(key.clone(), now.clone());
                None
            }
            Some(held) if *held == now => return Merged::Unchanged,
            Some(held) if held.supersedes(&now) => {
                return Merged::Superseded { by: held.version };
            }
            Some(held) => Some(std::mem::replace(held, now.clone())),
        };
        self.count((hash, &key), own.as_ref(), Some(&now), has_live_parts);
        if lifetime.as_ref().is_some_and(|lifetime| KeyState::is_covered(&now, lifetime)) {
            table.lifetimes.remove(&key);
            self.count((hash, &key), lifetime.as_ref(), None, has_live_parts);
        }
        let previous = KeyState { own, lifetime, ..KeyState::default() };
        if !table.groups.is_empty() {
            self.cover_parts(table, &key, now.version.timestamp);
            // As in `KeyState::after`.
            if previous.is_extended_by(&now) {
                self.apply_key_change(
                    table,
                    (hash, &key),
                    &KeyChange::Lose { after: Timestamp::ZERO },
                );
            }
        }
        Merged::Applied { previous }
    }

    /// Drops the parts that an own entry of their key with this timestamp covers. There may be many.
    fn cover_parts(&self, table: &mut Table, whole: &Key, through: Timestamp) {
        let Some(group) = table.groups.remove(whole) else { return };
        let was_live = !group.live.is_empty();
        let mut left = Group::default();
        for part in group.live.into_iter().chain(group.dead) {
            let Some(entry) = table.own.get(&part) else { continue };
            if part.share().map_or(entry.version.timestamp, |share| share.begun) > through {
                left.note(&part, None, Some(entry));
                continue;
            }
            let entry = table.own.remove(&part);
            self.count((KeyHash::of(&part), &part), entry.as_ref(), None, false);
        }
        if was_live && left.live.is_empty() && !has_value(table.own.get(whole)) {
            self.keys.fetch_sub(1, Ordering::Relaxed);
        }
        if !left.is_empty() {
            table.groups.insert(whole.clone(), left);
        }
    }

    /// Drops the shares of a member that an entry of it with this timestamp covers.
    fn cover_shares(&self, table: &mut Table, whole: &Key, member: &Key, through: Timestamp) {
        let Some(group) = table.groups.get(whole) else { return };
        let is_covered = |part: &&Key| part.share().is_some_and(|share| share.begun <= through);
        let covered: Vec<Key> = group.shares_of(member).filter(is_covered).cloned().collect();
        for part in covered {
            self.set_part(table, whole, &part, None);
        }
    }

    /// Merges an entry of a part in, unless the key or its member covers it.
    pub(super) fn merge_part(&self, table: &mut Table, write: KeyedEntry) -> Merged {
        let effective = write.effective_time();
        let KeyedEntry { key, entry } = write;
        let whole = key.whole();
        let member = Some(key.cell()).filter(|cell| cell.is_part() && *cell != key);
        let covering = member.iter().chain([&whole]).filter_map(|covering| table.own.get(covering));
        let covering = covering.map(|covering| covering.version).max();
        let lifetime = table.lifetimes.get(&whole).cloned();
        let previous =
            KeyState { own: table.own.get(&key).cloned(), lifetime, ..KeyState::default() };
        match &previous.own {
            Some(held) if *held == entry => return Merged::Unchanged,
            Some(held) if held.supersedes(&entry) => {
                return Merged::Superseded { by: held.version };
            }
            _ => {}
        }
        if let Some(by) = covering.filter(|by| effective <= by.timestamp) {
            return Merged::Superseded { by };
        }
        let written = entry.version.timestamp;
        self.set_part(table, &whole, &key, Some(&entry));
        if key.share().is_none() {
            self.cover_shares(table, &whole, &key, written);
        }
        Merged::Applied { previous }
    }

    /// Puts an entry in the place of the one that a part has, or removes it. Returns the entry before.
    pub(super) fn set_part(
        &self,
        table: &mut Table,
        whole: &Key,
        key: &Key,
        after: Option<&Entry>,
    ) -> Option<Entry> {
        let before = match after {
            Some(entry) => table.own.insert(key.clone(), entry.clone()),
            None => table.own.remove(key),
        };
        self.count((KeyHash::of(key), key), before.as_ref(), after, false);
        let group = table.groups.entry(whole.clone()).or_default();
        let was_live = !group.live.is_empty();
        group.note(key, before.as_ref(), after);
        let is_live = !group.live.is_empty();
        if group.is_empty() {
            table.groups.remove(whole);
        }
        if was_live != is_live && !has_value(table.own.get(whole)) {
            self.keys
                .fetch_add(u64::from(is_live).wrapping_sub(u64::from(was_live)), Ordering::Relaxed);
        }
        before
    }

    pub(super) fn merge_lifetime(
        &self,
        table: &mut Table,
        hash: KeyHash,
        write: KeyedEntry,
    ) -> Merged {
        let KeyedEntry { key, entry } = write;
        let previous = table.read(&key);
        match (&previous.lifetime, &previous.own) {
            (Some(held), _) if *held == entry => return Merged::Unchanged,
            (Some(held), _) if held.supersedes(&entry) => {
                return Merged::Superseded { by: held.version };
            }
            (_, Some(own)) if KeyState::is_covered(own, &entry) => {
                return Merged::Superseded { by: own.version };
            }
            _ => {}
        }
        let after = previous.clone().merge(entry.into());
        self.replace(table, (hash, &key), &previous, after);
        // As in `KeyState::after`.
        self.apply_key_change(table, (hash, &key), &KeyChange::Lose { after: Timestamp::ZERO });
        Merged::Applied { previous }
    }

    /// Frees or loses the values of a key and its parts, of which there may be many. Returns whether any has changed.
    pub(super) fn apply_key_change(
        &self,
        table: &mut Table,
        key: Hashed<'_>,
        change: &KeyChange,
    ) -> bool {
        let before = table.read(key.1);
        let life = before.life();
        let own = before.own.as_ref().and_then(|own| change.free_or_mark_lost(life, None, own));
        let mut is_changed = own.is_some();
        if is_changed {
            let after = KeyState { own, ..before.clone() };
            self.replace(table, key, &before, after);
        }
        let Some(group) = table.groups.get_mut(key.1) else { return is_changed };
        let was_live = !group.live.is_empty();
        // Only those with a value can be freed, and only those without one can be lost.
        let frees = matches!(change, KeyChange::Free { .. });
        let concerned = if frees { &group.live } else { &group.dead };
        let changes = concerned.iter().filter_map(|part| {
            let entry = table.own.get(part)?;
            Some((part.clone(), change.free_or_mark_lost(life, Some(part), entry)?))
        });
        for (part, after) in changes.collect::<Vec<_>>() {
            let Some(entry) = table.own.get_mut(&part) else { continue };
            group.note(&part, Some(entry), Some(&after));
            self.count((KeyHash::of(&part), &part), Some(entry), Some(&after), false);
            (*entry, is_changed) = (after, true);
        }
        if was_live && group.live.is_empty() && !has_value(table.own.get(key.1)) {
            self.keys.fetch_sub(1, Ordering::Relaxed);
        }
        is_changed
    }

    /// Puts another state in the place of the one that is held of a key. This is slower than a merge of an own entry.
    pub(super) fn replace(
        &self,
        table: &mut Table,
        key: Hashed<'_>,
        before: &KeyState,
        after: KeyState,
    ) {
        let has_live_parts = table.live_parts(key.1) > 0;
        let KeyState { own, lifetime, mut parts, .. } = after;
        for (map, before, after) in
            [(&mut table.own, &before.own, own), (&mut table.lifetimes, &before.lifetime, lifetime)]
        {
            if *before != after {
                self.count(key, before.as_ref(), after.as_ref(), has_live_parts);
                match after {
                    Some(entry) => map.insert(key.1.clone(), entry),
                    None => map.remove(key.1),
                };
            }
        }
        for (part, before) in &before.parts {
            let after = parts.remove(part);
            if after.as_ref() != Some(before) {
                self.set_part(table, key.1, part, after.as_ref());
            }
        }
    }
}
