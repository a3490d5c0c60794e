//! `lally config`: checks or shows the configuration of a node.

use std::io::Write;

use clap::{Arg, Subcommand};
use lally_config::{ConfigInputs, Flags, ShowForm};
use lally_daemon::check_files;

use crate::command_error::CommandError;

/// The commands for the configuration.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Lists every mistake in the configuration and the files that it names, without changing anything.
    #[command(
        args = node_flags(),
        after_help = "\
Tokens, certificates, keys and secrets are read, too, so run this as the user that runs the node.

Examples:
  lally config check
  lally config check --config /etc/lally/lally.yml && systemctl reload lally

Exit codes: 0 no mistakes; 2 mistakes, with which a node would not start.

See also: docs/configuration.md"
    )]
    Check,
    /// Prints every setting with its effective value, as YAML, without changing anything.
    #[command(
        args = node_flags(),
        after_help = "\
The output is itself a configuration file, except that the paths in webhook URLs are hidden. Secrets \
are not shown, only the paths of their files.

Examples:
  lally config show --sources
  lally config show --json --config /etc/lally/lally.yml

Exit codes: 0 printed; 2 a mistake in the configuration.

See also: docs/configuration.md"
    )]
    Show {
        /// Show where each value comes from: default, file, environment or command line.
        #[arg(long = "sources")]
        with_sources: bool,
        /// Print JSON instead of YAML.
        #[arg(long)]
        json: bool,
    },
}

fn node_flags() -> impl Iterator<Item = Arg> {
    Flags::all().map(|flag| flag.help_heading("Settings of the node"))
}

/// Reads the configuration as a node would. `check` also reads the files that it names.
pub(crate) fn config(
    command: &ConfigCommand,
    inputs: &ConfigInputs,
    out: &mut (dyn Write + Send),
) -> Result<(), CommandError> {
    let (config, settings) = inputs.load()?;
    let text = match *command {
        ConfigCommand::Check => {
            check_files(&config)?;
            settings.validation_summary()
        }
        ConfigCommand::Show { with_sources, json } => {
            settings.shown(ShowForm { with_sources, json })
        }
    };
    Ok(out.write_all(text.as_bytes())?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, CommandLine};
    use clap::Parser;

    #[test]
    fn config_commands_match_node_with_same_flags() {
        let printed = |args: &[&str]| {
            let args = ["lally", "config"].iter().chain(args);
            let CommandLine { flags, command } = CommandLine::try_parse_from(args).unwrap();
            let Some(Command::Config(command)) = command else { panic!("{command:?}") };
            let mut out = Vec::new();
            config(&command, &ConfigInputs::new(flags, []), &mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        let CommandLine { flags, .. } =
            CommandLine::try_parse_from(["lally", "--http-port", "7"]).unwrap();
        let (_, node) = ConfigInputs::new(flags, []).load().unwrap();
        let shown = |with_sources| node.shown(ShowForm { with_sources, json: false });
        assert_eq!(printed(&["show", "--http-port", "7"]), shown(false));
        assert_eq!(printed(&["show", "--sources", "--http-port=7"]), shown(true));
        let fine = printed(&["check", "--http-port", "7"]);
        assert!(fine.starts_with("fine: ") && fine.contains("1 from the command line"), "{fine}");
    }
}
