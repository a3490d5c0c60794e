//! `CommandLine`: the arguments and subcommands of `lally`.

use clap::{Parser, Subcommand};
use lally_config::Flags;

use crate::backup::BackupArgs;
use crate::bench::BenchArgs;
use crate::config_command::ConfigCommand;
use crate::layout::LayoutArgs;
use crate::log::command::LogCommand;
use crate::manual::ManualCommand;
use crate::requests::ClientCommand;
use crate::secrets::{TlsCommand, TokenCommand};
use crate::transfer::{ExportArgs, ImportArgs};
use crate::watch::WatchArgs;

const EXAMPLES: &str = "\
Settings can also come from the configuration file and the environment: --http-port 3000 is
http_port: 3000 in the file and LALLY_HTTP_PORT=3000 in the environment. The command line overrides
the environment, the environment overrides the file, and the file overrides the defaults. To see
where values come from, run 'lally config show --sources'. 'lally config check' finds mistakes.

Signals: SIGTERM and SIGINT stop the node gracefully: it leaves its cluster and loses no data. A
second one stops it immediately. SIGHUP reloads the configuration, and the node logs the changes.

Examples:
  lally
      A single node on 127.0.0.1, with the default ports: HTTP 3000, Redis 6379, gRPC 50071
  lally --http-port 3001 --redis-port 6380 --grpc-port 50072 --data-dir n2 \\
    --seed-node 127.0.0.1:50071
      A second node on the same host
  lally --bind 0.0.0.0 --insecure --seed-node db-1:50071 --write-quorum majority
      A node in a cluster of several hosts, on a network that you trust. On any other network,
      use tokens and TLS instead of --insecure: see docs/security.md
  lally config check --config /etc/lally/lally.yml
      Check whether a node would start with this file
  lally add greeting hello && lally get greeting && lally status
      Use the node on this host. For another node, set LALLY_ADDR or --addr

Exit codes: 0 success, or stopped on request; 1 runtime failure; 2 usage or configuration; 65
corrupt log. The --help of each command lists its own.

See also: 'lally COMMAND --help' and 'lally man'. README.md is the introduction,
docs/configuration.md describes every setting, docs/commands.md the commands, and
docs/operations.md how to solve problems.";

/// Lally, a distributed in-memory key-value database. Without a command, it runs a node.
#[derive(Debug, Parser)]
#[command(
    name = "lally",
    version,
    after_help = EXAMPLES,
    max_term_width = 100,
    args_conflicts_with_subcommands = true
)]
pub struct CommandLine {
    /// The settings of the node, or those that were given to the command.
    #[command(flatten)]
    pub flags: Flags,
    /// Without a command, `lally` runs a node.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// Everything that `lally` does besides running a node.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// `lally get` and the other requests to a node.
    #[command(flatten)]
    Client(ClientCommand),
    /// Shows and changes which nodes hold which partitions.
    Layout(LayoutArgs),
    /// Imports data from a running Redis, from its files, or from lines of JSON.
    Import(ImportArgs),
    /// Prints data as lines of JSON, or as an RDB file.
    Export(ExportArgs),
    /// Prints changes as they happen.
    Watch(WatchArgs),
    /// Checks, prints, repairs and extends logs on disk.
    #[command(subcommand)]
    Log(LogCommand),
    /// Backs up a running node without interrupting it.
    Backup(BackupArgs),
    /// Runs a load test against nodes and reports throughput and latency.
    Bench(BenchArgs),
    /// Checks or shows the configuration of a node started with the same flags.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Creates tokens, with which clients authenticate.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Creates the certificates of a cluster.
    #[command(subcommand)]
    Tls(TlsCommand),
    /// `lally completions` and `lally man`.
    #[command(flatten)]
    Manual(ManualCommand),
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;
    use clap::error::ErrorKind;
    use lally_config::ConfigInputs;

    fn read(args: &[&str]) -> Result<CommandLine, clap::Error> {
        CommandLine::try_parse_from(["lally"].iter().chain(args))
    }

    #[test]
    fn the_command_is_well_formed() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn the_help_has_examples_and_lists_the_commands() {
        let help = CommandLine::command().render_help().to_string();
        assert!(help.contains("Examples:"));
        for command in ["get", "add", "status", "log", "bench"] {
            assert!(help.contains(&format!("\n  {command} ")), "{help}");
        }
    }

    /// Visits a command and all its subcommands, with the words that call each.
    fn walk(
        command: &clap::Command,
        words: &[String],
        visit: &mut impl FnMut(&clap::Command, &[String]),
    ) {
        visit(command, words);
        for inner in command.get_subcommands() {
            walk(inner, &[words, &[inner.get_name().to_owned()]].concat(), visit);
        }
    }

    #[test]
    fn every_help_has_valid_examples_and_exit_codes() {
        let mut examples = 0;
        walk(&CommandLine::command(), &["lally".to_owned()], &mut |command, words| {
            if command.has_subcommands() && words.len() > 1 {
                return;
            }
            let help = command.clone().render_long_help().to_string();
            assert!(help.contains("Examples:") && help.contains("See also: "), "{words:?}: {help}");
            assert!(help.contains("Exit codes: "), "{words:?}: {help}");
            let after = command.get_after_help().unwrap().to_string();
            for line in after.lines().filter(|line| line.starts_with("  lally")) {
                // Only up to the first shell operator.
                let given = line
                    .split_whitespace()
                    .take_while(|w| !["|", ">", "<", "&&", "\\"].contains(w));
                assert!(CommandLine::try_parse_from(given).is_ok(), "{line}");
                examples += 1;
            }
        });
        assert!(examples >= 20, "{examples}");
    }

    #[test]
    fn help_and_version_go_to_standard_output() {
        let exit = read(&["--version"]).unwrap_err();
        let expected = format!("lally {}\n", env!("CARGO_PKG_VERSION"));
        assert_eq!((exit.to_string(), exit.use_stderr(), exit.exit_code()), (expected, false, 0));
        let exit = read(&["--help"]).unwrap_err();
        assert_eq!((exit.use_stderr(), exit.exit_code()), (false, 0));
    }

    #[test]
    fn mistakes_on_the_command_line_are_usage_errors() {
        for args in [
            &["--http-prot", "1"][..],
            &["serve"],
            &["--http-port"],
            &["--fresh", "yes"],
            &["log"],
            &["log", "check"],
            &["log", "mend", "a"],
            &["log", "repair", "a", "b"],
            &["--http-port", "1", "log", "check", "a"],
            &["log", "check", "a", "--http-port", "1"],
            &["log", "import", "a", "--http-port", "1"],
        ] {
            let refused = read(args).unwrap_err();
            assert_eq!((refused.use_stderr(), refused.exit_code()), (true, 2), "{args:?}");
        }
        let refused = read(&["--http-prot", "1"]).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::UnknownArgument);
        assert!(refused.to_string().contains("--http-port"), "{refused}");
    }

    #[test]
    fn log_import_uses_node_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lally.yml");
        std::fs::write(&file, "cluster_name: blue\n").unwrap();
        let load = |args: &[&str]| {
            let env = [("LALLY_CONFIG", file.to_str().unwrap()), ("LALLY_DATA_DIR", "here")];
            let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let CommandLine { flags, command } = read(args).unwrap();
            let Some(Command::Log(LogCommand::Import { file })) = command else {
                panic!("{command:?}")
            };
            assert_eq!(file.to_str(), Some("a.jsonl"));
            let config = ConfigInputs::new(flags, env).load_for_command().unwrap();
            (config.cluster_name, config.data_dir.display().to_string())
        };
        let import = ["log", "import", "a.jsonl"];
        assert_eq!(load(&import), ("blue".to_owned(), "here".to_owned()));
        let flags = ["--data_dir", "there", "--cluster-name=red"];
        let changed = load(&[&import[..], &flags].concat());
        assert_eq!(changed, ("red".to_owned(), "there".to_owned()));
    }
}
