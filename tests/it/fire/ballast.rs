//! Static data that makes snapshots take longer, so that failures happen in the middle of them.

use super::server::{Outcome, Session};

/// The number of ballast keys. Together they are several times the size of a snapshot's write chunk.
const KEYS: usize = 24;
const VALUE_BYTES: usize = 256 << 10;

/// Tracks whether the ballast data has been written to a server.
#[derive(Debug, Default)]
pub struct Ballast {
    is_aboard: bool,
}

impl Ballast {
    /// Writes the ballast unless that is done, then compacts the log, so it is on disk under any fsync policy.
    pub fn take_on(&mut self, session: &mut dyn Session) -> Result<(), String> {
        if self.is_aboard {
            return Ok(());
        }
        let outcomes = (0..KEYS).map(|i| session.put(&name(i), Some(&value(i))));
        let refused = outcomes.into_iter().find(|outcome| *outcome != Outcome::Acknowledged);
        match refused.unwrap_or_else(|| session.compact()) {
            Outcome::Acknowledged => {
                self.is_aboard = true;
                Ok(())
            }
            outcome => Err(format!("ballast: {outcome:?}")),
        }
    }

    /// Describes the first ballast key that is missing or changed, if there is one.
    pub fn missing_from(&self, session: &mut dyn Session) -> Option<String> {
        let mut aboard = 0..if self.is_aboard { KEYS } else { 0 };
        let lost = aboard.find(|i| session.get(&name(*i)) != Some(value(*i)))?;
        Some(format!("{} is not what it was", name(lost)))
    }
}

fn name(i: usize) -> String {
    format!("ballast-{i}")
}

fn value(i: usize) -> String {
    format!("{i}:{}", "b".repeat(VALUE_BYTES))
}
