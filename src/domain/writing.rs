//! What a node has to write for a client, and what it does with an entry that it receives.

use super::entry::effective_time;
use super::{Key, KeyChange, KeyState, KeyedEntry, NodeId, Part, Timestamp, Value, Version};

/// How an entry stands to what a node holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    /// The node has to store it.
    New,
    /// The node holds it already.
    Held,
    /// The node holds a larger version, or it has forgotten what was removed up to this one.
    Superseded(Version),
}

impl Arrival {
    /// `held` is what the node holds of the key or part. `refused` is the version up to which it has forgotten removals, if
    /// the [effective time](KeyedEntry::effective_time) of the entry is not later.
    pub fn of(held: &KeyState, write: &KeyedEntry, refused: Option<Version>) -> Self {
        match held.get(write.entry.part()) {
            Some(held) if *held == write.entry => Self::Held,
            Some(held) if held.supersedes(&write.entry) => Self::Superseded(held.version),
            // This node has lost the value.
            Some(held) if held.version == write.entry.version => Self::New,
            // Nobody has removed this counter, or the share would be gone.
            Some(_) if write.key.share().is_some() => Self::New,
            // It may belong to a key that was removed so long ago that the tombstone is gone.
            _ => refused.map_or(Self::New, Self::Superseded),
        }
    }
}

impl KeyState {
    /// The lifetime that has to come with something new in a key in which nothing lives, if the key has one that is still
    /// running. It has no end. Without it, what is new would expire with what was there before.
    pub fn new_life(&self, now: Timestamp) -> Option<Value> {
        self.lifetime.as_ref()?;
        let is_running = self.until().is_some_and(|until| until > now);
        is_running.then(|| Value::later_lifetime(self.life().end_before(now), None))
    }

    /// The end of the life before a lifetime that is written now. This is what the node holds of the key, without members.
    /// `oldest` returns the [time of the oldest entry](Self::oldest) that lives in the key.
    ///
    /// An earlier life may have been forgotten at the horizon. But it can still be in a log, which would bring it back to
    /// life at the next start. It ended before the oldest entry and before the horizon.
    pub fn life_before(
        &self,
        now: Timestamp,
        horizon: Timestamp,
        oldest: impl FnOnce() -> Option<Timestamp>,
    ) -> Option<Timestamp> {
        let known = self.life().end_before(now);
        if self.lifetime.is_some() || self.live(|| now).is_some() || horizon == Timestamp::ZERO {
            return known;
        }
        oldest().map(|oldest| oldest.min(horizon)).max(known)
    }

    /// Whether an entry of this key is from a life that has ended, and from before the horizon. A node can have such an entry
    /// again after a restart, from its log. A member with the same horizon has forgotten it and refuses it. So a comparison
    /// removes it, or the two would differ for ever.
    pub fn is_from_ended_life(
        &self,
        held: &KeyedEntry,
        now: Timestamp,
        horizon: Timestamp,
    ) -> bool {
        let time = held.effective_time();
        if time > horizon || held.entry.part() != Part::Own || held.entry.is_tombstone() {
            return false;
        }
        if held.key.is_part() {
            return !self.life().includes(time, || now);
        }
        self.live(|| now).is_none()
    }

    /// The [effective time](KeyedEntry::effective_time) of the oldest of these members and shares that live now.
    pub fn oldest(&self, now: Timestamp) -> Option<Timestamp> {
        let life = self.life();
        let parts = self.parts.iter().filter(|(_, entry)| entry.value().is_some());
        let times = parts.map(|(key, entry)| effective_time(key, entry));
        times.filter(|time| life.includes(*time, || now)).min()
    }

    /// The share with which a node goes on counting, and its sum. It has begun it after `since`, when the process started,
    /// and in the present life of the key. If there is none, it has to begin one.
    pub fn own_share(
        &self,
        cell: &Key,
        (node, since): (NodeId, Timestamp),
        now: Timestamp,
    ) -> Option<(&Key, i64)> {
        let life = self.life();
        let mut shares = self.shares_of(cell).filter(|(part, _)| {
            let share = part.share().filter(|share| share.node == node && share.begun > since);
            share.is_some_and(|share| life.includes(share.begun, || now))
        });
        shares.find_map(|(part, entry)| Some((part, entry.value()?.as_sum()?)))
    }
}

impl KeyedEntry {
    /// A freed value becomes a lost one if its key lives. Its sender may not know yet that the key was extended. `whole` is
    /// what the receiver holds of the key, without parts.
    #[must_use]
    pub fn mark_lost_if_key_is_live(mut self, whole: KeyState, now: Timestamp) -> Self {
        if !self.entry.is_freed() {
            return self;
        }
        let own = whole.own.filter(|_| self.key.is_part());
        let state = KeyState::from(self.clone()).merge(own.into()).merge(whole.lifetime.into());
        if let Some(mut lost) = state.changed(&KeyChange::Lose { after: now }) {
            let lost = if self.key.is_part() { lost.parts.remove(&self.key) } else { lost.own };
            self.entry = lost.unwrap_or(self.entry);
        }
        self
    }
}
