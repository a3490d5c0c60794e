//! `LogSwitch`: changes the log level, and makes sure that the change is logged.

use std::sync::Arc;

use lally_ports::LogLevel;
use parking_lot::Mutex;

/// Sets the filter for log messages, in the format of `log_level`.
pub type SetLogLevel = Arc<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

/// The current log level, and how to change it.
pub(crate) struct LogSwitch {
    set: SetLogLevel,
    current: Mutex<String>,
}

impl LogSwitch {
    /// Creates a switch for a process that logs at level `current`, in the format of `log_level`.
    pub(crate) fn new(set: SetLogLevel, current: &str) -> Self {
        Self { set, current: Mutex::new(current.to_owned()) }
    }

    /// Sets the level that an operator asked for.
    pub(crate) fn ask(&self, level: LogLevel) {
        let to = level.as_str();
        self.change(to, |from| tracing::info!(from, to, "log level changed"));
    }

    /// Sets the level and calls `report` with the previous one. This happens under whichever of the two
    /// levels lets the report through.
    pub(crate) fn change(&self, to: &str, report: impl Fn(&str)) {
        let mut current = self.current.lock();
        let is_heard = tracing::enabled!(tracing::Level::INFO);
        if is_heard {
            report(&current);
        }
        // This only fails if the process is ending.
        if let Err(reason) = (self.set)(to) {
            tracing::warn!(reason, "cannot change the log level");
            return;
        }
        if !is_heard {
            report(&current);
        }
        to.clone_into(&mut current);
    }
}
