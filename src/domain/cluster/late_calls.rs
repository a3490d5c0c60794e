//! Calls that reach the home node late.

use std::time::Duration;

/// How long the home node may still begin a call that was sent `age` ago, by the clocks of the two nodes.
///
/// After the `timeout`, the client goes on, maybe with another home node. If a home node that was paused carried the call out
/// then, it would overwrite what the client has written since. Clocks can differ by `max_drift`, so a call counts as late only
/// after twice that time, however short its timeout is.
pub fn time_left(timeout: Duration, age: Duration, max_drift: Duration) -> Duration {
    timeout.max(max_drift.saturating_mul(2)).saturating_sub(age).min(timeout)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_has_what_is_left_of_its_timeout() {
        let ms = Duration::from_millis;
        for (timeout, age, left) in [
            (2_000, 0, 2_000),
            (2_000, 1_500, 500),
            (2_000, 2_000, 0),
            (2_000, 9_000, 0),
            // The clock of the home node may be ahead by that much.
            (100, 500, 100),
            (100, 950, 50),
            (100, 1_000, 0),
        ] {
            assert_eq!(time_left(ms(timeout), ms(age), ms(500)), ms(left), "{timeout} {age}");
        }
    }
}
