//! Third-party programs that run beside the nodes: proxies, browsers, Prometheus.

use std::process::{Child, Command, Stdio};

/// A running program; ended when it is dropped.
pub struct Program(Child);

impl Program {
    /// Starts the program. Panics if it is not installed.
    pub fn start(command: &mut Command) -> Self {
        let started = command.stdin(Stdio::null()).spawn();
        Self(started.unwrap_or_else(|error| panic!("cannot start {command:?}: {error}")))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}
