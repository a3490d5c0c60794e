//! `Life`: when a key lives.
//!
//! A write may state in the own entry of a key when it expires. The *lifetime* states the same without writing the value again,
//! as `EXPIRE` does. The newest of the two statements counts. When a key expires, everything that was written to it before expires
//! too. A later write creates the key again: it begins a new *life*.
//!
//! No merge reads a clock. Expiry is decided when somebody reads the key, from entries that all replicas have. So replicas never
//! disagree about it for longer than their clocks do, and an extension that arrives late still counts.

use crate::domain::{Entry, Timestamp, Value, ValueKind};

use super::cell::Cell;

/// How long a value is kept after its key has expired, in nanoseconds. No request takes that long. So a node that has
/// acknowledged an extension in time still has the value.
pub const KEPT_NS: u64 = 15_000_000_000;

/// When a key lives: what the newest statement about it says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Life {
    /// The end of the life before.
    pub(in crate::domain) after: Option<Timestamp>,
    /// The end of this one.
    pub(in crate::domain) until: Option<Timestamp>,
    /// Whether a lifetime says so, and not the own entry.
    pub(super) has_lifetime: bool,
}

impl Life {
    /// The life of a key with these entries.
    pub fn of(own: Option<&Entry>, lifetime: Option<&Entry>) -> Self {
        let cell = |entry| Cell::of(entry, None);
        Self::of_cells(own.map(cell).as_ref(), lifetime.map(cell).as_ref())
    }

    #[inline]
    pub(super) fn of_cells(own: Option<&Cell<'_>>, lifetime: Option<&Cell<'_>>) -> Self {
        let after = lifetime.and_then(|lifetime| lifetime.word(ValueKind::Lifetime));
        Self {
            after: after.map(|after| Timestamp::from_nanos(u64::from_le_bytes(after))),
            until: lifetime.or(own).and_then(|statement| statement.until),
            has_lifetime: lifetime.is_some(),
        }
    }

    /// When the key expires, if it does.
    pub const fn until(&self) -> Option<Timestamp> {
        self.until
    }

    /// The earliest [effective time](crate::domain::KeyedEntry::effective_time) of a part that is alive now. If the key has
    /// ended, parts from that moment on are its next life.
    pub(super) fn start(&self, now: Timestamp) -> Timestamp {
        self.until.filter(|until| *until <= now).max(self.after).unwrap_or_default()
    }

    /// Whether a part with this effective time is alive.
    pub fn includes(&self, effective: Timestamp, now: Timestamp) -> bool {
        effective >= self.start(now)
    }

    /// Whether the own entry with this timestamp is alive, if it has a value. The clock is only read if the key expires.
    pub(in crate::domain) fn includes_own(
        &self,
        written: Timestamp,
        now: impl FnOnce() -> Timestamp,
    ) -> bool {
        self.after.is_none_or(|after| written >= after)
            && self.until.is_none_or(|until| now() < until)
    }

    /// If another statement follows at this time: the end of the life before it.
    pub fn end_before(&self, now: Timestamp) -> Option<Timestamp> {
        self.until.filter(|until| *until <= now).or(self.after)
    }

    /// The lifetime that has to come with something new in a key in which nothing lives, if the key has one that is still
    /// running. It has no end. Without it, what is new would expire with what was there before.
    pub fn next(&self, now: Timestamp) -> Option<Value> {
        let is_running = self.has_lifetime && self.until.is_some_and(|until| until > now);
        is_running.then(|| Value::later_lifetime(self.end_before(now), None))
    }

    /// Whether this follows the life `before` without a gap, so that the same parts are alive. A lifetime can name the
    /// horizon as the end of an earlier life although there was none (see [`Record::lifetime`](super::Record::lifetime)).
    pub fn continues(&self, before: Self, now: Timestamp, horizon: Timestamp) -> bool {
        let is_same_life =
            self.after == before.after || self.after.max(before.after) <= Some(horizon);
        is_same_life && before.until.is_none_or(|until| now < until)
    }
}
