//! `Flags`: the settings that are given on a command line. The flags are generated from the list of settings.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches};

use crate::setting::{KeySpec, Kind};

/// The settings that were given as flags: to a node, or to a command that reads the configuration of a node.
#[derive(Debug, Default)]
pub struct Flags(pub(super) Vec<(&'static str, String)>);

impl Flags {
    /// Parses the flags of a node, such as `["--http-port", "0"]`.
    ///
    /// # Errors
    /// If a flag is unknown or has no value. Values are checked when the configuration is loaded.
    pub fn parse(args: &[&str]) -> Result<Self, Error> {
        let command = Self::augment_args(Command::new("lally").no_binary_name(true));
        Self::from_arg_matches(&command.try_get_matches_from(args)?)
    }

    /// The flags of all settings.
    pub fn all() -> impl Iterator<Item = Arg> {
        KeySpec::flags().map(|key| arg(key).help_heading(key.heading))
    }

    /// The flags of these settings, for a command that needs no others.
    pub fn only(names: &'static [&str]) -> impl Iterator<Item = Arg> {
        names.iter().filter_map(|name| KeySpec::flags().find(|key| key.name == *name)).map(arg)
    }
}

impl Args for Flags {
    fn augment_args(command: Command) -> Command {
        command.args(Self::all())
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Flags {
    /// If there is a subcommand, the flags are those that were given to it.
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        if let Some((_, matches)) = matches.subcommand() {
            return Self::from_arg_matches(matches);
        }
        Ok(Self(KeySpec::flags().filter_map(|key| Some((key.name, text(matches, key)?))).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// The text of a key, if the command has that flag and it was given.
fn text(matches: &ArgMatches, key: &KeySpec) -> Option<String> {
    let values = matches.try_get_many::<String>(key.name).ok().flatten()?;
    // Repeating a list flag is the same as giving it once with all values.
    Some(values.map(String::as_str).collect::<Vec<_>>().join(","))
}

fn arg(key: &'static KeySpec) -> Arg {
    let default = key.default.map(|text| format!(" [default: {text}]")).unwrap_or_default();
    let help = format!("{}{default} [env: {}]", key.help.trim().replace('`', ""), key.variable());
    let arg = Arg::new(key.name).long(key.flag.as_str()).value_name(key.placeholder).help(help);
    // Flags can be written with hyphens or underscores.
    let arg = if key.name.contains('_') { arg.alias(key.name) } else { arg };
    match key.kind {
        // `--fresh` alone, or `--fresh=false` to override the file.
        Kind::Switch => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
        Kind::List => arg.action(ArgAction::Append),
        _ => arg,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command() -> Command {
        Flags::augment_args(Command::new("lally").no_binary_name(true))
    }

    fn given(args: &[&str]) -> Vec<(&'static str, String)> {
        Flags::parse(args).unwrap().0
    }

    #[test]
    fn flags_accept_hyphens_and_underscores() {
        for args in [["--http-port", "1"], ["--http_port", "1"]] {
            assert_eq!(given(&args), [("http_port", "1".to_owned())]);
        }
        assert_eq!(given(&["--http_port=1"]), [("http_port", "1".to_owned())]);
    }

    #[test]
    fn no_arguments_set_no_flags() {
        assert!(given(&[]).is_empty());
    }

    #[test]
    fn fresh_flag_takes_optional_value() {
        assert_eq!(given(&["--fresh"]), [("fresh", "true".to_owned())]);
        assert_eq!(given(&["--fresh=false"]), [("fresh", "false".to_owned())]);
    }

    #[test]
    fn repeated_seed_flags_are_combined() {
        let seeds = given(&["--seed-node", "a:1", "--seed_node", "b:2,c:3"]);
        assert_eq!(seeds, [("seed_node", "a:1,b:2,c:3".to_owned())]);
    }

    #[test]
    fn help_shows_every_flag_with_default_and_variable() {
        let help = command().render_help().to_string();
        for key in KeySpec::flags() {
            assert!(help.contains(&format!("--{}", key.flag)), "{}", key.name);
            assert!(help.contains(&key.variable()), "{}", key.name);
        }
        assert!(help.contains("[default: 50071]"));
    }
}
