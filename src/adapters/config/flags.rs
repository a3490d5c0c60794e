//! `Flags`: the settings that are given on a command line. The flags are generated from the table of keys.

use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches};

use super::keys::{KEYS, KeySpec, Kind};

/// The settings that were given as flags: to a node, or to a command that reads the configuration of a node.
#[derive(Debug, Default)]
pub struct Flags(pub(super) Vec<(&'static KeySpec, String)>);

impl Flags {
    /// The flags of all settings.
    pub fn all() -> impl Iterator<Item = Arg> {
        KEYS.iter().map(|key| arg(key).help_heading(heading(key)))
    }

    /// The flags of these settings, for a command that needs no others.
    pub fn only(names: &'static [&str]) -> impl Iterator<Item = Arg> {
        names.iter().filter_map(|name| KeySpec::find(name)).map(arg)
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
        Ok(Self(KEYS.iter().filter_map(|key| Some((key, text(matches, key)?))).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// The text of a key, if the command has that flag and it was given.
fn text(matches: &ArgMatches, key: &KeySpec) -> Option<String> {
    let values = matches.try_get_many::<String>(key.name).ok().flatten()?;
    // Several flags of a list are the same as one flag with all values.
    Some(values.map(String::as_str).collect::<Vec<_>>().join(","))
}

/// The heading under which the help lists a key.
fn heading(key: &KeySpec) -> &'static str {
    match key.name {
        "http_port"
        | "grpc_port"
        | "redis_port"
        | "redis_cluster_port"
        | "redis_socket"
        | "redis_advertise_addr"
        | "bind"
        | "advertise_addr"
        | "seed_node"
        | "cluster_name" => "Addresses and cluster",
        "data_dir" | "fsync" | "backup_dir" | "backup_interval" | "backup_keep" | "fresh"
        | "replay_log" | "recover_from_peers" => "Data and log",
        "copies" | "zone" | "replace_after" | "transfer_rate" => "Partitions",
        "read_quorum" | "write_quorum" | "request_timeout" | "redis_reads" => "Requests",
        "failover_timeout"
        | "max_clock_drift"
        | "anti_entropy_interval"
        | "tombstone_grace"
        | "min_absence"
        | "max_absence" => "Between nodes",
        "tokens" | "metrics_need_token" | "allowed_origins" | "console" | "insecure" => "Security",
        name if name.contains("_tls_") => "Security",
        name if name == "eviction" || name.starts_with("max_") || name.ends_with("_timeout") => {
            "Limits"
        }
        "shutdown_delay" => "Limits",
        name if name.starts_with("log_") => "Logging",
        _ => "Other settings",
    }
}

fn arg(key: &KeySpec) -> Arg {
    let default = key.default.map(|text| format!(" [default: {text}]")).unwrap_or_default();
    let arg = Arg::new(key.name).long(key.flag).value_name(key.placeholder).help(format!(
        "{}{default} [env: {}]",
        key.help,
        key.variable()
    ));
    // Flags can be written with hyphens or underscores.
    let arg = if key.name.contains('_') { arg.alias(key.name) } else { arg };
    match key.kind {
        // `--fresh` alone, or `--fresh=false` to override the file.
        Kind::Switch => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
        Kind::List => arg.action(ArgAction::Append),
        Kind::Number | Kind::Text => arg,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command() -> Command {
        Flags::augment_args(Command::new("lally").no_binary_name(true))
    }

    impl Flags {
        /// The flags in these arguments, which must be valid.
        pub(crate) fn parse(args: &[&str]) -> Self {
            Self::from_arg_matches(&command().try_get_matches_from(args).unwrap()).unwrap()
        }
    }

    fn given(args: &[&str]) -> Vec<(&'static str, String)> {
        Flags::parse(args).0.into_iter().map(|(key, text)| (key.name, text)).collect()
    }

    #[test]
    fn hyphens_and_underscores_are_the_same() {
        for args in [["--http-port", "1"], ["--http_port", "1"]] {
            assert_eq!(given(&args), [("http_port", "1".to_owned())]);
        }
        assert_eq!(given(&["--http_port=1"]), [("http_port", "1".to_owned())]);
    }

    #[test]
    fn nothing_given_is_nothing_set() {
        assert!(given(&[]).is_empty());
    }

    #[test]
    fn fresh_needs_no_value_and_may_have_one() {
        assert_eq!(given(&["--fresh"]), [("fresh", "true".to_owned())]);
        assert_eq!(given(&["--fresh=false"]), [("fresh", "false".to_owned())]);
    }

    #[test]
    fn seeds_add_up() {
        let seeds = given(&["--seed-node", "a:1", "--seed_node", "b:2,c:3"]);
        assert_eq!(seeds, [("seed_node", "a:1,b:2,c:3".to_owned())]);
    }

    #[test]
    fn the_help_shows_every_flag_its_default_and_its_variable() {
        let help = command().render_help().to_string();
        for key in &KEYS {
            assert!(help.contains(&format!("--{}", key.flag)), "{}", key.name);
            assert!(help.contains(&key.variable()), "{}", key.name);
        }
        assert!(help.contains("[default: 50071]"));
    }
}
