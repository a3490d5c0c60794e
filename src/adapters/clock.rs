//! `SystemClock`: the time from the operating system.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lally_domain::Timestamp;
use lally_ports::Clock;
use rustix::time::{ClockId, clock_gettime};

/// A monotonic clock. It includes the time that the machine is suspended, if the system has such a clock.
#[cfg(target_os = "linux")]
const UPTIME: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const UPTIME: ClockId = ClockId::Monotonic;

/// The clocks of the operating system.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    /// A time before 1970 is read as 1970.
    fn now(&self) -> Timestamp {
        #[expect(
            clippy::disallowed_methods,
            reason = "this is the one place system time comes from"
        )]
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Timestamp::from_nanos(u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX))
    }

    fn uptime(&self) -> Duration {
        let time = clock_gettime(UPTIME);
        Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
    }
}
