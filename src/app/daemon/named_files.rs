//! Reads the files that a configuration names: tokens, certificates, secrets.

use lally_config::Config;

use crate::errors::RunError;
use crate::hooks::HookPlan;
use crate::security::Credentials;

/// Reads every file that the configuration names, as at a start. Changes nothing.
///
/// # Errors
/// [`RunError::Usage`], with what is wrong with each file.
pub(crate) fn read_files(config: &Config) -> Result<(Credentials, HookPlan), RunError> {
    match (Credentials::read(config), HookPlan::read(config)) {
        (Ok(credentials), Ok(hooks)) => Ok((credentials, hooks)),
        (credentials, hooks) => {
            let mistakes: Vec<_> =
                [credentials.err(), hooks.err()].into_iter().flatten().flatten().collect();
            // One line each, like errors in the configuration itself.
            Err(RunError::Usage(mistakes.join("\nerror: ")))
        }
    }
}

/// Checks that the tokens, certificates and secrets that the configuration names can be read. Changes nothing.
///
/// # Errors
/// [`RunError::Usage`], with what is wrong with each file.
pub fn check_files(config: &Config) -> Result<(), RunError> {
    read_files(config).map(drop)
}
