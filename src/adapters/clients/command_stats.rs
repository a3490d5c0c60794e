//! `CommandStats`: counters for each Redis command and each error code. `INFO` and `/metrics` show them.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rapidhash::fast::RandomState;

/// Scripts can make up error codes. Further ones count as `ERR`.
const MAX_ERROR_CODES: usize = 128;

#[derive(Debug)]
pub(crate) struct CommandStats {
    /// Each command, followed by its subcommands.
    commands: HashMap<&'static str, Vec<CommandCounts>, RandomState>,
    errors: Mutex<BTreeMap<String, u64>>,
}

#[derive(Debug, Default)]
pub(crate) struct CommandCounts {
    /// Such as `get` or `client|list`.
    pub(crate) name: &'static str,
    calls: AtomicU64,
    nanos: AtomicU64,
    /// Refused before they ran. They are no calls.
    rejected: AtomicU64,
    failed: AtomicU64,
}

impl CommandCounts {
    /// Counts a command that has ended, perhaps with this error. A client that has waited and tries again makes no new call.
    pub(crate) fn record(&self, took: Duration, error: Option<&str>, is_new: bool) {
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

    /// Calls, their nanoseconds, rejections and failures.
    pub(crate) fn read(&self) -> [u64; 4] {
        self.counters().map(|count| count.load(Ordering::Relaxed))
    }

    const fn counters(&self) -> [&AtomicU64; 4] {
        [&self.calls, &self.nanos, &self.rejected, &self.failed]
    }
}

impl CommandStats {
    /// For these names. A command must come before its subcommands.
    pub(crate) fn new(names: impl Iterator<Item = &'static str>) -> Self {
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

    /// The counters of a command with this first argument.
    pub(crate) fn of(&self, command: &str, argument: Option<&[u8]>) -> Option<&CommandCounts> {
        let (own, subcommands) = self.commands.get(command)?.split_first()?;
        let is_meant = |it: &&CommandCounts| {
            let name = it.name.as_bytes().get(command.len() + 1..);
            name.zip(argument).is_some_and(|(name, given)| name.eq_ignore_ascii_case(given))
        };
        Some(subcommands.iter().find(is_meant).unwrap_or(own))
    }

    /// Counts an error reply by its first word.
    pub(crate) fn record_error(&self, error: &str) {
        let code = error.split(' ').next().unwrap_or_default();
        let is_code = (1..=32).contains(&code.len())
            && code.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let mut errors = self.errors.lock();
        let has_room = errors.len() < MAX_ERROR_CODES || errors.contains_key(code);
        *errors.entry(if is_code && has_room { code } else { "ERR" }.to_owned()).or_default() += 1;
    }

    /// The commands that were used, by name.
    pub(crate) fn used(&self) -> BTreeMap<&'static str, [u64; 4]> {
        let all = self.commands.values().flatten().map(|it| (it.name, it.read()));
        all.filter(|(_, counts)| *counts != [0; 4]).collect()
    }

    pub(crate) fn errors(&self) -> BTreeMap<String, u64> {
        self.errors.lock().clone()
    }

    pub(crate) fn reset(&self) {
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
