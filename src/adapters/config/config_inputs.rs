//! `ConfigInputs`: the flags and the environment of a process, from which a configuration is read.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::config::Config;
use crate::effective::Settings;
use crate::flags::Flags;
use crate::layers;
use crate::layers::ConfigError;
use crate::rules::Purpose;
use crate::setting::KeySpec;

/// The file that is read if it exists and no other file is given.
const DEFAULT_FILE: &str = "./lally.yml";

/// The flags and the environment of a process. A node keeps them, and reads the configuration file again at each
/// reload. They override it, as they did at the start. `Debug` is missing, because the environment may contain a token.
pub struct ConfigInputs {
    pub(super) flags: Flags,
    /// The environment variables. Empty ones are dropped, except those for which an empty value is an error.
    pub(super) environment: BTreeMap<String, String>,
    pub(super) default_file: PathBuf,
}

impl ConfigInputs {
    /// Takes the flags, and the names and values of the environment variables.
    pub fn new(flags: Flags, environment: impl IntoIterator<Item = (String, String)>) -> Self {
        // Some orchestrators cannot leave out an empty variable.
        let counts = |(name, text): &(String, String)| {
            !text.is_empty()
                || KeySpec::flags().any(|key| key.restricts_access && key.variable() == *name)
        };
        // If a variable is set twice, the later one counts, as in a shell.
        let environment = environment.into_iter().filter(counts);
        Self { flags, environment: environment.collect(), default_file: DEFAULT_FILE.into() }
    }

    /// Whether any setting was given as a flag.
    pub fn has_flags(&self) -> bool {
        !self.flags.0.is_empty()
    }

    /// The value of an environment variable, unless it is empty.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.environment.get(name).map(String::as_str)
    }

    /// Reads the configuration with which a node would start now, and the same settings as they were written.
    ///
    /// # Errors
    /// Lists every mistake in the configuration.
    pub fn load(&self) -> Result<(Config, Settings), ConfigError> {
        layers::merge(&self.flags.0, &self.environment, &self.default_file, Purpose::Run)
    }

    /// Reads a node's configuration for a CLI command that only needs information about the node. Skips the check
    /// that a node on a public address has tokens and certificates.
    ///
    /// # Errors
    /// Lists every other mistake in the configuration.
    pub fn load_for_command(&self) -> Result<Config, ConfigError> {
        Ok(layers::merge(&self.flags.0, &self.environment, &self.default_file, Purpose::Ask)?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reload_rereads_file_and_keeps_environment_and_flag_overrides() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.yml");
        let write = |text: &str| std::fs::write(&path, text).unwrap();
        let flags =
            Flags::parse(&["--config", path.to_str().unwrap(), "--http-port", "1"]).unwrap();
        let env = [("LALLY_GRPC_PORT".to_owned(), "2".to_owned())];
        let inputs = ConfigInputs::new(flags, env);
        write("max_in_flight: 3\n");
        assert_eq!(inputs.load().unwrap().0.max_in_flight, 3);
        write("max_in_flight: 4\nhttp_port: 5\ngrpc_port: 6\n");
        let config = inputs.load().unwrap().0;
        assert_eq!((config.max_in_flight, config.http_port, config.grpc_port), (4, 1, 2));
        write("max_in_flight: none of your business\nhttp_prot: 1\n");
        let ConfigError(mistakes) = inputs.load().unwrap_err();
        assert_eq!(mistakes.len(), 2, "{mistakes:?}");
    }
}
