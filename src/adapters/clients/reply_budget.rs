//! `ReplyBudget`: limits the memory of all replies that wait to be sent, whatever their protocol.
//!
//! A short request can have a long reply, and a client need not read it. So a long reply reserves its memory until
//! it is sent. Short replies do not, so that slow clients cannot stop a node from replying to others.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::errors::{ApiError, Code};

/// Replies up to this length are not counted. `max_connections` limits them.
pub const UNCOUNTED_BYTES: usize = 64 * 1_024;

/// The memory for replies. All clones share it.
#[derive(Debug, Clone, Default)]
pub struct ReplyBudget(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    used: AtomicUsize,
    max: AtomicUsize,
}

/// A part of the budget. It is released when dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: ReplyBudget,
    bytes: usize,
}

/// Why a reply is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoRoom {
    /// The reply exceeds the whole budget, which has this many bytes.
    #[error("the reply is longer than {0} bytes (max_reply_memory); ask for less at once")]
    TooLong(usize),
    /// Other replies use up the budget for now.
    #[error("replies that clients have not read yet use up max_reply_memory; try again later")]
    Busy,
}

impl ReplyBudget {
    /// Changes the limit, in bytes. Existing reservations are kept.
    pub fn set_max(&self, bytes: usize) {
        self.0.max.store(bytes, Ordering::Relaxed);
    }

    /// The bytes that are reserved.
    pub fn used(&self) -> usize {
        self.0.used.load(Ordering::Relaxed)
    }

    /// How long a reply may be now, in bytes.
    pub fn room(&self) -> usize {
        self.max().saturating_sub(self.used()).max(UNCOUNTED_BYTES)
    }

    /// An empty reservation.
    pub fn reservation(&self) -> Reservation {
        Reservation { budget: self.clone(), bytes: 0 }
    }

    fn max(&self) -> usize {
        self.0.max.load(Ordering::Relaxed)
    }
}

impl Reservation {
    /// The reply size that this reservation covers.
    pub fn bytes(&self) -> usize {
        self.bytes.max(UNCOUNTED_BYTES)
    }

    /// Grows the reservation to cover a reply of this size. On an error, it is unchanged.
    pub fn grow_to(&mut self, bytes: usize) -> Result<(), NoRoom> {
        if bytes <= self.bytes() {
            return Ok(());
        }
        let max = self.budget.max();
        if bytes > max {
            return Err(NoRoom::TooLong(max));
        }
        // Grow in steps, to reduce contention between threads.
        let more = bytes.next_multiple_of(UNCOUNTED_BYTES).min(max) - self.bytes;
        let add = |used: usize| Some(used + more).filter(|used| *used <= max);
        let added = self.budget.0.used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
        added.map(|_| self.bytes += more).map_err(|_| NoRoom::Busy)
    }

    /// Counts a reply of this length, even if that exceeds the budget.
    pub fn set(&mut self, bytes: usize) {
        let bytes = if bytes > UNCOUNTED_BYTES { bytes } else { 0 };
        if bytes != self.bytes {
            self.budget.0.used.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }
    }

    /// Attaches the reservation to `bytes`, so that it lasts until all their clones are dropped.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        struct Reserved {
            bytes: Bytes,
            _reservation: Reservation,
        }
        impl AsRef<[u8]> for Reserved {
            fn as_ref(&self) -> &[u8] {
                &self.bytes
            }
        }
        if self.bytes == 0 {
            bytes
        } else {
            Bytes::from_owner(Reserved { bytes, _reservation: self })
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl From<NoRoom> for ApiError {
    fn from(error: NoRoom) -> Self {
        let code = if error == NoRoom::Busy { Code::Overloaded } else { Code::TooLarge };
        Self::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn long_replies_share_budget_and_short_ones_always_fit() {
        let budget = ReplyBudget::default();
        budget.set_max(3 * MIB);
        let (mut first, mut second) = (budget.reservation(), budget.reservation());
        assert_eq!(first.grow_to(3 * MIB + 1), Err(NoRoom::TooLong(3 * MIB)));
        first.grow_to(2 * MIB).unwrap();
        assert_eq!((second.grow_to(MIB + 1), budget.room()), (Err(NoRoom::Busy), MIB));
        second.set(2 * MIB);
        assert_eq!((budget.used(), budget.room()), (4 * MIB, UNCOUNTED_BYTES));
        budget.reservation().grow_to(UNCOUNTED_BYTES).unwrap();
        let copy = first.attach("reply".into()).slice(1..);
        drop(second);
        assert_eq!((budget.used(), &*copy), (2 * MIB, &b"eply"[..]));
        drop(copy);
        assert_eq!(budget.used(), 0);
    }
}
