//! `Incarnation`: the current incarnation of a key, and when it expires.
//!
//! A write may state in the own entry of a key when it expires. An *expiry entry* states the same without writing
//! the value again, as `EXPIRE` does. The newer of the two counts. When a key expires, everything that was written
//! to it before expires too. A later write creates the key again: it begins a new *incarnation*.
//!
//! No merge reads a clock. Expiry is decided when the key is read, from entries that all replicas have. So
//! replicas never disagree about it for longer than their clocks do, and an extension that arrives late still
//! counts.

use crate::{Entry, Timestamp, Value, ValueKind};

use super::packed::cell::Cell;

/// How long a value is kept after its key has expired, in nanoseconds. No request takes that long. So a node that has
/// acknowledged an extension in time still has the value.
pub const KEPT_NS: u64 = 15_000_000_000;

/// The time span of the current incarnation of a key, according to its expiry entry or its own entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Incarnation {
    /// When the previous incarnation ended.
    pub(crate) after: Option<Timestamp>,
    /// When this incarnation expires.
    pub(crate) until: Option<Timestamp>,
    /// Whether the times come from an expiry entry, and not from the own entry.
    pub(crate) has_expiry: bool,
}

impl Incarnation {
    /// The incarnation of a key with this own entry and this expiry entry.
    pub fn of(own: Option<&Entry>, expiry: Option<&Entry>) -> Self {
        let cell = |entry| Cell::of(entry, None);
        Self::of_cells(own.map(cell).as_ref(), expiry.map(cell).as_ref())
    }

    #[inline]
    pub(crate) fn of_cells(own: Option<&Cell<'_>>, expiry: Option<&Cell<'_>>) -> Self {
        let after = expiry.and_then(|expiry| expiry.word(ValueKind::Expiry));
        Self {
            after: after.map(|after| Timestamp::from_nanos(u64::from_le_bytes(after))),
            until: expiry.or(own).and_then(|statement| statement.until),
            has_expiry: expiry.is_some(),
        }
    }

    /// When the key expires, if it does.
    pub const fn until(&self) -> Option<Timestamp> {
        self.until
    }

    /// The earliest [effective time](crate::KeyedEntry::effective_time) of a part that is alive now. If the
    /// key has expired, parts from that moment on belong to its next incarnation.
    pub(crate) fn start(&self, now: Timestamp) -> Timestamp {
        self.until.filter(|until| *until <= now).max(self.after).unwrap_or_default()
    }

    /// Whether a part with this effective time is alive.
    pub fn includes(&self, effective: Timestamp, now: Timestamp) -> bool {
        effective >= self.start(now)
    }

    /// Whether the own entry with this timestamp is alive, if it has a value. The clock is only read if the key expires.
    pub(crate) fn includes_own(&self, written: Timestamp, now: impl FnOnce() -> Timestamp) -> bool {
        self.after.is_none_or(|after| written >= after)
            && self.until.is_none_or(|until| now() < until)
    }

    /// When the previous incarnation ended, for a new expiry entry that is written at `now`.
    pub fn end_before(&self, now: Timestamp) -> Option<Timestamp> {
        self.until.filter(|until| *until <= now).or(self.after)
    }

    /// The expiry entry that a write to an empty key must include, if the key's old expiry entry has not run out.
    /// The new entry never expires. Without it, the new data would expire with the old.
    pub fn next(&self, now: Timestamp) -> Option<Value> {
        let is_running = self.has_expiry && self.until.is_some_and(|until| until > now);
        is_running.then(|| Value::later_expiry(self.end_before(now), None))
    }

    /// Whether this continues the incarnation `before` without a gap, so that the same parts are alive. An expiry
    /// entry can name the GC watermark as the end of an earlier incarnation although there was none (see
    /// [`Record::expiry`](crate::Record::expiry)).
    pub fn continues(&self, before: Self, now: Timestamp, gc_watermark: Timestamp) -> bool {
        let is_same_incarnation =
            self.after == before.after || self.after.max(before.after) <= Some(gc_watermark);
        is_same_incarnation && before.until.is_none_or(|until| now < until)
    }
}
