//! Limits the number of similar log lines. When everything is slow, a node should not be busy with logging.

use std::time::Duration;

/// Lines per window.
const LINES: u32 = 10;

const WINDOW: Duration = Duration::from_secs(1);

/// Allows ten lines a second and counts the rest.
#[derive(Debug, Default)]
pub struct LogRateLimiter {
    began: Option<Duration>,
    lines: u32,
    suppressed: u64,
}

impl LogRateLimiter {
    /// Asks to write a line. Returns how many lines were suppressed since the last one, or `None` if this one
    /// must be suppressed too. `now` may count from any moment.
    pub fn try_acquire(&mut self, now: Duration) -> Option<u64> {
        if self.began.is_none_or(|began| now.saturating_sub(began) >= WINDOW) {
            (self.began, self.lines) = (Some(now), 0);
        }
        if self.lines >= LINES {
            self.suppressed += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_ten_lines_per_second_and_reports_suppressed_count() {
        let (mut budget, begin) = (LogRateLimiter::default(), Duration::from_secs(3));
        for _ in 0..LINES {
            assert_eq!(budget.try_acquire(begin), Some(0));
        }
        for _ in 0..7 {
            assert_eq!(budget.try_acquire(begin + WINDOW / 2), None);
        }
        assert_eq!(budget.try_acquire(begin + WINDOW), Some(7));
        // An event that began earlier and is reported later.
        assert_eq!(budget.try_acquire(begin), Some(0));
    }
}
