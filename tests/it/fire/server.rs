//! The interface between the harness and a server under test.

use std::fmt::{self, Display};
use std::path::Path;

use super::lally::Lally;
use super::redis::Redis;

/// What a key holds: `None` is absent.
pub type State = Option<String>;

/// The fsync policy: when acknowledged writes must be on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    Always,
    Everysec,
    Never,
}

impl Policy {
    pub const ALL: [Self; 3] = [Self::Always, Self::Everysec, Self::Never];
}

impl Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Always => "always",
            Self::Everysec => "everysec",
            Self::Never => "never",
        })
    }
}

/// The server implementation under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Lally,
    Redis,
}

impl Kind {
    /// Starts a server of this kind on the directory `data`, which need not exist.
    pub fn start(self, data: &Path, policy: Policy) -> Result<Box<dyn Server>, String> {
        Ok(match self {
            Self::Lally => Box::new(Lally::start(data, policy)?),
            Self::Redis => Box::new(Redis::start(data, policy)?),
        })
    }
}

impl Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lally => "Lally",
            Self::Redis => "redis-server",
        })
    }
}

/// A server process and its data.
pub trait Server {
    /// Opens a new client session.
    fn session(&self) -> Box<dyn Session>;

    /// Sends SIGKILL unless the server has exited, and waits for it to exit.
    fn kill(&mut self);

    /// Sends SIGTERM. Fails unless the server exits cleanly.
    fn stop(&mut self) -> Result<(), String>;

    /// Restarts the server on its data and waits until it is ready. Fails if it does not start.
    fn restart(&mut self) -> Result<(), String>;
}

/// The result of one client operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Acknowledged,
    /// The server replied with an error. The operation may or may not have taken effect.
    Refused(String),
    /// No answer.
    Silence,
}

/// One client.
pub trait Session: Send {
    /// Writes a key, or removes it.
    fn put(&mut self, key: &str, state: Option<&str>) -> Outcome;

    /// What a key holds; panics if there is no answer.
    fn get(&mut self, key: &str) -> State;

    /// Compacts the log and waits until that is done.
    fn compact(&mut self) -> Outcome;
}
