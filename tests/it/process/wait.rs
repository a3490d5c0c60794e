//! Polling for conditions with a deadline, instead of fixed sleeps.

use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

/// The default timeout for polling. It allows for a debug build on a busy two-core machine.
pub const TIMEOUT: Duration = Duration::from_secs(30);

const BETWEEN_LOOKS: Duration = Duration::from_millis(15);

/// Polls `look` until it returns `Ok`. Panics with the last error after `within`.
pub fn eventually<T, E: Display>(
    what: &str,
    within: Duration,
    look: impl FnMut() -> Result<T, E>,
) -> T {
    look_until(within, look)
        .unwrap_or_else(|seen| panic!("not within {within:?}: {what}; last seen: {seen}"))
}

/// Polls `look` until it returns `Ok`. Returns the last error after `within`.
pub fn look_until<T, E: Display>(
    within: Duration,
    mut look: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let deadline = Instant::now() + within;
    loop {
        match look() {
            Err(_) if Instant::now() < deadline => thread::sleep(BETWEEN_LOOKS),
            last => return last,
        }
    }
}

/// `Ok` if `condition` holds, otherwise `seen` as the error. For use with [`eventually`].
pub fn is(condition: bool, seen: impl Display) -> Result<(), String> {
    if condition { Ok(()) } else { Err(seen.to_string()) }
}
