//! What a node does with an entry that it receives.

use super::{Entry, KeyState, KeyedEntry, Part, ShareId, Timestamp, Version};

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
            Some(_) if write.key.share().is_some() && !write.entry.is_tombstone() => Self::New,
            // It may belong to a key that was removed so long ago that the tombstone is gone.
            _ => refused.map_or(Self::New, Self::Superseded),
        }
    }
}

impl KeyState {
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
            let is_value = held.key.share() != Some(ShareId::LIFETIME);
            return !self.life().includes(time, now)
                || (is_value && time < self.field_life(&held.key).start(now));
        }
        self.live(|| now).is_none()
    }
}

impl KeyedEntry {
    /// A freed value becomes a lost one if its key lives. Its sender may not know yet that the key was extended. `whole` is
    /// what the receiver holds of the key, without parts.
    #[must_use]
    pub fn mark_lost_if_key_is_live(mut self, whole: KeyState, now: Timestamp) -> Self {
        let Some(value) = self.entry.value().filter(|value| value.is_freed()) else { return self };
        let own = whole.own.filter(|_| self.key.is_part());
        let state = KeyState::from(self.clone()).merge(own.into()).merge(whole.lifetime.into());
        let is_alive = if self.key.is_part() {
            !state.parts.is_empty() && state.life().includes(self.effective_time(), now)
        } else {
            state.life().includes_own(self.entry.version.timestamp, || now)
        };
        if is_alive {
            self.entry = Entry::live(self.entry.version, value.lost());
        }
        self
    }
}
