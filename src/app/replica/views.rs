//! What keys are and hold on this node, as clients see it.

use crate::domain::{
    Content, Entry, Key, KeyState, KeyType, KeyedEntry, MemoryLimit, ReadTarget, Timestamp, Value,
    Version,
};
use crate::ports::{ClientError, Refusal};

use super::replica::Replica;

/// The maximum number of members of a key. While a key is removed or expires, the keys in its table wait. With so many
/// members, that takes about half a second.
const MAX_MEMBERS: usize = if cfg!(test) { 100 } else { 1_000_000 };

impl Replica {
    /// What a key is here, if it lives.
    pub(crate) fn key_type(&self, key: &Key) -> Option<KeyType> {
        self.key_type_at(key, self.hlc.now())
    }

    /// The same for this time.
    pub(crate) fn key_type_at(&self, key: &Key, now: Timestamp) -> Option<KeyType> {
        let key = key.whole();
        if self.view(&key.clone().into()).found(&key, || now).is_some() {
            return Some(KeyType::Value);
        }
        self.store().live_member(&key, now).map(|value| KeyType::of_member(&value))
    }

    /// Refuses a call for the value of a key that has members, and a call for a member of a key that holds something else,
    /// or members of another kind than `expected`.
    pub(crate) fn check_type(&self, cell: &Key, expected: Option<KeyType>) -> Result<(), Refusal> {
        let is_right = match self.key_type(cell) {
            None => true,
            Some(KeyType::Value) => !cell.is_part(),
            Some(found) => cell.is_part() && expected.is_none_or(|expected| expected == found),
        };
        if is_right { Ok(()) } else { Err(Refusal::WrongType) }
    }

    /// Refuses a new member if the key has as many as it may have.
    pub(crate) fn check_member_count(&self, member: &Key) -> Result<(), Refusal> {
        let is_full = || self.store().live_parts(&member.whole()) >= MAX_MEMBERS;
        let is_refused = member.is_part() && self.read(member).own.is_none() && is_full();
        if is_refused { Err(Refusal::TooManyMembers) } else { Ok(()) }
    }

    /// Checks whether the key may have another member, and whether there is memory for a value. Writes in flight are not
    /// counted, so together they may exceed the limit.
    pub(crate) fn check_memory(
        &self,
        key: &Key,
        content: &Content,
        limit: MemoryLimit,
    ) -> Result<(), ClientError> {
        self.check_member_count(key)?;
        if limit == MemoryLimit::NONE {
            return Ok(());
        }
        let used = self.store().stats().memory_bytes;
        let check = |held: Option<Entry>| limit.check_growth(used, key, held.as_ref(), content);
        // What the write replaces only matters near the limit.
        let admitted = check(None).or_else(|_| check(self.read(key).own));
        admitted.map_err(|full| ClientError::MemoryFull { max_memory: full.limit_bytes })
    }

    /// See [`KeyState::is_from_ended_life`].
    pub(crate) fn is_from_ended_life(&self, ours: &KeyedEntry) -> bool {
        self.read(&ours.key.whole()).is_from_ended_life(ours, (self.hlc.now(), self.horizon()))
    }

    /// See [`KeyState::life_before`]. `state` is what is held of the key.
    pub(crate) fn life_before(&self, key: &Key, state: &KeyState) -> Option<Timestamp> {
        let now = self.hlc.now();
        state.life_before((now, self.horizon()), || {
            let (mut oldest, mut after) = (state.oldest(now), None);
            loop {
                let key = key.clone();
                let page = self.view(&ReadTarget::Members { key, after, limit: usize::MAX });
                oldest = oldest.into_iter().chain(page.oldest(now)).min();
                after = page.through;
                if after.is_none() {
                    return oldest;
                }
            }
        })
    }

    /// If nothing in a key is alive: [`KeyState::new_life`]. `state` is what is held of the key or a member.
    pub(crate) fn new_lifetime(&self, key: &Key, state: &KeyState) -> Option<Value> {
        state.new_life(self.hlc.now()).filter(|_| self.key_type(key).is_none())
    }

    /// What a removal of this key or member removes here.
    pub(crate) fn removable(&self, key: &Key) -> Option<Entry> {
        let state = self.view(&key.clone().into());
        let newest = state.entries().map(|entry| entry.version).max();
        let version = newest.unwrap_or(Version::new(Timestamp::ZERO, self.hlc.node()));
        if let Some(found) = state.found(key, || self.hlc.now()) {
            return Some(Entry::live(version, found.value));
        }
        if !key.is_part() && self.key_type(key).is_some() {
            return Some(Entry::live(version, Value::nothing()));
        }
        newest.map(Entry::tombstone)
    }
}

#[cfg(test)]
mod tests {
    use crate::app::fixture::{Fixture, key};
    use crate::domain::Value;
    use crate::ports::{ClientError, Refusal, RequestOptions};

    #[tokio::test(start_paused = true)]
    async fn a_key_with_as_many_members_as_it_may_have_takes_changes_but_no_more_members() {
        let node = Fixture::with_peers([]).build();
        let (client, options) = (node.client(), RequestOptions::default());
        let member = |number: usize| key("set").with_member(number.to_string()).unwrap();
        let add = |number| client.add(member(number), Value::nothing(), options);
        for number in 0..100 {
            add(number).await.unwrap();
        }
        let refused = ClientError::Refused(Refusal::TooManyMembers);
        assert_eq!(add(100).await.unwrap_err(), refused);
        add(99).await.unwrap();
        client.remove(member(0), options).await.unwrap();
        add(100).await.unwrap();
    }
}
