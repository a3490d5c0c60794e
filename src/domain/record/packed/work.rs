//! Counts the work that a thread does on records. With it, tests check how the cost of a command grows, without a clock.
//!
//! A step is a look at one entry, or at one node of a tree. Only builds with debug assertions count.

use std::cell::Cell;

thread_local! {
    static STEPS: Cell<u64> = const { Cell::new(0) };
}

/// The steps of this thread so far.
pub fn steps() -> u64 {
    STEPS.get()
}

#[inline]
pub(crate) fn step() {
    if cfg!(debug_assertions) {
        STEPS.set(STEPS.get() + 1);
    }
}
