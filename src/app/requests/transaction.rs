//! `StoreTransaction`: what calls at the home node read, and what they write.
//!
//! Nothing is written until the calls have ended. Until then, reads see what this node holds, together with what was
//! written here.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use rapidhash::fast::RandomState;

use crate::app::hooks::chain::check_policy;
use crate::app::replica::replica::Replica;
use crate::app::runtime::settings::RequestLimits;
use crate::app::runtime::store_scans;
use crate::domain::{
    Content, Cursor, Entry, Found, Key, KeyHash, KeyPage, KeyState, KeyType, KeyedEntry,
    MemberOrder, MemberSlice, MemoryLimit, NodeId, OpKind, ReadTarget, ShareId, Timestamp, Value,
};
use crate::ports::{CallerHooks, ClientError, Listing, Refusal, Transaction};

use super::undo::{UndoPart, not_overwritten};

/// Reads and writes of calls that happen at one moment.
pub(crate) struct StoreTransaction<'a> {
    pub(super) replica: &'a Replica,
    limits: RequestLimits,
    pub(super) now: Timestamp,
    /// Shares of counters that this node began later are from this process.
    counter_epoch: Timestamp,
    /// What was written, in order.
    pub(super) written: Vec<KeyedEntry>,
    /// The same by key, as far as it was needed: the first `indexed` of them.
    pub(super) by_key: HashMap<Key, KeyState, RandomState>,
    pub(super) indexed: usize,
    /// Where the present call begins.
    begun: usize,
    /// The memory that it will take.
    pub(super) written_bytes: u64,
    /// What the present call has added to counters, and when.
    pub(super) added: Vec<(Key, i64, Timestamp)>,
    pub(super) messages: Vec<Bytes>,
    /// How many members the keys have that somebody has counted.
    pub(super) lens: HashMap<Key, usize, RandomState>,
    /// Whether a member was counted in, so that it may consist of several entries.
    pub(super) has_shares: bool,
    /// What can be undone, the innermost part last.
    pub(super) parts: Vec<UndoPart>,
    /// Whether the clock could not issue a version. Then everything has to be repeated.
    pub(crate) lacks_versions: bool,
    /// The hooks that apply to the present call, if it is a program. For other calls, they were asked before.
    pub(crate) hooks: Option<&'a CallerHooks>,
    /// The keys that it has read and whether each existed, if hooks want to know.
    reads: BTreeMap<Key, bool>,
    /// The first refusal of a write that it was not told of yet.
    veto: Option<ClientError>,
}

/// What one call has written.
#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) written: Vec<KeyedEntry>,
    /// What was added to counters.
    pub(crate) added: Vec<(Key, i64)>,
    /// Messages for subscribers.
    pub(crate) messages: Vec<Bytes>,
    /// The keys that it has read and whether each existed, if hooks want to know.
    pub(crate) reads: Vec<(Key, bool)>,
}

impl<'a> StoreTransaction<'a> {
    pub(crate) fn new(
        replica: &'a Replica,
        limits: RequestLimits,
        counter_epoch: Timestamp,
    ) -> Self {
        Self {
            replica,
            limits,
            now: replica.hlc.now(),
            counter_epoch,
            written: Vec::new(),
            by_key: HashMap::default(),
            indexed: 0,
            begun: 0,
            written_bytes: 0,
            added: Vec::new(),
            messages: Vec::new(),
            lens: HashMap::default(),
            has_shares: false,
            parts: Vec::new(),
            lacks_versions: false,
            hooks: None,
            reads: BTreeMap::new(),
            veto: None,
        }
    }

    /// Ends a call. The next one sees what it has written.
    pub(crate) fn end_call(&mut self) -> Effects {
        let written = self.written.get(self.begun..).unwrap_or_default().to_vec();
        self.begun = self.written.len();
        let added = not_overwritten(std::mem::take(&mut self.added), &written);
        let reads = std::mem::take(&mut self.reads).into_iter().collect();
        self.hooks = None;
        Effects { written, added, messages: std::mem::take(&mut self.messages), reads }
    }

    /// Remembers it if the policy refuses this write.
    fn note_write(&mut self, kind: OpKind, key: &Key, value: Option<&Value>) {
        if let Some(hooks) = self.hooks.filter(|_| self.veto.is_none()) {
            self.veto = check_policy(&hooks.policy, kind, key, value).err();
        }
    }

    /// What was written into the key that this belongs to.
    pub(super) fn pending(&mut self, cell: &Key) -> Option<&KeyState> {
        if self.written.is_empty() {
            return None;
        }
        for write in self.written.get(self.indexed..).unwrap_or_default() {
            self.by_key.entry(write.key.whole()).or_default().put(write.clone());
        }
        self.indexed = self.written.len();
        self.by_key.get(&cell.whole())
    }

    /// What a reader of this key or member needs.
    pub(crate) fn view(&mut self, cell: &Key) -> KeyState {
        let held = self.replica.view(&ReadTarget::Value(cell.clone()));
        match self.pending(cell) {
            Some(pending) => held.merge(pending.of_cell(cell)),
            None => held,
        }
    }

    /// Writes an entry. Returns its timestamp.
    pub(crate) fn write(&mut self, key: Key, content: Content) -> Timestamp {
        self.note_len(&key, &content);
        let Some(version) = self.replica.hlc.stamp_at(self.now) else {
            self.lacks_versions = true;
            return self.now;
        };
        self.written_bytes += content.memory_bytes(&key) as u64;
        let write = KeyedEntry::new(key, Entry { version, content });
        let (len, part) = (self.written.len(), self.parts.last_mut());
        let is_in_call = self.written.len() > self.begun;
        match self.written.last_mut().filter(|_| is_in_call) {
            // Nobody needs the one before.
            Some(last) if last.key == write.key && last.entry.part() == write.entry.part() => {
                let was = std::mem::replace(last, write);
                if let Some(part) = part.filter(|part| part.written == len) {
                    part.replaced.get_or_insert(was);
                }
                self.indexed = self.indexed.min(self.written.len() - 1);
            }
            _ => self.written.push(write),
        }
        version.timestamp
    }

    /// When this call wrote last.
    pub(crate) fn last_written(&self) -> Option<Timestamp> {
        Some(self.written.get(self.begun..)?.last()?.entry.version.timestamp)
    }

    /// The time when something expires that lives this long from now on.
    pub(crate) fn time_after(&self, ttl: Duration) -> Timestamp {
        self.replica.hlc.time_after(ttl)
    }

    /// Refuses a call for the value of a key that has members, and a call for a member of a key that has a value, or
    /// members of another kind.
    pub(crate) fn check_type(&mut self, cell: &Key, members: KeyType) -> Result<(), Refusal> {
        let is_right = match self.key_type(&cell.whole()) {
            None => true,
            Some(KeyType::Value) => !cell.is_part(),
            Some(found) => cell.is_part() && found == members,
        };
        if is_right { Ok(()) } else { Err(Refusal::WrongType) }
    }

    fn used_memory(&self) -> u64 {
        self.replica.store().stats().memory_bytes.saturating_add(self.written_bytes)
    }

    fn check_growth(&self, key: &Key, content: &Content) -> Result<(), ClientError> {
        let limit = self.limits.max_memory;
        if limit == MemoryLimit::NONE {
            return Ok(());
        }
        let used = self.used_memory();
        let checked = limit.check_growth(used, key, None, content).or_else(|_| {
            // It may replace something longer.
            limit.check_growth(used, key, self.replica.read(key).own.as_ref(), content)
        });
        checked.map_err(|full| ClientError::MemoryFull { max_memory: full.limit_bytes })
    }
}

impl Transaction for StoreTransaction<'_> {
    fn begin(&mut self) {
        self.begin_part();
    }

    fn end(&mut self, is_kept: bool) {
        self.end_part(is_kept);
    }

    fn now(&self) -> Timestamp {
        self.now
    }

    fn has_hooks(&self) -> bool {
        self.hooks.is_some_and(|hooks| *hooks != CallerHooks::default())
    }

    fn declare(&mut self, kind: OpKind, key: &Key) -> Result<(), ClientError> {
        let Some(hooks) = self.hooks else { return Ok(()) };
        check_policy(&hooks.policy, kind, key, None)?;
        if kind == OpKind::Get && (hooks.watches_reads || !hooks.vetoers.is_empty()) {
            let is_found = self.key_type(key).is_some();
            *self.reads.entry(key.clone()).or_default() |= is_found;
        }
        Ok(())
    }

    fn check_writes(&mut self) -> Result<(), ClientError> {
        self.veto.take().map_or(Ok(()), Err)
    }

    fn get(&mut self, cell: &Key) -> Option<Found> {
        let now = self.now;
        self.view(cell).found(cell, || now)
    }

    fn key_type(&mut self, key: &Key) -> Option<KeyType> {
        if self.pending(key).is_none() {
            return self.replica.key_type_at(key, self.now);
        }
        // Most of what is asked for was written a moment ago.
        let live = |pending: &KeyState| {
            let members = pending.parts.iter().filter(|(part, _)| part.member().is_some());
            let mut values = members.take(8).filter_map(|(_, entry)| entry.value().cloned());
            values.next()
        };
        if !self.is_replaced(key)
            && let Some(value) = self.pending(key).and_then(live)
        {
            let is_value = self.replica.read(key).live(|| self.now).is_some();
            return Some(if is_value { KeyType::Value } else { KeyType::of_member(&value) });
        }
        if self.get(key).is_some() {
            return Some(KeyType::Value);
        }
        let touched = self.pending(key).map_or(0, |pending| pending.parts.len());
        let all = MemberSlice::all(key.clone(), MemberOrder::Name);
        if !self.is_replaced(key) && self.replica.store().slice_len(&all, self.now) > touched {
            // At least one is as it was.
            return self.replica.key_type_at(key, self.now);
        }
        let any = MemberSlice { limit: 1, ..MemberSlice::all(key.clone(), MemberOrder::Name) };
        self.members(&any).first().map(|(_, found)| KeyType::of_member(&found.value))
    }

    fn expires(&mut self, key: &Key) -> Option<Timestamp> {
        let now = self.now;
        let until = self.view(key).until().filter(|until| *until > now)?;
        // The lifetime of a collection stays when its last member is removed.
        self.key_type(key).map(|_| until)
    }

    fn changed(&mut self, key: &Key) -> Timestamp {
        let all = ReadTarget::Members { key: key.clone(), after: None, limit: usize::MAX };
        let mut newest = Timestamp::ZERO;
        let mut target = Some(all);
        while let Some(next) = target {
            let page = self.replica.view(&next);
            let times = page.entries().map(|entry| entry.version.timestamp);
            newest = times.fold(newest, Timestamp::max);
            target = page.through.map(|through| ReadTarget::Members {
                key: key.clone(),
                after: Some(through),
                limit: usize::MAX,
            });
        }
        let shares = self.view(key);
        let entries =
            shares.entries().chain(self.pending(key).into_iter().flat_map(KeyState::entries));
        entries.map(|entry| entry.version.timestamp).fold(newest, Timestamp::max)
    }

    fn members(&mut self, slice: &MemberSlice) -> Vec<(Key, Found)> {
        if self.pending(&slice.key).is_none() {
            return self.replica.store().slice(slice, self.now);
        }
        if let Some(members) = self.members_by_name(slice) {
            return members;
        }
        let changed = self.written_members(&slice.key);
        let mut members = Vec::new();
        if !self.is_replaced(&slice.key) {
            let limit = slice.limit.saturating_add(slice.skip).saturating_add(changed.len());
            let wider = MemberSlice { skip: 0, limit, ..slice.clone() };
            members = self.replica.store().slice(&wider, self.now);
            members.retain(|(member, _)| !changed.contains(member));
        }
        for member in changed {
            members.extend(self.get(&member).map(|found| (member, found)));
        }
        slice.of(members)
    }

    fn count(&mut self, slice: &MemberSlice) -> usize {
        if self.pending(&slice.key).is_none() {
            return self.replica.store().slice_len(slice, self.now);
        }
        let is_all = slice.order == MemberOrder::Name && slice.from.is_none() && slice.to.is_none();
        if let Some(len) = self.lens.get(&slice.key).filter(|_| is_all) {
            return len.saturating_sub(slice.skip).min(slice.limit);
        }
        let changed = self.written_members(&slice.key);
        let now = self.now;
        let counts = |member: &Key, found: Option<Found>| {
            let place = found.and_then(|found| slice.place_of(member, &found.value));
            usize::from(place.is_some_and(|place| slice.includes(&place)))
        };
        let is_replaced = self.is_replaced(&slice.key);
        let all = MemberSlice { skip: 0, limit: usize::MAX, ..slice.clone() };
        let mut count = if is_replaced { 0 } else { self.replica.store().slice_len(&all, now) };
        for member in changed {
            if !is_replaced {
                let before = self.replica.view(&ReadTarget::Value(member.clone()));
                // Another client may have added it since the members were counted.
                count = count.saturating_sub(counts(&member, before.found(&member, || now)));
            }
            count += counts(&member, self.get(&member));
        }
        if is_all {
            self.lens.insert(slice.key.clone(), count);
        }
        count.saturating_sub(slice.skip).min(slice.limit)
    }

    fn list(&mut self, listing: &Listing) -> KeyPage {
        let Listing { prefix, from, limit } = listing;
        let store = self.replica.store();
        let mut page = store_scans::list(store.as_ref(), *from, prefix, (*limit, self.now));
        if self.written.is_empty() {
            return page;
        }
        let keys: BTreeSet<Key> = self.written.iter().map(|write| write.key.whole()).collect();
        for key in keys {
            let place = Cursor::of(KeyHash::of(&key));
            let is_on_page = place >= *from && page.next.is_none_or(|next| place < next);
            if is_on_page && key.as_bytes().starts_with(prefix) {
                page.keys.retain(|listed| *listed != key);
                if self.key_type(&key).is_some() {
                    page.keys.push(key);
                }
            }
        }
        page.keys.sort_by_cached_key(|key| Cursor::of(KeyHash::of(key)));
        page
    }

    fn set(&mut self, cell: &Key, value: Value) -> Result<(), ClientError> {
        let (bytes, max_bytes) = (value.as_bytes().len(), self.limits.max_value_bytes);
        if bytes > max_bytes {
            return Err(ClientError::TooLarge { bytes, max_bytes });
        }
        self.note_write(OpKind::Add, cell, Some(&value));
        let content = Content::Live(value);
        self.check_growth(cell, &content)?;
        if cell.is_part() {
            self.replica.check_member_count(cell)?;
            self.begin_life(cell);
        }
        self.write(cell.clone(), content);
        Ok(())
    }

    fn remove(&mut self, cell: &Key) {
        self.note_write(OpKind::Remove, cell, None);
        self.write(cell.clone(), Content::Tombstone);
    }

    fn increment(&mut self, cell: &Key, by: i64) -> Result<i64, ClientError> {
        self.note_write(OpKind::Increment, cell, None);
        let now = self.now;
        let state = self.view(cell);
        let found = state.found(cell, || now);
        let before = found.as_ref().map_or(Some(0), |found| found.value.as_number());
        let total =
            before.ok_or(Refusal::NotANumber)?.checked_add(by).ok_or(Refusal::OutOfRange)?;
        self.check_growth(cell, &Content::Live(Value::sum(by)))?;
        if found.is_none() {
            if cell.is_part() {
                self.replica.check_member_count(cell)?;
            }
            self.begin_life(cell);
        }
        self.has_shares |= cell.is_part();
        let me: NodeId = self.replica.hlc.node();
        let mine = state.own_share(cell, (me, self.counter_epoch), now);
        let continued = mine.and_then(|(part, sum)| Some((part.clone(), sum.checked_add(by)?)));
        if let Some((share, sum)) = continued {
            self.write(share, Content::Live(Value::sum(sum)));
        } else if let Some(version) = self.replica.hlc.stamp_at(now) {
            let share = cell.with_share(ShareId { node: me, begun: version.timestamp });
            self.write(share, Content::Live(Value::sum(by)));
        } else {
            self.lacks_versions = true;
        }
        self.added.push((cell.clone(), by, self.last_written().unwrap_or(now)));
        Ok(total)
    }

    fn expire(&mut self, key: &Key, until: Option<Timestamp>) {
        self.note_write(OpKind::Expire, key, None);
        let pending = self.pending(key).cloned().unwrap_or_default();
        let state = self.replica.read(key).merge(pending);
        let lifetime = Value::later_lifetime(self.replica.life_before(key, &state), until);
        self.write(key.clone(), Content::Live(lifetime));
    }

    fn publish(&mut self, message: Bytes) {
        self.messages.push(message);
    }

    fn check_room(&self) -> Result<(), ClientError> {
        let used = self.used_memory();
        match self.limits.max_memory.as_bytes() {
            Some(max_memory) if used >= max_memory => Err(ClientError::MemoryFull { max_memory }),
            _ => Ok(()),
        }
    }
}
