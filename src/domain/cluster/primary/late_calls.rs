//! Calls that reach the primary late.

use std::time::Duration;

/// How long the primary may still begin a call that was sent `age` ago, by the clocks of the two nodes.
///
/// After the `timeout`, the client continues, maybe with another primary. If a paused primary executed the call
/// then, it would overwrite what the client has written since. Clocks can differ by `max_drift`, so a call counts
/// as late only after twice that time, however short its timeout is.
pub fn time_left(timeout: Duration, age: Duration, max_drift: Duration) -> Duration {
    timeout.max(max_drift.saturating_mul(2)).saturating_sub(age).min(timeout)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_left_subtracts_age_and_allows_for_drift() {
        let ms = Duration::from_millis;
        for (timeout, age, left) in [
            (2_000, 0, 2_000),
            (2_000, 1_500, 500),
            (2_000, 2_000, 0),
            (2_000, 9_000, 0),
            // The clock of the primary may be ahead by that much.
            (100, 500, 100),
            (100, 950, 50),
            (100, 1_000, 0),
        ] {
            assert_eq!(time_left(ms(timeout), ms(age), ms(500)), ms(left), "{timeout} {age}");
        }
    }
}
