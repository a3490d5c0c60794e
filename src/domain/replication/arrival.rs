//! What a node does with an entry that it receives.

use crate::{Entry, KeyState, KeyedEntry, Part, ShareId, Timestamp, Version};

/// How an arriving entry compares with what a node holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    /// The node has to store it.
    New,
    /// The node holds it already.
    Held,
    /// The node holds a larger version, or it has dropped its tombstones up to this version.
    Superseded(Version),
}

impl Arrival {
    /// Compares an arriving entry with `held`, what the node holds of the key or part. `refused` is the version up to
    /// which it has dropped tombstones, if the [effective time](KeyedEntry::effective_time) of the entry is not later.
    pub fn of(held: &KeyState, write: &KeyedEntry, refused: Option<Version>) -> Self {
        match held.get(write.entry.part()) {
            Some(held) if *held == write.entry => Self::Held,
            Some(held) if held.supersedes(&write.entry) => Self::Superseded(held.version),
            // This node has lost the value.
            Some(held) if held.version == write.entry.version => Self::New,
            // The counter was not removed, or the share would be gone.
            Some(_) if write.key.share().is_some() && !write.entry.is_tombstone() => Self::New,
            // It may belong to a key that was removed so long ago that the tombstone is gone.
            _ => refused.map_or(Self::New, Self::Superseded),
        }
    }
}

impl KeyState {
    /// Whether an entry of this key is from an incarnation that has ended, and from before the GC watermark. A node
    /// can have such an entry again after a restart, from its log. A peer with the same GC watermark has dropped it
    /// and rejects it. So a comparison removes it, or the two would differ for ever.
    pub fn is_from_old_incarnation(
        &self,
        held: &KeyedEntry,
        now: Timestamp,
        gc_watermark: Timestamp,
    ) -> bool {
        let time = held.effective_time();
        if time > gc_watermark || held.entry.part() != Part::Own || held.entry.is_tombstone() {
            return false;
        }
        if held.key.is_part() {
            let is_value = held.key.share() != Some(ShareId::EXPIRY);
            return !self.incarnation().includes(time, now)
                || (is_value && time < self.expiry_of_field(&held.key).start(now));
        }
        self.live(|| now).is_none()
    }
}

impl KeyedEntry {
    /// Turns a freed value into a lost one if its key is live. Its sender may not know yet that the key was extended.
    /// `whole` is what the receiver holds of the key, without parts.
    #[must_use]
    pub fn mark_lost_if_key_is_live(mut self, whole: KeyState, now: Timestamp) -> Self {
        let Some(value) = self.entry.value().filter(|value| value.is_freed()) else { return self };
        let own = whole.own.filter(|_| self.key.is_part());
        let state = KeyState::from(self.clone()).merge(own.into()).merge(whole.expiry.into());
        let is_alive = if self.key.is_part() {
            !state.parts.is_empty() && state.incarnation().includes(self.effective_time(), now)
        } else {
            state.incarnation().includes_own(self.entry.version.timestamp, || now)
        };
        if is_alive {
            self.entry = Entry::live(self.entry.version, value.lost());
        }
        self
    }
}
