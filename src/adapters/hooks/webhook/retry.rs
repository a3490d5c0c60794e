//! Retry policy: what a response status means, and how long to wait before a retry. It does not read a clock.

use std::time::Duration;

/// The delay after the first failure. Each further failure doubles it.
const FIRST: Duration = Duration::from_millis(200);

/// The maximum delay between retries. A receiver that has recovered may wait this long for missed changes.
const LONGEST: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeliveryResult {
    /// The receiver has accepted the change.
    Delivered,
    /// The receiver will never accept the change, so there is no retry.
    Refused,
    /// The receiver may accept the change later, so it is retried.
    Again,
}

/// Classifies an HTTP status. Redirects are not followed, because they may lead anywhere. They are retried,
/// because an operator may fix the receiver.
pub(super) const fn judge(status: u16) -> DeliveryResult {
    match status {
        200..=299 => DeliveryResult::Delivered,
        408 | 429 => DeliveryResult::Again,
        400..=499 => DeliveryResult::Refused,
        _ => DeliveryResult::Again,
    }
}

/// The delay after this many failures in a row. It doubles each time, up to a maximum. Up to half of it is subtracted
/// at random, so that failed requests are not all repeated at the same time. `random` is from 0 to 1.
pub(super) fn wait_after(failures: u32, random: f64) -> Duration {
    let doubled = 1_u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
    let longest = FIRST.saturating_mul(doubled.max(1)).min(LONGEST);
    longest.mul_f64(1.0 - random.clamp(0.0, 1.0) / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_permanent_errors_are_not_retried() {
        for status in [200, 201, 204, 299] {
            assert_eq!(judge(status), DeliveryResult::Delivered, "{status}");
        }
        for status in [400, 401, 403, 404, 410, 413, 422, 499] {
            assert_eq!(judge(status), DeliveryResult::Refused, "{status}");
        }
        for status in [100, 301, 302, 308, 408, 429, 500, 502, 503, 599] {
            assert_eq!(judge(status), DeliveryResult::Again, "{status}");
        }
    }

    #[test]
    fn backoff_doubles_up_to_maximum_with_at_most_half_jitter() {
        let ms = |failures| wait_after(failures, 0.0).as_millis();
        assert_eq!([ms(1), ms(2), ms(3), ms(8)], [200, 400, 800, 25_600]);
        for failures in [9, 31, 32, 33, u32::MAX] {
            assert_eq!(wait_after(failures, 0.0), LONGEST, "{failures}");
            assert_eq!(wait_after(failures, 1.0), LONGEST / 2, "{failures}");
        }
        assert_eq!(wait_after(0, 0.0), FIRST);
        assert_eq!(wait_after(1, f64::MAX), FIRST / 2);
    }
}
