//! `CommandStats`: counters for each Redis command and each error code. `INFO` and `/metrics` show them.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rapidhash::fast::RandomState;

/// The most distinct error codes that are counted, since scripts can invent them. Further ones count as `ERR`.
const MAX_ERROR_CODES: usize = 128;

/// The counters of all Redis commands and error codes.
#[derive(Debug)]
pub struct CommandStats {
    /// Each command, followed by its subcommands.
    commands: HashMap<&'static str, Vec<CommandCounts>, RandomState>,
    errors: Mutex<BTreeMap<String, u64>>,
}

/// The counters of one Redis command or subcommand.
#[derive(Debug, Default)]
pub struct CommandCounts {
    /// The full name of the command, such as `get` or `client|list`.
    pub name: &'static str,
    calls: AtomicU64,
    nanos: AtomicU64,
    /// Commands that were rejected before they ran. They do not count as calls.
    rejected: AtomicU64,
    failed: AtomicU64,
}

/// The values of a [`CommandCounts`] at one time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CommandTotals {
    /// How often the command ran.
    pub calls: u64,
    /// The total time of those calls, in nanoseconds.
    pub nanos: u64,
    /// How often it was rejected before it ran.
    pub rejected: u64,
    /// How many calls ended with an error.
    pub failed: u64,
}

impl CommandTotals {
    /// How often clients sent the command, whether or not it ran.
    pub const fn requests(self) -> u64 {
        self.calls + self.rejected
    }

    /// How often clients got an error.
    pub const fn errors(self) -> u64 {
        self.rejected + self.failed
    }
}

impl CommandCounts {
    /// Counts a finished command, with its error if it failed. `is_new` is false for the retry of a blocked command,
    /// which does not count as another call.
    pub fn record(&self, took: Duration, error: Option<&str>, is_new: bool) {
        const REJECTIONS: [&str; 8] = [
            "ERR wrong number of arg",
            "ERR Can't execute",
            "OOM",
            "NOPERM",
            "NOAUTH",
            "LOADING",
            "CROSSSLOT",
            "MOVED",
        ];
        if let Some(error) = error {
            if REJECTIONS.iter().any(|start| error.starts_with(start)) {
                self.rejected.fetch_add(1, Ordering::Relaxed);
                return;
            }
            self.failed.fetch_add(1, Ordering::Relaxed);
        }
        self.calls.fetch_add(is_new.into(), Ordering::Relaxed);
        self.nanos.fetch_add(u64::try_from(took.as_nanos()).unwrap_or(0), Ordering::Relaxed);
    }

    fn read(&self) -> CommandTotals {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        CommandTotals {
            calls: load(&self.calls),
            nanos: load(&self.nanos),
            rejected: load(&self.rejected),
            failed: load(&self.failed),
        }
    }

    const fn counters(&self) -> [&AtomicU64; 4] {
        [&self.calls, &self.nanos, &self.rejected, &self.failed]
    }
}

impl CommandStats {
    /// Creates counters for these command names. A command must come before its subcommands.
    pub fn new(names: impl Iterator<Item = &'static str>) -> Self {
        let mut commands = HashMap::<_, Vec<_>, RandomState>::default();
        for name in names {
            let command = name.split('|').next().unwrap_or(name);
            commands
                .entry(command)
                .or_default()
                .push(CommandCounts { name, ..CommandCounts::default() });
        }
        Self { commands, errors: Mutex::default() }
    }

    /// Returns the counters of a command, or of its subcommand if `argument` names one.
    pub fn of(&self, command: &str, argument: Option<&[u8]>) -> Option<&CommandCounts> {
        let (own, subcommands) = self.commands.get(command)?.split_first()?;
        let is_meant = |it: &&CommandCounts| {
            let name = it.name.as_bytes().get(command.len() + 1..);
            name.zip(argument).is_some_and(|(name, given)| name.eq_ignore_ascii_case(given))
        };
        Some(subcommands.iter().find(is_meant).unwrap_or(own))
    }

    /// Counts an error reply by its first word.
    pub fn record_error(&self, error: &str) {
        let code = error.split(' ').next().unwrap_or_default();
        let is_code = (1..=32).contains(&code.len())
            && code.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let mut errors = self.errors.lock();
        let has_room = errors.len() < MAX_ERROR_CODES || errors.contains_key(code);
        *errors.entry(if is_code && has_room { code } else { "ERR" }.to_owned()).or_default() += 1;
    }

    /// The commands that were used, by name.
    pub fn used(&self) -> BTreeMap<&'static str, CommandTotals> {
        let all = self.commands.values().flatten().map(|it| (it.name, it.read()));
        all.filter(|(_, counts)| *counts != CommandTotals::default()).collect()
    }

    /// The number of error replies, by error code.
    pub fn errors(&self) -> BTreeMap<String, u64> {
        self.errors.lock().clone()
    }

    /// Sets all counters to zero.
    pub fn reset(&self) {
        let all = self.commands.values().flatten().flat_map(CommandCounts::counters);
        all.for_each(|count| count.store(0, Ordering::Relaxed));
        self.errors.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn made_up_error_codes_take_limited_memory() {
        let stats = CommandStats::new(std::iter::empty());
        (0..200).for_each(|number| stats.record_error(&format!("E{number} text")));
        assert_eq!((stats.errors().len(), stats.errors()["ERR"]), (129, 72));
    }
}
